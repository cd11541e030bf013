//! Gives the projects of a site their own databases in one PostgreSQL, and draws what their owners ask of those.

use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::SlotId;
use quorate_model::project_database::BeforeRelease;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_model::stack_volumes::RestoreScope;
use quorate_state::command::{Command, DataChange, DatabaseAction, DatabaseChange};
use quorate_state::{DatabasePresence, State};

use super::FIRST_DATABASE_SEED;
use super::compose::ComposeProject;
use super::operator::pick;
use super::releases::{self, DeployFlags};
use crate::host::process::ServiceBehaviour;
use crate::primaries::SERVICE_NAME;
use crate::random::SimRandom;
use crate::world_setup::WorldSetup;

const STREAM: u64 = 0x6461_7461_6261_7365;
/// A server, two releases and a way back do not fit into the usual time.
pub(super) const FAULTS_MS: u64 = 40_000;

pub(super) fn has_server(seed: u64) -> bool {
    seed >= FIRST_DATABASE_SEED && SimRandom::new(seed ^ STREAM).has_chance(75)
}

/// The server has the simulated members and hooks. It has no backups, because it keeps the databases of projects apart
/// from the logs of its members.
pub(super) fn build_server(replicas: usize) -> Option<Arc<ServiceSpec>> {
    let file = format!(
        "name: {SERVICE_NAME}\nreplicas: {replicas}\nstate: {{dir: data, backup: false}}\nspec: {{command: [run]}}\n\
         stop: {{grace: 400ms}}\nrestart: {{backoff: 100ms..500ms}}\nprimary: {{hooks: [hooks], rebuild_after: 3s}}"
    );
    let defaults = SpecDefaults::default();
    let mut spec = parse_service(&file, &defaults).ok()?;
    spec.database =
        parse_service(&format!("{{name: {SERVICE_NAME}, database: postgres}}"), &defaults).ok()?.database;
    Some(Arc::new(spec))
}

pub(super) fn set_up_server(setup: &mut WorldSetup, projects: &mut [ComposeProject], random: &mut SimRandom) {
    let workers = setup.hosts.iter().filter(|host| !host.witness).count();
    let Some(server) = build_server(if random.has_chance(80) { workers } else { 1 }) else { return };
    let crash_ms = if random.has_chance(15) { random.draw_between(4_000, 12_000) } else { 0 };
    let behaviour = ServiceBehaviour { stop_ms: 100, start_ms: 400, crash_ms, ..ServiceBehaviour::default() };
    setup.behaviours.insert(server.name.clone(), behaviour);
    setup.services.retain(|spec| !spec.has_primary());
    setup.services.insert(0, server);
    // Backups and releases are compared by their times, which real nodes take from the cluster's clock.
    setup.hosts.iter_mut().for_each(|host| host.wall_offset_ms = 0);
    for (index, project) in projects.iter_mut().enumerate() {
        let before = if random.has_chance(75) { BeforeRelease::Backup } else { BeforeRelease::Nothing };
        project.own_database = (index == 0 || random.has_chance(80)).then_some(before);
    }
}

pub(super) fn is_going_back(state: &State) -> bool {
    state.stacks.keys().map(|owner| owner.first_slot()).any(|slot| {
        let data = state.data.get(&slot);
        state.find_open_restore(&slot).is_some() || data.is_some_and(|data| data.choice.is_some())
    })
}

/// The requests of one command line. A project that was deleted is deployed again.
pub(super) fn draw_commands(
    project: &mut ComposeProject,
    state: &State,
    random: &mut SimRandom,
) -> Vec<Command> {
    let services = releases::list_services(project, state);
    if !services.is_empty() && random.has_chance(4) {
        let is_purge = random.has_chance(50);
        let mut specs = Vec::from_iter(services.into_iter().map(|service| &service.spec));
        specs.sort_by_key(|spec| (spec.stack.is_some(), state.referrers.contains_key(&spec.name)));
        let names = specs.into_iter().map(|spec| spec.name.clone());
        let delete = |service| {
            if is_purge { Command::PurgeService { service } } else { Command::DeleteService { service } }
        };
        return names.map(delete).collect();
    }
    let command = draw_command(project, state, random).or_else(|| {
        project.group().filter(|group| !state.candidates.contains_key(group))?;
        project.upgrade(None);
        releases::build_deploy(project, state, DeployFlags::default())
    });
    Vec::from_iter(command)
}

/// `None` if the project has nothing yet that the drawn command could name.
fn draw_command(project: &ComposeProject, state: &State, random: &mut SimRandom) -> Option<Command> {
    let group = project.group()?;
    let slot = project.owner()?.first_slot();
    let data = state.data.get(&slot)?;
    let change = match random.draw_below(20) {
        0..7 => {
            let order = state.plan_data_rollback(&group, None, None).ok()?;
            return Some(Command::RollBackWithData(Box::new(order)));
        }
        7..9 => return Some(Command::SteerDatabase(group, DatabaseAction::RotatePassword)),
        9..12 => {
            let wanted = WantedBackup::Id(pick(random, &state.find_backups(&slot)?.backups)?.id);
            DataChange::RestoreStack { wanted, if_latest: false, scope: RestoreScope::default() }
        }
        12..16 => {
            let left = &pick(random, &data.displaced)?.home;
            DataChange::UseCopy { node: left.node.clone(), generation: left.marked_generation() }
        }
        16 => {
            let replaced = pick(random, state.list_replaced_databases(&slot))?;
            DataChange::ChangeDatabase(DatabaseChange::Use(replaced.version))
        }
        17 => DataChange::RequestBackup,
        // This also cancels a way back.
        _ => DataChange::KeepCurrent,
    };
    Some(draw_release_for(state, slot, change, random))
}

/// Adds `--with-release` to some choices of data.
fn draw_release_for(state: &State, slot: SlotId, change: DataChange, random: &mut SimRandom) -> Command {
    match state.plan_data_with_release(&slot, change.clone()) {
        Ok(order) if random.has_chance(40) => Command::RollBackWithData(Box::new(order)),
        Ok(_) | Err(_) => Command::ChangeData(slot, change),
    }
}

/// After the heal: starts a server that was stopped, and lets projects continue whose databases are gone.
pub(super) fn list_repairs(state: &State, plain_services: &[Arc<ServiceSpec>]) -> Vec<Command> {
    let is_down = |spec: &&Arc<ServiceSpec>| {
        spec.database.is_some() && state.services.get(&spec.name).is_none_or(|it| it.wanted_count() == 0)
    };
    let starts = plain_services.iter().filter(is_down).map(|spec| Command::Deploy { spec: spec.clone() });
    let missing = state.project_databases.iter().filter(|(_, it)| it.presence == DatabasePresence::Missing);
    let empty =
        missing.map(|(project, _)| Command::SteerDatabase(project.clone(), DatabaseAction::CreateEmpty));
    starts.chain(empty).collect()
}
