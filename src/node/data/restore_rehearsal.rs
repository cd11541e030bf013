//! Has the node that would carry out a restore check it, for a dry run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use quorate_host::cluster_time::cluster_now;
use quorate_model::ids::{NodeId, SlotId};
use quorate_proto::cluster::Packet;
use quorate_state::FoundBackup;
use quorate_state::command::{Command, DataChange};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};

/// Longer than restic waits for a storage that does not answer, and shorter than the cockpit waits for a command.
const TIME_LIMIT: Duration = Duration::from_secs(40);
const ANSWER_MARGIN: Duration = Duration::from_secs(5);

/// Each check runs restic, which needs much memory.
static TURNS: Semaphore = Semaphore::const_new(2);

/// The inner error is the reason for which the node would refuse. The outer one says why it could not check.
type TriedRestore = anyhow::Result<Result<FoundBackup, String>>;

pub(crate) async fn ask_node(
    context: &Arc<NodeContext>,
    node: NodeId,
    slot: SlotId,
    change: DataChange,
) -> TriedRestore {
    if node == *context.node_id() {
        return rehearse(context.clone(), slot, change).await;
    }
    let address = context.applied_state().nodes.get(&node).context("it has left")?.facts.api_address.clone();
    let mut client = BulkCalls::new(context.peers.clients.own_peer_channel(&address)?);
    let call = client.rehearse_restore(encode_packet(&(slot, change)));
    let answer = timeout(TIME_LIMIT + ANSWER_MARGIN, call).await.context("it does not answer")?;
    answer.and_then(|packet| decode_packet(packet.get_ref())).map_err(|status| match status.code() {
        tonic::Code::Unimplemented => anyhow!("it runs an older release"),
        _ => anyhow!("{}", status.message()),
    })
}

pub(crate) async fn answer_call(context: Arc<NodeContext>, packet: &Packet) -> Result<Packet, Status> {
    let (slot, change) = decode_packet(packet)?;
    let outcome = rehearse(context, slot, change).await;
    Ok(encode_packet(&outcome.map_err(|error| Status::unavailable(format!("{error:#}")))?))
}

async fn rehearse(context: Arc<NodeContext>, slot: SlotId, change: DataChange) -> TriedRestore {
    let deadline = Instant::now() + TIME_LIMIT;
    let turn = timeout(TIME_LIMIT, TURNS.acquire()).await.context("it is busy with other checks")??;
    let check = move || {
        let _turn = turn;
        let command = Command::ChangeData(slot.clone(), change);
        let after =
            context.applied_state().rehearse(&command, cluster_now()).map_err(|why| anyhow!("{why}"))?;
        let is_wanted = || Instant::now() < deadline && !*context.wakeups.stopping.borrow();
        let outcome = quorate_backups::rehearse_restore(&*context, &after, &slot, &is_wanted);
        ensure!(outcome.is_ok() || is_wanted(), "the repository has not answered in time");
        Ok(outcome)
    };
    spawn_blocking(check).await?
}
