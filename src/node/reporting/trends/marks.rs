//! Copies the releases and versions that State remembers into the marks of the graphs.

use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_model::event_kinds::DeployCause;
use quorate_model::units::WallMs;
use quorate_state::State;
use quorate_trends::{TrendMark, TrendMarkKind, TrendSpan};

use crate::context::NodeContext;

pub(super) async fn mark_deploys(context: &NodeContext) {
    let board = &context.local_work.trends;
    let state = context.applied_state();
    let revision = Some(state.revision);
    // An agent's part does not say which services belong to a project.
    if state.scope.is_some() || *lock(&board.marked) == revision {
        return;
    }
    let since = WallMs(cluster_now().0.saturating_sub(TrendSpan::Week.length().0));
    board.use_store(move |store| store.add_marks(list_marks(&state, since))).await;
    *lock(&board.marked) = revision;
}

fn list_marks(state: &State, since: WallMs) -> Vec<TrendMark> {
    let mut marks = Vec::new();
    for ((project, number), release) in state.releases.iter().filter(|(_, release)| release.at >= since) {
        // A release that an operator gave up has a reason too, but no service that failed.
        let has_failed = release.failure.as_ref().is_some_and(|failure| failure.service.is_some());
        marks.push(TrendMark {
            at: release.at,
            services: release.members.keys().cloned().collect(),
            kind: TrendMarkKind::Release { project: project.clone(), number: *number, has_failed },
        });
    }
    for (name, service) in state.services.iter().filter(|(name, _)| state.project_of(name).is_none()) {
        for deploy in
            service.versions.iter().filter(|deploy| deploy.at >= since && deploy.cause != DeployCause::Scale)
        {
            marks.push(TrendMark {
                at: deploy.at,
                services: vec![name.clone()],
                kind: TrendMarkKind::Version { service: name.clone(), version: deploy.version.0 },
            });
        }
    }
    marks
}

#[cfg(test)]
mod tests {
    use quorate_state::{Release, ReleaseFailure, ReleaseFate, ReleaseMembers};

    use super::*;

    #[test]
    fn a_release_that_an_operator_took_back_has_not_failed() {
        for (service, expected) in [(None, false), (Some("web".parse().unwrap()), true)] {
            let mut state = State::default();
            let release = Release {
                at: WallMs(1),
                by: String::new(),
                commit: None,
                restores: None,
                members: ReleaseMembers::new(),
                fate: ReleaseFate::TakenBack,
                failure: Some(ReleaseFailure { service, because: String::new() }),
                changed: state.revision,
            };
            state.releases.insert(("shop".parse().unwrap(), 2), release);
            let marks = list_marks(&state, WallMs(0));
            assert_eq!(matches!(marks[0].kind, TrendMarkKind::Release { has_failed: true, .. }), expected);
        }
    }
}
