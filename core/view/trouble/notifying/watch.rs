//! Decides how much of each topic counts towards a message: the episodes that follow each other closely, and the time in
//! which this node could not see the cluster. Their beginnings and ends come from the record of episodes.
//!
//! Every node that could notify keeps its own watch, so a new leader does not begin to count again.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{BootId, ClusterId, LeaseEpoch, NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use quorate_state::incident_ledger::{AlertAspect, AlertTopic, IncidentLedger, TopicRole};
use serde::{Deserialize, Serialize};

use super::findings::{TopicFinding, find_end, list_findings, outage_topic, quorum_topic, should_serve};
use super::flapping::FallMemory;
use crate::model::cluster::{ClusterView, NodeView};
use crate::trouble::alerts::find_silence;
use crate::trouble::incidents::{TimeSpan, list_ended_outages};
use crate::trouble::problem::ProblemSubject;
use crate::trouble::serving::{is_serving, list_instances};

/// How long an alert still counts as critical after it was last critical. A crash-looping service is briefly up;
/// reported as a warning at that moment, it would cause a second notification right afterwards.
const CRITICAL_HOLD: Millis = Millis(5_000);
/// A node that shuts down may still write to the log for this long after its last look.
const LONGEST_SHUTDOWN: Millis = Millis(300_000);

/// The last moment at which a node saw its cluster at work. The node stores it, to measure a blackout afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastClusterSight {
    cluster: ClusterId,
    at: WallMs,
    /// The boot of each voter.
    boots: BTreeMap<NodeId, BootId>,
    /// The lease epoch of each voter. Empty if an earlier release has stored the sight.
    #[serde(default)]
    lease_epochs: BTreeMap<NodeId, LeaseEpoch>,
}

/// One occurrence of a topic. Time accumulates across short breaks, so that a crash loop counts once.
#[derive(Debug, Clone)]
pub(crate) struct TopicSpell {
    pub finding: TopicFinding,
    pub since: WallMs,
    pub until: WallMs,
    /// True if the newest view shows it.
    pub is_present: bool,
    pub present: Millis,
    /// The part of `present` in which no other side could have had a quorum, and so could not have notified.
    pub present_without_others: Millis,
    pub critical: Millis,
    pub absent: Millis,
    critical_hold: Millis,
    /// True if it includes a time in which the whole cluster was away.
    pub spans_blackout: bool,
    /// True if an earlier occurrence had been over for the whole delay when this one began.
    pub is_relapse: bool,
    /// True if it needs no report afterwards, because it was told, or concerned only this node.
    is_settled: bool,
    /// True if a silence covered it when it was last present. Lifting the silence afterwards brings no report.
    was_silenced: bool,
}

impl TopicSpell {
    fn new(finding: TopicFinding, at: WallMs) -> Self {
        Self {
            finding,
            since: at,
            until: at,
            is_present: false,
            present: Millis(0),
            present_without_others: Millis(0),
            critical: Millis(0),
            absent: Millis(0),
            critical_hold: Millis(0),
            spans_blackout: false,
            is_relapse: false,
            is_settled: false,
            was_silenced: false,
        }
    }

    pub fn level(&self) -> Severity {
        if self.critical_hold > Millis(0) { Severity::Critical } else { self.finding.level }
    }

    pub fn has_lasted(&self, after: Millis) -> bool {
        let factor = if self.finding.can_wait && !self.spans_blackout { 10 } else { 1 };
        self.present.0 >= after.0 * factor
    }

    /// True for an outage or a loss of the quorum that has ended, and of which nobody has heard.
    pub fn was_missed(&self, topic: &AlertTopic, after: Millis) -> bool {
        let is_outage = matches!(topic.aspect, AlertAspect::Quorum | AlertAspect::Outage(_));
        is_outage && !self.is_present && !self.is_settled && !self.was_silenced && self.has_lasted(after)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TopicWatch {
    pub after: Millis,
    pub spells: BTreeMap<AlertTopic, TopicSpell>,
    pub falls: FallMemory,
    pub last_sight: Option<LastClusterSight>,
    /// True if the newest view had a quorum and a lease.
    pub sees_cluster: bool,
    /// `None` before the first such view.
    started: Option<BTreeSet<ServiceName>>,
    /// True if this node led the first quorum that it saw after a time without one.
    led_return: Option<bool>,
    /// The sight before the last blackout, and the time since its end.
    blackout: Option<(LastClusterSight, Millis)>,
    unseen_time: Option<UnseenTime>,
}

/// The last time in which this node could not see the cluster.
#[derive(Debug, Clone)]
struct UnseenTime {
    span: TimeSpan,
    /// The services that were meant to serve in that time, until an outage of theirs has been counted.
    uncounted: BTreeSet<ServiceName>,
}

impl TopicWatch {
    pub fn new(after: Millis, last_sight: Option<LastClusterSight>) -> Self {
        Self { after, last_sight, ..Self::default() }
    }

    /// Anything shorter than this may be a flicker of the view.
    pub fn moment(&self) -> Millis {
        Millis(self.after.0 / 3)
    }

    pub fn add_view(&mut self, view: &ClusterView, passed: Millis) {
        let saw_cluster = self.sees_cluster;
        self.sees_cluster = view.standing.quorum && view.standing.lease_left_ms > 0;
        let leads = view.standing.leader.as_ref() == Some(&view.me);
        self.led_return = view.standing.quorum.then_some(self.led_return.unwrap_or(leads));
        if self.sees_cluster {
            self.note_started_services(view);
        }
        self.age_spells(view, passed);
        if !self.sees_cluster {
            return;
        }
        if let Some((_, age)) = &mut self.blackout {
            *age = *age + passed;
        }
        let voters = || view.nodes.values().filter(|node| node.voter);
        let boots = voters().map(|node| (node.name.clone(), node.boot_id.clone())).collect();
        let before = self.last_sight.replace(LastClusterSight {
            cluster: view.cluster.id.clone(),
            at: view.at,
            boots,
            lease_epochs: voters().map(|node| (node.name.clone(), node.lease_epoch)).collect(),
        });
        if !saw_cluster {
            self.note_return(view, before);
        }
        self.add_late_evidence(view);
        self.add_unseen_outages(view);
        self.led_return = None;
    }

    fn note_started_services(&mut self, view: &ClusterView) {
        let seen_at = self.last_sight.as_ref().map(|sight| sight.at);
        let started = self.started.get_or_insert_with(|| {
            let rows = view.services.values();
            let old = rows.filter(|row| row.versions.last().is_some_and(|first| Some(first.at) <= seen_at));
            old.map(|row| row.name.clone()).collect()
        });
        started.retain(|name| view.services.get(name).is_some_and(|row| should_serve(row)));
        for row in view.services.values().filter(|row| should_serve(row) && row.replicas.healthy > 0) {
            if !started.contains(&row.name) && view.problem_log.find_outage(&row.name).is_none() {
                started.insert(row.name.clone());
            }
        }
    }

    fn age_spells(&mut self, view: &ClusterView, passed: Millis) {
        let mut findings = list_findings(view, self.started.as_ref().unwrap_or(&BTreeSet::new()));
        if view.standing.quorum && !self.sees_cluster {
            // Without a lease, this node's State may be stale.
            findings.clear();
        }
        for (topic, spell) in &mut self.spells {
            spell.critical_hold = spell.critical_hold - passed;
            spell.is_present = findings.contains_key(topic);
            let Some(mut finding) = findings.remove(topic) else {
                if self.sees_cluster {
                    spell.absent = spell.absent + passed;
                    let end =
                        find_end(view, topic).filter(|end| *end >= spell.since && !spell.spans_blackout);
                    spell.until = end.unwrap_or(spell.until);
                } else if spell.absent == Millis(0) && spell.is_settled {
                    // What people know of lasts until a view shows otherwise.
                    spell.until = view.at;
                }
                continue;
            };
            // The short pause of a deploy that went well is no part of the next deploy's outage.
            let follows_good_deploy = spell.absent > Millis(0)
                && topic.down_service().is_some()
                && spell.finding.version != finding.version
                && spell.finding.crash.is_none()
                && !spell.is_settled
                && !spell.has_lasted(self.after);
            if spell.absent >= self.after || follows_good_deploy {
                findings.insert(topic.clone(), finding);
                continue;
            }
            spell.present = spell.present + passed;
            spell.absent = Millis(0);
            spell.until = view.at;
            if let Some(since) = finding.since.filter(|_| topic.down_service().is_some() && !spell.is_relapse)
            {
                // The fronts report the first failures a little later.
                spell.since = spell.since.min(since);
            }
            if !view.standing.others_may_decide {
                spell.present_without_others = spell.present_without_others + passed;
            }
            if finding.level == Severity::Critical {
                spell.critical = spell.critical + passed;
                spell.critical_hold = CRITICAL_HOLD.min(self.after);
            }
            finding.crash = finding.crash.or(spell.finding.crash.take());
            finding.can_wait &= spell.finding.can_wait;
            finding.is_doubtful &= spell.finding.is_doubtful;
            finding.has_failed_visitors |= spell.finding.has_failed_visitors;
            spell.finding = finding;
        }
        for (topic, finding) in findings {
            let sight = self.last_sight.as_ref().filter(|_| topic.aspect == AlertAspect::Quorum);
            let earlier_end = self.spells.get(&topic).map(|earlier| earlier.until + Millis(1));
            let recorded = finding.since.unwrap_or(view.at).max(earlier_end.unwrap_or_default()).min(view.at);
            let since = sight.map_or(recorded, |sight| sight.at);
            let unseen = if finding.has_lasted_unseen { view.at.duration_since(since) } else { Millis(0) };
            let present = unseen.min(self.after - self.moment());
            let is_relapse = earlier_end.is_some();
            self.spells.insert(
                topic,
                TopicSpell {
                    since,
                    present,
                    is_relapse,
                    is_present: true,
                    ..TopicSpell::new(finding, view.at)
                },
            );
        }
    }

    /// Accounts for the time since `before`, if no other node has watched the cluster meanwhile.
    ///
    /// The first leader after a blackout has the newest log, so it belonged to the last quorum. A node that was away
    /// alone finds that the others have written events, or, in a quiet cluster, that they have kept their leases.
    fn note_return(&mut self, view: &ClusterView, before: Option<LastClusterSight>) {
        let has_led = self.led_return == Some(true);
        if let Some(spell) = self.spells.get_mut(&quorum_topic()) {
            spell.is_settled = true;
        }
        let Some(before) = before.filter(|before| before.cluster == view.cluster.id) else { return };
        let span = TimeSpan { from: before.at, until: view.at };
        match &mut self.unseen_time {
            // A second election may follow the return, before the fronts have reported.
            Some(last) if last.span.is_near(span, self.after) => last.span.until = span.until,
            last => *last = Some(UnseenTime { span, uncounted: self.started.clone().unwrap_or_default() }),
        }
        let margin = if has_led { LONGEST_SHUTDOWN } else { Millis(self.after.0 / 6) };
        let unwatched = (before.at + margin)..(view.at - self.moment());
        if view.events.iter().any(|event| unwatched.contains(&event.at)) {
            return;
        }
        let stayed = list_unbroken_leases(view, &before, has_led);
        if stayed.iter().any(|node| node.has_receivers) {
            return;
        }
        let kept_quorum = !stayed.is_empty();
        let has_rebooted = list_rebooted(view, &before).contains(&&view.me);
        let is_blackout = has_rebooted || view.at.duration_since(before.at) >= self.after;
        let mut ends = Vec::new();
        // A single node that was only stopped has left its instances running.
        if has_led && !kept_quorum && is_blackout && (has_rebooted || view.standing.voters > 1) {
            ends.push((quorum_topic(), view.at));
        }
        for name in self.started.iter().flatten() {
            // Nobody has watched, but only this node was away, so only what depends on it can have stopped with it.
            let runs_elsewhere =
                view.services.get(name).is_some_and(|row| row.nodes.iter().any(|node| *node != view.me));
            if kept_quorum && runs_elsewhere {
                continue;
            }
            let topic = outage_topic(name);
            if self.spells.get(&topic).is_some_and(|spell| spell.is_present) {
                ends.push((topic, view.at));
            } else if is_blackout {
                let start = find_oldest_start(view, name).filter(|at| *at > before.at.max(unwatched.end));
                ends.extend(start.map(|at| (topic, at)));
            }
        }
        for (topic, until) in ends {
            let spell = self.spells.entry(topic).or_insert_with(|| begin_unseen_spell(until));
            spell.since = if spell.absent < self.after { spell.since.min(before.at) } else { before.at };
            spell.until = until;
            spell.present = spell.present.max(until.duration_since(before.at));
            spell.absent = Millis(0);
            spell.spans_blackout |= is_blackout;
            spell.is_settled = false;
            spell.was_silenced = false;
        }
        if is_blackout {
            self.blackout = Some((before, Millis(0)));
        }
    }

    /// Counts the whole of each outage that the fronts date back into the last blackout. Their reports reach a node
    /// only after the quorum has returned, often just before the outage ends.
    fn add_late_evidence(&mut self, view: &ClusterView) {
        let Some((_, age)) = self.blackout.as_ref().filter(|(_, age)| *age < self.after) else { return };
        for spell in self.spells.values_mut() {
            if spell.is_present && spell.finding.has_failed_visitors && spell.since < view.at - *age {
                spell.present = spell.present.max(view.at.duration_since(spell.since));
                spell.spans_blackout = true;
            }
        }
    }

    /// Counts the outages that only the fronts have seen, because they ended before their reports reached this node.
    fn add_unseen_outages(&mut self, view: &ClusterView) {
        // The ledger keeps what was told for at least this long after its end. An older outage could be told twice.
        let remembered = self.after - self.moment();
        let Some(unseen) = &mut self.unseen_time else { return };
        if view.at.duration_since(unseen.span.until) >= self.after + remembered {
            return;
        }
        let is_blackout = self.blackout.as_ref().is_some_and(|(before, _)| before.at >= unseen.span.from);
        for name in self.started.iter().flatten() {
            let traffic = view.services.get(name).and_then(|service| service.traffic.as_deref());
            let Some(traffic) = traffic.filter(|_| unseen.uncounted.contains(name)) else { continue };
            let is_unseen = |outage: &TimeSpan| {
                // No recovery is announced during a blackout.
                let end = if is_blackout { outage.until.max(unseen.span.until) } else { outage.until };
                outage.overlaps(unseen.span)
                    && outage.length() >= self.after
                    && view.at.duration_since(end) < remembered
            };
            let Some(outage) = list_ended_outages(name, traffic).into_iter().rfind(is_unseen) else {
                continue;
            };
            unseen.uncounted.remove(name);
            let spell =
                self.spells.entry(outage_topic(name)).or_insert_with(|| begin_unseen_spell(outage.until));
            spell.since = spell.since.min(outage.from);
            spell.until = spell.until.max(outage.until);
            spell.present = spell.present.max(outage.length());
            spell.spans_blackout |= is_blackout;
            spell.finding.has_failed_visitors = true;
        }
    }

    /// Follows [`Self::add_view`]. Keeps a spell for each topic that was told, and drops those that need no message.
    pub fn compare_with(&mut self, view: &ClusterView, ledger: &IncidentLedger) {
        for told in &ledger.topics {
            let spell = self.spells.entry(told.topic.clone()).or_insert_with(|| begin_unseen_spell(view.at));
            spell.is_settled = true;
            if spell.has_lasted(self.after) && told.role != TopicRole::Aftermath {
                self.falls.add_told(&told.topic, spell);
            }
        }
        self.falls.forget_old(view.at, |topic| ledger.find_topic(topic).is_some());
        let after = self.after;
        self.spells.retain(|topic, spell| {
            if spell.is_present {
                spell.was_silenced = find_silence(view, &topic.key).is_some();
            }
            if spell.absent == Millis(0) || ledger.find_topic(topic).is_some() {
                return true;
            }
            if spell.is_settled || has_run_throughout(view, topic, spell) || spell.until < ledger.reported_at
            {
                return false;
            }
            let awaits_report = spell.was_missed(topic, after) && find_silence(view, &topic.key).is_none();
            spell.absent.0 < after.0 * if awaits_report { 5 } else { 1 }
        });
    }

    /// True while services are starting after a blackout. Waiting for them makes one report of the whole outage.
    pub fn is_starting_up(&self) -> bool {
        let Some((_, age)) = self.blackout.as_ref().filter(|_| self.sees_cluster) else { return false };
        age.0 < self.after.0 * 3
            && self.spells.values().any(|spell| spell.spans_blackout && spell.absent < self.moment())
    }

    /// The voters whose hosts have restarted since the last blackout began.
    pub fn list_restarted<'a>(&self, view: &'a ClusterView) -> Vec<&'a NodeId> {
        self.blackout.as_ref().map(|(before, _)| list_rebooted(view, before)).unwrap_or_default()
    }
}

/// A spell of which this node has seen only the end.
fn begin_unseen_spell(at: WallMs) -> TopicSpell {
    TopicSpell::new(TopicFinding::new(ProblemSubject::Cluster, Severity::Critical, String::new()), at)
}

fn list_rebooted<'a>(view: &'a ClusterView, before: &LastClusterSight) -> Vec<&'a NodeId> {
    let rows = view.nodes.values();
    let rebooted = rows.filter(|node| before.boots.get(&node.name).is_some_and(|boot| *boot != node.boot_id));
    rebooted.map(|node| &node.name).collect()
}

/// Lists the other voters that have held a lease ever since `before`. They prove that the cluster went on, because
/// only a quorum renews a lease, and one that has expired returns only with a higher epoch.
fn list_unbroken_leases<'a>(
    view: &'a ClusterView,
    before: &LastClusterSight,
    has_led: bool,
) -> Vec<&'a NodeView> {
    let absence = view.at.duration_since(before.at);
    let is_unbroken = |node: &NodeView| {
        // A lease outlasts a short blackout, which the first leader still has to report.
        let may_span_blackout = has_led && absence.0 <= 2 * node.lease_left_ms;
        node.lease_left_ms > 0
            && !node.isolated
            && !may_span_blackout
            && before.lease_epochs.get(&node.name) == Some(&node.lease_epoch)
    };
    view.nodes.values().map(|node| &**node).filter(|node| node.name != view.me && is_unbroken(node)).collect()
}

/// True if the service was only out of sight.
fn has_run_throughout(view: &ClusterView, topic: &AlertTopic, spell: &TopicSpell) -> bool {
    let Some(service) = topic.down_service().and_then(|name| view.services.get(name)) else { return false };
    // The replicas of a database keep running while it has no primary.
    let needs_quorum = service.primary.is_some() && service.replicas.wanted > 1;
    !spell.finding.has_failed_visitors
        && (spell.finding.is_doubtful || (spell.spans_blackout && !needs_quorum))
        && find_oldest_start(view, &service.name).is_some_and(|at| at < spell.since)
}

fn find_oldest_start(view: &ClusterView, name: &ServiceName) -> Option<WallMs> {
    let service = view.services.get(name)?;
    let serving = list_instances(view, name).filter(|instance| is_serving(service, instance));
    serving.filter_map(|instance| instance.started_at).min()
}
