//! The input of a view, and lookups that several parts of the view share: when each node was last heard, what is
//! waiting and why, and what is reserved on each node.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::disk::DiskTrouble;
use quorate_model::ids::{NodeId, OperationId, RaftId, SlotId};
use quorate_model::lease::Lease;
use quorate_model::observation::{
    InstanceNote, InstanceReport, NodeVerdict, Observed, ReceivedReport, Verdicts,
};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::changes::ChangeTracker;
use quorate_state::event::EventRecord;
use quorate_state::plan_report::{Decision, EvidenceItem, Subject, WaitCause, Waiting};
use quorate_state::{Claim, NodeRecord, OperationKind, ServiceRecord, State};

use crate::model::cluster::{ClusterKind, ClusterView, InstanceView};
use crate::totals::{GrantedByNode, GrantedTotals};
use crate::wording::phrases::round_for_display;

/// Everything that one node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct ViewInput<'a> {
    /// The State that this node has applied.
    pub state: &'a State,
    /// The reports that this node received directly or from the leader.
    pub observed: &'a Observed,
    pub verdicts: &'a Verdicts,
    /// The leader's waiting report.
    pub waiting: &'a BTreeMap<Subject, Vec<Waiting>>,
    /// The age of the waiting report; 0 on the leader itself.
    pub waiting_age: Millis,
    /// The planner's decisions for this State, with times counted from `at`.
    pub decisions: &'a [Decision],
    /// True if the leader says that the viewing node was removed from the cluster.
    pub removed: bool,
    /// The viewer's own lease.
    pub lease: Option<&'a Lease>,
    /// The viewer's wall clock.
    pub at: WallMs,
    /// Real, demo or simulated.
    pub kind: ClusterKind,
    /// The previous view. Unchanged rows are shared with it.
    pub previous: Option<&'a ClusterView>,
}

/// The events of the runs that have failed in each slot, oldest first.
pub(super) type FailureEvents = BTreeMap<SlotId, Vec<Arc<EventRecord>>>;

/// The input, with indexes and totals that several parts of the view need.
pub(super) struct ViewContext<'a> {
    pub(super) input: &'a ViewInput<'a>,
    pub(super) state: &'a State,
    pub(super) tracker: &'a ChangeTracker,
    granted: &'a GrantedByNode,
    /// For each node that this node probes, how long all links to it have been down; `None` if one works.
    probed: BTreeMap<&'a NodeId, Option<Millis>>,
    has_quorum: bool,
    blocked_by_node: BTreeMap<&'a NodeId, Vec<(&'a SlotId, &'a [EvidenceItem])>>,
    move_by_slot: BTreeMap<&'a SlotId, OperationId>,
    pub(super) address_reports: std::cell::OnceCell<crate::network::address_trouble::AddressReports>,
    pub(super) failure_events: std::cell::OnceCell<FailureEvents>,
    pub(super) probe_findings: crate::network::probe_findings::ProbeFindings,
    pub(super) fronts: std::cell::OnceCell<crate::sites::fronts::FrontFacts>,
    /// The record of episodes up to the previous view.
    pub(super) episodes: &'a crate::ProblemLog,
    /// The decisions that the view shows.
    pub(super) decisions: Vec<&'a Decision>,
    /// Advice on regaining a quorum, while the viewer's side has too few voters.
    pub(super) quorum_advice: Option<String>,
    /// True if the viewer's side has too few voters, and so has every other side as far as the viewer can tell.
    pub(super) is_quorum_lost_everywhere: bool,
}

/// Whether the nodes outside the viewer's side can form a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherSide {
    /// The unreachable nodes are enough for a quorum, and appear to reach one another.
    MayDecide,
    /// The unreachable nodes are enough for a quorum, but the sides of the partition are not known yet.
    Unknown,
    /// The unreachable nodes are too few, or are split among themselves.
    CannotDecide,
}

impl<'a> ViewContext<'a> {
    pub(super) fn new(
        input: &'a ViewInput<'a>,
        granted: &'a GrantedByNode,
        tracker: &'a ChangeTracker,
        episodes: &'a crate::ProblemLog,
    ) -> Self {
        let mut probed: BTreeMap<&NodeId, Option<Millis>> = BTreeMap::new();
        if let Some(own) = input.observed.reach.rows.get(&input.observed.me) {
            for link in &own.row.links {
                let down_for = (!link.ok).then(|| link.state_age + input.observed.now.duration_since(own.at));
                probed.entry(&link.to).and_modify(|known| *known = down_for.min(*known)).or_insert(down_for);
            }
        }
        let mut blocked: BTreeMap<&NodeId, Vec<(&SlotId, &[EvidenceItem])>> = BTreeMap::new();
        for (subject, lines) in input.waiting {
            let Subject::Slot(slot) = subject else { continue };
            for line in lines {
                if let WaitCause::Evidence { node, items, .. } = &line.cause {
                    blocked.entry(node).or_default().push((slot, items));
                }
            }
        }
        let mut ctx = Self {
            input,
            state: input.state,
            tracker,
            episodes,
            fronts: std::cell::OnceCell::new(),
            granted,
            probed,
            blocked_by_node: blocked,
            move_by_slot: running_moves(input.state),
            has_quorum: false,
            decisions: Vec::new(),
            quorum_advice: None,
            failure_events: Default::default(),
            probe_findings: BTreeMap::new(),
            address_reports: Default::default(),
            is_quorum_lost_everywhere: false,
        };
        ctx.has_quorum = ctx.is_leader_acknowledged() && !ctx.is_acknowledgement_outdated();
        ctx
    }

    /// Returns the exclusive slots that a node has claims on. The list is bounded.
    pub(super) fn exclusive_slots(&self, node: &NodeId) -> &'a [SlotId] {
        self.granted.exclusive_slots(node)
    }

    pub(super) fn me(&self) -> &'a NodeId {
        &self.input.observed.me
    }

    pub(super) fn granted_to(&self, node: &NodeId) -> GrantedTotals {
        self.granted.totals_of(node)
    }

    /// Returns the slots that wait for evidence about a node, each with the leader's evidence checklist.
    pub(super) fn slots_blocked_by(&self, node: &NodeId) -> &[(&'a SlotId, &'a [EvidenceItem])] {
        self.blocked_by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns the nodes for which some slot is waiting for evidence.
    pub(super) fn blocking_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.blocked_by_node.keys().copied()
    }

    /// Returns the migration that is moving a slot, if any.
    pub(super) fn running_move(&self, slot: &SlotId) -> Option<OperationId> {
        self.move_by_slot.get(slot).copied()
    }

    /// Returns the lease duration. A report older than this counts as remembered rather than observed.
    pub(super) fn lease_span(&self) -> Millis {
        self.state.cluster.settings.terms.lease
    }

    pub(super) fn last_report(&self, node: &NodeId) -> Option<&'a ReceivedReport> {
        self.input.observed.nodes.get(node)
    }

    pub(super) fn describe_emulation(&self, node: &NodeId) -> Option<String> {
        let is_emulating = self.last_report(node)?.report.executors.iter().any(|fact| fact.is_emulating());
        is_emulating
            .then(|| format!("{node} has no usable KVM, so it emulates virtual machines, which is slow"))
    }

    /// How long ago a node was last heard.
    pub(super) fn time_since_heard(&self, node: &NodeId) -> Option<Millis> {
        self.last_report(node).map(|heard| self.input.observed.now.duration_since(heard.received_at))
    }

    /// True if the node is the viewer itself, or was heard within the last lease duration.
    pub(super) fn is_seen(&self, node: &NodeId) -> bool {
        node == self.me() || self.time_since_heard(node).is_some_and(|age| age <= self.lease_span())
    }

    /// True if another node is suspect, lost or not recently heard, so that its last report may no longer hold.
    pub(super) fn is_silent(&self, node: &NodeId) -> bool {
        let doubted =
            matches!(self.node_verdict(node), Some(NodeVerdict::Suspect { .. } | NodeVerdict::Lost { .. }));
        node != self.me() && (doubted || !self.is_seen(node))
    }

    /// Describes how long ago a node was last heard, rounded so that the text seldom changes.
    pub(super) fn describe_last_heard(&self, node: &NodeId) -> String {
        self.time_since_heard(node).map_or_else(
            || "never heard here".to_owned(),
            |age| format!("last heard {} ago", round_for_display(age).format_rounded()),
        )
    }

    /// True if the viewer cannot write, and enough other voters can. Those may have a quorum that the viewer cannot see.
    fn may_others_decide_alone(&self) -> bool {
        let observed = self.input.observed;
        let is_unwritable = |node: &NodeId| observed.disks.get(node).is_some_and(DiskTrouble::is_unwritable);
        let voters = observed.raft.voters.iter().filter_map(|id| self.state.node_by_raft_id(*id));
        is_unwritable(self.me())
            && voters.filter(|(node, _)| !is_unwritable(node)).count() * 2 > observed.raft.voters.len()
    }

    /// Judges whether the other nodes could form a quorum without the viewer's side.
    pub(super) fn other_side(&self) -> OtherSide {
        let sides = &self.input.verdicts.sides;
        let unheard = self.unheard_voters().len();
        if sides.iter().any(|side| !side.mine && side.majority) || self.may_others_decide_alone() {
            OtherSide::MayDecide
        } else if sides.len() < 2 && unheard * 2 > self.input.observed.raft.voters.len() {
            OtherSide::Unknown
        } else {
            OtherSide::CannotDecide
        }
    }

    /// True if the leader's report is recent enough to count as current.
    pub(super) fn is_leader_report_fresh(&self) -> bool {
        self.input.observed.raft.leading || self.input.waiting_age <= self.lease_span()
    }

    /// Returns the detector's verdict on a node, unless that only reflects the silence of the leader.
    pub(super) fn node_verdict(&self, node: &NodeId) -> Option<&'a NodeVerdict> {
        self.input.verdicts.nodes.get(node).filter(|_| !self.is_doubt_second_hand(node))
    }

    /// True if this follower doubts a node only because it hears other nodes through the leader, and the leader has
    /// fallen silent or has only just been elected.
    pub(super) fn is_doubt_second_hand(&self, node: &NodeId) -> bool {
        let raft = &self.input.observed.raft;
        if raft.leading || !self.has_quorum || raft.leader.as_ref() == Some(node) {
            return false;
        }
        let is_doubted = self.input.verdicts.nodes.get(node).is_some_and(|it| *it != NodeVerdict::Alive);
        if !is_doubted || self.state.nodes.get(node).is_none_or(NodeRecord::is_lost) {
            return false;
        }
        let suspect_after = self.state.cluster.settings.terms.suspect_after();
        let was_heard_by_leader =
            self.time_since_heard(node).is_some_and(|age| age - self.input.waiting_age < suspect_after);
        let is_leader_new =
            raft.followed_since.is_some_and(|since| self.input.observed.now < since + suspect_after);
        match self.probed.get(node) {
            Some(None) => was_heard_by_leader || is_leader_new,
            Some(Some(_)) => false,
            None => {
                was_heard_by_leader && self.input.waiting_age > self.state.cluster.settings.terms.heartbeat
            }
        }
    }

    /// Returns the leader if this follower has stopped hearing it, but does not know yet whether a quorum remains.
    pub(super) fn find_silent_leader(&self) -> Option<&'a NodeId> {
        let raft = &self.input.observed.raft;
        let is_silent = self.input.waiting_age >= self.state.cluster.settings.terms.suspect_after();
        raft.leader.as_ref().filter(|_| self.has_quorum && !raft.leading && is_silent)
    }

    /// Returns the last report of the instance under a claim. Reports from another boot or token are ignored.
    pub(super) fn instance_report(&self, slot: &SlotId, claim: &Claim) -> Option<&'a InstanceReport> {
        let heard = self.last_report(&claim.node).filter(|heard| heard.report.boot == claim.boot)?;
        let instance = heard.report.slots.get(slot)?.instance.as_ref()?;
        (instance.id.token == claim.token).then_some(instance)
    }

    /// The notes of the report that a row was built from.
    pub(super) fn list_notes(&self, row: &InstanceView) -> &'a [InstanceNote] {
        if row.unenforced.is_empty() {
            return &[];
        }
        let find_report = || {
            let slot: SlotId = row.slot.parse().ok()?;
            self.input.observed.nodes.get(row.node.as_ref()?)?.report.slots.get(&slot)?.instance.as_ref()
        };
        find_report().map_or(&[][..], |report| &report.notes[..])
    }

    /// False if a node reports that its guard does not answer. Its instances are then shown as last known.
    pub(super) fn is_guard_answering(&self, node: &NodeId) -> bool {
        self.last_report(node).is_none_or(|heard| heard.report.guard.answering)
    }

    /// Returns what a subject is waiting for, with the remaining times adjusted for the report's age.
    pub(super) fn current_waits(&self, subject: &Subject) -> Vec<Waiting> {
        let all = self.input.waiting.get(subject).map_or(&[][..], Vec::as_slice);
        all.iter().map(|waiting| self.age_wait(waiting)).collect()
    }

    /// Returns one entry of the waiting report, with its remaining times reduced by the report's age.
    fn age_wait(&self, waiting: &Waiting) -> Waiting {
        let age = self.input.waiting_age;
        let mut cause = waiting.cause.clone();
        if let WaitCause::Evidence { items, .. } = &mut cause {
            for item in items {
                item.left = item.left.map(|left| left - age);
            }
        }
        Waiting { cause, left: waiting.left.map(|left| left - age) }
    }

    /// Returns when a node's lease expires unless renewed. The viewer knows its own lease exactly. Another node's lease
    /// is estimated from its last answered heartbeat if that is known, and otherwise from its last report.
    pub(super) fn lease_end(&self, node: &NodeId) -> Option<BootMs> {
        if node == self.me() {
            return self.input.lease.map(|lease| lease.valid_until);
        }
        self.last_report(node).map(|heard| heard.answered_at.unwrap_or(heard.received_at) + self.lease_span())
    }

    /// True if a probe reaches the node or, for a node that is not probed, if the node is steady or recently heard.
    /// Probes take precedence: they notice a failure within two heartbeats, whereas a report counts for a whole lease.
    pub(super) fn can_reach(&self, node: &NodeId) -> bool {
        self.probed.get(node).map_or_else(
            || !self.tracker.unsteady_nodes().contains(node) || self.is_seen(node),
            Option::is_none,
        )
    }

    /// True if the node is the viewer itself, or answers the viewer's probes.
    pub(super) fn is_probe_answered(&self, node: &NodeId) -> bool {
        node == self.me() || self.probed.get(node) == Some(&None)
    }

    /// Returns the voters that this node does not hear, sorted by name.
    pub(super) fn unheard_voters(&self) -> Vec<&'a NodeId> {
        let voters = self.input.observed.raft.voters.iter().filter(|voter| !self.can_hear(**voter));
        let mut names: Vec<&NodeId> =
            voters.filter_map(|voter| self.state.node_by_raft_id(*voter).map(|(node, _)| node)).collect();
        names.sort();
        names
    }

    pub(super) fn can_hear(&self, voter: RaftId) -> bool {
        let known = self.state.node_by_raft_id(voter);
        known.is_some_and(|(node, record)| node == self.me() || (!record.is_lost() && self.can_reach(node)))
    }

    /// True if the viewer's side has a quorum, as far as the viewer can tell.
    pub(super) fn can_decide(&self) -> bool {
        self.has_quorum
    }

    /// True if the viewer hears too few voters, and the last acknowledgement dates from before it lost the last of
    /// them. A later acknowledgement proves that the leader reaches voters that the viewer does not.
    fn is_acknowledgement_outdated(&self) -> bool {
        let raft = &self.input.observed.raft;
        let heard = raft.voters.iter().filter(|voter| self.can_hear(**voter)).count();
        let Some(ack_age) = raft.quorum_ack_age.filter(|_| heard * 2 <= raft.voters.len()) else {
            return false;
        };
        let outage = |node: &NodeId| match self.probed.get(node) {
            Some(down_for) => *down_for,
            None => {
                self.time_since_heard(node).filter(|_| !self.is_seen(node)).map(|age| age - self.lease_span())
            }
        };
        raft.voters.len() > 1
            && self.unheard_voters().into_iter().filter_map(outage).any(|down| down <= ack_age)
    }

    /// True if a quorum has recently acknowledged the leader. A follower needs both a recent report from the leader and
    /// a recent acknowledgement in that report, because a leader in a minority keeps reporting to its followers.
    fn is_leader_acknowledged(&self) -> bool {
        let raft = &self.input.observed.raft;
        let settings = &self.state.cluster.settings;
        // Allow three election timeouts. A follower learns the age only with heartbeats, so it adds two of those.
        let max_ack_age = Millis(settings.raft.election_max.0 * 3);
        let max_ack_age = if raft.leading {
            max_ack_age
        } else {
            max_ack_age + settings.terms.heartbeat + settings.terms.heartbeat
        };
        let alone = self.state.is_leader_only_voter(raft);
        let acknowledged = alone || raft.quorum_ack_age.is_some_and(|age| age <= max_ack_age);
        let heard = raft.leading || (raft.leader.is_some() && self.input.waiting_age <= self.lease_span());
        acknowledged && heard && !raft.is_catching_up
    }

    pub(super) fn current_slot_waits(&self, slot: &SlotId) -> Vec<Waiting> {
        self.current_waits(&Subject::Slot(slot.clone()))
    }

    pub(super) fn wall_age(&self, at: WallMs) -> Millis {
        Millis(self.input.at.0.saturating_sub(at.0))
    }

    /// True if the claim's node is lost or removed, or has returned with another boot id or Raft id.
    pub(super) fn is_gone(&self, claim: &Claim) -> bool {
        self.state.nodes.get(&claim.node).is_none_or(|record| {
            record.is_lost() || record.boot != claim.boot || record.raft_id != claim.raft_id
        })
    }

    /// True if the claim's node was proven unable to run anything, after the claim was granted.
    pub(super) fn is_proven_off(&self, claim: &Claim) -> bool {
        let proof = self.state.nodes.get(&claim.node).and_then(NodeRecord::proof);
        proof.is_some_and(|proof| proof.revision() > claim.since)
    }

    pub(super) fn service_of(&self, slot: &SlotId) -> Option<&'a ServiceRecord> {
        self.state.services.get(&slot.service)
    }
}

fn running_moves(state: &State) -> BTreeMap<&SlotId, OperationId> {
    let running = state.operations.iter().filter(|(_, operation)| operation.ended.is_none());
    running
        .filter_map(|(id, operation)| match &operation.kind {
            OperationKind::Migration(migration) => Some((&migration.slot, *id)),
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
        })
        .collect()
}
