//! Forecasts what would be observed if every healthy node carried out its orders in State at once. Used only by
//! previews. A failing instance keeps failing, a silent node stays silent, and a fenced node falls silent.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::data::{DataFolder, DataMark, DataSource, choose_preparation};
use quorate_model::ids::{InstanceId, NodeId, SlotId};
use quorate_model::observation::{
    ExitKind, ExitReason, FenceAttemptReport, FenceOutcome, Health, InstancePhase, InstanceReport,
    NodeReport, NodeVerdict, Observed, ReceivedReport, SlotReport, TransferOutcome, TransferReport, Verdicts,
};
use quorate_model::spec::ServiceRole;
use quorate_model::standby::CopyLag;
use quorate_model::units::Millis;
use quorate_state::{Claim, DataReadiness, FencePhase, OperationKind, State, slot_range};

/// Simulates all nodes carrying out `state`. If they have already carried out an earlier State (`applied`), only the
/// nodes with new work are updated.
pub(crate) fn complete_all_work(state: &State, applied: Option<&State>, observed: &mut Observed) {
    observed.raft.applied = state.revision;
    settle_standby_losses(state, observed);
    complete_preparations(state, applied, observed);
    crate::preview::forecast_copies::complete_copies(state, observed);
    crate::releases::supplies::complete_supplies(state, observed);
    crate::releases::answers::forget_trials(observed);
    crate::placement::host_units::complete_unit_surveys(state, observed);
    let nodes: BTreeSet<&NodeId> = match applied.filter(|earlier| earlier.nodes.hash() == state.nodes.hash())
    {
        None => state.nodes.keys().collect(),
        Some(earlier) => {
            let slots = list_slots_with_work(state, earlier).filter_map(|slot| state.slots.get(slot));
            let running = state.operations.values().filter(|operation| operation.ended.is_none());
            let working = running.filter_map(|operation| match &operation.kind {
                OperationKind::Migration(migration) => migration.active_copy().map(|(node, _)| node),
                OperationKind::Fence(fence) => fence.by_node.as_ref(),
                OperationKind::Drain(_) | OperationKind::Rollout(_) => None,
            });
            slots.flat_map(|slot| &slot.claims).map(|claim| &claim.node).chain(working).collect()
        }
    };
    for (node, record) in nodes.into_iter().filter_map(|node| Some((node, state.nodes.get(node)?))) {
        if record.proof().is_some() {
            observed.nodes.remove(node);
        } else if let Some(received) = observed.nodes.get_mut(node)
            && !record.is_lost()
            && record.boot == received.report.boot
            && !received.report.wants_rejoin
        {
            complete_node_work(state, node, &mut received.report);
        }
    }
}

/// The slots whose nodes may have something new to do since an earlier State.
pub(crate) fn list_slots_with_work<'a>(
    state: &'a State,
    earlier: &'a State,
) -> impl Iterator<Item = &'a SlotId> {
    let members = state.primaries.changed_keys(&earlier.primaries).flat_map(|name| state.claims_of(name));
    state
        .slots
        .changed_keys(&earlier.slots)
        .chain(state.data.changed_keys(&earlier.data))
        .chain(members.map(|(slot, _)| slot))
}

/// Changes the lag of each standby copy of the slot whose instance may still write. Returns false if there is none.
pub(crate) fn change_growing_lags(
    state: &State,
    observed: &mut Observed,
    slot: &SlotId,
    change: impl Fn(Millis) -> CopyLag,
) -> bool {
    let mut has_changed = false;
    for node in state.standby_nodes(slot) {
        let report =
            observed.deleted_data.get_mut(node).and_then(|it| Arc::make_mut(it).state_folders.as_mut());
        let standby = report.and_then(|report| report.standbys.iter_mut().find(|it| it.slot == *slot));
        if let Some(copy) = standby.and_then(|standby| standby.copy.as_mut())
            && let CopyLag::Growing(lag) | CopyLag::Held(lag) = copy.lag
        {
            copy.lag = change(lag);
            has_changed = true;
        }
    }
    has_changed
}

/// Simulates the standbys seeing that a claim on a lost node has ended. Returns false if they have all seen that.
///
/// Their reports usually reach the leader after its next pass, in which other instances are placed first. So a forecast
/// that names nodes calls this after that pass.
pub(crate) fn settle_standby_losses(state: &State, observed: &mut Observed) -> bool {
    let mut has_changed = false;
    for slot in state.standbys.keys().filter(|slot| state.is_data_home_lost(slot)) {
        if state.data_home(slot).is_some_and(|home| state.has_generation_ended(slot, home.generation)) {
            has_changed |= change_growing_lags(state, observed, slot, CopyLag::Final);
        }
    }
    has_changed
}

/// Simulates the preparation of pending state folders. A preparation that fails now keeps failing.
pub(crate) fn complete_preparations(state: &State, applied: Option<&State>, observed: &mut Observed) {
    let slots: Vec<&SlotId> = match applied {
        Some(earlier) => state.data.changed_keys(&earlier.data).collect(),
        None => state.data.keys().collect(),
    };
    for slot in slots {
        let Some(pending) = state.data.get(slot).and_then(|data| data.pending.as_ref()) else { continue };
        let stored = Arc::make_mut(observed.deleted_data.entry(pending.node.clone()).or_default());
        let report = stored.state_folders.get_or_insert_default();
        if report.find_failure(slot, pending.generation).is_some() {
            continue;
        }
        let chosen = choose_preparation(report.folders_of(slot), pending.generation, pending.source);
        // The report may be older than the folder, so a preview trusts State about the data that must be there.
        let base = match (pending.source, chosen) {
            (DataSource::Generation(required) | DataSource::Local { newest: Some(required) }, _) => {
                Some(required)
            }
            (_, chosen) => chosen.and_then(|(_, mark)| mark.base),
        };
        let mark = DataMark { generation: pending.generation, base };
        let folder = DataFolder {
            slot: slot.clone(),
            mark,
            is_aside: false,
            path: String::new(),
            bytes: None,
            written_at: None,
        };
        report.folders.retain(|other| other.slot != *slot || other.is_aside);
        report.folders.insert(report.folders.partition_point(|other| other.slot < *slot), folder);
    }
}

/// Adds `time` to the age of the healthy instances that rollouts are watching.
pub(crate) fn age_watched_instances(state: &State, observed: &mut Observed, time: Millis) {
    for (name, _) in state.rollouts.iter().filter(|(_, progress)| !progress.watched.is_empty()) {
        for (slot, record) in state.slots.range(slot_range(name)) {
            for claim in &record.claims {
                let instance = observed
                    .nodes
                    .get_mut(&claim.node)
                    .and_then(|received| received.report.slots.get_mut(slot)?.instance.as_mut());
                if let Some(instance) = instance.filter(|instance| instance.is_healthy()) {
                    instance.phase_age = instance.phase_age + time;
                }
            }
        }
    }
}

/// The observations as the leader would have them. Any node may be asked for a preview, and a follower knows about
/// other nodes from the reports that the leader forwards.
pub(crate) fn as_leader(observed: &Observed) -> Observed {
    let mut forecast = observed.clone();
    if let Some(leader) = observed.raft.leader.clone().filter(|_| !observed.raft.leading) {
        forecast.me = leader;
        forecast.raft.leading_since = Some(observed.raft.followed_since.unwrap_or_default());
    }
    forecast
}

/// The observations after leadership moves to `leader`, which is assumed to have the same reports.
pub(crate) fn with_leader(observed: &Observed, leader: NodeId) -> Observed {
    let mut forecast = observed.clone();
    forecast.raft.leader = Some(leader.clone());
    forecast.raft.leading_since = Some(observed.now);
    forecast.me = leader;
    forecast
}

/// The observations once the leader has heard from every live node. A leader that is new, or was paused, decides
/// nothing about a node until the node's next heartbeat. That wait is too short to show in a preview.
pub(crate) fn hear_alive_nodes(mut observed: Observed, verdicts: &Verdicts) -> Observed {
    let since = observed.raft.leading_since.unwrap_or_default();
    for (node, verdict) in &verdicts.nodes {
        if matches!(verdict, NodeVerdict::Alive)
            && let Some(received) = observed.nodes.get_mut(node)
        {
            received.received_at = received.received_at.max(since);
        }
    }
    observed
}

/// The observations some time later: healthy nodes keep reporting, silent ones stay silent.
pub(crate) fn advance_time(observed: &Observed, verdicts: &Verdicts, time: Millis) -> Observed {
    let mut next = observed.clone();
    next.now = observed.now + time;
    for (node, received) in &observed.nodes {
        if !matches!(verdicts.nodes.get(node), Some(NodeVerdict::Alive)) {
            continue;
        }
        let later = ReceivedReport {
            received_at: received.received_at + time,
            answered_at: received.answered_at.map(|at| at + time),
            answer_advanced_at: received.answer_advanced_at + time,
            report: received.report.clone(),
        };
        next.nodes.insert(node.clone(), later);
    }
    next
}

/// The verdicts for a later State. Committed losses and rejoins are reflected, and suspect nodes become lost once their
/// time has passed. All other verdicts stay the same.
pub(crate) fn forecast_verdicts(
    before: &State,
    after: &State,
    verdicts: &Verdicts,
    time: Millis,
) -> Verdicts {
    let mut next = verdicts.clone();
    for verdict in next.nodes.values_mut() {
        if let NodeVerdict::Suspect { because, lost_in } = verdict {
            *verdict = match *lost_in > time {
                true => NodeVerdict::Suspect { because: because.clone(), lost_in: *lost_in - time },
                false => NodeVerdict::Lost { because: because.clone() },
            };
        }
    }
    for (node, record) in after.nodes.iter() {
        let was_lost = before.nodes.get(node).is_some_and(|old| old.is_lost());
        if record.is_lost() {
            next.nodes.insert(node.clone(), NodeVerdict::Lost { because: Vec::new() });
        } else if was_lost || !before.nodes.contains_key(node) {
            next.nodes.insert(node.clone(), NodeVerdict::Alive);
        }
    }
    next
}

pub(crate) fn complete_node_work(state: &State, node: &NodeId, report: &mut NodeReport) {
    report.revision = state.revision;
    report
        .transfers
        .retain(|transfer| state.operations.get(&transfer.operation).is_some_and(|it| it.ended.is_none()));
    for (slot, claim) in state.claims_on_node(node).filter(|(_, claim)| claim.boot == report.boot) {
        let reported = report.slots.get(slot);
        let next = match &claim.stop {
            Some(stop) => SlotReport { highest_token: stop.token, instance: None },
            None if state.data_readiness(slot, claim) == DataReadiness::Pending => continue,
            None if is_awaited_step(state, slot)
                && reported.is_none_or(|it| it.highest_token < claim.token || is_first_run(it)) =>
            {
                let phase = InstancePhase::Exited(ExitReason {
                    kind: ExitKind::Completed,
                    code: Some(0),
                    signal: None,
                });
                SlotReport {
                    highest_token: claim.token,
                    instance: Some(InstanceReport { phase, ..running_instance(slot, claim) }),
                }
            }
            None if reported.is_some_and(|reported| {
                reported.highest_token >= claim.token && !is_first_start(reported)
            }) =>
            {
                continue;
            }
            None => {
                let mut instance = running_instance(slot, claim);
                if let Some(earlier) = reported.and_then(|reported| reported.instance.as_ref()) {
                    // A member that is still starting keeps the answer that it has given.
                    instance.member.clone_from(&earlier.member);
                    instance.notes.clone_from(&earlier.notes);
                    instance.files = earlier.files;
                    instance.certificates.clone_from(&earlier.certificates);
                }
                SlotReport { highest_token: claim.token, instance: Some(instance) }
            }
        };
        report.slots.insert(slot.clone(), next);
    }
    crate::primaries::forecast::complete_duties(state, node, report);
    for (id, operation) in state.operations.iter().filter(|(_, operation)| operation.ended.is_none()) {
        match &operation.kind {
            OperationKind::Migration(migration) => {
                let Some((_, pass)) = migration.active_copy().filter(|(copier, _)| *copier == node) else {
                    continue;
                };
                report.transfers.retain(|transfer| transfer.operation != *id || transfer.pass != pass);
                report.transfers.push(TransferReport {
                    operation: *id,
                    pass,
                    bytes_done: 0,
                    bytes_total: 0,
                    outcome: Some(TransferOutcome::Complete { digest: String::new() }),
                    paused: None,
                });
            }
            OperationKind::Fence(fence) if fence.by_node.as_ref() == Some(node) => {
                let output = "as foreseen".to_owned();
                let outcome = Some(match fence.phase {
                    FencePhase::Proven => FenceOutcome::SwitchedOn { output },
                    FencePhase::Requested
                    | FencePhase::Running
                    | FencePhase::Failed
                    | FencePhase::Released => FenceOutcome::ProvenOff { output },
                });
                report.fencing.attempts.push(FenceAttemptReport {
                    operation: *id,
                    attempt: fence.attempt,
                    outcome,
                });
            }
            OperationKind::Fence(_) | OperationKind::Drain(_) | OperationKind::Rollout(_) => {}
        }
    }
}

/// True if the instance is starting and has not failed yet. The forecast assumes that it becomes healthy.
fn is_first_start(report: &SlotReport) -> bool {
    report.instance.as_ref().is_some_and(|instance| {
        let is_starting = instance.phase == InstancePhase::Starting
            || (instance.phase == InstancePhase::Running && instance.health == Health::Starting);
        is_starting && instance.restarts == 0
    })
}

/// Makes a start that is not reported yet, or still in progress, look like one that has already failed once.
pub(crate) fn doubt_first_start(state: &State, slot: &SlotId, claim: &Claim, report: &mut NodeReport) {
    let is_first =
        report.slots.get(slot).is_none_or(|it| it.highest_token < claim.token || is_first_start(it));
    if is_first && claim.stop.is_none() && state.data_readiness(slot, claim) != DataReadiness::Pending {
        let instance =
            InstanceReport { health: Health::Starting, restarts: 1, ..running_instance(slot, claim) };
        report
            .slots
            .insert(slot.clone(), SlotReport { highest_token: claim.token, instance: Some(instance) });
    }
}

/// True if a release or another service waits for the end of this one. The forecast assumes that its first run succeeds.
fn is_awaited_step(state: &State, slot: &SlotId) -> bool {
    state
        .services
        .get(&slot.service)
        .is_some_and(|service| state.project_role_of(service) == ServiceRole::Step)
}

fn is_first_run(report: &SlotReport) -> bool {
    report.instance.as_ref().is_some_and(|instance| instance.phase.may_run() && instance.restarts == 0)
}

fn running_instance(slot: &SlotId, claim: &Claim) -> InstanceReport {
    InstanceReport {
        health: Health::Healthy,
        ..InstanceReport::new(InstanceId { slot: slot.clone(), token: claim.token }, InstancePhase::Running)
    }
}
