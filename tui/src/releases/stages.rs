//! The stages of a release that is running or has failed: its images, then its steps and services in their order.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceRole;
use quorate_state::{ReleaseFate, ReleaseTurn};
use quorate_view::{ClusterView, InstanceState};

use super::answers::{ListedRelease, ReleaseList, ReleasedService};
use crate::rows::instances::service_instances;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StageStanding {
    Idle,
    Active,
    Done,
    Failed,
}

pub(crate) struct StageRow {
    pub name: String,
    pub standing: StageStanding,
    pub word: &'static str,
    /// The healthy instances of the new version, and the wanted ones.
    pub progress: Option<(usize, usize)>,
}

/// Puts each service after those that it depends on, and steps as early as that allows.
pub(crate) fn order_members(members: &mut Vec<ReleasedService>, view: &ClusterView) {
    let mut rest = std::mem::take(members);
    while !rest.is_empty() {
        let names: BTreeSet<ServiceName> = rest.iter().map(|member| member.service.clone()).collect();
        let rank = |member: &ReleasedService| {
            let service = view.services.get(&member.service);
            let waits =
                service.is_some_and(|it| it.spec.relations().required().any(|name| names.contains(name)));
            (waits, !member.is_step)
        };
        let first = rest.iter().map(rank).min();
        members.extend(rest.extract_if(.., |member| Some(rank(member)) == first));
    }
}

pub(crate) fn list_stages(list: &ReleaseList, release: &ListedRelease, view: &ClusterView) -> Vec<StageRow> {
    let mut rows = Vec::new();
    if release.is_unfinished() {
        let (standing, word) = match (list.is_prepared || list.awaits_backup, &release.failure) {
            (true, _) => (StageStanding::Done, "ready"),
            (false, None) => (StageStanding::Active, "preparing"),
            (false, Some(_)) => (StageStanding::Idle, "not ready"),
        };
        rows.push(StageRow { name: "images".to_owned(), standing, word, progress: None });
        if list.awaits_backup {
            let standing = StageStanding::Active;
            rows.push(StageRow { name: "backup".to_owned(), standing, word: "running", progress: None });
        }
    }
    if release.is_unfinished() || release.fate == Some(ReleaseFate::TakenBack) {
        rows.extend(release.members.iter().map(|member| describe_member(release, member, view)));
    }
    rows
}

fn describe_member(release: &ListedRelease, member: &ReleasedService, view: &ClusterView) -> StageRow {
    let service = view.services.get(&member.service);
    let is_paused = service.and_then(|it| it.rollout.as_ref()).is_some_and(|rollout| rollout.paused);
    let is_step = member.is_step
        || release.finished_steps.contains(&member.service)
        || (member.turn.is_none() && service.is_some_and(|it| it.spec.role() == ServiceRole::Step));
    let (standing, word) = match member.turn {
        _ if release.failed_service.as_ref() == Some(&member.service) => (StageStanding::Failed, "failed"),
        None if release.finished_steps.contains(&member.service) => (StageStanding::Done, "has run"),
        // A step that reaches no data of the cluster leaves no trace of its run.
        None if is_step => (StageStanding::Idle, "not undone"),
        None => (StageStanding::Idle, "as before"),
        Some(ReleaseTurn::Through) => (StageStanding::Done, "done"),
        Some(_) if is_paused => (StageStanding::Idle, "paused"),
        Some(ReleaseTurn::Waiting) => (StageStanding::Idle, "waiting"),
        Some(ReleaseTurn::Begun) if member.is_step => (StageStanding::Active, "running"),
        Some(ReleaseTurn::Begun) => (StageStanding::Active, "replacing"),
    };
    let has_begun = matches!(member.turn, Some(ReleaseTurn::Begun | ReleaseTurn::Through));
    let progress = service.filter(|_| has_begun && !member.is_step).map(|service| {
        let healthy = service_instances(view, service.name.as_str()).filter(|it| {
            it.version == service.version
                && it.observed
                && it.state == InstanceState::Running
                && it.health.is_good()
        });
        let wanted = service.replicas.wanted as usize;
        (healthy.count().min(wanted), wanted)
    });
    let name = if is_step { format!("step {}", member.label) } else { member.label.clone() };
    StageRow { name, standing, word, progress }
}
