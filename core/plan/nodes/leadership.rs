//! Decides which voter should lead: the one that reaches the most nodes, then the one with the highest weight. A
//! witness leads only if no other node can. Transfers wait for stable links, so that a flapping link does not move
//! leadership back and forth.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_model::ids::NodeId;
use quorate_model::reach::{KnownRow, LinkReport};
use quorate_model::units::Millis;
use quorate_state::NodeRecord;
use quorate_state::plan_report::MembershipStep;

use crate::context::PlanContext;

pub(crate) fn next_transfer(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let me = &ctx.observed.me;
    let own = ctx.node_record(me)?;
    // A leader that does not receive its own heartbeats cannot judge other nodes.
    let misses_own_heartbeats = ctx.silent_for(me) >= ctx.state.cluster.settings.terms.lease;
    // A leader whose State differs from that of the others may decide wrongly.
    let diverged = ctx.verdicts.diverged.contains_key(me);
    let is_fenced = ctx.forced_fence(me).is_some();
    // A leader whose host shuts down leads until its own work has moved, so that no change of leader delays that.
    let has_shut_down = ctx.state.has_shut_down(me);
    let must_step_down = own.witness
        || own.leaving
        || has_shut_down
        || (ctx.is_shutting_down(me) && !crate::nodes::membership::is_voter(ctx, own.raft_id))
        || misses_own_heartbeats
        || diverged
        || is_fenced
        || lacks_disk(ctx, me);
    let candidates =
        ctx.state.nodes.iter().filter(|(node, record)| can_lead(ctx, node, record) && *node != me);
    // A leader that is to be fenced must be replaced, if necessary by a leaving node or another witness.
    let candidates = candidates.filter(|(_, record)| is_fenced || !record.leaving);
    if must_step_down {
        // Accept a witness as the last resort; otherwise this leader could not be replaced at all.
        let candidates = candidates.filter(|(_, record)| is_fenced || !(record.witness && own.witness));
        let best = candidates.max_by_key(|(node, record)| {
            let rank = (!record.leaving, !record.witness, count_reached(ctx, node), record.weight);
            (rank, Reverse((*node).clone()))
        });
        return best.map(|(_, successor)| MembershipStep::TransferTo(successor.raft_id));
    }
    if !is_leadership_settled(ctx) {
        return None;
    }
    let mine = count_reached(ctx, me);
    let better = candidates.filter(|(_, record)| !record.witness).filter(|(node, record)| {
        let theirs = count_reached(ctx, node);
        // By weight, unless one of the two is known to reach more nodes.
        let reaches_more = matches!((theirs, mine), (Some(theirs), Some(mine)) if theirs > mine);
        let reaches_fewer = matches!((theirs, mine), (Some(theirs), Some(mine)) if theirs < mine);
        is_stable(ctx, node) && (reaches_more || record.weight > own.weight && !reaches_fewer)
    });
    let best = better
        .max_by_key(|(node, record)| (count_reached(ctx, node), record.weight, Reverse((*node).clone())));
    best.map(|(_, successor)| MembershipStep::TransferTo(successor.raft_id))
}

/// True if the node is a healthy voter that has caught up and is not known to be cut off from the majority.
fn can_lead(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    crate::nodes::membership::is_voter(ctx, record.raft_id)
        && !ctx.verdicts.diverged.contains_key(node)
        && !lacks_disk(ctx, node)
        && record.shutdown_phase().is_none()
        && ctx.check_usable(node).is_ok()
        && ctx.heard_recently(node)
        && crate::nodes::membership::is_caught_up(ctx, record)
        && can_reach_majority(ctx, node)
        && is_still_answering(ctx, node)
}

/// True if the node's disk is full or cannot be written.
fn lacks_disk(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    ctx.observed.disks.get(node).is_some_and(|trouble| trouble.is_serious())
}

/// True if this leader reaches the node, or the node has reported since the link broke. The last report of a node that
/// has just died still shows all its links as working.
fn is_still_answering(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let Some(mine) = recent_row(ctx, &ctx.observed.me) else { return true };
    let links = || mine.row.links.iter().filter(|link| link.to == *node);
    let Some(broken) = links().map(|link| link.state_age).min() else { return true };
    links().any(|link| link.ok) || recent_row(ctx, node).is_some_and(|theirs| theirs.at + broken > mine.at)
}

/// The node's row of the reachability matrix, if the row is recent.
fn recent_row<'a>(ctx: &PlanContext<'a>, node: &NodeId) -> Option<&'a KnownRow> {
    let max_age = ctx.state.cluster.settings.terms.heartbeat.0 * 5 / 2;
    ctx.observed.reach.rows.get(node).filter(|known| ctx.observed.now.duration_since(known.at).0 < max_age)
}

fn can_reach(known: &KnownRow, to: &NodeId) -> bool {
    known.row.links.iter().any(|link| link.ok && link.to == *to)
}

/// How many other nodes the node reaches; `None` without a recent row.
fn count_reached(ctx: &PlanContext<'_>, node: &NodeId) -> Option<usize> {
    let known = recent_row(ctx, node)?;
    let reached: BTreeSet<&NodeId> =
        known.row.links.iter().filter(|link| link.ok).map(|link| &link.to).collect();
    Some(reached.into_iter().filter(|to| ctx.state.nodes.contains_key(to)).count())
}

/// True if the node reaches a majority of the voters. Without a recent row, assumes that it does.
fn can_reach_majority(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let Some(known) = recent_row(ctx, node) else { return true };
    let voters = &ctx.observed.raft.voters;
    let node_of = |id| ctx.state.node_by_raft_id(id).map(|(voter, _)| voter);
    let reached =
        voters.iter().filter_map(|id| node_of(*id)).filter(|voter| *voter == node || can_reach(known, voter));
    reached.count() * 2 > voters.len()
}

/// True if this leader has led for at least a lease, and none of its links changed within the last heartbeat interval.
fn is_leadership_settled(ctx: &PlanContext<'_>) -> bool {
    let terms = &ctx.state.cluster.settings.terms;
    let since = ctx.observed.raft.leading_since.map(|since| ctx.observed.now.duration_since(since));
    let links_changed =
        recent_row(ctx, &ctx.observed.me).is_some_and(|known| has_changed_links(ctx, known, terms.heartbeat));
    since.is_some_and(|led| led >= terms.lease) && !links_changed
}

/// True if the node has been known for at least a lease, and none of its links recovered in that time.
fn is_stable(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let lease = ctx.state.cluster.settings.terms.lease;
    let known = ctx.observed.known_since.get(node).map(|since| ctx.observed.now.duration_since(*since));
    known.is_none_or(|known| known >= lease)
        && !recent_row(ctx, node).is_some_and(|known| has_mended_links(ctx, known, lease))
}

/// True if any link of the row broke or recovered within this time.
fn has_changed_links(ctx: &PlanContext<'_>, known: &KnownRow, within: Millis) -> bool {
    changed_links(ctx, known, within).next().is_some()
}

/// True if any link of the row recovered within this time. A link that broke already counts as unreachable.
fn has_mended_links(ctx: &PlanContext<'_>, known: &KnownRow, within: Millis) -> bool {
    changed_links(ctx, known, within).any(|link| link.ok)
}

fn changed_links<'a>(
    ctx: &PlanContext<'_>,
    known: &'a KnownRow,
    within: Millis,
) -> impl Iterator<Item = &'a LinkReport> + use<'a> {
    let age = ctx.observed.now.duration_since(known.at);
    known.row.links.iter().filter(move |link| link.changes.first().is_some_and(|at| *at + age < within))
}
