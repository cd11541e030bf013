//! `--dry-run`: asks for the plan of a command by a call that cannot change anything, also on a node of another release.

use serde_json::json;

use super::actions::write_call;
use super::client::ApiClient;
use super::cluster::{SettingsCommand, parse_assignments};
use super::cluster_commands::ClusterCommand;
use super::deploy::{change_json, change_lines, plan_deploy};
use super::{fence, show, state};
use crate::api::error::ApiError;
use crate::api::proto::planned_change::Change;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::{self, PlanResponse};
use crate::output_format::{OutputFormat, print, print_json};

/// An empty one, as from a variable that is not set, would bind nothing.
pub(super) fn parse_digest(text: &str) -> Result<String, String> {
    let is_digest = !text.is_empty() && text.chars().all(|c| c.is_ascii_hexdigit());
    is_digest.then(|| text.to_owned()).ok_or_else(|| "write the digest that --dry-run printed".to_owned())
}

pub(super) fn has_plan(command: &ClusterCommand) -> bool {
    match command {
        ClusterCommand::Deploy(_) => true,
        ClusterCommand::Config(command) => command.has_plan(),
        ClusterCommand::Fence(args) => !args.test && !args.without_quorum,
        ClusterCommand::State(args) => args.is_decision(),
        other => !matches!(build_change(other), Ok(None)),
    }
}

fn build_change(command: &ClusterCommand) -> Result<Option<Change>, ApiError> {
    let service = |name: &String| proto::ServiceRequest { service: name.clone(), options: None };
    let options = None;
    Ok(Some(match command {
        ClusterCommand::Stop(it) => Change::Stop(service(&it.service)),
        ClusterCommand::Start(it) => Change::Start(service(&it.service)),
        ClusterCommand::Restart(it) => Change::Restart(service(&it.service)),
        ClusterCommand::Delete(it) if it.purge => Change::Purge(service(&it.service)),
        ClusterCommand::Delete(it) => Change::Delete(service(&it.service)),
        ClusterCommand::Scale(it) => Change::Scale(proto::ScaleServiceRequest {
            service: it.service.clone(),
            replicas: it.replicas,
            options,
        }),
        ClusterCommand::Migrate(it) => Change::Migrate(proto::MigrateServiceRequest {
            slot: it.slot.clone(),
            to: it.to.clone().unwrap_or_default(),
            options,
        }),
        ClusterCommand::Drain(it) => Change::Drain(proto::DrainNodeRequest {
            node: it.node.clone(),
            max_in_flight: it.max_in_flight,
            options,
        }),
        ClusterCommand::Cordon(it) => {
            Change::Cordon(proto::CordonNodeRequest { node: it.node.clone(), on: true, options })
        }
        ClusterCommand::Uncordon(it) => {
            Change::Uncordon(proto::UncordonNodeRequest { node: it.node.clone(), options })
        }
        ClusterCommand::Leave(it) => {
            Change::Leave(proto::LeaveNodeRequest { node: it.node.clone().unwrap_or_default(), options })
        }
        ClusterCommand::Attest(it) => Change::Attest(proto::AttestNodeRequest {
            node: it.node.clone(),
            reason: it.reason.clone(),
            options,
        }),
        ClusterCommand::Cancel(it) => {
            Change::Cancel(proto::CancelOperationRequest { operation: it.operation, options })
        }
        ClusterCommand::Rollback(it) => Change::RollBack(it.to_request(options)),
        ClusterCommand::Rollout(it) => Change::Steer(it.to_request(options)),
        ClusterCommand::Group(it) => Change::Group(it.to_request(options)?),
        ClusterCommand::Settings(SettingsCommand::Set { changes }) => {
            Change::Settings(proto::SetSettingsRequest {
                values: parse_assignments(changes, "fencing.auto=off")?,
                options,
            })
        }
        _ => return Ok(None),
    }))
}

pub(super) async fn print_dry_run(
    client: &mut ApiClient,
    output: OutputFormat,
    mut command: ClusterCommand,
) -> Result<(), ApiError> {
    match command {
        ClusterCommand::Deploy(args) => return plan_deploy(client, output, args.file).await,
        ClusterCommand::Config(command) => {
            return super::configs::run_config_command(client, output, command, true).await;
        }
        ClusterCommand::Fence(args) => return fence::print_fence_plan(client, output, args.node).await,
        ClusterCommand::Leave(ref mut args) if args.node.is_none() => {
            args.node = Some(show::fetch_view(client, true).await?.asked_node().to_string());
        }
        _ => {}
    }
    let (change, output) = match &command {
        ClusterCommand::State(args) => {
            (Some(Change::ChooseData(state::build_request(client, args).await?)), args.choose_output(output))
        }
        other => (build_change(other)?, output),
    };
    let request = proto::PlanChangesRequest { changes: vec![proto::PlannedChange { change }] };
    let mut plan = write_call!(client, ServiceServiceClient::plan_changes, request)?;
    if let ClusterCommand::Delete(args) = &command
        && args.purge
    {
        plan.notes.push(format!("the data of {} would be erased on all nodes", args.service));
    }
    print_plan(
        output,
        &plan,
        plan.actions.is_empty().then_some("it would be accepted; no instance starts, stops or moves now"),
    )
}

pub(super) fn print_plan(
    output: OutputFormat,
    plan: &PlanResponse,
    first_line: Option<&str>,
) -> Result<(), ApiError> {
    let unless_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    if output == OutputFormat::Json {
        let slots = plan
            .slots
            .iter()
            .map(|it| json!({"slot": it.slot, "from": unless_empty(&it.from), "to": unless_empty(&it.to)}));
        return print_json(&json!({
            "revision": plan.revision,
            "changes": plan.changes.iter().map(change_json).collect::<Vec<_>>(),
            "actions": plan.actions,
            "waiting": plan.waiting,
            "notes": plan.notes,
            "slots": slots.collect::<Vec<_>>(),
            "worst_case_ms": plan.worst_case_ms,
            "tolerance": unless_empty(&plan.tolerance),
            "digest": unless_empty(&plan.digest),
        }));
    }
    let mut lines: Vec<String> =
        first_line.map(str::to_owned).into_iter().chain(change_lines(&plan.changes)).collect();
    lines.extend(plan.actions.iter().map(|action| format!("would: {action}")));
    lines.extend(plan.waiting.iter().map(|waiting| format!("would wait: {waiting}")));
    lines.extend(plan.notes.iter().chain(&unless_empty(&plan.tolerance)).map(|note| format!("note: {note}")));
    lines.extend(plan.describe_worst_case());
    let binding = if plan.slots.is_empty() { String::new() } else { describe_binding(&plan.digest) };
    print(&format!("{}\n{binding}", lines.join("\n")))
}

/// The last line of a plan; none where a node of an older release made it.
pub(super) fn describe_binding(digest: &str) -> String {
    if digest.is_empty() {
        String::new()
    } else {
        format!("to do exactly this or nothing: --expect {digest}\n")
    }
}
