//! Prepares a slot's state folder for a new generation and reports it to the leader immediately. The instance starts
//! once the leader has confirmed it. Also finds the folder with the newest data for a copy to another node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_backups::BackupNode;
use quorate_copies::protocol::StateFolderRequest;
use quorate_copies::standby_store::HeldCopy;
use quorate_guard::take_up;
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::{check_data_reachable, explain_missing_data, inspect, list_slot_folders};
use quorate_host::emptied_copy::{EmptiedCopies, withdraw_mixed_copies};
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::lent_files::has_lent_files;
use quorate_host::partial_copy::require_whole_copy;
use quorate_host::ports::ExecutorError;
use quorate_host::slot_folders::{SlotFolders, put_standby_aside};
use quorate_host::state_disk;
use quorate_host::volume_swap::has_open_swap;
use quorate_model::data::{DataFolder, DataSource, UNMARKED, find_generation};
use quorate_model::effect::{PrepareData, StopInstance};
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{OperationId, SlotId, Token};
use quorate_model::units::Millis;
use quorate_reconcile::announce_clone_folder;
use quorate_state::{DataHome, OperationKind, State};

use super::copy_bases::check_room_to_part;
use super::copy_count::{check_not_reverted, is_reverted};
use super::deleted_data;
use crate::context::NodeContext;
use crate::context::local_work::LocalWork;
use crate::context::replica::Replica;
use crate::context::state_folders::adopt_earlier_disk;

/// `reconcile` requests a preparation until State has confirmed it. The preparation is repeated at most this often.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The same after a failure to get a backup, since each attempt may download it again.
const DOWNLOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Shorter than the timeout of the node that requested the copy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn prepare_data(
    context: &Arc<NodeContext>,
    order: PrepareData,
) -> Result<(), ExecutorError> {
    let mut changes = context.replica.table_changes.clone();
    announce_slot(context, &order).await?;
    announce_slot_of_clone(context, &order).await?;
    finish_interrupted_swap(context, &order).await;
    // A download takes long, so it is done before the lock on all folders is taken.
    let (own_context, own_order) = (context.clone(), order.clone());
    let is_for_clone = quorate_backups::lacks_clone_data(&context.applied_state(), &order.slot);
    let fetch = if is_for_clone { quorate_backups::fetch_clone_data } else { quorate_backups::fetch_backup };
    let fetched = tokio::task::spawn_blocking(move || fetch(&*own_context, &own_order)).await;
    let fetched = fetched.unwrap_or_else(|panic| Err(panic.into()));
    let interval = if fetched.is_ok() { REPEAT_INTERVAL } else { DOWNLOAD_INTERVAL };
    let folder_guard = context.local_work.deleted.folder_turns.write().await;
    let own_context = context.clone();
    let own_order = order.clone();
    deleted_data::change_folders(context, move || {
        // State may have changed while this task waited for the lock.
        if is_pending(&own_context.applied_state(), &own_order) {
            let prepared =
                fetched.and_then(|backup| prepare_folder(&own_context, &own_order, backup.as_deref()));
            let failure = prepared.err().map(|error| describe_failure(&error));
            own_context.local_work.deleted.inventory.set_outcome(
                &own_order.slot,
                own_order.generation,
                failure,
            );
        }
    })
    .await;
    drop(folder_guard);
    let confirmed =
        async { while is_pending(&context.applied_state(), &order) && changes.changed().await.is_ok() {} };
    let _repeated_after_timeout = tokio::time::timeout(interval, confirmed).await;
    Ok(())
}

/// Comes before the look for a backup, because the swap has taken the download already.
async fn finish_interrupted_swap(context: &Arc<NodeContext>, order: &PrepareData) {
    let is_stack = context.applied_state().stacks.contains_key(&order.slot.service);
    if !is_stack || !has_open_swap(&context.local_work.layout.instance_dir(&order.slot)) {
        return;
    }
    let _turn = context.local_work.deleted.folder_turns.write().await;
    let (own, PrepareData { slot, dir, .. }) = (context.clone(), order.clone());
    deleted_data::change_folders(context, move || {
        let folders = SlotFolders::open(&own.local_work.layout, &slot, &dir, own.find_owner(&slot));
        let _else_reported_by_the_preparation = folders.and_then(|folders| folders.finish_swap());
    })
    .await;
}

/// Exchanges single volumes of a stack, if the order is for those. The rest of the preparation then finds its work done.
fn swap_volumes(
    folders: &SlotFolders<'_>,
    context: &NodeContext,
    order: &PrepareData,
    backup: Option<&Path>,
) -> anyhow::Result<()> {
    let (state, slot) = (context.applied_state(), &order.slot);
    ensure!(is_pending(&state, order), "the start is no longer wanted");
    let home = state.data_home(slot).filter(|home| home.node == *context.node_id());
    let newest = home.map(DataHome::marked_generation);
    let Some(download) = backup else { return folders.take_volumes_back(order, newest) };
    let volumes = state.find_swapped_volumes(slot).filter(|_| matches!(order.source, DataSource::Backup(_)));
    let Some(volumes) = volumes else { return Ok(()) };
    let newest = newest.context("the other volumes of the stack are on another node")?;
    folders.restore_volumes((newest, order.generation), download, volumes, state.is_erased_for_restore(slot))
}

fn is_pending(state: &State, order: &PrepareData) -> bool {
    let pending = state.data.get(&order.slot).and_then(|data| data.pending.as_ref());
    pending.is_some_and(|pending| pending.generation == order.generation)
}

/// Makes a slot known to the guard by sending a stop, which has nothing to stop. The guard sets folders aside when
/// their service is deleted, and would not know of data that arrive without an instance.
async fn announce_slot(context: &NodeContext, order: &PrepareData) -> Result<(), ExecutorError> {
    let has_claim =
        context.applied_state().claims_on_node(context.node_id()).any(|(slot, _)| *slot == order.slot);
    let is_moved_here = matches!(order.source, DataSource::Copied { .. }) && !has_claim;
    let Some(instances) = context.local_work.instances.as_ref().filter(|_| is_moved_here) else {
        return Ok(());
    };
    let slot = order.slot.clone();
    let because = "its data are moved here".to_owned();
    let stop =
        StopInstance { slot, token: order.generation, signal: libc::SIGTERM, grace: Millis(0), because };
    instances.stop_instance(stop).await
}

async fn announce_slot_of_clone(context: &NodeContext, order: &PrepareData) -> Result<(), ExecutorError> {
    let state = context.applied_state();
    let is_unknown = state.find_clone_of(&order.slot.service).is_some()
        && !context.build_report(&state).slots.contains_key(&order.slot);
    match &context.local_work.instances {
        Some(instances) if is_unknown => instances.stop_instance(announce_clone_folder(order)).await,
        _ => Ok(()),
    }
}

fn prepare_folder(context: &NodeContext, order: &PrepareData, backup: Option<&Path>) -> anyhow::Result<()> {
    let layout = &context.local_work.layout;
    // A missing account is a fault of the service, not of its data. The start will fail, which a rollout notices.
    let owner = context.find_owner(&order.slot);
    let PrepareData { slot, generation, .. } = order;
    state_disk::check_state_disk(layout)?;
    let state = context.applied_state();
    adopt_earlier_disk(layout, &state, slot)?;
    // The folder gets no new mark, so nothing starts. The cluster hears the reason from `watch_for_reverts`.
    if state.continues_at_home(slot) && is_reverted(context, &state, slot)? {
        return Ok(());
    }
    let moved = find_unstaged_generation(context, order.source)?;
    let standby = context.local_work.standby_slot(slot);
    let copy = standby
        .store
        .read_copy()
        // A copy with a damaged record stays as it is, and must not hold up a start on other data.
        .or_else(|error| if error.kind() == io::ErrorKind::InvalidData { Ok(None) } else { Err(error) })?
        .filter(|copy| {
            order.source == DataSource::Generation(copy.record.generation)
                || (moved == Some(copy.record.generation)
                    && state.is_final_copy(slot, context.node_id(), &copy.record))
        });
    check_shared_files(context, order, copy.as_ref())?;
    if let Some(copy) = &copy {
        // A move has made this check before it stopped the instance.
        if moved.is_none() {
            copy.check_unchanged()?;
        }
        EmptiedCopies { layout, slot, standby: copy.to_found_folder().holder }
            .discard_unused(&copy.record)?;
    }
    if matches!(order.source, DataSource::Generation(wanted) if is_emptied_copy(wanted)) {
        withdraw_mixed_copies(layout, slot)?;
    }
    let needs_own_data = copy.is_none()
        && backup.is_none()
        && matches!(order.source, DataSource::Local { .. } | DataSource::Generation(_));
    // The instance may get files that the standby copy has borrowed. Only a copy that is aside can give them back.
    if needs_own_data
        && has_lent_files(layout, slot)
        && let Some(borrower) = standby.store.read_copy()?
    {
        put_standby_aside(layout, &borrower.to_found_folder())?;
    }
    if needs_own_data {
        if let Some(left) = take_up(layout, slot)? {
            tracing::info!(%slot, "continues with the data in {}", left.display());
        }
    } else if state_disk::check_instance_disk(layout, slot).is_err() {
        state_disk::put_missing_instance_aside(layout, slot, *generation)?;
    }
    state_disk::forget_removed_instance(layout, slot)?;
    state_disk::create_instance_on_disk(layout, slot)?;
    // The data are whole where they are, so the instance starts there, and `doctor` names it.
    if let Err(error) = state_disk::move_instance_to_disk(layout, slot, *generation) {
        tracing::warn!(%slot, "its folder stays on its former disk: {error:#}");
    }
    let source = match &copy {
        Some(copy) => DataSource::Generation(copy.record.generation),
        None if is_left_by_purged_service(context, order) => DataSource::Empty,
        None => order.source,
    };
    let folders = SlotFolders::open(layout, slot, &order.dir, owner)?;
    let has_volumes = state.has_volume_folders(&slot.service);
    if has_volumes {
        folders.finish_swap()?;
    }
    quorate_backups::swap_own_folders(context, order, backup.is_some())?;
    if has_volumes && copy.is_none() {
        swap_volumes(&folders, context, &PrepareData { source, ..order.clone() }, backup)?;
    }
    let standby = copy.as_ref().map(HeldCopy::to_found_folder);
    folders.prepare_with_backup(&PrepareData { source, ..order.clone() }, standby, backup)
}

/// Refuses a planned start that would cost protected data their files, before any folder has changed.
fn check_shared_files(
    context: &NodeContext,
    order: &PrepareData,
    copy: Option<&HeldCopy<'_>>,
) -> anyhow::Result<()> {
    let layout = &context.local_work.layout;
    if !has_lent_files(layout, &order.slot) || context.applied_state().may_take_shared_files(&order.slot) {
        return Ok(());
    }
    let starting = copy.map(HeldCopy::to_found_folder).or_else(|| {
        let DataSource::Generation(wanted) = order.source else { return None };
        let found = list_slot_folders(layout, &order.slot, &order.dir);
        found.into_iter().find(|folder| folder.report.mark.holds(wanted))
    });
    starting.map_or(Ok(()), |starting| check_room_to_part(context, &starting))
}

/// The generation that a move has brought, if it staged no folder because its passes went into the standby copy.
fn find_unstaged_generation(context: &NodeContext, source: DataSource) -> io::Result<Option<Token>> {
    let DataSource::Copied { operation, generation } = source else { return Ok(None) };
    let is_staged = context.local_work.layout.staging_dir(operation).try_exists()?;
    Ok(generation.filter(|_| !is_staged))
}

/// True if a new service would begin on data that an operator has erased, because this node missed the deletion.
fn is_left_by_purged_service(context: &NodeContext, order: &PrepareData) -> bool {
    let holder = context.local_work.layout.instance_dir(&order.slot);
    let Some(found) = inspect(&holder, &order.slot, None, None) else { return false };
    let generation = found.report.mark.generation;
    order.source == (DataSource::Local { newest: None })
        && generation != UNMARKED
        && generation < order.generation
        && context.applied_state().is_purged(&order.slot, generation)
}

fn describe_failure(error: &anyhow::Error) -> String {
    let is_full = error.chain().any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.kind() == io::ErrorKind::StorageFull)
    });
    if is_full { format!("{error:#}; its disk is full, so free space there") } else { format!("{error:#}") }
}

/// Opens the state folder that another node requests. Fails if State says that this node has the newest data but they
/// are gone: an empty or older folder must not arrive elsewhere as the newest.
pub(super) fn open_state_to_copy(
    context: &NodeContext,
    StateFolderRequest { operation, slot, state_dir: dir, .. }: &StateFolderRequest,
    owner: InstanceOwner,
) -> anyhow::Result<Option<OpenFolder>> {
    let state = await_migration(&context.local_work, &context.replica, *operation)?;
    let Some(home) = state.data_home(slot) else {
        // Without a folder, an empty one is sent. A disk that is missing must not look like that.
        state_disk::check_instance_disk(&context.local_work.layout, slot)?;
        check_data_reachable(&context.local_work.layout, slot, dir)?;
        let own = InstanceFolder::open_if_exists(&context.local_work.layout.instance_dir(slot), owner)?;
        return Ok(own.map(|own| own.open_state(dir)).transpose()?.flatten());
    };
    check_not_reverted(context, &state, slot)?;
    open_newest_data(context, slot, home, dir, owner).map(Some)
}

/// Opens the folder whose mark shows that it holds the slot's newest data.
pub(super) fn open_newest_data(
    context: &NodeContext,
    slot: &SlotId,
    home: &DataHome,
    dir: &str,
    owner: InstanceOwner,
) -> anyhow::Result<OpenFolder> {
    ensure!(home.node == *context.node_id(), "the newest data of {slot} are on {}", home.node);
    adopt_earlier_disk(&context.local_work.layout, &context.applied_state(), slot)?;
    let found = list_slot_folders(&context.local_work.layout, slot, dir);
    let reports: Vec<DataFolder> = found.iter().map(|folder| folder.report.clone()).collect();
    let gone = || {
        let why = explain_missing_data(&context.local_work.layout, slot, dir);
        why.unwrap_or_else(|| format!("the newest data of {slot} are not on this node any more"))
    };
    let folder = &found[find_generation(&reports, home.marked_generation()).with_context(gone)?];
    require_whole_copy(&folder.holder)?;
    let holder = InstanceFolder::open_if_exists(&folder.holder, owner)?.with_context(gone)?;
    holder.open_state(&folder.dir)?.with_context(gone)
}

/// Blocks until State knows the target of this migration. An older State may not know yet which data are the newest,
/// and a node that has lost its disk would send an empty folder.
fn await_migration(
    local_work: &LocalWork,
    replica: &Replica,
    operation: OperationId,
) -> anyhow::Result<Arc<State>> {
    let mut changes = replica.table_changes.clone();
    let known = async {
        loop {
            let state = replica.applied_state();
            let kind = state.operations.get(&operation).map(|operation| &operation.kind);
            if matches!(kind, Some(OperationKind::Migration(migration)) if migration.target.is_some()) {
                return Some(state);
            }
            changes.changed().await.ok()?;
        }
    };
    let found = local_work.runtime.block_on(async { tokio::time::timeout(CATCH_UP_TIMEOUT, known).await });
    found.ok().flatten().with_context(|| format!("this node does not know operation {operation} yet"))
}
