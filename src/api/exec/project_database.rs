//! Runs PostgreSQL's client programs in a project's database, as the project's login.
//!
//! They run beside the server's primary, whose host has them in the right version. psql can start a shell there, so the
//! caller needs the right to run commands in that primary. The program itself gets nothing of the server's account.

use quorate_model::database::{CLIENT_ACTION, CLIENT_PROGRAMS, DatabaseKind, MEMBER_ARGUMENT};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_proto::ExecStart;
use quorate_proto::error::ApiError;
use quorate_proto::exec_host::ExecOrder;
use quorate_state::State;
use quorate_state::command::{Command, ExecRecord};
use tonic::Status;

use super::{ExecInputs, ExecOutputs, ask_host, build_options, build_order, find_instance, relay_order};
use crate::ports::NodeApi;
use crate::{lookup, write};

/// The project and its server, if the command is meant for that project's database.
pub(super) fn find_target(state: &State, start: &ExecStart) -> Option<(GroupName, ServiceName)> {
    start.command.first().filter(|program| CLIENT_PROGRAMS.contains(&program.as_str()))?;
    let project: GroupName = start.instance.parse().ok()?;
    let server = &state.project_databases.get(&project)?.wanted.server;
    (server.as_str() != start.instance).then(|| (project, server.clone()))
}

pub(super) async fn run_client(
    node_api: &dyn NodeApi,
    state: &State,
    (project, server): (GroupName, ServiceName),
    start: ExecStart,
    inputs: ExecInputs,
) -> Result<ExecOutputs, Status> {
    let slot = lookup::find_slot_or_primary(state, server.as_str())?;
    let (node, token) = find_instance(state, &slot)?;
    let access = node_api
        .find_database_access(project)
        .await
        .map_err(|error| ApiError::rejected(format!("{error:#}"), ""))?;
    let program =
        ["/proc/self/exe", MEMBER_ARGUMENT, DatabaseKind::Postgres.name(), CLIENT_ACTION].map(str::to_owned);
    let mut order = ExecOrder {
        slot: slot.to_string(),
        token: token.to_string(),
        command: [&program[..], &start.command].concat(),
        ..build_order(state, &start)
    };
    let command = [&[format!("PGUSER={}", access.user)][..], &start.command].concat();
    let record = ExecRecord { slot, node: node.clone(), command };
    let host =
        ask_host(node_api, &node, &order, &write::name_operator(&start.operator), &record.describe()).await?;
    write::submit_command(node_api, Some(build_options(start)), Command::RecordExec(record)).await?;
    let variables = [
        ("PGHOST", access.host),
        ("PGPORT", access.port.to_string()),
        ("PGUSER", access.user),
        ("PGPASSWORD", access.password.expose().to_owned()),
        ("PGDATABASE", access.database.to_string()),
    ];
    order.guest_variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    relay_order(&*host, node, order, inputs).await
}
