//! Deploys the clones of projects, and serves the other calls of which a rehearsal consists.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_host::cluster_time::cluster_now;
use quorate_model::asset::Digest;
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{AssetName, GroupName, Revision, ServiceName};
use quorate_model::project_clone::pages::PageRequest;
use quorate_model::project_clone::{ClonePurpose, WantedCloneData};
use quorate_model::project_database::orders::{DatabaseOrder, DatabaseRequest};
use quorate_model::routes::list_routes;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use quorate_proto::error::ApiError;
use quorate_proto::{
    ClonePageRequest, ClonePageResponse, DeployCloneRequest, DeployCloneResponse, DeployedService,
    PlanResponse, RecordRehearsalRequest, ServiceRequest, WriteResponse,
};
use quorate_state::command::{CloneAction, CloneResult, Command};
use quorate_state::{CloneRequest, CloneStage, State};
use rand::distr::{Alphanumeric, SampleString};

use crate::generated_passwords::{build_stand_in, store_new_secret};
use crate::ports::NodeApi;
use crate::release_orders::{DeployTerms, find_release_number};
use crate::write::WriteResult;
use crate::{deploy, operator_access, read, write};

const PASSWORD_CHARS: usize = 24;
/// Nobody can guess such a password, so a higher cost would only make the front's check of it slower.
const HASH_COST: u32 = 6;

/// The deploy of a clone, before anything is stored.
struct PlannedClone {
    name: GroupName,
    command: Command,
    specs: Vec<Arc<ServiceSpec>>,
    /// The secret with the visitors' password, if it has to be generated.
    missing_login: Option<AssetName>,
    notes: Vec<String>,
}

/// The clone that this name means. A service of the same name comes first.
pub(super) fn find_named_clone(state: &State, name: &str) -> Option<GroupName> {
    let is_service = name.parse().is_ok_and(|service: ServiceName| state.services.contains_key(&service));
    name.parse().ok().filter(|clone: &GroupName| !is_service && state.project_clones.contains_key(clone))
}

fn parse_wanted_data(request: &DeployCloneRequest) -> Result<Option<WantedCloneData>, ApiError> {
    if request.backup.is_empty() {
        return Ok((request.until_ms > 0).then_some(WantedCloneData::BackupUntil(WallMs(request.until_ms))));
    }
    Ok(Some(match request.backup.parse().map_err(|why: String| ApiError::usage(why, ""))? {
        WantedBackup::Latest => WantedCloneData::LatestBackup,
        WantedBackup::Id(id) => WantedCloneData::Backup(id),
    }))
}

/// Two rehearsals of one project use the same name, and neither may take the other's results for its own.
fn check_same_clone(state: &State, name: &GroupName, made_by: u64) -> Result<(), ApiError> {
    let clone = state.project_clones.get(name).filter(|clone| clone.stage == CloneStage::Open);
    if made_by == 0 || clone.is_some_and(|clone| clone.since <= Revision(made_by)) {
        return Ok(());
    }
    Err(ApiError::rejected_because(
        format!("the clone {name} was deleted or made anew meanwhile"),
        format!("see `quorate events {name}`, and deploy again"),
    ))
}

/// A server that does not answer is not waited for here, since a clone of a backup needs no running original.
async fn ask_postgres_version(node_api: &dyn NodeApi, state: &State, project: &GroupName) -> Option<u32> {
    let wanted = &state.project_databases.get(project)?.wanted;
    let request = DatabaseRequest {
        project: project.clone(),
        name: wanted.name.clone(),
        order: DatabaseOrder::Inspect,
    };
    node_api.order_database(&wanted.server, &request).await.ok().map(|facts| facts.major)
}

impl PlannedClone {
    async fn plan(
        node_api: &dyn NodeApi,
        state: &State,
        request: &DeployCloneRequest,
    ) -> Result<Self, ApiError> {
        let (name, original): (GroupName, GroupName) = (request.name.parse()?, request.original.parse()?);
        check_same_clone(state, &name, request.made_by)?;
        // This is denied to exactly those who may not deploy the original.
        let as_original = Command::RecordCloneResult(original.clone(), CloneResult::RequestProof);
        operator_access::check_commands(node_api, &[as_original]).await?;
        let files = request.files.clone().unwrap_or_default();
        let mut terms = DeployTerms::parse(&files)?;
        terms.project = Some(original.clone());
        let (services, notes) = if files.spec.is_empty() {
            (None, Vec::new())
        } else {
            let specs = deploy::read_services(node_api, state, &files.spec, files.keep_replicas, &terms)?;
            terms.check_project(&specs)?;
            let (specs, notes) = node_api.assets().pin_images(state, specs, terms.pull).await;
            (Some(specs), notes)
        };
        let purpose = if request.is_rehearsal { ClonePurpose::Rehearsal } else { ClonePurpose::Copy };
        let has_server =
            state.list_clone_services(&name).iter().any(|service| service.spec.database.is_some());
        let data = parse_wanted_data(request)?;
        if request.is_refresh {
            // A refresh erases the clone's present data, so whatever would refuse the new ones has to be known before.
            let chosen = state.choose_clone_data(&original, data.unwrap_or_default(), cluster_now());
            let checked = chosen.and_then(|_| state.choose_clone_node(&original));
            checked.map_err(|refusal| write::rejection_error(&refusal, state.revision))?;
        }
        let wanted = CloneRequest {
            data: data.filter(|_| !request.is_refresh),
            lifetime: (request.lifetime_ms > 0).then_some(Millis(request.lifetime_ms)),
            host: (!request.host.is_empty()).then(|| request.host.to_ascii_lowercase()),
            services,
            commit: terms.commit,
            postgres: if has_server { None } else { ask_postgres_version(node_api, state, &original).await },
            ..CloneRequest::new(name.clone(), original, purpose)
        };
        let command = state.plan_clone(&wanted, cluster_now());
        let command = command.map_err(|refusal| write::rejection_error(&refusal, state.revision))?;
        let specs =
            if let Command::DeployClone { specs, .. } = &command { specs.clone() } else { Vec::new() };
        let login = specs.iter().find_map(|spec| spec.route.basic_auth.clone());
        let missing_login = login.filter(|secret| state.configs.find_version(secret, 0).is_none());
        Ok(Self { name, command, specs, missing_login, notes })
    }

    async fn preview(&self, node_api: &dyn NodeApi) -> Result<PlanResponse, ApiError> {
        // The front takes its logins only from a secret, so the stand-in names a key.
        let login = self.missing_login.iter().map(|name| build_stand_in(name, Some(Digest([0; 32]))));
        let commands = Vec::from_iter(login.chain([self.command.clone()]));
        operator_access::check_commands(node_api, &commands).await?;
        let preview = node_api.preview_commands(commands, false).await?;
        match &preview.rejected {
            Some(rejection) => Err(write::rejection_error(rejection, preview.revision)),
            None => Ok(read::plan_to_proto(preview)),
        }
    }

    /// Returns the password. Only its hash is stored.
    async fn store_login(&self, node_api: &dyn NodeApi, secret: &AssetName) -> Result<String, ApiError> {
        // A deploy that would be refused stores no secret.
        self.preview(node_api).await?;
        let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        let hash = bcrypt::hash_with_salt(&password, HASH_COST, rand::random());
        let hash =
            hash.map_err(|why| ApiError::failed(format!("the password cannot be hashed: {why}"), ""))?;
        store_new_secret(node_api, secret, format!("{}:{hash}\n", self.name)).await?;
        Ok(password)
    }
}

pub(super) async fn plan_clone(
    node_api: &dyn NodeApi,
    request: &DeployCloneRequest,
) -> Result<PlanResponse, ApiError> {
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    let planned = PlannedClone::plan(node_api, &state, request).await?;
    let has_clone = state.project_clones.contains_key(&planned.name);
    let mut plan = if request.is_refresh && has_clone {
        // The clone that exists may have failed, and would then refuse what its successor accepts.
        let mut plan = PlanResponse::default();
        plan.prepend_actions(vec![format!(
            "erase the clone {} with its data, and make it anew",
            planned.name
        )]);
        plan
    } else {
        planned.preview(node_api).await?
    };
    plan.changes =
        planned.specs.iter().flat_map(|spec| crate::field_changes::list_changes(&state, spec)).collect();
    plan.notes.extend(planned.notes);
    // The data of a new clone depend on the moment, so no digest can stand for the plan.
    plan.digest.clear();
    Ok(plan)
}

pub(super) async fn deploy_clone(
    node_api: &dyn NodeApi,
    request: DeployCloneRequest,
) -> Result<DeployCloneResponse, ApiError> {
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    let planned =
        PlannedClone::plan(node_api, &state, &DeployCloneRequest { is_refresh: false, ..request.clone() })
            .await?;
    let password = match &planned.missing_login {
        Some(secret) => planned.store_login(node_api, secret).await?,
        None => String::new(),
    };
    let PlannedClone { command, specs, notes, .. } = planned;
    let answer =
        write::submit_command(node_api, request.files.and_then(|files| files.options), command).await?;
    let release = answer.result.as_ref().ok().and_then(find_release_number).unwrap_or(0);
    let to_deployed = |spec: &Arc<ServiceSpec>| DeployedService {
        name: spec.name.to_string(),
        changed: state.services.get(&spec.name).is_none_or(|old| old.spec != *spec),
        operation: 0,
    };
    let services = specs.iter().map(to_deployed).collect();
    let write = WriteResponse {
        revision: answer.revision.0,
        changed: release > 0,
        release,
        notes,
        services,
        ..WriteResponse::default()
    };
    let hosts =
        BTreeSet::from_iter(specs.iter().flat_map(|spec| list_routes(&spec.labels)).map(|route| route.host));
    Ok(DeployCloneResponse { write: Some(write), hosts: Vec::from_iter(hosts), password })
}

pub(super) async fn empty_clone(node_api: &dyn NodeApi, request: ServiceRequest) -> WriteResult {
    let name = request.service.parse().map_err(ApiError::from)?;
    write::submit_for_response(node_api, request.options, Command::SteerClone(name, CloneAction::Empty)).await
}

pub(super) async fn request_page(
    node_api: &dyn NodeApi,
    request: ClonePageRequest,
) -> Result<ClonePageResponse, ApiError> {
    let ClonePageRequest { clone, made_by, service, host, path } = request;
    let clone: GroupName = clone.parse()?;
    // The request passes the front's password by, so it is for those who may change the clone.
    operator_access::check_commands(node_api, &[Command::SteerClone(clone.clone(), CloneAction::Delete)])
        .await?;
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    check_same_clone(&state, &clone, made_by)?;
    if !state.project_clones.contains_key(&clone) {
        return Err(ApiError::not_found(format!("there is no clone {clone}"), ""));
    }
    let status = node_api.request_clone_page(clone.clone(), PageRequest { service, host, path }).await;
    let status = status
        .map_err(|why| ApiError::failed(format!("no page of {clone} can be requested: {why:#}"), ""))?;
    Ok(ClonePageResponse { status: status.map_or(0, u32::from) })
}

pub(super) async fn record_rehearsal(node_api: &dyn NodeApi, request: RecordRehearsalRequest) -> WriteResult {
    let rehearsal = serde_json::from_slice(&request.rehearsal_json);
    let rehearsal = rehearsal.map_err(|why| ApiError::usage(format!("this is no rehearsal: {why}"), ""))?;
    let result = CloneResult::RecordRehearsal { release: request.release, rehearsal };
    let command = Command::RecordCloneResult(request.project.parse().map_err(ApiError::from)?, result);
    write::submit_for_response(node_api, request.options, command).await
}
