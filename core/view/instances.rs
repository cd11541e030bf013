//! Instances as rows: one for each claim, one for each wanted slot without a claim, and one for whatever still runs
//! without a claim.

use std::sync::Arc;

use super::ended_runs;
use super::model::{ExitView, Explanation, InstanceState, InstanceView};
use crate::event::describe_placement;
use crate::ids::{InstanceId, NodeId, SlotId};
use crate::observation::{
    ExitReason, Health, InstancePhase, InstanceReport, InstanceUsage, STATE_FOLDER_NOTE,
};
use crate::plan_report::{WaitCause, Waiting};
use crate::spec::Priority;
use crate::state::{Claim, ServiceRecord, SlotRecord};
use crate::view::context::ViewContext;
use crate::view::messages;

/// All rows of one slot.
pub(super) fn slot_views(sight: &ViewContext<'_>, slot: &SlotId, record: &SlotRecord) -> Vec<InstanceView> {
    let Some(service) = sight.service_of(slot) else { return Vec::new() };
    let waiting = sight.current_slot_waits(slot);
    let mut rows: Vec<InstanceView> =
        record.claims.iter().map(|claim| claim_view(sight, slot, claim, service, &waiting)).collect();
    let stands = |claim: &Claim| service.exclusive || (claim.stop.is_none() && !sight.is_gone(claim));
    if (slot.ordinal < service.wanted_count() || sight.state.is_slot_wanted(slot))
        && !record.claims.iter().any(stands)
    {
        rows.push(match sight.state.finished_run(slot) {
            Some(run) => ended_runs::finished_row(sight, slot, run, blank_view(slot, service)),
            None => waiting_slot_view(sight, slot, record, service, &waiting),
        });
    }
    rows
}

fn claim_view(
    sight: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
    waiting: &[Waiting],
) -> InstanceView {
    let report = sight.instance_report(slot, claim);
    let state = instance_state(sight, claim, report);
    let well = state == InstanceState::Running && report.is_none_or(|report| report.health.is_good());
    let waiting = if well { &[][..] } else { waiting };
    let id = InstanceId { slot: slot.clone(), token: claim.token };
    let row = InstanceView {
        id: Some(id.to_string()),
        node: Some(claim.node.clone()),
        state,
        token: Some(claim.token.to_string()),
        version: claim.version,
        observed: sight.is_seen(&claim.node),
        waiting: messages::waiting_views(waiting),
        why: Arc::new(explain_instance(sight, slot, claim, state, waiting)),
        ..blank_view(slot, service)
    };
    let mut row = match report {
        Some(report) => with_report(row, report),
        None => row,
    };
    let runs = sight.state.runs.get(slot).filter(|runs| runs.token == claim.token);
    if let Some(runs) = runs.filter(|_| !well && row.output.is_empty()) {
        row.output.clone_from(&runs.output);
    }
    row.finished = runs.filter(|_| sight.state.finished_run(slot).is_some()).map(ended_runs::finished_view);
    if row.state == InstanceState::Stopped && row.finished.as_ref().is_some_and(|finished| !finished.well) {
        row.state = InstanceState::Failed;
    }
    row
}

/// What its guard says of it.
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
        output: report.last_output().map(str::to_owned).collect(),
        pid: report.pid,
        started_at: Some(report.started_at),
        restarts: report.restarts,
        exit: exit.map(exit_view),
        usage: report.usage,
        armed: report.armed,
        unenforced: report.unenforced.clone(),
        ..row
    }
}

pub(super) fn exit_view(end: &ExitReason) -> ExitView {
    use crate::observation::ExitKind;
    let kind = match end.kind {
        ExitKind::Completed => "completed",
        ExitKind::Failed => "failed",
        ExitKind::Signaled => "signaled",
        ExitKind::Stopped => "stopped",
        ExitKind::Killed => "killed",
        ExitKind::OutOfMemory => "out_of_memory",
        ExitKind::LeaseExpired => "lease_expired",
        ExitKind::Unhealthy => "unhealthy",
        ExitKind::Lost => "lost",
        ExitKind::Moved => "moved",
    };
    ExitView {
        kind: kind.to_owned(),
        code: end.code,
        signal: end.signal,
        oom: end.kind == ExitKind::OutOfMemory,
    }
}

fn instance_state(sight: &ViewContext<'_>, claim: &Claim, report: Option<&InstanceReport>) -> InstanceState {
    if sight.is_gone(claim) {
        return if sight.is_proven_off(claim) {
            InstanceState::Stopped
        } else {
            InstanceState::RunningUnconfirmed
        };
    }
    let Some(report) = report else {
        return if claim.stop.is_some() { InstanceState::Stopping } else { InstanceState::Starting };
    };
    if report.phase.may_run() && !sight.is_guard_answering(&claim.node) {
        return InstanceState::Unknown;
    }
    match &report.phase {
        InstancePhase::Exited(_) | InstancePhase::StartFailed(_) if claim.stop.is_some() => {
            InstanceState::Stopped
        }
        InstancePhase::Exited(_) if sight.state.jobs.contains_key(&report.id.slot.service) => {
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
    sight: &ViewContext<'_>,
    slot: &SlotId,
    record: &SlotRecord,
    service: &ServiceRecord,
    waiting: &[Waiting],
) -> InstanceView {
    let mut because: Vec<String> =
        waiting.iter().map(|waiting| messages::describe_cause(&waiting.cause)).collect();
    if because.is_empty() {
        because.push(if sight.is_leader_report_fresh() {
            "the leader has not looked at it yet".to_owned()
        } else {
            "no leader is heard here, and only a leader grants".to_owned()
        });
    }
    let verdict = match super::drains::find_pausing_node(sight, slot) {
        Some(node) if !waiting.is_empty() => format!("{slot} is stopped until {node} is uncordoned"),
        _ if messages::waits_for_data(waiting) => format!("{slot} waits for its data"),
        _ => format!("{slot} waits: {}", because[0]),
    };
    because.extend(ended_runs::describe_failing_nodes(sight, slot));
    because.extend(describe_ended_claim(record));
    let why = Explanation {
        subject: slot.to_string(),
        verdict,
        because,
        evidence: messages::evidence_checklist(waiting),
        next: messages::next_steps(sight, waiting),
    };
    InstanceView {
        waiting: messages::waiting_views(waiting),
        observed: sight.is_leader_report_fresh(),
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
    sight: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    state: InstanceState,
    waiting: &[Waiting],
) -> Explanation {
    let node = &claim.node;
    let mut because: Vec<String> =
        waiting.iter().map(|waiting| messages::describe_cause(&waiting.cause)).collect();
    if state != InstanceState::Running {
        let lines: Vec<&str> =
            sight.instance_report(slot, claim).into_iter().flat_map(InstanceReport::last_output).collect();
        because.extend(ended_runs::describe_output(&lines));
        because.extend(ended_runs::describe_failures(sight, slot));
    }
    if state == InstanceState::Running {
        because.extend(sight.instance_report(slot, claim).and_then(describe_restarts));
    }
    because.extend(ended_runs::describe_advice(sight, slot, sight.instance_report(slot, claim)));
    because.extend(ended_runs::describe_failing_nodes(sight, slot));
    if let Some(stop) = &claim.stop {
        because.push(format!("it was told to stop: {}", stop.because));
        let linger = sight.service_of(slot).map(|service| service.linger_time(claim.version));
        if let Some(linger) = linger.filter(|linger| {
            linger.0 > 0 && sight.instance_report(slot, claim).is_some_and(InstanceReport::is_healthy)
        }) {
            because.push(format!("it has left the catalogue, and serves on for {linger} (stop.linger)"));
        }
    }
    let operation = claim.operation.map(|id| format!(" by operation {id}")).unwrap_or_default();
    let placed = match claim.because.as_str() {
        "" => String::new(),
        because => format!(": {}", describe_placement(because)),
    };
    let report = sight.instance_report(slot, claim);
    let artifact =
        sight.service_of(slot).and_then(|service| service.spec_of(claim.version).assets.artifact.as_ref());
    if let Some((name, version)) = artifact.filter(|_| state == InstanceState::Starting && report.is_none()) {
        because.push(format!("{node} first copies and unpacks {name}@{version}; `quorate artifacts {name}@{version}` tells how far it is"));
    }
    let is_seen = state == InstanceState::Running && !sight.is_silent(node);
    let checked = report.filter(|report| is_seen && report.health == Health::Healthy);
    let checked = checked.filter(|report| !report.last_probe().is_empty());
    because.extend(checked.map(|report| format!("its health check: {}", report.last_probe())));
    because.push(format!("it was placed on {node} with token {}{operation}{placed}", claim.token));
    let unenforced = report.map_or(&[][..], |report| &report.unenforced);
    because.extend(unenforced.iter().map(|what| match what.strip_prefix(STATE_FOLDER_NOTE) {
        Some(trouble) => format!("ITS STATE FOLDER ON {node} {trouble}"),
        None => format!("not enforced on {node}: {what}"),
    }));
    because.extend(sight.running_move(slot).map(|id| format!("operation {id} moves it")));
    because.extend(sight.state.slots.get(slot).and_then(describe_ended_claim));
    Explanation {
        subject: InstanceId { slot: slot.clone(), token: claim.token }.to_string(),
        verdict: describe_instance(sight, slot, claim, state),
        because,
        evidence: messages::evidence_checklist(waiting),
        next: messages::next_steps(sight, waiting),
    }
}

/// That it was started again in place, and why the last time.
fn describe_restarts(report: &InstanceReport) -> Option<String> {
    let last = report.last_exit.as_ref().filter(|_| report.restarts > 0)?;
    let times = if report.restarts == 1 { "once".to_owned() } else { format!("{} times", report.restarts) };
    Some(format!("it was started again {times}; the run before {last}"))
}

/// What is known now, or what was last heard where its node is silent.
fn describe_instance(sight: &ViewContext<'_>, slot: &SlotId, claim: &Claim, state: InstanceState) -> String {
    let node = &claim.node;
    if !sight.is_silent(node) || sight.is_gone(claim) {
        return describe_present_state(sight, slot, claim, state);
    }
    let heard = sight.describe_last_heard(node);
    if state != InstanceState::Running {
        return format!("{heard}: {}", describe_present_state(sight, slot, claim, state));
    }
    let health = match sight.instance_report(slot, claim).map_or(Health::Unchecked, |report| report.health) {
        Health::Unchecked | Health::Starting => "",
        Health::Healthy => " and was healthy",
        Health::Unhealthy => " and was UNHEALTHY",
    };
    format!("{heard}: {slot} ran on {node}{health}")
}

fn describe_present_state(
    sight: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    state: InstanceState,
) -> String {
    let node = &claim.node;
    match state {
        InstanceState::Waiting => format!("{slot} waits"),
        InstanceState::Starting if messages::waits_for_data(&sight.current_slot_waits(slot)) => {
            format!("{slot} waits for its data on {node}")
        }
        InstanceState::Starting => {
            let is_cell = sight.state.nodes.get(node).is_some_and(|record| record.facts.is_cell());
            let said =
                sight.instance_report(slot, claim).filter(|it| is_cell && !it.health_detail.is_empty());
            format!(
                "{slot} starts on {node}{}",
                said.map(|it| format!(": {}", it.health_detail)).unwrap_or_default()
            )
        }
        InstanceState::Running => {
            let report = sight.instance_report(slot, claim);
            let said = report.map(InstanceReport::last_probe).filter(|said| !said.is_empty());
            let with_detail = |text: &str| said.map_or(text.to_owned(), |said| format!("{text}: {said}"));
            let health = match report.map_or(Health::Unchecked, |report| report.health) {
                Health::Unchecked => "it has no health check".to_owned(),
                Health::Starting => with_detail("it is still starting"),
                Health::Healthy => "it is healthy".to_owned(),
                Health::Unhealthy => with_detail("it is UNHEALTHY"),
            };
            format!("{slot} runs on {node}; {health}")
        }
        InstanceState::RunningUnconfirmed => {
            let exclusive = sight.service_of(slot).is_some_and(|service| service.exclusive);
            let waiting = sight.current_slot_waits(slot);
            let silence = waiting
                .iter()
                .any(|waiting| waiting.left.is_some() && matches!(waiting.cause, WaitCause::Evidence { .. }));
            let then = match (exclusive, silence) {
                (_, _) if sight.quorum_advice.is_some() => "nothing replaces it from here without a quorum",
                (_, _) if messages::waits_for_data(&waiting) => "it waits for its data, which are there",
                (false, _) => "replaced elsewhere meanwhile",
                (true, true) => "free to start elsewhere once its guarded deadline has passed",
                (true, false) => "blocked until fenced or confirmed",
            };
            format!("{slot} is RUNNING-UNCONFIRMED on {node}: {then}")
        }
        InstanceState::Stopping => format!("{slot} stops on {node}"),
        InstanceState::Stopped => {
            format!("{slot} does not run on {node} any more")
        }
        InstanceState::Failed => match sight.instance_report(slot, claim).map(|report| &report.phase) {
            Some(InstancePhase::Exited(end)) => format!("{slot} on {node} {end}"),
            Some(InstancePhase::StartFailed(why)) => format!("{slot} could not be started on {node}: {why}"),
            _ => format!("{slot} failed on {node}"),
        },
        InstanceState::Unknown if !sight.is_guard_answering(node) => format!(
            "the guard of {node} does not answer: {slot} ran there, and is ended at its deadline unless that answers"
        ),
        InstanceState::Unknown => format!("{node} cannot tell whether {slot} runs"),
    }
}

/// What still runs on a node that is heard, under no claim that stands: its node is stopping it.
pub(super) fn unclaimed_views(sight: &ViewContext<'_>, slot: &SlotId) -> Vec<InstanceView> {
    let claims = sight.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
    let rows = sight.tracker.reporters_of(slot).iter().filter_map(|node| {
        let report = sight.last_report(node)?.report.slots.get(slot)?.instance.as_ref()?;
        let is_stray = report.phase.may_run() && !claims.iter().any(|claim| claim.token == report.id.token);
        // An old report tells nothing of now: what ended such a claim knew better.
        (is_stray && sight.time_since_heard(node)? <= sight.lease_span())
            .then(|| unclaimed_view(sight, node, slot, report))
    });
    rows.collect()
}

fn unclaimed_view(
    sight: &ViewContext<'_>,
    node: &NodeId,
    slot: &SlotId,
    report: &InstanceReport,
) -> InstanceView {
    let why = Explanation {
        subject: report.id.to_string(),
        verdict: format!("{slot} still runs on {node} under a token that is void; {node} stops it"),
        because: vec![format!("token {} has ended or was never known here", report.id.token)],
        evidence: Vec::new(),
        next: Vec::new(),
    };
    let row = InstanceView {
        slot: slot.to_string(),
        id: Some(report.id.to_string()),
        service: slot.service.clone(),
        priority: sight.service_of(slot).map_or(Priority::Normal, |service| service.spec.priority),
        node: Some(node.clone()),
        state: InstanceState::Stopping,
        health: report.health,
        health_detail: String::new(),
        armed: false,
        token: Some(report.id.token.to_string()),
        pid: report.pid,
        started_at: None,
        restarts: 0,
        exit: None,
        output: Vec::new(),
        finished: None,
        usage: report.usage,
        version: sight.service_of(slot).map_or_else(Default::default, |service| service.version),
        waiting: Vec::new(),
        displaced: false,
        unenforced: Vec::new(),
        observed: sight.is_seen(node),
        why: Arc::new(why),
    };
    with_report(row, report)
}
