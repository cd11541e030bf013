//! Receives the passes of a migration. They update this node's standby copy if it has one, and else go into the
//! operation's staging folder, which begins as a duplicate of that copy or as an old folder. The target keeps the manifest
//! of the first pass, and sends it back to get only the changes in the second.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use quorate_copies::bookings::RoomBooking;
use quorate_copies::progress::CopyProgress;
use quorate_copies::protocol::StatePiece;
use quorate_copies::room::{NoRoom, find_announced_size, measure_tree};
use quorate_copies::salvage::salvage_draft;
use quorate_copies::writer;
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::FoundFolder;
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::file_owners::FileOwners;
use quorate_host::lent_files::has_lent_files;
use quorate_host::local_copy::copy_contents;
use quorate_host::lock::lock;
use quorate_model::effect::{FetchState, MigratedState};
use quorate_model::observation::{TransferOutcome, TransferReport};
use quorate_model::room::DiskAmount;
use quorate_state::PASS_RUNNING;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::copy_bases::{BasePurpose, check_room_to_part, find_base};
use super::copy_checks::{IncomingCopies, make_room};
use super::pass_stream::PassStream;
use super::standby_moves::{finish_first_copy, move_into_copy};
use super::state_transfer::{open_staging, state_account};
use super::{deleted_data, live_migration};
use crate::context::NodeContext;

/// Fetches a slot's state; progress is in the transfer's report.
pub(crate) async fn fetch_state(context: &Arc<NodeContext>, fetch: FetchState) {
    let FetchState { operation, pass, .. } = fetch;
    report_progress(context, &fetch, 0, 0);
    let outcome = match &fetch.state {
        MigratedState::Folder(state_dir) => {
            let received = receive_state_folder(context, &fetch, state_dir).await;
            // The planner books room for a copy until it hears the outcome, so the room that is left has to come first.
            if pass == PASS_RUNNING {
                deleted_data::look_once(context).await;
            }
            received
        }
        MigratedState::Machine(token, spec) => {
            let progress = |done, total| report_progress(context, &fetch, done, total);
            live_migration::receive_machine(context, &fetch, *token, spec, progress)
                .await
                .map(|()| String::new())
        }
    };
    let outcome = match outcome {
        Ok(digest) => TransferOutcome::Complete { digest },
        Err(error) => TransferOutcome::Failed(format!("{error:#}")),
    };
    let last = lock(&context.local_work.transfers).get(&operation).cloned();
    let (done, total) = last.map_or((0, 0), |report| (report.bytes_done, report.bytes_total));
    tracing::info!(operation = operation.0, pass, bytes = done, ?outcome, "state copied");
    let report = TransferReport { outcome: Some(outcome), ..build_report(&fetch, done, total) };
    lock(&context.local_work.transfers).insert(operation, report);
    context.wakeups.early_heartbeat.notify_one();
}

fn build_report(fetch: &FetchState, bytes_done: u64, bytes_total: u64) -> TransferReport {
    let FetchState { operation, pass, .. } = *fetch;
    TransferReport { operation, pass, bytes_done, bytes_total, outcome: None, paused: None }
}

fn report_progress(context: &NodeContext, fetch: &FetchState, done: u64, total: u64) {
    lock(&context.local_work.transfers).insert(fetch.operation, build_report(fetch, done, total));
}

/// Runs a step of the pass that blocks on the disk.
async fn run_blocking<T: Send + 'static>(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    step: impl FnOnce(&Arc<NodeContext>, &FetchState) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let context = context.clone();
    let fetch = fetch.clone();
    spawn_blocking(move || step(&context, &fetch)).await?
}

async fn receive_state_folder(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    state_dir: &str,
) -> anyhow::Result<String> {
    let staged = lock(&context.local_work.staged_manifests).entry(fetch.operation).or_default().clone();
    let mut staged = staged.lock().await;
    run_blocking(context, fetch, finish_first_copy).await?;
    // The preparation would refuse too, but only after the instance has stopped.
    run_blocking(context, fetch, |context, fetch| {
        let is_protected = context.applied_state().has_displaced_data(&fetch.slot);
        let copy = find_standby_folder(context, fetch).filter(|_| is_protected);
        copy.map_or(Ok(()), |copy| check_room_to_part(context, &copy))
    })
    .await?;
    let dir = state_dir.to_owned();
    let moved = run_blocking(context, fetch, move |context, fetch| {
        // The instance takes a staged folder if there is one, so that folder has to get every further pass.
        if context.local_work.layout.staging_dir(fetch.operation).try_exists().unwrap_or(true) {
            return Ok(None);
        }
        move_into_copy(context, fetch, &dir, |done, total| report_progress(context, fetch, done, total))
    });
    let failure = match moved.await {
        Ok(Some(digest)) => return Ok(digest),
        Ok(None) => None,
        // A staged pass needs no freeze, and may succeed where the standby's copies fail.
        Err(error) => Some(format!("{error:#}")),
    };
    if let Some(why) = &failure {
        tracing::warn!(slot = %fetch.slot, "the move cannot update the standby copy, and makes its own: {why}");
    }
    stage_pass(context, fetch, state_dir, &mut staged).await.map_err(|error| match failure {
        Some(why) if error.is::<NoRoom>() => error
            .context(format!("the standby copy cannot be updated ({why}), so the move needs a second copy")),
        Some(_) | None => error,
    })
}

/// Writes one pass into the staging folder. `staged` is the manifest of that folder, before and afterwards.
async fn stage_pass(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    state_dir: &str,
    staged: &mut Bytes,
) -> anyhow::Result<String> {
    let operation = fetch.operation;
    // Check this before the source is stopped: without its account the service could not run here.
    let account = run_blocking(context, fetch, |context, fetch| state_account(context, &fetch.slot)).await?.0;
    // Only the first pass leaves a manifest, and it is used once. So only a copy from which no instance can start is
    // ever patched, and a pass that is repeated writes a new copy beside the whole one.
    let earlier = std::mem::take(staged);
    let needs_room = earlier.is_empty();
    let (earlier, base_size) = if needs_room {
        run_blocking(context, fetch, |context, fetch| stage_base(context, fetch)).await?
    } else {
        (earlier, DiskAmount::default())
    };
    let mut stream = PassStream::open(context, fetch, state_dir, &earlier).await?;

    let (pieces, written) = mpsc::channel(8);
    let layout = context.local_work.layout.clone();
    let writer = spawn_blocking(move || {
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
    let mut present = DiskAmount::default();
    let received = async {
        while let Some(piece) = stream.next_piece().await? {
            // A source that cannot compare sends everything, and that is written beside the base.
            if piece == StatePiece::Changes {
                present = base_size;
            }
            if needs_room && let Some(announced) = find_announced_size(&piece) {
                // A last pass announces the size of the folder that it builds on, which says nothing of the new one.
                let is_measured = fetch.pass == PASS_RUNNING || earlier.is_empty();
                booking = Some(check_room(context, fetch, is_measured.then_some(announced), present).await?);
            }
            copy_progress.add_piece(&piece);
            if pieces.send(piece).await.is_err() {
                break;
            }
            // The time that a first pass has left is estimated from this, and comparing takes time too.
            let (done, total) = if fetch.pass == PASS_RUNNING {
                copy_progress.count_with_unchanged()
            } else {
                (copy_progress.sent, copy_progress.most())
            };
            report_progress(context, fetch, done, total);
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
    // The outcome says what has crossed the network.
    report_progress(context, fetch, copy_progress.sent, copy_progress.most());
    *staged = written.manifest;
    Ok(written.digest)
}

/// Refuses a copy that cannot fit, before any of it is written. So much of it is `present` already.
async fn check_room(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    announced: Option<DiskAmount>,
    present: DiskAmount,
) -> anyhow::Result<RoomBooking> {
    run_blocking(context, fetch, move |context, fetch| {
        let folder = context.local_work.layout.staging_root();
        let incoming = IncomingCopies::new(context, &fetch.slot, &fetch.from, folder, 1).building_on(present);
        Ok(incoming.make_room(context, announced)?)
    })
    .await
}

/// Stages an old folder of the slot, and returns its manifest and size. Without one, both are empty.
fn stage_base(context: &NodeContext, fetch: &FetchState) -> anyhow::Result<(Bytes, DiskAmount)> {
    let layout = &context.local_work.layout;
    let staging = open_staging(layout)?;
    let may_stage = context.applied_state().may_stage_old_folder(&fetch.slot, context.node_id(), fetch.pass);
    if !may_stage || layout.staging_dir(fetch.operation).try_exists()? {
        return Ok(Default::default());
    }
    let draft = format!("{}.part", fetch.operation);
    staging.remove_all(&draft)?;
    // The writer removes the draft that a failure leaves.
    let taken = take_base(context, fetch, &staging, &draft).inspect_err(|error| {
        tracing::warn!(slot = %fetch.slot, "the move cannot build on the old folder: {error:#}");
    });
    Ok(taken.unwrap_or_default())
}

fn find_standby_folder(context: &NodeContext, fetch: &FetchState) -> Option<FoundFolder> {
    let standby = context.local_work.standby_slot(&fetch.slot);
    let copy = standby.store.find_copy()?;
    Some(copy.to_found_folder())
}

/// A draft with borrowed files stays, because a start on it could take them away from protected data.
fn take_standby_draft(context: &NodeContext, fetch: &FetchState, staging: &OpenFolder, draft: &str) -> bool {
    let standby = context.local_work.standby_slot(&fetch.slot);
    !has_lent_files(&context.local_work.layout, &fetch.slot)
        && standby.store.give_draft(staging, draft).is_ok()
}

fn take_base(
    context: &NodeContext,
    fetch: &FetchState,
    staging: &OpenFolder,
    draft: &str,
) -> anyhow::Result<(Bytes, DiskAmount)> {
    if let Some(copy) = find_standby_folder(context, fetch) {
        // A failover must not wait for this, so the copy is not locked. The hashes describe whatever was read.
        let folder = OpenFolder::open(&copy.holder)?.open_below(Path::new(&copy.dir))?;
        let _booking = make_room(context, &context.local_work.layout.staging_root(), measure_tree(&folder)?)?;
        copy_contents(&folder, &staging.create_folder(draft, OWNER_ONLY)?)?;
    } else if take_standby_draft(context, fetch, staging, draft) {
        tracing::info!(slot = %fetch.slot, "the move builds on the unfinished standby copy");
    } else if let Some((holder, name)) = find_base(context, &fetch.slot, BasePurpose::Move)? {
        holder.rename(&name, staging, draft)?;
    } else {
        return Ok(Default::default());
    }
    let base = staging.open_folder(draft)?;
    let manifest = salvage_draft(&base)?;
    let size = measure_tree(&base)?;
    staging.rename(draft, staging, fetch.operation.to_string())?;
    Ok((manifest, size))
}
