//! Checks that no release replaces a site that served by one that fails, and that none goes back by itself over data that
//! its new version has changed.

use quorate_model::ids::GroupName;
use quorate_model::routes::HOST_LABEL;
use quorate_state::{ReleaseFate, State};

use crate::ground_truth::CheckResult;
use crate::host::images::ImageFlaw;

/// Judges a release to which the planner has just given this fate.
pub(crate) fn check_verdict(before: &State, project: &GroupName, fate: ReleaseFate) -> CheckResult {
    let Some(candidate) = before.candidates.get(project) else { return Ok(()) };
    for (name, _) in candidate.changes.iter().filter(|(_, change)| change.has_started) {
        let Some(service) = before.services.get(name).filter(|_| candidate.earlier.contains_key(name)) else {
            continue;
        };
        let spec = &service.spec;
        let has_served = before.release_trials.get(project).and_then(|trial| trial.sites.get(name));
        let is_wrong = match (ImageFlaw::of(spec), fate) {
            (Some(ImageFlaw::AnswersErrors), ReleaseFate::Done) => {
                has_served.is_some_and(|site| site.serves_home_page)
                    && spec.labels.contains_key(HOST_LABEL)
                    && service.wanted_count() > 0
            }
            (Some(ImageFlaw::WritesAndCrashes), ReleaseFate::TakenBack) => {
                spec.container_options().volumes.iter().any(|volume| !volume.read_only)
                    && !spec.starts_first
                    && spec.update.is_none_or(|policy| policy.on_failure.is_none())
            }
            _ => false,
        };
        if is_wrong {
            return Err(format!("release {} of {project} is {fate:?} despite {name}", candidate.number));
        }
    }
    Ok(())
}
