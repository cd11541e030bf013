//! Brings an order about a project's database to the server's primary, and runs it in that instance.
//!
//! An agent knows only its own part of State. So an agent's order goes through a node with the whole State, which checks
//! that the agent has to do with the project.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::StreamExt;
use quorate_host::ports::{ExecCommand, ExecEvent};
use quorate_model::database::{DatabaseKind, MEMBER_ARGUMENT, ORDER_ACTION};
use quorate_model::ids::{InstanceId, NodeId, ServiceName};
use quorate_model::project_database::orders::{
    ClusterRequest, DatabaseAnswer, DatabaseFault, DatabaseRequest,
};
use quorate_proto::cluster::Packet;
use quorate_state::State;
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tonic::Status;

use super::database_backups::{PROGRAM, keep_end, read_last_line};
use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};

/// A command waits for the orders that change nothing.
const QUESTION_LIMIT: Duration = Duration::from_secs(20);
const CHANGE_LIMIT: Duration = Duration::from_secs(300);
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Each order takes up to two of the connections that the server has for clients.
static TURNS: Semaphore = Semaphore::const_new(4);

fn find_primary(state: &State, server: &ServiceName) -> Option<(NodeId, InstanceId)> {
    let holder = state.primaries.get(server)?.serving()?;
    Some((holder.node.clone(), InstanceId { slot: holder.slot.clone(), token: holder.token }))
}

impl NodeContext {
    /// Has the server's primary carry out an order, on whichever node it runs.
    pub(crate) async fn order_database(
        &self,
        server: &ServiceName,
        request: &DatabaseRequest,
    ) -> DatabaseAnswer {
        let state = self.applied_state();
        let primary = find_primary(&state, server);
        if let Some((_, member)) = primary.as_ref().filter(|(node, _)| node == self.node_id()) {
            return self.order_own_primary(member, request).await;
        }
        let answer = async {
            match &primary {
                _ if self.options.config.agent => self.ask_log_keepers(&state, server, request).await,
                Some((node, _)) => self.forward_order(&state, node, server, request).await,
                None => bail!("it has no primary"),
            }
        };
        let change = async {
            while find_primary(&self.applied_state(), server) == primary {
                sleep(WATCH_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = self.limit_order(request, answer) => answer,
            () = change => Err(DatabaseFault::Unreachable("its primary has changed".to_owned())),
        }
    }

    /// Never forwards the order, so one that was decided for this primary cannot reach a later one.
    pub(crate) async fn order_own_primary(
        &self,
        member: &InstanceId,
        request: &DatabaseRequest,
    ) -> DatabaseAnswer {
        self.limit_order(request, self.run_order(member, request)).await
    }

    async fn limit_order(
        &self,
        request: &DatabaseRequest,
        answer: impl Future<Output = anyhow::Result<DatabaseAnswer>>,
    ) -> DatabaseAnswer {
        let limit = if request.order.is_question() { QUESTION_LIMIT } else { CHANGE_LIMIT };
        let stop = async {
            while !*self.wakeups.stopping.borrow() {
                sleep(WATCH_INTERVAL).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            answer = answer => answer,
            () = stop => Err(anyhow!("{} is stopping", self.node_id())),
            () = sleep(limit) => Err(anyhow!("it has not answered within {} s", limit.as_secs())),
        };
        outcome.map_err(|error| DatabaseFault::Unreachable(format!("{error:#}")))?
    }

    async fn ask_log_keepers(
        &self,
        state: &State,
        server: &ServiceName,
        request: &DatabaseRequest,
    ) -> anyhow::Result<DatabaseAnswer> {
        let keepers = state.log_keepers().filter(|(_, record)| !record.is_lost());
        let keepers: Vec<NodeId> = keepers.map(|(node, _)| node.clone()).collect();
        let mut outcome = Err(anyhow!("no other node is known"));
        for keeper in &keepers {
            outcome = self.forward_order(state, keeper, server, request).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    async fn forward_order(
        &self,
        state: &State,
        node: &NodeId,
        server: &ServiceName,
        request: &DatabaseRequest,
    ) -> anyhow::Result<DatabaseAnswer> {
        let address = &state.nodes.get(node).with_context(|| format!("{node} has left"))?.facts.api_address;
        let mut client = BulkCalls::new(self.peers.clients.own_peer_channel(address)?);
        let answer = client.order_database(encode_packet(&(self.node_id(), server, request))).await;
        answer
            .and_then(|packet| decode_packet(packet.get_ref()))
            .map_err(|status| anyhow!("{node} does not answer: {}", status.message()))
    }

    /// The command runs inside of the instance, so it ends with the primary at the latest.
    async fn run_order(
        &self,
        member: &InstanceId,
        request: &DatabaseRequest,
    ) -> anyhow::Result<DatabaseAnswer> {
        let _turn = TURNS.acquire().await?;
        let instances =
            self.local_work.instances.as_ref().context("this node runs no instances")?.exec_interface();
        let words =
            [PROGRAM, MEMBER_ARGUMENT, DatabaseKind::Postgres.name(), ORDER_ACTION].map(str::to_owned).into();
        let started = instances.start_exec(member, ExecCommand { words, terminal: None }).await;
        let mut running = started.map_err(anyhow::Error::msg)?;
        let input = ClusterRequest { cluster: self.this.identity.cluster.clone(), request: request.clone() };
        // If the program has ended already, its messages say why.
        let _ = running.stdin.write_all(&serde_json::to_vec(&input)?).await;
        drop(running.stdin);
        let mut output = Vec::new();
        let mut messages = Vec::new();
        let code = loop {
            match running.events.next().await.context("the node is stopping")? {
                ExecEvent::Stdout(piece) => output.extend_from_slice(&piece),
                ExecEvent::Stderr(piece) => messages.extend_from_slice(&piece),
                ExecEvent::Ended(end) => break end.map_err(anyhow::Error::msg)?,
            }
            keep_end(&mut messages);
        };
        ensure!(code == 0, "{}", read_last_line(&messages));
        serde_json::from_slice(&output).context("its answer cannot be read")
    }
}

/// True if the node runs a part of the project, or has or prepares its data.
fn serves_project(state: &State, node: &NodeId, request: &DatabaseRequest) -> bool {
    let mut services = state.services.values().filter(|it| it.spec.group.as_ref() == Some(&request.project));
    services.any(|service| {
        let name = &service.spec.name;
        let home = state.data.get(&name.first_slot()).and_then(|data| data.home.as_ref());
        home.is_some_and(|home| home.node == *node)
            || state.claims_on_node(node).any(|(slot, _)| slot.service == *name)
    })
}

pub(crate) async fn answer_call(context: &NodeContext, packet: &Packet) -> Result<Packet, Status> {
    let (sender, server, request): (NodeId, ServiceName, DatabaseRequest) = decode_packet(packet)?;
    let state = context.applied_state();
    let is_from_keeper = state.nodes.get(&sender).is_some_and(|record| record.keeps_log());
    let is_primary_here = find_primary(&state, &server).is_some_and(|(node, _)| node == *context.node_id());
    let answer = if is_from_keeper && !is_primary_here {
        // Two nodes that disagree about the primary would otherwise pass the order back and forth.
        Err(DatabaseFault::Unreachable("its primary has changed".to_owned()))
    } else if is_from_keeper || serves_project(&state, &sender, &request) {
        context.order_database(&server, &request).await
    } else {
        Err(DatabaseFault::Refused(format!("{sender} runs no part of {}", request.project)))
    };
    Ok(encode_packet(&answer))
}
