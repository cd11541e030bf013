//! The viewer's side: which voters it hears, whether it can decide, who leads, and how old the leader's report is.

use crate::ids::{NodeId, RaftId};
use crate::units::Millis;
use crate::view::context::{OtherSide, ViewContext};
use crate::view::messages::{format_count, join_with_and, join_with_or};
use crate::view::model::QuorumStatus;

pub(super) fn quorum_status(sight: &ViewContext<'_>) -> QuorumStatus {
    let raft = &sight.input.observed.raft;
    let voters = raft.voters.len() as u32;
    let heard = raft.voters.iter().filter(|voter| can_hear(sight, **voter)).count() as u32;
    let needed = voters / 2 + 1;
    let quorum = can_decide(sight) && voters > 0 && !sight.input.removed;
    let leader = if raft.leading { Some(sight.me().clone()) } else { raft.leader.clone() };
    let ack = if raft.leading { raft.quorum_ack_age } else { None };
    let lease_left = sight.input.lease.map_or(Millis(0), |lease| lease.time_left(sight.input.observed.now));
    let data_age = if raft.leading { ack.unwrap_or_default() } else { sight.input.waiting_age };
    let mut standing = QuorumStatus {
        quorum,
        voters_heard: heard,
        voters,
        voters_needed: needed,
        voters_spare: if quorum { heard.saturating_sub(needed) } else { 0 },
        others_may_decide: !quorum && !matches!(sight.other_side(), OtherSide::CannotDecide),
        accepting_proposals: quorum && leader.is_some(),
        leader,
        quorum_ack_age_ms: ack.map(|age| age.0),
        term: raft.term,
        lease_left_ms: lease_left.0,
        data_age_ms: data_age.0,
        sentence: String::new(),
    };
    standing.sentence = if sight.input.removed {
        format!("{} has left this cluster", sight.me())
    } else {
        describe_quorum(sight.me(), &standing, raft.leading)
    };
    standing
}

/// Voters that are not heard from here, by name.
pub(super) fn unheard_voters<'a>(sight: &ViewContext<'a>) -> Vec<&'a NodeId> {
    let voters = sight.input.observed.raft.voters.iter().filter(|voter| !can_hear(sight, **voter));
    let mut names: Vec<&NodeId> =
        voters.filter_map(|voter| sight.state.node_by_raft_id(*voter).map(|(node, _)| node)).collect();
    names.sort();
    names
}

/// How the viewer's side gets a quorum again, if it has too few voters for one. One that was lost for good is
/// recovered only where nobody else can have one.
pub(super) fn advise_regaining_quorum(sight: &ViewContext<'_>, standing: &QuorumStatus) -> Option<String> {
    let missing = standing.voters_needed.saturating_sub(standing.voters_heard) as usize;
    if standing.quorum || missing == 0 {
        return None;
    }
    let unheard = unheard_voters(sight);
    let which = match missing {
        _ if missing >= unheard.len() => join_with_and(&unheard),
        1 => join_with_or(&unheard),
        _ => format!("{missing} of {}", join_with_and(&unheard)),
    };
    let start = format!("start {which} ({} needed)", format_count(missing, "more voter", "more voters"));
    Some(match sight.other_side() {
        OtherSide::CannotDecide => start,
        OtherSide::MayDecide | OtherSide::Unknown => {
            format!(
                "{} may have quorum without {}: look there first; if not, {start}",
                join_with_and(&unheard),
                sight.me()
            )
        }
    })
}

fn can_hear(sight: &ViewContext<'_>, voter: RaftId) -> bool {
    let known = sight.state.node_by_raft_id(voter);
    known.is_some_and(|(node, record)| node == sight.me() || (!record.is_lost() && sight.can_reach(node)))
}

/// A leader can decide while a quorum acknowledges it. Its followers know that from its reports, which must be recent:
/// a leader that is cut off with some followers keeps sending them.
pub(super) fn can_decide(sight: &ViewContext<'_>) -> bool {
    let (raft, settings) = (&sight.input.observed.raft, &sight.state.cluster.settings);
    // As long as Raft itself waits; its followers hear of it with every heartbeat.
    let patience = Millis(settings.raft.election_max.0 * 3);
    let patience =
        if raft.leading { patience } else { patience + settings.terms.heartbeat + settings.terms.heartbeat };
    let alone = raft.voters.len() == 1;
    let acknowledged = alone || raft.quorum_ack_age.is_some_and(|age| age <= patience);
    let heard = raft.leading || (raft.leader.is_some() && sight.input.waiting_age <= sight.lease_span());
    acknowledged && heard
}

fn describe_quorum(me: &NodeId, standing: &QuorumStatus, leading: bool) -> String {
    let QuorumStatus { voters_heard: heard, voters, voters_needed: needed, voters_spare: spare, .. } =
        standing;
    if *voters == 0 {
        return format!("{me} belongs to no cluster yet");
    }
    let heard = format!("{heard} of {} heard", format_count(*voters as usize, "voter", "voters"));
    if !standing.quorum {
        let role = if leading {
            format!("; {me} leads, but nobody follows: it accepts nothing")
        } else {
            String::new()
        };
        return format!("{heard}, NO QUORUM ({needed} needed){role}");
    }
    let age = |ms: u64| Millis(ms).format_rounded();
    let leader = match (&standing.leader, standing.quorum_ack_age_ms) {
        (Some(leader), Some(ack)) => format!("; {leader} leads (quorum acknowledged {} ago)", age(ack)),
        (Some(leader), None) => format!("; {leader} leads (heard {} ago)", age(standing.data_age_ms)),
        (None, _) => "; no leader is known".to_owned(),
    };
    format!("{heard}, quorum, {spare} to spare{leader}")
}
