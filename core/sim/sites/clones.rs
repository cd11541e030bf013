//! Gives the projects of a site something that a clone must not share, and draws what their owners ask of clones.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::asset::{ConfigBody, Digest};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_clone::{ClonePurpose, WantedCloneData};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{AssetChange, CloneAction, CloneResult, Command, DataChange};
use quorate_state::{CloneRequest, CloneStage, ProjectClone, ReleaseFate, State};

use super::compose::ComposeProject;
use super::releases;
use crate::host::database_server::MAJOR_VERSION;
use crate::host::process::ServiceBehaviour;
use crate::host::true_wall_clock;
use crate::random::SimRandom;

/// The names of a project's clones end in these. Operators use the first two.
const ENDINGS: [&str; 3] = ["pr1", "pr2", "proof"];
const LONGEST_DRAWN_LIFETIME: Millis = Millis(12_000);

/// Lets the service with the rows publish a fixed port, and have steps for clones.
pub(super) fn expose_original(project: &mut ComposeProject, index: usize, has_address: bool) {
    let address = if has_address { format!(", address: 10.0.0.{}", 70 + index) } else { String::new() };
    project.database_keys = format!(
        ", ports: ['{}:80'], x-quorate: {{on_clone: [scrub], on_proof: [check]{address}}}",
        8_080 + index
    );
}

/// The programs of a clone behave like those of its original.
pub(super) fn add_behaviours(
    behaviours: &mut BTreeMap<ServiceName, ServiceBehaviour>,
    project: &ComposeProject,
) {
    let Some(original) = project.group() else { return };
    let step = ServiceBehaviour {
        work_ms: 300,
        stop_ms: 100,
        runs_under_engine: true,
        ..ServiceBehaviour::default()
    };
    for name in project.list_possible_members().into_iter().chain(project.list_possible_tasks()) {
        let own = name.as_str().trim_start_matches(original.as_str());
        let behaviour = behaviours.get(&name).copied().unwrap_or_default();
        for ending in ENDINGS {
            for (kind, behaviour) in [("", behaviour), ("-on-clone", step), ("-on-proof", step)] {
                behaviours.extend(
                    format!("{original}-{ending}{kind}{own}").parse().ok().map(|name| (name, behaviour)),
                );
            }
        }
    }
}

pub(super) fn set_up_originals(
    behaviours: &mut BTreeMap<ServiceName, ServiceBehaviour>,
    projects: &mut [ComposeProject],
    random: &mut SimRandom,
) {
    for (index, project) in projects.iter_mut().enumerate() {
        if random.has_chance(60) {
            expose_original(project, index, random.has_chance(30));
        }
        add_behaviours(behaviours, project);
    }
}

pub(super) fn has_config(state: &State, name: &str) -> bool {
    state.configs.keys().any(|(known, _)| known.as_str() == name)
}

fn put_secret(name: &str) -> Option<Command> {
    let body =
        ConfigBody { bytes: vec![1; 48], sealed_by: Some(Digest([0; 32])), env_syntax: EnvSyntax::Literal };
    let change = AssetChange::PutConfig { body: Arc::new(body), replaces: None, is_held: false };
    Some(Command::ChangeAsset(name.parse().ok()?, change))
}

/// Stores the passwords of the servers. A simulated server needs none, but that of a clone is given its original's.
pub(super) fn list_missing_passwords(state: &State) -> Vec<Command> {
    let passwords =
        state.services.values().filter_map(|service| Some(service.spec.database.as_ref()?.password.as_str()));
    passwords.filter(|name| !has_config(state, name)).filter_map(put_secret).collect()
}

/// The requests of `deploy --data-from`, or none if the node refuses that at once.
pub(super) fn build_deploy(state: &State, request: CloneRequest, now_us: u64) -> Vec<Command> {
    let request = CloneRequest { postgres: Some(MAJOR_VERSION), ..request };
    let Ok(command) = state.plan_clone(&request, true_wall_clock(now_us)) else { return Vec::new() };
    let Command::DeployClone { specs, .. } = &command else { return Vec::new() };
    let login = specs.iter().find_map(|spec| spec.route.basic_auth.as_ref()).map(|secret| secret.as_str());
    login.filter(|name| !has_config(state, name)).and_then(put_secret).into_iter().chain([command]).collect()
}

/// The requests of one command line. Most operators wait for a release, or few clones would get to run.
pub(super) fn draw_commands(
    project: &mut ComposeProject,
    state: &State,
    random: &mut SimRandom,
    now_us: u64,
) -> Vec<Command> {
    let passwords = list_missing_passwords(state);
    let Some(original) = project.group().filter(|_| passwords.is_empty()) else { return passwords };
    if releases::find_newest_fate(project, state) != Some(ReleaseFate::Running)
        && (state.current_release(&original).is_none() || releases::needs_repair(project, state))
    {
        return Vec::from_iter(releases::draw_repair(project, state, random));
    }
    let ending = ENDINGS[usize::from(random.has_chance(15))];
    let Ok(name) = format!("{original}-{ending}").parse::<GroupName>() else { return Vec::new() };
    let is_open = state.project_clones.get(&name).is_some_and(|clone| clone.stage == CloneStage::Open);
    if is_open && random.has_chance(if state.candidates.contains_key(&name) { 85 } else { 40 }) {
        return Vec::new();
    }
    let command = match random.draw_below(20) {
        0..3 => Some(Command::RecordCloneResult(original, CloneResult::RequestProof)),
        3 => state
            .find_project_slot(&original)
            .map(|slot| Command::ChangeData(slot, DataChange::RequestBackup)),
        4..8 if is_open => Some(Command::SteerClone(name, CloneAction::Empty)),
        8..12 if is_open => Some(Command::SteerClone(name, CloneAction::Delete)),
        _ => {
            let purpose = if random.has_chance(80) { ClonePurpose::Copy } else { ClonePurpose::Rehearsal };
            let mut request = CloneRequest::new(name, original, purpose);
            request.data = (!is_open && random.has_chance(40)).then_some(WantedCloneData::LatestBackup);
            request.lifetime =
                random.has_chance(40).then(|| Millis(random.draw_between(1_000, LONGEST_DRAWN_LIFETIME.0)));
            if is_open || random.has_chance(40) {
                let mut branch = project.clone();
                branch.draw_release(random);
                request.services = branch.import(state);
            }
            return build_deploy(state, request, now_us);
        }
    };
    Vec::from_iter(command)
}

/// Spares the clones that soon expire, and the proofs, since those have to end by themselves. A proof of which an operator
/// has stopped a part would wait for a day. `now` is the leader's time of day, by which clones expire.
pub(crate) fn list_deletions(state: &State, now: WallMs) -> Vec<Command> {
    let stays = |name: &GroupName, clone: &ProjectClone| match clone.stage {
        CloneStage::Ending => false,
        CloneStage::Open if clone.order.purpose == ClonePurpose::Proof => {
            // A service that the original has scaled to zero has no instance in the proof's own release either.
            let members = state.releases_of(name).next().map(|(_, release)| &release.members);
            let began_empty =
                |name| members.and_then(|all| all.get(name)).is_some_and(|it| it.spec.replicas == 0);
            let services = state.list_clone_services(name);
            services.iter().any(|it| it.stopped || (it.spec.replicas == 0 && !began_empty(&it.spec.name)))
        }
        CloneStage::Open | CloneStage::Emptying => clone.expires > now + LONGEST_DRAWN_LIFETIME,
    };
    let staying = state.project_clones.iter().filter(|(name, clone)| stays(name, clone));
    staying.map(|(name, _)| Command::SteerClone(name.clone(), CloneAction::Delete)).collect()
}
