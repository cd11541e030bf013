//! Decides which nodes vote and which members Raft should remove. Membership changes one step at a time, and each step
//! is safe by itself. A lost voter keeps its vote until another node can replace it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, RaftId};
use quorate_state::NodeRecord;
use quorate_state::plan_report::MembershipStep;

use crate::context::PlanContext;
use crate::nodes::leadership;

/// More voters would slow down writes for little gain.
const MAX_VOTERS: usize = 5;
/// A node that lags by more entries than this is not promoted to voter, and is not made leader.
const MAX_VOTER_LAG: u64 = 100;
/// The highest standing: that of a voter that is not lost.
const GOOD_VOTER: u8 = 3;

pub(crate) fn plan_membership(ctx: &mut PlanContext<'_>) {
    let raft = &ctx.observed.raft;
    if !raft.leading || raft.voters.is_empty() {
        return;
    }
    ctx.plan.membership = leadership::next_transfer(ctx)
        .or_else(|| next_learner(ctx))
        .or_else(|| next_voters(ctx))
        .or_else(|| next_removal(ctx));
}

pub(crate) fn is_voter(ctx: &PlanContext<'_>, id: RaftId) -> bool {
    ctx.observed.raft.voters.contains(&id)
}

/// Sorts ids for binary search.
fn sort_ids(ids: impl Iterator<Item = RaftId>) -> Vec<RaftId> {
    let mut ids: Vec<RaftId> = ids.collect();
    ids.sort_unstable();
    ids
}

/// True if a leaving node has no claims or needed data left, and no migration can bring it any. After a recovery the
/// node stays until its inventory is known, because only a member can catch up and report one.
fn has_departed(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    record.leaving
        && record.is_settled()
        && ctx.state.claims_on_node(node).next().is_none()
        && !ctx.has_running_migration(node)
        && crate::moves::drain_data::find_remaining_data(ctx, node).is_none()
}

/// Every admitted node except an agent receives the log: a lost node needs it to rejoin, and a leaving node needs it to
/// report what it runs. A node left behind by a recovery is not added, because its old data would be mistaken for a
/// member's.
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

pub(crate) fn is_caught_up(ctx: &PlanContext<'_>, record: &NodeRecord) -> bool {
    ctx.observed.raft.lag.get(&record.raft_id).is_some_and(|lag| *lag <= MAX_VOTER_LAG)
}

/// Ranks candidates for a vote. The first field that differs decides, and the greater value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoterRank {
    /// A healthy voter ranks above a healthy learner, which ranks above a lost voter.
    standing: u8,
    /// With a single voter, the leader keeps its vote, even ahead of a witness.
    leads_alone: bool,
    /// Fewest voters in its zone.
    voters_in_zone: Reverse<u32>,
    /// A witness exists only to vote.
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
        // A leader that is to be fenced gives up its vote. As the only voter, it would have nobody to hand over to.
        (true, _) if *node == ctx.observed.me && ctx.forced_fence(node).is_some() => Some(1),
        (true, _) if *node == ctx.observed.me && is_handing_over_only_vote(ctx) => Some(1),
        (true, false) => Some(GOOD_VOTER),
        // A leader that is about to rejoin, as after a recovery, keeps its vote: a replacement may be gone by then.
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

/// True if this leader is the only voter and has finished moving its work for a shutdown. If it took the vote along, that
/// work would lose its lease on the other node.
fn is_handing_over_only_vote(ctx: &PlanContext<'_>) -> bool {
    let me = &ctx.observed.me;
    ctx.observed.raft.voters.len() == 1
        && ctx.is_shutting_down(me)
        && !ctx.is_handing_over(me)
        && ctx.state.log_keepers().any(|(_, record)| record.can_inherit_vote())
}

fn next_voters(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let staying: Vec<(&NodeId, &NodeRecord)> =
        ctx.state.log_keepers().filter(|(node, record)| !has_departed(ctx, node, record)).collect();
    let seats = largest_odd(staying.len().min(MAX_VOTERS));
    let mut chosen = choose_voters(ctx, &staying, seats);
    chosen.truncate(largest_odd(chosen.len()));
    let current: BTreeSet<RaftId> = ctx.observed.raft.voters.iter().copied().collect();
    let proposed: BTreeSet<RaftId> = chosen.iter().map(|(_, record)| record.raft_id).collect();
    let grows_or_stays = proposed.len() >= current.len();
    let all_gone = current.difference(&proposed).all(|id| {
        ctx.state
            .node_by_raft_id(*id)
            .is_none_or(|(node, record)| has_departed(ctx, node, record) || record.is_lost())
    });
    // A future sole voter must become leader first, because only the leader is certain to be alive at the change.
    let leads = ctx.node_record(&ctx.observed.me).is_some_and(|me| proposed.contains(&me.raft_id));
    let must_transfer_first = proposed.len() == 1 && proposed.is_subset(&current) && !leads;
    if proposed.is_empty()
        || proposed == current
        || must_transfer_first
        || !(grows_or_stays || all_gone || current.len() > seats)
    {
        return None;
    }
    let safe = has_majority_alive(ctx, &current)
        && has_majority_alive(ctx, &proposed)
        && has_majority_following(ctx, &proposed);
    safe.then(|| MembershipStep::SetVoters(proposed.into_iter().collect()))
}

fn choose_voters<'a>(
    ctx: &PlanContext<'_>,
    staying: &[(&'a NodeId, &'a NodeRecord)],
    seats: usize,
) -> Vec<(&'a NodeId, &'a NodeRecord)> {
    // If healthy voters fill all seats, learners need not be considered.
    let is_seated = |(node, record): &&(&NodeId, &NodeRecord)| {
        is_voter(ctx, record.raft_id) && voter_standing(ctx, node, record) == Some(GOOD_VOTER)
    };
    let seated: Vec<_> = staying.iter().filter(is_seated).copied().collect();
    let candidates = if seated.len() >= seats { &seated } else { staying };
    let mut remaining: Vec<(u8, &NodeId, &NodeRecord)> = candidates
        .iter()
        .filter_map(|(node, record)| Some((voter_standing(ctx, node, record)?, *node, *record)))
        .collect();
    let mut zones: BTreeMap<&str, u32> = BTreeMap::new();
    let mut chosen = Vec::new();
    while chosen.len() < seats {
        let best = remaining.iter().enumerate().max_by_key(|(_, (standing, node, record))| {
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
        let (_, node, record) = remaining.remove(at);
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

/// True if a majority of these voters is alive and was heard recently. A membership change that begins without a
/// majority never completes, and a new leader has not had time to declare any node lost. The leader counts even if it
/// is lost: a leader that is to be fenced cannot rejoin, and as the only voter could otherwise never hand over.
fn has_majority_alive(ctx: &PlanContext<'_>, voters: &BTreeSet<RaftId>) -> bool {
    let heard = |node: &NodeId| (ctx.is_alive(node) || *node == ctx.observed.me) && ctx.heard_recently(node);
    let heard = |id: &&RaftId| ctx.state.node_by_raft_id(**id).is_some_and(|(node, _)| heard(node));
    voters.iter().filter(heard).count() * 2 > voters.len()
}

/// True if a majority of these voters has accepted entries from this leader. A voter that died just before the election
/// still looks alive, and the membership change would wait for it forever.
fn has_majority_following(ctx: &PlanContext<'_>, voters: &BTreeSet<RaftId>) -> bool {
    let raft = &ctx.observed.raft;
    let is_me =
        |id: &RaftId| ctx.state.node_by_raft_id(*id).is_some_and(|(node, _)| *node == ctx.observed.me);
    let follows = |id: &&RaftId| is_me(id) || raft.lag.get(id).is_some_and(|lag| *lag < raft.applied.0);
    voters.iter().filter(follows).count() * 2 > voters.len()
}

/// The next learner to remove: one that has no node record, has left, or was left behind by a recovery.
fn next_removal(ctx: &PlanContext<'_>) -> Option<MembershipStep> {
    let raft = &ctx.observed.raft;
    let nodes = ctx.state.log_keepers();
    let staying =
        nodes.filter(|(node, record)| !has_departed(ctx, node, record) && !ctx.state.is_left_behind(record));
    let staying = sort_ids(staying.map(|(_, record)| record.raft_id));
    let id = raft.learners.iter().find(|id| !raft.voters.contains(id) && staying.binary_search(id).is_err());
    id.map(|id| MembershipStep::Remove(*id))
}
