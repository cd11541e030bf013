//! Recognises the secrets in which deploys keep the files of a project's releases.

use std::collections::BTreeSet;

use quorate_model::ids::{AssetName, GroupName};
use quorate_model::level::FeatureLevel;
use quorate_state::State;
use quorate_state::event::Event;

/// With a project's name, this names the secret that holds the files of its releases. Only admins read and write it.
pub const SOURCE_PREFIX: &str = "quorate.source.";

/// Storing and deleting these secrets is a part of a deploy or a deletion, which has events of its own.
pub(crate) fn is_about_source(event: &Event) -> bool {
    let Event::Noted { subject, .. } = event else { return false };
    subject.split_whitespace().nth(1).is_some_and(|name| name.starts_with(SOURCE_PREFIX))
}

/// Lists the secrets whose project has been deleted.
pub fn list_orphaned_sources(state: &State) -> BTreeSet<AssetName> {
    let is_gone = |project: GroupName| {
        state.releases_of(&project).next().is_none()
            && state.services.values().all(|service| service.spec.group.as_ref() != Some(&project))
    };
    let orphaned = state.configs.iter().filter_map(|((name, _), version)| {
        let project = name.as_str().strip_prefix(SOURCE_PREFIX)?.parse::<GroupName>().ok()?;
        let is_source = state.level >= FeatureLevel::V0_13 && version.content.sealed_by.is_some();
        (is_source && is_gone(project)).then(|| name.clone())
    });
    orphaned.collect()
}
