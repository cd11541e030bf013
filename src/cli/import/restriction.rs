//! `--restrict-to`: gathers the facts by which the translation judges a restricted deploy. The command itself runs as
//! root, so the restriction holds only where its caller cannot choose the arguments, as in a forced command of SSH.

use std::collections::BTreeSet;

use quorate_import::{DeployRestriction, Imported};
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{ConfigName, PutConfigRequest};
use quorate_view::{ClusterView, SOURCE_PREFIX};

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
        let unchanged = imported.builds.iter().filter(|build| has_deployed_sources(build, archive));
        let mut facts = DeployRestriction {
            project: self.project.clone(),
            allowed_images: self.allowed_images.clone(),
            deployed: view.list_specs().cloned().collect(),
            deleted: view
                .nodes
                .values()
                .flat_map(|node| &node.deleted_data)
                .map(|folder| folder.slot.service.clone())
                .collect(),
            unchanged_builds: unchanged.map(|build| build.service.clone()).collect(),
            ..DeployRestriction::default()
        };
        facts.local_images = list_local_images().await.map_err(|error| ApiError::from_error(&error))?;
        let own = BTreeSet::from_iter(
            view.list_specs().filter(|spec| facts.includes(spec)).map(|spec| spec.name.to_string()),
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

async fn list_local_images() -> anyhow::Result<BTreeSet<String>> {
    ImageBuilder::find().await?.list_local_images().await
}
