//! Tells what a release deployed from what was changed while it was current. The next release stores those changes in
//! its record, so that a rollback returns to what ran. The versions of its services still have the earlier specs.

use quorate_model::ids::GroupName;
use quorate_model::units::WallMs;
use quorate_state::{Release, ReleaseFate, ReleaseMembers, State};

/// The members of a release at some moment.
#[derive(Debug)]
pub struct RecalledMembers {
    pub members: ReleaseMembers,
    /// True if a service remembers no version that is so old.
    pub may_include_later_changes: bool,
}

/// Returns the members of a release without the changes that were made after `moment`.
pub fn recall_members(
    state: &State,
    project: &GroupName,
    release: &Release,
    moment: WallMs,
) -> RecalledMembers {
    let mut recalled = RecalledMembers { members: release.members.clone(), may_include_later_changes: false };
    let later_releases =
        Vec::from_iter(state.releases_of(project).map(|(_, it)| it.at).filter(|at| *at > release.at));
    if release.fate != ReleaseFate::Done || later_releases.is_empty() {
        return recalled;
    }
    for (name, member) in &mut recalled.members {
        let Some(service) = state.services.get(name) else { continue };
        let versions = || service.versions.iter().filter(|known| !later_releases.contains(&known.at));
        let is_from_later = versions().any(|known| known.at > moment && known.spec == member.spec);
        match versions().find(|known| known.at <= moment) {
            Some(then) if is_from_later => member.spec = then.spec.clone(),
            Some(_) => {}
            None => recalled.may_include_later_changes = true,
        }
    }
    recalled
}
