//! ConfigService: versioned configurations and secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_host::ports::Caller;
use quorate_model::asset::{ConfigBody, MAX_CONFIG_BYTES};
use quorate_model::config::{ClusterReceivers, RECEIVERS_SECRET};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{AssetName, Revision};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{OnChange, decode_text};
use quorate_proto::config_service_server::ConfigService;
use quorate_proto::error::ApiError;
use quorate_proto::{
    CallResult, ConfigDiff, ConfigName, ConfigValue, ConfigVersion, ConfigVersions, DeleteConfigRequest,
    DeployedService, DiffConfigRequest, FieldChange, GetConfigRequest, PlanResponse, PutConfigRequest,
    RollBackConfigRequest, WriteOptions,
};
use quorate_state::command::{Actor, AssetChange, Command, Proposal};
use quorate_state::{Reply, State, limits};
use quorate_view::SOURCE_PREFIX;
use tonic::{Request, Response};

use super::artifacts::{load_state_for_assets, rejected_error};
use super::{env_notes, field_changes, operator_access, read, write};
use crate::ports::NodeApi;
use crate::write::WriteResult;

/// After this time the diff is still correct, but may not be minimal.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct ConfigsApi(pub(super) Arc<dyn NodeApi>);

type NumberedBody<'a> = (u64, &'a Arc<ConfigBody>);

fn require_version<'a>(
    state: &'a State,
    name: &AssetName,
    version: u64,
) -> Result<NumberedBody<'a>, ApiError> {
    let found = state.configs.find_version(name, version).map(|(number, it)| (number, &it.content));
    found.ok_or_else(|| match state.configs.find_version(name, 0) {
        Some(_) => ApiError::not_found(
            format!("no version {version} of {name}"),
            format!("see `quorate configs {name}`"),
        ),
        None => ApiError::not_found(format!("no configuration {name}"), "see `quorate configs`"),
    })
}

/// Returns the requested version, or the one before `later` if none is requested.
fn require_earlier<'a>(
    state: &'a State,
    name: &AssetName,
    requested: u64,
    later: u64,
) -> Result<NumberedBody<'a>, ApiError> {
    let version = Some(requested)
        .filter(|requested| *requested > 0)
        .or_else(|| state.configs.versions_of(name).map(|(number, _)| number).find(|number| *number < later));
    require_version(
        state,
        name,
        version.ok_or_else(|| ApiError::not_found(format!("no version of {name} before {later}"), ""))?,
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
        _ if state.is_secret_config(name) => {
            format!("versions {from} and {to} of the secret {name} differ\n")
        }
        (Ok(old), Ok(new)) if old != new => {
            let diff = similar::TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&*old, &*new);
            diff.unified_diff().header(&format!("{name}@{from}"), &format!("{name}@{to}")).to_string()
        }
        _ => format!("versions {from} and {to} of {name} differ in their bytes\n"),
    }
}

/// True if a line begins with an address, even a mistyped one, or with a key that only receivers have.
fn resembles_receivers(bytes: &[u8]) -> bool {
    let begins_receiver = |line: &str| {
        let first = line.trim_start_matches([' ', '-']).split([' ', '=', '"']).next().unwrap_or_default();
        let host = first.split_once('/').map(|(host, _)| host).unwrap_or_default();
        host.ends_with(':')
            || host.trim_matches('.').contains('.')
            || ["receivers:", "ntfy:", "slack:", "discord:", "smtp:"].contains(&first)
    };
    ClusterReceivers::parse(bytes, |address| url::Url::parse(address).is_ok()).is_ok()
        || decode_text(bytes).is_ok_and(|text| text.trim().is_empty() || text.lines().any(begins_receiver))
}

fn check_receivers(state: &State, request: &PutConfigRequest) -> Result<(), ApiError> {
    if !request.secret {
        return Err(ApiError::rejected(
            format!("{RECEIVERS_SECRET} holds the addresses of the cluster's receivers, which are secret"),
            "add --secret; for a service's configuration, choose another name",
        ));
    }
    let receivers = ClusterReceivers::parse(&request.value, |address| url::Url::parse(address).is_ok())
        .map_err(|error| ApiError::rejected(error.to_string(), error.remedy))?;
    if receivers.has_mail() && state.level < FeatureLevel::V0_14 {
        return Err(ApiError::rejected(
            "a node of an earlier release could not read a secret with a mail server, and would notify nobody",
            "upgrade all nodes, and run `quorate version --finish-upgrade`",
        ));
    }
    Ok(())
}

/// The files of releases must not take the room that a deploy needs for its configurations.
fn check_room_for_source(state: &State, name: &AssetName) -> Result<(), ApiError> {
    let sizes = state.configs.values().map(|version| version.content.bytes.len());
    if name.as_str().starts_with(SOURCE_PREFIX) && sizes.sum::<usize>() > limits::ASSET_BYTES / 2 {
        return Err(ApiError::rejected(
            "more than half of the room for configurations is used",
            "delete those that are not needed",
        ));
    }
    Ok(())
}

/// A new version to store, and the State that it was prepared from.
struct ConfigWrite {
    before: Arc<State>,
    name: AssetName,
    change: AssetChange,
}

impl ConfigWrite {
    fn to_command(&self) -> Command {
        Command::ChangeAsset(self.name.clone(), self.change.clone())
    }

    /// Applies the write to a copy of the State that was read.
    fn try_out(&self) -> State {
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: cluster_now(),
            expected_revision: None,
            command: self.to_command(),
        };
        let mut after = State::clone(&self.before);
        after.apply(Revision(after.revision.0 + 1), &[proposal]);
        after
    }

    /// Returns the changes to each service, and notes about effects that no rollout will show.
    fn describe_effects(&self, after: &State) -> (Vec<FieldChange>, Vec<String>) {
        let name = &self.name;
        let mut changes = Vec::new();
        let mut notes = Vec::new();
        let newest = after.configs.find_version(name, 0).map_or(0, |(number, _)| number);
        if newest > 1 && after.is_secret_config(name) && !self.before.is_secret_config(name) {
            notes.push(format!("the earlier versions of {name} remain unencrypted in logs and snapshots; change the passwords that they hold"));
        }
        if name.as_str() == RECEIVERS_SECRET && !after.is_receivers_name(name) {
            notes.push(format!(
                "{name} is an ordinary configuration, so it sets no receivers; to be notified, delete it and store one \
                 address that begins with https:// on each line"
            ));
        }
        for (service, record) in after.services.iter() {
            let Some(config) = record.spec.assets.stored_configs().find(|config| config.name == *name) else {
                continue;
            };
            let diff = Vec::from_iter(
                field_changes::list_changes(&self.before, &record.spec)
                    .into_iter()
                    .filter(|change| !change.by_hand),
            );
            match config.on_change {
                _ if config.version != newest => notes.push(format!(
                    "{service} keeps version {} until it is deployed with another",
                    config.version
                )),
                OnChange::Rewrite(signal) if !diff.is_empty() && !record.stopped && !record.is_job() => {
                    let signal_note = signal
                        .map(|signal| format!(", and {}", quorate_model::spec::signal_name(signal)))
                        .unwrap_or_default();
                    notes.push(format!(
                        "the instances of {service} keep running; all get the new file at once{signal_note}"
                    ));
                }
                _ => {}
            }
            changes.extend(diff);
        }
        (changes, notes)
    }

    /// The version with this write's content. Another caller may have stored a newer one since.
    fn find_stored_version(&self, reply: Option<&Reply>, after: &State) -> Option<u64> {
        if let Some(Reply::Each(replies)) = reply
            && let Some(Reply::Numbered(number)) = replies.first()
        {
            return Some(*number);
        }
        let AssetChange::PutConfig { body, .. } = &self.change else { return None };
        after.configs.versions_of(&self.name).find(|(_, it)| it.content == *body).map(|(number, _)| number)
    }

    async fn submit(self, node_api: &dyn NodeApi, options: Option<WriteOptions>) -> WriteResult {
        let answer = write::submit_command(node_api, options, self.to_command()).await?;
        let mut response = write::answer_to_proto(&answer);
        let after = read::load_state(node_api, false).await.unwrap_or_else(|_| Arc::new(self.try_out()));
        let is_unreserved = self.name.as_str().ends_with(".env")
            && after.level >= FeatureLevel::V0_14
            && after.is_secret_config(&self.name)
            && !after.reserved_variables.contains_key(&self.name);
        // The log does not record roles.
        if is_unreserved && Caller::current().is_none_or(|caller| caller.is_admin()) {
            write::submit_command(node_api, None, Command::ReserveVariables(self.name.clone())).await?;
        }
        response.config_version = self.find_stored_version(answer.result.as_ref().ok(), &after).unwrap_or(0);
        (response.changes, response.notes) = self.describe_effects(&after);
        response.notes.extend(env_notes::notes_on_put(node_api, &after, &self.name).await);
        response.notes.extend(env_notes::note_on_dropped(node_api, &self.before, &after, &self.name).await);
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

    async fn plan(self, node_api: &dyn NodeApi) -> CallResult<PlanResponse> {
        operator_access::check_commands(node_api, &[self.to_command()]).await?;
        let preview =
            node_api.preview_commands(vec![self.to_command()], false).await.map_err(ApiError::from)?;
        if let Some(rejection) = &preview.rejected {
            return Err(write::rejection_error(rejection, preview.revision).into());
        }
        let after = self.try_out();
        let mut plan = read::plan_to_proto(preview);
        let (changes, notes) = self.describe_effects(&after);
        let diff = match require_version(&self.before, &self.name, 0) {
            Ok(old) => Some(diff_bodies(&after, &self.name, old, require_version(&after, &self.name, 0)?))
                .filter(|diff| !diff.is_empty())
                .map_or("stays as it is".to_owned(), |diff| format!("would change:\n{}", diff.trim_end())),
            Err(_) => "would be new".to_owned(),
        };
        plan.notes.extend(env_notes::notes_on_put(node_api, &after, &self.name).await);
        plan.notes.extend(env_notes::note_on_dropped(node_api, &self.before, &after, &self.name).await);
        plan.notes.extend(notes.into_iter().chain([format!("{} {diff}", self.name)]));
        let find_newest = |state: &State| state.configs.find_version(&self.name, 0).map(|(number, _)| number);
        let keeps_config = find_newest(&self.before) == find_newest(&after);
        Ok(Response::new(PlanResponse { changes, keeps_config, ..plan }))
    }
}

impl ConfigsApi {
    async fn build_body(
        &self,
        name: &AssetName,
        text: bytes::Bytes,
        env_syntax: EnvSyntax,
        is_secret: bool,
    ) -> Result<ConfigBody, ApiError> {
        let mut body = ConfigBody { bytes: text.to_vec(), sealed_by: None, env_syntax };
        if is_secret {
            let (key, sealed) =
                self.0.assets().seal_config(name.clone(), text).await.map_err(rejected_error)?;
            (body.sealed_by, body.bytes) = (Some(key), sealed);
        }
        Ok(body)
    }

    /// False while the newest version depends on the rules of release 0.6. Otherwise an edit of one line could change a
    /// password on another.
    async fn allows_dotenv(&self, state: &State, name: &AssetName) -> bool {
        if let Ok((_, newest)) = require_version(state, name, 0)
            && newest.env_syntax == EnvSyntax::Literal
            && let Ok(text) = self.0.assets().open_config(name.clone(), newest.clone()).await
            && EnvSyntax::choose(&text, true) != EnvSyntax::Literal
        {
            return false;
        }
        state.level >= FeatureLevel::V0_7
    }

    /// True if this text is meant as the cluster's receivers. Services had files of that name before there were receivers,
    /// and a file stays theirs while they use it.
    async fn takes_receivers(&self, state: &State, name: &AssetName, text: &[u8]) -> bool {
        if name.as_str() != RECEIVERS_SECRET {
            return false;
        }
        let Ok((_, newest)) = require_version(state, name, 0) else { return resembles_receivers(text) };
        if state.is_receivers_name(name) {
            return true;
        }
        let is_used =
            state.assets_in_use().any(|(_, assets)| assets.configs.iter().any(|it| it.name == *name));
        let earlier = self.0.assets().open_config(name.clone(), newest.clone()).await;
        !is_used && resembles_receivers(text) && earlier.is_ok_and(|earlier| !resembles_receivers(&earlier))
    }

    async fn prepare_put(&self, request: &PutConfigRequest) -> Result<ConfigWrite, ApiError> {
        let name: AssetName = request.config.parse()?;
        // An admin's edit deploys these files, and shows only one of them.
        if name.as_str().starts_with(SOURCE_PREFIX)
            && Caller::current().is_some_and(|caller| !caller.is_admin())
        {
            return Err(ApiError::denied_because(
                format!("only an admin may store {name}"),
                "choose another name",
            ));
        }
        let text = request.value.clone();
        if text.len() > MAX_CONFIG_BYTES {
            return Err(rejected_error(format!(
                "{name} has more than {} KiB; put it into an artifact",
                MAX_CONFIG_BYTES >> 10
            )));
        }
        let before = load_state_for_assets(&*self.0).await?;
        check_room_for_source(&before, &name)?;
        let syntax = if self.takes_receivers(&before, &name, &text).await {
            check_receivers(&before, request)?;
            EnvSyntax::Receivers
        } else {
            EnvSyntax::choose(&text, self.allows_dotenv(&before, &name).await)
        };
        let mut body = self
            .build_body(&name, text.clone(), syntax, request.secret || before.is_secret_config(&name))
            .await?;
        // A pipeline that puts the same file after an upgrade must neither change a value nor restart a service.
        let same = before
            .configs
            .versions_of(&name)
            .map(|(_, it)| it.content.clone())
            .find(|it| it.bytes == body.bytes || it.bytes == text[..]);
        if let Some(same) = same
            && (same.env_syntax.error().is_none()
                || before.assets_in_use().any(|(_, assets)| assets.configs.iter().any(|it| it.name == name)))
        {
            body.env_syntax = same.env_syntax.clone();
        }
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
            body = self
                .build_body(
                    &name,
                    body.bytes.clone().into(),
                    body.env_syntax.clone(),
                    before.is_secret_config(&name),
                )
                .await?
                .into();
        }
        Ok(ConfigWrite {
            before,
            name,
            change: AssetChange::PutConfig { body, replaces: Some(newest), is_held: false },
        })
    }

    /// The names of receivers are no secret, since views and errors have them too. Their addresses are.
    async fn name_receivers(&self, state: &State, config: &str) -> Option<Vec<String>> {
        let name = config.parse::<AssetName>().ok().filter(|name| state.is_receivers_name(name))?;
        let body = require_version(state, &name, 0).ok()?.1.clone();
        let text = self.0.assets().open_config(name, body).await.ok()?;
        let parsed = ClusterReceivers::parse(&text, |address| url::Url::parse(address).is_ok()).ok()?;
        let heartbeat = parsed.heartbeat.map(|_| "heartbeat".to_owned());
        Some(parsed.receivers.into_iter().map(|(name, _)| name).chain(heartbeat).collect())
    }

    async fn load_named(&self, name: &str) -> Result<(AssetName, Arc<State>), ApiError> {
        Ok((name.parse()?, read::load_state(&*self.0, false).await?))
    }
}

#[tonic::async_trait]
impl ConfigService for ConfigsApi {
    async fn list_configs(&self, request: Request<ConfigName>) -> CallResult<ConfigVersions> {
        let wanted_name = request.into_inner().config;
        let state = read::load_state(&*self.0, false).await?;
        let receivers = self.name_receivers(&state, &wanted_name).await.unwrap_or_default();
        let mut users: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for (service, assets) in state.assets_in_use() {
            for config in assets.stored_configs() {
                users
                    .entry((&config.name, (!wanted_name.is_empty()).then_some(config.version)))
                    .or_default()
                    .insert(service.to_string());
            }
        }
        let items = super::artifacts::select_versions(&state.configs, "configuration", &wanted_name)?
            .into_iter()
            .filter(|(name, _, it)| {
                let is_source = name.as_str().starts_with(SOURCE_PREFIX) && it.content.sealed_by.is_some();
                !wanted_name.is_empty() || !is_source
            })
            .map(|(name, version, it)| {
                let secret = it.content.sealed_by.is_some();
                let used_by = users
                    .remove(&(name, (!wanted_name.is_empty()).then_some(version)))
                    .into_iter()
                    .flatten()
                    .collect();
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
        Ok(Response::new(ConfigVersions { items: items.collect(), receivers }))
    }

    async fn get_config(&self, request: Request<GetConfigRequest>) -> CallResult<ConfigValue> {
        let (name, state) = self.load_named(&request.get_ref().config).await?;
        let (version, body) = require_version(&state, &name, request.get_ref().version)?;
        let has_variables = name.as_str().ends_with(".env") || name.as_str().starts_with(SOURCE_PREFIX);
        if request.get_ref().project_variables && has_variables && state.is_secret_config(&name) {
            // An admin can read every secret from a snapshot anyway.
            if Caller::current().is_some_and(|caller| !caller.is_admin()) {
                let reason = format!("only an admin may read the variables in {name}");
                return Err(
                    ApiError::denied_because(reason, "deploy with sudo on a host of the cluster").into()
                );
            }
            let text = self.0.assets().open_config(name, body.clone()).await.map_err(rejected_error)?;
            return Ok(Response::new(ConfigValue { version, value: text.into() }));
        }
        if state.is_secret_config(&name) {
            return Err(rejected_error(format!("{name} is a secret; only instances get it")).into());
        }
        Ok(Response::new(ConfigValue { version, value: body.bytes.clone().into() }))
    }

    async fn diff_config(&self, request: Request<DiffConfigRequest>) -> CallResult<ConfigDiff> {
        let DiffConfigRequest { config, from, to } = request.into_inner();
        let (name, state) = self.load_named(&config).await?;
        let new = require_version(&state, &name, to)?;
        Ok(Response::new(ConfigDiff {
            diff: diff_bodies(&state, &name, require_earlier(&state, &name, from, new.0)?, new),
        }))
    }

    async fn put_config(&self, request: Request<PutConfigRequest>) -> WriteResult {
        self.prepare_put(request.get_ref()).await?.submit(&*self.0, request.get_ref().options.clone()).await
    }

    async fn plan_config(&self, request: Request<PutConfigRequest>) -> CallResult<PlanResponse> {
        self.prepare_put(request.get_ref()).await?.plan(&*self.0).await
    }

    async fn roll_back_config(&self, request: Request<RollBackConfigRequest>) -> WriteResult {
        self.prepare_rollback(request.get_ref())
            .await?
            .submit(&*self.0, request.get_ref().options.clone())
            .await
    }

    async fn plan_config_rollback(
        &self,
        request: Request<RollBackConfigRequest>,
    ) -> CallResult<PlanResponse> {
        self.prepare_rollback(request.get_ref()).await?.plan(&*self.0).await
    }

    async fn delete_config(&self, request: Request<DeleteConfigRequest>) -> WriteResult {
        let DeleteConfigRequest { config, options } = request.into_inner();
        write::submit_for_response(
            &*self.0,
            options,
            Command::ChangeAsset(config.parse().map_err(ApiError::from)?, AssetChange::DeleteConfig),
        )
        .await
    }
}
