//! Takes the text of the cockpit's editor in place of files, and stores the source of each release for later edits.

use std::path::Path;
use std::time::Duration;

use quorate_cockpit::command_line::{HandedInput, ProjectEdit, with_cockpit};
use quorate_cockpit::project_source::ProjectSource;
use quorate_import::{
    BuildChoice, BuildRequest, ForeignFormat, ImportOptions, Imported, InputFile, Remark, find_compose_files,
    find_pinned_node, import_files,
};
use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{OnChange, ServiceSpec};
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ConfigName, ConfigVersion, PutConfigRequest, WriteOptions};
use quorate_view::{ClusterView, SOURCE_PREFIX};

use super::host::{LocalFiles, make_absolute};
use super::source_host::SourceHost;
use super::{ForeignFiles, GivenFiles, TranslationArgs, print_notes, refusal_error, shorten_path};
use crate::client::{ApiClient, write_call};
use crate::releases::fetch::fetch_releases;

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const DEPLOY_THE_FOLDER: &str = "make this change in the project's folder, and deploy that";

/// What an edit leaves as it was released.
#[derive(Debug, Default)]
pub(super) struct UneditedParts {
    /// The configurations that keep their deployed versions, as `NAME@VERSION`.
    pub configs: Vec<String>,
    remarks: Vec<Remark>,
}

impl UneditedParts {
    /// A remark that has only moved to another line is the same.
    pub fn has_remark(&self, remark: &Remark) -> bool {
        self.remarks
            .iter()
            .any(|old| old.detail.field == remark.detail.field && old.detail.message == remark.detail.message)
    }
}

pub(super) fn list_compose_files(source: &ProjectSource) -> Vec<InputFile> {
    let read =
        |path: &String| Some(InputFile { path: path.clone(), text: source.find_text(path)?.text.clone() });
    source.compose_files.iter().filter_map(read).collect()
}

/// The options with which these files were translated.
pub(super) fn recall_options(source: &ProjectSource, others: ImportOptions) -> ImportOptions {
    let recorded = source.options.clone();
    ImportOptions {
        name: Some(source.project.clone()),
        is_folder: recorded.is_folder,
        start_folder: recorded.start_folder,
        is_archive: recorded.is_archive,
        builds: if recorded.builds_all { BuildChoice::All } else { BuildChoice::Needed },
        allows_any_node: recorded.allows_any_node,
        folders_as_volumes: recorded.folders_as_volumes,
        node: recorded.node,
        profiles: recorded.profiles,
        env_files: recorded.env_files,
        variables: recorded.variables,
        ..others
    }
}

fn is_member(spec: &ServiceSpec, project: &str) -> bool {
    spec.group.as_ref().is_some_and(|group| group.as_str() == project)
}

impl TranslationArgs {
    pub(crate) fn take_input(&self, input: HandedInput) -> Result<GivenFiles, ApiError> {
        match input {
            HandedInput::Text { text, folder } => self.take_text(text, &folder),
            HandedInput::Edit(edit) => self.take_edit(edit).map(GivenFiles::Foreign),
        }
    }

    fn take_text(&self, text: String, folder: &Path) -> Result<GivenFiles, ApiError> {
        let has_name = text.lines().any(|line| line.starts_with("name:") || line.contains("\"name\":"));
        let shown = make_absolute(folder)?;
        let given = self.classify_files(vec![InputFile { path: format!("{shown}/"), text }], &[], false)?;
        if let GivenFiles::Foreign(files) = &given {
            if !folder.is_dir() {
                return Err(ApiError::usage(
                    format!("{shown} is not a folder"),
                    "choose another with ctrl-t",
                ));
            }
            // Every pasted project would be called `root`, replace the one before, and miss its volumes.
            if files.is_compose()
                && !has_name
                && find_compose_files(&shown, &files.options, &LocalFiles).is_none()
            {
                return Err(ApiError::usage(
                    format!("the Compose file has no name, and {shown} is not the folder of a project"),
                    "add a line such as name: shop, with the name that it has under Compose, or choose its folder with ctrl-t",
                ));
            }
            with_cockpit(|call| call.deploy.folder = Some(shown));
        }
        Ok(given)
    }

    fn take_edit(&self, edit: Box<ProjectEdit>) -> Result<ForeignFiles, ApiError> {
        let options = Box::new(recall_options(&edit.edited, self.to_options()?));
        let files = list_compose_files(&edit.edited);
        Ok(ForeignFiles { edit: Some(edit), ..ForeignFiles::new(ForeignFormat::Compose, files, options) })
    }
}

impl ForeignFiles {
    /// The node that an edited project is tied to. It has the project's paths, wherever the edit is made.
    pub(super) fn find_edited_node(&self, view: &ClusterView) -> Option<String> {
        let project = &self.edit.as_ref()?.released.project;
        view.list_specs().filter(|spec| is_member(spec, project)).find_map(find_pinned_node)
    }

    /// Takes the builds, files and folders that an edit leaves alone out of the deploy.
    pub(super) fn keep_unedited(&self, imported: &mut Imported) -> Result<UneditedParts, ApiError> {
        let Some(ProjectEdit { released, edited, .. }) = self.edit.as_deref() else {
            return Ok(UneditedParts::default());
        };
        let variables = released.options.variables.clone();
        let options = ImportOptions { variables, ..ImportOptions::clone(&self.options) };
        let host = SourceHost::new(released, None);
        let before = import_files(self.format, &list_compose_files(released), &options, Some(&host))
            .map_err(|refusals| refusal_error(&refusals))?;
        let is_built = |build: &BuildRequest| {
            build.deployed_image.is_some()
                && before.builds.iter().any(|old| old.service == build.service && old.recipe == build.recipe)
        };
        if let Some(build) = imported.builds.iter().find(|build| !is_built(build)) {
            let message = format!(
                "the edit needs a new image of {}, and a release has no sources to build",
                build.service
            );
            return Err(ApiError::rejected(message, DEPLOY_THE_FOLDER));
        }
        imported.builds.clear();
        imported.skipped_builds.clear();
        imported.missing_folders.retain(|path| !before.missing_folders.contains(path));
        let members = options.deployed.iter().filter(|spec| is_member(spec, &released.project));
        let deployed = Vec::from_iter(members.clone().flat_map(|spec| spec.assets.stored_configs()));
        // After a rollback, no single version has all the variables of a service, so they are stored again.
        let restored = members.filter(|spec| {
            spec.assets
                .stored_configs()
                .any(|used| used.path.is_none() && used.on_change == OnChange::Nothing)
        });
        let layered = Vec::from_iter(restored.flat_map(|spec| spec.assets.stored_configs()));
        let mut kept = Vec::new();
        for config in std::mem::take(&mut imported.configs) {
            let versions =
                deployed.iter().filter(|used| used.name.as_str() == config.name).map(|used| used.version);
            let is_layered =
                layered.iter().any(|used| used.path.is_none() && used.name.as_str() == config.name);
            match versions.max().filter(|_| before.configs.contains(&config) && !is_layered) {
                Some(version) => kept.push(format!("{}@{version}", config.name)),
                None if released.has_placeholder(&config.path) => {
                    let message = format!("the edit needs the content of {}", shorten_path(&config.path));
                    return Err(ApiError::rejected(message, DEPLOY_THE_FOLDER));
                }
                None => imported.configs.push(config),
            }
        }
        // One remark covers every stray `$` of a file, so an old one must not hide a new one.
        let mut remarks = before.notes;
        remarks.retain(|Remark { file, .. }| {
            !released.variable_files.contains(file) || released.find_text(file) == edited.find_text(file)
        });
        Ok(UneditedParts { configs: kept, remarks })
    }

    /// Names the configurations that an edit replaces although their deployed content did not come from its files.
    pub(super) fn list_conflicts(&self, imported: &Imported, stored: &[ConfigVersion]) -> Vec<String> {
        let Some(ProjectEdit { released, .. }) = self.edit.as_deref() else { return Vec::new() };
        let members = self.options.deployed.iter().filter(|spec| is_member(spec, &released.project));
        let uses = Vec::from_iter(members.flat_map(|spec| spec.assets.stored_configs()));
        let conflicts = imported.configs.iter().filter_map(|config| {
            let name = config.name.as_str();
            let known = *released.config_versions.get(name)?;
            let deployed =
                uses.iter().filter(|used| used.name.as_str() == name).map(|used| used.version).max()?;
            let version = stored.iter().find(|it| it.name == name && it.version == deployed);
            let by = version.map_or("Somebody", |it| it.by.as_str());
            (deployed != known).then(|| {
                format!(
                    "{by} stored version {deployed} of {name}, which the editor does not show. \
                     This edit will overwrite it. To keep it, store your change with \
                     `quorate config put {name} -f FILE`."
                )
            })
        });
        conflicts.collect()
    }

    /// Marks the configurations that this deploy makes from the files. The others keep their recorded versions.
    pub(super) fn record_configs(&mut self, imported: &Imported) {
        let Some(source) = &mut self.source else { return };
        if let Some(edit) = &self.edit {
            source.config_versions.clone_from(&edit.released.config_versions);
        }
        source.config_versions.extend(imported.configs.iter().map(|config| (config.name.clone(), 0)));
    }

    /// Stores what an accepted deploy was translated from. `release` is 0 if the deploy changed nothing.
    pub(crate) async fn store_source(&mut self, client: &mut ApiClient, project: &str, release: u64) {
        let has_releases = self.options.level.is_some_and(|level| level >= FeatureLevel::V0_13);
        let Some(mut source) = self.source.take().filter(|_| has_releases) else { return };
        let warn = |note: String| {
            with_cockpit(|call| call.deploy.must_be_read = true);
            print_notes(&[note]);
        };
        if let Some((version, text)) = self.edit.take().and_then(|edit| edit.stored_variables)
            && let Err(error) =
                put_secret(client, format!("{project}.env"), text.into_bytes(), Some(version)).await
        {
            warn(format!(
                "{project}.env was not updated, so the next deploy will undo this edit: {}",
                error.message
            ));
        }
        project.clone_into(&mut source.project);
        source.release = release;
        if release == 0 {
            let Ok(list) = fetch_releases(client, project).await else { return };
            source.release = list.candidate.as_ref().map_or(list.current, |candidate| candidate.number);
        }
        if source.config_versions.values().any(|version| *version == 0) {
            for stored in list_newest_configs(client).await.unwrap_or_default() {
                if let Some(version) = source.config_versions.get_mut(&stored.name).filter(|it| **it == 0) {
                    *version = stored.version;
                }
            }
        }
        let bytes = serde_json::to_vec(&source).unwrap_or_default();
        let why = if bytes.len() > MAX_CONFIG_BYTES {
            format!("its Compose files and variables have more than {} KiB", MAX_CONFIG_BYTES >> 10)
        } else {
            match put_secret(client, format!("{SOURCE_PREFIX}{project}"), bytes, None).await {
                Err(error) if error.code != ErrorCode::Denied => error.message,
                _ => return,
            }
        };
        // Somebody who never edits in the cockpit would read this after every deploy.
        if with_cockpit(|_| ()).is_some() {
            warn(format!("this release cannot be edited in the cockpit: {why}"));
        }
    }
}

async fn list_newest_configs(client: &mut ApiClient) -> Option<Vec<ConfigVersion>> {
    let list = async { write_call!(client, ConfigServiceClient::list_configs, ConfigName::default()) };
    Some(tokio::time::timeout(STORE_TIMEOUT, list).await.ok()?.ok()?.items)
}

async fn put_secret(
    client: &mut ApiClient,
    config: String,
    bytes: Vec<u8>,
    replaces: Option<u64>,
) -> Result<(), ApiError> {
    let options = Some(WriteOptions { expected_plan: String::new(), ..client.write_options() });
    let request =
        PutConfigRequest { config, hold: true, options, value: bytes.into(), secret: true, replaces };
    let put = async { write_call!(client, ConfigServiceClient::put_config, request).map(drop) };
    tokio::time::timeout(STORE_TIMEOUT, put)
        .await
        .unwrap_or_else(|_| Err(ApiError::failed("no answer came", "")))
}

#[cfg(test)]
mod tests {
    use quorate_import::DeployRestriction;

    use super::*;
    use crate::import::restriction::ProjectKey;

    const PROJECT: &str = "name: shop\nservices:\n  web:\n    build: .\n    env_file: [.env]\n    \
                           volumes: ['./site.conf:/etc/site.conf:ro']\n";

    /// Releases the project, deletes its folder, and translates an edit of one file.
    fn edit_release(name: &str, text: &str) -> Result<(Imported, UneditedParts, ForeignFiles), ApiError> {
        let folder = tempfile::tempdir().unwrap();
        let files = [
            ("compose.yaml", PROJECT),
            (".env", "SPEED=slow\n"),
            ("site.conf", "a"),
            ("Dockerfile", "FROM scratch"),
        ];
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let args = TranslationArgs::default();
        let GivenFiles::Foreign(mut first) = args.read_files(&[folder.path().to_owned()])? else {
            panic!("not Compose")
        };
        first
            .options
            .built_images
            .insert("web".to_owned(), "localhost/quorate-build/shop/web:abc".to_owned());
        let deployed = first.translate("n1".to_owned())?.0;
        first.record_configs(&deployed);
        let released = ProjectSource { project: "shop".to_owned(), ..*first.source.unwrap() };
        let edited = released.with_edit(folder.path().join(name).to_str().unwrap(), text);
        drop(folder);
        let mut second =
            args.take_edit(Box::new(ProjectEdit { released, edited, stored_variables: None, commit: None }))?;
        second.options.deployed = deployed.services;
        let mut imported = second.translate("n1".to_owned())?.0;
        let kept = second.keep_unedited(&mut imported)?;
        Ok((imported, kept, second))
    }

    #[test]
    fn an_edit_of_a_variable_keeps_the_built_image_and_the_mounted_file_without_the_folder() {
        let (imported, kept, _) = edit_release(".env", "SPEED=fast\n").unwrap();
        assert!(imported.text.contains("shop/web:abc") && imported.builds.is_empty(), "{}", imported.text);
        assert_eq!(kept.configs, ["shop-site.conf@0"]);
        assert_eq!(imported.configs.len(), 1);
        assert_eq!(imported.configs[0].bytes, b"SPEED=fast\n");
    }

    #[test]
    fn an_edit_that_needs_a_build_is_refused() {
        let text = PROJECT.replace(": .\n", ": {context: ., target: test}\n");
        assert_eq!(edit_release("compose.yaml", &text).map(drop).unwrap_err().code, ErrorCode::Rejected);
    }

    #[test]
    fn a_pasted_project_is_named_only_after_the_folder_of_a_project() {
        let folder = tempfile::tempdir().unwrap();
        let paste =
            || TranslationArgs::default().take_text("services: {web: {image: a}}".to_owned(), folder.path());
        assert!(paste().is_err());
        std::fs::write(folder.path().join("compose.yaml"), "").unwrap();
        assert!(paste().is_ok());
    }

    #[test]
    fn an_edit_conflicts_only_with_a_newer_version_of_what_it_replaces() {
        let (imported, _, mut files) = edit_release(".env", "SPEED=fast\n").unwrap();
        assert!(files.list_conflicts(&imported, &[]).is_empty());
        for used in files.options.deployed.iter_mut().flat_map(|spec| &mut spec.assets.configs) {
            used.version = 4;
        }
        let conflicts = files.list_conflicts(&imported, &[]);
        assert!(matches!(&conflicts[..], [only] if only.contains("version 4 of shop-env")), "{conflicts:?}");
    }

    #[test]
    fn only_the_remarks_that_an_edit_causes_are_new() {
        for (text, count) in [("SPEED=fast\n", 0), ("SPEED=a$not_set\n", 1)] {
            let (imported, kept, _) = edit_release(".env", text).unwrap();
            assert_eq!(imported.notes.iter().filter(|remark| !kept.has_remark(remark)).count(), count);
        }
    }

    #[test]
    fn an_edited_variable_gives_the_files_of_a_restricted_key_no_new_rights() {
        let folder = tempfile::tempdir().unwrap();
        let text = "name: shop\nservices:\n  web:\n    image: nginx\n    privileged: ${SHOP_DEBUG:-false}\n";
        let variables = folder.path().join(".env");
        std::fs::write(folder.path().join("compose.yaml"), text).unwrap();
        std::fs::write(&variables, "SPEED=slow\n").unwrap();
        let args = TranslationArgs::default();
        let GivenFiles::Foreign(mut first) = args.read_files(&[folder.path().to_owned()]).unwrap() else {
            panic!("not Compose")
        };
        first.key = Some(ProjectKey { project: "shop".to_owned(), allowed_images: Vec::new() });
        let deployed = first.translate("n1".to_owned()).unwrap().0.services;
        let released = ProjectSource { project: "shop".to_owned(), ..*first.source.unwrap() };
        let edit = |text: &str| {
            let edited = released.with_edit(variables.to_str().unwrap(), text);
            let edit =
                ProjectEdit { released: released.clone(), edited, stored_variables: None, commit: None };
            let mut files = args.take_edit(Box::new(edit)).unwrap();
            files.options.deployed.clone_from(&deployed);
            let project = files.find_author_key().unwrap().project;
            let facts =
                DeployRestriction { project, deployed: deployed.clone(), ..DeployRestriction::default() };
            let unjudged = files.translate("n1".to_owned()).unwrap().0;
            files.translate_restricted("n1".to_owned(), facts, unjudged).map(|_| files.source.unwrap())
        };
        assert!(edit("SPEED=fast\n").unwrap().images_of_key.is_some(), "the next edit is restricted too");
        let refusal = edit("SHOP_DEBUG=true\n").unwrap_err().message;
        assert!(refusal.contains("a restricted deploy may not"), "{refusal}");
    }
}
