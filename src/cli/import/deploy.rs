//! Prepares the deploy of translated files: compares them with the cluster, and stores the files that they refer to.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_cockpit::change_words::shorten_member;
use quorate_cockpit::command_line::with_cockpit;
use quorate_host::local_discovery::shown_notes_file;
use quorate_import::{Imported, ImportedConfig};
use quorate_model::ids::GroupName;
use quorate_model::project_clone::{find_config_owner, name_clone_config};
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::ServiceSpec;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    ConfigName, ConfigVersion, DeployCloneRequest, DeployServiceRequest, PlanResponse, PutConfigRequest,
    WriteOptions,
};
use quorate_view::{CloneView, ClusterView};

use super::builds::{BuildFlags, ProjectBuilds};
use super::existing_data::{DataIntake, IntakeMode, has_node_here};
use super::host::find_local_node;
use super::shown_notes::ShownNotes;
use super::{ForeignFiles, describe_remark, print_notes, refusal_error, shorten_path};
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_view;
use crate::prune::UnlistedServices;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WantedNotes {
    All,
    /// Warnings about data, and the notes that no earlier deploy has shown.
    New,
    /// For the check before a build, which another check follows.
    None,
}

/// A translation that the cluster would accept.
pub(crate) struct ImportedDeploy {
    imported: Imported,
    plan: PlanResponse,
    /// The configurations that the cluster does not have yet.
    new_configs: Vec<String>,
    /// The configurations that an edit leaves alone, as `NAME@VERSION`.
    kept_configs: Vec<String>,
    intake: DataIntake,
    /// The name of a Compose project; empty for other formats.
    pub(crate) project: String,
    shown: ShownNotes,
}

fn build_put(config: &ImportedConfig, options: Option<WriteOptions>) -> PutConfigRequest {
    PutConfigRequest {
        config: config.name.clone(),
        // The deploy that follows rolls the new version out, together with the other changes.
        hold: options.is_some(),
        options,
        value: config.bytes.clone().into(),
        secret: config.is_secret,
        replaces: None,
    }
}

fn list_groups(imported: &Imported) -> BTreeSet<&GroupName> {
    imported.services.iter().filter_map(|spec| spec.group.as_ref()).collect()
}

/// Names the deleted services of the project whose data no service of the file will get back.
fn list_unused_data(imported: &Imported, view: &ClusterView) -> BTreeSet<String> {
    let groups = list_groups(imported);
    let deleted =
        view.nodes.values().flat_map(|node| node.deleted_data.iter()).map(|folder| &folder.slot.service);
    deleted
        .filter(|name| groups.iter().any(|group| name.as_str().starts_with(&format!("{group}-"))))
        .filter(|name| imported.services.iter().all(|spec| spec.name != **name || !spec.keeps_data_on_host()))
        .map(|name| {
            format!(
                "the deleted service {name} left data that no volume of this file uses; see `quorate deleted`"
            )
        })
        .collect()
}

/// Names the pause of a service that a front routes to, and whose only container stops before its successor starts.
fn note_on_pause(project: &str, spec: &ServiceSpec) -> Option<String> {
    let is_alone = spec.replicas == 1 && spec.job.is_none() && !spec.is_on_every_node();
    (is_alone && !spec.starts_first && spec.labels.contains_key(HOST_LABEL)).then(|| {
        let has_fixed_port = spec.list_host_ports(&[]).iter().any(|(_, port)| port.host > 0);
        format!(
            "{} does not answer while a deploy replaces it; to avoid that pause, add deploy: {{update_config: {{order: start-first}}}}{}",
            shorten_member(project, spec.name.as_str()),
            if has_fixed_port { " and publish no fixed host port" } else { "" }
        )
    })
}

/// Puts the user's own key and line into a refusal of the cluster. A node of an earlier release names no key.
fn locate_refusal(mut error: ApiError, imported: &Imported, omitted_configs: &[String]) -> ApiError {
    if let Some(mut remark) = error.key.take().and_then(|key| imported.locate_refusal(&key, omitted_configs))
    {
        error.remedy = std::mem::take(&mut remark.detail.remedy);
        error.message = describe_remark(&remark);
    } else if error.names_line() {
        error.message = format!("in the output of `quorate import`, {}", error.message);
    }
    error
}

/// Refuses to overwrite a configuration of an unrelated service.
fn check_config_users(
    imported: &Imported,
    stored: &[ConfigVersion],
    view: &ClusterView,
) -> Result<(), ApiError> {
    let groups = list_groups(imported);
    let is_related = |spec: &ServiceSpec| {
        spec.group.iter().chain(&spec.origin.clone_of).any(|group| groups.contains(group))
            || imported.services.iter().any(|own| own.name == spec.name)
    };
    for config in stored.iter().filter(|it| imported.configs.iter().any(|own| own.name == it.name)) {
        // The file api.env of the project shop has the same name as the variables of the project shop-api.
        let mut projects = view.list_specs().filter_map(|spec| spec.group.as_ref());
        if config.used_by.is_empty()
            && let Some(other) = projects.find(|group| config.name == format!("{group}.env"))
        {
            let message =
                format!("{} would be overwritten, but it holds the variables of {other}", config.name);
            return Err(ApiError::rejected(message, "rename the file"));
        }
        let mut users =
            view.list_specs().filter(|spec| config.used_by.iter().any(|it| it == spec.name.as_str()));
        if let Some(other) = users.find(|spec| !is_related(spec)) {
            let message =
                format!("the configuration {} would be overwritten, but {} uses it", config.name, other.name);
            return Err(ApiError::rejected(message, "choose another name with --name, or rename the file"));
        }
    }
    Ok(())
}

/// The project shop-api must not get the file api.env of the project shop as its variables.
fn check_variables_owner(project: &str, view: &ClusterView) -> Result<(), ApiError> {
    let name = format!("{project}.env");
    let is_taken = view.list_specs().any(|spec| {
        spec.group.as_ref().is_some_and(|group| project.starts_with(&format!("{group}-")))
            && spec.assets.stored_configs().any(|config| config.name.as_str() == name)
    });
    if is_taken {
        let message =
            format!("{name} is a file of another project, so it cannot hold the variables of {project}");
        return Err(ApiError::rejected(message, "rename that file, and delete its configuration"));
    }
    Ok(())
}

impl ForeignFiles {
    fn adopt_view(&mut self, view: &ClusterView) {
        self.options.level = Some(view.cluster.level);
        self.options.has_backup_repository = view.cluster.backup_repository.is_some();
        self.options.deployed = view
            .list_specs()
            .filter(|spec| spec.group.is_some() || spec.database.is_some() || quorate_import::is_front(spec))
            .cloned()
            .collect();
    }

    /// Gets what an archive cannot be translated without: its stored variables, and the places of its data.
    pub(crate) async fn complete_archive(&mut self, client: &mut ApiClient) -> Result<(), ApiError> {
        let Some(archive) = &mut self.archive else { return Ok(()) };
        let of_key = self.key.as_ref().map(|key| &key.project);
        if let Some(project) = of_key.or(self.options.name.as_ref()) {
            let fetched = fetch_view(client, false).await?;
            if let Some(key) = &self.key {
                key.check_deployed(&fetched.view)?;
            }
            check_variables_owner(project, &fetched.view)?;
            archive.fetch_variables(client, project).await?;
            self.read_archive_files()?;
            self.adopt_view(&fetched.view);
        }
        let Some(archive) = &self.archive else { return Ok(()) };
        if self.files.is_empty() {
            return Err(archive.refuse_missing_file("compose.yaml at its top", self.key.is_some()));
        }
        self.file_notes.extend(archive.note_committed_variables(&self.options));
        Ok(())
    }

    /// False if the files have no `build`, so that one check is enough.
    pub(crate) fn may_build(&mut self) -> bool {
        self.is_compose()
            && self.edit.is_none()
            && !self
                .translate("any".to_owned())
                .is_ok_and(|(imported, _)| imported.builds.is_empty() && imported.skipped_builds.is_empty())
    }
}

impl ImportedDeploy {
    /// Translates the files, prints the notes, and asks for a plan. Changes nothing.
    pub(crate) async fn check(
        client: &mut ApiClient,
        files: &mut ForeignFiles,
        flags: DeployServiceRequest,
        prune: bool,
        intake_mode: IntakeMode,
        wanted_notes: WantedNotes,
    ) -> Result<(Self, UnlistedServices), ApiError> {
        let fetched = fetch_view(client, false).await?;
        let edited_node = files.find_edited_node(&fetched.view);
        // The project may have left the node that its release was deployed to.
        if files.options.node.is_some() && edited_node.is_some() {
            files.options.node.clone_from(&edited_node);
        }
        let node = files
            .options
            .node
            .clone()
            .or_else(|| edited_node.clone())
            .unwrap_or_else(|| fetched.asked_node().to_string());
        if fetched.view.nodes.keys().all(|name| name.as_str() != node) {
            return Err(ApiError::not_found(format!("no node {node}"), "see `quorate nodes`"));
        }
        let is_here = find_local_node(client.data_dir.as_deref()).as_ref() == Some(&node);
        files.options.is_on_local_node = is_here;
        files.adopt_view(&fetched.view);
        let first_file = files.files.first().filter(|_| files.is_compose());
        let project_folder = first_file
            .and_then(|file| file.path.rsplit_once('/'))
            .map(|(folder, _)| Path::new(folder).to_owned());
        let (mut imported, mut notes) = files.translate(node.clone())?;
        if let Some(key) = files.find_author_key() {
            let facts = key.gather_facts(client, &fetched.view, &imported, files.archive.as_deref()).await?;
            (imported, notes) = files.translate_restricted(node.clone(), facts, imported)?;
        }
        let unedited = files.keep_unedited(&mut imported)?;
        files.record_configs(&imported);
        if let Some(clone) = &files.clone {
            if wanted_notes != WantedNotes::None {
                print_notes(&[notes, files.file_notes.clone()].concat());
            }
            return Self::check_for_clone(client, imported, (**clone).clone(), flags).await;
        }
        let own_clone =
            list_groups(&imported).into_iter().find_map(|group| fetched.view.find_clone(group.as_str()));
        if let Some(CloneView { name, original, .. }) = own_clone {
            return Err(ApiError::rejected_because(
                format!("{name} is a clone of {original}, and these files would not be sealed"),
                format!("add --data-from {original}, or first run `quorate delete {name}`"),
            ));
        }
        if !is_here && edited_node.is_none() && imported.assumes_local_node() {
            // One of the notes names the paths, and says why each of them is not shipped.
            print_notes(&notes);
            return Err(ApiError::usage(
                format!(
                    "the containers mount paths or volumes of a host, and {node} is not known to run on this one"
                ),
                "use --node to name the node that has them, or --any-node if all do; `quorate import` shows the mounts",
            ));
        }
        let can_build =
            is_here || imported.builds.is_empty() || has_node_here(client.data_dir.as_deref(), &fetched);
        if !can_build {
            return Err(ApiError::usage(
                "the project builds images, and no node of the cluster runs on this host",
                "send it to one: `git archive HEAD | ssh HOST sudo quorate deploy - --wait`",
            ));
        }
        let group = ServiceSpec::find_shared_project(&imported.services).filter(|_| files.is_compose());
        let project = group.map(ToString::to_string).unwrap_or_default();
        let mut shown = ShownNotes::default();
        if group.is_some() {
            let is_deployed = files.options.deployed.iter().any(|spec| spec.group.as_ref() == group);
            if wanted_notes == WantedNotes::New {
                let scope = format!("{} {project}", fetched.view.cluster.id);
                shown = ShownNotes::load(shown_notes_file(), scope, is_deployed);
            }
            let replaceable =
                imported.services.iter().filter(|spec| fetched.view.services.contains_key(&spec.name));
            notes.extend(replaceable.filter_map(|spec| note_on_pause(&project, spec)));
        }
        // The translation's remarks come first. A remark that has only moved to another line is not new.
        let mut remarks = imported.notes.iter();
        notes.retain(|note| match remarks.next() {
            Some(remark) => {
                (shown.admit((&remark.detail.field, &remark.detail.message)) || remark.is_about_data)
                    && !unedited.has_remark(remark)
            }
            None => shown.admit(note),
        });
        notes.extend(files.file_notes.iter().cloned());
        // These may be another project's.
        if files.key.is_none() {
            notes.extend(list_unused_data(&imported, &fetched.view));
        }
        if !imported.skipped_builds.is_empty() {
            let services = Vec::from_iter(imported.skipped_builds.iter().map(String::as_str)).join(", ");
            notes.push(format!(
                "no image is built for {services}, so changed sources are not deployed; to build, add --build"
            ));
        }
        imported.missing_folders.retain(|_| is_here);
        let missing_files = imported.refuse_missing_files();
        if !missing_files.is_empty() {
            return Err(ApiError::rejected(refusal_error(&missing_files).message, ""));
        }
        let staying =
            imported.compare_with(fetched.view.list_specs()).map_err(|why| ApiError::rejected(why, ""))?;
        if !prune {
            notes.extend(staying);
        }
        let mut intake = DataIntake::default();
        if let Some(folder) = project_folder {
            let data_dir = client.data_dir.as_deref();
            let mut found = Vec::new();
            intake =
                DataIntake::survey(&imported, &folder, &fetched, data_dir, intake_mode, &mut found).await?;
            if files.find_author_key().is_none() {
                notes.extend(found);
            } else if !intake.list_steps().is_empty() {
                let reason = "a restricted deploy may not copy data of this host into a volume";
                return Err(ApiError::denied_because(reason, "an admin has to deploy this change"));
            }
        }
        if wanted_notes != WantedNotes::None {
            print_notes(&notes);
        }
        let stored = write_call!(client, ConfigServiceClient::list_configs, ConfigName::default())?.items;
        check_config_users(&imported, &stored, &fetched.view)?;
        with_cockpit(|call| call.deploy.conflicts = files.list_conflicts(&imported, &stored));
        let kept_configs = unedited.configs;
        let names = imported.configs.iter().map(|config| config.name.clone());
        let new_configs = Vec::from_iter(names.filter(|name| stored.iter().all(|it| it.name != *name)));
        // Without `--prune`, the notes have named the services that stay.
        let leftovers = if prune {
            UnlistedServices::find(client, &imported.services, &imported.inactive_services, true).await?
        } else {
            UnlistedServices::none()
        };
        let request = DeployServiceRequest {
            project: project.clone(),
            prune: leftovers.pruned.names.clone(),
            config_versions: kept_configs.clone(),
            spec: imported.text_without(&new_configs),
            ..intake.add_to_request(flags)
        };
        let plan = write_call!(client, ServiceServiceClient::plan_service, request)
            .map_err(|error| locate_refusal(error, &imported, &new_configs))?;
        Ok((Self { imported, plan, new_configs, kept_configs, intake, project, shown }, leftovers))
    }

    /// A clone takes nothing from this host, and stores the files under names of its own.
    async fn check_for_clone(
        client: &mut ApiClient,
        mut imported: Imported,
        request: DeployCloneRequest,
        flags: DeployServiceRequest,
    ) -> Result<(Self, UnlistedServices), ApiError> {
        let missing_files = imported.refuse_missing_files();
        if !missing_files.is_empty() {
            return Err(ApiError::rejected(refusal_error(&missing_files).message, ""));
        }
        let clone: GroupName = request.name.parse()?;
        imported.missing_folders.clear();
        imported.rename_configs(|name| name_clone_config(&clone, name));
        let stored = write_call!(client, ConfigServiceClient::list_configs, ConfigName::default())?.items;
        let names = imported.configs.iter().map(|config| config.name.clone());
        let new_configs = Vec::from_iter(names.filter(|name| stored.iter().all(|it| it.name != *name)));
        let files = Some(DeployServiceRequest { spec: imported.text_without(&new_configs), ..flags });
        let project = request.original.clone();
        let plan =
            write_call!(client, ServiceServiceClient::plan_clone, DeployCloneRequest { files, ..request })
                .map_err(|error| locate_refusal(error, &imported, &new_configs))?;
        let (kept_configs, intake, shown) = Default::default();
        Ok((
            Self { imported, plan, new_configs, kept_configs, intake, project, shown },
            UnlistedServices::none(),
        ))
    }

    /// False if neither a service nor one of its files would change.
    pub(crate) async fn has_changes(&self, client: &mut ApiClient) -> Result<bool, ApiError> {
        let is_idle = self.plan.changes.is_empty() && self.plan.actions.is_empty();
        Ok(!is_idle || !self.list_file_changes(client).await?.is_empty())
    }

    pub(crate) fn imported(&self) -> &Imported {
        &self.imported
    }

    /// Builds the images, which every later translation of the files then names.
    pub(crate) async fn build_images(
        self,
        files: &mut ForeignFiles,
        flags: BuildFlags,
    ) -> Result<(), ApiError> {
        if !self.imported.builds.is_empty() {
            let builds =
                ProjectBuilds::survey(&self.imported.builds, files.archive.as_deref(), flags).await?;
            files.options.built_images = builds.run().await?;
        }
        Ok(())
    }

    /// Describes what [`Self::store_files`] would change.
    async fn list_file_changes(&self, client: &mut ApiClient) -> Result<Vec<String>, ApiError> {
        let mut steps = Vec::from_iter(
            self.imported.missing_folders.iter().map(|path| format!("create the folder {path}")),
        );
        steps.extend(self.intake.list_steps());
        for config in &self.imported.configs {
            let ImportedConfig { name, path, .. } = config;
            if self.new_configs.contains(name) {
                steps.push(format!("store {path} as the configuration {name}"));
            } else if !write_call!(client, ConfigServiceClient::plan_config, build_put(config, None))?
                .changes
                .is_empty()
            {
                steps.push(format!(
                    "store {path} as a new version of {name}, and replace the instances that use it"
                ));
            }
        }
        Ok(steps)
    }

    /// Returns the whole plan, and whether anything would change.
    pub(crate) async fn complete_plan(
        mut self,
        client: &mut ApiClient,
        files: &ForeignFiles,
        flags: BuildFlags,
    ) -> Result<(PlanResponse, bool), ApiError> {
        let mut steps = Vec::new();
        let builds = &self.imported.builds;
        if !builds.is_empty() {
            steps = ProjectBuilds::survey(builds, files.archive.as_deref(), flags).await?.list_steps();
            // The node misses the images that are yet to be built.
            self.plan
                .notes
                .retain(|note| !builds.iter().any(|build| note.contains(&build.provisional_image())));
        }
        steps.extend(self.list_file_changes(client).await?);
        if !steps.is_empty() {
            // The digest covers only what is stored already.
            self.plan.digest.clear();
        }
        let has_changes = !steps.is_empty() || !self.plan.changes.is_empty();
        self.plan.prepend_actions(steps);
        Ok((self.plan, has_changes))
    }

    /// Copies existing data in, stores the configurations, and creates missing folders as Compose does. Returns the service
    /// file, and the copies that the deploy has to name. The stored versions are added to `request`.
    pub(crate) async fn store_files(
        mut self,
        client: &mut ApiClient,
        request: &mut DeployServiceRequest,
    ) -> Result<(String, DataIntake), ApiError> {
        request.config_versions.append(&mut self.kept_configs);
        if !client.write_options().expected_plan.is_empty() {
            return match self.list_file_changes(client).await?.first() {
                Some(step) => Err(ApiError::rejected(
                    format!("the deploy would also {step}, which --expect cannot cover; nothing was changed"),
                    "deploy without --expect",
                )),
                None => {
                    self.shown.save();
                    Ok((self.imported.text, self.intake))
                }
            };
        }
        self.intake.copy_in().await?;
        for path in &self.imported.missing_folders {
            std::fs::create_dir_all(path).map_err(|error| {
                ApiError::failed(
                    format!("the folder {path} cannot be created: {error}"),
                    "create it, and deploy again",
                )
            })?;
        }
        if !self.imported.missing_folders.is_empty() {
            let paths = Vec::from_iter(self.imported.missing_folders.iter().map(String::as_str));
            print_notes(&[format!("created empty folders: {}", paths.join(", "))]);
        }
        for config in &self.imported.configs {
            let options = client.write_options();
            let stored =
                write_call!(client, ConfigServiceClient::put_config, build_put(config, Some(options)))?;
            if stored.config_version > 0 {
                request.config_versions.push(format!("{}@{}", config.name, stored.config_version));
            }
        }
        let mut names = self.imported.configs.iter().filter_map(|config| config.name.parse().ok());
        let is_for_clone = names.any(|name| find_config_owner(&name).is_some());
        for (kind, is_secret) in [("configurations", false), ("encrypted secrets", true)] {
            let stored = self.imported.configs.iter().filter(|config| config.is_secret == is_secret);
            let names = Vec::from_iter(
                stored.map(|config| format!("{} from {}", config.name, shorten_path(&config.path))),
            );
            if !names.is_empty() && !is_for_clone && self.shown.admit((kind, &names)) {
                print_notes(&[format!("stored as {kind}: {}", names.join(", "))]);
            }
        }
        self.shown.save();
        Ok((self.imported.text, self.intake))
    }
}
