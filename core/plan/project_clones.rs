//! Ends the clones that have expired or are in production's way, and proves backups.
//!
//! These decisions need the time of day, so the leader makes them apart from its passes, as it does for the ticks of jobs.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, NodeId, SlotId};
use quorate_model::job::Timetable;
use quorate_model::observation::Observed;
use quorate_model::project_clone::rehearsal::describe_span;
use quorate_model::project_clone::{CloneData, ClonePurpose, Proof, WantedCloneData, find_config_owner};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{AssetChange, CloneAction, CloneResult, Command};
use quorate_state::{CloneRequest, CloneStage, OperationKind, ProjectClone, Rejection, ReleaseFate, State};

/// A disk of which the node warns costs clones their place from this share on. Before that, the warning may be only a forecast
/// that the clone's own copy has caused.
const TIGHT_PERCENT: u8 = 90;
/// A deploy stores the configurations of a clone before the clone exists, and may then be refused or interrupted.
const ORPHAN_AGE: Millis = Millis(600_000);

/// False if [`plan_clones`] has nothing to do, however much time passes.
pub fn has_clone_work(state: &State) -> bool {
    !state.project_clones.is_empty()
        || state.proof_schedule.is_some()
        || state.proofs.values().any(|proofs| proofs.is_requested)
        || state.configs.keys().any(|(name, _)| find_config_owner(name).is_some())
}

pub fn plan_clones(state: &State, observed: &Observed, now: WallMs) -> Vec<Command> {
    // Until a recovery is over, State may lack the claims of a clone.
    if state.open_recovery().is_some() {
        return Vec::new();
    }
    let clones = state.project_clones.iter();
    let mut commands =
        Vec::from_iter(clones.filter_map(|(name, clone)| tend_clone(state, observed, name, clone, now)));
    commands.extend(begin_proof(state, observed, now));
    let newest = BTreeSet::from_iter(state.configs.keys().map(|(name, _)| name));
    let orphaned = newest.into_iter().filter(|name| {
        find_config_owner(name).is_some_and(|clone| !state.project_clones.contains_key(&clone))
            && state
                .configs
                .find_version(name, 0)
                .is_some_and(|(_, it)| now.duration_since(it.at) >= ORPHAN_AGE)
    });
    commands.extend(orphaned.map(|name| Command::ChangeAsset(name.clone(), AssetChange::DeleteConfig)));
    commands
}

fn tend_clone(
    state: &State,
    observed: &Observed,
    name: &GroupName,
    clone: &ProjectClone,
    now: WallMs,
) -> Option<Command> {
    let since = clone.since;
    let steer = |action| Some(Command::SteerClone(name.clone(), action));
    let services = state.list_clone_services(name);
    match clone.stage {
        CloneStage::Emptying if now < clone.expires => return None,
        CloneStage::Emptying | CloneStage::Ending if services.is_empty() => {
            return steer(CloneAction::Forget { since });
        }
        CloneStage::Emptying | CloneStage::Ending => return None,
        CloneStage::Open => {}
    }
    let is_proof = clone.order.purpose == ClonePurpose::Proof;
    // A proof that ends in this way is still due, and is made again.
    if let Some(because) = explain_lost_data(state, name, is_proof) {
        return steer(CloneAction::End { since, because: because.to_owned() });
    }
    let node = &clone.order.node;
    let shortage = explain_shortage(observed, node);
    if let CloneData::Backup(backup) = clone.order.data
        && is_proof
        && let Some(outcome) = judge_proof(state, name, clone, now).or_else(|| shortage.clone().map(Err))
    {
        let took = now.duration_since(clone.at);
        let proof = Proof { backup, at: now, took, failure: outcome.err(), was_tried: true };
        let result = CloneResult::ConcludeProof { since: Some(since), proof };
        return Some(Command::RecordCloneResult(clone.order.original.clone(), result));
    }
    let has_lost_stack = clone.order.data != CloneData::Nothing
        && !services.iter().any(|service| service.spec.stack.is_some() && !service.deleting);
    let because = match state.nodes.get(node) {
        _ if now >= clone.expires => "it has expired".to_owned(),
        _ if has_lost_stack || services.iter().all(|service| service.deleting) => {
            "its services were deleted".to_owned()
        }
        None => format!("{node} has left the cluster"),
        Some(record) if record.leaving || is_draining(state, node) => format!("{node} is being drained"),
        // The proof is still due, and is made again wherever the original runs then.
        Some(record) if is_proof && record.is_lost() => format!("{node} is lost"),
        Some(_) => shortage?,
    };
    steer(CloneAction::End { since, because })
}

/// Says why the clone no longer has the data with which it began. Only a proof minds other data, because people may try
/// anything on a clone of their own.
fn explain_lost_data(state: &State, name: &GroupName, is_proof: bool) -> Option<&'static str> {
    if state.has_clone_lost_database(name) || has_emptied_server(state, name) {
        return Some("its server has lost its database");
    }
    if !is_proof {
        return None;
    }
    let was_replaced = |slot| state.data.get(&slot).is_some_and(|data| !data.displaced.is_empty());
    // After a recovery, the server may run on the folder of a later proof, and then waits for an operator to promote it.
    if find_own_server(state, name).is_some_and(was_replaced) {
        return Some("its database is no longer that of the backup");
    }
    was_replaced(state.find_project_slot(name)?).then_some("its files are no longer those of the backup")
}

/// The instance of the clone's database server, if that is a part of a clone.
fn find_own_server(state: &State, name: &GroupName) -> Option<SlotId> {
    let server = &state.project_databases.get(name)?.wanted.server;
    state.find_clone_of(server).is_some().then(|| server.first_slot())
}

/// Such a server waits for an operator to promote it, so it would never report that the database is missing.
fn has_emptied_server(state: &State, name: &GroupName) -> bool {
    let has_data = state.project_clones.get(name).is_some_and(|clone| clone.order.data != CloneData::Nothing);
    has_data && find_own_server(state, name).is_some_and(|server| state.runs_on_empty_start(&server))
}

fn is_draining(state: &State, node: &NodeId) -> bool {
    let mut running = state.operations.values().filter(|operation| operation.ended.is_none());
    running.any(|operation| matches!(&operation.kind, OperationKind::Drain(drain) if drain.node == *node))
}

/// Says why production needs what the clones on this node take.
fn explain_shortage(observed: &Observed, node: &NodeId) -> Option<String> {
    let room = &observed.nodes.get(node)?.report.room;
    if let Some(disk) =
        room.disks.iter().find(|disk| disk.is_low() && disk.highest_percent() >= TIGHT_PERCENT)
    {
        return Some(format!("the disk of {} on {node} is {}% full", disk.path, disk.highest_percent()));
    }
    room.memory.as_ref().filter(|memory| memory.is_lasting).map(|_| format!("{node} is short of memory"))
}

/// `None` while the proof continues.
fn judge_proof(
    state: &State,
    name: &GroupName,
    clone: &ProjectClone,
    now: WallMs,
) -> Option<Result<(), String>> {
    if let Some(why) = &clone.failure {
        return Some(Err(why.clone()));
    }
    let (_, release) = state.releases_of(name).next()?;
    // A service also fails if its node is lost, which says nothing about the backup.
    if state.nodes.get(&clone.order.node).is_none_or(|node| node.is_lost()) {
        return None;
    }
    if let Some(failure) = &release.failure {
        return Some(Err(failure.because.clone()));
    }
    if release.fate == ReleaseFate::Done {
        return Some(Ok(()));
    }
    if let Some(why) = explain_missing_prerequisite(state, name) {
        return Some(Err(why));
    }
    (now >= clone.expires).then(|| {
        Err(format!("its clone was not healthy after {}", describe_span(now.duration_since(clone.at))))
    })
}

/// Such a proof would wait until it expires, and all other proofs would wait behind it.
fn explain_missing_prerequisite(state: &State, name: &GroupName) -> Option<String> {
    let services = state.list_clone_services(name).into_iter().filter(|it| it.wanted_count() > 0);
    let mut unstarted =
        services.map(|it| &it.spec).filter(|spec| state.claims_of(&spec.name).next().is_none());
    unstarted.find_map(|spec| {
        let relations = spec.relations();
        let absent = relations.prerequisites().find(|other| {
            state.services.get(*other).is_some_and(|record| {
                record.spec.replicas == 0
                    && (relations.needs.contains(*other) || state.is_start_gated_by(&spec.name, record))
            })
        })?;
        Some(format!("{} cannot start, because {absent} has no replicas", spec.name))
    })
}

/// Proofs take turns, since each needs room for a whole project. The one that has been due longest comes first.
fn begin_proof(state: &State, observed: &Observed, now: WallMs) -> Option<Command> {
    let is_running =
        |it: &ProjectClone| it.order.purpose == ClonePurpose::Proof && it.stage == CloneStage::Open;
    if state.project_clones.values().any(is_running) {
        return None;
    }
    let projects = state.stacks.keys().filter_map(|owner| state.services.get(owner)?.spec.group.as_ref());
    let mut due =
        Vec::from_iter(projects.filter_map(|project| Some((find_proof_time(state, project)?, project))));
    due.retain(|(at, _)| *at <= now);
    due.sort();
    due.into_iter().find_map(|(_, project)| plan_proof(state, observed, project, now))
}

/// When the project's next proof is due, which may be in the past.
fn find_proof_time(state: &State, project: &GroupName) -> Option<WallMs> {
    let slot = state.find_project_slot(project).filter(|_| !state.project_clones.contains_key(project))?;
    state.find_backups(&slot)?.backups.first()?;
    let proofs = state.proofs.get(project);
    if proofs.is_some_and(|proofs| proofs.is_requested) {
        return Some(WallMs(0));
    }
    // The backups that a staging copy reads are proven with their own project.
    state.backup_policy(&slot).filter(|policy| policy.from.is_none())?;
    let setting = state.proof_schedule.as_ref()?;
    let last = proofs.and_then(|proofs| proofs.last.as_ref()).map_or(setting.since, |last| last.at);
    Timetable::of_schedule(&setting.schedule).next_after(last.max(setting.since))
}

/// `None` while the proof has to wait for its node, or for the end of the one before it.
fn plan_proof(state: &State, observed: &Observed, project: &GroupName, now: WallMs) -> Option<Command> {
    let name = ClonePurpose::Proof.name_clone(project).ok()?;
    let node = state.choose_clone_node(project).ok()?;
    if state.project_clones.get(&name).is_some_and(|earlier| earlier.stage != CloneStage::Open) {
        return None;
    }
    let backup = state.find_backups(&state.find_project_slot(project)?)?.backups.first()?.id;
    let conclude = |why: String, was_tried| {
        let proof = Proof { backup, at: now, took: Millis(0), failure: Some(why), was_tried };
        Some(Command::RecordCloneResult(project.clone(), CloneResult::ConcludeProof { since: None, proof }))
    };
    if state.project_clones.contains_key(&name) {
        return conclude(format!("a proof needs the name {name}, which another clone has"), true);
    }
    if let Some(shortage) = explain_shortage(observed, node) {
        return conclude(shortage, true);
    }
    let data = Some(WantedCloneData::Backup(backup));
    let request = CloneRequest { data, ..CloneRequest::new(name, project.clone(), ClonePurpose::Proof) };
    let describe = |refusal: Rejection| refusal.to_string();
    match state.plan_clone(&request, now) {
        Err(refusal) => conclude(describe(refusal), false),
        // Otherwise a refusal would be proposed for ever, and nobody would hear of it.
        Ok(command) => match state.rehearse(&command, now) {
            Ok(_) => Some(command),
            Err(refusal) => conclude(describe(refusal), true),
        },
    }
}
