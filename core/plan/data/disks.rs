//! The leader's decisions about nodes whose disk is full or cannot be written: when new data are refused, and when such
//! a node has to give up its instances.
//!
//! openraft and sled stop for good at their first failed write, so the cluster tries to prevent that write. Each node
//! keeps a reserve, and the leader refuses new data while no majority has free space. Leases need no write, so services
//! keep running. If a write fails anyway, the node runs on without Raft to report the cause, and restarts once the disk
//! has recovered.

use std::collections::BTreeMap;

use quorate_model::disk::DiskTrouble;
use quorate_model::ids::{NodeId, RaftId, SlotId};
use quorate_model::observation::{InstancePhase, NodeReport};
use quorate_state::State;
use quorate_state::command::{AssetChange, Command};

/// True if the voters for which `is_affected` does not hold are a majority.
pub fn has_sound_majority(
    state: &State,
    voters: &[RaftId],
    disks: &BTreeMap<NodeId, DiskTrouble>,
    is_affected: impl Fn(&DiskTrouble) -> bool,
) -> bool {
    let troubles = voters.iter().filter_map(|id| disks.get(state.node_by_raft_id(*id)?.0));
    let affected = troubles.filter(|trouble| is_affected(trouble)).count();
    affected == 0 || (voters.len() - affected) * 2 > voters.len()
}

/// True if a command stores data of a client. Such a command is refused while no majority of the voters has free
/// space. The reserves then last for the entries that keep services running, and for those that free space.
pub fn adds_data(command: &Command) -> bool {
    matches!(
        command,
        Command::KvPut { .. }
            | Command::Deploy { .. }
            | Command::DeployServices { .. }
            | Command::DeployWithData { .. }
            | Command::DeployRelease { .. }
            | Command::DeployClone { .. }
            | Command::ChangeAsset(_, AssetChange::PutConfig { .. } | AssetChange::Publish(_))
    )
}

/// True if a node that cannot write may keep its lease, which it may while its instances only have to keep running.
///
/// Such a node can neither start an instance nor acknowledge a stop. Once either is needed, the leader ignores its
/// heartbeats. That is as safe as a lost heartbeat: the lease expires, the guard stops the instances, and they fail over
/// by the usual evidence.
pub fn may_keep_lease_without_disk(state: &State, report: &NodeReport) -> bool {
    let needs_nothing = |slot: &SlotId| {
        let instance = report.slots.get(slot).and_then(|known| known.instance.as_ref());
        let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        claims.filter(|claim| claim.node == report.node).all(|claim| {
            let is_running = instance.is_some_and(|instance| {
                instance.id.token == claim.token
                    && !matches!(instance.phase, InstancePhase::Exited(_) | InstancePhase::StartFailed(_))
            });
            claim.stop.is_none() && (is_running || state.finished_run(slot).is_some())
        })
    };
    state.nodes.get(&report.node).is_some_and(|record| !record.is_lost())
        && !report.wants_rejoin
        && state.slots.claimed_by(&report.node).all(needs_nothing)
}
