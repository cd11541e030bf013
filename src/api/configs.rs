//! ConfigService: configurations and secrets in versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::asset::{ConfigBody, MAX_CONFIG_BYTES};
use quorate_core::command::{Actor, AssetChange, Command, Proposal};
use quorate_core::env_file::parse_env_file;
use quorate_core::ids::{AssetName, Revision};
use quorate_core::spec::{OnChange, decode_text};
use quorate_core::state::State;
use tonic::{Request, Response, Status};

use super::artifacts::{load_state_for_assets, rejected_error};
use super::error::{ApiError, ErrorCode};
use super::proto::config_service_server::ConfigService;
use super::proto::{
    ConfigDiff, ConfigName, ConfigValue, ConfigVersion, ConfigVersions, DeleteConfigRequest, DeployedService,
    DiffConfigRequest, FieldChange, GetConfigRequest, PlanResponse, PutConfigRequest, RollBackConfigRequest,
    WriteOptions, WriteResponse,
};
use super::{deploy, read, write};
use crate::ports::NodeApi;

/// After it a diff is still right, but not the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct ConfigsApi(pub(super) Arc<dyn NodeApi>);

type NumberedBody<'a> = (u64, &'a Arc<ConfigBody>);

/// With all its versions, once one was sealed.
fn is_secret(state: &State, name: &AssetName) -> bool {
    state.configs.versions_of(name).any(|(_, it)| it.content.sealed_by.is_some())
}

fn require_version<'a>(
    state: &'a State,
    name: &AssetName,
    version: u64,
) -> Result<NumberedBody<'a>, ApiError> {
    let found = state.configs.find_version(name, version).map(|(number, it)| (number, &it.content));
    found.ok_or_else(|| match state.configs.find_version(name, 0) {
        Some(_) => ApiError::new(
            ErrorCode::NotFound,
            format!("no version {version} of {name}"),
            format!("see `quorate configs {name}`"),
        ),
        None => {
            ApiError::new(ErrorCode::NotFound, format!("no configuration {name}"), "see `quorate configs`")
        }
    })
}

/// The version that is asked for, or the one before `later`.
fn require_earlier<'a>(
    state: &'a State,
    name: &AssetName,
    asked: u64,
    later: u64,
) -> Result<NumberedBody<'a>, ApiError> {
    let version = Some(asked)
        .filter(|asked| *asked > 0)
        .or_else(|| state.configs.versions_of(name).map(|(number, _)| number).find(|number| *number < later));
    require_version(
        state,
        name,
        version.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("no version of {name} before {later}"), "")
        })?,
    )
}

fn diff_bodies(
    state: &State,
    name: &AssetName,
    (from, old): NumberedBody<'_>,
    (to, new): NumberedBody<'_>,
) -> String {
    match (decode_text(&old.bytes), decode_text(&new.bytes)) {
        _ if old == new => String::new(),
        _ if is_secret(state, name) => {
            format!("versions {from} and {to} of the secret {name} differ\n")
        }
        (Ok(old), Ok(new)) if old != new => {
            let diff = similar::TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&*old, &*new);
            diff.unified_diff().header(&format!("{name}@{from}"), &format!("{name}@{to}")).to_string()
        }
        _ => format!("versions {from} and {to} of {name} differ in their bytes\n"),
    }
}

/// A new version that is about to be put, with the State that it was made for.
struct ConfigWrite {
    before: Arc<State>,
    name: AssetName,
    change: AssetChange,
}

impl ConfigWrite {
    fn to_command(&self) -> Command {
        Command::ChangeAsset(self.name.clone(), self.change.clone())
    }

    /// What the write does to State as it was read.
    fn try_out(&self) -> State {
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: write::wall_now(),
            expected_revision: None,
            command: self.to_command(),
        };
        let mut after = State::clone(&self.before);
        after.apply(Revision(after.revision.0 + 1), &[proposal]);
        after
    }

    /// What changes in each service, and a note on those that no rollout tells of.
    fn describe_effects(&self, after: &State) -> (Vec<FieldChange>, Vec<String>) {
        let (name, mut changes, mut notes) = (&self.name, Vec::new(), Vec::new());
        let newest = after.configs.find_version(name, 0).map_or(0, |(number, _)| number);
        if newest > 1 && is_secret(after, name) && !is_secret(&self.before, name) {
            notes.push(format!("the earlier versions of {name} stay unsealed in logs and snapshots; change the passwords that they hold"));
        }
        for (service, record) in after.services.iter() {
            let Some(config) = record.spec.assets.configs.iter().find(|config| config.name == *name) else {
                continue;
            };
            let own = Vec::from_iter(
                deploy::list_changes(&self.before, &record.spec).into_iter().filter(|change| !change.by_hand),
            );
            match config.on_change {
                _ if config.version != newest => notes.push(format!(
                    "{service} keeps version {} until it is deployed with another",
                    config.version
                )),
                OnChange::Rewrite(signal) if !own.is_empty() && !record.stopped && !record.is_job() => {
                    let told = signal
                        .map(|signal| format!(", and {}", quorate_core::spec::signal_name(signal)))
                        .unwrap_or_default();
                    notes.push(format!(
                        "the instances of {service} run on; all get the new file at once{told}"
                    ));
                }
                _ => {}
            }
            changes.extend(own);
        }
        (changes, notes)
    }

    async fn submit(
        self,
        port: &dyn NodeApi,
        options: Option<WriteOptions>,
    ) -> Result<Response<WriteResponse>, Status> {
        let answer = write::submit_command(port, options, self.to_command()).await?;
        let mut response = write::answer_to_proto(&answer);
        let after = read::load_state(port, false).await.unwrap_or_else(|_| Arc::new(self.try_out()));
        (response.changes, response.notes) = self.describe_effects(&after);
        let changed = after.services.iter().filter(|(name, record)| {
            !record.stopped && response.changes.iter().any(|change| change.service == name.as_str())
        });
        response.services = changed
            .map(|(name, _)| DeployedService {
                name: name.to_string(),
                changed: true,
                operation: after.running_rollout(name).map_or(0, |id| id.0),
            })
            .collect();
        let [old, new] = [&self.before, &after].map(|state| {
            state
                .configs
                .find_version(&self.name, 0)
                .map(|(number, _)| number.to_string())
                .unwrap_or_default()
        });
        if old != new {
            response.changes.insert(
                0,
                FieldChange {
                    service: format!("config {}", self.name),
                    path: "version".to_owned(),
                    old,
                    new,
                    by_hand: false,
                },
            );
        }
        Ok(Response::new(response))
    }

    async fn plan(self, port: &dyn NodeApi) -> Result<Response<PlanResponse>, Status> {
        let preview = port.preview_commands(vec![self.to_command()], false).await.map_err(ApiError::from)?;
        if let Some(rejection) = &preview.rejected {
            return Err(ApiError::from_rejection(rejection, preview.revision).into());
        }
        let (after, mut plan) = (self.try_out(), read::plan_to_proto(preview));
        let (changes, notes) = self.describe_effects(&after);
        let diff = match require_version(&self.before, &self.name, 0) {
            Ok(old) => Some(diff_bodies(&after, &self.name, old, require_version(&after, &self.name, 0)?))
                .filter(|diff| !diff.is_empty())
                .map_or("stays as it is".to_owned(), |diff| format!("would change:\n{}", diff.trim_end())),
            Err(_) => "would be new".to_owned(),
        };
        plan.notes.extend(notes.into_iter().chain([format!("{} {diff}", self.name)]));
        Ok(Response::new(PlanResponse { changes, ..plan }))
    }
}

impl ConfigsApi {
    async fn build_body(
        &self,
        name: &AssetName,
        text: bytes::Bytes,
        is_secret: bool,
    ) -> Result<ConfigBody, ApiError> {
        let mut body =
            ConfigBody { bytes: text.to_vec(), sealed_by: None, env_error: parse_env_file(&text).err() };
        if is_secret {
            let (key, sealed) =
                self.0.assets().seal_config(name.clone(), text).await.map_err(rejected_error)?;
            (body.sealed_by, body.bytes) = (Some(key), sealed);
        }
        Ok(body)
    }

    async fn prepare_put(&self, request: &PutConfigRequest) -> Result<ConfigWrite, ApiError> {
        let (name, text): (AssetName, _) = (request.config.parse()?, request.value.clone());
        if text.len() > MAX_CONFIG_BYTES {
            return Err(rejected_error(format!(
                "{name} has more than {} KiB; put it into an artifact",
                MAX_CONFIG_BYTES >> 10
            )));
        }
        let before = load_state_for_assets(&*self.0).await?;
        let body = self.build_body(&name, text, request.secret || is_secret(&before, &name)).await?;
        Ok(ConfigWrite {
            before,
            name,
            change: AssetChange::PutConfig {
                body: body.into(),
                replaces: request.replaces,
                is_held: request.hold,
            },
        })
    }

    async fn prepare_rollback(&self, request: &RollBackConfigRequest) -> Result<ConfigWrite, ApiError> {
        let (name, before) = self.load_named(&request.config).await?;
        let (newest, _) = require_version(&before, &name, 0)?;
        let mut body = require_earlier(&before, &name, request.to, newest)?.1.clone();
        if body.sealed_by.is_none() {
            body = self.build_body(&name, body.bytes.clone().into(), is_secret(&before, &name)).await?.into();
        }
        Ok(ConfigWrite {
            before,
            name,
            change: AssetChange::PutConfig { body, replaces: Some(newest), is_held: false },
        })
    }

    async fn load_named(&self, name: &str) -> Result<(AssetName, Arc<State>), ApiError> {
        Ok((name.parse()?, read::load_state(&*self.0, false).await?))
    }
}

#[tonic::async_trait]
impl ConfigService for ConfigsApi {
    async fn list_configs(&self, request: Request<ConfigName>) -> Result<Response<ConfigVersions>, Status> {
        let (asked, state) = (request.into_inner().config, read::load_state(&*self.0, false).await?);
        let mut users: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for (service, assets) in state.assets_in_use() {
            for config in &assets.configs {
                users
                    .entry((&config.name, (!asked.is_empty()).then_some(config.version)))
                    .or_default()
                    .insert(service.to_string());
            }
        }
        let items = super::artifacts::select_versions(&state.configs, "configuration", &asked)?
            .into_iter()
            .map(|(name, version, it)| {
                let (secret, used_by) = (
                    it.content.sealed_by.is_some(),
                    users
                        .remove(&(name, (!asked.is_empty()).then_some(version)))
                        .into_iter()
                        .flatten()
                        .collect(),
                );
                ConfigVersion {
                    name: name.to_string(),
                    version,
                    secret,
                    bytes: if secret { 0 } else { it.content.bytes.len() as u64 },
                    at_ms: it.at.0,
                    by: it.by.clone(),
                    used_by,
                }
            });
        Ok(Response::new(ConfigVersions { items: items.collect() }))
    }

    async fn get_config(&self, request: Request<GetConfigRequest>) -> Result<Response<ConfigValue>, Status> {
        let (name, state) = self.load_named(&request.get_ref().config).await?;
        let (version, body) = require_version(&state, &name, request.get_ref().version)?;
        if is_secret(&state, &name) {
            return Err(rejected_error(format!("{name} is a secret; only instances get it")).into());
        }
        Ok(Response::new(ConfigValue { version, value: body.bytes.clone().into() }))
    }

    async fn diff_config(&self, request: Request<DiffConfigRequest>) -> Result<Response<ConfigDiff>, Status> {
        let DiffConfigRequest { config, from, to } = request.into_inner();
        let (name, state) = self.load_named(&config).await?;
        let new = require_version(&state, &name, to)?;
        Ok(Response::new(ConfigDiff {
            diff: diff_bodies(&state, &name, require_earlier(&state, &name, from, new.0)?, new),
        }))
    }

    async fn put_config(
        &self,
        request: Request<PutConfigRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.prepare_put(request.get_ref()).await?.submit(&*self.0, request.get_ref().options.clone()).await
    }

    async fn plan_config(
        &self,
        request: Request<PutConfigRequest>,
    ) -> Result<Response<PlanResponse>, Status> {
        self.prepare_put(request.get_ref()).await?.plan(&*self.0).await
    }

    async fn roll_back_config(
        &self,
        request: Request<RollBackConfigRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.prepare_rollback(request.get_ref())
            .await?
            .submit(&*self.0, request.get_ref().options.clone())
            .await
    }

    async fn plan_config_rollback(
        &self,
        request: Request<RollBackConfigRequest>,
    ) -> Result<Response<PlanResponse>, Status> {
        self.prepare_rollback(request.get_ref()).await?.plan(&*self.0).await
    }

    async fn delete_config(
        &self,
        request: Request<DeleteConfigRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let DeleteConfigRequest { config, options } = request.into_inner();
        write::submit_for_response(
            &*self.0,
            options,
            Command::ChangeAsset(config.parse().map_err(ApiError::from)?, AssetChange::DeleteConfig),
        )
        .await
    }
}
