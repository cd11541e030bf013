//! ExecService. The node that is asked has the instance's node check the request, commits the audit record, and then
//! relays the streams.

mod local;
mod one_off;
mod project_database;
mod remote;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use quorate_host::ports::{Caller, DEFAULT_SHELL};
use quorate_model::access::Role;
use quorate_model::database::LOAD_PROGRAM;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::exec_host::ExecOrder;
use quorate_proto::exec_service_server::ExecService;
use quorate_proto::{CallResult, ExecInput, ExecStart, WriteOptions, exec_input};
use quorate_state::State;
use quorate_state::command::{Command, ExecRecord};
use tonic::{Request, Response, Status, Streaming};

pub use self::local::LocalExecHost;
use crate::ports::NodeApi;
pub use crate::ports::{ExecHost, ExecInputs, ExecOutputs};
use crate::stream_limit::StreamLimit;
use crate::{lookup, read, write};

/// The audit trail holds the whole command, so its length is limited.
const MAX_COMMAND_BYTES: usize = 16 << 10;

pub(super) struct ExecApi(pub(super) Arc<dyn NodeApi>, pub(super) StreamLimit);

#[tonic::async_trait]
impl ExecService for ExecApi {
    type ExecStream = ExecOutputs;

    async fn exec(&self, request: Request<Streaming<ExecInput>>) -> CallResult<ExecOutputs> {
        let mut inputs = request.into_inner();
        let permit = self.1.admit_stream(stream::empty())?;
        let Some(exec_input::Kind::Start(start)) = inputs.message().await?.and_then(|input| input.kind)
        else {
            return Err(ApiError::usage("the first message has no start", "").into());
        };
        check_command(&start.command)?;
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let outputs = if let Some(target) = project_database::find_target(&state, &start) {
            project_database::run_client(&*self.0, &state, target, start, until_error(inputs)).await?
        } else if start.command.first().is_some_and(|program| program == LOAD_PROGRAM) {
            let why = format!("{:.70} is no project with a database of its own", start.instance);
            return Err(ApiError::rejected(why, "give it one with `x-quorate: {database: SERVER}`").into());
        } else if start.new_container_of.is_empty() {
            run_in_instance(&*self.0, &state, start, until_error(inputs)).await?
        } else {
            one_off::run_in_new_container(self.0.clone(), &state, start, until_error(inputs)).await?
        };
        Ok(Response::new(outputs.chain(permit).boxed()))
    }
}

async fn run_in_instance(
    node_api: &dyn NodeApi,
    state: &State,
    start: ExecStart,
    inputs: ExecInputs,
) -> Result<ExecOutputs, Status> {
    let slot = lookup::find_slot_or_primary(state, &start.instance)?;
    let suggest = |error| suggest_new_container(state, &slot, error);
    let (node, token) = find_instance(state, &slot).map_err(suggest)?;
    let order = ExecOrder { slot: slot.to_string(), token: token.to_string(), ..build_order(state, &start) };
    let record = ExecRecord { slot: slot.clone(), node: node.clone(), command: start.command.clone() };
    let operator = write::name_operator(&start.operator);
    let host = ask_host(node_api, &node, &order, &operator, &record.describe()).await.map_err(suggest)?;
    write::submit_command(node_api, Some(build_options(start)), Command::RecordExec(record)).await?;
    relay_order(&*host, node, order, inputs).await
}

/// The order of the current caller, without its instance.
fn build_order(state: &State, start: &ExecStart) -> ExecOrder {
    ExecOrder {
        is_admin: Caller::current().is_none_or(|caller| caller.is_admin()),
        command: if start.command.is_empty() {
            DEFAULT_SHELL.map(str::to_owned).into()
        } else {
            start.command.clone()
        },
        terminal: start.terminal.clone(),
        cluster_allows_admins: state.exec_role.is_some(),
        cluster_allows_operators: state.exec_role == Some(Role::Operator),
        ..ExecOrder::default()
    }
}

/// The caller chooses no request id, because a repeated one would be answered without a new audit record.
fn build_options(start: ExecStart) -> WriteOptions {
    WriteOptions { operator: start.operator, from: start.from, ..WriteOptions::default() }
}

/// Returns the way to a node that would take the order now. A denial enters the audit trail with these `words`.
async fn ask_host(
    node_api: &dyn NodeApi,
    node: &NodeId,
    order: &ExecOrder,
    operator: &str,
    words: &str,
) -> Result<Box<dyn ExecHost>, ApiError> {
    let host = node_api.find_exec_host(node).map_err(|error| ApiError::from_error(&error))?;
    let checked = host.check_order(order.clone()).await;
    let Err(status) = checked else { return Ok(host) };
    let error = ApiError::from_status(&blame_node(node, status));
    if error.code == ErrorCode::Denied
        && let Some(why) = error.reason()
    {
        node_api.record_denial(operator, &format!("{words:.256}"), why);
    }
    Err(error)
}

async fn relay_order(
    host: &dyn ExecHost,
    node: NodeId,
    order: ExecOrder,
    inputs: ExecInputs,
) -> Result<ExecOutputs, Status> {
    let outputs = host.run_order(order, inputs).await.map_err(|status| blame_node(&node, status))?;
    Ok(outputs.map(move |output| output.map_err(|status| blame_node(&node, status))).boxed())
}

/// Adds the command that works while an instance is down.
fn suggest_new_container(state: &State, slot: &SlotId, mut error: ApiError) -> ApiError {
    let service = &slot.service;
    let can_host =
        |node: &NodeId| state.nodes.get(node).is_some_and(|it| !it.is_lost() && !it.facts.is_cell());
    let is_possible = state
        .find_one_off_source(service, None)
        .is_ok_and(|spec| state.find_one_off_node(&spec).is_none_or(can_host));
    if error.code == ErrorCode::Rejected && is_possible {
        let joint = if error.remedy.is_empty() { "" } else { ", or " };
        error.remedy = format!("{}{joint}use a new container: quorate exec {service} --new", error.remedy);
    }
    error
}

fn check_command(command: &[String]) -> Result<(), ApiError> {
    if command.iter().map(|word| word.len() + 1).sum::<usize>() > MAX_COMMAND_BYTES {
        return Err(ApiError::usage(
            format!("the command is longer than {MAX_COMMAND_BYTES} bytes"),
            "send long text as its input",
        ));
    }
    Ok(())
}

fn find_instance(state: &State, slot: &SlotId) -> Result<(NodeId, Token), ApiError> {
    if !state.slots.contains_key(slot) && !state.is_slot_wanted(slot) {
        return Err(ApiError::not_found(format!("no instance {slot}"), "see `quorate instances`"));
    }
    let remedy = format!("see `quorate why {slot}`");
    let Some(claim) = state.slots.get(slot).and_then(|record| record.claims.last()) else {
        return Err(ApiError::rejected(format!("{slot} is not running"), remedy));
    };
    let node = &claim.node;
    match state.nodes.get(node) {
        Some(record) if record.facts.is_cell() => Err(ApiError::rejected(
            format!("{slot} runs in the cell {node}"),
            format!("on a node of that cell: quorate exec {}", quorate_state::delegated_name(slot)),
        )),
        Some(record) if !record.is_lost() => Ok((node.clone(), claim.token)),
        _ => Err(ApiError::rejected(format!("{slot} is on {node}, which is lost"), remedy)),
    }
}

/// Rewords an error of the way to the instance's node, which a caller would take for an error of this node.
fn blame_node(node: &NodeId, status: Status) -> Status {
    if status.code() == tonic::Code::Unimplemented {
        return ApiError::rejected(format!("{node} runs an older release, which has no exec"), "upgrade it")
            .into();
    }
    if std::error::Error::source(&status).is_none() {
        return status;
    }
    ApiError::failed(
        format!("the connection to {node} failed: {}", status.message()),
        format!("see `quorate why {node}`"),
    )
    .into()
}

fn until_error<T: Send + 'static>(messages: Streaming<T>) -> BoxStream<'static, T> {
    tokio_stream::StreamExt::map_while(messages, Result::ok).boxed()
}
