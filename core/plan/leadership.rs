//! Decides who should lead: of the voters that can, the one that reaches most nodes, then the heaviest; a witness only
//! if nobody else can. It changes slowly, so that a flapping link does not move leadership back and forth.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::plan::context::PlanContext;
use crate::plan_report::MembershipStep;
use crate::reach::{KnownRow, LinkReport};
use crate::state::NodeRecord;
use crate::units::Millis;

pub(super) fn next_transfer(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let me = &ctx.observed.me;
    let own = ctx.node_record(me)?;
    // A leader that does not even hear itself cannot judge others.
    let deaf = ctx.silent_for(me) >= ctx.state.cluster.settings.terms.lease;
    // A leader whose State differs from that of the others may decide wrongly.
    let diverged = ctx.verdicts.diverged.contains_key(me);
    let is_fenced = ctx.forced_fence(me).is_some();
    let must_go = own.witness || own.leaving || deaf || diverged || is_fenced;
    let heirs = ctx.state.nodes.iter().filter(|(node, record)| can_lead(ctx, node, record) && *node != me);
    // Whoever is fenced has to be replaced, if need be for a while by one that is leaving or by another witness.
    let heirs = heirs.filter(|(_, record)| is_fenced || !record.leaving);
    if must_go {
        // A witness is better than nobody: otherwise nothing would happen to the leader that has to be replaced.
        let heirs = heirs.filter(|(_, record)| is_fenced || !(record.witness && own.witness));
        let best = heirs.max_by_key(|(node, record)| {
            let rank = (!record.leaving, !record.witness, count_reached(ctx, node), record.weight);
            (rank, Reverse((*node).clone()))
        });
        return best.map(|(_, heir)| MembershipStep::TransferTo(heir.raft_id));
    }
    if !is_leadership_settled(ctx) {
        return None;
    }
    let mine = count_reached(ctx, me);
    let better = heirs.filter(|(_, record)| !record.witness).filter(|(node, record)| {
        let theirs = count_reached(ctx, node);
        // By weight, unless one of the two is known to reach more nodes.
        let reaches_more = matches!((theirs, mine), (Some(theirs), Some(mine)) if theirs > mine);
        let reaches_fewer = matches!((theirs, mine), (Some(theirs), Some(mine)) if theirs < mine);
        is_stable(ctx, node) && (reaches_more || record.weight > own.weight && !reaches_fewer)
    });
    let best = better
        .max_by_key(|(node, record)| (count_reached(ctx, node), record.weight, Reverse((*node).clone())));
    best.map(|(_, heir)| MembershipStep::TransferTo(heir.raft_id))
}

/// Could it lead: a healthy voter that has caught up and, as far as is known, reaches a majority?
fn can_lead(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    super::membership::is_voter(ctx, record.raft_id)
        && !ctx.verdicts.diverged.contains_key(node)
        && ctx.check_usable(node).is_ok()
        && ctx.heard_recently(node)
        && super::membership::is_caught_up(ctx, record)
        && can_reach_majority(ctx, node)
        && is_still_answering(ctx, node)
}

/// Does this leader reach it, or has it reported since it was last reached? A node that has just died reached everybody
/// until then.
fn is_still_answering(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let Some(mine) = recent_row(ctx, &ctx.observed.me) else { return true };
    let links = || mine.row.links.iter().filter(|link| link.to == *node);
    let Some(broken) = links().map(|link| link.state_age).min() else { return true };
    links().any(|link| link.ok) || recent_row(ctx, node).is_some_and(|theirs| theirs.at + broken > mine.at)
}

/// The row of a node, if it is recent.
fn recent_row<'a>(ctx: &PlanContext<'a>, node: &NodeId) -> Option<&'a KnownRow> {
    let patience = ctx.state.cluster.settings.terms.heartbeat.0 * 5 / 2;
    ctx.observed.reach.rows.get(node).filter(|known| ctx.observed.now.duration_since(known.at).0 < patience)
}

fn can_reach(known: &KnownRow, to: &NodeId) -> bool {
    known.row.links.iter().any(|link| link.ok && link.to == *to)
}

/// How many other nodes it reaches; nothing where its row is not known.
fn count_reached(ctx: &PlanContext<'_>, node: &NodeId) -> Option<usize> {
    let known = recent_row(ctx, node)?;
    let reached: BTreeSet<&NodeId> =
        known.row.links.iter().filter(|link| link.ok).map(|link| &link.to).collect();
    Some(reached.into_iter().filter(|to| ctx.state.nodes.contains_key(to)).count())
}

/// Where nothing is known, it is assumed that it can.
fn can_reach_majority(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let Some(known) = recent_row(ctx, node) else { return true };
    let voters = &ctx.observed.raft.voters;
    let of = |id| ctx.state.node_by_raft_id(id).map(|(voter, _)| voter);
    let within =
        voters.iter().filter_map(|id| of(*id)).filter(|voter| *voter == node || can_reach(known, voter));
    within.count() * 2 > voters.len()
}

/// Has this leader led for a lease, and has nothing about whom it reaches changed within a heartbeat?
fn is_leadership_settled(ctx: &PlanContext<'_>) -> bool {
    let terms = &ctx.state.cluster.settings.terms;
    let since = ctx.observed.raft.leading_since.map(|since| ctx.observed.now.duration_since(since));
    let turned =
        recent_row(ctx, &ctx.observed.me).is_some_and(|known| has_changed_links(ctx, known, terms.heartbeat));
    since.is_some_and(|led| led >= terms.lease) && !turned
}

/// Has this node been alive for a lease, with none of its links changing in that time?
fn is_stable(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    let lease = ctx.state.cluster.settings.terms.lease;
    let known = ctx.observed.known_since.get(node).map(|since| ctx.observed.now.duration_since(*since));
    known.is_none_or(|known| known >= lease)
        && !recent_row(ctx, node).is_some_and(|known| has_mended_links(ctx, known, lease))
}

/// Did any link of the row break or recover within this time?
fn has_changed_links(ctx: &PlanContext<'_>, known: &KnownRow, within: Millis) -> bool {
    changed_links(ctx, known, within).next().is_some()
}

/// Did any link of the row recover within this time? One that broke already counts as not reached.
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
