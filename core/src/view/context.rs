//! What a view is made from, and what several of its parts need: when nodes were last heard, what waits for what now,
//! and what each node has reserved.

use std::collections::BTreeMap;

use crate::changes::ChangeTracker;
use crate::ids::{NodeId, OperationId, SlotId};
use crate::lease::Lease;
use crate::observation::{InstanceReport, NodeVerdict, Observed, ReceivedReport, Verdicts};
use crate::plan_report::{EvidenceItem, Subject, WaitCause, Waiting};
use crate::state::{Claim, NodeRecord, OperationKind, ServiceRecord, State};
use crate::units::{BootMs, Millis, WallMs};
use crate::view::messages;
use crate::view::model::{ClusterKind, ClusterView};
use crate::view::totals::{GrantedByNode, GrantedTotals};

/// Everything that one node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct ViewInput<'a> {
    /// The State applied here.
    pub state: &'a State,
    /// What was observed here, or passed on by the leader.
    pub observed: &'a Observed,
    /// What `detect` makes of it here.
    pub verdicts: &'a Verdicts,
    /// The leader's waiting report.
    pub waiting: &'a BTreeMap<Subject, Vec<Waiting>>,
    /// How old that report is; 0 on the leader itself.
    pub waiting_age: Millis,
    /// Does the leader say that the viewer is no node of the cluster any more?
    pub removed: bool,
    /// The viewer's own lease.
    pub lease: Option<&'a Lease>,
    /// The viewer's wall clock.
    pub at: WallMs,
    /// Real, demo or simulated.
    pub kind: ClusterKind,
    /// The view made before: what did not change is shared with it.
    pub previous: Option<&'a ClusterView>,
}

/// The input with sums that several parts need.
pub(super) struct ViewContext<'a> {
    pub(super) input: &'a ViewInput<'a>,
    pub(super) state: &'a State,
    pub(super) tracker: &'a ChangeTracker,
    granted: &'a GrantedByNode,
    /// The nodes that are probed from here: does any link to them work?
    probed: BTreeMap<&'a NodeId, bool>,
    blocked_by_node: BTreeMap<&'a NodeId, Vec<(&'a SlotId, &'a [EvidenceItem])>>,
    move_by_slot: BTreeMap<&'a SlotId, OperationId>,
    /// How the viewer's side gets a quorum again, while it has too few voters for one.
    pub(super) quorum_advice: Option<String>,
}

/// Can anybody beyond the viewer's side decide?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherSide {
    /// The nodes not heard here are enough for a quorum, and seem to be together.
    MayDecide,
    /// They are enough, but it is not known yet who is with whom.
    Unknown,
    /// They are too few, or apart.
    CannotDecide,
}

impl<'a> ViewContext<'a> {
    pub(super) fn new(
        look: &'a ViewInput<'a>,
        granted: &'a GrantedByNode,
        tracker: &'a ChangeTracker,
    ) -> Self {
        let mut probed: BTreeMap<&NodeId, bool> = BTreeMap::new();
        for link in look.observed.reach.rows.get(&look.observed.me).into_iter().flat_map(|own| &own.row.links)
        {
            *probed.entry(&link.to).or_default() |= link.ok;
        }
        let mut blocked: BTreeMap<&NodeId, Vec<(&SlotId, &[EvidenceItem])>> = BTreeMap::new();
        for (subject, lines) in look.waiting {
            let Subject::Slot(slot) = subject else { continue };
            for line in lines {
                if let WaitCause::Evidence { node, items, .. } = &line.cause {
                    blocked.entry(node).or_default().push((slot, items));
                }
            }
        }
        Self {
            input: look,
            state: look.state,
            tracker,
            granted,
            probed,
            blocked_by_node: blocked,
            move_by_slot: running_moves(look.state),
            quorum_advice: None,
        }
    }

    /// What is exclusive of what a node was given, bounded.
    pub(super) fn exclusive_slots(&self, node: &NodeId) -> &'a [SlotId] {
        self.granted.exclusive_slots(node)
    }

    pub(super) fn me(&self) -> &'a NodeId {
        &self.input.observed.me
    }

    pub(super) fn granted_to(&self, node: &NodeId) -> GrantedTotals {
        self.granted.totals_of(node)
    }

    /// The slots that wait for proof about a node, each with the leader's evidence checklist.
    pub(super) fn slots_blocked_by(&self, node: &NodeId) -> &[(&'a SlotId, &'a [EvidenceItem])] {
        self.blocked_by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// The nodes about which slots wait for proof.
    pub(super) fn blocking_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.blocked_by_node.keys().copied()
    }

    /// The migration that moves a slot now.
    pub(super) fn running_move(&self, slot: &SlotId) -> Option<OperationId> {
        self.move_by_slot.get(slot).copied()
    }

    /// The lease's length: what is older than that is not seen any more but remembered.
    pub(super) fn lease_span(&self) -> Millis {
        self.state.cluster.settings.terms.lease
    }

    pub(super) fn last_report(&self, node: &NodeId) -> Option<&'a ReceivedReport> {
        self.input.observed.nodes.get(node)
    }

    /// How long ago a node was last heard.
    pub(super) fn time_since_heard(&self, node: &NodeId) -> Option<Millis> {
        self.last_report(node).map(|heard| self.input.observed.now.duration_since(heard.received_at))
    }

    /// Is this node seen from here, or is what is known of it remembered?
    pub(super) fn is_seen(&self, node: &NodeId) -> bool {
        node == self.me() || self.time_since_heard(node).is_some_and(|age| age <= self.lease_span())
    }

    /// Is a node silent for so long that what is known of it is what was last heard, and no more?
    pub(super) fn is_silent(&self, node: &NodeId) -> bool {
        let doubted =
            matches!(self.node_verdict(node), Some(NodeVerdict::Suspect { .. } | NodeVerdict::Lost { .. }));
        node != self.me() && (doubted || !self.is_seen(node))
    }

    /// How long ago a node was last heard, in words that do not flicker.
    pub(super) fn describe_last_heard(&self, node: &NodeId) -> String {
        self.time_since_heard(node).map_or_else(
            || "never heard here".to_owned(),
            |age| format!("last heard {} ago", messages::round_for_display(age).format_rounded()),
        )
    }

    /// Could others go on without the viewer's side?
    pub(super) fn other_side(&self) -> OtherSide {
        let sides = &self.input.verdicts.sides;
        let unheard = crate::view::quorum_status::unheard_voters(self).len();
        if sides.iter().any(|side| !side.mine && side.majority) {
            OtherSide::MayDecide
        } else if sides.len() < 2 && unheard * 2 > self.input.observed.raft.voters.len() {
            OtherSide::Unknown
        } else {
            OtherSide::CannotDecide
        }
    }

    /// Is the leader's report recent enough to count as the present?
    pub(super) fn is_leader_report_fresh(&self) -> bool {
        self.input.observed.raft.leading || self.input.waiting_age <= self.lease_span()
    }

    pub(super) fn node_verdict(&self, node: &NodeId) -> Option<&'a NodeVerdict> {
        self.input.verdicts.nodes.get(node)
    }

    /// What a node's guard last said of a claim's instance.
    pub(super) fn instance_report(&self, slot: &SlotId, claim: &Claim) -> Option<&'a InstanceReport> {
        let heard = self.last_report(&claim.node).filter(|heard| heard.report.boot == claim.boot)?;
        let instance = heard.report.slots.get(slot)?.instance.as_ref()?;
        (instance.id.token == claim.token).then_some(instance)
    }

    /// Does the guard of a node answer it? If not, its instances are shown as they were last known.
    pub(super) fn is_guard_answering(&self, node: &NodeId) -> bool {
        self.last_report(node).is_none_or(|heard| heard.report.guard.answering)
    }

    /// What a subject waits for, with the times brought up to now.
    pub(super) fn current_waits(&self, subject: &Subject) -> Vec<Waiting> {
        let all = self.input.waiting.get(subject).map_or(&[][..], Vec::as_slice);
        all.iter().map(|waiting| self.age_wait(waiting)).collect()
    }

    /// One line of the report with its times brought up to now.
    pub(super) fn age_wait(&self, waiting: &Waiting) -> Waiting {
        let age = self.input.waiting_age;
        let mut cause = waiting.cause.clone();
        if let WaitCause::Evidence { items, .. } = &mut cause {
            for item in items {
                item.left = item.left.map(|left| left - age);
            }
        }
        Waiting { cause, left: waiting.left.map(|left| left - age) }
    }

    /// When the lease of a node ends unless it is renewed: its own is known, that of another is counted from its last
    /// answered heartbeat where that is known here, else from when it was last heard.
    pub(super) fn lease_end(&self, node: &NodeId) -> Option<BootMs> {
        if node == self.me() {
            return self.input.lease.map(|lease| lease.valid_until);
        }
        self.last_report(node).map(|heard| heard.answered_at.unwrap_or(heard.received_at) + self.lease_span())
    }

    /// Is a node of State reached by a probe or, where none goes there, heard itself? A report tells of the past for a whole
    /// lease; a probe notices within two heartbeats.
    pub(super) fn can_reach(&self, node: &NodeId) -> bool {
        self.probed
            .get(node)
            .copied()
            .unwrap_or_else(|| !self.tracker.unsteady_nodes().contains(node) || self.is_seen(node))
    }

    /// Does the leader that the viewer knows decide, as far as can be told here?
    pub(super) fn can_decide(&self) -> bool {
        crate::view::quorum_status::can_decide(self)
    }

    pub(super) fn current_slot_waits(&self, slot: &SlotId) -> Vec<Waiting> {
        self.current_waits(&Subject::Slot(slot.clone()))
    }

    pub(super) fn wall_age(&self, at: WallMs) -> Millis {
        Millis(self.input.at.0.saturating_sub(at.0))
    }

    /// Is this claim's node lost, or back in another boot or as another disk?
    pub(super) fn is_gone(&self, claim: &Claim) -> bool {
        self.state.nodes.get(&claim.node).is_none_or(|record| {
            record.is_lost() || record.boot != claim.boot || record.raft_id != claim.raft_id
        })
    }

    /// Does something prove that nothing can run on this claim's node?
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
