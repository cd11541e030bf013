//! Forecasts what members would answer.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{InstancePhase, NodeReport, Observed};
use quorate_model::primary::{
    DutyProgress, MemberData, MemberDuty, MemberProblemKind, MemberReport, ReplicationPosition,
};
use quorate_model::probes::EntranceKind;
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::plan_report::MemberFate;
use quorate_state::primaries::{MemberSet, MemberStanding, PrimaryRecord};

/// Simulates a node's members carrying out their duties. A hook that fails now keeps failing.
pub(crate) fn complete_duties(state: &State, node: &NodeId, report: &mut NodeReport) {
    for (slot, claim) in state.claims_on_node(node) {
        let Some(record) = state.primaries.get(&slot.service) else { continue };
        let instance = report.slots.get_mut(slot).and_then(|slot| slot.instance.as_mut());
        let Some(instance) = instance.filter(|it| it.phase == InstancePhase::Running) else { continue };
        let Some(duty) = state.find_duty(slot, claim, instance.restarts) else { continue };
        let earlier = instance.member.as_deref();
        let is_answered = |it: &MemberReport| {
            !it.precedes(record.round, duty)
                && (it.data.is_some() || it.error.is_some() || duty == MemberDuty::Follow)
        };
        if earlier.is_some_and(is_answered) {
            continue;
        }
        let mut answer = MemberReport {
            progress: DutyProgress::Done,
            data: Some(forecast_data(record, duty, earlier)),
            ..MemberReport::pending(record.round, duty)
        };
        answer.condition.is_forecast = true;
        answer.condition.is_damaged = earlier.is_some_and(|earlier| earlier.condition.is_damaged);
        instance.member = Some(Box::new(answer));
    }
}

/// The time for which each election will still wait for one more answer.
pub(crate) fn list_election_waits(
    state: &State,
    observed: &Observed,
    is_alive: impl Fn(&NodeId) -> bool,
) -> Vec<Millis> {
    let sets = state.primaries.keys().filter_map(|name| MemberSet::read(state, observed, name, &is_alive));
    sets.filter_map(|set| Some(set.find_awaited_witness()?.left)).collect()
}

/// Adds `time` to the age of the members that are in an election, which measures its waits by that.
pub(crate) fn age_electing_members(state: &State, observed: &mut Observed, time: Millis) {
    let electing = state.primaries.iter().filter(|(_, record)| record.holder.is_none());
    for (slot, claim) in electing.flat_map(|(name, _)| state.claims_of(name)) {
        let received = observed.nodes.get_mut(&claim.node);
        if let Some(instance) =
            received.and_then(|received| received.report.slots.get_mut(slot)?.instance.as_mut())
        {
            instance.phase_age = instance.phase_age + time;
        }
    }
}

fn forecast_data(record: &PrimaryRecord, duty: MemberDuty, earlier: Option<&MemberReport>) -> MemberData {
    let caught_up = MemberData::At(ReplicationPosition { term: record.term, offset: 0 });
    match earlier.map(|report| report.data) {
        _ if duty != MemberDuty::Position => caught_up,
        _ if !record.has_served => MemberData::Empty,
        // A primary that stops cleanly sends its last writes to all replicas.
        Some(Some(MemberData::At(at))) if !record.has_failed && at.term == record.term => caught_up,
        // The hook is running, and what the member reported before is no longer known.
        Some(None) if earlier.is_some_and(|it| it.duty == duty && it.condition.stage.is_none()) => caught_up,
        Some(data) => data.unwrap_or(MemberData::Unknown),
        None => caught_up,
    }
}

fn find_problem<'a>(member: &'a MemberStanding<'_>, kind: MemberProblemKind) -> Option<&'a str> {
    member.problems().iter().find(|problem| problem.kind == kind).map(|problem| problem.text.as_str())
}

/// A replica only opens connections, so it follows its primary even from behind a firewall that would keep clients out.
fn explain_unfit<'a>(observed: &Observed, member: &'a MemberStanding<'_>) -> Option<&'a str> {
    let reports = observed.nodes.values().filter_map(|heard| heard.report.probes.as_ref());
    let is_closed = reports.flat_map(|report| &report.unanswered).any(|(entrance, _)| {
        entrance.kind == EntranceKind::Port
            && entrance.service == member.slot.service
            && Some(&entrance.node) == member.node
    });
    find_problem(member, MemberProblemKind::Unfit)
        .or(is_closed.then_some("its port does not answer other nodes"))
}

/// What the loss of this member means for its service, given State and reports at the end of a forecast.
pub(crate) fn find_member_fate(
    now: &State,
    observed: &Observed,
    end: &State,
    forecast: &Observed,
    slot: &SlotId,
) -> Option<MemberFate> {
    let is_alive =
        |state: &State, node: &NodeId| state.nodes.get(node).is_some_and(|record| !record.is_lost());
    let before = MemberSet::read(now, observed, &slot.service, |node| is_alive(now, node))?;
    let after = MemberSet::read(end, forecast, &slot.service, |node| is_alive(end, node))?;
    let Some(primary) = after.record.serving() else {
        return Some(MemberFate::NoPrimary { because: after.elect().err().unwrap_or_default() });
    };
    // The forecast assumes that every start succeeds, but a member that is still being copied confirms nothing.
    let rule = after.record.rule();
    let ready =
        before.within(rule).filter(|it| it.is_ready && it.node.is_some_and(|node| is_alive(end, node)));
    Some(if ready.count() <= rule.sync as usize {
        MemberFate::WritesWait
    } else if before.holder().is_some_and(|holder| holder.slot == *slot) {
        // An election goes by the data first, so any replica may win it.
        let mut replicas = before.members.iter().filter(|member| member.slot != *slot);
        let unfit = replicas.find_map(|member| Some((&member.slot, explain_unfit(observed, member)?)));
        if let Some((replica, text)) = unfit {
            return Some(MemberFate::NoPrimary { because: format!("{replica} may be elected, but {text}") });
        }
        let is_unsafe =
            before.holder().and_then(|holder| find_problem(holder, MemberProblemKind::Durability)).is_some();
        MemberFate::Succeeded {
            by: primary.slot.to_string(),
            node: primary.node.clone(),
            may_lose: rule.sync == 0 || is_unsafe,
        }
    } else {
        MemberFate::Spared
    })
}
