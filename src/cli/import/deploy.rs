//! Prepares the deploy of translated files: compares them with the cluster, and stores the files that they refer to.

use quorate_import::{Imported, ImportedConfig};
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ConfigName, DeployServiceRequest, PlanResponse, PutConfigRequest, WriteOptions};

use super::host::find_local_node;
use super::{ForeignFiles, print_notes};
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_view;

/// A translation that the cluster would accept.
pub(crate) struct ImportedDeploy {
    imported: Imported,
    plan: PlanResponse,
    /// The configurations that the cluster does not have yet.
    new_configs: Vec<String>,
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

impl ImportedDeploy {
    /// Translates the files, prints the notes, and asks for a plan. Changes nothing.
    pub(crate) async fn check(
        client: &mut ApiClient,
        files: ForeignFiles,
        keep_replicas: bool,
    ) -> Result<Self, ApiError> {
        let fetched = fetch_view(client, false).await?;
        let node = files.options.node.clone().unwrap_or_else(|| fetched.asked_node().to_string());
        let is_here = find_local_node(client.data_dir.as_deref()).as_ref() == Some(&node);
        let (mut imported, mut notes) = files.translate(node)?;
        imported.missing_folders.retain(|_| is_here);
        notes.extend(
            imported.compare_with(fetched.view.list_specs()).map_err(|why| ApiError::rejected(why, ""))?,
        );
        print_notes(&notes);
        let stored = write_call!(client, ConfigServiceClient::list_configs, ConfigName::default())?.items;
        let names = imported.configs.iter().map(|config| config.name.clone());
        let new_configs = Vec::from_iter(names.filter(|name| stored.iter().all(|it| it.name != *name)));
        let request =
            DeployServiceRequest { spec: imported.text_without(&new_configs), options: None, keep_replicas };
        let plan =
            write_call!(client, ServiceServiceClient::plan_service, request).map_err(|mut error| {
                if error.message.starts_with("line ") {
                    error.message = format!("in the output of `quorate import`, {}", error.message);
                }
                error
            })?;
        Ok(Self { imported, plan, new_configs })
    }

    /// Returns the plan with what [`Self::store_files`] would do, and whether anything would change.
    pub(crate) async fn complete_plan(
        mut self,
        client: &mut ApiClient,
    ) -> Result<(PlanResponse, bool), ApiError> {
        let mut steps = Vec::from_iter(
            self.imported.missing_folders.iter().map(|path| format!("create the folder {path}")),
        );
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
        let has_changes = !steps.is_empty() || !self.plan.changes.is_empty();
        self.plan.actions.splice(..0, steps);
        Ok((self.plan, has_changes))
    }

    /// Stores the configurations, and creates missing folders as Compose does. Returns the service file.
    pub(crate) async fn store_files(self, client: &mut ApiClient) -> Result<String, ApiError> {
        for path in &self.imported.missing_folders {
            std::fs::create_dir_all(path).map_err(|error| {
                ApiError::failed(
                    format!("the folder {path} cannot be created: {error}"),
                    "create it, and deploy again",
                )
            })?;
            print_notes(&[format!("created the empty folder {path}")]);
        }
        for config in &self.imported.configs {
            let options = WriteOptions { expected_plan: String::new(), ..client.write_options() };
            write_call!(client, ConfigServiceClient::put_config, build_put(config, Some(options)))?;
            let kind = if config.is_secret { "secret" } else { "configuration" };
            print_notes(&[format!("{} is stored as the {kind} {}", config.path, config.name)]);
        }
        Ok(self.imported.text)
    }
}
