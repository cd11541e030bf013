//! Copies state folders between nodes for migrations. The source streams its folder, and the target writes it into the
//! operation's staging folder, which other accounts cannot enter. Both take the owner of the state from the service's
//! spec. The target keeps the manifest of the first pass, and sends it back to get only the changes in the second.

use std::collections::BTreeMap;
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use quorate_copies::bookings::RoomBooking;
use quorate_copies::manifest::{append_manifest_part, split_manifest};
use quorate_copies::owners::IdMeaning;
use quorate_copies::progress::CopyProgress;
use quorate_copies::protocol::{CopyFormat, StateChangesRequest, StateFolderRequest, StatePiece};
use quorate_copies::reader::{PassOptions, StateReader};
use quorate_copies::room::find_announced_size;
use quorate_copies::writer;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::file_owners::FileOwners;
use quorate_host::instance_folder::InstanceOwner;
use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_host::system::Account;
use quorate_model::effect::{FetchState, MigratedState};
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::observation::{TransferOutcome, TransferReport};
use quorate_model::room::DiskAmount;
use quorate_model::spec::Workload;
use quorate_proto::cluster::Packet;
use quorate_state::PASS_RUNNING;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use crate::context::NodeContext;
use crate::data::{copy_checks, deleted_data, live_migration, prepare_data, standby_copies};
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};
use crate::peers::protocol::decode_message;

/// A stream that is silent for this long has failed.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The most state folders that this node streams concurrently, each on its own thread.
const MAX_STREAMS: usize = 16;
static STREAM_PERMITS: Semaphore = Semaphore::const_new(MAX_STREAMS);

type PieceReceiver = mpsc::Receiver<Result<StatePiece, Status>>;

/// Streams a slot's whole state folder to a node of an earlier release.
pub(crate) fn serve_state_folder(
    context: &Arc<NodeContext>,
    request: StateFolderRequest,
) -> Result<PieceReceiver, Status> {
    let format = request.format();
    Ok(spawn_reader(context, reserve_stream()?, request, format, Vec::new(), false))
}

/// Streams what changed in a slot's state folder since the pass whose manifest the other node sends.
pub(crate) async fn serve_state_changes(
    context: &Arc<NodeContext>,
    mut requests: Streaming<Packet>,
) -> Result<PieceReceiver, Status> {
    let permit = reserve_stream()?;
    let mut manifest = Vec::new();
    loop {
        match next_request(&mut requests).await? {
            StateChangesRequest::Manifest(part) => append_manifest_part(&mut manifest, &part)
                .map_err(|error| Status::invalid_argument(error.to_string()))?,
            StateChangesRequest::Send { folder, wants_manifest, knows_steps } => {
                let format = CopyFormat::of_request(knows_steps);
                return Ok(spawn_reader(context, permit, folder, format, manifest, wants_manifest));
            }
        }
    }
}

pub(super) async fn next_request<T: DeserializeOwned>(requests: &mut Streaming<Packet>) -> Result<T, Status> {
    let next = timeout(STALL_TIMEOUT, requests.message()).await;
    let packet = next.map_err(|_| Status::deadline_exceeded("the request stalled"))??;
    decode_packet(&packet.ok_or_else(|| Status::invalid_argument("the request names no folder"))?)
}

/// Sends from a blocking thread, which a receiver that reads nothing must not block forever.
pub(super) fn send_in_time<T>(runtime: &Handle, to: &mpsc::Sender<T>, item: T) -> anyhow::Result<()> {
    match runtime.block_on(async { timeout(STALL_TIMEOUT, to.send(item)).await }) {
        Ok(sent) => sent.ok().context("the other node left"),
        Err(_) => bail!("the other node takes in nothing"),
    }
}

/// A large manifest is slow to send on a slow link, so each 4 MiB get one more timeout.
pub(super) fn request_timeout(manifest: &[u8]) -> Duration {
    STALL_TIMEOUT * (1 + (manifest.len() >> 22) as u32)
}

fn reserve_stream() -> Result<SemaphorePermit<'static>, Status> {
    let permit = STREAM_PERMITS.try_acquire();
    permit.map_err(|_| Status::resource_exhausted("too many state folders are being copied from here"))
}

fn spawn_reader(
    context: &Arc<NodeContext>,
    permit: SemaphorePermit<'static>,
    request: StateFolderRequest,
    format: CopyFormat,
    manifest: Vec<u8>,
    wants_manifest: bool,
) -> PieceReceiver {
    let (to, receive) = mpsc::channel(8);
    let context = context.clone();
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let _held = permit;
        let options =
            PassOptions::new(&manifest, wants_manifest).for_move(&context.local_work.tracker, &request.slot);
        drop(manifest);
        let send = |piece| send_in_time(&runtime, &to, piece);
        if let Err(error) = read_state_folder(&context, &request, format, options, |piece| send(Ok(piece))) {
            tracing::warn!(operation = request.operation.0, slot = %request.slot, "state copy broken off: {error:#}");
            let _ = send(Err(Status::failed_precondition(format!("{error:#}"))));
        }
    });
    receive
}

fn read_state_folder(
    context: &NodeContext,
    request: &StateFolderRequest,
    format: CopyFormat,
    options: PassOptions,
    send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    ensure!(!request.state_dir.is_empty(), "no state folder was named");
    let (account, runs_as) = state_account(context, &request.slot)?;
    let ids = IdMeaning::of_instance(&runs_as);
    // A copy that was staged here but never started from is the newest. An empty folder must not replace it.
    let staged = open_staging(&context.local_work.layout)?.open_folder(request.operation.to_string());
    // Once a generation is recorded, its mark decides instead.
    let is_marked = context.applied_state().data_home(&request.slot).is_some_and(|home| home.is_marked);
    let root = match staged {
        Ok(staged) if !is_marked => Some(staged),
        Err(error) if error.kind() != NotFound => {
            return Err(error).context("cannot open what was staged here");
        }
        Ok(_) | Err(_) => prepare_data::open_state_to_copy(context, request, runs_as)?,
    };
    let owners = FileOwners::load(&account);
    let reader = StateReader { account: &account, owners: &owners, ids, format };
    let Some(root) = &root else { return reader.send_folder(None, options, send) };
    let rules = copy_checks::survey_rules(context, &request.slot, account.clone())?;
    rules.check_links_during(root, send, |send| reader.send_folder(Some(root), options, send))
}

/// Opens the parent folder of all staged copies, and closes it to other accounts. An earlier release may have left it
/// open.
pub(crate) fn open_staging(layout: &DataLayout) -> anyhow::Result<OpenFolder> {
    quorate_host::state_disk::check_state_disk(layout)?;
    let path = layout.staging_root();
    let made = make_folder(&path, OWNER_ONLY).and_then(|()| {
        let folder = OpenFolder::open(&path)?;
        folder.set_mode(OWNER_ONLY)?;
        Ok(folder)
    });
    made.with_context(|| format!("cannot make {}", path.display()))
}

/// Creates an empty staging folder for an operation that transfers something other than a state folder.
pub(crate) fn mark_staged(layout: &DataLayout, operation: OperationId) -> anyhow::Result<()> {
    match open_staging(layout)?.create_folder(operation.to_string(), OWNER_ONLY) {
        Err(error) if error.kind() != AlreadyExists => Err(error).context("cannot note that it comes"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the account that owns a slot's state on this node, and the resulting owner of its folders.
pub(crate) fn state_account(
    context: &NodeContext,
    slot: &SlotId,
) -> anyhow::Result<(Account, InstanceOwner)> {
    let state = context.applied_state();
    let service = state.services.get(&slot.service).with_context(|| format!("{slot} is not known"))?;
    let claims = state.slots.get(slot).into_iter().flat_map(|slot| &slot.claims);
    let claim = claims.into_iter().find(|claim| claim.node == *context.node_id());
    let workload = &claim.map_or(&service.spec, |claim| service.spec_of(claim.version)).workload;
    // The files of a stack belong to the engine of its containers.
    let members = state.list_stack_members(&slot.service);
    let workload = members.first().map_or(workload, |member| &member.spec.workload);
    let name = match workload {
        Workload::Container(_) => live_migration::local_instances(&context.local_work)?
            .run_account(workload.executor_kind())
            .map(|uid| uid.to_string()),
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => {
            workload.host_user().map(str::to_owned)
        }
    };
    let account = match name {
        None => Account::current().context("cannot look up the node's account")?,
        Some(name) => Account::find(&name)
            .with_context(|| format!("spec.user: cannot look up {name:?}"))?
            .with_context(|| {
                format!("spec.user: there is no account {name:?} on {}; make it there", context.node_id())
            })?,
    };
    let runs_as = InstanceOwner::of_workload(workload, &account);
    Ok((account, runs_as))
}

/// Fetches a slot's state into the operation's staging folder; progress is in the transfer's report.
pub(crate) async fn fetch_state(context: &Arc<NodeContext>, fetch: FetchState) {
    let FetchState { operation, pass, .. } = fetch;
    let report = |done: u64, total: u64, outcome: Option<TransferOutcome>| {
        let report =
            TransferReport { operation, pass, bytes_done: done, bytes_total: total, outcome, paused: None };
        lock(&context.local_work.transfers).insert(operation, report);
    };
    report(0, 0, None);
    let mut done = 0;
    let mut total = 0;
    let progress = |have, all| {
        (done, total) = (have, all);
        report(have, all, None);
    };
    let outcome = match &fetch.state {
        MigratedState::Folder(state_dir) => {
            let received = receive_state_folder(context, &fetch, state_dir, progress).await;
            // The planner books room for a copy until it hears the outcome, so the room that is left has to come first.
            if pass == PASS_RUNNING {
                deleted_data::look_once(context).await;
            }
            received
        }
        MigratedState::Machine(token, spec) => {
            live_migration::receive_machine(context, &fetch, *token, spec, progress)
                .await
                .map(|()| String::new())
        }
    };
    let outcome = match outcome {
        Ok(digest) => TransferOutcome::Complete { digest },
        Err(error) => TransferOutcome::Failed(format!("{error:#}")),
    };
    tracing::info!(operation = operation.0, pass, bytes = done, ?outcome, "state copied");
    report(done, total, Some(outcome));
    context.wakeups.early_heartbeat.notify_one();
}

async fn receive_state_folder(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    state_dir: &str,
    mut progress: impl FnMut(u64, u64),
) -> anyhow::Result<String> {
    let state = context.applied_state();
    let source = state.nodes.get(&fetch.from).with_context(|| format!("{} is not known", fetch.from))?;
    let operation = fetch.operation;
    // Check this before the source is stopped: without its account the service could not run here.
    let own_context = context.clone();
    let slot_id = fetch.slot.clone();
    let account = tokio::task::spawn_blocking(move || state_account(&own_context, &slot_id)).await??.0;
    let client = context.peers.clients.bulk_calls(&source.facts.api_address)?;
    let slot = fetch.slot.clone();
    let state_dir = state_dir.to_owned();
    let request = StateFolderRequest { operation, slot, state_dir, knows_entries: true };
    let staged = lock(&context.local_work.staged_manifests).entry(operation).or_default().clone();
    let mut staged = staged.lock().await;
    // Only the first pass leaves a manifest, and it is used once. So only a copy from which no instance can start is
    // ever patched, and a pass that is repeated writes a new copy beside the whole one.
    let mut earlier = std::mem::take(&mut *staged);
    let wants_manifest = fetch.pass == PASS_RUNNING;
    if wants_manifest && earlier.is_empty() {
        earlier = standby_copies::stage_spare(context.clone(), fetch.slot.clone(), operation)
            .await
            .unwrap_or_default();
    }
    let refused = |status: Status| anyhow::anyhow!("{}: {}", fetch.from, status.message());
    let stream =
        timeout(request_timeout(&earlier), request_state(client, request, &earlier, wants_manifest)).await;
    let mut stream = stream.context("no answer in time")?.map_err(refused)?;

    let (pieces, written) = mpsc::channel(8);
    let layout = context.local_work.layout.clone();
    let writer = tokio::task::spawn_blocking(move || {
        let name = operation.to_string();
        let staging = open_staging(&layout)?;
        let outcome = writer::write_state(&staging, &name, &FileOwners::load(&account), written);
        // The migration may continue with another target, and a draft must not hold the space for that long.
        if outcome.is_err()
            && let Err(error) = staging.remove_all(format!("{name}.part"))
        {
            tracing::warn!("cannot remove the failed state copy {name}: {error}");
        }
        outcome
    });
    let mut copy_progress = CopyProgress::default();
    let mut booking = None;
    let received = async {
        while let Some(packet) = timeout(STALL_TIMEOUT, stream.next()).await.context("the copy stalled")? {
            let piece: StatePiece = decode_message(&packet.map_err(refused)?.body)?;
            if earlier.is_empty()
                && let Some(announced) = find_announced_size(&piece)
            {
                booking = Some(check_room(context, fetch, announced).await?);
            }
            copy_progress.add_piece(&piece);
            if pieces.send(piece).await.is_err() {
                break;
            }
            progress(copy_progress.sent, copy_progress.most());
        }
        anyhow::Ok(())
    }
    .await;
    drop(pieces);
    // The writer ends before the lock is released, also after an error.
    let written = writer.await.context("the writer failed");
    drop(booking);
    received?;
    let written = written??;
    *staged = written.manifest;
    Ok(written.digest)
}

/// Refuses a whole copy that cannot fit, before any of it is written.
async fn check_room(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    announced: DiskAmount,
) -> anyhow::Result<RoomBooking> {
    let context = context.clone();
    let (slot, source) = (fetch.slot.clone(), fetch.from.clone());
    let check = move || {
        let folder = context.local_work.layout.staging_root();
        copy_checks::IncomingCopies::new(&context, &slot, &source, folder, 1)
            .make_room(&context, Some(announced))
    };
    Ok(tokio::task::spawn_blocking(check).await??)
}

/// Asks for the changes since the pass with this manifest, or for everything if the other node cannot compare.
async fn request_state(
    mut client: BulkCalls,
    folder: StateFolderRequest,
    manifest: &Bytes,
    wants_manifest: bool,
) -> Result<Streaming<Packet>, Status> {
    let whole = encode_packet(&folder);
    let mut requests: Vec<_> = split_manifest(manifest).map(StateChangesRequest::Manifest).collect();
    requests.push(StateChangesRequest::Send { folder, wants_manifest, knows_steps: true });
    let packets: Vec<_> = requests.iter().map(encode_packet).collect();
    let answer = match client.state_changes(futures::stream::iter(packets)).await {
        Err(status) if status.code() == Code::Unimplemented => client.state_folder(whole).await,
        answer => answer,
    };
    Ok(answer?.into_inner())
}

/// Reports as failed the copies that an earlier process of this node made or began. Each is then removed with its
/// operation, or fetched again.
pub(crate) fn leftover_transfers(layout: &DataLayout) -> BTreeMap<OperationId, TransferReport> {
    let names = open_staging(layout).ok().and_then(|all| all.read_names().ok()).unwrap_or_default();
    let names = names.iter().filter_map(|name| name.to_str());
    let operations = names.filter_map(|name| name.strip_suffix(".part").unwrap_or(name).parse().ok());
    let report = |operation| {
        let outcome = Some(TransferOutcome::Failed("this node was started anew since".to_owned()));
        TransferReport { operation, pass: 0, bytes_done: 0, bytes_total: 0, outcome, paused: None }
    };
    operations.map(OperationId).map(|operation| (operation, report(operation))).collect()
}

/// Removes what was received for an operation. If an incoming machine cannot be discarded, the transfer stays in the
/// report, so `reconcile` orders the removal again. A folder that cannot be removed is only logged.
pub(crate) async fn drop_staging(context: &Arc<NodeContext>, operation: OperationId) -> Result<(), String> {
    live_migration::discard_incoming(&context.local_work, &context.replica, operation).await?;
    let layout = context.local_work.layout.clone();
    let removal = tokio::task::spawn_blocking(move || {
        for name in [format!("{operation}.part"), operation.to_string()] {
            let removed = open_staging(&layout).and_then(|all| Ok(all.remove_all(&name)?));
            if let Err(error) = removed {
                tracing::warn!("cannot remove the state copy {name}: {error:#}");
            }
        }
    });
    // A panic in the removal only leaves a folder behind.
    drop(removal.await);
    lock(&context.local_work.staged_manifests).remove(&operation);
    lock(&context.local_work.transfers).remove(&operation);
    Ok(())
}
