//! Checks that what is said of a release is what happened: the plan of a rollback, a release's fate, and which release is
//! the current one. Each drawn release has tags of its own, so an image shows which release a process belongs to.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::ServiceRole;
use quorate_state::{ReleaseFate, ReleaseMember, RollbackKind, ServiceRecord, State};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::images::{ImageFlaw, image_of};

fn find_live<'a>(state: &'a State, name: &ServiceName) -> Option<&'a ServiceRecord> {
    state.services.get(name).filter(|service| !service.deleting)
}

fn has_other_image(state: &State, member: &ReleaseMember) -> bool {
    find_live(state, &member.spec.name).is_some_and(|now| image_of(&now.spec) != image_of(&member.spec))
}

/// Compares an accepted rollback with the plan that its command prints.
pub(crate) fn check_rollback(
    before: &State,
    after: &State,
    project: &GroupName,
    to: Option<u64>,
) -> CheckResult {
    let plan = before
        .plan_project_rollback(project, to)
        .map_err(|why| format!("{project} is rolled back although its plan says: {why}"))?;
    for (name, member) in &plan.members {
        if find_live(after, name).is_none() || has_other_image(after, member) {
            return Err(format!("{:?} does not restore {name}", plan.kind));
        }
    }
    let others =
        before.services.iter().filter(|(name, old)| !old.deleting && !plan.members.contains_key(*name));
    for (name, old) in others.filter(|(_, old)| old.spec.group.as_ref() == Some(project)) {
        let is_pruned =
            after.candidates.get(project).is_some_and(|candidate| candidate.pruned.contains(name));
        let kept = find_live(after, name).filter(|_| !is_pruned);
        if plan.removed.contains(name) != kept.is_none() || kept.is_some_and(|now| now.spec != old.spec) {
            return Err(format!("{:?}, which removes {:?}, is wrong about {name}", plan.kind, plan.removed));
        }
    }
    let is_empty = plan.members.is_empty() && plan.removed.is_empty();
    let is_recorded = after.releases_of(project).next().is_none_or(|(newest, release)| match plan.kind {
        RollbackKind::GiveUp(number) | RollbackKind::AlreadyBack(number) => {
            newest == number && release.fate == ReleaseFate::TakenBack
        }
        RollbackKind::Restore(number) => is_empty || release.restores == Some(number),
    });
    if is_recorded { Ok(()) } else { Err(format!("{project} has no record of {:?}", plan.kind)) }
}

/// Judges a release that has just got its fate. `edited` has the services that were changed outside a release.
pub(crate) fn check_fate(
    before: &State,
    after: &State,
    (project, number): (&GroupName, u64),
    edited: &BTreeSet<ServiceName>,
) -> CheckResult {
    let Some(release) = after.find_release(project, number) else { return Ok(()) };
    let complain =
        |what: String| Err(format!("release {number} of {project} is {:?}, but {what}", release.fate));
    let is_open = after.candidates.get(project).is_some_and(|candidate| candidate.number == number);
    if is_open != matches!(release.fate, ReleaseFate::Running | ReleaseFate::Held) {
        return complain("the project's candidate disagrees".to_owned());
    }
    let candidate = before.candidates.get(project).filter(|candidate| candidate.number == number);
    let Some(candidate) = candidate else { return Ok(()) };
    if release.fate == ReleaseFate::TakenBack
        && let Some(member) = candidate.earlier.values().find(|member| has_other_image(after, member))
    {
        return complain(format!("{} has not returned", member.spec.name));
    }
    if release.fate == ReleaseFate::Done {
        for (name, member) in release.members.iter().filter(|(name, _)| !edited.contains(*name)) {
            // A site that answers errors may replace one that did too. A step is judged by its exit, and not by a check.
            let is_harmless = |flaw| {
                flaw == ImageFlaw::AnswersErrors
                    || (flaw == ImageFlaw::FailsCheck && member.spec.role() == ServiceRole::Step)
            };
            let is_bad = ImageFlaw::of(&member.spec).is_some_and(|flaw| !is_harmless(flaw))
                && candidate.changes.contains_key(name)
                && find_live(after, name).is_some_and(|service| service.wanted_count() > 0);
            if is_bad || has_other_image(after, member) {
                return complain(format!("{name} does not work with {:?}", image_of(&member.spec)));
            }
        }
    }
    Ok(())
}

/// Checks that each process of a settled project belongs to its current release. Liveness judges what is still open.
pub(crate) fn check_settled(state: &State, hosts: &[SimHost], edited: &BTreeSet<ServiceName>) -> CheckResult {
    for process in hosts.iter().flat_map(|host| &host.processes) {
        let name = &process.slot.service;
        let Some(project) = state.project_of(name) else { continue };
        if state.candidates.contains_key(project)
            || state.running_rollout(name).is_some()
            || edited.contains(name)
            || process.spec.is_job_attempt()
        {
            continue;
        }
        let (number, release) =
            state.current_release(project).ok_or_else(|| format!("{project} has no current release"))?;
        let image = image_of(&process.spec);
        if release.members.get(name).is_some_and(|member| image_of(&member.spec) != image) {
            return Err(format!("{name} runs {image:?}, which is not of release {number}"));
        }
    }
    Ok(())
}
