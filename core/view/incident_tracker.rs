//! Follows alerts from view to view, and says when people are notified and by which node.
//!
//! With a quorum a notification is in the log before it is sent, and so is its arrival: a new leader repeats nothing and
//! forgets nothing. Without one, a node keeps that record to itself until the log takes it.

use std::collections::{BTreeMap, BTreeSet};

use super::alerts::find_silence;
use super::{Alert, ClusterView, NodeState, NodeView, Severity, clean_line, find_alerts, format_count};
use crate::config::NotifyConfig;
use crate::ids::NodeId;
use crate::incident::{ALL_ALERTS, Delivery, Incident, IncidentStatus, Notification};
use crate::level::FeatureLevel;
use crate::units::{BootMs, Millis, WallMs};

/// A node that stood still has seen nothing meanwhile.
const MAX_LOOK_GAP: Millis = Millis(2_000);
/// With the pauses between them, about a day.
const MAX_FAILURES: u32 = 300;
const MAX_RETRY_DELAY: Millis = Millis(300_000);
/// More alerts than this are no news any more.
const MAX_TOLD: usize = 500;
const MAX_LISTED: usize = 20;
/// A service that crashes at every start is up for a moment. Told then as a warning, it would be told again at once.
const CRITICAL_HOLD: Millis = Millis(5_000);

/// What a node does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IncidentStep {
    /// Propose this record.
    Record(Incident),
    /// Send its notification to the receivers that lack it, and report by [`IncidentTracker::note_delivery`].
    Deliver(Incident),
}

/// One node's watch over the alerts.
#[derive(Debug, Clone)]
pub struct IncidentTracker {
    after: Millis,
    cut_off_after: Millis,
    alerts: BTreeMap<String, AlertAge>,
    last_look: Option<BootMs>,
    quorum_age: Millis,
    /// A change by this node that is not in the log.
    unrecorded: Option<Incident>,
    /// After so many failures the next attempt is due then.
    retry: (u32, BootMs),
}

/// Time is summed up over short breaks, so that a service which crashes again and again is one alert.
#[derive(Debug, Clone, Copy, Default)]
struct AlertAge {
    present: Millis,
    critical: Millis,
    absent: Millis,
    /// For how much longer it is told as critical, whatever it is at that moment.
    critical_hold: Millis,
}

impl IncidentTracker {
    /// One that has seen nothing yet, with what its node had kept of [`IncidentTracker::unrecorded_change`].
    pub fn new(config: &NotifyConfig, unrecorded: Option<Incident>) -> Self {
        Self {
            after: config.after,
            cut_off_after: config.cut_off_after,
            alerts: BTreeMap::new(),
            last_look: None,
            quorum_age: Millis(0),
            unrecorded,
            retry: Default::default(),
        }
    }

    /// To be kept over a restart: people may have been told of it.
    pub fn unrecorded_change(&self) -> Option<&Incident> {
        self.unrecorded.as_ref()
    }

    /// Takes in a view. To be called at least once a second.
    pub fn next_step(&mut self, view: &ClusterView, now: BootMs) -> Option<IncidentStep> {
        let alerts = find_alerts(view);
        self.age_alerts(view, &alerts, now);
        let recorded = view.cluster.incident.as_deref();
        let (number, step) = recorded.map_or((0, 1), |it| (it.number, it.step + 1));
        // What this node said after the others had called it over has to be called over again.
        let reopens = |own: &Incident| {
            recorded.is_some_and(|it| {
                !it.is_open()
                    && own.is_open()
                    && own.number == it.number
                    && own.notification.at > it.notification.at
            })
        };
        self.unrecorded.take_if(|own| own.step < step && own.number <= number && !reopens(own));
        if view.standing.quorum && view.standing.lease_left_ms == 0 {
            // Its State may be old.
            return None;
        }
        let has_log = can_record(view);
        if let Some(own) = self.unrecorded.as_mut().filter(|_| has_log) {
            own.step = step;
            return Some(IncidentStep::Record(own.clone()));
        }
        let current = self.unrecorded.clone().or_else(|| recorded.cloned());
        let notifiers = list_notifiers(view);
        let pending = current
            .as_ref()
            .filter(|it| it.delivery.sender.is_some() && (has_log || self.unrecorded.is_some()));
        if let Some(own) = pending.filter(|it| it.delivery.sender.as_ref() == Some(&view.me))
            && !is_retry_silenced(view, own)
            && self.is_attempt_due(&own.delivery, now)
        {
            return Some(IncidentStep::Deliver(Incident { step, ..own.clone() }));
        }
        let leader = view.standing.leader.as_ref().filter(|leader| has_log && notifiers.contains(leader));
        if leader.or(notifiers.first().copied()) != Some(&view.me) {
            return None;
        }
        let changed = match pending {
            Some(it) if it.delivery.sender.as_ref().is_some_and(|sender| !notifiers.contains(&sender)) => {
                Incident {
                    delivery: Delivery { sender: Some(view.me.clone()), ..it.delivery.clone() },
                    ..it.clone()
                }
            }
            // A receiver that is broken holds up no news for the others.
            Some(it) if it.delivery.failures == 0 => return None,
            _ => self.decide_change(view, &alerts, current.as_ref())?,
        };
        let changed = Incident { step, ..changed };
        if has_log {
            return Some(IncidentStep::Record(changed));
        }
        self.unrecorded = Some(changed);
        None
    }

    /// Takes in what each receiver made of a delivery. After a failure the next node tries: the fault may be this one's.
    pub fn note_delivery(
        &mut self,
        view: &ClusterView,
        mut incident: Incident,
        outcomes: Vec<(String, Result<(), String>)>,
    ) {
        let delivery = &mut incident.delivery;
        delivery.sender = None;
        for (receiver, outcome) in outcomes {
            match outcome {
                Ok(()) => {
                    delivery.errors.remove(&receiver);
                    delivery.reached.insert(receiver);
                }
                Err(why) => {
                    let why = format!("{} did not reach {receiver}: {why:.250}", view.me);
                    delivery.errors.insert(receiver, why);
                }
            }
        }
        if !delivery.errors.is_empty() {
            delivery.failures += 1;
            let others = if can_record(view) { list_notifiers(view) } else { Vec::new() };
            let next =
                others.iter().find(|node| ***node > view.me).or(others.first()).copied().unwrap_or(&view.me);
            delivery.sender = (delivery.failures < MAX_FAILURES).then(|| next.clone());
        }
        self.unrecorded = Some(incident);
    }

    fn is_attempt_due(&mut self, delivery: &Delivery, now: BootMs) -> bool {
        if self.retry.0 != delivery.failures {
            let delay = ((1 << delivery.failures.min(10)) - 1) * 500;
            self.retry = (delivery.failures, BootMs(now.0 + MAX_RETRY_DELAY.0.min(delay)));
        }
        now >= self.retry.1
    }

    fn age_alerts(&mut self, view: &ClusterView, alerts: &[Alert], now: BootMs) {
        let passed = now.duration_since(self.last_look.replace(now).unwrap_or(now)).min(MAX_LOOK_GAP);
        self.quorum_age = if view.standing.quorum { self.quorum_age + passed } else { Millis(0) };
        for age in self.alerts.values_mut() {
            (age.absent, age.critical_hold) = (age.absent + passed, age.critical_hold - passed);
        }
        for alert in alerts {
            let grow = |age: &mut AlertAge| {
                (age.present, age.absent) = (age.present + passed, Millis(0));
                if alert.level == Severity::Critical {
                    (age.critical, age.critical_hold) =
                        (age.critical + passed, CRITICAL_HOLD.min(self.after));
                }
            };
            self.alerts.entry(alert.key.clone()).and_modify(grow).or_default();
        }
        self.alerts.retain(|_, age| age.absent < self.after);
    }

    fn decide_change(
        &self,
        view: &ClusterView,
        alerts: &[Alert],
        last: Option<&Incident>,
    ) -> Option<Incident> {
        let open = last.filter(|it| it.is_open());
        let loud: Vec<&Alert> = alerts.iter().filter(|alert| alert.silenced_by.is_none()).collect();
        let mut told = open.map(|it| it.told.clone()).unwrap_or_default();
        // Where another side may have a quorum, that one has spoken already.
        let wait = if view.standing.others_may_decide { self.cut_off_after } else { self.after };
        let age_of = |alert: &Alert| self.alerts.get(&alert.key).copied().unwrap_or_default();
        let is_news = |alert: &&&Alert| match told.get(&alert.key) {
            None => told.len() < MAX_TOLD && age_of(alert).present >= wait,
            Some(level) => *level < alert.level && age_of(alert).critical >= wait,
        };
        let delivery = Delivery { sender: Some(view.me.clone()), ..Delivery::default() };
        let sequence = open.map_or(1, |it| it.notification.sequence + 1);
        if let Some(news) = loud.iter().find(is_news) {
            let mut worst = open.map_or(Severity::Ok, |it| it.notification.level);
            for alert in std::iter::once(news).chain(loud.iter().take(MAX_TOLD)) {
                let held =
                    if age_of(alert).critical_hold > Millis(0) { Severity::Critical } else { alert.level };
                let level = told.entry(alert.key.clone()).or_insert(held);
                (*level, worst) = (held.max(*level), held.max(worst));
            }
            let notification = Notification {
                status: if open.is_some() { IncidentStatus::Worse } else { IncidentStatus::Firing },
                sequence,
                level: worst,
                at: view.at,
                summary: format!("{:.160}", clean_line(&news.text)),
                details: describe_alerts(view, &loud),
            };
            let number = open.map_or_else(|| next_number(view, last), |it| it.number);
            let began_at =
                open.map_or(WallMs(view.at.0.saturating_sub(age_of(news).present.0)), |it| it.began_at);
            let cause = open.map_or(&notification.summary, |it| &it.cause).clone();
            let added = open.into_iter().flat_map(|it| it.added.iter().chain([&news.key])).cloned().collect();
            return Some(Incident { number, step: 0, began_at, cause, told, added, notification, delivery });
        }
        let open = open.filter(|_| self.quorum_age >= self.after)?;
        told.retain(|key, _| self.alerts.contains_key(key));
        let (added, over): (BTreeSet<_>, BTreeSet<_>) =
            open.added.iter().cloned().partition(|key| told.contains_key(key));
        if !over.is_empty() && alerts.iter().any(|alert| told.contains_key(&alert.key)) {
            let summary = format!("over: {:.160}", Vec::from_iter(over).join(", "));
            let notification = Notification {
                status: IncidentStatus::Better,
                sequence,
                level: open.notification.level,
                at: view.at,
                summary,
                details: describe_alerts(view, &loud),
            };
            return Some(Incident { told, added, notification, delivery, ..open.clone() });
        }
        if !told.is_empty() || !loud.is_empty() {
            return (told != open.told).then(|| Incident { told, ..open.clone() });
        }
        let lasted = Millis(view.at.0.saturating_sub(open.began_at.0 + self.after.0).next_multiple_of(1_000));
        let details = format!("It lasted {lasted}. {}", describe_alerts(view, &[]));
        let notification = Notification {
            status: IncidentStatus::Resolved,
            sequence,
            at: view.at,
            details,
            summary: open.cause.clone(),
            ..open.notification.clone()
        };
        Some(Incident { told, notification, delivery, ..open.clone() })
    }
}

/// A recovery may have lost incidents, and receivers remember their numbers.
fn next_number(view: &ClusterView, last: Option<&Incident>) -> u64 {
    last.map_or(0, |it| it.number).max(view.cluster.epoch.0.saturating_sub(1) * 1_000_000) + 1
}

fn is_retry_silenced(view: &ClusterView, incident: &Incident) -> bool {
    let mut keys =
        incident.told.keys().map(String::as_str).chain(incident.told.is_empty().then_some(ALL_ALERTS));
    incident.delivery.failures > 0 && keys.all(|key| find_silence(view, key).is_some())
}

fn can_record(view: &ClusterView) -> bool {
    let knows_incidents = |release: &str| FeatureLevel::of_release(release) >= FeatureLevel(6);
    view.standing.quorum && view.nodes.values().all(|node| knows_incidents(&node.release))
}

/// The nodes of this side that have receivers, by name.
fn list_notifiers(view: &ClusterView) -> Vec<&NodeId> {
    let is_here = |node: &NodeView| match view.standing.quorum {
        true => node.state <= NodeState::Suspect,
        false if node.drained && view.standing.others_may_decide => false,
        false => {
            node.name == view.me
                || view.links.rows.iter().any(|row| row.ok && row.from == view.me && row.to == node.name)
        }
    };
    view.nodes.values().filter(|node| node.has_receivers && is_here(node)).map(|node| &node.name).collect()
}

fn describe_alerts(view: &ClusterView, alerts: &[&Alert]) -> String {
    let mut lines = vec![format!("{:.2000}", clean_line(&view.verdict.sentence))];
    lines.extend(
        alerts
            .iter()
            .take(MAX_LISTED)
            .map(|alert| format!("- [{}] {:.1500}", alert.key, clean_line(&alert.text))),
    );
    if alerts.len() > MAX_LISTED {
        lines.push(format!("- and {}", format_count(alerts.len() - MAX_LISTED, "more alert", "more alerts")));
    }
    lines.join("\n")
}
