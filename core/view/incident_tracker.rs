//! Tracks alerts from view to view, and decides when to notify people and from which node.
//!
//! With a quorum, a notification is written to the log before it is sent, and its delivery is recorded afterwards. A
//! new leader therefore neither forgets a notification nor repeats one whose delivery was recorded. Without a quorum, a
//! node keeps the record locally until the log accepts it. If the delivery is in doubt, the notification is sent again,
//! because a second message is better than none.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::config::NotifyConfig;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::text::clean_line;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::incident::{ALL_ALERTS, Delivery, Incident, IncidentStatus, Notification};

use super::alerts::find_silence;
use super::problems::QUORUM_ALERT;
use super::{Alert, ClusterView, NodeState, NodeView, Severity, find_alerts, format_count};

/// The most time credited between two views. A node that was paused has observed nothing meanwhile.
const MAX_LOOK_GAP: Millis = Millis(2_000);
/// Delivery is abandoned after this many failures, which takes about a day with the retry delays.
const MAX_FAILURES: u32 = 300;
const MAX_RETRY_DELAY: Millis = Millis(300_000);
/// Once an incident has reported this many alerts, further alerts cause no new notification.
const MAX_TOLD: usize = 500;
const MAX_LISTED: usize = 20;
/// How long an alert still counts as critical after it was last critical. A crash-looping service is briefly up;
/// reported as a warning at that moment, it would cause a second notification right afterwards.
const CRITICAL_HOLD: Millis = Millis(5_000);

/// What a node does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IncidentStep {
    /// Propose this record.
    Record(Incident),
    /// Send the incident's notification to the receivers that have not received it, and report the result to
    /// [`IncidentTracker::note_delivery`].
    Deliver(Incident),
}

#[derive(Debug, Clone)]
pub struct IncidentTracker {
    after: Millis,
    cut_off_after: Millis,
    alerts: BTreeMap<String, AlertAge>,
    last_look: Option<BootMs>,
    quorum_age: Millis,
    /// A change that this node made to the incident and that is not in the log yet.
    unrecorded: Option<Incident>,
    /// The number of failed deliveries, and when the next attempt is due.
    retry: (u32, BootMs),
}

/// How long an alert has lasted. Time accumulates across short breaks, so that a crash loop counts as one alert.
#[derive(Debug, Clone, Copy, Default)]
struct AlertAge {
    present: Millis,
    /// The part of `present` in which no other side could have had a quorum, and so could not have notified.
    present_without_others: Millis,
    critical: Millis,
    absent: Millis,
    /// How much longer the alert is reported as critical, regardless of its current level.
    critical_hold: Millis,
}

impl IncidentTracker {
    /// Creates a tracker. `unrecorded` is the value of [`IncidentTracker::unrecorded_change`] that the node saved.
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

    /// Returns the change that is not in the log. The node must save it across restarts, because people may already
    /// have been notified of it.
    pub fn unrecorded_change(&self) -> Option<&Incident> {
        self.unrecorded.as_ref()
    }

    /// Processes a view and returns the next step, if any. Must be called at least once a second.
    pub fn next_step(&mut self, view: &ClusterView, now: BootMs) -> Option<IncidentStep> {
        let mut alerts = find_alerts(view);
        alerts.retain(|alert| !alert.quiet);
        self.age_alerts(view, &alerts, now);
        let recorded = view.cluster.incident.as_deref();
        let (number, step) = recorded.map_or((0, 1), |it| (it.number, it.step + 1));
        // If this node notified after the others had resolved the incident, reopen it so that it is resolved again.
        let reopens = |own: &Incident| {
            recorded.is_some_and(|it| {
                !it.is_open()
                    && own.is_open()
                    && own.number == it.number
                    && own.notification.at > it.notification.at
            })
        };
        let superseded =
            self.unrecorded.take_if(|own| own.step < step && own.number <= number && !reopens(own));
        if superseded.is_some_and(|own| own.told.contains_key(QUORUM_ALERT)) {
            // When a split heals, the majority's record can arrive before this node hears its peers. That record lacks
            // the missing quorum that this node has reported, so it would be reported again just before it ends.
            self.alerts.remove(QUORUM_ALERT);
        }
        if view.standing.quorum && view.standing.lease_left_ms == 0 {
            // Without a lease, this node's State may be stale.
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
            // Wait only for the first attempt: a broken receiver must not delay news for the other receivers.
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

    /// Records each receiver's result. After a failure the next node retries, because this node may be at fault.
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

    /// Keeps the next retry on this node, because the other nodes do not know that a receiver has asked for a pause.
    pub fn keep_retry_here(&mut self, view: &ClusterView) {
        if let Some(sender) = self.unrecorded.as_mut().and_then(|it| it.delivery.sender.as_mut()) {
            sender.clone_from(&view.me);
        }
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
                if !view.standing.others_may_decide {
                    age.present_without_others = age.present_without_others + passed;
                }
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
        let unsilenced: Vec<&Alert> = alerts.iter().filter(|alert| alert.silenced_by.is_none()).collect();
        let mut told = open.map(|it| it.told.clone()).unwrap_or_default();
        // If another side may have a quorum, that side has probably notified already, so `cut_off_after` applies.
        let wait = if view.standing.others_may_decide { self.cut_off_after } else { self.after };
        let age_of = |alert: &Alert| self.alerts.get(&alert.key).copied().unwrap_or_default();
        // While a split heals, a node can believe for a moment that no side has a quorum. That moment must not make the
        // whole split count towards the shorter wait.
        let has_lasted = |age: AlertAge| {
            (!view.standing.quorum && age.present >= self.cut_off_after)
                || (!view.standing.others_may_decide && age.present_without_others >= self.after)
        };
        let is_news = |alert: &&&Alert| match told.get(&alert.key) {
            None => told.len() < MAX_TOLD && has_lasted(age_of(alert)),
            Some(level) => *level < alert.level && age_of(alert).critical >= wait,
        };
        let delivery = Delivery { sender: Some(view.me.clone()), ..Delivery::default() };
        let sequence = open.map_or(1, |it| it.notification.sequence + 1);
        if let Some(news) = unsilenced.iter().find(is_news) {
            let mut worst = open.map_or(Severity::Ok, |it| it.notification.level);
            for alert in std::iter::once(news).chain(unsilenced.iter().take(MAX_TOLD)) {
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
                details: describe_alerts(view, &unsilenced),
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
                details: describe_alerts(view, &unsilenced),
            };
            return Some(Incident { told, added, notification, delivery, ..open.clone() });
        }
        if !told.is_empty() || !unsilenced.is_empty() {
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

/// Returns the next incident number. Each recovery epoch starts a new range, because a recovery may lose incidents
/// whose numbers the receivers still remember.
fn next_number(view: &ClusterView, last: Option<&Incident>) -> u64 {
    last.map_or(0, |it| it.number).max(view.cluster.epoch.0.saturating_sub(1) * 1_000_000) + 1
}

fn is_retry_silenced(view: &ClusterView, incident: &Incident) -> bool {
    let mut keys =
        incident.told.keys().map(String::as_str).chain(incident.told.is_empty().then_some(ALL_ALERTS));
    incident.delivery.failures > 0 && keys.all(|key| find_silence(view, key).is_some())
}

fn can_record(view: &ClusterView) -> bool {
    let knows_incidents = |release: &str| FeatureLevel::of_release(release) >= FeatureLevel::V0_4;
    view.standing.quorum && view.nodes.values().all(|node| knows_incidents(&node.release))
}

/// Returns the nodes on this side that have receivers, sorted by name.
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
