//! Puts the state folder of a stack together from several sources: the folders or backups that its services had before
//! a conversion, or a backup and the volumes that are not restored. What is on the node is only read.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow};
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::{explain_missing_data, list_slot_folders};
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::local_copy::copy_folder;
use quorate_host::partial_copy::require_whole_copy;
use quorate_host::stack_folder::{erase_volumes, list_volume_folders};
use quorate_model::data::find_generation;
use quorate_model::ids::SlotId;
use quorate_model::spec::DEFAULT_STATE_DIR;
use quorate_model::stack_volumes::find_volume_of_folder;
use quorate_state::{DataHome, State};

use crate::BackupNode;

/// Copies the volumes of a stack's services into `target`.
pub(crate) fn copy_former_folders(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    target: &OpenFolder,
) -> anyhow::Result<()> {
    let stack = state.stacks.get(&slot.service).context("the stack is gone")?;
    let mut names = BTreeSet::new();
    let mut copies = Vec::new();
    for former in stack.former_folders.iter().filter(|it| !state.is_purged(&it.slot, it.home.generation)) {
        let source = open_generation(node, (&former.slot, InstanceOwner::Engine), &former.dir, &former.home)?;
        for (name, _) in list_volume_folders(&source)? {
            let new = state
                .name_gathered_folder(&slot.service, &former.slot, &name, &mut names)
                .map_err(anyhow::Error::msg)?;
            copies.push((
                source
                    .open_folder(&name)
                    .with_context(|| format!("cannot open {name} of {}", former.slot))?,
                new,
            ));
        }
    }
    // The deploy could not check the mounts of services that were deleted before it.
    if stack.former_folders.iter().all(|former| former.volumes.is_empty()) {
        let volumes =
            names.iter().filter_map(|name| find_volume_of_folder(name)).map(str::to_owned).collect();
        state.check_restored_volumes(&slot.service, None, &volumes).map_err(anyhow::Error::msg)?;
    }
    copies.iter().try_for_each(|(source, name)| copy_folder(source, target, name.as_ref()))
}

/// Moves the volumes in the downloaded backup of one former service into `target`.
pub(crate) fn move_former_backup(
    state: &State,
    (slot, target): (&SlotId, &OpenFolder),
    (former, source): (&SlotId, &OpenFolder),
) -> anyhow::Result<()> {
    let mut names = list_volume_folders(target)?.into_iter().map(|(name, _)| name).collect();
    for (name, _) in list_volume_folders(source)? {
        let new = state
            .name_gathered_folder(&slot.service, former, &name, &mut names)
            .map_err(anyhow::Error::msg)?;
        source.rename(&name, target, new)?;
    }
    Ok(())
}

/// Adds copies of the volumes that are not restored to a download. This is for a cluster whose upgrade is not finished,
/// because a node that returned to release 0.12 would take a partial copy for a whole one.
pub(crate) fn keep_other_volumes(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    target: &OpenFolder,
) -> anyhow::Result<()> {
    let Some(scope) = state.find_restore_scope(slot).filter(|scope| !scope.volumes.is_empty()) else {
        return Ok(());
    };
    let home = state.data_home(slot).context("the stack has no other volumes to keep")?;
    let newest = open_generation(node, (slot, InstanceOwner::Engine), DEFAULT_STATE_DIR, home)?;
    erase_volumes(target, |volume| !scope.volumes.contains(volume))?;
    for (name, _) in
        list_volume_folders(&newest)?.iter().filter(|(_, volume)| !scope.volumes.contains(volume))
    {
        copy_folder(&newest.open_folder(name)?, target, name.as_ref())?;
    }
    Ok(())
}

pub(crate) fn open_generation(
    node: &dyn BackupNode,
    (slot, owner): (&SlotId, InstanceOwner),
    dir: &str,
    home: &DataHome,
) -> anyhow::Result<OpenFolder> {
    let gone = || match explain_missing_data(node.layout(), slot, dir) {
        Some(why) => anyhow!("{why}"),
        None => anyhow!("the newest data of {slot} are not on {}", node.name()),
    };
    let found = list_slot_folders(node.layout(), slot, dir);
    let reports = Vec::from_iter(found.iter().map(|folder| folder.report.clone()));
    let folder = &found[find_generation(&reports, home.marked_generation()).ok_or_else(gone)?];
    require_whole_copy(&folder.holder)?;
    let holder = InstanceFolder::open_if_exists(&folder.holder, owner)?.ok_or_else(gone)?;
    holder.open_state(&folder.dir)?.ok_or_else(gone)
}
