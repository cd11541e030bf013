//! What the viewer knows, and what the leader that decides would observe. A follower has the leader's reports. A node
//! without a quorum has only those from before the split, and estimates the rest from the time of its last lease.

use quorate_model::data::DataReport;
use quorate_model::ids::{NodeId, ServiceName, Version};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::reach::{PartitionSide, Reachability};
use quorate_model::units::{BootMs, Millis};
use quorate_state::{NodeRecord, OperationKind, OperationResult, State};

use crate::preview::forecast::{as_leader, hear_alive_nodes};

/// The inputs of one node.
#[derive(Clone, Copy)]
pub(super) struct Viewpoint<'a> {
    pub state: &'a State,
    pub observed: &'a Observed,
    pub verdicts: &'a Verdicts,
    /// `None` if the viewer's side has a quorum.
    pub minority: Option<MinoritySide<'a>>,
}

/// The viewer's side of a split in which another side has enough voters for a quorum.
#[derive(Clone, Copy)]
pub(super) struct MinoritySide<'a> {
    pub nodes: &'a [NodeId],
    majority: &'a PartitionSide,
    /// Stands for the leader of the other side. Its choice changes no placement.
    leader: &'a NodeId,
    /// When the other side was heard last.
    cut_at: BootMs,
}

impl<'a> Viewpoint<'a> {
    /// `None` if nothing can be forecast, because nobody is known to decide. An agent has only its own part of State.
    pub fn find(state: &'a State, observed: &'a Observed, verdicts: &'a Verdicts) -> Option<Self> {
        if state.scope.is_some() {
            return None;
        }
        let minority = match verdicts.sides.iter().find(|side| side.majority && !side.mine) {
            Some(majority) => Some(find_minority(state, observed, verdicts, majority)?),
            None if has_quorum(state, observed, verdicts) => None,
            None => return None,
        };
        Some(Self { state, observed, verdicts, minority })
    }

    /// What a node has reported of its state folders.
    pub fn data_report(self, node: &NodeId) -> Option<&'a DataReport> {
        self.observed.deleted_data.get(node)?.state_folders.as_ref()
    }

    /// True if State records the node as lost, or the other side probably does.
    pub fn is_lost(self, node: &NodeId) -> bool {
        self.state.nodes.get(node).is_some_and(NodeRecord::is_lost)
            || self.minority.is_some_and(|side| side.nodes.contains(node))
    }

    /// True if the rollout of this version has failed, and no instance of it was healthy at its last report.
    pub fn has_version_failed(self, name: &ServiceName, version: Version) -> bool {
        self.list_failed_rollouts().any(|failed| failed == (name, version))
            && !self.shows_health(name, version)
    }

    /// The versions of which `has_version_failed` is true.
    pub fn list_failed_versions(self) -> impl Iterator<Item = (&'a ServiceName, Version)> {
        self.list_failed_rollouts().filter(move |(name, version)| !self.shows_health(name, *version))
    }

    fn list_failed_rollouts(self) -> impl Iterator<Item = (&'a ServiceName, Version)> {
        self.state.operations.values().filter_map(|operation| {
            let OperationKind::Rollout(rollout) = &operation.kind else { return None };
            matches!(operation.ended.as_ref()?.result, OperationResult::Failed(_))
                .then_some((&rollout.service, rollout.version))
        })
    }

    fn shows_health(self, name: &ServiceName, version: Version) -> bool {
        self.state.claims_of(name).any(|(slot, claim)| {
            let report = self.observed.nodes.get(&claim.node).and_then(|it| it.report.slots.get(slot));
            let instance = report.and_then(|report| report.instance.as_ref());
            claim.version == version
                && instance.is_some_and(|it| it.id.token == claim.token && it.is_healthy())
        })
    }

    /// What the leader observes now. For a minority, it is what the other side observed at the moment of the split,
    /// with the verdicts that it would reach a lease later.
    pub fn observe_as_leader(self) -> (Observed, Verdicts) {
        let Some(side) = self.minority else {
            return (hear_alive_nodes(as_leader(self.observed), self.verdicts), self.verdicts.clone());
        };
        let mut observed = self.observed.clone();
        observed.me = side.leader.clone();
        observed.now = side.cut_at;
        observed.reach = Reachability::default();
        observed.raft.leading = false;
        observed.raft.leader = Some(side.leader.clone());
        observed.raft.leading_since = Some(BootMs(0));
        let mut verdicts = Verdicts::default();
        for (node, record) in self.state.nodes.iter() {
            // Agents are on no side. They probably reach the side that has a leader.
            let is_cut_off = !side.majority.nodes.contains(node)
                && self.verdicts.sides.iter().any(|other| other.nodes.contains(node));
            let is_lost = is_cut_off || record.is_lost();
            let verdict =
                if is_lost { NodeVerdict::Lost { because: Vec::new() } } else { NodeVerdict::Alive };
            verdicts.nodes.insert(node.clone(), verdict);
            if let Some(received) = observed.nodes.get_mut(node) {
                // Heartbeats may still arrive on this side, but no lease has been given for them.
                let last_lease = received.answered_at.unwrap_or(received.received_at).min(side.cut_at);
                received.received_at = if is_lost { last_lease } else { side.cut_at };
            }
        }
        (observed, verdicts)
    }
}

/// True if a quorum has recently acknowledged the leader. The limit is the one by which the view shows a quorum.
fn has_quorum(state: &State, observed: &Observed, verdicts: &Verdicts) -> bool {
    let raft = &observed.raft;
    let settings = &state.cluster.settings;
    // A follower learns the age only with heartbeats.
    let delay = if raft.leading { Millis(0) } else { settings.terms.heartbeat + settings.terms.heartbeat };
    let max_age = Millis(settings.raft.election_max.0 * 3) + delay;
    let is_acknowledged =
        state.is_leader_only_voter(raft) || raft.quorum_ack_age.is_some_and(|age| age <= max_age);
    let leader_verdict = raft.leader.as_ref().and_then(|leader| verdicts.nodes.get(leader));
    is_acknowledged && !raft.is_catching_up && leader_verdict == Some(&NodeVerdict::Alive)
}

/// `None` if the viewer lacks a report of the other side, for example because it has restarted since the split.
fn find_minority<'a>(
    state: &State,
    observed: &Observed,
    verdicts: &'a Verdicts,
    majority: &'a PartitionSide,
) -> Option<MinoritySide<'a>> {
    let own = verdicts.sides.iter().find(|side| side.mine)?;
    let mut cut_at = BootMs(0);
    let mut leader = None;
    for node in &majority.nodes {
        let record = state.nodes.get(node)?;
        if !record.is_lost() {
            cut_at = cut_at.max(observed.nodes.get(node)?.received_at);
            leader = leader.or(observed.raft.voters.contains(&record.raft_id).then_some(node));
        }
    }
    Some(MinoritySide { nodes: &own.nodes, majority, leader: leader?, cut_at })
}
