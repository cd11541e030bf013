//! Formats durations, nodes and pairs of nodes for the evidence of a verdict.

use quorate_model::ids::NodeId;
use quorate_model::units::Millis;

use crate::matrix::{Matrix, NodeIndex};

/// The most pairs that are listed by name; the rest are only counted.
const MAX_NAMED_PAIRS: usize = 3;

/// Formats a duration in seconds, with one decimal.
pub(super) fn format_seconds(length: Millis) -> String {
    format!("{}.{} s", length.0 / 1_000, length.0 % 1_000 / 100)
}

/// `n1`, `n1 and n2`, `n1 n2 n3`.
pub(super) fn format_nodes(nodes: &[NodeId]) -> String {
    match nodes {
        [one, other] => format!("{one} and {other}"),
        nodes => nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" "),
    }
}

/// Formats the two ends of a link.
pub(super) fn format_pair(one: &NodeId, other: &NodeId) -> String {
    format!("{one} and {other}")
}

/// Formats pairs of nodes, naming the first few and counting the rest.
pub(super) fn format_pairs(matrix: &Matrix<'_>, pairs: &[(NodeIndex, NodeIndex)]) -> String {
    let named =
        pairs.iter().take(MAX_NAMED_PAIRS).map(|(a, b)| format_pair(matrix.nodes[*a], matrix.nodes[*b]));
    let named = named.collect::<Vec<_>>().join(", ");
    match pairs.len().saturating_sub(MAX_NAMED_PAIRS) {
        0 => named,
        more => format!("{named} and {more} more pairs"),
    }
}
