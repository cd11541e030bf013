//! Deploys a file: all of its services or none, and tells what changes in each.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::command::Command;
use quorate_core::ids::{ClientId, Revision, ServiceName};
use quorate_core::job::describe_next_times;
use quorate_core::level::FeatureLevel;
use quorate_core::spec::{ServiceSpec, diff_services};
use quorate_core::state::{Reply, State, VersionRecord, codec};

use super::error::{ApiError, ErrorCode};
use super::proto::{DeployedService, FieldChange, WriteOptions, WriteResponse};
use super::{not_found_error, read, what_if, write};
use crate::ports::NodeApi;

/// How often a deploy is worked out anew because somebody else changed the same service at that moment.
const MAX_ATTEMPTS: u32 = 5;
/// A log entry holds less than 1 MiB. What is larger is deployed service by service.
const MAX_ENTRY_BYTES: usize = 900 * 1024;
const MAX_TOLD_JOBS: usize = 10;

/// Reads one document or several; an error names every mistake with its place. A service that is there keeps its number
/// of instances where the file says none, or where `keep_replicas` asks for it.
pub(super) fn read_services(
    port: &dyn NodeApi,
    state: &State,
    text: &str,
    keep_replicas: bool,
) -> Result<Vec<Arc<ServiceSpec>>, ApiError> {
    let known: BTreeMap<ServiceName, u32> = state
        .services
        .iter()
        .filter(|(_, record)| !record.is_job())
        .map(|(name, record)| (name.clone(), record.spec.replicas))
        .collect();
    let mut defaults = port.spec_defaults();
    defaults.replicas.clone_from(&known);
    let mut specs = state
        .parse_service_file(text, &defaults)
        .map_err(|errors| ApiError::new(ErrorCode::Usage, errors.to_string(), ""))?;
    state
        .check_job_triggers(&specs, write::wall_now())
        .map_err(|why| ApiError::new(ErrorCode::Usage, why, ""))?;
    for spec in &mut specs {
        spec.assets = state
            .pin_assets(&spec.name, &spec.assets)
            .map_err(|rejection| ApiError::from_rejection(&rejection, state.revision))?;
    }
    for spec in specs.iter_mut().filter(|_| keep_replicas) {
        spec.replicas = known.get(&spec.name).copied().unwrap_or(spec.replicas);
    }
    Ok(specs.into_iter().map(Arc::new).collect())
}

/// Deploys every service of a text.
pub(super) async fn deploy_text(
    port: &dyn NodeApi,
    text: &str,
    keep_replicas: bool,
    options: WriteOptions,
) -> Result<WriteResponse, ApiError> {
    deploy_services(port, options, |state| read_services(port, state, text, keep_replicas)).await
}

/// Starts a service that was stopped, as it was.
pub(super) async fn start_service(
    port: &dyn NodeApi,
    name: &ServiceName,
    options: WriteOptions,
) -> Result<WriteResponse, ApiError> {
    deploy_services(port, options, |state| Ok(vec![spec_to_start(state, name)?])).await
}

pub(super) fn spec_to_start(state: &State, name: &ServiceName) -> Result<Arc<ServiceSpec>, ApiError> {
    let record = state.services.get(name).ok_or_else(|| not_found_error("service", name.as_str()))?;
    if record.is_job() {
        return Err(ApiError::new(
            ErrorCode::Rejected,
            format!("rejected: {name} is a job"),
            "`quorate job run` runs it now, `quorate job resume` ends a pause",
        ));
    }
    if record.spec.replicas == 0 {
        let message = format!("rejected: {name} is scaled to 0, so there is nothing to start");
        let remedy = format!("give it instances: quorate scale {name} 1");
        return Err(ApiError::new(ErrorCode::Rejected, message, remedy));
    }
    Ok(record.spec.clone())
}

/// One command for all, where the cluster and the size of an entry allow it.
pub(super) fn deploy_commands(state: &State, specs: &[Arc<ServiceSpec>]) -> Vec<Command> {
    let bytes: usize = specs.iter().map(|spec| codec::encode(&**spec).len()).sum();
    let level = specs
        .iter()
        .map(|spec| spec.required_level())
        .filter(|level| *level >= FeatureLevel(6))
        .fold(state.level, FeatureLevel::max);
    if specs.len() == 1 || level < FeatureLevel(4) || bytes > MAX_ENTRY_BYTES {
        return specs.iter().map(|spec| Command::Deploy { spec: spec.clone() }).collect();
    }
    vec![Command::DeployServices { specs: specs.to_vec() }]
}

/// Deploys what `read` makes of State, bound to that State: if somebody else changes one of the services meanwhile, it
/// is read again. So the answer tells exactly what was changed.
async fn deploy_services(
    port: &dyn NodeApi,
    options: WriteOptions,
    read: impl Fn(&State) -> Result<Vec<Arc<ServiceSpec>>, ApiError> + Send + Sync,
) -> Result<WriteResponse, ApiError> {
    let bound_by_caller = options.expected_revision;
    let mut attempt = 0;
    loop {
        let state = port.read_linearizable(read::READ_TIMEOUT).await?;
        let specs = read(&state)?;
        let mut options = write::bind_to_state(Some(options.clone()), &state);
        if !options.expected_plan.is_empty() {
            what_if::check_expected_plan(port, &options, deploy_commands(&state, &specs)).await?;
            options.expected_plan.clear();
        }
        // A refusal is remembered like any other answer. A repeated request takes the same way through them.
        if attempt > 0
            && let Some(request) = &mut options.request
        {
            request.client = format!("{}~{attempt}", request.client);
        }
        match submit_services(port, &state, &specs, options).await {
            Err(error)
                if error.code == ErrorCode::StaleRevision
                    && bound_by_caller == 0
                    && attempt + 1 < MAX_ATTEMPTS =>
            {
                attempt += 1;
            }
            outcome => return outcome.map(|replies| describe_deploy(&state, &specs, &replies)),
        }
    }
}

/// What one service was answered with, and when.
type ServiceReply = (Revision, Reply);

async fn submit_services(
    port: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
    options: WriteOptions,
) -> Result<Vec<ServiceReply>, ApiError> {
    if let [spec] = specs {
        return Ok(vec![submit_service(port, options, spec).await?]);
    }
    let Ok([command]) = <[Command; 1]>::try_from(deploy_commands(state, specs)) else {
        return submit_one_by_one(port, state, specs, options).await;
    };
    let answer = write::submit_command(port, Some(options), command)
        .await
        .map_err(|error| with_outcome(error, "none of the file's services was deployed"))?;
    let revision = answer.revision;
    Ok(match answer.result {
        Ok(Reply::Each(replies)) => replies.into_iter().map(|reply| (revision, reply)).collect(),
        Ok(reply) => vec![(revision, reply); specs.len()],
        Err(_) => Vec::new(),
    })
}

async fn submit_service(
    port: &dyn NodeApi,
    options: WriteOptions,
    spec: &Arc<ServiceSpec>,
) -> Result<ServiceReply, ApiError> {
    let answer = write::submit_command(port, Some(options), Command::Deploy { spec: spec.clone() }).await?;
    Ok((answer.revision, answer.result.unwrap_or(Reply::Unchanged)))
}

/// For a cluster with nodes that know no other way: everything is checked first. What is refused all the same, because
/// something changed in between, says what was deployed.
async fn submit_one_by_one(
    port: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
    options: WriteOptions,
) -> Result<Vec<ServiceReply>, ApiError> {
    // Each service is a write of its own: its request id is the caller's, told apart by place.
    let options_of = |at: usize| {
        let mut options = options.clone();
        if let Some(request) = &mut options.request {
            request.client = format!("{}#{at}", request.client);
        }
        options
    };
    let is_answered = options_of(0).request.is_some_and(|request| {
        let client = state.clients.get(&ClientId(request.client));
        client.is_some_and(|client| client.answers.get(request.sequence).is_some())
    });
    if !is_answered {
        let commands = specs.iter().map(|spec| Command::Deploy { spec: spec.clone() }).collect();
        let preview = port.preview_commands(commands, false).await?;
        if let Some(rejection) = &preview.rejected {
            let error = ApiError::from_rejection(rejection, preview.revision);
            return Err(with_outcome(error, "none of the file's services was deployed"));
        }
    }
    let mut replies = Vec::with_capacity(specs.len());
    for (at, spec) in specs.iter().enumerate() {
        let reply = submit_service(port, options_of(at), spec).await.map_err(|error| {
            let names = |specs: &[Arc<ServiceSpec>]| {
                specs.iter().map(|spec| spec.name.to_string()).collect::<Vec<_>>().join(", ")
            };
            match at {
                0 => with_outcome(error, "none of the file's services was deployed"),
                _ => {
                    let outcome = format!(
                        "deployed before it: {}; not deployed: {}",
                        names(&specs[..at]),
                        names(&specs[at..])
                    );
                    with_outcome(error, &outcome)
                }
            }
        })?;
        replies.push(reply);
    }
    Ok(replies)
}

/// A refusal, with what became of the file.
fn with_outcome(mut error: ApiError, outcome: &str) -> ApiError {
    if matches!(error.code, ErrorCode::Rejected | ErrorCode::NotFound | ErrorCode::StaleRevision) {
        error.message = format!("{}; {outcome}", error.message);
    }
    error
}

/// What is surely not meant, and the next times of the first jobs whose times change.
pub(super) fn list_notes(state: &State, specs: &[Arc<ServiceSpec>]) -> Vec<String> {
    let jobs = specs.iter().filter_map(|spec| Some((&spec.name, spec.job.as_ref()?)));
    let changed =
        jobs.filter(|(name, policy)| state.job_policy(name).is_none_or(|old| !old.has_same_times(policy)));
    let times = changed.filter(|(_, policy)| !policy.schedules.is_empty()).take(MAX_TOLD_JOBS).map(
        |(name, policy)| {
            let times = describe_next_times(name, policy, write::wall_now(), 5).join("\n  ");
            format!("{name} runs next at\n  {times}")
        },
    );
    state.notes_on_services(specs).into_iter().chain(times).collect()
}

fn describe_deploy(state: &State, specs: &[Arc<ServiceSpec>], replies: &[ServiceReply]) -> WriteResponse {
    let mut response = WriteResponse { notes: list_notes(state, specs), ..WriteResponse::default() };
    for (spec, (revision, reply)) in specs.iter().zip(replies) {
        let one = write::reply_to_proto(*revision, reply);
        response.changes.extend(if *revision > state.revision {
            list_changes(state, spec)
        } else {
            list_earlier_changes(state, &spec.name, *revision)
        });
        if spec.replicas == 0 {
            let name = &spec.name;
            response
                .notes
                .push(format!("{name} has no instances: give it some with `quorate scale {name} 1`"));
        }
        response.services.push(DeployedService {
            name: spec.name.to_string(),
            changed: one.changed,
            operation: one.operation,
        });
        response.revision = response.revision.max(one.revision);
        response.changed |= one.changed;
        response.operation = response.operation.max(one.operation);
    }
    response
}

/// What a deploy changes in a service, or that it is new.
pub(super) fn list_changes(state: &State, spec: &ServiceSpec) -> Vec<FieldChange> {
    let Some(record) = state.services.get(&spec.name) else { return vec![added_service(spec)] };
    let mut changes = compare_services(&record.spec, spec, is_scaled_by_hand(&record.versions));
    if record.stopped {
        let (old, new) = ("true".to_owned(), "false".to_owned());
        let path = "stopped".to_owned();
        changes.insert(0, FieldChange { service: spec.name.to_string(), path, old, new, by_hand: true });
    }
    changes
}

/// What an earlier deploy changed whose answer is given again, as long as nothing has changed since.
fn list_earlier_changes(state: &State, name: &ServiceName, revision: Revision) -> Vec<FieldChange> {
    let record = state.services.get(name).filter(|record| record.changed == revision);
    match record.map_or(&[][..], |record| &record.versions) {
        [] => Vec::new(),
        [only] => vec![added_service(&only.spec)],
        [new, earlier @ ..] => compare_services(&earlier[0].spec, &new.spec, is_scaled_by_hand(earlier)),
    }
}

fn compare_services(old: &ServiceSpec, new: &ServiceSpec, scaled_by_hand: bool) -> Vec<FieldChange> {
    let change = |change: quorate_core::spec::FieldChange| FieldChange {
        service: new.name.to_string(),
        by_hand: scaled_by_hand && change.path == "replicas",
        path: change.path,
        old: change.old.unwrap_or_default(),
        new: change.new.unwrap_or_default(),
    };
    diff_services(old, new).into_iter().map(change).collect()
}

/// Does the number of instances come from `quorate scale`, not from a file? Of these deployments, newest first.
fn is_scaled_by_hand(versions: &[VersionRecord]) -> bool {
    let mut steps = versions.windows(2);
    let changed = steps.find(|step| step[0].spec.replicas != step[1].spec.replicas);
    changed.is_some_and(|step| step[0].cause == "scale")
}

impl FieldChange {
    /// In a few words, without the service.
    pub fn to_text(&self) -> String {
        let value = |text: &String| (!text.is_empty()).then(|| text.clone());
        let (old, new) = (value(&self.old), value(&self.new));
        quorate_core::spec::FieldChange { path: self.path.clone(), old, new }.to_string()
    }
}

/// The change for a service that is not there yet: one line.
fn added_service(spec: &ServiceSpec) -> FieldChange {
    FieldChange {
        service: spec.name.to_string(),
        path: "service".to_owned(),
        old: String::new(),
        new: match &spec.job {
            Some(policy) => format!("job, {}", policy.describe_triggers()),
            None => format!("{} x{}, {}", spec.workload.executor_kind(), spec.replicas, spec.priority),
        },
        by_hand: false,
    }
}
