//! The requests by which a site's operators release a project, roll it back, and repair it after the heal.

use quorate_model::group::GroupRules;
use quorate_model::ids::Version;
use quorate_state::command::{Command, ExistingData, ReleaseOrder};
use quorate_state::{ReleaseFate, ServiceRecord, State};

use super::compose::ComposeProject;
use crate::host::images::ImageFlaw;
use crate::random::SimRandom;

#[derive(Default)]
pub(super) struct DeployFlags {
    pub(super) prunes: bool,
    /// True if the deploy does not wait for an unfinished release.
    pub(super) replaces: bool,
    pub(super) data: Option<ExistingData>,
}

pub(super) fn build_deploy(project: &ComposeProject, state: &State, flags: DeployFlags) -> Option<Command> {
    let specs = project.import(state)?;
    let group = project.group()?;
    let present = list_services(project, state).into_iter().map(|service| service.spec.name.clone());
    let order = ReleaseOrder {
        data: flags.data,
        pruned: present.filter(|name| flags.prunes && specs.iter().all(|spec| spec.name != *name)).collect(),
        replaces: state.candidates.get(&group).filter(|_| flags.replaces).map(|candidate| candidate.number),
        ..ReleaseOrder::new(group)
    };
    Some(Command::DeployRelease { specs, order: Box::new(order) })
}

pub(super) fn draw_rollback(
    project: &ComposeProject,
    state: &State,
    random: &mut SimRandom,
) -> Option<Command> {
    let group = project.group()?;
    let (newest, _) = state.releases_of(&group).next()?;
    let to = random.has_chance(40).then(|| Version(1 + random.draw_below(newest)));
    let service = if random.has_chance(50) { project.owner() } else { state.name_project(&group) };
    Some(Command::RollBack { service: service?, to })
}

pub(super) fn find_newest_fate(project: &ComposeProject, state: &State) -> Option<ReleaseFate> {
    state.releases_of(&project.group()?).next().map(|(_, release)| release.fate)
}

/// True if only an operator can make the project settle. A running release has to end by itself, unless an operator has
/// stopped something that it may be waiting for.
pub(super) fn needs_repair(project: &ComposeProject, state: &State) -> bool {
    let services = list_services(project, state);
    let is_broken = |service: &&ServiceRecord| {
        let end = state.finished_run(&state.first_replica(service));
        service.wanted_count() > 0
            && (ImageFlaw::of(&service.spec).is_some() || end.is_some_and(|run| !run.is_finished_well()))
    };
    let is_missed = |service: &&ServiceRecord| {
        service.wanted_count() == 0 && state.referrers.contains_key(&service.spec.name)
    };
    match find_newest_fate(project, state) {
        Some(ReleaseFate::Held) => true,
        Some(ReleaseFate::Running) => services.iter().any(is_missed),
        _ => services.iter().any(is_broken),
    }
}

/// Does one of the two things that a held release advises: takes it back, or deploys a corrected file.
pub(super) fn draw_repair(
    project: &mut ComposeProject,
    state: &State,
    random: &mut SimRandom,
) -> Option<Command> {
    let group = project.group()?;
    let has_quota = |service: &&ServiceRecord| {
        state.group_rules(&service.spec).is_some_and(|rules| rules.instances.is_some())
    };
    if list_services(project, state).iter().any(has_quota) {
        return Some(Command::SetGroupRules { group, rules: GroupRules::default() });
    }
    let is_held = find_newest_fate(project, state) == Some(ReleaseFate::Held);
    if is_held && state.plan_project_rollback(&group, None).is_ok() && random.has_chance(50) {
        return Some(Command::RollBack { service: state.name_project(&group)?, to: None });
    }
    project.upgrade(None);
    build_deploy(project, state, DeployFlags { prunes: true, replaces: true, data: None })
}

pub(super) fn list_services<'a>(project: &ComposeProject, state: &'a State) -> Vec<&'a ServiceRecord> {
    let group = project.group();
    state.services.values().filter(|service| service.spec.group == group && !service.deleting).collect()
}
