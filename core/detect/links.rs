//! Finds trouble on the links between the nodes that the observer reaches: segments that do not join everybody, broken
//! links, links that work one way, and flapping ones.

use std::collections::{BTreeMap, BTreeSet};

use super::matrix::{Matrix, NodeIndex, PairState};
use crate::detect::messages::{format_nodes, format_pair, format_pairs, format_seconds};
use crate::ids::{NodeId, Segment};
use crate::reach::{LinkVerdict, LinkVerdictKind};
use crate::units::Millis;

/// Changes within the remembered minute that make a link flap.
const MIN_FLAPPING_CHANGES: usize = 4;

/// Verdicts on the links among `mine`, and between them and whoever else is heard.
pub(super) fn judge_links(matrix: &Matrix<'_>, mine: &BTreeSet<NodeIndex>) -> Vec<LinkVerdict> {
    let mut found = Vec::new();
    found.extend(find_partial_partition(matrix, mine));
    let mut split = BTreeMap::new();
    for segment in matrix.all_segments() {
        let parts = connected_groups(matrix, mine, segment);
        found.extend(find_segment_down(matrix, segment, &parts));
        split.insert(segment, parts);
    }
    found.extend(find_single_link_faults(matrix, mine, &split));
    found.extend(find_flapping_links(matrix));
    found
}

/// Some reach one another only by way of others.
fn find_partial_partition(matrix: &Matrix<'_>, mine: &BTreeSet<NodeIndex>) -> Option<LinkVerdict> {
    let apart: Vec<(NodeIndex, NodeIndex)> = matrix
        .broken_pairs()
        .into_iter()
        .filter(|(a, b)| mine.contains(a) && mine.contains(b) && !matrix.are_connected(*a, *b))
        .collect();
    if apart.is_empty() {
        return None;
    }
    let sides = assign_sides(&apart);
    let torn: BTreeSet<NodeIndex> = apart.iter().flat_map(|(a, b)| [*a, *b]).collect();
    let bridges: Vec<NodeId> = matrix.node_names(mine.iter().copied().filter(|at| !torn.contains(at)));
    let lasted = apart.iter().map(|(a, b)| matrix.outage_between(*a, *b)).max().unwrap_or_default();
    let mut evidence = vec![format!(
        "nothing passes between {} for {}",
        format_pairs(matrix, &apart),
        format_seconds(lasted)
    )];
    evidence.push(match bridges.as_slice() {
        [] => "each of them is reached by way of others".to_owned(),
        some => format!("{} reach{} both sides", format_nodes(some), if some.len() == 1 { "es" } else { "" }),
    });
    let accusers = accusing_ends(matrix, apart.iter().copied());
    Some(LinkVerdict {
        kind: LinkVerdictKind::PartialPartition,
        segment: None,
        sides: sides.into_iter().map(|side| matrix.node_names(side)).collect(),
        evidence,
        accusers,
        lasted,
    })
}

/// Divides nodes that do not reach one another into two sides, as well as it can be done.
fn assign_sides(apart: &[(NodeIndex, NodeIndex)]) -> [BTreeSet<NodeIndex>; 2] {
    let mut sides = [BTreeSet::new(), BTreeSet::new()];
    for (a, b) in apart {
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
    mine: &BTreeSet<NodeIndex>,
    segment: &Segment,
) -> Vec<BTreeSet<NodeIndex>> {
    let mut left: BTreeSet<NodeIndex> =
        mine.iter().copied().filter(|at| matrix.has_address_on(*at, segment)).collect();
    let whole = |a, b| {
        matrix.pair_state(a, b, segment) != PairState::Disconnected
            && !matches!(matrix.pair_state(a, b, segment), PairState::OneWay(..))
    };
    let mut parts = Vec::new();
    while let Some(first) = left.first().copied() {
        let part = matrix.reachable_from(first, &left, whole);
        left.retain(|at| !part.contains(at));
        parts.push(part);
    }
    parts.sort_by_key(|part: &BTreeSet<NodeIndex>| (std::cmp::Reverse(part.len()), part.first().copied()));
    parts
}

fn find_segment_down(
    matrix: &Matrix<'_>,
    segment: &Segment,
    parts: &[BTreeSet<NodeIndex>],
) -> Option<LinkVerdict> {
    let across = |(a, b): &(NodeIndex, NodeIndex)| {
        let part = |at: &NodeIndex| parts.iter().position(|part| part.contains(at));
        matches!((part(a), part(b)), (Some(one), Some(other)) if one != other)
    };
    let torn: Vec<(NodeIndex, NodeIndex)> = matrix.broken_pairs().into_iter().filter(across).collect();
    let elsewhere = torn.iter().any(|(a, b)| matrix.are_connected(*a, *b));
    if parts.len() < 2 || !elsewhere {
        return None;
    }
    let lasted =
        torn.iter().map(|(a, b)| outage_on_segment(matrix, *a, *b, segment)).min().unwrap_or_default();
    let others: Vec<&str> =
        matrix.all_segments().into_iter().filter(|other| *other != segment).map(Segment::as_str).collect();
    let names: Vec<Vec<NodeId>> = parts.iter().map(|part| matrix.node_names(part.iter().copied())).collect();
    let alone = parts.iter().all(|part| part.len() == 1);
    let what = if alone {
        format!("{segment} joins nobody for {}", format_seconds(lasted))
    } else {
        let groups: Vec<String> = names.iter().map(|names| format_nodes(names)).collect();
        format!("{segment} does not join {} for {}", groups.join(" and "), format_seconds(lasted))
    };
    let evidence = vec![
        what,
        format!("all reach one another over {}: a degraded path, nothing moves", others.join(", ")),
    ];
    let accusers = accusing_ends(matrix, torn);
    let kind = LinkVerdictKind::SegmentDown;
    Some(LinkVerdict { kind, segment: Some(segment.clone()), sides: names, evidence, accusers, lasted })
}

fn outage_on_segment(matrix: &Matrix<'_>, a: NodeIndex, b: NodeIndex, segment: &Segment) -> Millis {
    let of = |from, to| {
        matrix
            .broken_between(from, to)
            .iter()
            .filter(|bad| &bad.report.segment == segment)
            .map(|bad| bad.broken_for())
            .max()
    };
    of(a, b).max(of(b, a)).unwrap_or_default()
}

/// Single links: those that work one way only, and those that are down although their segment is not.
fn find_single_link_faults(
    matrix: &Matrix<'_>,
    mine: &BTreeSet<NodeIndex>,
    split: &BTreeMap<&Segment, Vec<BTreeSet<NodeIndex>>>,
) -> Vec<LinkVerdict> {
    let mut deaf: BTreeMap<(&Segment, NodeIndex), Vec<NodeIndex>> = BTreeMap::new();
    let mut down: Vec<(NodeIndex, NodeIndex, &Segment)> = Vec::new();
    for (a, b) in matrix.broken_pairs() {
        let both_mine = mine.contains(&a) && mine.contains(&b);
        for segment in matrix.common_segments(a, b) {
            match matrix.pair_state(a, b, segment) {
                PairState::OneWay(from, to) => deaf.entry((segment, from)).or_default().push(to),
                PairState::Disconnected
                    if both_mine && are_in_same_group(split, segment, a, b) && matrix.are_connected(a, b) =>
                {
                    down.push((a, b, segment));
                }
                PairState::Disconnected | PairState::Connected | PairState::Unknown => {}
            }
        }
    }
    let one_way = deaf.into_iter().map(|((segment, from), to)| {
        let lasted =
            to.iter().map(|to| outage_on_segment(matrix, from, *to, segment)).max().unwrap_or_default();
        let (speaker, hearers) = (matrix.nodes[from].clone(), matrix.node_names(to.iter().copied()));
        LinkVerdict {
            kind: LinkVerdictKind::OneWayLink,
            segment: Some(segment.clone()),
            evidence: vec![format!(
                "over {segment} {} hear{} {speaker}, which hears no answer, for {}",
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
        let over =
            |other: &&Segment| *other != segment && matrix.pair_state(a, b, other) == PairState::Connected;
        let others: Vec<&str> =
            matrix.common_segments(a, b).into_iter().filter(over).map(Segment::as_str).collect();
        let (one, other) = (matrix.nodes[a], matrix.nodes[b]);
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
    split: &BTreeMap<&Segment, Vec<BTreeSet<NodeIndex>>>,
    segment: &Segment,
    a: NodeIndex,
    b: NodeIndex,
) -> bool {
    split.get(segment).is_some_and(|parts| parts.iter().any(|part| part.contains(&a) && part.contains(&b)))
}

/// Those of the two ends whose own probes do not come back.
fn accusing_ends(
    matrix: &Matrix<'_>,
    between: impl IntoIterator<Item = (NodeIndex, NodeIndex)>,
) -> Vec<NodeId> {
    let says = |(a, b): (NodeIndex, NodeIndex)| {
        [(a, b), (b, a)]
            .into_iter()
            .filter(|(from, to)| !matrix.broken_between(*from, *to).is_empty())
            .map(|(from, _)| from)
    };
    let found: BTreeSet<NodeIndex> = between.into_iter().flat_map(says).collect();
    matrix.node_names(found)
}

/// What both ends say of a link that changes often.
#[derive(Default)]
struct FlappingLink {
    changes: usize,
    within: Millis,
    reporters: BTreeSet<NodeIndex>,
}

fn find_flapping_links(matrix: &Matrix<'_>) -> Vec<LinkVerdict> {
    let mut found: BTreeMap<(NodeIndex, NodeIndex, &Segment), FlappingLink> = BTreeMap::new();
    for from in 0..matrix.nodes.len() {
        let Some(row) = matrix.recent_row(from).filter(|row| !row.calm) else { continue };
        for link in row.row.links.iter().filter(|link| link.changes.len() >= MIN_FLAPPING_CHANGES) {
            let Some(to) = matrix.index_of(&link.to) else { continue };
            let flaps = found.entry((from.min(to), from.max(to), &link.segment)).or_default();
            let oldest = link.changes.last().copied().unwrap_or_default() + matrix.row_age(from);
            flaps.changes = flaps.changes.max(link.changes.len());
            flaps.within = flaps.within.max(oldest);
            flaps.reporters.insert(from);
        }
    }
    let verdict = |((a, b, segment), flaps): (_, FlappingLink)| {
        let (one, other): (&NodeId, &NodeId) = (matrix.nodes[a], matrix.nodes[b]);
        let (FlappingLink { changes, within, reporters: by }, segment): (_, &Segment) = (flaps, segment);
        LinkVerdict {
            kind: LinkVerdictKind::Flapping,
            segment: Some(segment.clone()),
            evidence: vec![format!(
                "{} over {segment} changed {changes} times within {}",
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
