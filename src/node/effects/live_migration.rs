//! Live migration of virtual machines to and from this node. The engines of the two hosts move them between themselves,
//! through sockets whose connections the nodes carry. Which machine goes where is decided elsewhere, and no machine
//! that came runs on before its claim is granted here. Only the source node can say whether a machine has left it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::StreamExt;
use quorate_core::effect::FetchState;
use quorate_core::ids::{InstanceId, NodeId, OperationId, Token};
use quorate_core::observation::{ExitKind, InstancePhase};
use quorate_core::spec::{ExecutorKind, ServiceSpec};
use quorate_core::state::{MigrationPhase, OperationKind};
use quorate_core::units::Millis;
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::executors::Instances;
use crate::node::context::{NodeContext, lock};
use crate::node::effects::migration_tunnel;
use crate::node::effects::state_transfer::mark_staged;
use crate::node::peers::client::{BulkCalls, encode_packet};
use crate::node::peers::protocol::{
    LiveMigrationRequest, LiveMigrationStatus, OpenMigrationSocket, decode_message,
};
use crate::ports::{LiveMigrator, MigrationTarget};

/// Progress is reported at least so often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// If the other node is silent for so long, it is gone.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// If nothing more of the machine came for so long, it never will.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How far this node's State may be behind that of the node that asks.
const STATE_LAG_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two checks on the migration.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the source node may take to say whether a machine has left it.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(30);

/// Machines that may leave this node at once.
const MAX_DEPARTURES: usize = 8;
static DEPARTURE_PERMITS: Semaphore = Semaphore::const_new(MAX_DEPARTURES);

/// A machine that comes here, until it is a run of this node or its migration is over.
pub(in crate::node) struct IncomingMachine {
    pub(in crate::node) executor: ExecutorKind,
    /// Where the machine is to arrive; `None` while that is being prepared.
    pub(in crate::node) target: Option<MigrationTarget>,
    called_off: CancellationToken,
    /// When its sending began.
    sending_since: Option<Instant>,
    /// When the machine was paused.
    paused_since: Option<Instant>,
}

pub(in crate::node) fn local_instances(context: &NodeContext) -> anyhow::Result<&Instances> {
    context.local_work.instances.as_ref().context("nothing runs on this node")
}

fn update_incoming(context: &NodeContext, operation: OperationId, change: impl FnOnce(&mut IncomingMachine)) {
    if let Some(coming) = lock(&context.local_work.incoming_machines).get_mut(&operation) {
        change(coming);
    }
}

/// Brings a machine here. It is paused then, and gone from the source node.
pub(in crate::node) async fn receive_machine(
    context: &NodeContext,
    fetch: &FetchState,
    token: Token,
    spec: &ServiceSpec,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let (operation, kind) = (fetch.operation, spec.workload.executor_kind());
    let instances = local_instances(context)?;
    let (mover, owner) = (instances.live_migrator(kind)?, instances.owner());
    let id = InstanceId { slot: fetch.slot.clone(), token };
    let called_off = CancellationToken::new();
    let off = called_off.clone();
    let coming =
        IncomingMachine { executor: kind, target: None, called_off, sending_since: None, paused_since: None };
    lock(&context.local_work.incoming_machines).insert(operation, coming);
    // It may have arrived while an earlier process of this node ran.
    if mover.find_arrival(owner, operation).await.map_err(anyhow::Error::msg)?.is_some()
        && has_left(context, &fetch.from, &id).await?
    {
        return Ok(());
    }
    let came = tokio::select! {
        came = receive_from_source(context, fetch, &id, mover, spec, progress) => came,
        () = off.cancelled() => Err(anyhow::anyhow!("called off")),
    };
    let sent = lock(&context.local_work.incoming_machines)
        .get(&operation)
        .is_some_and(|coming| coming.sending_since.is_some());
    if let Err(error) = came
        && (!sent || !has_left(context, &fetch.from, &id).await?)
    {
        return Err(error);
    }
    let ran = mover.find_arrival(owner, operation).await.map_err(anyhow::Error::msg)?;
    let ran = ran.with_context(|| format!("it left {} and does not stand here", fetch.from))?;
    update_incoming(context, operation, |coming| {
        coming.paused_since = coming.sending_since.map(|begun| begun + ran);
    });
    Ok(())
}

async fn receive_from_source(
    context: &NodeContext,
    fetch: &FetchState,
    id: &InstanceId,
    mover: &dyn LiveMigrator,
    spec: &ServiceSpec,
    mut progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let (layout, owner) = (&context.local_work.layout, local_instances(context)?.owner());
    let (folder, output) = (layout.instance_dir(&fetch.slot), layout.logs_dir(&fetch.slot));
    // Tells the guard that what the instance starts from is here.
    mark_staged(layout, fetch.operation)?;
    let landing = mover
        .prepare_target(owner, fetch.operation, spec, folder, output)
        .await
        .map_err(anyhow::Error::msg)?;
    update_incoming(context, fetch.operation, |coming| coming.target = Some(landing.clone()));
    let mut news = request_machine(context, &fetch.from, id, fetch.operation, Some(landing)).await?;
    let mut moved = ((0, 0), Instant::now());
    loop {
        let next = timeout(STALL_TIMEOUT, news.next()).await;
        let next = next.with_context(|| format!("{} says nothing any more", fetch.from))?;
        let packet = next.with_context(|| format!("{} broke it off", fetch.from))?;
        match decode_message(&packet.map_err(|status| peer_error(&fetch.from, &status))?.body)? {
            LiveMigrationStatus::Begun => {
                moved.1 = Instant::now();
                update_incoming(context, fetch.operation, |coming| coming.sending_since = Some(moved.1));
            }
            LiveMigrationStatus::Sent { done, total } => {
                if moved.0 != (done, total) {
                    moved = ((done, total), Instant::now());
                } else if total > 0 && moved.1.elapsed() > NO_PROGRESS_TIMEOUT {
                    bail!("nothing more came from {} for {} s", fetch.from, NO_PROGRESS_TIMEOUT.as_secs());
                }
                progress(done, total);
            }
            LiveMigrationStatus::Left => return Ok(()),
            LiveMigrationStatus::Stays(why) => bail!("{}: {why}", fetch.from),
        }
    }
}

/// Has a machine left that node? Asks until it is certain.
async fn has_left(context: &NodeContext, node: &NodeId, id: &InstanceId) -> anyhow::Result<bool> {
    let certain = async {
        loop {
            if let Ok(mut news) = request_machine(context, node, id, OperationId(0), None).await
                && let Some(Ok(packet)) = news.next().await
            {
                match decode_message(&packet.body)? {
                    LiveMigrationStatus::Left => return Ok(true),
                    LiveMigrationStatus::Stays(_) => return Ok(false),
                    LiveMigrationStatus::Begun | LiveMigrationStatus::Sent { .. } => {}
                }
            }
            sleep(PROGRESS_INTERVAL).await;
        }
    };
    let unknown = || format!("{node} does not tell whether {id} has left it");
    timeout(DEPARTURE_TIMEOUT, certain).await.with_context(unknown)?
}

async fn request_machine(
    context: &NodeContext,
    node: &NodeId,
    id: &InstanceId,
    operation: OperationId,
    landing: Option<MigrationTarget>,
) -> anyhow::Result<tonic::Streaming<crate::node::peers::proto::Packet>> {
    let request = LiveMigrationRequest {
        operation,
        instance: id.clone(),
        to: context.node_id().clone(),
        target: landing,
    };
    let answer = timeout(STALL_TIMEOUT, bulk_client(context, node)?.machine(encode_packet(&request)))
        .await
        .context("no answer in time")?;
    Ok(answer.map_err(|status| peer_error(node, &status))?.into_inner())
}

fn peer_error(from: &NodeId, status: &Status) -> anyhow::Error {
    anyhow::anyhow!("{from}: {}", status.message())
}

fn bulk_client(context: &NodeContext, node: &NodeId) -> anyhow::Result<BulkCalls> {
    let state = context.applied_state();
    let record = state.nodes.get(node).with_context(|| format!("{node} is not known"))?;
    Ok(context.peer_clients.bulk_calls(&record.facts.api_address)?)
}

/// The machine that came for this operation was started here: reports how long it was paused.
pub(in crate::node) fn report_pause(context: &NodeContext, operation: OperationId) {
    let stood =
        lock(&context.local_work.incoming_machines).get(&operation).and_then(|coming| coming.paused_since);
    if let (Some(stood), Some(report)) = (stood, lock(&context.local_work.transfers).get_mut(&operation)) {
        let paused = Millis(u64::try_from(stood.elapsed().as_millis()).unwrap_or(u64::MAX));
        report.paused.get_or_insert(paused);
        context.early_heartbeat.notify_one();
    }
}

/// Calls a migration to this node off: the machine stays where it is, unless it has left.
pub(in crate::node) fn call_off(context: &NodeContext, operation: OperationId) {
    update_incoming(context, operation, |coming| coming.called_off.cancel());
}

/// The migration is over: removes what came, unless it is a run of this node.
pub(in crate::node) async fn discard_incoming(
    context: &NodeContext,
    operation: OperationId,
) -> Result<(), String> {
    call_off(context, operation);
    let state = context.applied_state();
    let slot = match state.operations.get(&operation).map(|operation| &operation.kind) {
        Some(OperationKind::Migration(migration)) => Some(&migration.slot),
        _ => None,
    };
    let folder = slot.map(|slot| context.local_work.layout.instance_dir(slot));
    // A host need not run libvirt for the copy of a state folder to be removed.
    let may_be_machine = slot.and_then(|slot| state.services.get(&slot.service)).is_none_or(|service| {
        service.versions.iter().any(|known| known.spec.workload.executor_kind() == ExecutorKind::Libvirt)
    });
    if let Some(instances) = local_instances(context).ok().filter(|_| may_be_machine) {
        for mover in instances.live_migrators() {
            mover.discard_arrival(instances.owner(), operation, folder.clone()).await?;
        }
    }
    lock(&context.local_work.incoming_machines).remove(&operation);
    Ok(())
}

/// Sends a machine to the node that asks, for as long as that one listens; or says whether it has left.
pub(in crate::node) async fn serve_machine(
    context: Arc<NodeContext>,
    request: LiveMigrationRequest,
) -> Result<mpsc::Receiver<LiveMigrationStatus>, Status> {
    let (news, receive) = mpsc::channel(8);
    let Some(landing) = request.target.clone() else {
        let status = locate_sent_machine(&context, &request.instance).await;
        let _ = news.send(status.map_err(|error| Status::unavailable(format!("{error:#}")))?).await;
        return Ok(receive);
    };
    let place = DEPARTURE_PERMITS.try_acquire().map_err(|_| {
        Status::resource_exhausted(format!(
            "{MAX_DEPARTURES} machines are leaving this node already; ask again"
        ))
    })?;
    tokio::spawn(async move {
        let _held = place;
        let end = tokio::select! {
            sent = send_machine(&context, &request, &landing, &news) => match sent {
                Ok(()) => LiveMigrationStatus::Left,
                Err(error) => LiveMigrationStatus::Stays(format!("{error:#}")),
            },
            () = news.closed() => return,
        };
        tracing::info!(operation = request.operation.0, id = %request.instance, to = %request.to, ?end, "machine sent");
        let _ = news.send(end).await;
    });
    Ok(receive)
}

/// Where a machine is that was to be sent; an error while that is not certain.
async fn locate_sent_machine(context: &NodeContext, id: &InstanceId) -> anyhow::Result<LiveMigrationStatus> {
    let instances = local_instances(context)?;
    match instances.instance_phase(id)? {
        Some(InstancePhase::Exited(end)) if end.kind == ExitKind::Moved => {
            return Ok(LiveMigrationStatus::Left);
        }
        Some(phase) if phase.may_run() => {}
        Some(_) | None => return Ok(LiveMigrationStatus::Stays("it has ended here".to_owned())),
    }
    let (run, spec) = instances.current_run(id).context("it is neither running nor gone")?;
    let mover = instances.live_migrator(spec.workload.executor_kind())?;
    if mover.may_be_leaving(instances.owner(), &run).await.map_err(anyhow::Error::msg)? {
        bail!("it may still leave");
    }
    Ok(LiveMigrationStatus::Stays("it runs on here".to_owned()))
}

/// Does State, as known here, want this machine to move there now?
fn is_move_wanted(context: &NodeContext, request: &LiveMigrationRequest) -> bool {
    let state = context.applied_state();
    let operation = state.operations.get(&request.operation).filter(|operation| operation.ended.is_none());
    let Some(OperationKind::Migration(move_)) = operation.map(|operation| &operation.kind) else {
        return false;
    };
    move_.live.is_some()
        && move_.phase == MigrationPhase::Copying
        && move_.slot == request.instance.slot
        && move_.source_token == request.instance.token
        && move_.target.as_ref() == Some(&request.to)
}

async fn send_machine(
    context: &Arc<NodeContext>,
    request: &LiveMigrationRequest,
    landing: &MigrationTarget,
    news: &mpsc::Sender<LiveMigrationStatus>,
) -> anyhow::Result<()> {
    // If this node did not know of the migration yet, it would start anew what has left it.
    let knows = async {
        while !is_move_wanted(context, request) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let unknown =
        || format!("operation {} does not move it there, as far as is known here", request.operation);
    timeout(STATE_LAG_TIMEOUT, knows).await.with_context(unknown)?;
    let instances = local_instances(context)?;
    let (run, spec) = instances
        .current_run(&request.instance)
        .with_context(|| format!("{} does not run here", request.instance))?;
    let mover = instances.live_migrator(spec.workload.executor_kind())?;
    let mut open = mover.create_source_sockets(landing).map_err(anyhow::Error::msg)?;
    let mut visitors = JoinSet::new();
    for (socket, listener) in open.listeners.drain(..) {
        let (client, first) = (
            bulk_client(context, &request.to)?,
            OpenMigrationSocket { operation: request.operation, socket },
        );
        visitors.spawn(migration_tunnel::forward_connections(
            UnixListener::from_std(listener)?,
            client,
            first,
        ));
    }
    let (report, mut progress) = watch::channel(None);
    let report = move |done, total| {
        report.send_replace(Some((done, total)));
    };
    let mut sending = std::pin::pin!(mover.send_run(instances.owner(), &run, &spec, landing, &report));
    let (mut begun, mut due) = (false, interval(PROGRESS_INTERVAL));
    loop {
        tokio::select! {
            sent = &mut sending => return sent.map_err(anyhow::Error::msg),
            Ok(()) = progress.changed(), if !begun => {
                begun = true;
                news.send(LiveMigrationStatus::Begun).await?;
            }
            _ = due.tick() => {
                let (done, total) = progress.borrow().unwrap_or_default();
                if !is_move_wanted(context, request) {
                    bail!("operation {} does not move it there any more", request.operation);
                }
                news.send(LiveMigrationStatus::Sent { done, total }).await?;
            }
        }
    }
}
