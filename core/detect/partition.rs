//! Finds the sides of a split: the observer's own by its rows, the others by when they fell silent. An observer that
//! hears nobody suspects itself first.

use std::collections::{BTreeMap, BTreeSet};

use crate::detect::matrix::{Matrix, NodeIndex};
use crate::detect::messages::{format_nodes, format_seconds};
use crate::ids::NodeId;
use crate::observation::{NodeVerdict, Observed};
use crate::reach::{LinkFault, LinkVerdict, LinkVerdictKind, PartitionSide};
use crate::state::{NodeRecord, State};
use crate::units::Millis;

/// Those who fell silent within this time of one another fell silent together.
const SAME_OUTAGE_WINDOW: Millis = Millis(2_000);

/// The cluster as the observer sees it split.
#[derive(Default)]
pub(super) struct Partition {
    /// Whom it reaches, itself included.
    pub own_side: BTreeSet<NodeIndex>,
    /// Groups that fell silent together, each of two or more, or all others of a lonely observer.
    pub other_sides: Vec<BTreeSet<NodeIndex>>,
    /// Nodes that nobody reaches, each by itself.
    pub unreached: Vec<NodeIndex>,
    /// Nodes that are heard and not reached: they run, but nothing arrives there.
    pub heard_only: Vec<NodeIndex>,
    /// Does the observer suspect itself?
    pub suspects_self: bool,
}

/// Puts every node on a side.
pub(super) fn find_partition(matrix: &Matrix<'_>, observed: &Observed, state: &State) -> Option<Partition> {
    let me = matrix.index_of(&observed.me)?;
    matrix.recent_row(me)?;
    let all: BTreeSet<NodeIndex> = (0..matrix.nodes.len()).collect();
    let mine = matrix.reachable_from(me, &all, |a, b| matrix.are_connected(a, b));
    let gone: BTreeSet<NodeIndex> = all.difference(&mine).copied().collect();
    if gone.is_empty() {
        return Some(Partition { own_side: mine, ..Partition::default() });
    }
    let answered = matrix.recent_row(me).is_some_and(|row| row.row.arbiters.iter().any(|arbiter| arbiter.ok));
    let turned_away = gone.iter().any(|at| is_connection_refused(matrix, &mine, *at));
    if mine.len() == 1 && !turned_away && !answered {
        return Some(Partition {
            own_side: mine,
            other_sides: vec![gone],
            suspects_self: true,
            ..Partition::default()
        });
    }
    let (mut down, mut silent, mut deaf) = (Vec::new(), Vec::new(), Vec::new());
    for at in gone {
        let proven = state.nodes.get(matrix.nodes[at]).and_then(NodeRecord::proof).is_some();
        if proven || is_connection_refused(matrix, &mine, at) {
            down.push(at);
        } else if mine.iter().any(|to| matrix.can_only_hear(*to, at)) {
            deaf.push(at);
        } else {
            silent.push(at);
        }
    }
    silent.sort_by_key(|at| (unreached_for(matrix, &mine, *at), *at));
    let mut groups: Vec<BTreeSet<NodeIndex>> = Vec::new();
    let mut last = None;
    for at in silent {
        let lasted = unreached_for(matrix, &mine, at);
        match groups.last_mut() {
            Some(group) if last.is_some_and(|last| lasted - last <= SAME_OUTAGE_WINDOW) => {
                group.insert(at);
            }
            Some(_) | None => groups.push(BTreeSet::from([at])),
        }
        last = Some(lasted);
    }
    let (others, single): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| group.len() > 1);
    down.extend(single.into_iter().flatten());
    down.sort_unstable();
    Some(Partition {
        own_side: mine,
        other_sides: others,
        unreached: down,
        heard_only: deaf,
        suspects_self: false,
    })
}

/// Does the host itself refuse connections? Then its node is down, but the host is not cut off.
fn is_connection_refused(matrix: &Matrix<'_>, mine: &BTreeSet<NodeIndex>, at: NodeIndex) -> bool {
    let says = |from: &NodeIndex| {
        matrix.broken_between(*from, at).iter().any(|bad| bad.report.fault == Some(LinkFault::Refused))
    };
    mine.iter().any(says)
}

/// For how long nobody on this side reaches a node.
fn unreached_for(matrix: &Matrix<'_>, mine: &BTreeSet<NodeIndex>, at: NodeIndex) -> Millis {
    mine.iter()
        .map(|from| matrix.outage_between(*from, at))
        .filter(|lasted| lasted.0 > 0)
        .min()
        .unwrap_or_default()
}

/// The split as a verdict.
pub(super) fn judge_partition(
    matrix: &Matrix<'_>,
    observed: &Observed,
    split: &Partition,
) -> Vec<LinkVerdict> {
    let mut found = Vec::new();
    let me = &observed.me;
    let own = matrix.node_names(split.own_side.iter().copied());
    for other in &split.other_sides {
        let names = matrix.node_names(other.iter().copied());
        let lasted =
            other.iter().map(|at| unreached_for(matrix, &split.own_side, *at)).min().unwrap_or_default();
        let (bad, all) = count_broken_links(matrix, &split.own_side, other);
        let mut evidence = Vec::new();
        let kind = if split.suspects_self {
            let own = split.own_side.first().copied();
            let heard = matrix.node_names(
                other.iter().copied().filter(|at| own.is_some_and(|own| matrix.can_only_hear(own, *at))),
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
        found.push(LinkVerdict { kind, segment: None, sides, evidence, accusers, lasted });
    }
    for at in &split.unreached {
        found.push(judge_unreached_node(matrix, me, split, *at));
    }
    found
}

fn judge_unreached_node(matrix: &Matrix<'_>, me: &NodeId, split: &Partition, at: NodeIndex) -> LinkVerdict {
    let node = matrix.nodes[at];
    let lasted = unreached_for(matrix, &split.own_side, at);
    let mut evidence = vec![if is_connection_refused(matrix, &split.own_side, at) {
        format!("{node}'s process has been gone for {}; its host answers", format_seconds(lasted))
    } else {
        format!("nobody here has heard {node} for {}: it is dead, frozen or cut off", format_seconds(lasted))
    }];
    if split.own_side.len() == 1 {
        evidence.extend(describe_arbiters(matrix, me));
    }
    let others = (0..matrix.nodes.len()).filter(|other| *other != at);
    LinkVerdict {
        kind: LinkVerdictKind::NodeDown,
        segment: None,
        sides: vec![matrix.node_names(others), vec![node.clone()]],
        evidence,
        accusers: accusing_nodes(matrix, &split.own_side, &BTreeSet::from([at])),
        lasted,
    }
}

/// How many links from one group to another are down, of how many.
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
    let says = |at: &NodeIndex| to.iter().any(|other| !matrix.broken_between(*at, *other).is_empty());
    matrix.node_names(from.iter().copied().filter(says))
}

fn describe_arbiters(matrix: &Matrix<'_>, me: &NodeId) -> Vec<String> {
    let row = matrix.index_of(me).and_then(|at| matrix.recent_row(at));
    let arbiters = row.map_or(&[][..], |row| &row.row.arbiters);
    let word = |ok: bool| if ok { "answers" } else { "does not answer" };
    arbiters.iter().map(|arbiter| format!("{} {} {me}", arbiter.name, word(arbiter.ok))).collect()
}

/// Doubts about nodes that the matrix alone does not explain.
pub(super) fn judge_remaining_nodes(
    observed: &Observed,
    matrix: &Matrix<'_>,
    split: Option<&Partition>,
    verdicts: &BTreeMap<NodeId, NodeVerdict>,
) -> Vec<LinkVerdict> {
    let told = |node: &NodeId| {
        let at = matrix.index_of(node);
        split.is_some_and(|split| {
            at.is_some_and(|at| {
                split.unreached.contains(&at) || split.other_sides.iter().any(|side| side.contains(&at))
            })
        })
    };
    let mut found = Vec::new();
    for (node, verdict) in verdicts {
        let (kind, evidence) = match verdict.clone() {
            NodeVerdict::Alive => continue,
            _ if *node == observed.me || told(node) => continue,
            NodeVerdict::Suspect { because, .. } => (LinkVerdictKind::NodeSuspect, because),
            NodeVerdict::Lost { because } => (LinkVerdictKind::NodeDown, because),
        };
        let at = matrix.index_of(node);
        let accuses = |from: &NodeIndex| at.is_some_and(|at| !matrix.broken_between(*from, at).is_empty());
        let others = matrix.nodes.iter().copied().filter(|other| *other != node).cloned().collect();
        found.push(LinkVerdict {
            kind,
            segment: None,
            sides: vec![others, vec![node.clone()]],
            evidence,
            accusers: matrix.node_names((0..matrix.nodes.len()).filter(accuses)),
            lasted: observed
                .nodes
                .get(node)
                .map_or(Millis(0), |heard| observed.now.duration_since(heard.received_at)),
        });
    }
    found
}

/// The sides for people: who is where and where the majority is.
pub(super) fn list_sides(
    observed: &Observed,
    state: &State,
    matrix: &Matrix<'_>,
    split: Option<&Partition>,
) -> Vec<PartitionSide> {
    let voters = state.nodes.iter().filter(|(_, record)| observed.raft.voters.contains(&record.raft_id));
    let voters: Vec<&NodeId> = voters.map(|(node, _)| node).collect();
    let all = observed.raft.voters.len();
    let side = |nodes: Vec<NodeId>, mine: bool, observed: bool| {
        let voters = voters.iter().filter(|voter| nodes.binary_search(voter).is_ok()).count();
        PartitionSide { voters: voters as u32, majority: voters * 2 > all, mine, observed, nodes }
    };
    let Some(split) = split else {
        return vec![side(matrix.node_names(0..matrix.nodes.len()), true, false)];
    };
    let mut sides = vec![side(matrix.node_names(split.own_side.iter().copied()), true, true)];
    let speaks = |at: &NodeIndex| matrix.has_recent_row(*at);
    sides.extend(
        split
            .other_sides
            .iter()
            .map(|other| side(matrix.node_names(other.iter().copied()), false, other.iter().any(speaks))),
    );
    let single = split.unreached.iter().chain(&split.heard_only);
    sides.extend(single.map(|at| side(matrix.node_names([*at]), false, speaks(at))));
    sides.sort_by_key(|side| {
        (std::cmp::Reverse(side.majority), std::cmp::Reverse(side.voters), side.nodes.clone())
    });
    sides
}
