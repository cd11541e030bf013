//! Reads from the end of a rehearsal what has become of an instance: where and when it runs, and what it has lost.
//!
//! Times are the usual ones. Losses are upper bounds, so they allow for a slow fence device and for late reports.
//! The expected loss is given beside its bound.

use quorate_model::data::find_generation;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::primary::{DutyProgress, MemberDuty};
use quorate_model::spec::Priority;
use quorate_model::standby::CopyLag;
use quorate_model::units::{BootMs, Millis};
use quorate_state::plan_report::{
    ChoiceOutcome, Comeback, DownCause, Subject, WaitCause, WaitReason, WriteLoss,
};
use quorate_state::primaries::{MemberSet, MemberStanding};
use quorate_state::{DisplacedData, State};

use super::rehearsal::{OtherDataStart, Rehearsal};
use super::viewpoint::Viewpoint;
use crate::preview::forecast_times::{estimate_fence_time, estimate_start_time};

/// The slots under which outcomes are listed, sorted. All members of a service with a primary share the outcome of the
/// role, which is listed under the member that has it or had it last.
pub(super) fn list_subjects<'s>(state: &State, slots: impl IntoIterator<Item = &'s SlotId>) -> Vec<SlotId> {
    let find_subject = |slot: &SlotId| {
        let record = state.primaries.get(&slot.service);
        let holder = record.and_then(|record| record.holder.as_ref().or(record.previous.as_ref()));
        holder.map_or_else(|| slot.clone(), |holder| holder.slot.clone())
    };
    let mut subjects: Vec<SlotId> = slots.into_iter().map(find_subject).collect();
    subjects.sort();
    subjects.dedup();
    subjects
}

pub(super) fn find_priority(state: &State, slot: &SlotId) -> Priority {
    state.services.get(&slot.service).map_or(Priority::Normal, |service| service.spec.priority)
}

pub(super) fn read_outcome(viewpoint: Viewpoint<'_>, end: &Rehearsal, slot: &SlotId) -> ChoiceOutcome {
    let (comeback, loss) = if end.state.primaries.contains_key(&slot.service) {
        read_role(viewpoint, end, &slot.service)
    } else {
        let comeback = read_service_comeback(viewpoint, end, slot);
        let loss = read_loss(viewpoint, end, slot, &comeback);
        (comeback, loss)
    };
    let rehearsed = end.other_data.get(slot).and_then(|start| start.standby_loss);
    let expected_loss_ms = rehearsed.filter(|span| matches!(loss, WriteLoss::UpTo { ms } if *span < ms));
    let priority = find_priority(viewpoint.state, slot);
    ChoiceOutcome { slot: slot.to_string(), priority, comeback, loss, expected_loss_ms }
}

/// The comeback of an instance that is granted or promoted at this time. A time in the past counts as now.
pub(super) fn restart_on(viewpoint: Viewpoint<'_>, node: &NodeId, at: BootMs) -> Comeback {
    let in_ms = viewpoint.observed.now.duration_until(at + estimate_start_time(viewpoint.state));
    Comeback::Restarts { node: node.clone(), in_ms }
}

fn read_role(viewpoint: Viewpoint<'_>, end: &Rehearsal, name: &ServiceName) -> (Comeback, WriteLoss) {
    let down = |until| (Comeback::Down { until }, WriteLoss::Nothing);
    let Some(set) = MemberSet::read(&end.state, &end.observed, name, |node| end.is_alive(node)) else {
        return down(DownCause::Service);
    };
    let Some(holder) = &set.record.holder else { return down(DownCause::Other) };
    if !end.is_alive(&holder.node) {
        return down(DownCause::Proof);
    }
    // A primary without enough replicas takes no writes.
    if set.record.serving().is_none() || !will_acknowledge(&set) {
        return down(DownCause::Other);
    }
    match end.promotions.get(name) {
        Some(promotion) => {
            let loss = if promotion.may_lose { WriteLoss::Unknown } else { WriteLoss::Nothing };
            (restart_on(viewpoint, &holder.node, promotion.at), loss)
        }
        None => (Comeback::Stays { node: holder.node.clone() }, WriteLoss::Nothing),
    }
}

/// True if enough members are ready, or are only turning to a new primary.
fn will_acknowledge(set: &MemberSet<'_>) -> bool {
    let is_following = |member: &MemberStanding<'_>| {
        let report = member.report.as_ref().filter(|it| it.duty == MemberDuty::Follow && it.error.is_none());
        match report.map(|report| report.progress) {
            Some(DutyProgress::Pending) => member.stage().is_none(),
            Some(DutyProgress::Done) => member.position().is_some(),
            Some(DutyProgress::NeedsRestart | DutyProgress::Failed) | None => false,
        }
    };
    let rule = set.record.rule();
    set.within(rule).filter(|member| member.is_ready || is_following(member)).count() > rule.sync as usize
}

/// The only instance of a service that starts first may come back in the other slot of its pair.
fn read_service_comeback(viewpoint: Viewpoint<'_>, end: &Rehearsal, slot: &SlotId) -> Comeback {
    let own = read_comeback(viewpoint, end, slot);
    let service = end.state.services.get(&slot.service);
    let is_pair =
        service.is_some_and(|it| it.spec.starts_first && it.spec.replicas == 1) && slot.ordinal <= 1;
    if !is_pair || !matches!(own, Comeback::Down { until: DownCause::Service }) {
        return own;
    }
    let other = SlotId { service: slot.service.clone(), ordinal: 1 - slot.ordinal };
    match read_comeback(viewpoint, end, &other) {
        restart @ Comeback::Restarts { .. } => restart,
        _ => own,
    }
}

fn read_comeback(viewpoint: Viewpoint<'_>, end: &Rehearsal, slot: &SlotId) -> Comeback {
    if !end.state.is_slot_wanted(slot) {
        return Comeback::Down { until: DownCause::Service };
    }
    let find_cause = |cause: &WaitCause| match cause {
        WaitCause::Data { .. } => Some(DownCause::Data),
        WaitCause::NoNodeFits { .. } => Some(DownCause::Placement),
        WaitCause::Evidence { .. } | WaitCause::Other(WaitReason::StandbyLossOpen(_)) => {
            Some(DownCause::Proof)
        }
        _ => None,
    };
    // The planner reports a wait for data before the wait for evidence, which would not help.
    let cause = end.list_waits(Subject::Slot(slot.clone())).find_map(find_cause);
    let claims = end.state.slots.get(slot).map_or(&[][..], |record| record.claims.as_slice());
    let Some(claim) = claims.iter().rfind(|claim| end.state.is_claim_active(claim)) else {
        return Comeback::Down { until: cause.unwrap_or(DownCause::Other) };
    };
    match end.granted_at.get(slot) {
        _ if cause == Some(DownCause::Data) => Comeback::Down { until: DownCause::Data },
        _ if viewpoint.has_version_failed(&slot.service, claim.version) => {
            Comeback::Down { until: DownCause::Service }
        }
        Some(at) => restart_on(viewpoint, &claim.node, *at),
        None if end.is_healthy(slot, claim) => Comeback::Stays { node: claim.node.clone() },
        None => Comeback::Down { until: DownCause::Service },
    }
}

fn read_loss(viewpoint: Viewpoint<'_>, end: &Rehearsal, slot: &SlotId, comeback: &Comeback) -> WriteLoss {
    let state = viewpoint.state;
    match (end.other_data.get(slot), comeback) {
        (Some(start), _) => find_loss_of_start(viewpoint, end, slot, start),
        (None, Comeback::Down { until: DownCause::Data }) => find_borderline_loss(viewpoint, end, slot),
        // A cluster that does not record data yet starts an instance on whatever its new node has.
        (None, Comeback::Restarts { node, .. })
            if !state.records_data() && state.find_data_node(slot).is_some_and(|home| home != node) =>
        {
            WriteLoss::Everything
        }
        (None, _) => WriteLoss::Nothing,
    }
}

fn find_loss_of_start(
    viewpoint: Viewpoint<'_>,
    end: &Rehearsal,
    slot: &SlotId,
    start: &OtherDataStart,
) -> WriteLoss {
    let Some(generation) = start.generation else { return WriteLoss::Everything };
    let report = viewpoint.data_report(&start.node);
    let standby = report.and_then(|report| report.find_standby(slot)?.copy.as_ref());
    let standby = standby.filter(|copy| copy.generation == generation);
    if standby.is_some() && viewpoint.state.is_copy_suspect(slot, &start.node) {
        return WriteLoss::Unknown;
    }
    if let Some(loss) = start.standby_loss {
        let is_growing =
            standby.is_some_and(|copy| matches!(copy.lag, CopyLag::Growing(_) | CopyLag::Held(_)));
        return WriteLoss::UpTo { ms: if is_growing { bound_loss(end, slot, loss) } else { loss } };
    }
    let mut displaced = viewpoint.state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
    let left =
        displaced.find(|left| left.home.node == start.node && left.home.marked_generation() == generation);
    // Neither the time of a recovery nor a folder's last write tells when it parted from the current data.
    let is_parting_unknown = match left {
        Some(left) => left.chosen_by.as_deref() == Some(DisplacedData::BY_RECOVERY),
        None => standby.is_none() && viewpoint.state.is_from_lost_log(generation),
    };
    if is_parting_unknown {
        return WriteLoss::Unknown;
    }
    let folders = report.map_or(&[][..], |report| report.folders_of(slot));
    let written_at = find_generation(folders, generation).and_then(|index| folders[index].written_at);
    let complete_until = left.map(|left| left.at).or(standby.map(|copy| copy.taken_at)).or(written_at);
    complete_until.map_or(WriteLoss::Unknown, |at| WriteLoss::Since { at })
}

/// The most that a standby copy may lack if the rehearsal has found this loss.
fn bound_loss(end: &Rehearsal, slot: &SlotId, loss: Millis) -> Millis {
    let settings = &end.state.cluster.settings;
    // A report and a proof each take up to a heartbeat to arrive, and the leader may have to be elected first.
    let delays = Millis(2 * (settings.terms.heartbeat.0 + settings.raft.election_max.0));
    let overrun = end.fence_overruns.get(slot).copied().unwrap_or_default();
    let bound = settings.terms.longest_true_span(loss + delays + overrun);
    // `apply` refuses a takeover beyond the limit.
    find_loss_limit(&end.state, slot).map_or(bound, |limit| bound.min(limit))
}

/// A standby reports its lag rounded up. So a copy that seems to pass the limit by a little may be used after all.
fn find_borderline_loss(viewpoint: Viewpoint<'_>, end: &Rehearsal, slot: &SlotId) -> WriteLoss {
    let state = viewpoint.state;
    let Some(limit) = find_loss_limit(state, slot) else { return WriteLoss::Nothing };
    let every = state.standby_policy(slot).map(|policy| policy.every).unwrap_or_default();
    let home = state.data_home(slot).and_then(|home| state.nodes.get(&home.node));
    let fence_time = home.map(estimate_fence_time).unwrap_or_default();
    let may_be_used = |node: &NodeId| {
        let CopyLag::Growing(reported) = viewpoint.data_report(node)?.find_standby(slot)?.copy.as_ref()?.lag
        else {
            return None;
        };
        let folders = end.observed.deleted_data.get(node)?.state_folders.as_ref()?;
        let at_end = folders.find_standby(slot)?.copy.as_ref()?.lag.span()?;
        let rounding = if reported <= every { every } else { Millis(1_000 + reported.0 / 16) };
        Some(at_end > limit && at_end - rounding - fence_time <= limit)
    };
    if state.standby_nodes(slot).iter().any(|node| may_be_used(node) == Some(true)) {
        WriteLoss::UpTo { ms: limit }
    } else {
        WriteLoss::Nothing
    }
}

fn find_loss_limit(state: &State, slot: &SlotId) -> Option<Millis> {
    state.standby_policy(slot)?.max_loss
}
