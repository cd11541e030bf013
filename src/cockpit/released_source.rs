//! Finds the files of the release that a project runs, for an edit in the cockpit or on the command line.

use quorate_import::{edit_variable, read_variables};
use quorate_model::ids::GroupName;
use quorate_proto::error::ApiError;
use quorate_proto::{ConfigValue, ListReleasesResponse, ProjectRelease, ReleaseFate};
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

/// Fetches the versions of a project's files with their numbers, newest first. It stops at those of the release `last`.
pub async fn fetch_sources(
    store: &mut impl SourceStore,
    project: &GroupName,
    last: Option<u64>,
) -> Result<Vec<(u64, ProjectSource)>, ApiError> {
    let mut sources: Vec<(u64, ProjectSource)> = Vec::new();
    let mut next = 0;
    while let Some(stored) = store.fetch_secret(format!("{SOURCE_PREFIX}{project}"), next).await? {
        // The parser's own error could quote the files.
        let source: ProjectSource = serde_json::from_slice(&stored.value)
            .map_err(|_| ApiError::failed("the stored files cannot be read", ""))?;
        // Such files belong to a deleted project of the same name.
        if sources.last().is_some_and(|(_, later)| source.release > later.release) {
            break;
        }
        let is_last = stored.version <= 1 || Some(source.release) == last;
        sources.push((stored.version, source));
        if is_last {
            break;
        }
        next = stored.version - 1;
    }
    Ok(sources)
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

/// The files that a release runs, with the version that holds them. A rollback runs those of the release that it restores,
/// with the values of the release that it replaces, and either of them may be a rollback too.
fn recall_source(
    number: u64,
    releases: &[ProjectRelease],
    sources: &[(u64, ProjectSource)],
) -> Result<Option<(u64, ProjectSource)>, String> {
    if let Some(own) = sources.iter().find(|(_, source)| source.release == number) {
        return Ok(Some(own.clone()));
    }
    let Some(release) = releases.iter().find(|release| release.number == number) else { return Ok(None) };
    let Some(restored) = release.restores.filter(|restored| *restored < number) else { return Ok(None) };
    let Some((version, mut source)) = recall_source(restored, releases, sources)? else { return Ok(None) };
    if !release.reverts_secrets {
        // A release that an operator has deployed has no stored files, so the one before it stands in.
        for replaced in releases
            .iter()
            .filter(|it| (restored..number).contains(&it.number) && it.fate() == ReleaseFate::Done)
        {
            if let Some((_, today)) = recall_source(replaced.number, releases, sources)? {
                keep_todays_values(&mut source, &today)?;
                break;
            }
        }
    }
    Ok(Some((version, source)))
}

/// Fetches the files of the deployed release, or those in one version of the secret.
pub async fn fetch_released_source(
    store: &mut impl SourceStore,
    project: &GroupName,
    wanted_version: Option<u64>,
) -> Result<ReleasedSource, ApiError> {
    let list = store.fetch_releases(project).await?;
    let release = list.candidate.as_ref().map_or(list.current, |candidate| candidate.number);
    let sources = fetch_sources(store, project, wanted_version.is_none().then_some(release)).await?;
    let unreadable = |why: String| ApiError::failed(format!("in the variables of {project}, {why}"), "");
    let deployed = recall_source(release, &list.items, &sources).map_err(unreadable)?;
    let (version, source) =
        match wanted_version.filter(|wanted| deployed.as_ref().is_none_or(|it| it.0 != *wanted)) {
            None => deployed.ok_or_else(|| missing_error(project))?,
            Some(wanted) => {
                let found = sources.into_iter().find(|(version, _)| *version == wanted);
                let (version, mut source) = found.ok_or_else(|| missing_error(project))?;
                deployed
                    .iter()
                    .try_for_each(|(_, today)| keep_todays_values(&mut source, today))
                    .map_err(unreadable)?;
                (version, source)
            }
        };
    Ok(ReleasedSource { release, version, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Releases 1 to 3 have files. Each rollback names the release that it restores, and whether with its values.
    fn recall_after(rollbacks: &[(u64, bool)]) -> String {
        let sources = [3, 2, 1].map(|release| {
            let variable_files = vec!["/a/.env".to_owned()];
            let mut source = ProjectSource { release, variable_files, ..Default::default() };
            source.set_text("/a/.env", format!("KEY=v{release}\n"));
            (release, source)
        });
        let restored = rollbacks.iter().map(|(to, with_values)| (Some(*to), *with_values));
        let releases = [(None, false); 3].into_iter().chain(restored).zip(1..);
        let mut releases =
            Vec::from_iter(releases.map(|((restores, reverts_secrets), number)| ProjectRelease {
                number,
                restores,
                reverts_secrets,
                fate: ReleaseFate::Done.into(),
                ..Default::default()
            }));
        releases.reverse();
        let (version, source) = recall_source(releases[0].number, &releases, &sources).unwrap().unwrap();
        format!("files {version}, {}", source.find_text("/a/.env").unwrap().text.trim())
    }

    #[test]
    fn an_edit_after_several_rollbacks_has_the_values_that_run() {
        assert_eq!(recall_after(&[(2, false), (1, false)]), "files 1, KEY=v3");
        assert_eq!(recall_after(&[(2, true), (1, false)]), "files 1, KEY=v2");
        assert_eq!(recall_after(&[(1, true), (3, true)]), "files 3, KEY=v3");
        assert_eq!(recall_after(&[(1, true), (3, true), (4, false)]), "files 1, KEY=v3");
    }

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
