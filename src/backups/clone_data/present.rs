//! Copies the running original for its clone, without a repository. Files and database are captured as for a backup, so
//! they show one moment. The files are written once, and are then only renamed.

use std::cell::Cell;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_copies::stored_files::TreeScan;
use quorate_copies::tree_choice::LiveTree;
use quorate_host::beneath::OpenFolder;
use quorate_model::data_backup::BackupId;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::own_folders::lies_in;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::DatabaseOrder;
use quorate_state::State;

use super::task::{CloneTask, move_folders_into_volumes};
use crate::database_versions::restoring::ChosenDump;
use crate::database_versions::server::{PassingFault, StackServer};
use crate::downloading::{DRAFT, build_folder, has_room_left};
use crate::node::FreezeWitness;
use crate::project_database::dumping::{DatabaseDumping, DumpTarget, OnWaiter};
use crate::project_database::stored_dumps::DatabaseDump;
use crate::staging::StagedBackup;
use crate::tree_copying::{TreeCopying, choose_folder_tree, choose_state_tree};

const DUMP: &str = "database.dump";
/// Describes the dump, or says that there is none.
const DUMP_RECORD: &str = "database.json";
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Puts the state folder into the work folder, and returns the version of the database that belongs to it.
pub(super) fn copy_original(
    task: &CloneTask<'_>,
    original: &SlotId,
) -> anyhow::Result<Option<DatabaseVersion>> {
    if !task.has_whole_files()? {
        capture(task, original)
            .with_context(|| format!("{} cannot be copied", original.service.stack_name()))?;
    }
    let draft = task.folder.join(DRAFT);
    let record = std::fs::read(draft.join(DUMP_RECORD)).context("the record of the dump is gone")?;
    let Some(dump) = serde_json::from_slice::<Option<DatabaseDump>>(&record)? else { return Ok(None) };
    // Each generation has one dump, so its load is never taken for that of other files.
    let id = BackupId(task.order.generation.revision.0 as u32);
    task.load(&ChosenDump::of_file(&draft.join(DUMP), id, &dump, task.caller)).map(Some)
}

fn capture(task: &CloneTask<'_>, original: &SlotId) -> anyhow::Result<()> {
    let node = task.node;
    let state = node.state();
    let id = find_source(task, &state, original)?;
    let has_dump = [original, &task.order.slot].iter().all(|slot| state.find_stack_database(slot).is_some());
    let database_bytes = if has_dump { measure_database(task, &state, original)? } else { 0 };
    let trees = list_trees(task, &state, &id)?;
    // The dump lies on the disk until the clone's server has all of it.
    let room =
        task.admit(TreeScan::of_trees(&trees)?.measure_copy(None), database_bytes.saturating_mul(2))?;
    (task.caller.report_delay)(None);
    let path = task.folder.join(DRAFT);
    let checked_at = Cell::new(Instant::now());
    let check = || {
        if checked_at.get().elapsed() >= CHECK_INTERVAL {
            checked_at.set(Instant::now());
            ensure!((task.caller.is_wanted)(), "it is no longer wanted");
            ensure!(has_room_left(&path), "no room: the copy was stopped before it filled the disk");
        }
        Ok(())
    };
    build_folder(&task.folder, |draft: &OpenFolder| {
        let copy_files = |witness: Option<&dyn FreezeWitness>| {
            let copying =
                TreeCopying { node, id: &id, copy: draft, path: &path, witness, is_background: true };
            let (bytes, moment) = copying.copy_trees(&trees, Some(&room), &check)?;
            Ok(StagedBackup { bytes, moment, parent: None })
        };
        let dump = if has_dump {
            let file = draft.create_file(DUMP)?;
            // Unlike a backup, a clone is never worth a delay for the original.
            let (target, on_waiter) = (DumpTarget::File(&file, &check), OnWaiter::GiveWay);
            let (_, dump) =
                DatabaseDumping { node, slot: original, target, on_waiter }.dump_beside(copy_files)?;
            Some(dump.context("it no longer has a database")?)
        } else {
            copy_files(None)?;
            None
        };
        draft.create_file(DUMP_RECORD)?.write_all(&serde_json::to_vec(&dump)?)?;
        move_folders_into_volumes(draft)
    })
}

/// The generation of the original's newest data.
fn find_source(task: &CloneTask<'_>, state: &State, original: &SlotId) -> anyhow::Result<InstanceId> {
    let home = state.data_home(original).context("it has no data")?;
    ensure!(home.node == *task.node.name(), "its data have moved to {}", home.node);
    ensure!(
        state.find_copy_source(original, home.generation).is_some(),
        PassingFault("it is starting, or its data are being replaced".to_owned())
    );
    Ok(InstanceId { slot: original.clone(), token: home.generation })
}

/// Also waits until the database may be dumped, so that the files are not copied in vain.
fn measure_database(task: &CloneTask<'_>, state: &State, original: &SlotId) -> anyhow::Result<u64> {
    if let Some(project) = state.find_release_before_dump(original) {
        return Err(PassingFault(format!("a release of {project} is running")).into());
    }
    let facts = StackServer::find(task.node, original)?.order(DatabaseOrder::Inspect)?;
    Ok(facts.live.context("its server does not have its database")?.bytes)
}

/// The clone gets what a backup would have, even if the original has no backups.
fn list_trees<'a>(
    task: &CloneTask<'a>,
    state: &State,
    id: &'a InstanceId,
) -> anyhow::Result<Vec<LiveTree<'a>>> {
    let policy = state.backup_policy(&id.slot);
    let mut trees =
        vec![choose_state_tree(task.node, id, policy.as_ref().map_or(&[], |policy| &policy.exclude))];
    let spec = &state.services.get(&id.slot.service).context("it was deleted")?.spec;
    // The node reads these paths as root, whatever its rules for operators allow.
    let Some(stack) = spec.stack.as_ref().filter(|_| !spec.origin.restricted) else { return Ok(trees) };
    for folder in &stack.folders {
        let has_repository = policy.as_ref().is_some_and(|policy| lies_in(&policy.repository, &folder.path));
        if task.takes_folder(state, &folder.name) && !stack.excludes_path(&folder.path) && !has_repository {
            let path = &folder.path;
            ensure!(
                !task.folder.starts_with(Path::new(path)),
                "{path} has the node's own data; add it to backup.exclude"
            );
            trees.extend(choose_folder_tree(state, &id.slot, folder)?);
        }
    }
    Ok(trees)
}
