//! Plans a rollback from the State that its command leaves, so that the plan cannot differ from the change.

use std::sync::Arc;

use quorate_model::ids::{GroupName, NodeId, SlotId};
use quorate_model::mounts::{KeptMount, Storage};
use quorate_model::spec::ServiceSpec;
use quorate_state::command::{Command, RolloutAction};
use quorate_state::{RollbackKind, State, StepMismatch, slot_range};

use super::data_rollback::offer_backup;
use super::databases::list_used_databases;
use super::{LeftBehindData, PlannedData, PlannedRun, PlannedSource, WayBackKind, WayBackPlan};

/// What a command returns to.
struct Target {
    run: PlannedRun,
    project: Option<GroupName>,
    kept: Vec<KeptMount>,
}

fn find_target(state: &State, command: &Command) -> Option<Target> {
    let (service, to, project) = match command {
        Command::RollBack { service, to } | Command::RollBackWithValues { service, to } => {
            (service, *to, state.find_project(service))
        }
        Command::SteerRollout { service, action: RolloutAction::Undo } => {
            (service, None, state.find_undone_project(service).cloned())
        }
        _ => return None,
    };
    let Some(project) = project else {
        let rollback = state.plan_service_rollback(service, to).ok();
        let (version, kept) = rollback.map(|it| (it.version, it.kept)).unzip();
        let run = PlannedRun { name: service.to_string(), release: None, version };
        return Some(Target { run, project: None, kept: kept.unwrap_or_default() });
    };
    // A stack from before there were releases has no such plan.
    let rollback = state.plan_project_rollback(&project, to.map(|number| number.0)).ok();
    let release = match rollback.as_ref().map(|it| it.kind) {
        Some(RollbackKind::Restore(number)) => Some(number),
        _ => state.current_release(&project).map(|(number, _)| number),
    };
    Some(Target {
        run: PlannedRun { name: project.to_string(), release, version: None },
        project: Some(project),
        kept: rollback.map(|it| it.kept).unwrap_or_default(),
    })
}

/// `after` is the State that `command` leaves. Returns `None` unless the command is a rollback.
pub fn plan_rollback(before: &State, after: &State, command: &Command) -> Option<WayBackPlan> {
    let Target { run, project, kept } = find_target(before, command)?;
    let is_concerned = |spec: &&Arc<ServiceSpec>| {
        let find_spec = |state: &State| state.services.get(&spec.name).map(|it| it.spec.clone());
        (project.is_some() && spec.group == project) || find_spec(before) != find_spec(after)
    };
    let mut plan = WayBackPlan::new(WayBackKind::Rollback, vec![run]);
    let remaining = Vec::from_iter(after.services.values().filter(|it| !it.deleting).map(|it| &it.spec));
    for spec in remaining.iter().copied().filter(is_concerned) {
        let holder = spec.stack_owner().unwrap_or(&spec.name);
        for (slot, _) in before.data.range(slot_range(holder)) {
            plan.add_data(PlannedData::untouched(before, slot));
        }
        let (owner, node) = locate_mounts(before, spec);
        let written = before.find_last_writing_spec(&spec.name).map(ServiceSpec::list_data_mounts);
        for (path, storage) in spec.list_data_mounts() {
            // The path was last written somewhere else, and nothing will mount that place.
            let is_older = written.iter().flatten().any(|(at, newer)| {
                *at == path
                    && *newer != storage
                    && !remaining.iter().any(|other| is_fellow(other, spec) && other.reaches(newer))
            });
            let taken = kept.iter().find(|mount| mount.newest == storage);
            let data = match &storage {
                _ if is_older => PlannedData::new(&owner, PlannedSource::OlderCopy, node),
                Storage::Volume(_) if taken.is_none() => continue,
                Storage::Volume(_) => PlannedData::untouched(before, &owner),
                _ => PlannedData::new(&owner, PlannedSource::Newest, node),
            };
            let instead_of = taken.and_then(|mount| mount.abandoned.as_ref()).map(Storage::name);
            plan.add_data(PlannedData { instead_of, ..data.at_path(&storage.name()) });
        }
    }
    let deployed = before.services.values().filter(|it| !it.deleting).map(|it| &it.spec);
    for spec in deployed.filter(is_concerned) {
        let (owner, node) = locate_mounts(before, spec);
        let written = before.find_last_writing_spec(&spec.name).map(ServiceSpec::list_data_mounts);
        for (_, storage) in written.unwrap_or_default() {
            let path = Some(storage.name());
            let left = LeftBehindData { owner: owner.clone(), path, node: node.cloned(), since: None };
            let is_mounted = remaining.iter().any(|other| is_fellow(other, spec) && other.reaches(&storage));
            if !is_mounted && !plan.left_behind.contains(&left) {
                plan.left_behind.push(left);
            }
        }
    }
    let mismatches =
        after.list_step_mismatches().into_iter().filter(|it| Some(&it.project) == project.as_ref());
    // The plan names the release by its earlier number.
    let number = plan.runs.first().and_then(|run| run.release);
    plan.step_mismatches
        .extend(mismatches.map(|it| StepMismatch { release: number.unwrap_or(it.release), ..it }));
    plan.databases.extend(project.iter().flat_map(|project| list_used_databases(before, project)));
    plan.offered_backup = project.and_then(|project| offer_backup(before, &project, number));
    plan.data.sort_by(|one, other| (&one.owner, &one.path).cmp(&(&other.owner, &other.path)));
    Some(plan)
}

/// The name of a volume means the same data only within one service or project.
fn is_fellow(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.name == other.name || (one.group.is_some() && one.group == other.group)
}

/// The instance that the mounts of this container are listed under, and the node that has them.
fn locate_mounts<'a>(state: &'a State, spec: &ServiceSpec) -> (SlotId, Option<&'a NodeId>) {
    let owner = spec.stack_owner().unwrap_or(&spec.name).first_slot();
    let record = state.slots.get(&owner);
    let claimed = record.and_then(|it| it.claims.last().map(|claim| &claim.node));
    let ended = record.and_then(|it| it.last_ended.as_ref().map(|ended| &ended.node));
    let node = state.find_data_node(&owner).or(claimed).or(ended);
    (owner, node)
}

impl WayBackPlan {
    fn add_data(&mut self, data: PlannedData) {
        if !self.data.iter().any(|known| known.owner == data.owner && known.path == data.path) {
            self.data.push(data);
        }
    }

    /// For a rollback that would mount abandoned data: that place, and the one that was written last.
    pub fn find_abandoned_mount(&self) -> Option<(&str, &str)> {
        let older = self.data.iter().find(|data| data.source == PlannedSource::OlderCopy)?;
        let newer = self.left_behind.iter().find(|left| left.owner == older.owner)?;
        older.path.as_deref().zip(newer.path.as_deref())
    }
}
