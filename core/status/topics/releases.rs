//! The status lines of a project's release that has failed.

use quorate_model::ids::ServiceName;
use quorate_model::spec::ExecutorKind;
use quorate_view::{ClusterView, ProblemKind, ProjectReleaseView, ServiceView};

use super::services::{find_failing_instance, word_health};
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::phrases::{capitalize, quote_text};
use crate::remedy::{Remedy, RemedyInput};

/// True if the failure of this service holds the release of its project.
pub(crate) fn holds_release(view: &ClusterView, name: &ServiceName) -> bool {
    let held = view.find_release_of(name).filter(|release| release.is_held());
    held.and_then(|release| release.failure.as_ref()).is_some_and(|failure| failure.service == *name)
}

/// True if the service's project is held, or is taking the service back.
pub(super) fn is_told_by_release(view: &ClusterView, service: &ServiceView) -> bool {
    let running = service.rollout.as_ref().filter(|rollout| rollout.operation.is_some());
    running.and_then(|rollout| rollout.rollback.as_ref()).is_some_and(|rollback| rollback.release.is_some())
        || view.find_release_of(&service.name).is_some_and(ProjectReleaseView::is_held)
}

/// If the service fails on a host whose network is broken, its version may be sound, and the host comes first.
pub(super) fn advise_on_host_network(narrator: &Narrator<'_>, service: &ServiceView) -> Option<FittedText> {
    let node = find_failing_instance(narrator.view, &service.name)?.node.as_ref()?;
    let uses_docker = service.spec.workload.executor_kind() == ExecutorKind::Docker;
    let problem = narrator.find_node(node)?.problems.iter().find(|problem| {
        problem.kind == ProblemKind::BrokenNames || (uses_docker && problem.kind == ProblemKind::BrokenEgress)
    })?;
    let told = quote_text(&problem.describe());
    Some(forms!["{told}.", "Repair the network of {node} first.", "Repair the host's network first."])
}

pub(super) fn word_failed_release(
    narrator: &Narrator<'_>,
    release: &ProjectReleaseView,
) -> Option<StatusLines> {
    let ProjectReleaseView { project, number, .. } = release;
    let failure = release.failure.as_ref()?;
    let fate = narrator.voice.describe_fate(release);
    let reason = quote_text(&failure.because);
    let happened = forms![
        "Release {number} of {project} {fate}: {reason}.",
        "Release {number} of {project} {fate}.",
        "A release {fate}.",
    ];
    let culprit = narrator.find_service(&failure.service).filter(|service| !service.is_helper());
    let ailing =
        culprit.filter(|it| it.replicas.healthy < it.replicas.wanted && !release.steps.contains(&it.name));
    let logs = culprit.map(|it| narrator.point_to(&Remedy::Logs(it.name.clone()), "read its output"));
    let (word, cost, advice) = if release.is_held() {
        let advice = match release.advise_rollback() {
            Some(back) => {
                let how = match narrator.voice.find_input(&Remedy::RollBack(release.name.clone())) {
                    None | Some(RemedyInput::Shell(_)) => format!("Run `{back}`"),
                    Some(input) => format!("{} to roll it back", capitalize(&input.to_instruction())),
                };
                forms![
                    "{how}, or deploy a corrected file.",
                    "Roll the project back, or deploy a corrected file."
                ]
            }
            None => forms!["Deploy a corrected file."],
        };
        let cost = forms!["The project stays as far as the release came."];
        match culprit.and_then(|service| advise_on_host_network(narrator, service)) {
            Some(repair) => ("STUCK", cost, repair),
            None => ("BAD DEPLOY", cost, advice),
        }
    } else {
        ("ROLLED BACK", forms!["The project keeps its previous release."], forms!["Deploy a corrected file."])
    };
    let advice = advice.followed_by(&logs.unwrap_or_default());
    Some(narrator.lines(word, happened, ailing.map_or(cost, word_health), advice))
}
