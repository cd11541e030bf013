//! The quorum status of the viewer's side: which voters it hears, whether it has a quorum, which node leads, and how
//! old the leader's report is.

use quorate_formats::verdicts::NO_QUORUM;
use quorate_model::units::Millis;

use crate::context::{OtherSide, ViewContext};
use crate::model::cluster::QuorumStatus;
use crate::trouble::host_alerts::is_log_reverted;
use crate::wording::phrases::{format_count, join_with_and, join_with_or};

pub(crate) fn quorum_status(ctx: &ViewContext<'_>) -> QuorumStatus {
    let raft = &ctx.input.observed.raft;
    let voters = raft.voters.len() as u32;
    let has_troubles = !ctx.input.observed.host_troubles.is_empty();
    let is_reverted = |voter| {
        has_troubles && ctx.state.node_by_raft_id(voter).is_some_and(|(node, _)| is_log_reverted(ctx, node))
    };
    let heard = raft.voters.iter().filter(|voter| ctx.can_hear(**voter)).count() as u32;
    let reverted =
        raft.voters.iter().filter(|voter| is_reverted(**voter) && ctx.can_hear(**voter)).count() as u32;
    let needed = voters / 2 + 1;
    let quorum = ctx.can_decide() && voters > 0 && !ctx.input.removed;
    // With a quorum, the voters that only the leader reaches are heard through the leader.
    let heard = if quorum { heard.max(needed) } else { heard };
    let leader = if raft.leading { Some(ctx.me().clone()) } else { raft.leader.clone() };
    let ack = if raft.leading { raft.quorum_ack_age } else { None };
    let lease_left = ctx.input.lease.map_or(Millis(0), |lease| lease.time_left(ctx.input.observed.now));
    let data_age = if raft.leading { ack.unwrap_or_default() } else { ctx.input.waiting_age };
    let mut quorum_status = QuorumStatus {
        quorum,
        voters_heard: heard,
        voters,
        voters_needed: needed,
        voters_spare: if quorum { heard.saturating_sub(needed + reverted) } else { 0 },
        others_may_decide: !quorum && !matches!(ctx.other_side(), OtherSide::CannotDecide),
        accepting_proposals: quorum && leader.is_some(),
        leader,
        quorum_ack_age_ms: ack.map(|age| age.0),
        term: raft.term,
        lease_left_ms: lease_left.0,
        data_age_ms: data_age.0,
        sentence: String::new(),
    };
    quorum_status.sentence = describe_quorum(ctx, &quorum_status, 0);
    quorum_status
}

/// Advises how to regain a quorum, if the viewer's side has too few voters. If the unheard voters may have a quorum of
/// their own, the advice is to check them first.
pub(crate) fn advise_regaining_quorum(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> Option<String> {
    let missing = quorum_status.voters_needed.saturating_sub(quorum_status.voters_heard) as usize;
    if quorum_status.quorum || missing == 0 {
        return None;
    }
    let unheard = ctx.unheard_voters();
    let which = match missing {
        _ if missing >= unheard.len() => join_with_and(&unheard),
        1 => join_with_or(&unheard),
        _ => format!("{missing} of {}", join_with_and(&unheard)),
    };
    let start = format!("start {which} ({} needed)", format_count(missing, "more voter", "more voters"));
    Some(match ctx.other_side() {
        OtherSide::CannotDecide => start,
        OtherSide::MayDecide | OtherSide::Unknown => {
            format!(
                "{} may have quorum without {}: check there first; if not, {start}",
                join_with_and(&unheard),
                ctx.me()
            )
        }
    })
}

/// `unwritable` is the number of heard voters that cannot write to their disk.
pub(crate) fn describe_quorum(
    ctx: &ViewContext<'_>,
    quorum_status: &QuorumStatus,
    unwritable: u32,
) -> String {
    let me = ctx.me();
    let raft = &ctx.input.observed.raft;
    let QuorumStatus { voters_heard: heard, voters, voters_needed: needed, voters_spare: spare, .. } =
        quorum_status;
    if ctx.input.removed {
        return format!("{me} has left this cluster");
    }
    if raft.is_catching_up && heard >= needed {
        return format!("{me} was elected leader, and accepts changes once it has caught up");
    }
    if *voters == 0 {
        return format!("{me} belongs to no cluster yet");
    }
    let trouble = if unwritable > 0 { format!(" ({unwritable} cannot write)") } else { String::new() };
    let heard = format!("{heard} of {} heard{trouble}", format_count(*voters as usize, "voter", "voters"));
    if quorum_status.is_electing() {
        return match raft.leading {
            true => format!("{heard}; {me} is the leader, and accepts no changes until they acknowledge it"),
            false => format!("{heard}, enough to elect a leader; changes wait for that"),
        };
    }
    if !quorum_status.quorum {
        let role = if raft.leading {
            format!("; {me} was the leader, and accepts no changes")
        } else {
            String::new()
        };
        return format!("{heard}, {NO_QUORUM} ({needed} needed){role}");
    }
    let age = |ms: u64| Millis(ms).format_rounded();
    let leader = match (&quorum_status.leader, quorum_status.quorum_ack_age_ms) {
        (Some(leader), Some(ack)) => format!("; {leader} leads (quorum acknowledged {} ago)", age(ack)),
        (Some(leader), None) => format!("; {leader} leads (heard {} ago)", age(quorum_status.data_age_ms)),
        (None, _) => "; no leader is known".to_owned(),
    };
    format!("{heard}, quorum, {spare} to spare{leader}")
}
