//! Looks after the stacks whose data are on this node: reports their volumes, erases those that an operator has given
//! up, and puts aside the folders that their services had before a conversion.

use std::sync::Arc;
use std::time::Duration;

use quorate_backups::BackupNode;
use quorate_host::instance_folder::InstanceOwner;
use quorate_host::slot_folders::SlotFolders;
use quorate_host::stack_folder::{erase_volumes, find_volumes};
use quorate_host::ticks::next_tick;
use quorate_model::ids::ServiceName;
use quorate_model::spec::DEFAULT_STATE_DIR;
use quorate_state::command::DataChange;
use quorate_state::{FormerFolder, StackRecord, State};

use super::deleted_data::change_folders;
use super::prepare_data::open_newest_data;
use crate::context::NodeContext;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node ends.
pub(crate) async fn tend_stacks(context: Arc<NodeContext>) {
    while !BackupNode::is_stopping(&*context) {
        tokio::time::sleep_until(next_tick(LOOK_INTERVAL)).await;
        if context.applied_state().stacks.is_empty() {
            continue;
        }
        let own = context.clone();
        if tokio::task::spawn_blocking(move || look_at_stacks(&own)).await.unwrap_or(false) {
            let _turn = context.local_work.deleted.folder_turns.write().await;
            let own = context.clone();
            change_folders(&context, move || put_former_folders_aside(&own)).await;
        }
    }
}

/// Returns true if a folder has to be put aside.
fn look_at_stacks(context: &NodeContext) -> bool {
    for owner in context.applied_state().stacks.keys() {
        // An erasure may have taken long, so State is read again for each stack.
        let state = context.applied_state();
        if let Some(stack) = state.stacks.get(owner)
            && BackupNode::is_current(context, &state)
            && let Err(error) = report_volumes(context, &state, owner, stack)
        {
            tracing::debug!(%owner, "cannot list or erase its volumes: {error:#}");
        }
    }
    !list_outdated_folders(context).is_empty()
}

fn report_volumes(
    context: &NodeContext,
    state: &State,
    owner: &ServiceName,
    stack: &StackRecord,
) -> anyhow::Result<()> {
    let slot = owner.first_slot();
    let Some(home) = state.data_home(&slot).filter(|home| home.node == *context.node_id()) else {
        return Ok(());
    };
    if !state.has_data_in_place(&slot) {
        return Ok(());
    }
    super::copy_count::check_not_reverted(context, state, &slot)?;
    let folder = open_newest_data(context, &slot, home, DEFAULT_STATE_DIR, InstanceOwner::Engine)?;
    let erased =
        erase_volumes(&folder, |name| stack.ledger.volumes.get(name).is_some_and(|kept| kept.is_erasing));
    let found = find_volumes(&folder)?;
    if state.build_ledger_with(owner, &found).as_ref() != Some(&stack.ledger)
        || state.is_first_image_volume(owner, &found)
    {
        context.record_change(&slot, DataChange::RecordVolumes { generation: home.generation, found });
    }
    Ok(erased?)
}

fn list_outdated_folders(context: &NodeContext) -> Vec<FormerFolder> {
    let state = context.applied_state();
    let converted = state.stacks.values().filter(|stack| stack.has_gathered);
    let is_outdated = |former: &&FormerFolder| {
        BackupNode::is_current(context, &state)
            && state.services.get(&former.slot.service).is_some_and(|it| it.spec.stack_owner().is_some())
            && context.local_work.layout.instance_dir(&former.slot).join(&former.dir).read_dir().is_ok_and(
                |mut entries| {
                    entries.any(|entry| {
                        entry.is_ok_and(|entry| entry.file_name() != quorate_host::local_copy::LOST_AND_FOUND)
                    })
                },
            )
    };
    converted.flat_map(|stack| &stack.former_folders).filter(is_outdated).cloned().collect()
}

fn put_former_folders_aside(context: &NodeContext) {
    for FormerFolder { slot, dir, .. } in list_outdated_folders(context) {
        let folders = SlotFolders::open(&context.local_work.layout, &slot, &dir, InstanceOwner::Engine);
        if let Err(error) = folders.and_then(|it| it.give_up(context.applied_state().current_token())) {
            tracing::debug!(%slot, "cannot put its former state folder aside: {error:#}");
        }
    }
}
