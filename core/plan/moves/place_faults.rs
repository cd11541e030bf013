//! Finds the instances that may be failing because of the node they are on, and says how long that is tolerated.
//!
//! Hosts seldom die. More often one thing on them breaks, and the node still holds its lease. `fault_moves` treats all such
//! causes alike.

use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, Health, InstancePhase, InstanceReport, RunEnd, Unavailable};
use quorate_model::spec::{ExecutorKind, MoveAfter, ServiceSpec};
use quorate_model::units::{BootMs, Millis};
use quorate_state::plan_report::NodeUnfitness;
use quorate_state::{Claim, ServiceRecord};

use crate::addresses::holders::explain_unfit_network;
use crate::context::PlanContext;
use crate::jobs::ended_runs::ReportedEnd;
use crate::moves::host_network::{has_better_network_elsewhere, is_start_excused};
use crate::releases::silent_engines::stays_for_engine;

/// After a failed health check, the restart gets this long to become healthy, unless the file names a start period.
const RESTART_PATIENCE: Millis = Millis(10_000);

/// What is wrong with an instance on its node.
pub(crate) enum FaultCause<'a> {
    /// Its address is of no use there, for this reason.
    Link(NodeUnfitness),
    Executor(ExecutorKind, &'a Unavailable),
    Disk(&'a DiskTrouble),
    /// Its runs end, do not start, or fail their health check.
    FailedRuns(FailedRuns),
}

pub(crate) struct FailedRuns {
    pub last: ReportedEnd,
    /// The failures in a row on this node.
    pub count: u32,
    /// True if the instance has just worked here for a long time, so that its earlier failures elsewhere say nothing about this one.
    pub has_worked: bool,
}

/// When a fault makes the instance move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveTime {
    /// After this time, which is zero if the move is due.
    After(Millis),
    Never,
}

pub(crate) const DUE: MoveTime = MoveTime::After(Millis(0));

pub(crate) struct PlaceFault<'a> {
    pub cause: FaultCause<'a>,
    pub time: MoveTime,
}

impl FaultCause<'_> {
    pub fn describe(&self, node: &NodeId) -> String {
        match self {
            Self::Link(why) => format!("its address does not work on {node}: {why}"),
            Self::Executor(kind, unavailable) => {
                format!("{kind} is unavailable on {node}: {}", unavailable.why)
            }
            Self::Disk(trouble) => trouble.describe(node),
            Self::FailedRuns(FailedRuns { last, count: ..=1, .. }) => format!("it {} on {node}", last.end),
            Self::FailedRuns(FailedRuns { last, count, .. }) => {
                format!("it {} on {node}, {count} times in a row", last.end)
            }
        }
    }
}

/// The fault of a claim's instance, if it has one. A fault of the host comes first, because it explains failed runs.
pub(crate) fn find_fault<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) -> Option<PlaceFault<'a>> {
    let spec = service.spec_of(claim.version);
    let move_after = service.spec.restart.move_after;
    if let Some(fault) = find_link_fault(ctx, spec, move_after, &claim.node) {
        return Some(fault);
    }
    let instance = ctx.reported_instance(slot, claim);
    if instance.is_some_and(InstanceReport::is_healthy) {
        return None;
    }
    let is_on_its_way = instance.is_some_and(|it| {
        matches!(it.phase, InstancePhase::Starting | InstancePhase::Running) && it.health != Health::Unhealthy
    });
    // A program that runs needs no engine, but a start that has no process yet waits for it.
    let needs_engine =
        !is_on_its_way || instance.is_some_and(|it| it.phase == InstancePhase::Starting && it.pid.is_none());
    if needs_engine && let Some(fault) = find_executor_fault(ctx, spec, move_after, &claim.node) {
        return (!stays_for_engine(ctx, slot, claim, spec)).then_some(fault);
    }
    let instance = instance?;
    let has_failed =
        !matches!(instance.phase, InstancePhase::Unknown(_)) && (!is_on_its_way || instance.restarts > 0);
    let is_needed = |trouble: &&DiskTrouble| {
        trouble.is_unwritable()
            || (trouble.condition == DiskCondition::NoStateDisk && spec.state.dir.is_some())
    };
    if let Some(trouble) = ctx.observed.disks.get(&claim.node).filter(|it| has_failed && is_needed(it)) {
        // The node has already waited before it reported its disk.
        let time = if move_after == Some(MoveAfter::NEVER) { MoveTime::Never } else { DUE };
        return Some(PlaceFault { cause: FaultCause::Disk(trouble), time });
    }
    find_failed_runs(ctx, slot, service, claim, instance)
}

/// The fault that keeps a slot without an instance from starting on this node.
pub(crate) fn find_outage<'a>(
    ctx: &PlanContext<'a>,
    spec: &ServiceSpec,
    node: &NodeId,
) -> Option<PlaceFault<'a>> {
    let move_after = spec.restart.move_after;
    find_link_fault(ctx, spec, move_after, node).or_else(|| find_executor_fault(ctx, spec, move_after, node))
}

pub(crate) fn find_link_fault<'a>(
    ctx: &PlanContext<'a>,
    spec: &ServiceSpec,
    move_after: Option<MoveAfter>,
    node: &NodeId,
) -> Option<PlaceFault<'a>> {
    let why = spec.holds_addresses().then(|| explain_unfit_network(ctx, spec, node))??;
    let since = ctx.observed.outages.network_failed_at(node, spec.held_addresses());
    Some(PlaceFault { cause: FaultCause::Link(why), time: time_outage(ctx, move_after, node, since) })
}

fn find_executor_fault<'a>(
    ctx: &PlanContext<'a>,
    spec: &ServiceSpec,
    move_after: Option<MoveAfter>,
    node: &NodeId,
) -> Option<PlaceFault<'a>> {
    let kind = spec.workload.executor_kind();
    let unavailable = ctx.last_contact(node)?.report.explain_unavailable(kind)?;
    let time = time_outage(ctx, move_after, node, ctx.observed.outages.executor_failed_at(node, kind));
    Some(PlaceFault { cause: FaultCause::Executor(kind, unavailable), time })
}

/// An outage counts at the earliest from this leader's election and from the node's return. After a boot, an engine or a
/// link often comes up later than the node.
fn time_outage(
    ctx: &PlanContext<'_>,
    move_after: Option<MoveAfter>,
    node: &NodeId,
    seen: Option<BootMs>,
) -> MoveTime {
    let since = [seen, ctx.observed.raft.leading_since, ctx.observed.known_since.get(node).copied()];
    let lasted = ctx.observed.now.duration_since(since.into_iter().flatten().max().unwrap_or_default());
    move_after
        .unwrap_or(MoveAfter::DEFAULT)
        .patience()
        .map_or(MoveTime::Never, |it| MoveTime::After(it - lasted))
}

fn find_failed_runs<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
    instance: &InstanceReport,
) -> Option<PlaceFault<'a>> {
    // Without a record of the nodes that were tried, the moves would never end.
    if ctx.state.level < FeatureLevel::V0_2 || claim.version != service.version {
        return None;
    }
    let spec = &*service.spec;
    // The end of the previous run says nothing about a run that is past its start. Such a run counts as starting again
    // while a restarted node probes it.
    let is_past_start = instance.phase == InstancePhase::Running
        && (instance.health == Health::Unhealthy || instance.phase_age > spec.max_start_time());
    let last = match is_past_start {
        true => ReportedEnd::from_failed_check(instance, spec)?,
        false => ReportedEnd::from_report(instance)?,
    };
    if last.is_kill() || !last.end.should_restart(spec.restart.when) {
        return None;
    }
    // Failures before a change say nothing about the node. The first run after it gets its chance.
    let is_first_after_change = instance.phase.may_run()
        && !is_past_start
        && service
            .changed_in_place_at()
            .is_some_and(|at| (at..at + RESTART_PATIENCE).contains(&instance.started_at));
    if is_first_after_change || (service.has_changed_since(instance) && !last.was_long(spec)) {
        return None;
    }
    let count = last.count_failures(ctx.state.current_runs(slot), claim, spec);
    let move_after = spec.restart.move_after;
    let has_worked = last.was_long(spec);
    // Either a restart has not helped, or none can. With a short start period, one fails before its patience is over.
    let is_restart_futile = (count > 1 && is_failed_check(&last))
        || (is_start_excused(ctx, spec, &claim.node, &last.end)
            && has_better_network_elsewhere(ctx, spec, &claim.node));
    let time = if count >= move_after.and_then(MoveAfter::failures).or(MoveAfter::DEFAULT.failures())? {
        if move_after == Some(MoveAfter::NEVER) { MoveTime::Never } else { DUE }
    } else if move_after.is_none() && is_restart_futile {
        DUE
    } else {
        MoveTime::After(time_restart(spec, instance, &last).filter(|_| move_after.is_none())?)
    };
    Some(PlaceFault { cause: FaultCause::FailedRuns(FailedRuns { last, count, has_worked }), time })
}

fn is_failed_check(last: &ReportedEnd) -> bool {
    matches!(&last.end, RunEnd::Exited(reason) if reason.kind == ExitKind::Unhealthy)
}

/// The time that is left for a restart after a failed health check to pass that check. Waiting for more failures would take
/// a whole start period for each.
fn time_restart(spec: &ServiceSpec, instance: &InstanceReport, last: &ReportedEnd) -> Option<Millis> {
    let is_restart = is_failed_check(last)
        && instance.phase == InstancePhase::Running
        && instance.health == Health::Starting;
    let named = spec.health.check.as_ref().and_then(|check| check.start_period);
    // The check may already pass while the instance waits for its minimum uptime.
    let uptime = spec.health.min_uptime.map_or(Millis(0), |it| it + MoveAfter::FAILURE_PERIOD);
    let patience = named.unwrap_or_default().max(RESTART_PATIENCE).max(uptime) + spec.hooks.max_time_before();
    is_restart.then(|| patience - instance.phase_age)
}
