//! What may be lost when a cluster goes on from less than it once had, named before anything is done. Reads no files
//! and calls nobody.

use quorate_core::state::State;
use serde_json::{Value, json};

use crate::raft::offline_recovery::LogPosition;

/// Nodes of a State that have to report before any exclusive service starts.
pub(super) fn awaited_nodes(state: &State) -> String {
    let nodes: Vec<String> = state.nodes.keys().map(ToString::to_string).collect();
    nodes.join(", ")
}

/// Instances that the lost nodes had when last heard, and which of them and their state are nowhere else.
pub(super) fn lost_instances(lost: &[String], state: &State) -> Vec<Value> {
    let claims = state.slots.iter().flat_map(|(slot, record)| record.claims.iter().map(move |it| (slot, it)));
    let there = claims.filter(|(_, claim)| lost.iter().any(|node| node == claim.node.as_str()));
    let told = there.filter_map(|(slot, claim)| {
        let service = state.services.get(&slot.service)?;
        let keeps = service.spec_of(claim.version).state_dir.is_some();
        Some(json!({
            "slot": slot.to_string(), "node": claim.node, "exclusive": service.exclusive, "state": keeps,
        }))
    });
    told.collect()
}

fn describe_instances(copies: &[Value]) -> Option<String> {
    let words = copies.iter().map(|copy| {
        let (slot, node) = (copy["slot"].as_str().unwrap_or("?"), copy["node"].as_str().unwrap_or("?"));
        let state = if copy["state"] == true { ", with the only copy of its state" } else { "" };
        format!("{slot} on {node}{state}")
    });
    let words: Vec<String> = words.collect();
    (!words.is_empty()).then(|| format!("instances that last ran there: {}", words.join("; ")))
}

/// Letting such a node join anew is not enough: exclusive services start as soon as the known nodes have reported.
pub(super) const UNKNOWN_NODES_WARNING: &str = "any node that is not named here joined later and is not waited for: \
    switch its host off first, or an exclusive service that runs there may run twice";

/// What a forced quorum may lose: writes, and what ran on the lost nodes.
pub(super) fn describe_losses(
    lost: &[String],
    own: LogPosition,
    committed: u64,
    state: &State,
) -> Vec<String> {
    let ran = describe_instances(&lost_instances(lost, state));
    let lost = lost.join(", ");
    let mut losses = vec![format!(
        "every write after revision {committed} that {lost} acknowledged without the survivors"
    )];
    if committed < own.index {
        losses.push(format!(
            "entries {} to {} are known to no survivor to be committed: they are kept, in place of whatever {lost} \
             may have committed instead, and their writers may have been told `unknown`",
            committed + 1,
            own.index
        ));
    }
    losses.extend(ran);
    losses.push(format!(
        "{lost} may run instances whose start is not in this log: nothing exclusive starts until each of \
         {} has reported what it runs, or was fenced or attested dead",
        awaited_nodes(state)
    ));
    losses.push(UNKNOWN_NODES_WARNING.to_owned());
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_gone_is_named_from_the_last_entry_on() {
        let losses =
            describe_losses(&["n3".to_owned()], LogPosition { term: 4, index: 90 }, 88, &State::empty());
        assert!(losses[0].contains("after revision 88 that n3"));
        assert!(losses[1].contains("entries 89 to 90"));
    }

    #[test]
    fn a_copy_whose_state_is_nowhere_else_is_said_to_be() {
        let copy = |state: bool| json!({"slot": "db/0", "node": "n3", "exclusive": true, "state": state});
        let words = describe_instances(&[copy(true)]).unwrap();
        assert!(words.contains("db/0 on n3, with the only copy of its state"), "{words}");
        assert!(!describe_instances(&[copy(false)]).unwrap().contains("state"));
        assert_eq!(describe_instances(&[]), None);
    }
}
