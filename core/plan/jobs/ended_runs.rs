//! Records in State how runs ended, based on node reports. This keeps finished work from running again, and lets
//! `fault_moves` count the failures of an instance.

use quorate_formats::events::TRIED_ELSEWHERE;
use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    ExitKind, ExitReason, Health, InstancePhase, InstanceReport, Observed, RunEnd,
};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, RunVerdict};
use quorate_state::{Claim, Operation, OperationKind, ServiceRecord, SlotRuns, State};

use crate::context::PlanContext;
use crate::moves::move_obstacles::{PlacedInstance, can_go_elsewhere};

/// Minimum interval between records of a slot's ends that affect no decision, so that a crash loop cannot fill the log.
const RECORD_INTERVAL: Millis = Millis(60_000);

/// A run that ended, as its node reports it.
pub(crate) struct ReportedEnd {
    /// The number of the run under its claim's token, starting at 0.
    pub run: u32,
    pub end: RunEnd,
    /// When the run ended, by its node's clock.
    at: WallMs,
    /// How long the run lasted.
    ran: Millis,
}

impl ReportedEnd {
    /// The newest unrequested end in the report. A requested stop also counts if the instance had to be killed.
    pub fn from_report(instance: &InstanceReport) -> Option<Self> {
        let after = |ran: Millis| WallMs(instance.started_at.0.saturating_add(ran.0));
        let (run, end, at, ran) = match &instance.phase {
            InstancePhase::Exited(reason) => {
                let ran = instance.last_run_length;
                (instance.restarts, RunEnd::Exited(reason.clone()), after(ran), ran)
            }
            InstancePhase::StartFailed(why) => {
                (instance.restarts, RunEnd::StartFailed(why.clone()), instance.started_at, Millis(0))
            }
            // The instance has already restarted, so use its previous run.
            InstancePhase::Starting | InstancePhase::Running | InstancePhase::Stopping => {
                let run = instance.restarts.checked_sub(1)?;
                let reason = instance.last_exit.clone()?;
                (run, RunEnd::Exited(reason), instance.started_at, instance.last_run_length)
            }
            InstancePhase::Unknown(_) => return None,
        };
        let runs_again = instance.phase.may_run();
        let should_record = match &end {
            RunEnd::Exited(reason) => match reason.kind {
                ExitKind::Killed => true,
                // An expired lease is an unrequested end, but it must not mark the work as finished. So it counts only
                // once the instance runs again.
                ExitKind::LeaseExpired => runs_again,
                _ => !reason.was_ended_by_host(),
            },
            RunEnd::StartFailed(_) => true,
        };
        should_record.then_some(Self { run, end, at, ran })
    }

    /// The end of a run that still goes on, but that its node is about to replace because it fails its health check.
    pub fn from_failed_check(instance: &InstanceReport, spec: &ServiceSpec) -> Option<Self> {
        let fails = instance.phase == InstancePhase::Running && instance.health == Health::Unhealthy;
        (fails && !spec.health.withdraws && !instance.is_paused()).then(|| Self {
            run: instance.restarts,
            end: RunEnd::Exited(ExitReason { kind: ExitKind::Unhealthy, code: None, signal: None }),
            at: instance.started_at + instance.phase_age,
            ran: instance.phase_age,
        })
    }

    /// The longest that a run can have lasted without ever passing its health check, if that check ended it.
    fn max_time_unready(&self, spec: &ServiceSpec) -> Millis {
        match &self.end {
            RunEnd::Exited(reason) if reason.kind == ExitKind::Unhealthy => {
                spec.max_start_time() + spec.stop.grace
            }
            RunEnd::Exited(_) | RunEnd::StartFailed(_) => Millis(0),
        }
    }

    /// True if the run worked for so long that its end begins a new series of failures.
    pub fn was_long(&self, spec: &ServiceSpec) -> bool {
        self.ran >= spec.restart.backoff_max + self.max_time_unready(spec)
    }

    /// True if the node killed the run, as opposed to the program exiting by itself.
    pub fn is_kill(&self) -> bool {
        matches!(&self.end, RunEnd::Exited(reason) if matches!(reason.kind, ExitKind::Killed | ExitKind::LeaseExpired))
    }

    /// The number of consecutive failures on this node, including those already recorded.
    pub fn count_failures(&self, known: Option<&SlotRuns>, claim: &Claim, spec: &ServiceSpec) -> u32 {
        let before = known.filter(|known| known.token == claim.token);
        let earlier = before.map_or(0, |known| known.failures);
        if self.is_kill() {
            return earlier;
        }
        if self.was_long(spec) {
            return 1;
        }
        let new = before.map_or(1, |known| self.run.saturating_sub(known.run));
        earlier.saturating_add(new)
    }
}

/// Records the run ends that State does not have yet.
pub(crate) fn record_ended_runs(ctx: &mut PlanContext<'_>) {
    if ctx.state.level < FeatureLevel::V0_2 {
        return;
    }
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        for claim in &record.claims {
            if service.is_job() {
                crate::jobs::attempts::record_attempt(ctx, slot, claim);
                continue;
            }
            let Some(instance) = ctx.reported_instance(slot, claim) else { continue };
            if let Some(ended) = ReportedEnd::from_report(instance) {
                record_run(ctx, slot, service, claim, instance, &ended);
            }
        }
    }
}

/// True if an instance of the slot reports an ended run that is due to be recorded.
pub(crate) fn has_unrecorded_end(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    state.slots.get(slot).into_iter().flat_map(|record| &record.claims).any(|claim| {
        let reported = observed.nodes.get(&claim.node).and_then(|received| received.report.slots.get(slot));
        let ended = reported.and_then(|report| ReportedEnd::from_report(report.instance.as_ref()?));
        // Such an end becomes due when the migration ends, which changes nothing else about the slot.
        let is_leaving =
            |runs: &SlotRuns| runs.token == claim.token && runs.verdict == RunVerdict::LeavesNode;
        ended.is_some_and(|ended| {
            is_record_due(state, slot, claim, &ended, RunVerdict::Restarts)
                || state.runs.get(slot).is_some_and(is_leaving)
        })
    })
}

/// True if the claim's work has completed and will not restart, but the cluster's feature level is too low to record
/// that. Such an instance keeps its claim.
pub(crate) fn has_finished_unrecorded(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    if ctx.state.level >= FeatureLevel::V0_2 || claim.stop.is_some() {
        return false;
    }
    let phase = ctx.reported_instance(slot, claim).map(|instance| &instance.phase);
    let (Some(service), Some(InstancePhase::Exited(reason))) = (ctx.service_record(&slot.service), phase)
    else {
        return false;
    };
    reason.kind == ExitKind::Completed && !reason.should_restart(service.spec_of(claim.version).restart.when)
}

fn is_record_due(
    state: &State,
    slot: &SlotId,
    claim: &Claim,
    ended: &ReportedEnd,
    verdict: RunVerdict,
) -> bool {
    let newest = state.runs.get(slot);
    // A later record from another claim of the slot wins, whichever version it ran. Otherwise two failing claims would
    // overwrite each other's record forever.
    if newest.is_some_and(|newest| (newest.token, newest.run) > (claim.token, ended.run))
        || state.is_run_taken_back(slot, claim)
    {
        return false;
    }
    match newest.filter(|known| known.version == claim.version && known.token == claim.token) {
        None => true,
        // Any other verdict would strike the node from those that the slot avoids.
        Some(known) if known.verdict == RunVerdict::LeavesNode && is_on_its_way_out(state, slot, claim) => {
            verdict == RunVerdict::Finished
        }
        Some(recorded) if recorded.run == ended.run => {
            recorded.verdict == RunVerdict::Restarts && verdict != RunVerdict::Restarts
        }
        Some(known) => {
            let recent = ended.at.0.abs_diff(known.at.0) < RECORD_INTERVAL.0;
            !recent || verdict != RunVerdict::Restarts || ended.is_kill()
        }
    }
}

/// True if the claim is told to stop, or a migration is taking it or the service that it runs with away.
fn is_on_its_way_out(state: &State, slot: &SlotId, claim: &Claim) -> bool {
    let is_its_move = |operation: &Operation| match &operation.kind {
        OperationKind::Migration(migration)
            if operation.ended.is_none() && migration.source == claim.node =>
        {
            let mut carriers = std::iter::successors(Some(&slot.service), |name| state.find_carrier(name));
            carriers.any(|name| *name == migration.slot.service)
        }
        _ => false,
    };
    claim.stop.is_some()
        || state.find_broken_relation(slot, claim).is_some()
        || state.operations.values().any(is_its_move)
}

pub(crate) fn push_run_end(
    ctx: &mut PlanContext<'_>,
    PlacedInstance { slot, claim, .. }: PlacedInstance<'_>,
    ended: &ReportedEnd,
    failures: u32,
    verdict: RunVerdict,
) {
    let output = ctx.reported_instance(slot, claim).into_iter().flat_map(InstanceReport::last_output);
    ctx.push_command(Command::RecordRunEnd {
        slot: slot.clone(),
        token: claim.token,
        run: ended.run,
        end: ended.end.clone(),
        at: ended.at,
        failures,
        verdict,
        output: output.map(str::to_owned).collect(),
    });
}

fn record_run(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
    instance: &InstanceReport,
    ended: &ReportedEnd,
) {
    let known = ctx.state.runs.get(slot).filter(|known| known.version == claim.version);
    let failures = ended.count_failures(known, claim, service.spec_of(claim.version));
    let verdict = match instance.phase.may_run() {
        true => RunVerdict::Restarts,
        false => judge_end(ctx, slot, service, claim, ended),
    };
    let due = is_record_due(ctx.state, slot, claim, ended, verdict);
    if !due || (verdict == RunVerdict::LeavesNode && !ctx.reserve_token(slot)) {
        return;
    }
    push_run_end(ctx, PlacedInstance { slot, service, claim }, ended, failures, verdict);
    match verdict {
        RunVerdict::Restarts => {}
        RunVerdict::Finished => {
            if claim.version == service.version {
                ctx.finished.insert(slot.clone());
            }
        }
        RunVerdict::LeavesNode => {
            ctx.interrupted.insert(slot.clone());
            ctx.push_command(Command::StopClaim {
                slot: slot.clone(),
                token: claim.token,
                because: format!("it {} on {}{TRIED_ELSEWHERE}", ended.end, claim.node),
                operation: None,
            });
        }
    }
}

fn judge_end(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
    ended: &ReportedEnd,
) -> RunVerdict {
    let restarts = ended.end.should_restart(service.spec_of(claim.version).restart.when);
    // Work that never started is not finished. If the failed start belongs to a migration, the rollback starts the
    // instance on the source again.
    let never_started = !restarts && matches!(ended.end, RunEnd::StartFailed(_));
    if never_started && ctx.is_moving(slot) {
        return RunVerdict::Restarts;
    }
    if never_started && can_go_elsewhere(ctx, PlacedInstance { slot, service, claim }) {
        RunVerdict::LeavesNode
    } else if restarts {
        RunVerdict::Restarts
    } else {
        RunVerdict::Finished
    }
}
