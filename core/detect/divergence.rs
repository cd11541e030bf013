//! Finds nodes whose State differs from the other nodes' at the same revision. Such a node has a damaged disk, bad
//! memory or a faulty release, and its decisions may be wrong.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, Revision};
use quorate_model::observation::{Observed, StateHash};
use quorate_model::units::BootMs;
use quorate_state::State;

/// The nodes that are outvoted on their State hash, each with the first revision that differs. Busy nodes rarely report
/// the same revision, so every node is compared with the observer, which may itself be the one that diverged.
pub(super) fn find_diverged_nodes(observed: &Observed, state: &State) -> BTreeMap<NodeId, Revision> {
    let me = &observed.me;
    let reported_hashes = &observed.state_hashes;
    let own_hashes: BTreeMap<Revision, u64> =
        reported_hashes.get(me).into_iter().flatten().map(|entry| (entry.revision, entry.hash)).collect();
    let differs =
        |entry: &&StateHash| own_hashes.get(&entry.revision).is_some_and(|hash| *hash != entry.hash);
    let first_difference =
        |hashes: &[StateHash]| hashes.iter().filter(differs).map(|entry| entry.revision).min();
    let disagreeing: BTreeMap<NodeId, Revision> = reported_hashes
        .iter()
        .filter_map(|(node, hashes)| Some((node.clone(), first_difference(hashes)?)))
        .collect();
    let Some(first) = disagreeing.values().min().copied() else { return disagreeing };

    let agrees =
        |entry: &StateHash| entry.revision >= first && own_hashes.get(&entry.revision) == Some(&entry.hash);
    let others = reported_hashes.iter().filter(|(node, _)| !disagreeing.contains_key(*node));
    let (agreeing, undecided): (Vec<_>, Vec<_>) =
        others.partition(|(node, hashes)| *node == me || hashes.iter().any(agrees));
    let agreeing: BTreeMap<NodeId, Revision> =
        agreeing.into_iter().map(|(node, _)| (node.clone(), first)).collect();

    let voters: BTreeSet<&NodeId> = state
        .nodes
        .iter()
        .filter(|(_, record)| observed.raft.voters.contains(&record.raft_id))
        .map(|(node, _)| node)
        .collect();
    let votes = |side: &BTreeMap<NodeId, Revision>| side.keys().filter(|node| voters.contains(node)).count();
    // A live node that lags reports with its next heartbeat, and all nodes report to a new leader.
    let is_recent =
        |at: BootMs| observed.now.duration_since(at).0 <= state.cluster.settings.terms.heartbeat.0 * 2;
    let will_report = |node: &NodeId| {
        voters.contains(node)
            && observed.nodes.get(node).is_some_and(|received| is_recent(received.received_at))
    };
    let more_to_come = observed.raft.leading_since.is_some_and(is_recent)
        || undecided.into_iter().any(|(node, _)| will_report(node));
    let is_decided = votes(&agreeing).max(votes(&disagreeing)) * 2 > voters.len();
    if more_to_come && !is_decided {
        return BTreeMap::new();
    }
    if votes(&disagreeing) > votes(&agreeing) { agreeing } else { disagreeing }
}
