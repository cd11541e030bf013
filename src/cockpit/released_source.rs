//! Finds the files of the release that a project runs, for an edit in the cockpit or on the command line.

use quorate_import::{edit_variable, read_variables};
use quorate_model::ids::GroupName;
use quorate_proto::error::ApiError;
use quorate_proto::{ConfigValue, ListReleasesResponse, ReleaseFate};
use quorate_view::SOURCE_PREFIX;

use crate::project_source::ProjectSource;

/// The calls that a search needs.
pub trait SourceStore {
    /// Version 0 is the newest. Returns `None` if there is no such secret.
    fn fetch_secret(
        &mut self,
        name: String,
        version: u64,
    ) -> impl Future<Output = Result<Option<ConfigValue>, ApiError>>;

    fn fetch_releases(
        &mut self,
        project: &GroupName,
    ) -> impl Future<Output = Result<ListReleasesResponse, ApiError>>;
}

pub struct ReleasedSource {
    /// The deployed release.
    pub release: u64,
    /// The version of the secret that holds the files.
    pub version: u64,
    pub source: ProjectSource,
}

fn missing_error(project: &GroupName) -> ApiError {
    ApiError::rejected(
        format!("this release of {project} has no stored Compose file; an admin's next deploy stores it"),
        "",
    )
}

async fn fetch_source(
    store: &mut impl SourceStore,
    project: &GroupName,
    version: u64,
) -> Result<(u64, ProjectSource), ApiError> {
    let stored = store.fetch_secret(format!("{SOURCE_PREFIX}{project}"), version).await?;
    let stored = stored.ok_or_else(|| missing_error(project))?;
    // The parser's own error could quote the files.
    let source = serde_json::from_slice(&stored.value);
    Ok((stored.version, source.map_err(|_| ApiError::failed("the stored files cannot be read", ""))?))
}

/// Gives the files of a restored release the values that its rollback has kept.
fn keep_todays_values(source: &mut ProjectSource, today: &ProjectSource) -> Result<(), String> {
    for path in source.variable_files.clone() {
        let (Some(earlier), Some(newer)) = (source.find_text(&path), today.find_text(&path)) else {
            continue;
        };
        let known = read_variables(&newer.text)?;
        let mut text = newer.text.clone();
        for (name, value) in read_variables(&earlier.text)?.expose() {
            let is_restored = known
                .expose()
                .get(name)
                .is_none_or(|now| now != value && source.shown_variables.contains(name));
            if is_restored {
                text = edit_variable(&text, name, Some(value))?;
            }
        }
        *source = source.with_edit(&path, &text);
    }
    Ok(())
}

/// Fetches the files of the deployed release, or those in one version of the secret.
pub async fn fetch_released_source(
    store: &mut impl SourceStore,
    project: &GroupName,
    wanted_version: Option<u64>,
) -> Result<ReleasedSource, ApiError> {
    let (mut version, mut source) = fetch_source(store, project, 0).await?;
    let list = store.fetch_releases(project).await?;
    let release = list.candidate.as_ref().map_or(list.current, |candidate| candidate.number);
    // A rollback runs the files of the release that it restores.
    let mut equals = vec![release];
    for item in &list.items {
        if equals.contains(&item.number) {
            equals.extend(item.restores);
        }
    }
    let is_done =
        |number: u64| list.items.iter().any(|it| it.number == number && it.fate() == ReleaseFate::Done);
    let mut today = None;
    while wanted_version.map_or(!equals.contains(&source.release), |wanted| version > wanted) {
        // Below this release, the versions are older or belong to a deleted project of the same name.
        let may_follow = wanted_version.is_some() || equals.iter().any(|number| *number < source.release);
        if version <= 1 || !may_follow {
            return Err(missing_error(project));
        }
        if today.is_none() && is_done(source.release) {
            today = Some(source);
        }
        (version, source) = fetch_source(store, project, version - 1).await?;
    }
    let is_reverted = list.items.iter().any(|item| item.reverts_secrets && equals.contains(&item.number));
    if let Some(today) = today.filter(|_| !is_reverted) {
        keep_todays_values(&mut source, &today)
            .map_err(|why| ApiError::failed(format!("in the variables of {project}, {why}"), ""))?;
    }
    Ok(ReleasedSource { release, version, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_after_a_rollback_has_todays_secrets_and_the_restored_tag() {
        let [mut restored, today] = ["TAG=1\nKEY=revoked\nGONE=g\n", "TAG=2\nKEY=fresh\n"].map(|text| {
            let mut source =
                ProjectSource { variable_files: vec!["/a/.env".to_owned()], ..Default::default() };
            source.set_text("/a/.env", text.to_owned());
            source.shown_variables.insert("TAG".to_owned());
            source
        });
        keep_todays_values(&mut restored, &today).unwrap();
        assert_eq!(restored.find_text("/a/.env").unwrap().text, "TAG='1'\nKEY=fresh\nGONE='g'\n");
    }
}
