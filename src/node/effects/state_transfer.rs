//! Copies of state folders between nodes, for migrations: the source streams its folder, the target has it written into
//! the operation's staging folder, which nobody else may enter. Both know whose state it is from the service's
//! description. The target keeps the manifest of the first pass, and returns it to get only the changes in the second.

use std::collections::BTreeMap;
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use quorate_core::effect::{FetchState, MigratedState};
use quorate_core::ids::{OperationId, SlotId};
use quorate_core::observation::{TransferOutcome, TransferReport};
use quorate_core::spec::Workload;
use quorate_core::state::PASS_RUNNING;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use crate::beneath::OpenFolder;
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::file_owners::FileOwners;
use crate::host::Account;
use crate::instance_folder::InstanceOwner;
use crate::layout::DataLayout;
use crate::node::context::{NodeContext, lock};
use crate::node::effects::{live_migration, prepare_data};
use crate::node::peers::client::{BulkCalls, decode_packet, encode_packet};
use crate::node::peers::proto::Packet;
use crate::node::peers::protocol::{
    StateChangesRequest, StateFolderRequest, StatePiece, decode_message, encode_message,
};
use crate::node::state_manifest::{append_manifest_part, split_manifest};
use crate::node::state_reader::{PassOptions, StateReader};
use crate::node::state_writer;

/// A stream in which nothing comes for so long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// State folders that this node streams at once, each on a thread of its own.
const MAX_STREAMS: usize = 16;
static STREAM_PERMITS: Semaphore = Semaphore::const_new(MAX_STREAMS);

/// For each operation, the manifest of the copy that its first pass staged here, or no bytes. A pass holds the inner lock
/// while it writes. Manifests are in memory only: after a restart of this node the next pass copies everything.
pub(in crate::node) type StagedManifests = Mutex<BTreeMap<OperationId, Arc<tokio::sync::Mutex<Bytes>>>>;

type PieceReceiver = mpsc::Receiver<Result<StatePiece, Status>>;

/// Streams a slot's whole state folder to a node of an earlier release.
pub(in crate::node) fn serve_state_folder(
    context: &Arc<NodeContext>,
    request: StateFolderRequest,
) -> Result<PieceReceiver, Status> {
    Ok(spawn_reader(context, reserve_stream()?, request, Vec::new(), false))
}

/// Streams what changed in a slot's state folder since the pass whose manifest the other node sends.
pub(in crate::node) async fn serve_state_changes(
    context: &Arc<NodeContext>,
    mut requests: Streaming<Packet>,
) -> Result<PieceReceiver, Status> {
    let (place, mut manifest) = (reserve_stream()?, Vec::new());
    loop {
        let next = timeout(STALL_TIMEOUT, requests.message()).await;
        let packet = next.map_err(|_| Status::deadline_exceeded("the request stalled"))??;
        match decode_packet(&packet.ok_or_else(|| Status::invalid_argument("the request names no folder"))?)?
        {
            StateChangesRequest::Manifest(part) => append_manifest_part(&mut manifest, &part)
                .map_err(|error| Status::invalid_argument(error.to_string()))?,
            StateChangesRequest::Send { folder, wants_manifest } => {
                let folder = StateFolderRequest { knows_entries: true, ..folder };
                return Ok(spawn_reader(context, place, folder, manifest, wants_manifest));
            }
        }
    }
}

fn reserve_stream() -> Result<SemaphorePermit<'static>, Status> {
    let place = STREAM_PERMITS.try_acquire();
    place.map_err(|_| Status::resource_exhausted("too many state folders are being copied from here"))
}

fn spawn_reader(
    context: &Arc<NodeContext>,
    place: SemaphorePermit<'static>,
    request: StateFolderRequest,
    manifest: Vec<u8>,
    wants_manifest: bool,
) -> PieceReceiver {
    let (to, receive) = mpsc::channel(8);
    let (context, runtime) = (context.clone(), Handle::current());
    tokio::task::spawn_blocking(move || {
        let _held = place;
        let options = PassOptions::new(&manifest, wants_manifest);
        drop(manifest);
        // A receiver that reads nothing must not keep this thread.
        let send = |piece| match runtime.block_on(async { timeout(STALL_TIMEOUT, to.send(piece)).await }) {
            Ok(sent) => sent.context("the other node left"),
            Err(_) => bail!("the other node takes in nothing"),
        };
        if let Err(error) = read_state_folder(&context, &request, options, |piece| send(Ok(piece))) {
            tracing::warn!(operation = request.operation.0, slot = %request.slot, "state copy broken off: {error:#}");
            let _ = send(Err(Status::failed_precondition(format!("{error:#}"))));
        }
    });
    receive
}

fn read_state_folder(
    context: &NodeContext,
    request: &StateFolderRequest,
    options: PassOptions,
    send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    ensure!(!request.state_dir.is_empty(), "no state folder was named");
    let (account, runs_as) = state_account(context, &request.slot)?;
    // What was staged here and never started from is the newest: an empty folder must not replace it.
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
    StateReader { account: &account, owners: &owners, knows_entries: request.knows_entries }.send_folder(
        root.as_ref(),
        options,
        send,
    )
}

/// The folder of all state copies that came here, closed to others: an earlier release may have made it wider.
pub(in crate::node) fn open_staging(layout: &DataLayout) -> anyhow::Result<OpenFolder> {
    let path = layout.staging_root();
    let made = make_folder(&path, OWNER_ONLY).and_then(|()| {
        let folder = OpenFolder::open(&path)?;
        folder.set_mode(OWNER_ONLY)?;
        Ok(folder)
    });
    made.with_context(|| format!("cannot make {}", path.display()))
}

/// Makes an empty staging folder for an operation that brought something else than a state folder.
pub(in crate::node) fn mark_staged(layout: &DataLayout, operation: OperationId) -> anyhow::Result<()> {
    match open_staging(layout)?.create_folder(operation.to_string(), OWNER_ONLY) {
        Err(error) if error.kind() != AlreadyExists => Err(error).context("cannot note that it comes"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The account that a slot's state belongs to on this node, and the owner of its folders that follows from it.
pub(in crate::node) fn state_account(
    context: &NodeContext,
    slot: &SlotId,
) -> anyhow::Result<(Account, InstanceOwner)> {
    let state = context.applied_state();
    let service = state.services.get(&slot.service).with_context(|| format!("{slot} is not known"))?;
    let claims = state.slots.get(slot).into_iter().flat_map(|slot| &slot.claims);
    let claim = claims.into_iter().find(|claim| claim.node == *context.node_id());
    let workload = &claim.map_or(&service.spec, |claim| service.spec_of(claim.version)).workload;
    let name = match workload {
        Workload::Container(_) => live_migration::local_instances(context)?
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

/// The digest of a state copy: it shows whether the copy was damaged on its way.
#[derive(Default)]
pub(in crate::node) struct StateDigest(Sha256);

impl StateDigest {
    /// Adds a piece, as it is sent and as it comes.
    pub(in crate::node) fn add_piece(&mut self, piece: &StatePiece) {
        match piece {
            StatePiece::Total { .. } | StatePiece::End { .. } => {}
            StatePiece::Folder { path, .. } => self.add_entry(b'd', path),
            StatePiece::File { path, .. } => self.add_entry(b'f', path),
            StatePiece::Link { path, to } => {
                self.add_entry(b'l', path);
                self.0.update(to);
            }
            StatePiece::Bytes(bytes) => self.0.update(bytes),
            StatePiece::Entry(_)
            | StatePiece::Hole(_)
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Kept(_)
            | StatePiece::Unchanged(_)
            | StatePiece::Removed(_)
            | StatePiece::Manifest(_) => self.0.update(encode_message(piece)),
        }
    }

    fn add_entry(&mut self, kind: u8, path: &str) {
        self.0.update([kind]);
        self.0.update((path.len() as u64).to_le_bytes());
        self.0.update(path);
    }

    /// The digest as text.
    pub(in crate::node) fn to_hex(&self) -> String {
        self.0.clone().finalize().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Fetches a slot's state into the operation's staging folder; progress is in the transfer's report.
pub(in crate::node) async fn fetch_state(context: &Arc<NodeContext>, fetch: FetchState) {
    let FetchState { operation, pass, .. } = fetch;
    let report = |done: u64, total: u64, outcome: Option<TransferOutcome>| {
        let report =
            TransferReport { operation, pass, bytes_done: done, bytes_total: total, outcome, paused: None };
        lock(&context.local_work.transfers).insert(operation, report);
    };
    report(0, 0, None);
    let (mut done, mut total) = (0, 0);
    let progress = |have, all| {
        (done, total) = (have, all);
        report(have, all, None);
    };
    let outcome = match &fetch.state {
        MigratedState::Folder(state_dir) => receive_state_folder(context, &fetch, state_dir, progress).await,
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
    context.early_heartbeat.notify_one();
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
    // Checked before anything is stopped for it: without its account the service could not run here.
    let (own, whose) = (context.clone(), fetch.slot.clone());
    let account = tokio::task::spawn_blocking(move || state_account(&own, &whose)).await??.0;
    let client = context.peer_clients.bulk_calls(&source.facts.api_address)?;
    let (slot, state_dir) = (fetch.slot.clone(), state_dir.to_owned());
    let request = StateFolderRequest { operation, slot, state_dir, knows_entries: true };
    let staged = lock(&context.local_work.staged_manifests).entry(operation).or_default().clone();
    let mut staged = staged.lock().await;
    // Only the first pass leaves a manifest, and it is used once. So only a copy from which no instance can start is
    // ever patched, and a pass that is repeated writes a new copy beside the whole one.
    let (earlier, wants_manifest) = (std::mem::take(&mut *staged), fetch.pass == PASS_RUNNING);
    let refused = |status: Status| anyhow::anyhow!("{}: {}", fetch.from, status.message());
    // A large manifest takes its time on a slow link: one timeout more for each 4 MiB.
    let patience = STALL_TIMEOUT * (1 + (earlier.len() >> 22) as u32);
    let stream = timeout(patience, request_state(client, request, &earlier, wants_manifest)).await;
    let mut stream = stream.context("no answer in time")?.map_err(refused)?;

    let (pieces, written) = mpsc::channel(8);
    let layout = context.local_work.layout.clone();
    let writer = tokio::task::spawn_blocking(move || {
        let name = operation.to_string();
        state_writer::write_state(&open_staging(&layout)?, &name, &FileOwners::load(&account), written)
    });
    let mut counted = CopyProgress::default();
    let received = async {
        while let Some(packet) = timeout(STALL_TIMEOUT, stream.next()).await.context("the copy stalled")? {
            let piece: StatePiece = decode_message(&packet.map_err(refused)?.body)?;
            counted.add_piece(&piece);
            if pieces.send(piece).await.is_err() {
                break;
            }
            progress(counted.sent, counted.most());
        }
        anyhow::Ok(())
    }
    .await;
    drop(pieces);
    // The writer ends before the lock is released, also after an error.
    let written = writer.await.context("the writer failed");
    received?;
    let written = written??;
    *staged = written.manifest;
    Ok(written.digest)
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
    requests.push(StateChangesRequest::Send { folder, wants_manifest });
    let packets: Vec<_> = requests.iter().map(encode_packet).collect();
    let answer = match client.state_changes(futures::stream::iter(packets)).await {
        Err(status) if status.code() == Code::Unimplemented => client.state_folder(whole).await,
        answer => answer,
    };
    Ok(answer?.into_inner())
}

/// How far a pass is.
#[derive(Default)]
pub(in crate::node) struct CopyProgress {
    /// The bytes of files that came over the network.
    pub(in crate::node) sent: u64,
    /// The bytes that the other node has yet to send or to skip.
    left: u64,
}

impl CopyProgress {
    pub(in crate::node) fn add_piece(&mut self, piece: &StatePiece) {
        match piece {
            StatePiece::Total { bytes, .. } => self.left = *bytes,
            StatePiece::Bytes(bytes) => {
                self.sent += bytes.len() as u64;
                self.left = self.left.saturating_sub(bytes.len() as u64);
            }
            StatePiece::Hole(count) | StatePiece::Kept(count) | StatePiece::Unchanged(count) => {
                self.left = self.left.saturating_sub(*count);
            }
            StatePiece::End { .. } => self.left = 0,
            StatePiece::Entry(_)
            | StatePiece::Folder { .. }
            | StatePiece::File { .. }
            | StatePiece::Link { .. }
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Removed(_)
            | StatePiece::Manifest(_) => {}
        }
    }

    /// The most that this pass will send. It shrinks with each hole and each unchanged block.
    pub(in crate::node) fn most(&self) -> u64 {
        self.sent.saturating_add(self.left)
    }
}

/// Copies that an earlier process of this node had made or begun: each goes with its operation, or is fetched anew.
pub(in crate::node) fn leftover_transfers(layout: &DataLayout) -> BTreeMap<OperationId, TransferReport> {
    let names = open_staging(layout).ok().and_then(|all| all.read_names().ok()).unwrap_or_default();
    let names = names.iter().filter_map(|name| name.to_str());
    let operations = names.filter_map(|name| name.strip_suffix(".part").unwrap_or(name).parse().ok());
    let report = |operation| {
        let outcome = Some(TransferOutcome::Failed("this node was started anew since".to_owned()));
        TransferReport { operation, pass: 0, bytes_done: 0, bytes_total: 0, outcome, paused: None }
    };
    operations.map(OperationId).map(|operation| (operation, report(operation))).collect()
}

/// Removes what came for an operation. If that fails, the report stays, and with it the order to remove it.
pub(in crate::node) async fn drop_staging(
    context: &Arc<NodeContext>,
    operation: OperationId,
) -> Result<(), String> {
    live_migration::discard_incoming(context, operation).await?;
    let layout = context.local_work.layout.clone();
    let gone = tokio::task::spawn_blocking(move || {
        for name in [format!("{operation}.part"), operation.to_string()] {
            let removed = open_staging(&layout).and_then(|all| Ok(all.remove_all(&name)?));
            if let Err(error) = removed {
                tracing::warn!("cannot remove the state copy {name}: {error:#}");
            }
        }
    });
    // A panic there leaves a folder behind, no more.
    drop(gone.await);
    lock(&context.local_work.staged_manifests).remove(&operation);
    lock(&context.local_work.transfers).remove(&operation);
    Ok(())
}
