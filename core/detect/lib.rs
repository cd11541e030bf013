//! Failure detection: which nodes are alive, suspect or lost, and which nodes reach each other, as seen by one observer
//! at one moment. Only the leader's verdicts on nodes lead to commands; all others are only displayed.

mod accusers;
mod answers;
mod divergence;
mod home_pages;
mod links;
mod matrix;
mod messages;
mod partition;
mod silence;
#[cfg(test)]
mod tests;
mod waiting_clients;

use std::collections::BTreeMap;

pub use answers::AnswerLog;
pub use home_pages::HomePageLog;
use matrix::Matrix;
use quorate_model::ids::NodeId;
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::sorted::SortedLookup;
use quorate_state::{NodeRecord, NodeStanding, State};
pub use waiting_clients::WaitingClients;

/// A verdict on every admitted node, and on the links between them.
pub fn detect(observed: &Observed, state: &State) -> Verdicts {
    let self_doubt = silence::explain_self_doubt(observed, state);
    let mut reports = SortedLookup::new(&observed.nodes);
    let nodes: BTreeMap<NodeId, NodeVerdict> = state
        .nodes
        .iter()
        .map(|(node, record)| {
            let received = reports.advance_to(node).filter(|_| !record.is_lost());
            match received.is_some_and(|received| silence::is_in_touch(observed, state, received)) {
                true => (node.clone(), NodeVerdict::Alive),
                false => (node.clone(), judge_node(observed, state, node, record, self_doubt.as_deref())),
            }
        })
        .collect();
    let matrix = Matrix::new(observed, state, silence::suspect_timeout(observed, state));
    let split = partition::find_partition(&matrix, observed, state);
    let mut links = Vec::new();
    if let Some(split) = &split {
        links.extend(partition::judge_partition(&matrix, observed, split));
        links.extend(links::judge_links(&matrix, &split.own_side));
    }
    links.extend(partition::judge_remaining_nodes(observed, &matrix, split.as_ref(), &nodes));
    // The sort is stable, so verdicts of the same kind keep their order.
    links.sort_by_key(|verdict| verdict.kind);
    let sides = partition::list_sides(observed, state, &matrix, split.as_ref());
    Verdicts { nodes, links, sides, diverged: divergence::find_diverged_nodes(observed, state) }
}

fn judge_node(
    observed: &Observed,
    state: &State,
    node: &NodeId,
    record: &NodeRecord,
    doubt: Option<&str>,
) -> NodeVerdict {
    match &record.standing {
        NodeStanding::Lost { because, .. } => NodeVerdict::Lost { because: because.clone() },
        // The observer is evidently running. Whether it may start anything depends on its lease.
        NodeStanding::Alive if *node == observed.me => NodeVerdict::Alive,
        NodeStanding::Alive => silence::judge_silence(observed, state, node, doubt),
    }
}
