//! Live migration of virtual machines to and from this node. The engines of the two hosts transfer the machine, over
//! sockets whose connections the nodes tunnel. The planner decides which machine goes where.
//!
//! # Safety
//!
//! A machine must never run on both hosts, and its only complete copy must not be discarded.
//!
//! - The machine arrives paused, and resumes only after its claim is granted here.
//! - A broken stream does not show whether the machine has left. Only the source knows, so the target asks it. The
//!   source gives no answer while the machine may still leave.
//! - A source that did not know of the migration would restart the departed machine. So it sends only while its own
//!   State wants this move.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::StreamExt;
use quorate_executors::Instances;
use quorate_host::lock::lock;
use quorate_host::ports::{ArrivalPlaces, IncomingDisk, LiveMigrator, MigrationTarget};
use quorate_host::state_disk;
use quorate_model::effect::FetchState;
use quorate_model::ids::{InstanceId, NodeId, OperationId, Token};
use quorate_model::observation::{ExitKind, InstancePhase};
use quorate_model::spec::{ExecutorKind, MACHINE_STATE_DIR, ServiceSpec};
use quorate_model::units::Millis;
use quorate_state::{MigrationPhase, OperationKind};
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::context::NodeContext;
use crate::context::local_work::{IncomingMachine, LocalWork};
use crate::context::peers::Peers;
use crate::context::replica::Replica;
use crate::context::state_folders::adopt_earlier_disk;
use crate::context::wakeups::Wakeups;
use crate::data::migration_tunnel;
use crate::data::state_transfer::mark_staged;
use crate::peers::client::{BulkCalls, encode_packet};
use crate::peers::protocol::{
    LiveMigrationRequest, LiveMigrationStatus, OpenMigrationSocket, decode_message,
};

/// Progress is reported at least this often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The other node counts as gone after this much silence.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long this node waits for its State to catch up with that of the requesting node.
const STATE_LAG_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the source node may take to say whether a machine has left it.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(30);

/// Stands in a request that only asks whether a machine has left.
const NO_OPERATION: OperationId = OperationId(0);

/// The most machines that may leave this node concurrently.
const MAX_DEPARTURES: usize = 8;
static DEPARTURE_PERMITS: Semaphore = Semaphore::const_new(MAX_DEPARTURES);

pub(crate) fn local_instances(local_work: &LocalWork) -> anyhow::Result<&Instances> {
    local_work.instances.as_ref().context("nothing runs on this node")
}

fn update_incoming(
    local_work: &LocalWork,
    operation: OperationId,
    change: impl FnOnce(&mut IncomingMachine),
) {
    if let Some(incoming) = lock(&local_work.incoming_machines).get_mut(&operation) {
        change(incoming);
    }
}

/// Receives a machine. On success it is paused here, and has left the source node.
pub(crate) async fn receive_machine(
    context: &NodeContext,
    fetch: &FetchState,
    token: Token,
    spec: &ServiceSpec,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let operation = fetch.operation;
    let kind = spec.workload.executor_kind();
    let instances = local_instances(&context.local_work)?;
    let migrator = instances.live_migrator(kind)?;
    let owner = instances.owner();
    let id = InstanceId { slot: fetch.slot.clone(), token };
    let called_off = CancellationToken::new();
    let cancellation = called_off.clone();
    let incoming =
        IncomingMachine { executor: kind, target: None, called_off, sending_since: None, paused_since: None };
    lock(&context.local_work.incoming_machines).insert(operation, incoming);
    // The machine may have arrived before this node's process restarted.
    if migrator.find_arrival(owner, operation).await.map_err(anyhow::Error::msg)?.is_some()
        && has_left(context, &fetch.from, &id).await?
    {
        return Ok(());
    }
    let received = tokio::select! {
        received = receive_from_source(context, fetch, &id, migrator, spec, progress) => received,
        () = cancellation.cancelled() => Err(anyhow::anyhow!("called off")),
    };
    let sent = lock(&context.local_work.incoming_machines)
        .get(&operation)
        .is_some_and(|incoming| incoming.sending_since.is_some());
    if let Err(error) = received
        && (!sent || !has_left(context, &fetch.from, &id).await?)
    {
        return Err(error);
    }
    let run_time = migrator.find_arrival(owner, operation).await.map_err(anyhow::Error::msg)?;
    let run_time = run_time.with_context(|| format!("it left {} and does not stand here", fetch.from))?;
    update_incoming(&context.local_work, operation, |incoming| {
        incoming.paused_since = incoming.sending_since.map(|begun| begun + run_time);
    });
    Ok(())
}

async fn receive_from_source(
    context: &NodeContext,
    fetch: &FetchState,
    id: &InstanceId,
    migrator: &dyn LiveMigrator,
    spec: &ServiceSpec,
    mut progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let layout = &context.local_work.layout;
    let owner = local_instances(&context.local_work)?.owner();
    // The staging folder shows the guard that the instance's state is here.
    mark_staged(layout, fetch.operation)?;
    let kept_disk =
        if spec.keeps_machine_disk() { Some(expect_disk(context, fetch, id).await?) } else { None };
    let places = ArrivalPlaces {
        instance_folder: layout.instance_dir(&fetch.slot),
        log_folder: layout.logs_dir(&fetch.slot),
        kept_disk,
    };
    let target = migrator
        .prepare_target(owner, fetch.operation, &fetch.slot, spec, places)
        .await
        .map_err(anyhow::Error::msg)?;
    update_incoming(&context.local_work, fetch.operation, |incoming| incoming.target = Some(target.clone()));
    let mut statuses = request_machine(context, &fetch.from, id, fetch.operation, Some(target)).await?;
    let mut last_progress = ((0, 0), Instant::now());
    loop {
        let next = timeout(STALL_TIMEOUT, statuses.next()).await;
        let next = next.with_context(|| format!("{} says nothing any more", fetch.from))?;
        let packet = next.with_context(|| format!("{} broke it off", fetch.from))?;
        match decode_message(&packet.map_err(|status| peer_error(&fetch.from, &status))?.body)? {
            LiveMigrationStatus::Begun => {
                last_progress.1 = Instant::now();
                update_incoming(&context.local_work, fetch.operation, |incoming| {
                    incoming.sending_since = Some(last_progress.1);
                });
            }
            LiveMigrationStatus::Sent { done, total } => {
                if last_progress.0 != (done, total) {
                    last_progress = ((done, total), Instant::now());
                } else if total > 0 && last_progress.1.elapsed() > NO_PROGRESS_TIMEOUT {
                    bail!("nothing more came from {} for {} s", fetch.from, NO_PROGRESS_TIMEOUT.as_secs());
                }
                progress(done, total);
            }
            LiveMigrationStatus::Disk(_) => {}
            LiveMigrationStatus::Left => return Ok(()),
            LiveMigrationStatus::Stays(why) => bail!("{}: {why}", fetch.from),
        }
    }
}

/// Asks the source about the machine's disk, and puts the instance's folder where state belongs. That folder cannot move
/// once the emulator has opened the disk.
async fn expect_disk(
    context: &NodeContext,
    fetch: &FetchState,
    id: &InstanceId,
) -> anyhow::Result<IncomingDisk> {
    let mut statuses = request_machine(context, &fetch.from, id, fetch.operation, None).await?;
    let silent = || format!("{} does not describe the machine's disk", fetch.from);
    let packet = timeout(STALL_TIMEOUT, statuses.next()).await.ok().flatten().with_context(silent)?;
    let status = decode_message(&packet.map_err(|status| peer_error(&fetch.from, &status))?.body)?;
    let LiveMigrationStatus::Disk(description) = status else { bail!(silent()) };
    let layout = context.local_work.layout.clone();
    let staging = layout.staging_dir(fetch.operation);
    let InstanceId { slot, token } = id.clone();
    let _turn = context.local_work.deleted.folder_turns.write().await;
    tokio::task::spawn_blocking(move || {
        state_disk::forget_removed_instance(&layout, &slot)?;
        state_disk::create_instance_on_disk(&layout, &slot)?;
        state_disk::move_instance_to_disk(&layout, &slot, token)
    })
    .await??;
    Ok(IncomingDisk { description, staging })
}

async fn describe_disk(
    context: &NodeContext,
    request: &LiveMigrationRequest,
) -> anyhow::Result<LiveMigrationStatus> {
    await_wanted_move(&context.replica, request).await?;
    let layout = &context.local_work.layout;
    let slot = &request.instance.slot;
    adopt_earlier_disk(layout, &context.applied_state(), slot)?;
    let instances = local_instances(&context.local_work)?;
    let folder = layout.instance_dir(slot).join(MACHINE_STATE_DIR);
    let described =
        instances.live_migrator(ExecutorKind::Libvirt)?.describe_disk(instances.owner(), slot, &folder);
    described.map(LiveMigrationStatus::Disk).map_err(anyhow::Error::msg)
}

/// True if the machine has left that node. Asks until the node is certain, and fails after `DEPARTURE_TIMEOUT`.
async fn has_left(context: &NodeContext, node: &NodeId, id: &InstanceId) -> anyhow::Result<bool> {
    let certain = async {
        loop {
            if let Ok(mut statuses) = request_machine(context, node, id, NO_OPERATION, None).await
                && let Some(Ok(packet)) = statuses.next().await
            {
                match decode_message(&packet.body)? {
                    LiveMigrationStatus::Left => return Ok(true),
                    LiveMigrationStatus::Stays(_) => return Ok(false),
                    LiveMigrationStatus::Begun
                    | LiveMigrationStatus::Sent { .. }
                    | LiveMigrationStatus::Disk(_) => {}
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
    target: Option<MigrationTarget>,
) -> anyhow::Result<tonic::Streaming<quorate_proto::cluster::Packet>> {
    let request =
        LiveMigrationRequest { operation, instance: id.clone(), to: context.node_id().clone(), target };
    let answer = timeout(
        STALL_TIMEOUT,
        bulk_client(&context.peers, &context.replica, node)?.machine(encode_packet(&request)),
    )
    .await
    .context("no answer in time")?;
    Ok(answer.map_err(|status| peer_error(node, &status))?.into_inner())
}

fn peer_error(from: &NodeId, status: &Status) -> anyhow::Error {
    anyhow::anyhow!("{from}: {}", status.message())
}

fn bulk_client(peers: &Peers, replica: &Replica, node: &NodeId) -> anyhow::Result<BulkCalls> {
    let state = replica.applied_state();
    let record = state.nodes.get(node).with_context(|| format!("{node} is not known"))?;
    Ok(peers.clients.bulk_calls(&record.facts.api_address)?)
}

/// Reports how long the machine of this operation was paused. Called once the machine has been started here.
pub(crate) fn report_pause(local_work: &LocalWork, wakeups: &Wakeups, operation: OperationId) {
    let paused_since =
        lock(&local_work.incoming_machines).get(&operation).and_then(|incoming| incoming.paused_since);
    if let (Some(paused_since), Some(report)) =
        (paused_since, lock(&local_work.transfers).get_mut(&operation))
    {
        let paused = Millis(u64::try_from(paused_since.elapsed().as_millis()).unwrap_or(u64::MAX));
        report.paused.get_or_insert(paused);
        wakeups.early_heartbeat.notify_one();
    }
}

/// Cancels a migration to this node. The machine stays on the source, unless it has already left.
pub(crate) fn call_off(local_work: &LocalWork, operation: OperationId) {
    update_incoming(local_work, operation, |incoming| incoming.called_off.cancel());
}

/// Cleans up after a migration: removes the machine that arrived, unless it has become an instance of this node.
pub(crate) async fn discard_incoming(
    local_work: &LocalWork,
    replica: &Replica,
    operation: OperationId,
) -> Result<(), String> {
    call_off(local_work, operation);
    let state = replica.applied_state();
    let slot = match state.operations.get(&operation).map(|operation| &operation.kind) {
        Some(OperationKind::Migration(migration)) => Some(&migration.slot),
        _ => None,
    };
    let folder = slot.map(|slot| local_work.layout.instance_dir(slot));
    // Removing the copy of a state folder must not require libvirt on this host.
    let may_be_machine = slot.and_then(|slot| state.services.get(&slot.service)).is_none_or(|service| {
        service.versions.iter().any(|known| known.spec.workload.executor_kind() == ExecutorKind::Libvirt)
    });
    if let Some(instances) = local_instances(local_work).ok().filter(|_| may_be_machine) {
        for migrator in instances.live_migrators() {
            migrator.discard_arrival(instances.owner(), operation, folder.clone()).await?;
        }
    }
    lock(&local_work.incoming_machines).remove(&operation);
    Ok(())
}

/// Sends a machine to the requesting node for as long as that node listens. Without a target, only describes its disk,
/// or reports whether it has left.
pub(crate) async fn serve_machine(
    context: Arc<NodeContext>,
    request: LiveMigrationRequest,
) -> Result<mpsc::Receiver<LiveMigrationStatus>, Status> {
    let (statuses, receive) = mpsc::channel(8);
    let Some(target) = request.target.clone() else {
        let status = if request.operation == NO_OPERATION {
            locate_sent_machine(&context.local_work, &request.instance).await
        } else {
            describe_disk(&context, &request).await
        };
        let _ = statuses.send(status.map_err(|error| Status::unavailable(format!("{error:#}")))?).await;
        return Ok(receive);
    };
    let permit = DEPARTURE_PERMITS.try_acquire().map_err(|_| {
        Status::resource_exhausted(format!(
            "{MAX_DEPARTURES} machines are leaving this node already; ask again"
        ))
    })?;
    tokio::spawn(async move {
        let _held = permit;
        let end = tokio::select! {
            sent = send_machine(&context, &request, &target, &statuses) => match sent {
                Ok(()) => LiveMigrationStatus::Left,
                Err(error) => LiveMigrationStatus::Stays(format!("{error:#}")),
            },
            () = statuses.closed() => return,
        };
        tracing::info!(operation = request.operation.0, id = %request.instance, to = %request.to, ?end, "machine sent");
        let _ = statuses.send(end).await;
    });
    Ok(receive)
}

/// Reports whether a machine has left this node. Returns an error while that is uncertain.
async fn locate_sent_machine(local_work: &LocalWork, id: &InstanceId) -> anyhow::Result<LiveMigrationStatus> {
    let instances = local_instances(local_work)?;
    match instances.instance_phase(id)? {
        Some(InstancePhase::Exited(end)) if end.kind == ExitKind::Moved => {
            return Ok(LiveMigrationStatus::Left);
        }
        Some(phase) if phase.may_run() => {}
        Some(_) | None => return Ok(LiveMigrationStatus::Stays("it has ended here".to_owned())),
    }
    let (run, spec) = instances.current_run(id).context("it is neither running nor gone")?;
    let migrator = instances.live_migrator(spec.workload.executor_kind())?;
    if migrator.may_be_leaving(instances.owner(), &run).await.map_err(anyhow::Error::msg)? {
        bail!("it may still leave");
    }
    Ok(LiveMigrationStatus::Stays("it runs on here".to_owned()))
}

/// True if this node's State wants this machine to move to the requesting node now.
fn is_move_wanted(replica: &Replica, request: &LiveMigrationRequest) -> bool {
    let state = replica.applied_state();
    let operation = state.operations.get(&request.operation).filter(|operation| operation.ended.is_none());
    let Some(OperationKind::Migration(migration)) = operation.map(|operation| &operation.kind) else {
        return false;
    };
    migration.live.is_some()
        && migration.phase == MigrationPhase::Copying
        && migration.slot == request.instance.slot
        && migration.source_token == request.instance.token
        && migration.target.as_ref() == Some(&request.to)
}

/// Waits for State to show the migration. Otherwise this node would restart the machine after it has left.
async fn await_wanted_move(replica: &Replica, request: &LiveMigrationRequest) -> anyhow::Result<()> {
    let move_is_known = async {
        while !is_move_wanted(replica, request) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let unknown =
        || format!("operation {} does not move it there, as far as is known here", request.operation);
    timeout(STATE_LAG_TIMEOUT, move_is_known).await.with_context(unknown)
}

async fn send_machine(
    context: &Arc<NodeContext>,
    request: &LiveMigrationRequest,
    target: &MigrationTarget,
    statuses: &mpsc::Sender<LiveMigrationStatus>,
) -> anyhow::Result<()> {
    await_wanted_move(&context.replica, request).await?;
    let instances = local_instances(&context.local_work)?;
    let (run, spec) = instances
        .current_run(&request.instance)
        .with_context(|| format!("{} does not run here", request.instance))?;
    let migrator = instances.live_migrator(spec.workload.executor_kind())?;
    let mut sockets = migrator.create_source_sockets(target).map_err(anyhow::Error::msg)?;
    let mut forwarders = JoinSet::new();
    for (socket, listener) in sockets.listeners.drain(..) {
        let client = bulk_client(&context.peers, &context.replica, &request.to)?;
        let first = OpenMigrationSocket { operation: request.operation, socket };
        forwarders.spawn(migration_tunnel::forward_connections(
            UnixListener::from_std(listener)?,
            client,
            first,
        ));
    }
    let (report, mut progress) = watch::channel(None);
    let report = move |done, total| {
        report.send_replace(Some((done, total)));
    };
    let mut sending = std::pin::pin!(migrator.send_run(instances.owner(), &run, &spec, target, &report));
    let mut begun = false;
    let mut due = interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            sent = &mut sending => return sent.map_err(anyhow::Error::msg),
            Ok(()) = progress.changed(), if !begun => {
                begun = true;
                statuses.send(LiveMigrationStatus::Begun).await?;
            }
            _ = due.tick() => {
                let (done, total) = progress.borrow().unwrap_or_default();
                if !is_move_wanted(&context.replica, request) {
                    bail!("operation {} does not move it there any more", request.operation);
                }
                statuses.send(LiveMigrationStatus::Sent { done, total }).await?;
            }
        }
    }
}
