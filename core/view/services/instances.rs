//! Builds the rows of instances: one for each claim, one for each wanted slot without a claim, and one for each
//! instance that still runs without a claim.

use std::sync::Arc;

use quorate_formats::events::describe_placement;
use quorate_formats::report::{write_detail, write_note};
use quorate_model::ids::{InstanceId, NodeId, SlotId};
use quorate_model::observation::{
    Health, InstanceDetail, InstanceNote, InstancePhase, InstanceReport, InstanceUsage, SupplyStage,
};
use quorate_model::spec::{Priority, RestartWhen, ServiceSpec};
use quorate_state::plan_report::{WaitCause, Waiting};
use quorate_state::{Claim, ServiceRecord, SlotRecord, Supply};

use crate::context::ViewContext;
use crate::model::cluster::{Explanation, InstanceState, InstanceView};
use crate::nodes::without_quorum;
use crate::services::ended_runs;
use crate::wording::messages;

pub(crate) fn slot_views(ctx: &ViewContext<'_>, slot: &SlotId, record: &SlotRecord) -> Vec<InstanceView> {
    let Some(service) = ctx.service_of(slot) else { return Vec::new() };
    let waiting = ctx.current_slot_waits(slot);
    let mut rows: Vec<InstanceView> =
        record.claims.iter().map(|claim| claim_view(ctx, slot, claim, service, &waiting)).collect();
    let occupies_slot = |claim: &Claim| service.exclusive || (claim.stop.is_none() && !ctx.is_gone(claim));
    if (ctx.state.is_replica(service, slot) || ctx.state.is_slot_wanted(slot))
        && !record.claims.iter().any(occupies_slot)
    {
        rows.push(match ctx.state.finished_run(slot) {
            Some(run) => ended_runs::finished_row(ctx, slot, run, blank_view(slot, service)),
            None => waiting_slot_view(ctx, slot, record, service, &waiting),
        });
    }
    rows
}

fn claim_view(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
    waiting: &[Waiting],
) -> InstanceView {
    let report = ctx.instance_report(slot, claim);
    let state = instance_state(ctx, slot, claim, report);
    let well = state == InstanceState::Running && report.is_none_or(|report| report.health.is_good());
    let waiting = if well { &[][..] } else { waiting };
    let id = InstanceId { slot: slot.clone(), token: claim.token };
    let row = InstanceView {
        id: Some(id.to_string()),
        node: Some(claim.node.clone()),
        state,
        token: Some(claim.token.to_string()),
        version: claim.version,
        outlives_lease: ctx.state.find_keep_reason(slot, claim).is_some(),
        observed: ctx.is_seen(&claim.node) && !may_proof_be_outdated(ctx, claim),
        waiting: messages::waiting_views(ctx, slot, waiting),
        why: Arc::new(explain_instance(ctx, slot, claim, state, waiting)),
        ..blank_view(slot, service)
    };
    let mut row = match report {
        Some(report) => InstanceView {
            file_update: crate::services::file_updates::find_file_update(ctx.state, service, claim, report),
            ..with_report(row, report)
        },
        None => row,
    };
    let runs = ctx.state.runs.get(slot).filter(|runs| runs.token == claim.token);
    if state != InstanceState::Running && are_failures_outdated(ctx, slot, claim) {
        row.output.clear();
    } else if let Some(runs) = runs.filter(|_| !well && row.output.is_empty()) {
        row.output.clone_from(&runs.output);
    }
    row.finished = runs.filter(|_| ctx.state.finished_run(slot).is_some()).map(ended_runs::finished_view);
    if row.state == InstanceState::Stopped && row.finished.as_ref().is_some_and(|finished| !finished.well) {
        row.state = InstanceState::Failed;
    }
    row
}

/// True if the failures of earlier runs explain nothing: the instance was well when it was last seen, or its node is gone
/// and left no report.
fn are_failures_outdated(ctx: &ViewContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    ctx.state.finished_run(slot).is_none()
        && match ctx.instance_report(slot, claim) {
            Some(report) => matches!(report.phase, InstancePhase::Running) && report.health.is_good(),
            None => ctx.is_gone(claim),
        }
}

/// A fenced node that returns in the same boot, as one in a container does, may rejoin with its claims. A viewer without
/// a quorum would not have heard of that.
fn may_proof_be_outdated(ctx: &ViewContext<'_>, claim: &Claim) -> bool {
    !ctx.can_decide() && ctx.is_proven_off(claim)
}

/// Fills in a row from the guard's report of the instance.
fn with_report(row: InstanceView, report: &InstanceReport) -> InstanceView {
    let exit = match &report.phase {
        InstancePhase::Exited(end) => Some(end),
        InstancePhase::Starting
        | InstancePhase::Running
        | InstancePhase::Stopping
        | InstancePhase::StartFailed(_)
        | InstancePhase::Unknown(_) => report.last_exit.as_ref(),
    };
    InstanceView {
        health: report.health,
        health_detail: report.last_probe().to_owned(),
        pause_reason: report.pause_reason().map(str::to_owned),
        output: report.last_output().map(str::to_owned).collect(),
        pid: report.pid,
        started_at: Some(report.started_at),
        restarts: report.restarts,
        exit: exit.map(ended_runs::exit_view),
        usage: report.usage,
        armed: report.armed,
        unenforced: report.notes.iter().map(|note| write_note(note).into_owned()).collect(),
        ..row
    }
}

fn instance_state(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    report: Option<&InstanceReport>,
) -> InstanceState {
    if without_quorum::has_probably_stopped(ctx, slot, claim) {
        return InstanceState::Stopped;
    }
    if ctx.is_gone(claim) {
        return if ctx.is_proven_off(claim) {
            InstanceState::Stopped
        } else {
            InstanceState::RunningUnconfirmed
        };
    }
    let Some(report) = report else {
        return if claim.stop.is_some() { InstanceState::Stopping } else { InstanceState::Starting };
    };
    if report.phase.may_run() && !ctx.is_guard_answering(&claim.node) {
        return InstanceState::Unknown;
    }
    // A silent node or guard may have restarted the instance after its last report, and before it got the stop.
    let is_exit_final = (ctx.is_seen(&claim.node) && ctx.is_guard_answering(&claim.node))
        || ctx.state.finished_run(slot).is_some();
    match &report.phase {
        InstancePhase::Exited(_) | InstancePhase::StartFailed(_) if claim.stop.is_some() && is_exit_final => {
            InstanceState::Stopped
        }
        InstancePhase::Exited(_) if ctx.state.jobs.contains_key(&report.id.slot.service) => {
            InstanceState::Stopped
        }
        _ if claim.stop.is_some() => InstanceState::Stopping,
        InstancePhase::Starting => InstanceState::Starting,
        InstancePhase::Running => InstanceState::Running,
        InstancePhase::Stopping => InstanceState::Stopping,
        InstancePhase::Exited(_) | InstancePhase::StartFailed(_) => InstanceState::Failed,
        InstancePhase::Unknown(_) => InstanceState::Unknown,
    }
}

fn waiting_slot_view(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    record: &SlotRecord,
    service: &ServiceRecord,
    waiting: &[Waiting],
) -> InstanceView {
    let mut because: Vec<String> = waiting.iter().map(|waiting| waiting.cause.to_string()).collect();
    if because.is_empty() {
        because.push(if ctx.is_leader_report_fresh() {
            "the leader has not scheduled it yet".to_owned()
        } else {
            "this node cannot reach a leader, and only a leader places instances".to_owned()
        });
    }
    let verdict = match crate::nodes::drains::find_pausing_node(ctx, slot) {
        Some(node) if !waiting.is_empty() => {
            format!("{slot} is stopped until {}", crate::nodes::drains::describe_end_of_pause(ctx, node))
        }
        _ if messages::waits_for_data(waiting) => format!("{slot} waits for its data"),
        _ => format!("{slot} waits: {}", because[0]),
    };
    because.extend(ended_runs::describe_failing_nodes(ctx, slot));
    because.extend(describe_ended_claim(record));
    let why = Explanation {
        subject: slot.to_string(),
        verdict,
        because,
        evidence: messages::evidence_checklist(waiting),
        next: messages::next_slot_steps(ctx, slot, waiting),
    };
    InstanceView {
        waiting: messages::waiting_views(ctx, slot, waiting),
        observed: ctx.is_leader_report_fresh(),
        why: Arc::new(why),
        ..blank_view(slot, service)
    }
}

fn blank_view(slot: &SlotId, service: &ServiceRecord) -> InstanceView {
    InstanceView {
        slot: slot.to_string(),
        id: None,
        service: slot.service.clone(),
        priority: service.spec.priority,
        node: None,
        state: InstanceState::Waiting,
        health: Health::Unchecked,
        health_detail: String::new(),
        armed: false,
        outlives_lease: false,
        token: None,
        pid: None,
        started_at: None,
        restarts: 0,
        exit: None,
        output: Vec::new(),
        finished: None,
        usage: InstanceUsage::default(),
        version: service.version,
        waiting: Vec::new(),
        displaced: false,
        unenforced: Vec::new(),
        pause_reason: None,
        file_update: None,
        observed: true,
        why: Arc::new(Explanation {
            subject: slot.to_string(),
            verdict: String::new(),
            because: Vec::new(),
            evidence: Vec::new(),
            next: Vec::new(),
        }),
    }
}

fn describe_ended_claim(record: &SlotRecord) -> Option<String> {
    let ended = record.last_ended.as_ref()?;
    Some(format!(
        "its last instance, token {} on {}, has ended: {}",
        ended.token,
        ended.node,
        ended.evidence.describe()
    ))
}

fn explain_instance(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    state: InstanceState,
    waiting: &[Waiting],
) -> Explanation {
    let node = &claim.node;
    let mut because: Vec<String> = waiting.iter().map(|waiting| waiting.cause.to_string()).collect();
    if state != InstanceState::Running && !are_failures_outdated(ctx, slot, claim) {
        let lines: Vec<&str> =
            ctx.instance_report(slot, claim).into_iter().flat_map(InstanceReport::last_output).collect();
        because.extend(ended_runs::describe_output(&lines));
        because.extend(ended_runs::describe_failures(ctx, slot));
    }
    if state == InstanceState::Running {
        let report = ctx.instance_report(slot, claim);
        let spec = ctx.service_of(slot).map(|service| service.spec_of(claim.version));
        because.extend(spec.zip(report).and_then(|(spec, report)| explain_no_restart(spec, report.health)));
        because.extend(report.and_then(describe_restarts));
    }
    because.extend(ended_runs::describe_advice(ctx, slot, ctx.instance_report(slot, claim)));
    because.extend(ended_runs::describe_failing_nodes(ctx, slot));
    if let Some(stop) = &claim.stop {
        because.push(format!("it was told to stop: {}", stop.because));
        let linger = ctx.service_of(slot).map(|service| ctx.state.linger_time(service, claim.version));
        if let Some(linger) = linger.filter(|linger| {
            linger.0 > 0 && ctx.instance_report(slot, claim).is_some_and(InstanceReport::is_healthy)
        }) {
            because.push(format!(
                "it has left the catalogue, and keeps serving for up to {linger} (stop.linger)"
            ));
        }
    }
    let operation = claim.operation.map(|id| format!(" by operation {id}")).unwrap_or_default();
    let placed = match claim.because.as_str() {
        "" => String::new(),
        because => format!(": {}", describe_placement(because)),
    };
    let report = ctx.instance_report(slot, claim);
    let artifact =
        ctx.service_of(slot).and_then(|service| service.spec_of(claim.version).assets.artifact.as_ref());
    if let Some((name, version)) = artifact.filter(|_| state == InstanceState::Starting && report.is_none()) {
        because.push(format!("{node} first copies and unpacks {name}@{version}; `quorate artifacts {name}@{version}` tells how far it is"));
    }
    let is_seen = state == InstanceState::Running && !ctx.is_silent(node);
    let checked = report.filter(|report| is_seen && report.health == Health::Healthy);
    let checked = checked.filter(|report| !report.last_probe().is_empty());
    because.extend(checked.map(|report| format!("its health check: {}", report.last_probe())));
    because.push(format!("it was placed on {node} with token {}{operation}{placed}", claim.token));
    if ctx.service_of(slot).is_some_and(|it| it.spec_of(claim.version).is_machine()) {
        because.extend(ctx.describe_emulation(node));
    }
    // A container keeps the note that it was created with, also after its volumes have become its state folder.
    let has_data = ctx.state.data_home(slot).is_some();
    let notes = report.into_iter().flat_map(|report| &report.notes);
    let notes = notes.filter(|note| !(has_data && matches!(note, InstanceNote::ImageVolume(_))));
    because.extend(notes.map(|note| match note {
        InstanceNote::Unenforced(what) => format!("not enforced on {node}: {what}"),
        InstanceNote::StateFolder(trouble) => format!("ITS STATE FOLDER ON {node} {trouble}"),
        InstanceNote::OldConfig(_) => format!("{slot} {}", write_note(note)),
        InstanceNote::ImageVolume(_)
        | InstanceNote::Front(_)
        | InstanceNote::ClosedPort(_)
        | InstanceNote::Paused(_)
        | InstanceNote::AddressRemoved(_)
        | InstanceNote::AttachFailed { .. } => write_note(note).into_owned(),
    }));
    let certificates = report.filter(|_| is_seen).and_then(|report| report.certificates.as_deref());
    because.extend(certificates.into_iter().flat_map(crate::network::certificates::describe_report));
    because.extend(ctx.running_move(slot).map(|id| format!("operation {id} moves it")));
    because.extend(ctx.state.slots.get(slot).and_then(describe_ended_claim));
    Explanation {
        subject: InstanceId { slot: slot.clone(), token: claim.token }.to_string(),
        verdict: describe_instance(ctx, slot, claim, state),
        because,
        evidence: messages::evidence_checklist(waiting),
        next: messages::next_slot_steps(ctx, slot, waiting),
    }
}

/// Says why an unhealthy instance keeps running, if its restart policy is the reason.
pub(crate) fn explain_no_restart(spec: &ServiceSpec, health: Health) -> Option<String> {
    let is_kept =
        health == Health::Unhealthy && spec.restart.when == RestartWhen::Never && !spec.health.withdraws;
    is_kept.then(|| {
        format!(
            "it keeps running although it is unhealthy, because restart: never would not start it again; to replace \
             it: quorate restart {}",
            spec.name
        )
    })
}

/// Says how often the instance was restarted in place, and how the previous run ended.
fn describe_restarts(report: &InstanceReport) -> Option<String> {
    let last = report.last_exit.as_ref().filter(|_| report.restarts > 0)?;
    let times = if report.restarts == 1 { "once".to_owned() } else { format!("{} times", report.restarts) };
    Some(format!("it was started again {times}; the run before {last}"))
}

/// Describes an instance's current state or, if its node is silent, its last reported state.
fn describe_instance(ctx: &ViewContext<'_>, slot: &SlotId, claim: &Claim, state: InstanceState) -> String {
    let node = &claim.node;
    if may_proof_be_outdated(ctx, claim) {
        return format!(
            "{slot} has probably stopped on {node}, which was off when this node last had a quorum"
        );
    }
    if !ctx.is_proven_off(claim) && without_quorum::has_probably_stopped(ctx, slot, claim) {
        return format!("{slot} has probably stopped on {node}, because the lease of {node} has ended");
    }
    if !ctx.is_silent(node) || ctx.is_gone(claim) {
        return describe_present_state(ctx, slot, claim, state);
    }
    let heard = ctx.describe_last_heard(node);
    if state != InstanceState::Running {
        return format!("{heard}: {}", describe_present_state(ctx, slot, claim, state));
    }
    let health = match ctx.instance_report(slot, claim).map_or(Health::Unchecked, |report| report.health) {
        Health::Unchecked | Health::Starting => "",
        Health::Healthy => " and was healthy",
        Health::Unhealthy => " and was UNHEALTHY",
    };
    format!("{heard}: {slot} ran on {node}{health}")
}

/// Names the executor of the claim's instance, if it is unavailable. How the last run ended then explains nothing.
fn explain_missing_executor(ctx: &ViewContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    let kind = ctx.service_of(slot)?.spec_of(claim.version).workload.executor_kind();
    let unavailable = ctx.last_report(&claim.node)?.report.explain_unavailable(kind)?;
    Some(format!("{kind} is unavailable there: {}", unavailable.why))
}

/// What the node does before the instance can run, such as `pulls nginx:1.27`.
fn find_start_progress(ctx: &ViewContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    let supplies = ctx.last_report(&claim.node)?.report.supplies.as_ref()?;
    if let Some(report) = ctx.instance_report(slot, claim) {
        return Some(report.last_probe().to_owned()).filter(|progress| !progress.is_empty());
    }
    let key = Supply::Artifact(slot.clone(), ctx.service_of(slot)?.spec_of(claim.version).clone()).key();
    match &supplies.iter().find(|supply| supply.key == key)?.stage {
        SupplyStage::Fetching(progress) => Some(progress.clone()),
        SupplyStage::Ready | SupplyStage::Failed(_) | SupplyStage::Absent => None,
    }
}

fn describe_present_state(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    state: InstanceState,
) -> String {
    let node = &claim.node;
    let executor_trouble =
        (state == InstanceState::Failed).then(|| explain_missing_executor(ctx, slot, claim)).flatten();
    match state {
        InstanceState::Waiting => format!("{slot} waits"),
        InstanceState::Starting if messages::waits_for_data(&ctx.current_slot_waits(slot)) => {
            format!("{slot} waits for its data on {node}")
        }
        InstanceState::Starting
            if ctx
                .current_slot_waits(slot)
                .iter()
                .any(|it| matches!(it.cause, WaitCause::Relation { .. }))
                && ctx.state.find_awaited_step(slot, claim).is_some() =>
        {
            format!("{slot} waits on {node} until a step has prepared its volumes")
        }
        InstanceState::Starting => {
            let is_cell = ctx.state.nodes.get(node).is_some_and(|record| record.facts.is_cell());
            match ctx.instance_report(slot, claim).map(|report| &report.detail) {
                Some(InstanceDetail::Hook(hook)) => format!("{slot} starts on {node}: {hook}"),
                Some(detail) if is_cell && *detail != InstanceDetail::NONE => {
                    format!("{slot} starts on {node}: {}", write_detail(detail))
                }
                _ => match find_start_progress(ctx, slot, claim) {
                    Some(progress) => format!("{slot} starts on {node}: {progress}"),
                    None => format!("{slot} starts on {node}"),
                },
            }
        }
        InstanceState::Running => {
            let report = ctx.instance_report(slot, claim);
            if let Some(why) = report.and_then(InstanceReport::pause_reason) {
                return format!("{slot} is paused on {node}: {why}");
            }
            let detail = report.map(InstanceReport::last_probe).filter(|detail| !detail.is_empty());
            let with_detail =
                |text: &str| detail.map_or(text.to_owned(), |detail| format!("{text}: {detail}"));
            let health = match report.map_or(Health::Unchecked, |report| report.health) {
                // The members of such a service are judged by their role, which the service's explanation describes.
                Health::Unchecked
                    if ctx.service_of(slot).is_some_and(|service| service.spec.has_primary()) =>
                {
                    return format!("{slot} runs on {node}");
                }
                Health::Unchecked => "it has no health check".to_owned(),
                Health::Starting => with_detail("it is still starting"),
                Health::Healthy => "it is healthy".to_owned(),
                Health::Unhealthy => with_detail("it is UNHEALTHY"),
            };
            format!("{slot} runs on {node}; {health}")
        }
        InstanceState::RunningUnconfirmed => {
            let exclusive = ctx.service_of(slot).is_some_and(|service| service.exclusive);
            let waiting = ctx.current_slot_waits(slot);
            let silence = waiting
                .iter()
                .any(|waiting| waiting.left.is_some() && matches!(waiting.cause, WaitCause::Evidence { .. }));
            let expected = waiting.iter().find_map(|it| messages::find_restart_after_wait(ctx, slot, it));
            let follows_fence = expected.is_some_and(|(_, restart)| restart.follows_fence);
            let then = match (exclusive, silence) {
                (_, _) if ctx.quorum_advice.is_some() => "nothing replaces it from here without a quorum",
                (_, _) if messages::waits_for_data(&waiting) => {
                    "it waits for its data, which are on that node"
                }
                (true, _)
                    if !ctx.state.calls_for_fence(slot, claim) && !ctx.state.data.contains_key(slot) =>
                {
                    "it cannot start elsewhere, and keeps running there if that node is only cut off"
                }
                (false, _) if ctx.state.bound_node(slot).is_some() => {
                    "it runs only there, so nothing replaces it"
                }
                (false, _) => "replaced elsewhere meanwhile",
                (true, _) if follows_fence => "free to start elsewhere once that node has been fenced",
                (true, true) => "free to start elsewhere once that node's guard must have stopped it",
                (true, false) => "blocked until fenced or confirmed",
            };
            format!("{slot} is RUNNING-UNCONFIRMED on {node}: {then}")
        }
        InstanceState::Stopping => match ctx.instance_report(slot, claim).map(|report| &report.detail) {
            Some(InstanceDetail::Hook(hook)) => format!("{slot} stops on {node}: {hook}"),
            _ => format!("{slot} stops on {node}"),
        },
        InstanceState::Stopped => {
            format!("{slot} does not run on {node} any more")
        }
        InstanceState::Failed if executor_trouble.is_some() => {
            format!("{slot} is down on {node}, because {}", executor_trouble.unwrap_or_default())
        }
        InstanceState::Failed => match ctx.instance_report(slot, claim).map(|report| &report.phase) {
            Some(InstancePhase::Exited(end)) => format!("{slot} on {node} {end}"),
            Some(InstancePhase::StartFailed(why)) => format!("{slot} could not be started on {node}: {why}"),
            _ => format!("{slot} failed on {node}"),
        },
        InstanceState::Unknown if !ctx.is_guard_answering(node) && claim.critical => {
            format!("the guard of {node} does not answer: {slot} ran there, and probably still does")
        }
        InstanceState::Unknown if !ctx.is_guard_answering(node) => format!(
            "the guard of {node} does not answer: {slot} ran there, and is ended at its deadline unless that answers"
        ),
        InstanceState::Unknown => format!("{node} cannot tell whether {slot} runs"),
    }
}

/// Builds rows for instances that still run on a reachable node without a valid claim. The node is stopping them.
pub(crate) fn unclaimed_views(ctx: &ViewContext<'_>, slot: &SlotId) -> Vec<InstanceView> {
    let claims = ctx.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
    let rows = ctx.tracker.reporters_of(slot).iter().filter_map(|node| {
        let report = ctx.last_report(node)?.report.slots.get(slot)?.instance.as_ref()?;
        let is_stray = report.phase.may_run() && !claims.iter().any(|claim| claim.token == report.id.token);
        // Ignore a stale report: the evidence that ended the claim is more reliable.
        (is_stray && ctx.time_since_heard(node)? <= ctx.lease_span())
            .then(|| unclaimed_view(ctx, node, slot, report))
    });
    rows.collect()
}

fn unclaimed_view(
    ctx: &ViewContext<'_>,
    node: &NodeId,
    slot: &SlotId,
    report: &InstanceReport,
) -> InstanceView {
    let why = Explanation {
        subject: report.id.to_string(),
        verdict: format!("{slot} still runs on {node} with an outdated fencing token; {node} stops it"),
        because: vec![format!("token {} has ended or was never known here", report.id.token)],
        evidence: Vec::new(),
        next: Vec::new(),
    };
    let row = InstanceView {
        slot: slot.to_string(),
        id: Some(report.id.to_string()),
        service: slot.service.clone(),
        priority: ctx.service_of(slot).map_or(Priority::Normal, |service| service.spec.priority),
        node: Some(node.clone()),
        state: InstanceState::Stopping,
        health: report.health,
        health_detail: String::new(),
        armed: false,
        outlives_lease: false,
        token: Some(report.id.token.to_string()),
        pid: report.pid,
        started_at: None,
        restarts: 0,
        exit: None,
        output: Vec::new(),
        finished: None,
        usage: report.usage,
        version: ctx.service_of(slot).map_or_else(Default::default, |service| service.version),
        waiting: Vec::new(),
        displaced: false,
        unenforced: Vec::new(),
        pause_reason: None,
        file_update: None,
        observed: ctx.is_seen(node),
        why: Arc::new(why),
    };
    with_report(row, report)
}

/// True if the instance is running and healthy according to a recent report.
pub(crate) fn is_healthy(instance: &InstanceView) -> bool {
    instance.observed && instance.state == InstanceState::Running && instance.health.is_good()
}

/// True if the instance is healthy, or has finished its work successfully.
pub(crate) fn is_in_order(instance: &InstanceView) -> bool {
    is_healthy(instance) || instance.finished.as_ref().is_some_and(|finished| finished.well)
}
