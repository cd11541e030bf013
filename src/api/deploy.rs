//! Deploys the services of a file, atomically where possible, and reports the changes to each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_formats::spec::required_level;
use quorate_formats::stored::Stored;
use quorate_host::ports::Caller;
use quorate_model::ids::{ClientId, Revision, ServiceName};
use quorate_model::job::describe_next_times;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{RefusedKey, ServiceSpec};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{DeployedService, WriteOptions, WriteResponse};
use quorate_state::command::{Command, ExistingData, ReleaseOrder};
use quorate_state::{Reply, State, codec};
use tokio::time::Instant;

use crate::field_changes::{list_changes, list_earlier_changes};
use crate::generated_passwords::MissingPasswords;
use crate::lookup::not_found_error;
use crate::ports::NodeApi;
use crate::release_orders::{DeployTerms, STEP_PATIENCE, find_release_number};
use crate::successor_wait::await_successors;
use crate::trace_notes::note_on_untraced_copies;
use crate::{database_checks, earlier_values, env_notes, operator_access, read, what_if, write};

/// The number of attempts when someone else changes the same service concurrently.
const MAX_ATTEMPTS: u32 = 5;
/// A log entry holds less than 1 MiB, so a larger deploy is split into one command per service.
const MAX_ENTRY_BYTES: usize = 900 * 1024;
const MAX_TOLD_JOBS: usize = 10;

/// Parses one or more documents. An error lists every mistake with its position. An existing service keeps its number
/// of instances if the file omits it, or if `keep_replicas` is set.
pub(super) fn read_services(
    node_api: &dyn NodeApi,
    state: &State,
    text: &str,
    keep_replicas: bool,
    terms: &DeployTerms,
) -> Result<Vec<Arc<ServiceSpec>>, ApiError> {
    let known: BTreeMap<ServiceName, u32> = state
        .services
        .iter()
        .filter(|(_, record)| !record.is_job())
        .map(|(name, record)| (name.clone(), record.spec.replicas))
        .collect();
    let mut defaults = node_api.spec_defaults();
    defaults.replicas.clone_from(&known);
    defaults.knows_auto_sync = state.level >= FeatureLevel::V0_13;
    let mut specs = state.parse_service_file(text, &defaults).map_err(|errors| {
        ApiError::usage(errors.to_string(), "").with_key(errors.0.into_iter().next().map(Into::into))
    })?;
    state.keep_project_forms(&mut specs, &defaults);
    state.keep_outdated_fronts(&mut specs);
    state.record_missing_roles(&mut specs, terms.project.is_some());
    state
        .check_job_triggers(&specs, quorate_host::system::wall_now())
        .map_err(|(why, key)| ApiError::usage(why, "").with_key(Some(key)))?;
    for spec in &mut specs {
        state
            .check_awaited_restore(spec)
            .and_then(|()| state.check_certificates_stay(spec))
            .and_then(|()| state.check_stays_in_stack(spec))
            .map_err(|rejection| write::rejection_error(&rejection.about(&spec.name, ""), state.revision))?;
        terms.choose_config_versions(spec);
        spec.assets = state
            .pin_assets(&spec.name, &spec.assets)
            .map_err(|rejection| write::rejection_error(&rejection, state.revision))?;
    }
    for spec in specs.iter_mut().filter(|spec| keep_replicas && !spec.is_on_every_node()) {
        spec.relations.every_node = state.node_slots.contains_key(&spec.name);
        spec.replicas = known.get(&spec.name).copied().unwrap_or(spec.replicas);
    }
    let is_admin = Caller::current().is_none_or(|caller| caller.is_admin());
    let level_of = |spec: &ServiceSpec| {
        required_level(&ServiceSpec { patience: spec.patience.filter(|span| span.0 > 0), ..spec.clone() })
    };
    // The file itself may raise the cluster's level.
    let keeps_disks =
        state.level >= FeatureLevel::V0_12 || specs.iter().any(|spec| level_of(spec) >= FeatureLevel::V0_12);
    for spec in &mut specs {
        if keeps_disks {
            spec.add_disk_folder();
        }
        // Earlier releases write `by_priority` into every file. It is all that their clusters do, so it needs no level.
        if state.level < FeatureLevel::V0_12 {
            spec.patience = spec.patience.filter(|span| span.0 > 0);
        } else {
            spec.listen = spec.choose_listen(state.services.get(&spec.name).map(|record| &*record.spec));
        }
        // A file never has the recorded image, and must not count as changed for that.
        spec.image_pin = state.services.get(&spec.name).and_then(|record| record.spec.image_pin.clone());
        state.mark_restricted(spec, is_admin);
        spec.image_pin = None;
    }
    Ok(specs.into_iter().map(Arc::new).collect())
}

/// Refuses an address that another machine has, because one typing mistake would take over a router. An address that a node
/// has by itself is no mistake: the service waits for it, which is how a keepalived is replaced.
pub(super) async fn check_new_addresses(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Result<(), ApiError> {
    let mut added: Vec<_> = specs.iter().flat_map(|spec| &spec.addresses).cloned().collect();
    if added.is_empty() {
        return Ok(());
    }
    // An instance of an earlier version may still hold the address.
    let used =
        state.services.values().flat_map(|service| &service.versions).flat_map(|it| &it.spec.addresses);
    let of_nodes = node_api.spec_defaults().networks.subnets.into_iter().map(|network| network.ip);
    let known: BTreeSet<_> = used.map(|address| address.ip).chain(of_nodes).collect();
    added.retain(|address| !known.contains(&address.ip));
    let mut owners = specs.iter().filter(|spec| spec.addresses.iter().any(|address| added.contains(address)));
    let only_owner = owners.next().filter(|_| owners.next().is_none());
    let Some(why) = node_api.explain_foreign_holder(added).await else { return Ok(()) };
    let remedy = "choose a free address, or remove this one there first";
    let key = only_owner.map(|spec| RefusedKey::new(&spec.name, "address", &why, remedy));
    Err(ApiError::rejected_because(why, remedy).with_key(key))
}

pub(super) async fn deploy_text(
    node_api: &dyn NodeApi,
    text: &str,
    keep_replicas: bool,
    terms: &DeployTerms,
    mut options: WriteOptions,
) -> Result<WriteResponse, ApiError> {
    let read = |state: &State| read_services(node_api, state, text, keep_replicas, terms);
    let mut notes = Vec::new();
    if !MissingPasswords::find(node_api, &node_api.applied_state(), text).is_empty() {
        // A deploy that would be refused stores no secret.
        let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
        let missing = MissingPasswords::find(node_api, &state, text);
        let state = missing.assume_stored(state);
        let (specs, _) = node_api.assets().pin_images(&state, read(&state)?, terms.pull).await;
        let mut commands = missing.list_stand_ins();
        commands.extend(deploy_commands(
            &state,
            &specs,
            terms.data.as_ref(),
            terms.plan_order(&state, &specs),
        ));
        operator_access::check_commands(node_api, &commands).await?;
        if options.expected_plan.is_empty() {
            let preview = node_api.preview_commands(commands, false).await?;
            if let Some(rejection) = &preview.rejected {
                return Err(write::rejection_error(rejection, preview.revision));
            }
        } else {
            what_if::check_expected_plan(node_api, &options, commands).await?;
            options.expected_plan.clear();
        }
        notes = missing.store(node_api).await?;
    }
    let mut response = deploy_services(node_api, options, Some(terms), read).await?;
    response.notes.extend(notes);
    Ok(response)
}

/// Starts a stopped service with its saved spec.
pub(super) async fn start_service(
    node_api: &dyn NodeApi,
    name: &ServiceName,
    options: WriteOptions,
) -> Result<WriteResponse, ApiError> {
    deploy_services(node_api, options, None, |state| Ok(vec![spec_to_start(state, name)?])).await
}

pub(super) fn spec_to_start(state: &State, name: &ServiceName) -> Result<Arc<ServiceSpec>, ApiError> {
    let record = state.services.get(name).ok_or_else(|| not_found_error("service", name.as_str()))?;
    if record.is_job() {
        return Err(ApiError::rejected_because(
            format!("{name} is a job"),
            "`quorate job run` runs it now, `quorate job resume` ends a pause",
        ));
    }
    if record.spec.replicas == 0 {
        let reason = format!("{name} is scaled to 0, so there is nothing to start");
        let remedy = format!("give it instances: quorate scale {name} 1");
        return Err(ApiError::rejected_because(reason, remedy));
    }
    Ok(record.spec.clone())
}

fn count_bytes(specs: &[Arc<ServiceSpec>]) -> usize {
    specs.iter().map(|spec| codec::encode(&Stored(spec)).len()).sum()
}

/// Warns if [`deploy_commands`] cannot carry this order out as a release.
pub(super) fn note_on_size(specs: &[Arc<ServiceSpec>], order: Option<&ReleaseOrder>) -> Option<String> {
    let project = &order?.project;
    let bytes = count_bytes(specs);
    (bytes > MAX_ENTRY_BYTES).then(|| {
        format!(
            "the services of {project} take {} KiB, but a release holds at most {} KiB, so they are deployed without one \
             and cannot be rolled back together; move long values into files, or split the project",
            bytes.div_ceil(1024),
            MAX_ENTRY_BYTES / 1024
        )
    })
}

pub(super) fn note_on_kept_front(state: &State, specs: &[Arc<ServiceSpec>]) -> Option<String> {
    let front = specs.iter().find(|spec| state.defers_conversion(spec))?;
    Some(format!(
        "{} keeps the recipe of an earlier release, so that you can still go back, and changed options of \
         `quorate recipe caddy` have no effect; to convert it, run `quorate version --finish-upgrade` and deploy the \
         recipe again",
        front.name
    ))
}

/// Returns a single command if the cluster's feature level and the entry size allow it, and otherwise one per service.
pub(super) fn deploy_commands(
    state: &State,
    specs: &[Arc<ServiceSpec>],
    data: Option<&ExistingData>,
    order: Option<ReleaseOrder>,
) -> Vec<Command> {
    let bytes = count_bytes(specs);
    if let Some(order) = order.filter(|_| bytes <= MAX_ENTRY_BYTES) {
        return vec![Command::DeployRelease { specs: specs.to_vec(), order: Box::new(order) }];
    }
    // Between two commands, an instance could start without its data.
    if let Some(data) = data {
        return vec![Command::DeployWithData { specs: specs.to_vec(), data: data.clone() }];
    }
    let level = specs
        .iter()
        .map(|spec| required_level(spec))
        .filter(|level| *level >= FeatureLevel::V0_4)
        .fold(state.level, FeatureLevel::max);
    if specs.len() == 1 || level < FeatureLevel::V0_2 || bytes > MAX_ENTRY_BYTES {
        return specs.iter().map(|spec| Command::Deploy { spec: spec.clone() }).collect();
    }
    vec![Command::DeployServices { specs: specs.to_vec() }]
}

/// Deploys the specs that `read` derives from State. The write is bound to that State's revision, and is prepared again
/// if someone else changes one of the services first. The response therefore lists exactly what changed. `terms` is
/// `None` if the specs come from State. They then have their images recorded already, and make no release.
async fn deploy_services(
    node_api: &dyn NodeApi,
    options: WriteOptions,
    terms: Option<&DeployTerms>,
    read: impl Fn(&State) -> Result<Vec<Arc<ServiceSpec>>, ApiError> + Send + Sync,
) -> Result<WriteResponse, ApiError> {
    let bound_by_caller = options.expected_revision;
    let data = terms.and_then(|terms| terms.data.as_ref());
    let until = Instant::now() + STEP_PATIENCE;
    let request_id = options.request.clone();
    let is_answered = |state: &State, attempt: u32| {
        request_id.as_ref().is_some_and(|id| {
            let client = state.clients.get(&ClientId(format!("{}~{attempt}", id.client)));
            client.is_some_and(|client| client.answers.get(id.sequence).is_some())
        })
    };
    let mut attempt = 0;
    loop {
        let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
        let specs = read(&state)?;
        let (specs, image_notes) = match terms {
            Some(terms) => {
                let (specs, notes) = node_api.assets().pin_images(&state, specs, terms.pull).await;
                (terms.take_rehearsed_images(&state, specs), notes)
            }
            None => (specs, Vec::new()),
        };
        if let Some(terms) = terms {
            terms.check_project(&specs)?;
            if terms.await_step(node_api, &state, &specs, until).await {
                continue;
            }
        }
        check_new_addresses(node_api, &state, &specs).await?;
        let planned =
            deploy_commands(&state, &specs, data, terms.and_then(|it| it.plan_order(&state, &specs)));
        let databases = match terms {
            Some(_) => database_checks::check_deploy(node_api, &state, &planned).await?,
            None => Default::default(),
        };
        await_successors(node_api, &specs).await;
        let mut options = write::bind_to_state(Some(options.clone()), &state);
        if !options.expected_plan.is_empty() {
            what_if::check_expected_plan(node_api, &options, planned).await?;
            options.expected_plan.clear();
        }
        // State remembers a rejection like any other answer, so each attempt needs its own request id. The ids are
        // deterministic, so a retried request follows the same sequence of answers.
        if attempt > 0
            && let Some(request) = &mut options.request
        {
            request.client = format!("{}~{attempt}", request.client);
        }
        let order = terms.and_then(|terms| terms.build_order(&state, &specs));
        let size_note = note_on_size(&specs, order.as_ref());
        let outcome = submit_services(node_api, &state, &specs, data, order, options).await;
        let has_lost_race = match (outcome.as_ref().map_err(|error| error.code), terms) {
            (Err(ErrorCode::StaleRevision), _) => true,
            (Err(ErrorCode::Rejected), Some(terms)) => {
                let after = node_api.read_linearizable(read::READ_TIMEOUT).await;
                is_answered(&state, attempt + 1)
                    || after.is_ok_and(|after| terms.is_overtaken(&state, &after, &specs))
            }
            _ => false,
        };
        match outcome {
            Err(_) if has_lost_race && bound_by_caller == 0 && attempt + 1 < MAX_ATTEMPTS => {
                attempt += 1;
            }
            outcome => {
                let mut response = describe_deploy(&state, &specs, &outcome?);
                response.notes.extend(size_note);
                response.notes.extend(databases.list_notes());
                response.notes.extend(terms.and_then(|_| note_on_kept_front(&state, &specs)));
                response.notes.extend(image_notes);
                response.notes.extend(earlier_values::separate_after_deploy(node_api, &state, &specs).await);
                response
                    .notes
                    .extend(note_on_untraced_copies(&specs, || node_api.list_untraced_nodes(&state)));
                response.notes.extend(env_notes::notes_on_deploy(node_api, &state, &specs).await);
                response.notes.extend(crate::front_notes::notes_on_deploy(node_api, &state, &specs).await);
                if specs.iter().any(|spec| spec.job.is_some() && spec.group.is_some())
                    && let Ok(after) = node_api.read_linearizable(read::READ_TIMEOUT).await
                {
                    let held = specs.iter().filter_map(|spec| after.describe_held_job(&spec.name));
                    response.notes.extend(held.take(MAX_TOLD_JOBS));
                }
                return Ok(response);
            }
        }
    }
}

/// The revision and the reply for one service.
type ServiceReply = (Revision, Reply);

async fn submit_services(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
    data: Option<&ExistingData>,
    order: Option<ReleaseOrder>,
    options: WriteOptions,
) -> Result<Vec<ServiceReply>, ApiError> {
    if let ([spec], None, None) = (specs, data, &order) {
        return Ok(vec![submit_service(node_api, options, spec).await?]);
    }
    let Ok([command]) = <[Command; 1]>::try_from(deploy_commands(state, specs, data, order)) else {
        return submit_one_by_one(node_api, state, specs, options).await;
    };
    let answer = write::submit_command(node_api, Some(options), command)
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
    node_api: &dyn NodeApi,
    options: WriteOptions,
    spec: &Arc<ServiceSpec>,
) -> Result<ServiceReply, ApiError> {
    let answer =
        write::submit_command(node_api, Some(options), Command::Deploy { spec: spec.clone() }).await?;
    Ok((answer.revision, answer.result.unwrap_or(Reply::Unchanged)))
}

/// Deploys the services one at a time, for clusters with older nodes and for very large files. All services are checked
/// first. If one is still rejected because State changed in between, the error lists those already deployed.
async fn submit_one_by_one(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
    options: WriteOptions,
) -> Result<Vec<ServiceReply>, ApiError> {
    // Each service is a separate write. Its request id is the caller's id plus the service's position in the file.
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
        let commands: Vec<_> = specs.iter().map(|spec| Command::Deploy { spec: spec.clone() }).collect();
        operator_access::check_commands(node_api, &commands).await?;
        let preview = node_api.preview_commands(commands, false).await?;
        if let Some(rejection) = &preview.rejected {
            let error = write::rejection_error(rejection, preview.revision);
            return Err(with_outcome(error, "none of the file's services was deployed"));
        }
    }
    let mut replies = Vec::with_capacity(specs.len());
    for (at, spec) in specs.iter().enumerate() {
        let reply = submit_service(node_api, options_of(at), spec).await.map_err(|error| {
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

/// Appends to a rejection which of the file's services were deployed.
fn with_outcome(mut error: ApiError, outcome: &str) -> ApiError {
    if matches!(error.code, ErrorCode::Rejected | ErrorCode::NotFound | ErrorCode::StaleRevision) {
        error.message = format!("{}; {outcome}", error.message);
    }
    error
}

pub(super) struct DeployNotes {
    pub all: Vec<String>,
    /// Those of `all` that warn of nothing.
    pub informing: Vec<String>,
}

/// Returns warnings about likely mistakes, and the upcoming runs of the first few jobs whose schedule changes.
pub(super) fn list_notes(state: &State, specs: &[Arc<ServiceSpec>]) -> DeployNotes {
    let mut informing = Vec::new();
    let jobs = specs.iter().filter_map(|spec| Some((&spec.name, spec.job.as_ref()?)));
    let changed =
        jobs.filter(|(name, policy)| state.job_policy(name).is_none_or(|old| !old.has_same_times(policy)));
    let times = changed.filter(|(_, policy)| !policy.schedules.is_empty()).take(MAX_TOLD_JOBS).map(
        |(name, policy)| {
            let times = describe_next_times(name, policy, quorate_host::system::wall_now(), 3);
            // A note is shown as one line, so the column with the time in UTC goes into parentheses.
            let to_phrase = |line: &String| match line.split_once("  ") {
                Some((local, utc)) => format!("{local} ({})", utc.trim_start()),
                None => line.clone(),
            };
            let times: Vec<String> = times.iter().map(to_phrase).collect();
            let times = times.join(", then at ");
            if times.is_empty() {
                format!("the schedule of {name} has no time in the future")
            } else if state.jobs.get(name).is_some_and(|job| job.paused_by.is_some()) {
                format!("{name} is paused; after `quorate job resume {name}`, it runs at {times}")
            } else {
                let note = format!("{name} runs next at {times}");
                informing.push(note.clone());
                note
            }
        },
    );
    let growth = specs.iter().filter_map(|spec| state.note_on_growth(spec));
    let moved = specs.iter().filter(|spec| spec.stack.is_none()).filter_map(|spec| {
        let (gone, heir) = state.find_moved_pin(spec)?;
        Some(format!("{} is deployed to {heir}, because its node {gone} is gone", spec.name))
    });
    let all = state.notes_on_services(specs).into_iter().chain(times).chain(growth).chain(moved).collect();
    DeployNotes { all, informing }
}

fn describe_deploy(state: &State, specs: &[Arc<ServiceSpec>], replies: &[ServiceReply]) -> WriteResponse {
    let mut response = WriteResponse { notes: list_notes(state, specs).all, ..WriteResponse::default() };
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
    if let Some(number) = replies.last().and_then(|(_, reply)| find_release_number(reply)) {
        (response.release, response.changed) = (number, true);
    }
    response
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    #[test]
    fn a_project_gets_either_a_release_or_a_warning() {
        let text = format!("name: web\ngroup: shop\nspec: {{command: [a, {}]}}", "b".repeat(200));
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        let order = ReleaseOrder::new("shop".parse().unwrap());
        for (count, fits) in [(2, true), (5_000, false)] {
            let specs = vec![spec.clone(); count];
            let commands = deploy_commands(&State::default(), &specs, None, Some(order.clone()));
            assert_eq!(matches!(commands[0], Command::DeployRelease { .. }), fits);
            assert_eq!(note_on_size(&specs, Some(&order)).is_none(), fits);
        }
    }
}
