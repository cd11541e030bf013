//! Tracks alerts from view to view, and decides when to notify people and from which node.
//!
//! With a quorum, a notification is written to the log before it is sent, and its delivery is recorded afterwards. A
//! new leader therefore neither forgets a notification nor repeats one whose delivery was recorded. Without a quorum, a
//! node keeps the record locally until the log accepts it. If the delivery is in doubt, the notification is sent again,
//! because a second message is better than none.

use quorate_model::config::NotifyConfig;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::reach::LinkFault;
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;
use quorate_state::command::Command;
use quorate_state::event::Severity;
use quorate_state::incident::{Delivery, Incident};
use quorate_state::incident_ledger::{
    AlertAspect, AlertTopic, IncidentLedger, ToldTopic, TopicRole, TrackedIncident,
};

use crate::model::cluster::{ClusterView, NodeState, NodeView};
use crate::trouble::alerts::find_silence;
use crate::trouble::notifying::changes::{LedgerEditor, list_unheard_topics};
use crate::trouble::notifying::delivery::{DeliveryRound, is_retry_silenced};
use crate::trouble::notifying::findings::quorum_topic;
use crate::trouble::notifying::watch::{LastClusterSight, TopicWatch};
use crate::trouble::problems::QUORUM_ALERT;

/// The most time credited between two views. A node that was paused has observed nothing meanwhile.
const MAX_LOOK_GAP: Millis = Millis(2_000);
/// Delivery is abandoned after this many failures, which takes about a day with the retry delays.
const MAX_FAILURES: u32 = 300;
const MAX_RETRY_DELAY: Millis = Millis(300_000);

/// What a node does next.
#[derive(Debug, Clone)]
pub enum IncidentStep {
    /// Propose this command.
    Record(Box<Command>),
    /// Send the round's messages, and then pass it to [`IncidentTracker::note_delivery`].
    Deliver(Box<DeliveryRound>),
}

#[derive(Debug, Clone)]
pub struct IncidentTracker {
    cut_off_after: Millis,
    watch: TopicWatch,
    last_look: Option<BootMs>,
    /// True if the node has been waiting for receivers since its last look, and so was not paused.
    was_sending: bool,
    /// A change that this node made to the incident and that is not in the log yet.
    unrecorded: Option<TrackedIncident>,
    /// The last record that this node has proposed while the cluster's feature level has no ledger.
    proposed: Option<TrackedIncident>,
    /// The number of failed deliveries, and when the next attempt is due.
    retry: (u32, BootMs),
}

impl IncidentTracker {
    /// Creates a tracker, with the values of [`Self::unrecorded_change`] and [`Self::last_sight`] that the node saved.
    pub fn new(
        config: &NotifyConfig,
        unrecorded: Option<TrackedIncident>,
        last_sight: Option<LastClusterSight>,
    ) -> Self {
        Self {
            cut_off_after: config.cut_off_after,
            watch: TopicWatch::new(config.after, last_sight),
            last_look: None,
            was_sending: false,
            unrecorded,
            proposed: None,
            retry: Default::default(),
        }
    }

    /// Returns the change that is not in the log. The node must save it across restarts, because people may already
    /// have been notified of it.
    pub fn unrecorded_change(&self) -> Option<&TrackedIncident> {
        self.unrecorded.as_ref()
    }

    /// The node saves this every few seconds, so that it can report a blackout afterwards.
    pub fn last_sight(&self) -> Option<&LastClusterSight> {
        self.watch.last_sight.as_ref()
    }

    /// Processes a view and returns the next step, if any. Must be called at least once a second.
    pub fn next_step(&mut self, view: &ClusterView, state: &State, now: BootMs) -> Option<IncidentStep> {
        let longest = if std::mem::take(&mut self.was_sending) { self.watch.moment() } else { Millis(0) };
        let passed = now.duration_since(self.last_look.replace(now).unwrap_or(now));
        self.watch.add_view(view, passed.min(longest.max(MAX_LOOK_GAP)));
        let step = state.incident.as_ref().map_or(1, |recorded| recorded.step + 1);
        if let Some(recorded) = &state.incident {
            self.drop_superseded(recorded);
        }
        let mut current = self.unrecorded.clone().or_else(|| self.read_record(state));
        if let Some(record) = &mut current {
            record.incident.step = step;
            self.complete_ledger(record);
        }
        self.watch
            .compare_with(view, current.as_ref().map_or(&IncidentLedger::default(), |record| &record.ledger));
        if view.standing.quorum && !self.watch.sees_cluster {
            // Without a lease, this node's State may be stale.
            return None;
        }
        let has_log = can_record(view);
        if has_log && self.unrecorded.is_some() {
            self.unrecorded.clone_from(&current);
            return Some(self.propose(state, current?));
        }
        let pending = current.as_ref().filter(|record| {
            record.incident.delivery.sender.is_some() && (has_log || self.unrecorded.is_some())
        });
        if let Some(own) = pending.filter(|record| record.incident.delivery.sender.as_ref() == Some(&view.me))
            && !is_retry_silenced(view, &own.incident)
            && self.is_attempt_due(&own.incident.delivery, now)
            && !self.is_outdated(own)
        {
            return Some(IncidentStep::Deliver(Box::new(DeliveryRound::new(own.clone(), view.me.clone()))));
        }
        let notifiers = list_notifiers(view);
        if !self.may_decide(view, &notifiers) {
            return None;
        }
        let mut changed = match pending {
            Some(record)
                if record
                    .incident
                    .delivery
                    .sender
                    .as_ref()
                    .is_some_and(|sender| !notifiers.contains(&sender)) =>
            {
                let mut record = record.clone();
                record.incident.delivery.sender = Some(view.me.clone());
                record
            }
            // Wait only for the first attempt: a broken receiver must not delay news for the other receivers.
            Some(record) if record.incident.delivery.failures == 0 => return None,
            _ => LedgerEditor::new(view, &self.watch, current.as_ref()).decide_change(state)?,
        };
        changed.incident.step = step;
        if has_log {
            return Some(self.propose(state, changed));
        }
        self.unrecorded = Some(changed);
        None
    }

    /// Records the results of a round. After a failure the next node retries, because this node may be at fault.
    pub fn note_delivery(&mut self, view: &ClusterView, round: DeliveryRound) {
        let mut record = round.into_record();
        let delivery = &mut record.incident.delivery;
        delivery.sender = None;
        if !delivery.errors.is_empty() {
            delivery.failures += 1;
            let is_shared = record.ledger.backlog.is_empty() || view.cluster.level >= FeatureLevel::V0_13;
            let others = if is_shared && can_record(view) { list_notifiers(view) } else { Vec::new() };
            let next =
                others.iter().find(|node| ***node > view.me).or(others.first()).copied().unwrap_or(&view.me);
            delivery.sender = (delivery.failures < MAX_FAILURES).then(|| next.clone());
        }
        if delivery.sender.is_none() {
            record.ledger.backlog.clear();
        }
        self.unrecorded = Some(record);
        self.was_sending = true;
    }

    /// Keeps the next retry on this node, because the other nodes do not know that a receiver has asked for a pause.
    pub fn keep_retry_here(&mut self, view: &ClusterView) {
        if let Some(sender) = self.unrecorded.as_mut().and_then(|own| own.incident.delivery.sender.as_mut()) {
            sender.clone_from(&view.me);
        }
    }

    /// A notification must not raise the feature level, because that would end the way back to the previous release.
    fn propose(&mut self, state: &State, record: TrackedIncident) -> IncidentStep {
        if state.level >= FeatureLevel::V0_13 {
            return IncidentStep::Record(Box::new(Command::TrackIncident(Box::new(record))));
        }
        let command = Command::RecordIncident(Box::new(record.incident.clone()));
        self.proposed = Some(record);
        IncidentStep::Record(Box::new(command))
    }

    fn read_record(&self, state: &State) -> Option<TrackedIncident> {
        let incident = state.incident.as_deref()?.clone();
        let own = self.proposed.as_ref().filter(|own| own.incident.notification == incident.notification);
        let ledger = state.incident_ledger.as_deref().or(own.map(|own| &own.ledger));
        Some(TrackedIncident { incident, ledger: ledger.cloned().unwrap_or_default() })
    }

    /// Infers the topics of an incident that was recorded without a ledger.
    fn complete_ledger(&self, TrackedIncident { incident, ledger }: &mut TrackedIncident) {
        if !ledger.topics.is_empty() {
            return;
        }
        for (key, level) in &incident.told {
            let known = self.watch.spells.iter().filter(|(topic, spell)| {
                let was_told = *level == Severity::Critical && spell.since <= incident.notification.at;
                topic.key == *key && (was_told || topic.down_service().is_none())
            });
            let mut topics =
                Vec::from_iter(known.map(|(topic, spell)| (topic.clone(), spell.finding.failed_runs)));
            if topics.is_empty() {
                topics.push((AlertTopic { aspect: AlertAspect::Condition, key: key.clone() }, 0));
            }
            for (topic, failed_runs) in topics {
                let role = if topic.aspect < AlertAspect::Condition {
                    TopicRole::Main
                } else {
                    TopicRole::Consequence
                };
                let since = incident.began_at;
                ledger.put_topic(ToldTopic {
                    topic,
                    role,
                    level: *level,
                    since,
                    told_at: since,
                    messages: 1,
                    failed_runs,
                });
            }
        }
    }

    fn drop_superseded(&mut self, recorded: &Incident) {
        let superseded = self.unrecorded.take_if(|record| {
            let own = &record.incident;
            // If this node notified after the others had resolved the incident, reopen it so that it is resolved again.
            let reopens = !recorded.is_open()
                && own.is_open()
                && own.number == recorded.number
                && own.notification.at > recorded.notification.at;
            own.step <= recorded.step && own.number <= recorded.number && !reopens
        });
        if superseded.is_some_and(|own| own.incident.told.contains_key(QUORUM_ALERT))
            && !self.watch.sees_cluster
        {
            // When a split heals, the majority's record can arrive before this node hears its peers. That record lacks
            // the missing quorum that this node has reported, so it would be reported again just before it ends.
            self.watch.spells.remove(&quorum_topic());
        }
    }

    /// True if nobody has heard of a fall that seems to be over. One report afterwards will replace its message.
    fn is_outdated(&self, record: &TrackedIncident) -> bool {
        let unheard = list_unheard_topics(record);
        let is_present =
            |topic: &&AlertTopic| self.watch.spells.get(*topic).is_some_and(|spell| spell.is_present);
        self.watch.sees_cluster && !unheard.is_empty() && !unheard.iter().any(is_present)
    }

    /// True if this node writes the next message.
    fn may_decide(&self, view: &ClusterView, notifiers: &[&NodeId]) -> bool {
        let after = self.watch.after;
        let leader =
            view.standing.leader.as_ref().filter(|leader| can_record(view) && notifiers.contains(leader));
        let is_chosen = leader.or(notifiers.first().copied()) == Some(&view.me);
        let topic = quorum_topic();
        let loss = self.watch.spells.get(&topic);
        if view.standing.quorum {
            // Only the first leader after a blackout is sure of it, and it may have passed the leadership on.
            let owes_report = loss.is_some_and(|spell| spell.was_missed(&topic, after))
                && find_silence(view, QUORUM_ALERT).is_none();
            return is_chosen || (owes_report && notifiers.contains(&&view.me));
        }
        // Nodes that are all cut off from one another cannot agree on a sender, so all but one wait longer.
        let wait = if is_first_to_tell(view) {
            self.cut_off_after
        } else {
            self.cut_off_after.max(Millis(after.0 * 3))
        };
        // While a split heals, a node can believe for a moment that no side has a quorum. That moment must not make the
        // whole split count towards the shorter wait.
        is_chosen
            && loss.is_some_and(|spell| {
                spell.present >= wait
                    || (!view.standing.others_may_decide && spell.present_without_others >= after)
            })
    }

    fn is_attempt_due(&mut self, delivery: &Delivery, now: BootMs) -> bool {
        if self.retry.0 != delivery.failures {
            let delay = ((1 << delivery.failures.min(10)) - 1) * 500;
            self.retry = (delivery.failures, BootMs(now.0 + MAX_RETRY_DELAY.0.min(delay)));
        }
        now >= self.retry.1
    }
}

/// True if no node with an earlier name may be reporting the same loss of the quorum.
fn is_first_to_tell(view: &ClusterView) -> bool {
    let is_stopped = |node: &NodeView| {
        view.links.rows.iter().any(|link| link.to == node.name && link.fault == Some(LinkFault::Refused))
    };
    let mut earlier =
        view.nodes.values().take_while(|node| node.name < view.me).filter(|node| node.has_receivers);
    earlier.all(|node| node.state > NodeState::Suspect || node.is_planned_away() || is_stopped(node))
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
