//! Words the steps that replace a dead host, for `quorate why NODE`.

use quorate_model::ids::NodeId;
use quorate_state::Act;
use quorate_view::{ClusterView, NodeState};

/// Returns `None` unless the node is lost and the cluster can act on that.
pub(crate) fn describe_replacement(view: &ClusterView, name: &str) -> Option<String> {
    let node = view.nodes.values().find(|node| node.name.as_str() == name)?;
    let is_gone = matches!(node.state, NodeState::Lost | NodeState::Fenced);
    (is_gone && view.standing.quorum && !node.cell).then(|| word_steps(&node.name, node.state, node.leaving))
}

fn word_steps(node: &NodeId, state: NodeState, is_leaving: bool) -> String {
    let mut steps = Vec::new();
    // Even an instance that may run twice keeps the node's name taken until it is known to have stopped.
    if state != NodeState::Fenced {
        steps.push(format!("Make sure that the host is off, then run `{}`.", Act::Attest(node.clone())));
    }
    steps.push(format!(
        "Run `quorate join-token --nodes 1`, and on the new host `sudo quorate join TOKEN --name {node}`. Another name works too."
    ));
    if !is_leaving {
        steps.push(format!("If no new host takes the name {node}, run `{}`.", Act::Leave(node.clone())));
    }
    steps.push("Run `quorate status`, which says whether a service still waits for its data.".to_owned());
    let lines = steps.iter().zip(1..).map(|(step, number)| format!("  {number}. {step}\n"));
    format!("If the host of {node} is gone for good:\n{}", Vec::from_iter(lines).concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_token_serves_for_one_host() {
        let text = word_steps(&NodeId::new("n3").unwrap(), NodeState::Lost, false);
        assert!(text.contains("`quorate join-token --nodes 1`"), "{text}");
    }

    #[test]
    fn steps_that_are_done_are_not_advised_again() {
        let node = NodeId::new("n3").unwrap();
        let advised = |state, is_leaving| {
            let text = word_steps(&node, state, is_leaving);
            [Act::Attest(node.clone()), Act::Leave(node.clone())].map(|act| text.contains(&act.to_string()))
        };
        assert_eq!(advised(NodeState::Lost, false), [true, true]);
        assert_eq!(advised(NodeState::Lost, true), [true, false]);
        assert_eq!(advised(NodeState::Fenced, false), [false, true]);
    }
}
