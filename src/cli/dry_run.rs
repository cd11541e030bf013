//! `--dry-run`: requests the plan of a command. Plans use separate read-only calls, so that a node of another release
//! can never mistake a dry run for a write.

use quorate_proto as proto;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;

use crate::actions::build_action;
use crate::batch::{BatchVerb, NO_ACTIONS};
use crate::choices::{fetch_decisions, is_about_data, is_about_lost_node};
use crate::client::{ApiClient, write_call};
use crate::cluster::{SettingsCommand, settings_change};
use crate::cluster_commands::ClusterCommand;
use crate::deploy::plan_deploy;
use crate::project_actions::{ActionScope, find_action_scope};
use crate::report::print_plan_with_choices;
use crate::stacks::{NameScope, find_scope};
use crate::stop_start::stop_or_start;
use crate::{configs, deleted, fence, state};

/// True if the command supports `--dry-run` and `--expect`.
pub fn has_plan(command: &ClusterCommand) -> bool {
    match command {
        ClusterCommand::Deploy(_)
        | ClusterCommand::Action(_)
        | ClusterCommand::Start(_)
        | ClusterCommand::Stop(_)
        | ClusterCommand::Delete(_) => true,
        ClusterCommand::Config(command) => command.has_plan(),
        ClusterCommand::Fence(args) => !args.test && !args.without_quorum,
        ClusterCommand::State(args) => args.is_decision(),
        other => !matches!(build_change(other), Ok(None)),
    }
}

fn build_change(command: &ClusterCommand) -> Result<Option<Change>, ApiError> {
    Ok(Some(match command {
        ClusterCommand::Rollback(it) => it.to_change(),
        ClusterCommand::Rollout(it) => it.to_change(),
        ClusterCommand::Group(it) => it.to_change()?,
        ClusterCommand::Settings(SettingsCommand::Set { changes }) => settings_change(changes)?,
        _ => return Ok(None),
    }))
}

pub(super) async fn print_dry_run(client: &mut ApiClient, command: ClusterCommand) -> Result<(), ApiError> {
    let output = client.output;
    let mut notes = Vec::new();
    let (change, output) = match command {
        ClusterCommand::Deploy(args) => return plan_deploy(client, args.file).await,
        ClusterCommand::Start(args) => return stop_or_start(client, BatchVerb::Start, &args, true).await,
        ClusterCommand::Stop(args) => return stop_or_start(client, BatchVerb::Stop, &args, true).await,
        ClusterCommand::Delete(args) => return deleted::delete_services(client, &args, true).await,
        ClusterCommand::Config(command) => {
            return configs::run_config_command(client, command, true).await;
        }
        ClusterCommand::Fence(args) => return fence::print_fence_plan(client, args.node).await,
        ClusterCommand::Action(command) => {
            let (change, ..) = build_action(client, command).await?;
            match find_action_scope(client, &change).await? {
                ActionScope::AsNamed(note) => notes.extend(note),
                ActionScope::Project { batch, .. } => return batch.print_dry_run(client).await,
            }
            (Some(change), output)
        }
        ClusterCommand::State(args) => {
            let change = if let Some((project, action)) = args.find_database_action() {
                crate::database_actions::build_change(project, action)
            } else {
                let (request, note) = state::build_request(client, &args).await?;
                notes.extend(note);
                Change::ChooseData(request)
            };
            (Some(change), args.choose_output(output))
        }
        other => (build_change(&other)?, output),
    };
    if let Some(Change::RollBack(request)) = &change
        && let NameScope::Single(note) = find_scope(client, &request.service).await?
    {
        notes.extend(note);
    }
    let decisions = match &change {
        Some(Change::Attest(attest)) => {
            fetch_decisions(client, |decision| is_about_lost_node(decision, &attest.node)).await
        }
        Some(Change::ChooseData(choice)) => {
            fetch_decisions(client, |decision| is_about_data(decision, &choice.slot)).await
        }
        _ => Vec::new(),
    };
    let request = proto::PlanChangesRequest { changes: vec![proto::PlannedChange { change }] };
    let mut plan = write_call!(client, ServiceServiceClient::plan_changes, request)?;
    plan.notes.extend(notes);
    print_plan_with_choices(output, &plan, plan.actions.is_empty().then_some(NO_ACTIONS), &decisions)
}
