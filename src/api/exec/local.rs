//! Runs a command on this node, if that is allowed here. What is typed into a shell appears in no log entry.
//! That is why `exec` is off by default, and why a node's own file overrides the cluster's setting.

use std::sync::Arc;
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use quorate_host::ports::{ExecCommand, ExecEvent, ExecWindow, InstanceExec, RunningExec};
use quorate_model::access::Role;
use quorate_model::config::Config;
use quorate_model::ids::{InstanceId, NodeId};
use quorate_proto::error::ApiError;
use quorate_proto::exec_host::ExecOrder;
use quorate_proto::{ExecOutput, ExecTerminal, exec_input, exec_output};
use tokio::io::AsyncWriteExt;
use tonic::Status;

use super::{ExecHost, ExecInputs, ExecOutputs};

pub struct LocalExecHost {
    node: NodeId,
    least_role: Option<Role>,
    file_decides: bool,
    has_operator_rules: bool,
    instances: Option<Arc<dyn InstanceExec>>,
}

impl LocalExecHost {
    /// `instances` is `None` on a witness.
    pub fn new(config: &Config, instances: Option<Arc<dyn InstanceExec>>) -> Self {
        Self {
            node: config.node.clone(),
            least_role: config.exec_role,
            file_decides: config.decides_exec,
            has_operator_rules: config.operators.is_some(),
            instances,
        }
    }

    fn admit_caller(&self, order: &ExecOrder) -> Result<&dyn InstanceExec, ApiError> {
        let node = &self.node;
        let least_role = if self.file_decides {
            self.least_role
        } else if order.cluster_allows_operators {
            Some(Role::Operator)
        } else {
            order.cluster_allows_admins.then_some(Role::Admin)
        };
        let Some((least_role, instances)) = least_role.zip(self.instances.as_deref()) else {
            let remedy = match (self.file_decides, order.is_admin) {
                (true, _) => {
                    "its own file says so; to change that, run there: sudo quorate join --allow-exec admin"
                }
                (false, true) => "allow it for the whole cluster: quorate settings set exec.allow=admin",
                (false, false) => "an admin can allow it: quorate settings set exec.allow=operator",
            };
            return Err(ApiError::denied_because(format!("exec is off on {node}"), remedy));
        };
        if !order.is_admin && least_role == Role::Admin {
            return Err(needs_admin(format!("{node} does not allow exec for operators")));
        }
        Ok(instances)
    }

    fn admit_order(&self, order: &ExecOrder) -> Result<(&dyn InstanceExec, InstanceId), ApiError> {
        let instances = self.admit_caller(order)?;
        let slot = &order.slot;
        let token = order.token.parse().map_err(|_| ApiError::usage("the order names no instance", ""))?;
        let id = InstanceId { slot: slot.parse()?, token };
        let start = instances.find_exec_target(&id).map_err(|why| ApiError::rejected(why, ""))?;
        // A command has the rights of its instance, and only an operator's instance was held to this node's rules.
        if !order.is_admin && self.has_operator_rules && !start.spec.origin.restricted {
            return Err(needs_admin(format!("{slot} was started with the rights of an admin")));
        }
        Ok((instances, id))
    }
}

fn needs_admin(why: String) -> ApiError {
    ApiError::denied_because(why, "this takes the role admin")
}

#[tonic::async_trait]
impl ExecHost for LocalExecHost {
    async fn check_order(&self, order: ExecOrder) -> Result<(), Status> {
        if order.token.is_empty() {
            return Ok(self.admit_caller(&order).map(drop)?);
        }
        Ok(self.admit_order(&order).map(drop)?)
    }

    async fn run_order(&self, order: ExecOrder, inputs: ExecInputs) -> Result<ExecOutputs, Status> {
        let (instances, id) = self.admit_order(&order)?;
        let terminal = order.terminal.map(|terminal| (read_term(&terminal), read_window(&terminal)));
        let has_terminal = terminal.is_some();
        let command = ExecCommand { words: order.command, terminal };
        let started = if order.guest_variables.is_empty() {
            instances.start_exec(&id, command).await
        } else {
            instances.start_guest(&id, command, order.guest_variables.into_iter().collect()).await
        };
        let mut relay =
            ExecRelay::new(started.map_err(|why| ApiError::failed(why, ""))?, inputs, has_terminal);
        Ok(stream::poll_fn(move |context| relay.poll_event(context)).map(event_to_proto).boxed())
    }
}

/// The fields are dropped in this order, so a command is killed before it could take closed input for complete input.
struct ExecRelay {
    events: BoxStream<'static, ExecEvent>,
    /// Never completes.
    feed: BoxFuture<'static, ()>,
}

impl ExecRelay {
    fn new(running: RunningExec, mut inputs: ExecInputs, has_terminal: bool) -> Self {
        let RunningExec { events, stdin, resize } = running;
        let feed = async move {
            let mut open = Some(stdin);
            while let Some(input) = inputs.next().await {
                // A command may stop reading at any time, so a failed write is no error.
                match (input.kind, &mut open) {
                    (Some(exec_input::Kind::Resize(terminal)), _) => resize(read_window(&terminal)).await,
                    (Some(exec_input::Kind::Stdin(bytes)), Some(stdin)) => {
                        drop(stdin.write_all(&bytes).await);
                    }
                    // A terminal has no end of input but Ctrl-D.
                    (Some(exec_input::Kind::EndOfInput(true)), Some(stdin)) if has_terminal => {
                        drop(stdin.write_all(b"\x04").await);
                    }
                    (Some(exec_input::Kind::EndOfInput(true)), Some(stdin)) => {
                        drop(stdin.shutdown().await);
                        open = None;
                    }
                    _ => {}
                }
            }
            std::future::pending::<()>().await;
        };
        Self { events, feed: feed.boxed() }
    }

    fn poll_event(&mut self, context: &mut std::task::Context<'_>) -> Poll<Option<ExecEvent>> {
        let _pending = self.feed.poll_unpin(context);
        self.events.poll_next_unpin(context)
    }
}

fn read_term(terminal: &ExecTerminal) -> String {
    let is_name = (1..=64).contains(&terminal.term.len())
        && terminal.term.chars().all(|c| c.is_ascii_alphanumeric() || "-+._".contains(c));
    if is_name { terminal.term.clone() } else { "xterm".to_owned() }
}

fn read_window(terminal: &ExecTerminal) -> ExecWindow {
    let narrow = |size: u32| u16::try_from(size).unwrap_or(u16::MAX);
    ExecWindow { columns: narrow(terminal.columns), rows: narrow(terminal.rows) }
}

fn event_to_proto(event: ExecEvent) -> Result<ExecOutput, Status> {
    let kind = match event {
        ExecEvent::Stdout(bytes) => exec_output::Kind::Stdout(bytes),
        ExecEvent::Stderr(bytes) => exec_output::Kind::Stderr(bytes),
        ExecEvent::Ended(end) => exec_output::Kind::ExitCode(end.map_err(|why| ApiError::failed(why, ""))?),
    };
    Ok(ExecOutput { kind: Some(kind) })
}
