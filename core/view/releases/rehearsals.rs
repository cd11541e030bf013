//! Selects the rehearsals that the list of a project's releases shows.

use quorate_model::ids::GroupName;
use quorate_model::project_clone::ClonePurpose;
use quorate_model::project_clone::rehearsal::Rehearsal;
use quorate_state::{CloneStage, State};

#[derive(Debug)]
pub struct ShownRehearsal {
    /// The release that has followed it, or 0 if none has.
    pub release: u64,
    /// True while its clone exists and no result is recorded. The deploy that began it may also have been interrupted.
    pub is_running: bool,
    pub rehearsal: Rehearsal,
}

/// Lists the rehearsals, newest first. One that no release has followed is dropped once another release has begun.
pub fn list_rehearsals(state: &State, project: &GroupName) -> Vec<ShownRehearsal> {
    let recorded = || state.rehearsals.range((project.clone(), 0)..=(project.clone(), u64::MAX));
    let end = |rehearsal: &Rehearsal| rehearsal.at + rehearsal.took;
    let running = state.project_clones.values().find(|clone| {
        clone.order.original == *project
            && clone.order.purpose == ClonePurpose::Rehearsal
            && clone.stage == CloneStage::Open
            && recorded().all(|(_, rehearsal)| end(rehearsal) < clone.at)
    });
    let released_at = state.releases_of(project).next().map(|(_, release)| release.at);
    let is_news = |rehearsal: &Rehearsal| running.is_none() && Some(end(rehearsal)) >= released_at;
    let kept = recorded().filter(|((_, release), rehearsal)| *release > 0 || is_news(rehearsal));
    let mut shown = Vec::from_iter(kept.map(|((_, release), rehearsal)| ShownRehearsal {
        release: *release,
        is_running: false,
        rehearsal: Rehearsal::clone(rehearsal),
    }));
    shown.extend(running.map(|clone| ShownRehearsal {
        release: 0,
        is_running: true,
        rehearsal: Rehearsal { at: clone.at, ..Rehearsal::default() },
    }));
    shown.sort_by_key(|it| (it.release > 0, std::cmp::Reverse(it.release)));
    shown
}
