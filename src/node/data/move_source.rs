//! Streams this node's state folders to the targets of migrations.

use std::io::ErrorKind::NotFound;
use std::sync::Arc;

use anyhow::{Context, ensure};
use quorate_copies::manifest::append_manifest_part;
use quorate_copies::owners::IdMeaning;
use quorate_copies::protocol::{CopyFormat, StateChangesRequest, StateFolderRequest, StatePiece};
use quorate_copies::reader::{PassOptions, StateReader};
use quorate_host::file_owners::FileOwners;
use quorate_proto::cluster::Packet;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tonic::{Status, Streaming};

use super::state_transfer::{next_request, open_staging, send_in_time, state_account};
use super::{copy_checks, prepare_data};
use crate::context::NodeContext;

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
