//! Decides which nodes vote and which Raft should forget: one step at a time, each safe by itself. A lost voter keeps
//! its vote until another node can take it over.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::leadership;
use crate::ids::{NodeId, RaftId};
use crate::plan::context::PlanContext;
use crate::plan_report::MembershipStep;
use crate::state::NodeRecord;

/// More voters cost writes and save nothing.
const MAX_VOTERS: usize = 5;
/// A learner that lacks more entries than this is not made a voter yet, and a voter that does is not made leader.
const MAX_VOTER_LAG: u64 = 100;
/// The highest standing: that of a voter that is not lost.
const GOOD_VOTER: u8 = 3;

pub(super) fn plan_membership(ctx: &mut PlanContext<'_>) {
    let raft = &ctx.observed.raft;
    if !raft.leading || raft.voters.is_empty() {
        return;
    }
    ctx.plan.membership = leadership::next_transfer(ctx)
        .or_else(|| next_learner(ctx))
        .or_else(|| next_voters(ctx))
        .or_else(|| next_removal(ctx));
}

pub(super) fn is_voter(ctx: &PlanContext<'_>, id: RaftId) -> bool {
    ctx.observed.raft.voters.contains(&id)
}

/// Ids in order, to be searched.
fn sort_ids(ids: impl Iterator<Item = RaftId>) -> Vec<RaftId> {
    let mut ids: Vec<RaftId> = ids.collect();
    ids.sort_unstable();
    ids
}

/// Has the node left: nothing runs there any more, and no move could still bring something? After a recovery it stays
/// until it is known what runs there, since only a member catches up and can report that.
fn has_departed(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    record.leaving
        && record.is_settled()
        && ctx.state.claims_on_node(node).next().is_none()
        && !ctx.has_running_migration(node)
        && super::drain_data::find_remaining_data(ctx, node).is_none()
}

/// Every admitted node but an agent gets the log: a lost one could not come back without it, nor could a leaving one report what it
/// runs. A node that a recovery left behind gets none, because its old data would be taken for a member's.
fn next_learner(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let members = sort_ids(ctx.observed.raft.voters.iter().chain(&ctx.observed.raft.learners).copied());
    let outside = |(node, record): &(&NodeId, &NodeRecord)| {
        let stays = !has_departed(ctx, node, record);
        let wanted = stays && record.proof().is_none() && !ctx.state.is_left_behind(record);
        wanted && members.binary_search(&record.raft_id).is_err()
    };
    let (_, record) = ctx.state.log_keepers().filter(outside).min_by_key(|(_, record)| record.is_lost())?;
    Some(MembershipStep::AddLearner(record.raft_id))
}

pub(super) fn is_caught_up(ctx: &PlanContext<'_>, record: &NodeRecord) -> bool {
    ctx.observed.raft.lag.get(&record.raft_id).is_some_and(|lag| *lag <= MAX_VOTER_LAG)
}

/// Why one node votes rather than another: the first field that differs decides, greater wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoterRank {
    /// A voter in good standing, before a learner in good standing, before a voter that is lost.
    standing: u8,
    /// The leader stays, before any witness, where one decides alone.
    leads_alone: bool,
    /// Fewest voters in its zone.
    voters_in_zone: Reverse<u32>,
    /// A witness is there to vote.
    witness: bool,
    /// The leader stays.
    is_leader: bool,
    weight: u32,
    id: Reverse<NodeId>,
}

fn voter_standing(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<u8> {
    if ctx.state.is_left_behind(record) {
        return None;
    }
    match (is_voter(ctx, record.raft_id), record.is_lost()) {
        // As the only voter it has nobody to hand over to, so it gives its vote away.
        (true, _) if *node == ctx.observed.me && ctx.forced_fence(node).is_some() => Some(1),
        (true, false) => Some(GOOD_VOTER),
        // A leader that is about to be let back in, as after a recovery, gives its vote to nobody who may be gone by then.
        (true, true) if *node == ctx.observed.me => Some(GOOD_VOTER),
        (true, true) => Some(1),
        (false, false) => {
            let is_learner = ctx.observed.raft.learners.contains(&record.raft_id);
            let ready = is_learner && ctx.is_alive(node) && ctx.heard_recently(node);
            (ready && is_caught_up(ctx, record)).then_some(2)
        }
        (false, true) => None,
    }
}

fn next_voters(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let staying: Vec<(&NodeId, &NodeRecord)> =
        ctx.state.log_keepers().filter(|(node, record)| !has_departed(ctx, node, record)).collect();
    let seats = largest_odd(staying.len().min(MAX_VOTERS));
    let mut chosen = choose_voters(ctx, &staying, seats);
    chosen.truncate(largest_odd(chosen.len()));
    let now: BTreeSet<RaftId> = ctx.observed.raft.voters.iter().copied().collect();
    let then: BTreeSet<RaftId> = chosen.iter().map(|(_, record)| record.raft_id).collect();
    let grows_or_stays = then.len() >= now.len();
    let all_gone = now.difference(&then).all(|id| {
        ctx.state
            .node_by_raft_id(*id)
            .is_none_or(|(node, record)| has_departed(ctx, node, record) || record.is_lost())
    });
    // Whoever is to decide alone leads first: nobody else is known to live at that moment.
    let leads = ctx.node_record(&ctx.observed.me).is_some_and(|me| then.contains(&me.raft_id));
    let hands_over = then.len() == 1 && then.is_subset(&now) && !leads;
    if then.is_empty() || then == now || hands_over || !(grows_or_stays || all_gone || now.len() > seats) {
        return None;
    }
    let safe =
        has_majority_alive(ctx, &now) && has_majority_alive(ctx, &then) && has_majority_following(ctx, &then);
    safe.then(|| MembershipStep::SetVoters(then.into_iter().collect()))
}

fn choose_voters<'a>(
    ctx: &PlanContext<'_>,
    staying: &[(&'a NodeId, &'a NodeRecord)],
    seats: usize,
) -> Vec<(&'a NodeId, &'a NodeRecord)> {
    // While the voters in good standing fill all seats, no learner has to be looked at.
    let is_seated = |(node, record): &&(&NodeId, &NodeRecord)| {
        is_voter(ctx, record.raft_id) && voter_standing(ctx, node, record) == Some(GOOD_VOTER)
    };
    let seated: Vec<_> = staying.iter().filter(is_seated).copied().collect();
    let candidates = if seated.len() >= seats { &seated } else { staying };
    let mut left: Vec<(u8, &NodeId, &NodeRecord)> = candidates
        .iter()
        .filter_map(|(node, record)| Some((voter_standing(ctx, node, record)?, *node, *record)))
        .collect();
    let mut zones: BTreeMap<&str, u32> = BTreeMap::new();
    let mut chosen = Vec::new();
    while chosen.len() < seats {
        let best = left.iter().enumerate().max_by_key(|(_, (standing, node, record))| {
            let zone = record.facts.labels.get("zone").map(String::as_str);
            VoterRank {
                standing: *standing,
                leads_alone: seats == 1 && **node == ctx.observed.me,
                voters_in_zone: Reverse(zone.and_then(|zone| zones.get(zone)).copied().unwrap_or_default()),
                witness: record.witness,
                is_leader: **node == ctx.observed.me,
                weight: record.weight,
                id: Reverse((*node).clone()),
            }
        });
        let Some((at, _)) = best else { break };
        let (_, node, record) = left.remove(at);
        if let Some(zone) = record.facts.labels.get("zone") {
            *zones.entry(zone).or_default() += 1;
        }
        chosen.push((node, record));
    }
    chosen
}

/// The largest odd number not above this one.
fn largest_odd(count: usize) -> usize {
    if count == 0 { 0 } else { (count - 1) / 2 * 2 + 1 }
}

/// Could these voters decide right now? A node counts only if it is heard: a new leader has not waited for anybody yet,
/// and a membership change that begins without a majority never ends. The leader always counts, lost or not: one that
/// is to be fenced is not let back in, and as the only voter it could not hand over.
fn has_majority_alive(ctx: &PlanContext<'_>, voters: &BTreeSet<RaftId>) -> bool {
    let heard = |node: &NodeId| (ctx.is_alive(node) || *node == ctx.observed.me) && ctx.heard_recently(node);
    let heard = |id: &&RaftId| ctx.state.node_by_raft_id(**id).is_some_and(|(node, _)| heard(node));
    voters.iter().filter(heard).count() * 2 > voters.len()
}

/// Have most of these voters taken something from this leader since it was elected? One that died just before was heard
/// only by the leader before it, and would be waited for in vain.
fn has_majority_following(ctx: &PlanContext<'_>, voters: &BTreeSet<RaftId>) -> bool {
    let raft = &ctx.observed.raft;
    let is_me =
        |id: &RaftId| ctx.state.node_by_raft_id(*id).is_some_and(|(node, _)| *node == ctx.observed.me);
    let follows = |id: &&RaftId| is_me(id) || raft.lag.get(id).is_some_and(|lag| *lag < raft.applied.0);
    voters.iter().filter(follows).count() * 2 > voters.len()
}

/// The next member to remove: one that is no node any more, has left, or was left behind by a recovery.
fn next_removal(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let raft = &ctx.observed.raft;
    let nodes = ctx.state.log_keepers();
    let staying =
        nodes.filter(|(node, record)| !has_departed(ctx, node, record) && !ctx.state.is_left_behind(record));
    let staying = sort_ids(staying.map(|(_, record)| record.raft_id));
    let id = raft.learners.iter().find(|id| !raft.voters.contains(id) && staying.binary_search(id).is_err());
    id.map(|id| MembershipStep::Remove(*id))
}
