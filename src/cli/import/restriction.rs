//! `--restrict-to`: gathers the facts by which the translation judges a restricted deploy. The command itself runs as
//! root, so the restriction holds only where its caller cannot choose the arguments, as in a forced command of SSH.

use std::collections::BTreeSet;

use quorate_import::{DeployRestriction, Imported};
use quorate_model::spec::ServiceSpec;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{ConfigName, PutConfigRequest};
use quorate_view::{ClusterView, SOURCE_PREFIX};

use super::ForeignFiles;
use super::archive::ProjectArchive;
use super::builder::ImageBuilder;
use super::builds::has_deployed_sources;
use crate::client::{ApiClient, write_call};

/// What the command line says about a restricted deploy.
#[derive(Clone)]
pub(crate) struct ProjectKey {
    pub(crate) project: String,
    pub(crate) allowed_images: Vec<String>,
}

impl ProjectKey {
    /// The name in releases and in the audit trail. No account has a colon in its name.
    pub(crate) fn name_deployer(&self) -> String {
        format!("key:{}", self.project)
    }

    pub(super) fn check_deployed(&self, view: &ClusterView) -> Result<(), ApiError> {
        let project = self.project.as_str();
        let own = Vec::from_iter(
            view.list_specs()
                .filter(|spec| spec.group.as_ref().is_some_and(|group| group.as_str() == project)),
        );
        if own.is_empty() || own.iter().any(|spec| spec.origin.restricted) {
            let reason = format!("{project} is not a project that an admin has deployed");
            return Err(ApiError::denied_because(reason, "deploy it once without --restrict-to"));
        }
        Ok(())
    }

    /// `imported` is the translation without a restriction.
    pub(super) async fn gather_facts(
        &self,
        client: &mut ApiClient,
        view: &ClusterView,
        imported: &Imported,
        archive: Option<&ProjectArchive>,
    ) -> Result<DeployRestriction, ApiError> {
        self.check_deployed(view)?;
        let unchanged =
            imported.builds.iter().filter(|build| archive.is_some() && has_deployed_sources(build, archive));
        // A clone uses the files of its original, and must not make them count as another project's.
        let is_of_own_clone =
            |spec: &ServiceSpec| spec.origin.clone_of.as_ref().is_some_and(|it| it.as_str() == self.project);
        let mut facts = DeployRestriction {
            project: self.project.clone(),
            allowed_images: self.allowed_images.clone(),
            deployed: view.list_specs().filter(|spec| !is_of_own_clone(spec)).cloned().collect(),
            deleted: view
                .nodes
                .values()
                .flat_map(|node| &node.deleted_data)
                .map(|folder| folder.slot.service.clone())
                .collect(),
            unchanged_builds: unchanged.map(|build| build.service.clone()).collect(),
            ..DeployRestriction::default()
        };
        facts.local_images = match list_local_images().await {
            Ok(images) => images,
            // An edit may be made on a machine without an engine.
            Err(_) if archive.is_none() => BTreeSet::new(),
            Err(error) => return Err(ApiError::from_error(&error)),
        };
        let own = BTreeSet::from_iter(
            view.list_specs()
                .filter(|spec| facts.includes(spec) || is_of_own_clone(spec))
                .map(|spec| spec.name.to_string()),
        );
        let configs = write_call!(client, ConfigServiceClient::list_configs, ConfigName::default())?.items;
        // The list leaves out the stored files of projects.
        let reserved = imported.configs.iter().filter(|file| file.name.starts_with(SOURCE_PREFIX));
        facts.foreign_configs.extend(reserved.map(|file| file.name.clone()));
        for stored in configs {
            let Some(file) = imported.configs.iter().find(|file| file.name == stored.name) else { continue };
            // A failed release leaves files that nothing uses, and the next one has to store them again.
            let is_own = if stored.used_by.is_empty() {
                stored.by.split([' ', '@']).next() == Some(self.name_deployer().as_str())
            } else {
                stored.used_by.iter().all(|user| own.contains(user))
            };
            if !is_own {
                facts.foreign_configs.insert(stored.name);
                continue;
            }
            let request = PutConfigRequest {
                config: stored.name.clone(),
                value: file.bytes.clone().into(),
                secret: file.is_secret,
                ..PutConfigRequest::default()
            };
            if write_call!(client, ConfigServiceClient::plan_config, request)
                .is_ok_and(|plan| plan.keeps_config)
            {
                facts.unchanged_configs.insert(stored.name);
            }
        }
        Ok(facts)
    }
}

impl ForeignFiles {
    /// The key that has sent these files. Its restriction also holds for an admin's edit, because the files were judged
    /// only with the variables of that time: `privileged: ${DEBUG:-false}` passes until somebody sets `DEBUG`.
    pub(super) fn find_author_key(&self) -> Option<ProjectKey> {
        let Some(edit) = &self.edit else { return self.key.clone() };
        let allowed_images = edit.released.images_of_key.clone()?;
        Some(ProjectKey { project: edit.released.project.clone(), allowed_images })
    }

    /// `unjudged` is the translation without a restriction.
    pub(super) fn translate_restricted(
        &mut self,
        node: String,
        mut facts: DeployRestriction,
        mut unjudged: Imported,
    ) -> Result<(Imported, Vec<String>), ApiError> {
        if self.edit.is_some() {
            // An edit builds nothing, and has only placeholders of the files that it keeps.
            facts.unchanged_builds.extend(unjudged.builds.iter().map(|build| build.service.clone()));
            let mut kept = Vec::from_iter(unjudged.configs.iter().map(|file| file.name.clone()));
            self.keep_unedited(&mut unjudged)?;
            kept.retain(|name| unjudged.configs.iter().all(|file| file.name != *name));
            facts.unchanged_configs.extend(kept);
        }
        self.options.restriction = Some(facts);
        let judged = self.translate(node);
        // The next check needs fresh facts.
        self.options.restriction = None;
        judged.map_err(|mut error| {
            if self.edit.is_some() {
                error.message.push_str(
"\nthese files came from a restricted key, so edits are restricted too; review them and deploy them from Git",
);
            }
            error
        })
    }
}

async fn list_local_images() -> anyhow::Result<BTreeSet<String>> {
    ImageBuilder::find().await?.list_local_images().await
}
