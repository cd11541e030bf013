//! Describes what other nodes report about a silent node, from their rows of the reachability matrix. The text is shown
//! with a verdict and never affects it.

use quorate_model::ids::NodeId;
use quorate_model::observation::Observed;
use quorate_model::reach::LinkReport;
use quorate_model::units::Millis;

use crate::messages::format_nodes;

/// Describes which other nodes reach `node` and which do not, using only rows no older than `max_row_age`.
pub(super) fn describe_reachability(observed: &Observed, node: &NodeId, max_row_age: Millis) -> Vec<String> {
    let mut lines = Vec::new();
    let mut failing: Vec<NodeId> = Vec::new();
    for (from, known_row) in &observed.reach.rows {
        if from == node || observed.now.duration_since(known_row.at) > max_row_age {
            continue;
        }
        let links: Vec<&LinkReport> = known_row.row.links.iter().filter(|link| link.to == *node).collect();
        let working = links.iter().filter(|link| link.ok);
        lines.extend(working.map(|link| format!("{from} reaches it over {}", link.segment)));
        if !links.is_empty() && links.iter().all(|link| !link.ok) {
            failing.push(from.clone());
        }
    }
    match failing.as_slice() {
        [] => {}
        [one] => lines.push(format!("{one} does not reach it")),
        many => lines.push(format!("{} do not reach it", format_nodes(many))),
    }
    lines
}
