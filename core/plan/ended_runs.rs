//! Has the cluster remember how runs ended, from what nodes report: work that is done is not run again, and what fails
//! again and again on one node is tried on another.

use crate::command::{Command, RunVerdict};
use crate::ids::SlotId;
use crate::level::FeatureLevel;
use crate::observation::{ExitKind, InstancePhase, InstanceReport, Observed, RunEnd};
use crate::plan::context::PlanContext;
use crate::plan::placement::{PlacementRequest, choose_node};
use crate::spec::{ServiceSpec, Workload};
use crate::state::{Claim, ServiceRecord, SlotRuns, State};
use crate::units::{Millis, WallMs};

/// So many failures in a row on one node, and another one takes over.
const MAX_FAILURES_ON_NODE: u32 = 5;
/// Ends of one slot that change nothing are written down no more often than this: a service that crashes all the time
/// must not fill the log.
const RECORD_INTERVAL: Millis = Millis(60_000);

/// A run that ended, as its node reports it.
pub(super) struct ReportedEnd {
    /// Which run under the token of its claim, from 0.
    pub run: u32,
    pub end: RunEnd,
    /// When, by the clock of its node.
    at: WallMs,
    /// How long it ran.
    ran: Millis,
}

impl ReportedEnd {
    /// The newest end that this report tells of, if nobody asked for it. A stop that took a kill is told of too.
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
            // It runs again already.
            InstancePhase::Starting | InstancePhase::Running | InstancePhase::Stopping => {
                let run = instance.restarts.checked_sub(1)?;
                let reason = instance.last_exit.clone()?;
                (run, RunEnd::Exited(reason), instance.started_at, instance.last_run_length)
            }
            InstancePhase::Unknown(_) => return None,
        };
        let runs_again = instance.phase.may_run();
        let told = match &end {
            RunEnd::Exited(reason) => match reason.kind {
                ExitKind::Killed => true,
                // Nobody asked for it, and work that does not run again has not ended by it either.
                ExitKind::LeaseExpired => runs_again,
                _ => !reason.was_ended_by_host(),
            },
            RunEnd::StartFailed(_) => true,
        };
        told.then_some(Self { run, end, at, ran })
    }

    /// Did the node end it, and not the program itself?
    fn is_kill(&self) -> bool {
        matches!(&self.end, RunEnd::Exited(reason) if matches!(reason.kind, ExitKind::Killed | ExitKind::LeaseExpired))
    }

    /// Failures in a row on this node, with what is remembered of those before.
    pub fn count_failures(&self, known: Option<&SlotRuns>, claim: &Claim, spec: &ServiceSpec) -> u32 {
        let before = known.filter(|known| known.token == claim.token);
        let earlier = before.map_or(0, |known| known.failures);
        if self.is_kill() {
            return earlier;
        }
        if self.ran >= spec.restart.backoff_max {
            return 1;
        }
        let new = before.map_or(1, |known| self.run.saturating_sub(known.run));
        earlier.saturating_add(new)
    }
}

/// Writes down the ends that are new.
pub(super) fn record_ended_runs(ctx: &mut PlanContext<'_>) {
    if ctx.state.level < FeatureLevel(4) {
        return;
    }
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        for claim in &record.claims {
            if service.is_job() {
                super::job_attempts::record_attempt(ctx, slot, claim);
                continue;
            }
            let Some(instance) = ctx.reported_instance(slot, claim) else { continue };
            if let Some(ended) = ReportedEnd::from_report(instance) {
                record_run(ctx, slot, service, claim, instance, &ended);
            }
        }
    }
}

/// Has a running instance told of an earlier run whose end is still to be written down?
pub(super) fn has_unrecorded_end(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    state.slots.get(slot).into_iter().flat_map(|record| &record.claims).any(|claim| {
        let reported = observed.nodes.get(&claim.node).and_then(|heard| heard.report.slots.get(slot));
        let ended = reported.and_then(|known| ReportedEnd::from_report(known.instance.as_ref()?));
        ended.is_some_and(|ended| is_record_due(state, slot, claim, &ended, RunVerdict::Restarts))
    })
}

/// Has the claim's work ended well for good, in a cluster whose level cannot write that down? It keeps its claim there.
pub(super) fn has_finished_unrecorded(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    if ctx.state.level >= FeatureLevel(4) || claim.stop.is_some() {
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
    // What another claim of the slot did later says more, whichever version it ran: two claims that fail would replace
    // each other's record for ever.
    if newest.is_some_and(|newest| (newest.token, newest.run) > (claim.token, ended.run)) {
        return false;
    }
    match newest.filter(|known| known.version == claim.version && known.token == claim.token) {
        None => true,
        Some(told) if told.run == ended.run => {
            told.verdict == RunVerdict::Restarts && verdict != RunVerdict::Restarts
        }
        Some(known) => {
            let recent = ended.at.0.abs_diff(known.at.0) < RECORD_INTERVAL.0;
            !recent || verdict != RunVerdict::Restarts || ended.is_kill()
        }
    }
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
        false => judge_end(ctx, slot, service, claim, ended, failures),
    };
    let due = is_record_due(ctx.state, slot, claim, ended, verdict);
    if !due || (verdict == RunVerdict::LeavesNode && !ctx.reserve_token(slot)) {
        return;
    }
    ctx.push_command(Command::RecordRunEnd {
        slot: slot.clone(),
        token: claim.token,
        run: ended.run,
        end: ended.end.clone(),
        at: ended.at,
        failures,
        verdict,
        output: instance.last_output().map(str::to_owned).collect(),
    });
    match verdict {
        RunVerdict::Restarts => {}
        RunVerdict::Finished => {
            if claim.version == service.version {
                ctx.finished.insert(slot.clone());
            }
        }
        RunVerdict::LeavesNode => {
            ctx.interrupted.insert(slot.clone());
            let times = if failures > 1 { format!(", {failures} times in a row") } else { String::new() };
            ctx.push_command(Command::StopClaim {
                slot: slot.clone(),
                token: claim.token,
                because: format!("it {} on {}{times}: another node tries it", ended.end, claim.node),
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
    failures: u32,
) -> RunVerdict {
    let restarts = ended.end.should_restart(service.spec_of(claim.version).restart.when);
    // Work that never began is not done. A migration that fails by it starts it where it was.
    let unbegun = !restarts && matches!(ended.end, RunEnd::StartFailed(_));
    if unbegun && ctx.is_moving(slot) {
        return RunVerdict::Restarts;
    }
    let hopeless = !ended.is_kill() && (unbegun || (restarts && failures >= MAX_FAILURES_ON_NODE));
    if hopeless && can_go_elsewhere(ctx, slot, service, claim) {
        RunVerdict::LeavesNode
    } else if restarts {
        RunVerdict::Restarts
    } else {
        RunVerdict::Finished
    }
}

/// Could another node, on which it has not failed lately, take this slot? One that keeps data on its host stays with them.
pub(super) fn can_go_elsewhere(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) -> bool {
    if claim.stop.is_some()
        || claim.version != service.version
        || ctx.is_moving(slot)
        || !ctx.is_wanted(slot)
        || keeps_data_on_host(&service.spec)
    {
        return false;
    }
    let request = PlacementRequest {
        excluded_node: Some(&claim.node),
        ..PlacementRequest::anywhere(slot, &service.spec)
    };
    choose_node(ctx, &request).is_ok_and(|choice| !ctx.is_avoided(slot, &choice.node))
}

/// Would it begin without its data on another node?
fn keeps_data_on_host(spec: &ServiceSpec) -> bool {
    let mounts = match &spec.workload {
        Workload::Container(container) => container.mounts.iter().any(|mount| !mount.read_only),
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => false,
    };
    mounts || spec.state_dir.is_some()
}
