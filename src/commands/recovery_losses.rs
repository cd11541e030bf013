//! Describes what a recovery may lose, before anything is changed. Reads no files and contacts no node.

use quorate_model::ids::NodeId;
use quorate_state::State;

use crate::commands::survivor_log::{KnownInstance, KnownNode, SurvivorLog};

/// Lists the nodes that must report before any exclusive service starts.
pub(super) fn awaited_nodes(state: &State) -> String {
    let nodes: Vec<String> = state.nodes.keys().map(ToString::to_string).collect();
    nodes.join(", ")
}

/// Lists the instances that the lost nodes last held.
pub(super) fn lost_instances<'a>(log: &'a SurvivorLog, survivors: &[NodeId]) -> Vec<&'a KnownInstance> {
    log.instances.iter().filter(|instance| !survivors.contains(&instance.node)).collect()
}

fn describe_instances(instances: &[&KnownInstance]) -> Option<String> {
    let words = instances.iter().map(|KnownInstance { slot, node, .. }| format!("{slot} on {node}"));
    let words: Vec<String> = words.collect();
    (!words.is_empty()).then(|| format!("instances that last ran there: {}", words.join("; ")))
}

/// Warns of nodes that joined in the lost history. Making them rejoin is not enough, because exclusive services start
/// as soon as the known nodes have reported.
pub(super) const UNKNOWN_NODES_WARNING: &str = "any node that is not named here joined later and is not waited for: \
    switch its host off first, or an exclusive service that runs there may run twice";

/// What a forced quorum may lose: writes, and what ran on the lost nodes.
pub(super) fn describe_losses(log: &SurvivorLog, survivors: &[NodeId], committed: u64) -> Vec<String> {
    let is_lost = |node: &KnownNode| !survivors.contains(&node.name);
    let names = |wanted: &dyn Fn(&KnownNode) -> bool| {
        let nodes = log.nodes.iter().filter(|node| wanted(node));
        nodes.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let lost = names(&is_lost);
    if lost.is_empty() {
        let writes = format!("every write after revision {committed}, if these data are a copy or a backup");
        return vec![writes, UNKNOWN_NODES_WARNING.to_owned()];
    }
    let mut losses = vec![format!(
        "every write after revision {committed} that {lost} acknowledged without the survivors"
    )];
    if committed < log.last.index {
        losses.push(format!(
            "entries {} to {} are known to no survivor to be committed: they are kept, in place of whatever {lost} \
             may have committed instead, and their writers may have been told `unknown`",
            committed + 1,
            log.last.index
        ));
    }
    if log.nodes.iter().all(|node| is_lost(node) || !node.is_voter) {
        losses.push(format!(
            "no survivor is a voter, so no write ever waited for one, and this log may be any number of entries \
             behind. Deploys, keys and tokens from after revision {committed} are gone, and a token that was revoked \
             after it is valid again"
        ));
    }
    losses.extend(describe_instances(&lost_instances(log, survivors)));
    losses.push(format!(
        "{lost} may run instances whose start is not in this log: nothing exclusive starts until each of \
         {} has reported what it runs, or was fenced or attested dead",
        names(&|_| true)
    ));
    let lost_voters = names(&|node| is_lost(node) && node.is_voter);
    if log.voter_count == 1 && !lost_voters.is_empty() {
        losses.push(format!(
            "{lost_voters} is the only voter, and needs no other node for a quorum. If it runs or starts where it \
             reaches no survivor, exclusive services run twice: make sure that its host is off, and keep it off \
             until it can reach one"
        ));
    }
    losses.push(UNKNOWN_NODES_WARNING.to_owned());
    losses
}

#[cfg(test)]
mod tests {
    use quorate_raft::offline_recovery::LogPosition;

    use super::*;

    /// The log of a cluster in which n1 is the only voter, and runs db/0.
    fn two_hosts() -> SurvivorLog {
        let node = |name: &str| KnownNode {
            name: name.parse().unwrap(),
            api_addresses: Vec::new(),
            is_voter: name == "n1",
            keeps_log: true,
            is_cell: false,
        };
        let db = KnownInstance {
            slot: "db/0".to_owned(),
            node: node("n1").name,
            exclusive: true,
            has_state: true,
        };
        SurvivorLog {
            last: LogPosition { term: 4, index: 90 },
            voter_count: 1,
            nodes: vec![node("n1"), node("n2")],
            instances: vec![db],
            ..SurvivorLog::default()
        }
    }

    fn losses_of(survivor: &str) -> String {
        describe_losses(&two_hosts(), &[survivor.parse().unwrap()], 88).join("\n")
    }

    #[test]
    fn what_may_be_gone_is_named_from_the_last_entry_on() {
        let losses = losses_of("n2");
        assert!(
            losses.contains("after revision 88 that n1") && losses.contains("entries 89 to 90"),
            "{losses}"
        );
    }

    #[test]
    fn only_a_survivor_without_a_vote_is_warned_of_its_lag_and_of_the_old_voter() {
        for words in ["no survivor is a voter", "n1 is the only voter"] {
            assert!(losses_of("n2").contains(words) && !losses_of("n1").contains(words), "{words}");
        }
    }

    #[test]
    fn only_the_instances_of_lost_nodes_are_named() {
        assert!(losses_of("n2").contains("db/0 on n1"));
        assert!(!losses_of("n1").contains("db/0"));
    }
}
