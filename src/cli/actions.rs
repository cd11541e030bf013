//! The commands that make one change: each makes one call, prints the result and, with `--wait`, shows the progress.

use clap::{Args, Subcommand};
use quorate_model::units::Millis;
use quorate_proto as proto;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_state::command::DatabaseAction;

use crate::args::{parse_count, parse_service_name};
use crate::client::ApiClient;
use crate::fetch::fetch_local_table;
use crate::project_actions::{ActionScope, find_action_scope};
use crate::report::{WriteReport, report_write};
use crate::wait::{WaitArgs, WaitGoal};

/// The commands that make one change and report it. `quorate --help` lists each kind under its own heading.
#[derive(Debug, Subcommand)]
pub enum ActionCommand {
    #[command(flatten)]
    Service(ServiceAction),
    #[command(flatten)]
    Node(NodeAction),
}

/// The commands that make one change to a service.
#[derive(Debug, Subcommand)]
pub enum ServiceAction {
    /// Replace a service's instances one by one, or restart one member of a database
    Restart(RestartArgs),
    /// Change the number of instances
    Scale(ScaleArgs),
    /// Move an instance to another node; for a stopped instance, move its data
    Migrate(MigrateArgs),
    /// Move instances to spread their services over the nodes again
    Rebalance(RebalanceArgs),
    /// Make another instance the primary of a service
    Switchover(crate::switchover::SwitchoverArgs),
    /// Suspend restarts, moves and failover of a service while you work on it
    Hold(HoldArgs),
    /// End the hold of a service
    Unhold(ServiceArgs),
    /// Cancel an operation, and undo its steps where possible
    Cancel(CancelArgs),
}

/// The commands that make one change to a node.
#[derive(Debug, Subcommand)]
pub enum NodeAction {
    /// Stop placing new instances on a node
    Cordon(NodeNameArgs),
    /// Allow new instances on a node again, and cancel its drain
    Uncordon(NodeNameArgs),
    /// Move all instances off a node, one by one
    Drain(DrainArgs),
    /// Drain a node and remove it from the cluster
    Leave(LeaveArgs),
    /// Declare a node dead manually, when no fence device can confirm that it is off
    Attest(AttestArgs),
}

#[derive(Debug, Args)]
pub struct ServiceArgs {
    /// Name of the service or project
    #[arg(value_parser = parse_service_name)]
    pub(super) service: String,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate restart web --wait
  quorate restart db/1             restart one member of a database
  quorate restart shop --new-password --wait")]
pub struct RestartArgs {
    /// Name of the service or project, or one member of a service with a primary, such as db/1
    service: String,
    /// Give the project's database a new password, and restart every service that uses it
    #[arg(long)]
    new_password: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate scale web 5 --wait
  quorate scale web --replicas 5")]
pub struct ScaleArgs {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    pub(super) service: String,
    /// Desired number of instances
    #[arg(value_parser = parse_count, required_unless_present = "replicas_option")]
    replicas: Option<u32>,
    /// The same number, given as an option
    #[arg(long = "replicas", value_name = "REPLICAS", value_parser = parse_count, conflicts_with = "replicas")]
    replicas_option: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate migrate db               let the scheduler choose the node
  quorate migrate web/2 --to n3 --wait
  quorate migrate backup --to n2   move the data of an idle job or a stopped service")]
pub struct MigrateArgs {
    /// Stack or instance to move, such as web/2; the name alone is enough if there is only one instance
    pub(super) slot: String,
    /// Name of the target node
    #[arg(long, value_name = "NODE")]
    pub(super) to: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate drain n2 --wait
  quorate uncordon n2              undo")]
pub struct DrainArgs {
    /// Name of the node
    pub(super) node: String,
    /// Number of instances to move at the same time
    #[arg(long, default_value_t = quorate_state::command::DEFAULT_IN_FLIGHT, value_parser = parse_count)]
    pub(super) max_in_flight: u32,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate hold db --for 2h --reason reindexing
  quorate unhold db                end the hold early")]
pub struct HoldArgs {
    /// Name of the service or project
    #[arg(value_parser = parse_service_name)]
    service: String,
    /// Duration of the hold, at most 7 days
    #[arg(long = "for", default_value = "1h", value_name = "TIME")]
    span: Millis,
    /// What you are doing, for other operators
    #[arg(long)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate rebalance --dry-run      list the moves
  quorate rebalance --wait
  quorate rebalance db             an exclusive service moves only if it is named")]
pub struct RebalanceArgs {
    /// Names of services; by default all that have several instances, are not exclusive and keep no data
    #[arg(value_parser = parse_service_name, value_name = "SERVICE")]
    services: Vec<String>,
    /// Stop rebalancing after the move in progress
    #[arg(long, conflicts_with_all = ["services", "wait"])]
    cancel: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct NodeNameArgs {
    /// Name of the node
    pub(super) node: String,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate leave            remove the node you are connected to
  quorate leave n3 --wait")]
pub struct LeaveArgs {
    /// Name of the node; by default the node you are connected to
    pub(super) node: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct CancelArgs {
    /// The operation's number, as `quorate operations` shows it
    #[arg(value_parser = parse_operation)]
    pub(super) operation: u64,
}

/// Parses an operation's number, either alone or as `operation/NUMBER`.
fn parse_operation(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("operation/").unwrap_or(text);
    number.parse().map_err(|_| "write its number, as `quorate operations` shows it".to_owned())
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate attest n2 --dead --reason 'pulled its power cord myself'")]
pub struct AttestArgs {
    /// Name of the node
    pub(super) node: String,
    /// Confirm that the node is powered off, runs nothing and will not start again by itself
    #[arg(long, required = true)]
    dead: bool,
    /// How you know that the node is dead, for the audit trail
    #[arg(long)]
    pub(super) reason: String,
}

pub(super) fn service_request(service: &str) -> proto::ServiceRequest {
    proto::ServiceRequest { service: service.to_owned(), options: None }
}

/// A change, the sentence that reports it, and what `--wait` waits for.
pub(super) type Action = (Change, String, Option<(WaitArgs, WaitGoal)>);

/// Returns the action of a command. Its dry run plans the same change that the command itself submits.
pub(super) async fn build_action(client: &mut ApiClient, command: ActionCommand) -> Result<Action, ApiError> {
    match command {
        ActionCommand::Service(command) => build_service_action(command),
        ActionCommand::Node(command) => build_node_action(client, command).await,
    }
}

fn build_service_action(command: ServiceAction) -> Result<Action, ApiError> {
    let options = None;
    Ok(match command {
        ServiceAction::Restart(RestartArgs { service, new_password: true, wait }) => (
            crate::database_actions::build_change(&service, DatabaseAction::RotatePassword),
            format!("rotating the database password of {service}"),
            Some((wait, WaitGoal::PasswordRotated(service))),
        ),
        ServiceAction::Restart(RestartArgs { service, new_password: false, wait }) => {
            let change = Change::Restart(service_request(&service));
            let goal = WaitGoal::Services(service.split('/').take(1).map(str::to_owned).collect());
            (change, format!("restarting {service}"), Some((wait, goal)))
        }
        ServiceAction::Scale(ScaleArgs { service, replicas, replicas_option, wait }) => {
            let replicas = replicas.or(replicas_option).ok_or_else(|| {
                ApiError::usage("the number of instances is missing", "write it after the service's name")
            })?;
            let change =
                Change::Scale(proto::ScaleServiceRequest { service: service.clone(), replicas, options });
            (
                change,
                format!("scaled {service} to {replicas}"),
                Some((wait, WaitGoal::Services(vec![service]))),
            )
        }
        ServiceAction::Migrate(MigrateArgs { slot, to, wait }) => {
            let done = format!("migrating {slot}");
            let request = proto::MigrateServiceRequest { slot, to: to.unwrap_or_default(), options };
            (Change::Migrate(request), done, Some((wait, WaitGoal::None)))
        }
        ServiceAction::Switchover(args) => args.into_action(),
        ServiceAction::Hold(HoldArgs { service, span, reason }) => {
            let done = format!(
                "holding {service} for {span}, without restarts or failover (undo: quorate unhold {service})"
            );
            let request = proto::HoldServiceRequest {
                service,
                for_ms: span.0,
                reason: reason.unwrap_or_default(),
                options,
            };
            (Change::Hold(request), done, None)
        }
        ServiceAction::Unhold(ServiceArgs { service, wait }) => {
            let change = Change::Unhold(service_request(&service));
            (change, format!("{service} is no longer held"), Some((wait, WaitGoal::Services(vec![service]))))
        }
        ServiceAction::Rebalance(RebalanceArgs { services, cancel, wait }) => {
            let done = if cancel { "rebalancing is cancelled" } else { "rebalancing" };
            let change = Change::Rebalance(proto::RebalanceRequest { services, cancel, options });
            (change, done.to_owned(), Some((wait, WaitGoal::Rebalanced)))
        }
        ServiceAction::Cancel(CancelArgs { operation }) => {
            let change = Change::Cancel(proto::CancelOperationRequest { operation, options });
            (change, format!("cancelling operation {operation}"), None)
        }
    })
}

async fn build_node_action(client: &mut ApiClient, command: NodeAction) -> Result<Action, ApiError> {
    let options = None;
    Ok(match command {
        NodeAction::Drain(DrainArgs { node, max_in_flight, wait }) => {
            let done = format!("draining {node} (undo: quorate uncordon {node})");
            let request = proto::DrainNodeRequest { node, max_in_flight, options };
            (Change::Drain(request), done, Some((wait, WaitGoal::None)))
        }
        NodeAction::Cordon(NodeNameArgs { node }) => {
            let done = format!("cordoned {node}");
            (Change::Cordon(proto::CordonNodeRequest { node, on: true, options }), done, None)
        }
        NodeAction::Uncordon(NodeNameArgs { node }) => {
            let done = format!("uncordoned {node}");
            (Change::Uncordon(proto::UncordonNodeRequest { node, options }), done, None)
        }
        NodeAction::Leave(LeaveArgs { node, wait }) => {
            let node = match node {
                Some(node) => node,
                None => fetch_local_table(client, ViewTable::Nodes).await?.asked_node().to_string(),
            };
            let change = Change::Leave(proto::LeaveNodeRequest { node: node.clone(), options });
            (change, format!("{node} is leaving"), Some((wait, WaitGoal::Left(node))))
        }
        // clap requires `--dead`, so that the operator has to type it.
        NodeAction::Attest(AttestArgs { node, dead: _, reason }) => {
            let done = format!("attested that {node} is dead");
            (Change::Attest(proto::AttestNodeRequest { node, reason, options }), done, None)
        }
    })
}

pub(super) async fn run_action(client: &mut ApiClient, command: ActionCommand) -> Result<(), ApiError> {
    if let ActionCommand::Service(ServiceAction::Switchover(args)) = &command {
        args.check_confirmed()?;
    }
    let (change, done, wait) = build_action(client, command).await?;
    let restarted = match &change {
        Change::Migrate(request) => Some(request.slot.clone()),
        Change::SteerDatabase(request) => Some(request.project.clone()),
        _ => None,
    };
    let (wait_args, goal) = wait.unzip();
    let note = match find_action_scope(client, &change).await? {
        ActionScope::AsNamed(note) => note,
        ActionScope::Project { batch, running } => {
            let answer = batch.check_and_submit(client).await?;
            let what = format!("{done} ({})", batch.names.join(", "));
            let report = WriteReport::of_services(&what, &answer);
            let goal = (!running.is_empty()).then_some(WaitGoal::Services(running));
            return report_write(client, report, answer, wait_args.as_ref().zip(goal)).await;
        }
    };
    let mut answer = client.submit(change).await?;
    answer.notes.extend(note);
    let revision = answer.revision;
    report_write(client, &done, answer, wait_args.as_ref().zip(goal)).await?;
    match restarted.zip(wait_args) {
        Some((subject, wait)) => crate::stacks::wait_for_members(client, &wait, &subject, revision).await,
        None => Ok(()),
    }
}
