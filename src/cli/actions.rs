//! An operator's actions: one call each, a message about the result and, with `--wait`, the progress.

use clap::Args;
use serde_json::{Value, json};

use crate::api::error::ApiError;
use crate::api::proto;
use crate::api::proto::node_service_client::NodeServiceClient;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::cli::client::ApiClient;
use crate::cli::deploy::report_deploy;
use crate::cli::wait;
use crate::cli::wait::{WaitArgs, WaitGoal};
use crate::cli::{parse_count, parse_service_name};
use crate::output_format::{OutputFormat, print, print_json};

#[derive(Debug, Args)]
pub(super) struct ServiceArgs {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    pub(super) service: String,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate scale web 5 --wait")]
pub(super) struct ScaleArgs {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    pub(super) service: String,
    /// How many instances it is to have
    #[arg(value_parser = parse_count)]
    pub(super) replicas: u32,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate migrate db               the planner chooses where to
  quorate migrate web/2 --to n3 --wait
  quorate migrate backup --to n2   the data of a job between its runs, or of a stopped service")]
pub(super) struct MigrateArgs {
    /// A service or job with one instance, or SERVICE/ORDINAL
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
pub(super) struct DrainArgs {
    /// Name of the node
    pub(super) node: String,
    /// Moves at a time
    #[arg(long, default_value_t = 2, value_parser = parse_count)]
    pub(super) max_in_flight: u32,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(super) struct NodeNameArgs {
    /// Name of the node
    pub(super) node: String,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate leave            the node asked leaves
  quorate leave n3 --wait")]
pub(super) struct LeaveArgs {
    /// Name of the node; the one asked by default
    pub(super) node: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(super) struct CancelArgs {
    /// The operation's number, as `quorate operations` shows it
    #[arg(value_parser = parse_operation)]
    pub(super) operation: u64,
}

/// An operation's number, alone or as `quorate why` names it.
fn parse_operation(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("operation/").unwrap_or(text);
    number.parse().map_err(|_| "write its number, as `quorate operations` shows it".to_owned())
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate attest n2 --dead --reason 'pulled its power cord myself'")]
pub(super) struct AttestArgs {
    /// Name of the node
    pub(super) node: String,
    /// It is dead: powered off, nothing of it runs or will run by itself
    #[arg(long, required = true)]
    dead: bool,
    /// How you know, for the audit trail
    #[arg(long)]
    pub(super) reason: String,
}

/// Calls one of a service's methods with a request that carries write options.
macro_rules! write_call {
    ($client:expr, $service:ident :: $method:ident, $request:expr) => {{
        let request = $request;
        $client
            .call(|connection| {
                let request = request.clone();
                async move { $service::new(connection).$method(request).await }
            })
            .await
    }};
}
pub(super) use write_call;

/// What a write did, for people and for scripts.
pub(super) struct WriteReport<'a> {
    /// Such as `deployed web`.
    pub(super) what: &'a str,
    /// Lines below.
    pub(super) details: Vec<String>,
    /// Further keys of the JSON.
    pub(super) json: Vec<(&'static str, Value)>,
}

impl<'a> From<&'a String> for WriteReport<'a> {
    fn from(what: &'a String) -> Self {
        Self { what, details: Vec::new(), json: Vec::new() }
    }
}

/// Prints the result of a write, then waits for its end if that was asked for.
pub(super) async fn report_write(
    client: &mut ApiClient,
    output: OutputFormat,
    report: impl Into<WriteReport<'_>>,
    answer: proto::WriteResponse,
    wait: Option<(&WaitArgs, WaitGoal)>,
) -> Result<(), ApiError> {
    let WriteReport { what, details, json } = report.into();
    let operation = (answer.operation > 0).then_some(answer.operation);
    if output == OutputFormat::Json {
        let mut told = json!({
            "revision": answer.revision,
            "changed": answer.changed,
            "operation": operation,
            "notes": answer.notes,
        });
        for (key, value) in json {
            told[key] = value;
        }
        print_json(&told)?;
    } else {
        let by = operation.map(|id| format!(", operation {id}")).unwrap_or_default();
        let same = if answer.changed { "" } else { " (it was so already)" };
        let lines: String = details.iter().chain(&answer.notes).map(|line| format!("  {line}\n")).collect();
        print(&format!("{what}{same}: revision {}{by}\n{lines}", answer.revision))?;
    }
    match wait {
        Some((args, goal)) if args.wait => {
            let goal = match (goal, operation) {
                (WaitGoal::None, Some(id)) => WaitGoal::Operation(id),
                (goal, _) => goal,
            };
            wait::wait_for_goal(client, output, args, goal, answer.revision).await
        }
        _ => Ok(()),
    }
}

pub(super) async fn stop_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: ServiceArgs,
) -> Result<(), ApiError> {
    let request = service_request(client, &args);
    let answer = write_call!(client, ServiceServiceClient::stop_service, request.clone())?;
    let goal = WaitGoal::Stopped(args.service.clone());
    report_write(client, output, &format!("stopping {}", args.service), answer, Some((&args.wait, goal)))
        .await
}

pub(super) async fn start_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: ServiceArgs,
) -> Result<(), ApiError> {
    let request = service_request(client, &args);
    let answer = write_call!(client, ServiceServiceClient::start_service, request.clone())?;
    let what = format!("starting {}", args.service);
    report_deploy(client, output, &what, vec![args.service], answer, &args.wait).await
}

pub(super) async fn restart_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: ServiceArgs,
) -> Result<(), ApiError> {
    let request = service_request(client, &args);
    let answer = write_call!(client, ServiceServiceClient::restart_service, request.clone())?;
    let goal = WaitGoal::Services(vec![args.service.clone()]);
    report_write(client, output, &format!("restarting {}", args.service), answer, Some((&args.wait, goal)))
        .await
}

fn service_request(client: &mut ApiClient, args: &ServiceArgs) -> proto::ServiceRequest {
    proto::ServiceRequest { service: args.service.clone(), options: Some(client.write_options()) }
}

pub(super) async fn scale_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: ScaleArgs,
) -> Result<(), ApiError> {
    let request = proto::ScaleServiceRequest {
        service: args.service.clone(),
        replicas: args.replicas,
        options: Some(client.write_options()),
    };
    let answer = write_call!(client, ServiceServiceClient::scale_service, request.clone())?;
    let what = format!("scaled {} to {}", args.service, args.replicas);
    let goal = WaitGoal::Services(vec![args.service.clone()]);
    report_write(client, output, &what, answer, Some((&args.wait, goal))).await
}

pub(super) async fn migrate_instance(
    client: &mut ApiClient,
    output: OutputFormat,
    args: MigrateArgs,
) -> Result<(), ApiError> {
    let request = proto::MigrateServiceRequest {
        slot: args.slot.clone(),
        to: args.to.clone().unwrap_or_default(),
        options: Some(client.write_options()),
    };
    let answer = write_call!(client, ServiceServiceClient::migrate_service, request.clone())?;
    report_write(
        client,
        output,
        &format!("migrating {}", args.slot),
        answer,
        Some((&args.wait, WaitGoal::None)),
    )
    .await
}

pub(super) async fn drain_node(
    client: &mut ApiClient,
    output: OutputFormat,
    args: DrainArgs,
) -> Result<(), ApiError> {
    let request = proto::DrainNodeRequest {
        node: args.node.clone(),
        max_in_flight: args.max_in_flight,
        options: Some(client.write_options()),
    };
    let answer = write_call!(client, NodeServiceClient::drain_node, request.clone())?;
    let what = format!("draining {} (undo: quorate uncordon {})", args.node, args.node);
    report_write(client, output, &what, answer, Some((&args.wait, WaitGoal::None))).await
}

pub(super) async fn cordon_node(
    client: &mut ApiClient,
    output: OutputFormat,
    args: NodeNameArgs,
) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let request = proto::CordonNodeRequest { node: args.node.clone(), on: true, options };
    let answer = write_call!(client, NodeServiceClient::cordon_node, request.clone())?;
    report_write(client, output, &format!("cordoned {}", args.node), answer, None).await
}

pub(super) async fn uncordon_node(
    client: &mut ApiClient,
    output: OutputFormat,
    args: NodeNameArgs,
) -> Result<(), ApiError> {
    let request =
        proto::UncordonNodeRequest { node: args.node.clone(), options: Some(client.write_options()) };
    let answer = write_call!(client, NodeServiceClient::uncordon_node, request.clone())?;
    report_write(client, output, &format!("uncordoned {}", args.node), answer, None).await
}

pub(super) async fn leave_cluster(
    client: &mut ApiClient,
    output: OutputFormat,
    args: LeaveArgs,
) -> Result<(), ApiError> {
    let node = match args.node {
        Some(node) => node,
        None => crate::cli::show::fetch_view(client, true).await?.asked_node().to_string(),
    };
    let request = proto::LeaveNodeRequest { node: node.clone(), options: Some(client.write_options()) };
    let answer = write_call!(client, NodeServiceClient::leave_node, request.clone())?;
    let goal = WaitGoal::Left(node.clone());
    let wait = Some((&args.wait, goal));
    report_write(client, output, &format!("{node} is leaving"), answer, wait).await
}

pub(super) async fn cancel_operation(
    client: &mut ApiClient,
    output: OutputFormat,
    args: CancelArgs,
) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let request = proto::CancelOperationRequest { operation: args.operation, options };
    let answer = write_call!(client, ServiceServiceClient::cancel_operation, request.clone())?;
    report_write(client, output, &format!("cancelling operation {}", args.operation), answer, None).await
}

pub(super) async fn attest_node(
    client: &mut ApiClient,
    output: OutputFormat,
    args: AttestArgs,
) -> Result<(), ApiError> {
    // `--dead` is required by the arguments, so that it has to be typed.
    let AttestArgs { node, dead: _, reason } = args;
    let request =
        proto::AttestNodeRequest { node: node.clone(), reason, options: Some(client.write_options()) };
    let answer = write_call!(client, NodeServiceClient::attest_node, request.clone())?;
    report_write(client, output, &format!("attested that {node} is dead"), answer, None).await
}
