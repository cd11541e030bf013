//! Finds the sides of a network partition. The observer's side follows from the matrix rows; the other nodes are
//! grouped by when they went silent. An observer that hears no other node suspects itself first.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::NodeId;
use quorate_model::observation::{NodeVerdict, Observed};
use quorate_model::reach::{LinkFault, LinkVerdict, LinkVerdictKind, PartitionSide};
use quorate_model::units::Millis;
use quorate_state::{NodeRecord, State};

use crate::matrix::{Matrix, NodeIndex};
use crate::messages::{format_nodes, format_seconds};

/// Nodes that went silent within this time of each other belong to the same outage.
const SAME_OUTAGE_WINDOW: Millis = Millis(2_000);

/// The sides of the cluster, as seen by the observer.
#[derive(Default)]
pub(super) struct Partition {
    /// The nodes that the observer reaches, including itself.
    pub own_side: BTreeSet<NodeIndex>,
    /// Groups of two or more nodes that went silent together. If the observer suspects itself, one group of all other
    /// nodes.
    pub other_sides: Vec<BTreeSet<NodeIndex>>,
    /// Unreachable nodes that belong to no group.
    pub unreached: Vec<NodeIndex>,
    /// Nodes that are heard but not reached: they are running, but receive nothing.
    pub heard_only: Vec<NodeIndex>,
    /// True if the observer suspects that it is the one that is cut off.
    pub suspects_self: bool,
}

/// Puts every node on a side.
pub(super) fn find_partition(matrix: &Matrix<'_>, observed: &Observed, state: &State) -> Option<Partition> {
    let me = matrix.index_of(&observed.me)?;
    matrix.recent_row(me)?;
    let all: BTreeSet<NodeIndex> = (0..matrix.nodes.len()).collect();
    let reachable = matrix.reachable_from(me, &all, |a, b| matrix.are_connected(a, b));
    let unreachable: BTreeSet<NodeIndex> = all.difference(&reachable).copied().collect();
    if unreachable.is_empty() {
        return Some(Partition { own_side: reachable, ..Partition::default() });
    }
    let arbiter_answers =
        matrix.recent_row(me).is_some_and(|row| row.row.arbiters.iter().any(|arbiter| arbiter.ok));
    let any_refused = unreachable.iter().any(|node| is_connection_refused(matrix, &reachable, *node));
    if reachable.len() == 1 && !any_refused && !arbiter_answers {
        return Some(Partition {
            own_side: reachable,
            other_sides: vec![unreachable],
            suspects_self: true,
            ..Partition::default()
        });
    }
    let mut down = Vec::new();
    let mut silent = Vec::new();
    let mut only_heard = Vec::new();
    for node in unreachable {
        let proven = state.nodes.get(matrix.nodes[node]).and_then(NodeRecord::proof).is_some();
        if proven || is_connection_refused(matrix, &reachable, node) {
            down.push(node);
        } else if reachable.iter().any(|to| matrix.can_only_hear(*to, node)) {
            only_heard.push(node);
        } else {
            silent.push(node);
        }
    }
    silent.sort_by_key(|node| (unreached_for(matrix, &reachable, *node), *node));
    let mut groups: Vec<BTreeSet<NodeIndex>> = Vec::new();
    let mut last = None;
    for node in silent {
        let outage = unreached_for(matrix, &reachable, node);
        match groups.last_mut() {
            Some(group) if last.is_some_and(|last| outage - last <= SAME_OUTAGE_WINDOW) => {
                group.insert(node);
            }
            Some(_) | None => groups.push(BTreeSet::from([node])),
        }
        last = Some(outage);
    }
    let (others, single): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| group.len() > 1);
    down.extend(single.into_iter().flatten());
    down.sort_unstable();
    Some(Partition {
        own_side: reachable,
        other_sides: others,
        unreached: down,
        heard_only: only_heard,
        suspects_self: false,
    })
}

/// True if the node's host refuses connections, which means that the node process is down but the host is reachable.
fn is_connection_refused(matrix: &Matrix<'_>, own_side: &BTreeSet<NodeIndex>, node: NodeIndex) -> bool {
    let reports_refusal = |from: &NodeIndex| {
        matrix
            .broken_between(*from, node)
            .iter()
            .any(|broken| broken.report.fault == Some(LinkFault::Refused))
    };
    own_side.iter().any(reports_refusal)
}

/// How long the node has been unreachable from every node on the observer's side.
fn unreached_for(matrix: &Matrix<'_>, own_side: &BTreeSet<NodeIndex>, node: NodeIndex) -> Millis {
    own_side
        .iter()
        .map(|from| matrix.outage_between(*from, node))
        .filter(|outage| outage.0 > 0)
        .min()
        .unwrap_or_default()
}

/// Verdicts on the other sides of the partition, and on each unreachable node.
pub(super) fn judge_partition(
    matrix: &Matrix<'_>,
    observed: &Observed,
    split: &Partition,
) -> Vec<LinkVerdict> {
    let mut verdicts = Vec::new();
    let me = &observed.me;
    let own = matrix.node_names(split.own_side.iter().copied());
    for other in &split.other_sides {
        let names = matrix.node_names(other.iter().copied());
        let lasted =
            other.iter().map(|node| unreached_for(matrix, &split.own_side, *node)).min().unwrap_or_default();
        let (bad, all) = count_broken_links(matrix, &split.own_side, other);
        let mut evidence = Vec::new();
        let kind = if split.suspects_self {
            let own = split.own_side.first().copied();
            let heard = matrix.node_names(
                other.iter().copied().filter(|node| own.is_some_and(|own| matrix.can_only_hear(own, *node))),
            );
            evidence.push(match heard.as_slice() {
                [] => format!(
                    "{me} hears nobody for {}, so it may be {me} that is cut off",
                    format_seconds(lasted)
                ),
                some => format!(
                    "{me} hears {}, but nobody answers it for {}",
                    format_nodes(some),
                    format_seconds(lasted)
                ),
            });
            LinkVerdictKind::SelfIsolated
        } else {
            evidence.push(format!(
                "nothing passes between {} and {} for {}",
                format_nodes(&own),
                format_nodes(&names),
                format_seconds(lasted)
            ));
            LinkVerdictKind::CleanPartition
        };
        evidence.push(format!("{bad} of {all} links from this side are down"));
        evidence.extend(describe_arbiters(matrix, me));
        let mut sides = vec![own.clone(), names];
        if other.len() > split.own_side.len() {
            sides.reverse();
        }
        let accusers = accusing_nodes(matrix, &split.own_side, other);
        verdicts.push(LinkVerdict { kind, segment: None, sides, evidence, accusers, lasted });
    }
    for node in &split.unreached {
        verdicts.push(judge_unreached_node(matrix, me, split, *node));
    }
    verdicts
}

fn judge_unreached_node(
    matrix: &Matrix<'_>,
    me: &NodeId,
    split: &Partition,
    index: NodeIndex,
) -> LinkVerdict {
    let node = matrix.nodes[index];
    let lasted = unreached_for(matrix, &split.own_side, index);
    let mut evidence = vec![if is_connection_refused(matrix, &split.own_side, index) {
        format!("{node}'s process has been gone for {}; its host answers", format_seconds(lasted))
    } else {
        format!("nobody here has heard {node} for {}: it is dead, frozen or cut off", format_seconds(lasted))
    }];
    if split.own_side.len() == 1 {
        evidence.extend(describe_arbiters(matrix, me));
    }
    let others = (0..matrix.nodes.len()).filter(|other| *other != index);
    LinkVerdict {
        kind: LinkVerdictKind::NodeDown,
        segment: None,
        sides: vec![matrix.node_names(others), vec![node.clone()]],
        evidence,
        accusers: accusing_nodes(matrix, &split.own_side, &BTreeSet::from([index])),
        lasted,
    }
}

/// Counts the links from one group to another. Returns the number of broken links, and the total.
fn count_broken_links(
    matrix: &Matrix<'_>,
    from: &BTreeSet<NodeIndex>,
    to: &BTreeSet<NodeIndex>,
) -> (usize, usize) {
    let pairs = || {
        from.iter().filter(|at| matrix.has_recent_row(**at)).flat_map(|a| to.iter().map(move |b| (*a, *b)))
    };
    (
        pairs().map(|(a, b)| matrix.broken_between(a, b).len()).sum(),
        pairs().map(|(a, b)| matrix.common_segments(a, b).len()).sum(),
    )
}

fn accusing_nodes(matrix: &Matrix<'_>, from: &BTreeSet<NodeIndex>, to: &BTreeSet<NodeIndex>) -> Vec<NodeId> {
    let accuses = |node: &NodeIndex| to.iter().any(|other| !matrix.broken_between(*node, *other).is_empty());
    matrix.node_names(from.iter().copied().filter(accuses))
}

fn describe_arbiters(matrix: &Matrix<'_>, me: &NodeId) -> Vec<String> {
    let row = matrix.index_of(me).and_then(|at| matrix.recent_row(at));
    let arbiters = row.map_or(&[][..], |row| &row.row.arbiters);
    let word = |ok: bool| if ok { "answers" } else { "does not answer" };
    arbiters.iter().map(|arbiter| format!("{} {} {me}", arbiter.name, word(arbiter.ok))).collect()
}

/// Verdicts on suspect or lost nodes that the matrix alone does not explain.
pub(super) fn judge_remaining_nodes(
    observed: &Observed,
    matrix: &Matrix<'_>,
    split: Option<&Partition>,
    verdicts: &BTreeMap<NodeId, NodeVerdict>,
) -> Vec<LinkVerdict> {
    let is_explained = |node: &NodeId| {
        let index = matrix.index_of(node);
        split.is_some_and(|split| {
            index.is_some_and(|index| {
                split.unreached.contains(&index) || split.other_sides.iter().any(|side| side.contains(&index))
            })
        })
    };
    let mut link_verdicts = Vec::new();
    for (node, verdict) in verdicts {
        let (kind, evidence) = match verdict.clone() {
            NodeVerdict::Alive => continue,
            _ if *node == observed.me || is_explained(node) => continue,
            NodeVerdict::Suspect { because, .. } => (LinkVerdictKind::NodeSuspect, because),
            NodeVerdict::Lost { because } => (LinkVerdictKind::NodeDown, because),
        };
        let index = matrix.index_of(node);
        let accuses =
            |from: &NodeIndex| index.is_some_and(|index| !matrix.broken_between(*from, index).is_empty());
        let others = matrix.nodes.iter().copied().filter(|other| *other != node).cloned().collect();
        link_verdicts.push(LinkVerdict {
            kind,
            segment: None,
            sides: vec![others, vec![node.clone()]],
            evidence,
            accusers: matrix.node_names((0..matrix.nodes.len()).filter(accuses)),
            lasted: observed
                .nodes
                .get(node)
                .map_or(Millis(0), |received| observed.now.duration_since(received.received_at)),
        });
    }
    link_verdicts
}

/// The sides for display: which nodes each side has, and which side has the majority.
pub(super) fn list_sides(
    observed: &Observed,
    state: &State,
    matrix: &Matrix<'_>,
    split: Option<&Partition>,
) -> Vec<PartitionSide> {
    let voters = state.nodes.iter().filter(|(_, record)| observed.raft.voters.contains(&record.raft_id));
    let voters: Vec<&NodeId> = voters.map(|(node, _)| node).collect();
    let voter_count = observed.raft.voters.len();
    let side = |nodes: Vec<NodeId>, mine: bool, observed: bool| {
        let voters = voters.iter().filter(|voter| nodes.binary_search(voter).is_ok()).count();
        PartitionSide { voters: voters as u32, majority: voters * 2 > voter_count, mine, observed, nodes }
    };
    let Some(split) = split else {
        return vec![side(matrix.node_names(0..matrix.nodes.len()), true, false)];
    };
    let mut sides = vec![side(matrix.node_names(split.own_side.iter().copied()), true, true)];
    let has_recent_row = |index: &NodeIndex| matrix.has_recent_row(*index);
    sides.extend(split.other_sides.iter().map(|other| {
        side(matrix.node_names(other.iter().copied()), false, other.iter().any(has_recent_row))
    }));
    let single = split.unreached.iter().chain(&split.heard_only);
    sides.extend(single.map(|index| side(matrix.node_names([*index]), false, has_recent_row(index))));
    sides.sort_by_key(|side| {
        (std::cmp::Reverse(side.majority), std::cmp::Reverse(side.voters), side.nodes.clone())
    });
    sides
}
