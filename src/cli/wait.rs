//! `--wait`: waits for a change to finish. Prints progress and unexpected exits to stderr. On timeout, the error names
//! what is still pending.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_model::event_kinds::{EventKind, OperationOutcome};
use quorate_model::ids::{OperationId, Revision, ServiceName};
use quorate_model::units::Millis;
use quorate_proto as proto;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ViewSelection, ViewTable};
use quorate_view::{
    ClusterView, FollowedRun, InstanceState, NodeState, NodeView, OperationKindView, OperationView,
    ServiceFollower, ServiceProgress, has_left_cluster,
};

use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_selection;
use crate::output_format::OutputFormat;
use crate::progress_line::ProgressLine;
use crate::table::format_duration;
use crate::wait_stages::{describe_drain, describe_switchover};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of output lines shown for a failed run.
const OUTPUT_LINES: u32 = 5;
/// The timeout for fetching that output.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of waiting reasons shown for one operation.
const MAX_REASONS: usize = 3;
/// More stopped or deleted services than this are counted instead of named.
const MAX_NAMED: usize = 6;

#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Wait until the change is complete
    #[arg(long)]
    pub(super) wait: bool,
    /// Stop waiting after this time; the change itself continues
    #[arg(long, default_value = "5m", value_name = "TIME", requires = "wait")]
    pub(super) timeout: Millis,
}

#[derive(Debug, Clone)]
pub(super) enum WaitGoal {
    /// Only the operation that the write started, if any.
    None,
    /// The end of an operation.
    Operation(u64),
    /// Every desired instance of these services has the newest version, and is healthy or has finished its work.
    Services(Vec<String>),
    /// No instance of the service runs.
    Stopped(String),
    /// No service is being rebalanced.
    Rebalanced,
    Gone(String),
    /// All of these goals, each of which is that a service is stopped or gone.
    All(Vec<WaitGoal>),
    /// The node is gone.
    Left(String),
    /// The instance has the data that an operator chose, and is healthy if it should run.
    DataChosen(String),
    /// The database with this first member takes writes on a restored backup.
    DatabaseRestored(String),
    /// The server of this project's database refuses the old password.
    PasswordRotated(String),
    DatabaseDisowned(String),
    /// The service has its next primary, on this node if one is named.
    SwitchedOver(String, Option<String>),
}

impl WaitGoal {
    /// The rows that show the progress towards the goal.
    fn select_rows(&self) -> ViewSelection {
        let operations = ViewSelection::of_tables(&[ViewTable::Operations]).with_nodes();
        match self {
            Self::None | Self::PasswordRotated(_) | Self::DatabaseDisowned(_) => ViewSelection::default(),
            Self::Operation(id) => ViewSelection { operation: Some(*id), ..operations },
            Self::SwitchedOver(name, _) => ViewSelection {
                services: vec![name.clone()],
                ..ViewSelection::of_tables(&[ViewTable::Services, ViewTable::Events])
            },
            Self::Left(_) => operations,
            Self::Services(names) => ViewSelection::of_services(names),
            Self::Stopped(name) | Self::Gone(name) => ViewSelection::of_services(&[name]),
            Self::All(goals) => {
                let names: Vec<String> = goals.iter().flat_map(|goal| goal.select_rows().services).collect();
                ViewSelection::of_services(&names)
            }
            Self::DataChosen(instance) | Self::DatabaseRestored(instance) => {
                ViewSelection::of_services(instance.split('/').next().as_slice())
            }
            // A filter matches the name of a flag that is set.
            Self::Rebalanced => ViewSelection {
                filter: "rebalancing".to_owned(),
                ..ViewSelection::of_tables(&[ViewTable::Services, ViewTable::Operations, ViewTable::Events])
            },
        }
    }
}

/// Waits until the goal is reached, and shows the present stage.
pub(super) async fn wait_for_goal(
    client: &mut ApiClient,
    args: &WaitArgs,
    goal: WaitGoal,
    revision: u64,
) -> Result<(), ApiError> {
    let until = Instant::now() + Duration::from_millis(args.timeout.0);
    let mut line = ProgressLine::new(client.output);
    let mut follower = match &goal {
        WaitGoal::Services(names) => Some(ServiceFollower::new(names.clone(), Revision(revision))),
        _ => None,
    };
    let mut has_advised = false;
    loop {
        let mut stage = None;
        let mut advice = None;
        let mut brief = None;
        let progress = match fetch_selection(client, false, goal.select_rows()).await {
            Ok(fetched) if fetched.view.revision.0 < revision => {
                ServiceProgress::Doing("catching up".to_owned())
            }
            Ok(fetched) => match &mut follower {
                Some(follower) => {
                    let (runs, progress) = follower.follow(&fetched.view);
                    stage = follower.stage().cloned();
                    advice = advise_on_unplaced(&fetched.view, &goal, args.timeout);
                    report_runs(client, &mut line, runs, progress).await
                }
                None => {
                    brief = match &goal {
                        WaitGoal::Operation(id) => describe_drain(&fetched.view, *id),
                        WaitGoal::SwitchedOver(name, _) => describe_switchover(&fetched.view, name),
                        _ => None,
                    };
                    goal_progress(&fetched.view, &goal, Revision(revision))
                }
            },
            // A leader change is no reason to give up before the deadline.
            Err(error) if matches!(error.code, ErrorCode::NoQuorum | ErrorCode::Unreachable) => match &goal {
                WaitGoal::Left(name) if has_left(client, name).await => {
                    ServiceProgress::Done(describe_departure(name))
                }
                // Only this read failed; the change itself was accepted.
                _ => ServiceProgress::Doing(error.message_for_read()),
            },
            Err(error) => return Err(error),
        };
        match progress {
            ServiceProgress::Done(text) => {
                line.print_lasting(&text);
                return Ok(());
            }
            ServiceProgress::Failed { because, remedy } => {
                return Err(ApiError::failed(because, remedy));
            }
            ServiceProgress::Doing(text) => {
                match &stage {
                    Some(stage) => line.show(&stage.line, &stage.reason),
                    None => line.show(brief.as_ref().unwrap_or(&text), &text),
                }
                if let Some(advice) = advice.filter(|_| !has_advised) {
                    has_advised = true;
                    line.print_lasting(&advice);
                }
                if Instant::now() >= until {
                    return Err(timeout_error(args, &text));
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn timeout_error(args: &WaitArgs, pending: &str) -> ApiError {
    ApiError::new(
        ErrorCode::Unknown,
        format!("not done after {}: {pending}", args.timeout),
        "the change continues in the background; check it with `quorate status`",
    )
}

/// An instance that fits nowhere usually waits for its operator, who would otherwise sit through the whole timeout.
pub(super) fn advise_on_unplaced(view: &ClusterView, goal: &WaitGoal, timeout: Millis) -> Option<String> {
    let WaitGoal::Services(names) = goal else { return None };
    let (instance, wait) = view.instances.values().find_map(|instance| {
        let wait = instance.waiting.iter().find(|wait| wait.fits_nowhere())?;
        names.iter().any(|name| name == instance.service.as_str()).then_some((instance, wait))
    })?;
    let remedy = if wait.own_port_taken {
        "Ask for fewer replicas, or set `port: auto` and listen on $PORT.".to_owned()
    } else {
        format!("`quorate why {}` says what would help.", instance.service)
    };
    Some(format!("Waiting up to {timeout} for a node that fits {}. {remedy}", instance.slot))
}

/// True if the connected node is the one that is leaving, and it has left the cluster.
async fn has_left(client: &mut ApiClient, name: &str) -> bool {
    let own = fetch_selection(client, true, ViewSelection::default()).await;
    own.is_ok_and(|fetched| fetched.view.me.as_str() == name && has_left_cluster(&fetched.view))
}

/// Reports how runs ended. The first run of each service and the run that caused a failure include their last lines of
/// output. With JSON output, those lines are added to the error instead.
pub(super) async fn report_runs(
    client: &mut ApiClient,
    line: &mut ProgressLine,
    runs: Vec<FollowedRun>,
    mut progress: ServiceProgress,
) -> ServiceProgress {
    let output = client.output;
    for run in runs {
        let has_failed = matches!(progress, ServiceProgress::Failed { .. });
        let lines = match run.output {
            lines if !lines.is_empty() => lines,
            _ if run.is_first || has_failed => fetch_output(client, &run.slot).await,
            _ => Vec::new(),
        };
        let lines: String = lines.iter().map(|line| format!("\n    | {line}")).collect();
        match (output, &mut progress) {
            (OutputFormat::Table, _) => line.print_lasting(&format!("{}{lines}", run.sentence)),
            (OutputFormat::Json, ServiceProgress::Failed { because, .. }) => because.push_str(&lines),
            (OutputFormat::Json, _) => {}
        }
    }
    progress
}

/// Fetches an instance's last lines of output. Returns no lines on failure.
pub(super) async fn fetch_output(client: &mut ApiClient, slot: &str) -> Vec<String> {
    let read = async {
        let request =
            proto::LogsRequest { slot: slot.to_owned(), tail: OUTPUT_LINES, ..proto::LogsRequest::default() };
        let mut stream = write_call!(client, ServiceServiceClient::logs, request).ok()?;
        let mut bytes = Vec::new();
        while let Ok(Some(part)) = stream.message().await {
            bytes.extend_from_slice(&part.chunk);
        }
        Some(bytes)
    };
    let bytes = tokio::time::timeout(OUTPUT_TIMEOUT, read).await.ok().flatten().unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let first = lines.len().saturating_sub(OUTPUT_LINES as usize);
    lines[first..].iter().map(|line| (*line).to_owned()).collect()
}

fn goal_progress(view: &ClusterView, goal: &WaitGoal, since: Revision) -> ServiceProgress {
    match goal {
        // `ServiceFollower` tracks services, because it has to compare successive views.
        WaitGoal::None | WaitGoal::Services(_) => ServiceProgress::Done("done".to_owned()),
        WaitGoal::Operation(id) => match view.operations.get(&OperationId(*id)) {
            None => ServiceProgress::Done(format!("operation {id} ended long ago")),
            Some(operation) => operation_progress(view, operation),
        },
        WaitGoal::Stopped(name) => {
            let left = running_instances(view, name).count();
            match left {
                0 => ServiceProgress::Done(format!("{name} is stopped")),
                1 => ServiceProgress::Doing(format!("{name}: 1 instance still to stop")),
                _ => ServiceProgress::Doing(format!("{name}: {left} instances still to stop")),
            }
        }
        WaitGoal::Gone(name) => match view.services.iter().find(|(service, _)| service.as_str() == name) {
            None if view.jobs.keys().any(|job| job.as_str() == name) => {
                ServiceProgress::Doing("its runs are stopping".to_owned())
            }
            None => match view
                .find_owned_database(name)
                .filter(|it| it.purging && ServiceName::find_stack_in(name).is_some())
            {
                Some(database) => ServiceProgress::Doing(format!(
                    "{} is erasing the database {}",
                    database.server, database.name
                )),
                None => ServiceProgress::Done(format!("{name} is gone")),
            },
            Some((_, service)) => ServiceProgress::Doing(service.verdict.sentence.clone()),
        },
        WaitGoal::SwitchedOver(name, to) => {
            crate::switchover::switchover_progress(view, name, to.as_deref(), since)
        }
        WaitGoal::All(goals) => {
            let mut done = Vec::new();
            for goal in goals {
                match goal_progress(view, goal, since) {
                    ServiceProgress::Done(text) => done.push(text),
                    pending => return pending,
                }
            }
            ServiceProgress::Done(match goals.first() {
                Some(WaitGoal::Gone(_)) if goals.len() > MAX_NAMED => format!("all {} are gone", goals.len()),
                Some(WaitGoal::Stopped(_)) if goals.len() > MAX_NAMED => {
                    format!("all {} are stopped", goals.len())
                }
                _ => done.join(", "),
            })
        }
        WaitGoal::PasswordRotated(project) => crate::database_actions::rotation_progress(view, project),
        WaitGoal::DatabaseDisowned(project) => crate::database_actions::disowning_progress(view, project),
        WaitGoal::Rebalanced => rebalance_progress(view, since),
        WaitGoal::Left(name) => leave_progress(view, name),
        WaitGoal::DataChosen(instance) => choice_progress(view, instance),
        WaitGoal::DatabaseRestored(instance) => crate::state_database::restore_progress(view, instance),
    }
}

fn rebalance_progress(view: &ClusterView, since: Revision) -> ServiceProgress {
    if view.services.values().any(|service| service.relations.rebalancing) {
        let moving = view
            .operations
            .values()
            .find(|it| it.kind == OperationKindView::Migration && it.result.is_none());
        let describe = |it: &Arc<OperationView>| format!("moving {}{}", it.target, describe_waits(it));
        return ServiceProgress::Doing(
            moving.map_or_else(|| "looking for the next move".to_owned(), describe),
        );
    }
    let events = view
        .events
        .iter()
        .filter(|event| event.revision > since && event.kind() == EventKind::RebalanceSkipped);
    let skipped: Vec<&str> = events.map(|event| event.text.as_str()).collect();
    if skipped.is_empty() {
        return ServiceProgress::Done("rebalancing has ended".to_owned());
    }
    ServiceProgress::Failed {
        because: skipped.join("; "),
        remedy: "remove the cause, and run `quorate rebalance` again".to_owned(),
    }
}

fn choice_progress(view: &ClusterView, instance: &str) -> ServiceProgress {
    let Some(data) = view.data.get(instance) else {
        return ServiceProgress::Done(format!("{instance} is gone"));
    };
    if let Some(because) = data.backups.as_ref().and_then(|backups| backups.explain_failed_restore(instance))
    {
        return ServiceProgress::Failed { because, remedy: format!("see `quorate state {instance}`") };
    }
    let row = view.instances.values().rfind(|row| row.slot == instance && row.finished.is_none());
    // A job's active run finishes on its current data, so do not wait for it.
    let row = row.filter(|row| !view.jobs.contains_key(&row.service) || row.state != InstanceState::Running);
    let awaits_database = data.database_versions.as_ref().is_some_and(|versions| versions.awaits_exchange);
    match (row, &data.choice) {
        (Some(_), None) if awaits_database => {
            ServiceProgress::Doing(format!("the database of {instance} is exchanged"))
        }
        (None, None) if awaits_database => {
            ServiceProgress::Done(format!("the choice holds for the next start of {instance}"))
        }
        (Some(row), None) if row.state == InstanceState::Running && row.health.is_good() => {
            ServiceProgress::Done(row.why.verdict.clone())
        }
        (Some(row), _) => {
            ServiceProgress::Doing(data.wait_reason.as_ref().unwrap_or(&row.why.verdict).clone())
        }
        (None, Some(_)) => {
            ServiceProgress::Done(format!("the choice holds for the next start of {instance}"))
        }
        (None, None) => ServiceProgress::Done(format!("{instance} has the chosen data")),
    }
}

fn describe_departure(name: &str) -> String {
    format!("{name} has left; to take Quorate off its host, run `sudo quorate uninstall` there")
}

fn leave_progress(view: &ClusterView, name: &str) -> ServiceProgress {
    let Some((_, node)) = view.nodes.iter().find(|(node, _)| node.as_str() == name) else {
        return ServiceProgress::Done(describe_departure(name));
    };
    let mut drains = view.operations.values().rev();
    let drain =
        drains.find(|operation| operation.target == name && operation.kind == OperationKindView::Drain);
    match drain.map(|drain| (drain, drain.result.as_deref())) {
        _ if !node.leaving => ServiceProgress::Failed {
            because: format!("{name} is no longer leaving"),
            remedy: format!(
                "`quorate events` shows who has changed that, and `quorate leave {name}` begins again"
            ),
        },
        // A cancelled drain is one from before, or is begun again.
        Some((drain, Some(result)))
            if !matches!(drain.outcome(), Some(OperationOutcome::Done | OperationOutcome::Cancelled)) =>
        {
            ServiceProgress::Failed {
                because: format!("{name} has not left: its drain, operation {}, ended: {result}", drain.id),
                remedy: format!(
                    "`quorate why operation/{}` shows details, and `quorate leave {name}` tries again",
                    drain.id
                ),
            }
        }
        Some((drain, None)) => {
            let mut text = format!("instances left on {name}: {}{}", node.instances, describe_waits(drain));
            if node.state == NodeState::Alive && drain.blocked.iter().any(|it| it.main_refusal.is_some()) {
                text += &format!("; let another host join, or keep this one: quorate uncordon {name}");
            }
            ServiceProgress::Doing(text)
        }
        // The instances of a lost node cannot be moved without proof that they have stopped.
        _ if node.state == NodeState::Lost && node.instances > 0 => ServiceProgress::Doing(format!(
            "instances left on {name}: {}; it is lost, so they wait for its return or for proof: {}if you know that it \
             is dead, quorate attest {name} --dead --reason WHY",
            node.instances,
            match node.fencing.levels.is_empty() {
                true => String::new(),
                false => format!("quorate fence {name} --reason WHY, or "),
            }
        )),
        _ if node.instances == 0 => ServiceProgress::Doing(format!(
            "nothing runs on {name}; `quorate why {name}` says what it still waits for"
        )),
        _ => ServiceProgress::Doing(format!("instances left on {name}: {}", node.instances)),
    }
}

/// Returns one item for each instance that may still be running.
fn running_instances<'a>(view: &'a ClusterView, name: &'a str) -> impl Iterator<Item = ()> + 'a {
    let all = view.instances.values().filter(move |instance| instance.service.as_str() == name);
    all.filter(|instance| {
        !matches!(instance.state, InstanceState::Waiting | InstanceState::Stopped | InstanceState::Failed)
    })
    .map(|_| ())
}

fn operation_progress(view: &ClusterView, operation: &OperationView) -> ServiceProgress {
    let id = operation.id;
    let left = operation.eta_ms.map(|ms| format!(", about {} left", format_duration(ms))).unwrap_or_default();
    match operation.result.as_deref() {
        Some(_) if operation.outcome() == Some(OperationOutcome::Done) => {
            let is_drained = |node: &&Arc<NodeView>| {
                operation.kind == OperationKindView::Drain && node.name.as_str() == operation.target
            };
            let notes = view.nodes.values().filter(is_drained).flat_map(|node| &node.drain_notes);
            ServiceProgress::Done(
                notes.fold(format!("operation {id} done"), |text, note| format!("{text}; {note}")),
            )
        }
        Some(result) => ServiceProgress::Failed {
            because: format!("operation {id} ended: {result}"),
            remedy: format!("`quorate why operation/{id}` shows details"),
        },
        None => ServiceProgress::Doing(format!(
            "{} {}/{}{left}{}",
            operation.phase,
            operation.done,
            operation.total,
            describe_waits(operation)
        )),
    }
}

/// Describes what an operation's steps are waiting for. Most waits are normal progress, so they are not called blocked.
fn describe_waits(operation: &OperationView) -> String {
    let mut reasons: Vec<String> = Vec::new();
    for wait in &operation.blocked {
        // The reason often names its subject already.
        let reason = if wait.what == operation.target || wait.why.contains(&wait.what) {
            wait.why.clone()
        } else {
            format!("{}: {}", wait.what, wait.why)
        };
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    let more = reasons.len().saturating_sub(MAX_REASONS);
    reasons.truncate(MAX_REASONS);
    let more = if more > 0 { format!("; and {more} more") } else { String::new() };
    reasons.iter().map(|reason| format!("; {reason}")).collect::<String>() + &more
}
