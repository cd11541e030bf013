//! Adds a service with a primary to some worlds, and draws what operators ask of it.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_state::State;
use quorate_state::command::{AssetChange, Command, DataChange, PrimaryChange};
use quorate_state::primaries::SwitchRequest;

use crate::SimOptions;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::world_setup::WorldSetup;

const STREAM: u64 = 0x7072_696d_6172_7921;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
pub(super) const FIRST_SEED: u64 = 300_000;
/// From this seed on, the service may be a database with backups.
pub(super) const FIRST_DATABASE_SEED: u64 = 6_000_000;
const DATABASE_FILE: &str = "{name: store, database: redis, state: {backup: /backups}}";
pub(super) const SERVICE_NAME: &str = "store";
pub(super) const SERVICE_FILE: &str = "name: store\nreplicas: 3\naddress: 10.0.0.60\nstate: data\nspec: {command: [run]}\n\
    stop: {grace: 400ms}\nrestart: {backoff: 100ms..500ms}\nprimary: {hooks: [hooks], rebuild_after: 3s}";

/// `is_alone_allowed` is false if the world's other services have to stay.
pub(super) fn draw_service(seed: u64, options: &SimOptions, setup: &mut WorldSetup, is_alone_allowed: bool) {
    let mut random = SimRandom::new(seed.rotate_left(28) ^ STREAM);
    let is_written =
        options.script.as_ref().is_some_and(|script| script.services.iter().any(|name| name == SERVICE_NAME));
    let is_drawn =
        seed >= FIRST_SEED && options.script.is_none() && options.upgrades && random.has_chance(50);
    let is_on_site = options.site && setup.hosts.len() > 2 && random.has_chance(15);
    if !(is_written || is_drawn || is_on_site) || !crate::world_setup::is_new_cluster(&setup.upgrade, options)
    {
        return;
    }
    let Ok(mut spec) = parse_service(SERVICE_FILE, &SpecDefaults::default()) else { return };
    spec.replicas = setup.hosts.iter().filter(|host| !host.witness).count().clamp(2, 3) as u32;
    if let Some(policy) = &mut spec.primary {
        policy.is_sync_auto = options.joins_at_ms.is_some();
    }

    if is_alone_allowed && is_drawn && random.has_chance(60) {
        setup.services.clear();
    }
    let crash_ms = if random.has_chance(50) { random.draw_between(1_500, 6_000) } else { 0 };
    let behaviour = ServiceBehaviour { stop_ms: 100, start_ms: 400, crash_ms, ..ServiceBehaviour::default() };
    if seed >= FIRST_DATABASE_SEED && !options.site && (is_written || random.has_chance(60)) {
        spec.database =
            parse_service(DATABASE_FILE, &SpecDefaults::default()).ok().and_then(|file| file.database);
    }
    setup.behaviours.insert(spec.name.clone(), behaviour);
    setup.services.push(Arc::new(spec));
}

/// True in a world that has no other service. Such a world has fewer faults and general requests, so that the service
/// lives through many terms.
pub(super) fn is_alone(services: &[Arc<ServiceSpec>]) -> bool {
    matches!(services, [only] if only.has_primary())
}

pub(super) fn draw_command(state: &State, hosts: &[SimHost], ctx: &mut SimContext) -> Option<Command> {
    let service = state.services.get(state.primaries.keys().next()?)?;
    let name = service.spec.name.clone();
    let random = &mut ctx.random;
    let host = &hosts[random.draw_index(hosts.len())];
    let to = random.has_chance(50).then(|| host.name.clone());
    Some(match random.draw_below(20) {
        drawn @ 0..7 => Command::ChangePrimary(
            name,
            PrimaryChange::Request(SwitchRequest { to, accepts_loss: drawn == 0 }),
        ),
        7 | 8 => {
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.replicas = 2 + random.draw_index(hosts.len().max(2) - 1) as u32;
            spec.primary.as_mut()?.sync = 1 + random.draw_below(u64::from(spec.replicas) - 1) as u32;
            Command::Deploy { spec: Arc::new(spec) }
        }
        9 => Command::ChangeData(
            state.replica_slots(service).nth(random.draw_index(3))?,
            DataChange::StartEmpty,
        ),
        drawn if service.spec.database.is_some() => {
            return choose_backup_command(state, &service.spec, drawn);
        }
        _ => return None,
    })
}

pub(super) fn put_backup_secret() -> Option<Command> {
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    Some(Command::ChangeAsset(
        "backup".parse().ok()?,
        AssetChange::PutConfig { body, replaces: None, is_held: false },
    ))
}

pub(super) fn deploy_with_backups(mut spec: ServiceSpec) -> Option<Command> {
    let file = parse_service(DATABASE_FILE, &SpecDefaults::default()).ok()?;
    (spec.database, spec.state.backup) = (file.database, file.state.backup);
    Some(Command::Deploy { spec: Arc::new(spec) })
}

/// Gives the database its backups first. `drawn` is 10 to 19.
fn choose_backup_command(state: &State, spec: &ServiceSpec, drawn: u64) -> Option<Command> {
    let change = match drawn {
        _ if state.configs.is_empty() => return put_backup_secret(),
        _ if spec.state.backup.is_none() => return deploy_with_backups(spec.clone()),
        10..13 => DataChange::RequestBackup,
        13..17 => DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false },
        17 => DataChange::KeepCurrent,
        _ => return None,
    };
    Some(Command::ChangeData(spec.name.first_slot(), change))
}

/// Plants the bug that elections count on two confirmations, while the primary waits for one.
pub(super) fn corrupt_rules(ctx: &SimContext, state: &mut State) {
    let name = state.primaries.keys().next().cloned();
    if let Some(name) = name.filter(|_| ctx.has_bug(BugKind::OneAnswerFewer)) {
        state.primaries.update(&name, |record| record.rules.iter_mut().for_each(|rule| rule.sync = 2));
    }
}
