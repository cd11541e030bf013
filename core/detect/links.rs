//! Finds link faults among the nodes that the observer reaches: split segments, broken links, one-way links and
//! flapping links.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, Segment};
use quorate_model::reach::{LinkReport, LinkVerdict, LinkVerdictKind};
use quorate_model::units::Millis;

use super::matrix::{Matrix, NodeIndex, PairState};
use crate::messages::{format_nodes, format_pair, format_pairs, format_seconds};

/// A link is flapping if it changed state this many times within the last minute.
const MIN_FLAPPING_CHANGES: usize = 4;

/// Verdicts on the links within `own_side`, and between those nodes and any other node that is heard.
pub(super) fn judge_links(matrix: &Matrix<'_>, own_side: &BTreeSet<NodeIndex>) -> Vec<LinkVerdict> {
    let mut verdicts = Vec::new();
    verdicts.extend(find_partial_partition(matrix, own_side));
    let mut groups_by_segment = BTreeMap::new();
    for segment in matrix.all_segments() {
        let groups = connected_groups(matrix, own_side, segment);
        verdicts.extend(find_segment_down(matrix, segment, &groups));
        groups_by_segment.insert(segment, groups);
    }
    verdicts.extend(find_single_link_faults(matrix, own_side, &groups_by_segment));
    verdicts.extend(find_flapping_links(matrix));
    verdicts
}

/// Finds nodes that reach each other only through other nodes.
fn find_partial_partition(matrix: &Matrix<'_>, own_side: &BTreeSet<NodeIndex>) -> Option<LinkVerdict> {
    let disconnected_pairs: Vec<(NodeIndex, NodeIndex)> = matrix
        .broken_pairs()
        .into_iter()
        .filter(|(a, b)| own_side.contains(a) && own_side.contains(b) && !matrix.are_connected(*a, *b))
        .collect();
    if disconnected_pairs.is_empty() {
        return None;
    }
    let sides = assign_sides(&disconnected_pairs);
    let affected: BTreeSet<NodeIndex> = disconnected_pairs.iter().flat_map(|(a, b)| [*a, *b]).collect();
    let bridges: Vec<NodeId> =
        matrix.node_names(own_side.iter().copied().filter(|node| !affected.contains(node)));
    let lasted =
        disconnected_pairs.iter().map(|(a, b)| matrix.outage_between(*a, *b)).max().unwrap_or_default();
    let mut evidence = vec![format!(
        "nothing passes between {} for {}",
        format_pairs(matrix, &disconnected_pairs),
        format_seconds(lasted)
    )];
    evidence.push(match bridges.as_slice() {
        [] => "each of them is reached by way of others".to_owned(),
        some => format!("{} reach{} both sides", format_nodes(some), if some.len() == 1 { "es" } else { "" }),
    });
    let accusers = accusing_ends(matrix, disconnected_pairs.iter().copied());
    Some(LinkVerdict {
        kind: LinkVerdictKind::PartialPartition,
        segment: None,
        sides: sides.into_iter().map(|side| matrix.node_names(side)).collect(),
        evidence,
        accusers,
        lasted,
    })
}

/// Divides the disconnected pairs into two sides, on a best-effort basis.
fn assign_sides(disconnected_pairs: &[(NodeIndex, NodeIndex)]) -> [BTreeSet<NodeIndex>; 2] {
    let mut sides = [BTreeSet::new(), BTreeSet::new()];
    for (a, b) in disconnected_pairs {
        let (one, other) = if sides[1].contains(a) || sides[0].contains(b) { (b, a) } else { (a, b) };
        for (side, node) in [(0, one), (1, other)] {
            if !sides[1 - side].contains(node) {
                sides[side].insert(*node);
            }
        }
    }
    sides
}

/// The groups into which a segment has split.
fn connected_groups(
    matrix: &Matrix<'_>,
    own_side: &BTreeSet<NodeIndex>,
    segment: &Segment,
) -> Vec<BTreeSet<NodeIndex>> {
    let mut remaining: BTreeSet<NodeIndex> =
        own_side.iter().copied().filter(|node| matrix.has_address_on(*node, segment)).collect();
    let is_connected = |a, b| {
        matrix.pair_state(a, b, segment) != PairState::Disconnected
            && !matches!(matrix.pair_state(a, b, segment), PairState::OneWay(..))
    };
    let mut groups = Vec::new();
    while let Some(first) = remaining.first().copied() {
        let group = matrix.reachable_from(first, &remaining, is_connected);
        remaining.retain(|node| !group.contains(node));
        groups.push(group);
    }
    groups
        .sort_by_key(|group: &BTreeSet<NodeIndex>| (std::cmp::Reverse(group.len()), group.first().copied()));
    groups
}

fn find_segment_down(
    matrix: &Matrix<'_>,
    segment: &Segment,
    parts: &[BTreeSet<NodeIndex>],
) -> Option<LinkVerdict> {
    let spans_groups = |(a, b): &(NodeIndex, NodeIndex)| {
        let part = |node: &NodeIndex| parts.iter().position(|part| part.contains(node));
        matches!((part(a), part(b)), (Some(one), Some(other)) if one != other)
    };
    let broken_pairs: Vec<(NodeIndex, NodeIndex)> =
        matrix.broken_pairs().into_iter().filter(spans_groups).collect();
    let connected_elsewhere = broken_pairs.iter().any(|(a, b)| matrix.are_connected(*a, *b));
    if parts.len() < 2 || !connected_elsewhere {
        return None;
    }
    let lasted = broken_pairs
        .iter()
        .map(|(a, b)| outage_on_segment(matrix, *a, *b, segment))
        .min()
        .unwrap_or_default();
    let others: Vec<&str> =
        matrix.all_segments().into_iter().filter(|other| *other != segment).map(Segment::as_str).collect();
    let names: Vec<Vec<NodeId>> = parts.iter().map(|part| matrix.node_names(part.iter().copied())).collect();
    let all_isolated = parts.iter().all(|part| part.len() == 1);
    let summary = if all_isolated {
        format!("network {segment} has been down for {}", format_seconds(lasted))
    } else {
        let groups: Vec<String> = names.iter().map(|names| format_nodes(names)).collect();
        format!("network {segment} has been split for {} ({})", format_seconds(lasted), groups.join(" | "))
    };
    let evidence = vec![
        summary,
        format!("all nodes are still connected over network {}, so no failover is needed", others.join(", ")),
    ];
    let accusers = accusing_ends(matrix, broken_pairs);
    let kind = LinkVerdictKind::SegmentDown;
    Some(LinkVerdict { kind, segment: Some(segment.clone()), sides: names, evidence, accusers, lasted })
}

fn outage_on_segment(matrix: &Matrix<'_>, a: NodeIndex, b: NodeIndex, segment: &Segment) -> Millis {
    let outage_from = |from, to| {
        matrix
            .broken_between(from, to)
            .iter()
            .filter(|broken| &broken.report.segment == segment)
            .map(|broken| broken.broken_for())
            .max()
    };
    outage_from(a, b).max(outage_from(b, a)).unwrap_or_default()
}

/// Finds faults of single links: one-way links, and links that are down although their segment is up.
fn find_single_link_faults(
    matrix: &Matrix<'_>,
    own_side: &BTreeSet<NodeIndex>,
    groups_by_segment: &BTreeMap<&Segment, Vec<BTreeSet<NodeIndex>>>,
) -> Vec<LinkVerdict> {
    let mut one_way_links: BTreeMap<(&Segment, NodeIndex), Vec<NodeIndex>> = BTreeMap::new();
    let mut down: Vec<(NodeIndex, NodeIndex, &Segment)> = Vec::new();
    for (a, b) in matrix.broken_pairs() {
        let both_on_own_side = own_side.contains(&a) && own_side.contains(&b);
        for segment in matrix.common_segments(a, b) {
            match matrix.pair_state(a, b, segment) {
                PairState::OneWay(from, to) => one_way_links.entry((segment, from)).or_default().push(to),
                PairState::Disconnected
                    if both_on_own_side
                        && are_in_same_group(groups_by_segment, segment, a, b)
                        && matrix.are_connected(a, b) =>
                {
                    down.push((a, b, segment));
                }
                PairState::Disconnected | PairState::Connected | PairState::Unknown => {}
            }
        }
    }
    let one_way = one_way_links.into_iter().map(|((segment, from), to)| {
        let lasted =
            to.iter().map(|to| outage_on_segment(matrix, from, *to, segment)).max().unwrap_or_default();
        let speaker = matrix.nodes[from].clone();
        let hearers = matrix.node_names(to.iter().copied());
        LinkVerdict {
            kind: LinkVerdictKind::OneWayLink,
            segment: Some(segment.clone()),
            evidence: vec![format!(
                "one-way link on network {segment}: {} hear{} {speaker}, but {speaker} has had no reply for {}",
                format_nodes(&hearers),
                if hearers.len() == 1 { "s" } else { "" },
                format_seconds(lasted)
            )],
            accusers: accusing_ends(matrix, to.iter().map(|to| (from, *to))),
            sides: vec![vec![speaker], hearers],
            lasted,
        }
    });
    let down = down.into_iter().map(|(a, b, segment)| {
        let lasted = outage_on_segment(matrix, a, b, segment);
        let is_alternative =
            |other: &&Segment| *other != segment && matrix.pair_state(a, b, other) == PairState::Connected;
        let others: Vec<&str> =
            matrix.common_segments(a, b).into_iter().filter(is_alternative).map(Segment::as_str).collect();
        let one = matrix.nodes[a];
        let other = matrix.nodes[b];
        LinkVerdict {
            kind: LinkVerdictKind::LinkDown,
            segment: Some(segment.clone()),
            sides: vec![vec![one.clone()], vec![other.clone()]],
            evidence: vec![
                format!(
                    "nothing passes between {one} and {other} over {segment} for {}",
                    format_seconds(lasted)
                ),
                format!("they reach one another over {}", others.join(", ")),
            ],
            accusers: accusing_ends(matrix, [(a, b)]),
            lasted,
        }
    });
    one_way.chain(down).collect()
}

fn are_in_same_group(
    groups_by_segment: &BTreeMap<&Segment, Vec<BTreeSet<NodeIndex>>>,
    segment: &Segment,
    a: NodeIndex,
    b: NodeIndex,
) -> bool {
    groups_by_segment
        .get(segment)
        .is_some_and(|groups| groups.iter().any(|group| group.contains(&a) && group.contains(&b)))
}

/// The nodes in these pairs whose own probes of the other end go unanswered.
fn accusing_ends(
    matrix: &Matrix<'_>,
    pairs: impl IntoIterator<Item = (NodeIndex, NodeIndex)>,
) -> Vec<NodeId> {
    let accusers_in_pair = |(a, b): (NodeIndex, NodeIndex)| {
        [(a, b), (b, a)]
            .into_iter()
            .filter(|(from, to)| !matrix.broken_between(*from, *to).is_empty())
            .map(|(from, _)| from)
    };
    let accusers: BTreeSet<NodeIndex> = pairs.into_iter().flat_map(accusers_in_pair).collect();
    matrix.node_names(accusers)
}

/// The combined reports of both ends of a flapping link.
#[derive(Default)]
struct FlappingLink {
    changes: usize,
    within: Millis,
    reporters: BTreeSet<NodeIndex>,
}

/// True if too few changes are left without those from before the other node's start. A node's first answer counts as no
/// change, so a link that has come up lately without any change dates that start.
fn is_due_to_restarts(matrix: &Matrix<'_>, from: NodeIndex, to: NodeIndex, link: &LinkReport) -> bool {
    let Some(other) = matrix.recent_row(to) else { return false };
    let back =
        other.row.links.iter().find(|back| back.to == *matrix.nodes[from] && back.segment == link.segment);
    back.filter(|back| back.ok && back.changes.is_empty()).is_some_and(|back| {
        let steady_for = back.state_age + matrix.row_age(to);
        let later = link.changes.iter().filter(|age| **age + matrix.row_age(from) < steady_for);
        later.count() < MIN_FLAPPING_CHANGES
    })
}

fn find_flapping_links(matrix: &Matrix<'_>) -> Vec<LinkVerdict> {
    let mut found: BTreeMap<(NodeIndex, NodeIndex, &Segment), FlappingLink> = BTreeMap::new();
    for from in 0..matrix.nodes.len() {
        let Some(row) = matrix.recent_row(from).filter(|row| !row.calm) else { continue };
        for link in row.row.links.iter().filter(|link| link.changes.len() >= MIN_FLAPPING_CHANGES) {
            let Some(to) = matrix.index_of(&link.to) else { continue };
            if is_due_to_restarts(matrix, from, to, link) {
                continue;
            }
            let flaps = found.entry((from.min(to), from.max(to), &link.segment)).or_default();
            let oldest = link.changes.last().copied().unwrap_or_default() + matrix.row_age(from);
            flaps.changes = flaps.changes.max(link.changes.len());
            flaps.within = flaps.within.max(oldest);
            flaps.reporters.insert(from);
        }
    }
    let verdict = |((a, b, segment), flaps): ((NodeIndex, NodeIndex, &Segment), FlappingLink)| {
        let one: &NodeId = matrix.nodes[a];
        let other: &NodeId = matrix.nodes[b];
        let FlappingLink { changes, within, reporters: by } = flaps;
        LinkVerdict {
            kind: LinkVerdictKind::Flapping,
            segment: Some(segment.clone()),
            evidence: vec![format!(
                "the link between {} on network {segment} is flapping: {changes} changes in {}",
                format_pair(one, other),
                format_seconds(within)
            )],
            sides: vec![vec![one.clone()], vec![other.clone()]],
            accusers: matrix.node_names(by),
            lasted: within,
        }
    };
    found.into_iter().map(verdict).collect()
}
