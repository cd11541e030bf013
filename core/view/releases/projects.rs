//! Shows the release of a project as one thing, although each of its services has a rollout of its own.

use std::collections::BTreeMap;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::{ChangedMember, Release, ReleaseFate, ReleaseTurn, RolloutStage, State, advise};

use crate::model::cluster::{ClusterView, Explanation, NextStepView, OperationKindView, OperationView};
use crate::model::releases::{ProjectReleaseView, ReleaseFailureView};
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};

pub(crate) fn list_releases(state: &State) -> Vec<ProjectReleaseView> {
    let newest: BTreeMap<&GroupName, u64> =
        state.releases.keys().map(|(project, number)| (project, *number)).collect();
    newest.into_iter().filter_map(|(project, number)| release_view(state, project, number)).collect()
}

fn release_view(state: &State, project: &GroupName, number: u64) -> Option<ProjectReleaseView> {
    let release = state.find_release(project, number)?;
    let failure = match release.fate {
        ReleaseFate::Done | ReleaseFate::Replaced => return None,
        ReleaseFate::Running => None,
        // A first release has no way back, so its services speak for themselves.
        ReleaseFate::Held => Some(failure_view(state, project, state.find_held_release(project)?)?),
        ReleaseFate::TakenBack => Some(failure_view(state, project, release)?),
    };
    let changes = || state.candidates.get(project).into_iter().flat_map(|candidate| &candidate.changes);
    // A window or a pause is worth telling of, unless the release would not continue anyway.
    let waiting = changes().filter(|(name, change)| {
        let has_own_wait =
            state.rollouts.get(*name).is_some_and(|it| it.is_paused || it.stage == RolloutStage::Scheduled);
        change.turn == ReleaseTurn::Waiting && (!has_own_wait || release.fate == ReleaseFate::Held)
    });
    Some(ProjectReleaseView {
        project: project.clone(),
        name: state.name_project(project)?,
        number,
        steps: changes().filter(|(_, change)| change.is_step).map(|(name, _)| name.clone()).collect(),
        waiting: waiting.map(|(name, _)| name.clone()).collect(),
        failure,
    })
}

/// `None` if an operator gave the release up.
fn failure_view(state: &State, project: &GroupName, release: &Release) -> Option<ReleaseFailureView> {
    let failure = release.failure.as_ref()?;
    let name = failure.service.as_ref()?;
    let exists = state.services.get(name).is_some_and(|service| !service.deleting && !service.is_job());
    Some(ReleaseFailureView {
        service: if exists { name.clone() } else { project.name_whole()? },
        because: failure.because.clone(),
        taken_back_at: (release.fate == ReleaseFate::TakenBack).then(|| date_rollback(state, release)),
        is_way_back_refused: state.is_way_back_refused(project),
    })
}

/// A release records only when it began, but the services that it has restored record when that was.
fn date_rollback(state: &State, release: &Release) -> WallMs {
    let members = release.members.keys().filter_map(|name| state.services.get(name));
    let rollbacks = members.filter(|service| service.is_rolled_back()).filter_map(|it| it.last_change());
    rollbacks.map(|change| change.at).filter(|at| *at >= release.at).min().unwrap_or(release.at)
}

/// What an unfinished release does to this service, if the project has an earlier release to return to as a whole.
pub(crate) fn find_revocable_change(state: &State, name: &ServiceName) -> Option<ChangedMember> {
    let (_, candidate, change) = state.find_member_change(name)?;
    (!candidate.earlier.is_empty()).then_some(change)
}

/// The problem has the key of the service that has failed, so that both make one alert.
pub(crate) fn describe_problem(release: &ProjectReleaseView) -> Option<Problem> {
    let failure = release.failure.as_ref()?;
    let problem = |kind| Problem::of_service(&failure.service, kind, release.describe());
    Some(match failure.taken_back_at {
        Some(at) => problem(ProblemKind::FailedDeploy).with_start(at),
        None => problem(ProblemKind::HeldRelease).with_remedy(match release.advise_rollback() {
            Some(back) => format!("deploy a corrected file, or roll the project back: {back}"),
            None => "deploy a corrected file".to_owned(),
        }),
    })
}

/// Begins an explanation with a failed release, and with the ways out if that is held.
pub(crate) fn add_to_explanation(release: &ProjectReleaseView, why: &mut Explanation) {
    if release.failure.is_some() {
        why.because.insert(0, release.describe());
    }
    if release.is_held() {
        let what = format!("{} runs one whole release again", release.project);
        let condition = match release.advise_rollback() {
            Some(act) => advise!("you roll back: {back}; or deploy a corrected file", back = act),
            None => "you deploy a corrected file".to_owned().into(),
        };
        why.next.insert(0, NextStepView { what, when_ms: None, condition: Some(condition) });
    }
}

impl ClusterView {
    pub fn find_project_release(&self, project: &GroupName) -> Option<&ProjectReleaseView> {
        self.cluster.releases.iter().find(|release| release.project == *project)
    }

    /// The unfinished or failed release of this service's project.
    pub fn find_release_of(&self, name: &ServiceName) -> Option<&ProjectReleaseView> {
        self.find_project_release(self.services.get(name)?.group.as_ref()?)
    }

    /// The release whose failure this problem is.
    pub fn find_failed_release(&self, problem: &Problem) -> Option<&ProjectReleaseView> {
        let ProblemSubject::Service(name) = &problem.subject else { return None };
        self.cluster.releases.iter().find(|release| {
            release.failure.as_ref().filter(|it| it.service == *name).is_some_and(|it| {
                match it.taken_back_at {
                    Some(at) => problem.kind == ProblemKind::FailedDeploy && problem.since == Some(at),
                    None => problem.kind == ProblemKind::HeldRelease,
                }
            })
        })
    }

    /// The name of the project, if a rollback of this service has to take the whole project back: the service stands for
    /// its stack, or belongs to an unfinished release.
    pub fn find_rollback_project(&self, name: &ServiceName) -> Option<&ServiceName> {
        let unfinished = self.find_release_of(name).filter(|it| it.failure.is_none() || it.is_held());
        let owner = self.services.get(name).filter(|service| service.spec.stack.is_some());
        unfinished.map(|release| &release.name).or(owner.map(|service| &service.name))
    }

    pub fn is_release_step(&self, name: &ServiceName) -> bool {
        self.find_release_of(name).is_some_and(|release| release.steps.contains(name))
    }

    /// True for a rollout that has not begun, because it waits for its turn in a release.
    pub fn awaits_release_turn(&self, operation: &OperationView) -> bool {
        let mut waiting = self.cluster.releases.iter().flat_map(|release| &release.waiting);
        operation.kind == OperationKindView::Rollout && waiting.any(|name| name.as_str() == operation.target)
    }
}
