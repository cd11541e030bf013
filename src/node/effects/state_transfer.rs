//! Copies of state folders between nodes, for migrations: the source streams its folder, the target has it written into
//! the operation's staging folder, which nobody else may enter. Both know whose state it is from the service's
//! description.

use std::collections::BTreeMap;
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use quorate_core::effect::{FetchState, MigratedState};
use quorate_core::ids::{OperationId, SlotId};
use quorate_core::observation::{TransferOutcome, TransferReport};
use quorate_core::spec::Workload;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

use crate::beneath::OpenFolder;
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::file_owners::FileOwners;
use crate::host::Account;
use crate::instance_folder::{InstanceFolder, InstanceOwner};
use crate::layout::DataLayout;
use crate::node::context::{NodeContext, lock};
use crate::node::effects::live_migration;
use crate::node::peers::client::encode_packet;
use crate::node::peers::protocol::{StateFolderRequest, StatePiece, decode_message, encode_message};
use crate::node::state_reader::StateReader;
use crate::node::state_writer;

/// A stream in which nothing comes for so long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// State folders that this node streams at once, each on a thread of its own.
const MAX_STREAMS: usize = 16;
static STREAM_PERMITS: Semaphore = Semaphore::const_new(MAX_STREAMS);

/// Streams a slot's state folder to the node that asked; an error if too many others are streamed.
pub(in crate::node) fn serve_state_folder(
    context: &Arc<NodeContext>,
    request: StateFolderRequest,
) -> Option<mpsc::Receiver<Result<StatePiece, Status>>> {
    let place = STREAM_PERMITS.try_acquire().ok()?;
    let (to, receive) = mpsc::channel(8);
    let (context, runtime) = (context.clone(), Handle::current());
    tokio::task::spawn_blocking(move || {
        let _held = place;
        // A receiver that reads nothing must not keep this thread.
        let send = |piece| match runtime.block_on(async { timeout(STALL_TIMEOUT, to.send(piece)).await }) {
            Ok(sent) => sent.context("the other node left"),
            Err(_) => bail!("the other node takes in nothing"),
        };
        if let Err(error) = read_state_folder(&context, &request, |piece| send(Ok(piece))) {
            tracing::warn!(operation = request.operation.0, slot = %request.slot, "state copy broken off: {error:#}");
            let _ = send(Err(Status::failed_precondition(format!("{error:#}"))));
        }
    });
    Some(receive)
}

fn read_state_folder(
    context: &NodeContext,
    request: &StateFolderRequest,
    send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    ensure!(!request.state_dir.is_empty(), "no state folder was named");
    let (account, runs_as) = state_account(context, &request.slot)?;
    // What was staged here and never started from is the newest: an empty folder must not replace it.
    let staged = open_staging(&context.local_work.layout)?.open_folder(request.operation.to_string());
    let root = match staged {
        Ok(staged) => Some(staged),
        Err(error) if error.kind() == NotFound => {
            let own = InstanceFolder::open_if_exists(
                &context.local_work.layout.instance_dir(&request.slot),
                runs_as,
            )?;
            own.map(|own| own.open_state(&request.state_dir)).transpose()?.flatten()
        }
        Err(error) => return Err(error).context("cannot open what was staged here"),
    };
    let owners = FileOwners::load(&account);
    StateReader { account: &account, owners: &owners, knows_entries: request.knows_entries }
        .send_folder(root.as_ref(), send)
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
            StatePiece::Entry(_) | StatePiece::Hole(_) => self.0.update(encode_message(piece)),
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
    let mut client = context.peer_clients.bulk_calls(&source.facts.api_address)?;
    let (slot, state_dir) = (fetch.slot.clone(), state_dir.to_owned());
    let request = StateFolderRequest { operation, slot, state_dir, knows_entries: true };
    let stream = timeout(STALL_TIMEOUT, client.state_folder(encode_packet(&request)))
        .await
        .context("no answer in time")?;
    let mut stream =
        stream.map_err(|status| anyhow::anyhow!("{}: {}", fetch.from, status.message()))?.into_inner();

    let (pieces, written) = mpsc::channel(8);
    let layout = context.local_work.layout.clone();
    let writer = tokio::task::spawn_blocking(move || {
        let name = operation.to_string();
        state_writer::write_state(&open_staging(&layout)?, &name, &FileOwners::load(&account), written)
    });
    let (mut have, mut total) = (0, 0);
    loop {
        let next = timeout(STALL_TIMEOUT, stream.next()).await.context("the copy stalled")?;
        let Some(packet) = next else { break };
        let packet = packet.map_err(|status| anyhow::anyhow!("{}: {}", fetch.from, status.message()))?;
        let piece: StatePiece = decode_message(&packet.body)?;
        match &piece {
            StatePiece::Total { bytes, .. } => total = *bytes,
            StatePiece::Bytes(bytes) => have += bytes.len() as u64,
            StatePiece::Hole(count) => have += count,
            StatePiece::Entry(_)
            | StatePiece::Folder { .. }
            | StatePiece::File { .. }
            | StatePiece::Link { .. }
            | StatePiece::End { .. } => {}
        }
        if pieces.send(piece).await.is_err() {
            break;
        }
        progress(have, total.max(have));
    }
    drop(pieces);
    writer.await.context("the writer failed")?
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
    lock(&context.local_work.transfers).remove(&operation);
    Ok(())
}
