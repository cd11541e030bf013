//! Gets the stack of a clone its first data: a copy of the running original (`present`), or one of its backups (`backup`).
//!
//! # Safety
//!
//! As for any restore, the state folder gets its name in the work folder only once it is whole and synced, and is handed to
//! the node only once the database of the same moment is live. A clone never starts empty in place of that.
//!
//! The work folder is named after the pending generation, so the search for leftovers removes it once that is confirmed or
//! withdrawn, also after a crash. A clone that has failed keeps its generation, and its folder is removed here.

mod backup;
mod present;
mod setbacks;
mod task;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_host::data_folder::list_slot_folders;
use quorate_model::effect::PrepareData;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::project_clone::{CloneData, ClonePurpose};
use quorate_state::command::CloneAction;
use quorate_state::{CloneStage, State};

use self::setbacks::{Setback, SetbackCounter};
use self::task::CloneTask;
use crate::BackupNode;
use crate::database_versions::restoring::make_version_live;
use crate::restic_run::ResticCaller;
use crate::restoring::describe_refusal;
use crate::work_folder::{STATE, name_for_restoring, open_work_root, work_root};

const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// True if this is the slot of a clone's stack, and has yet to get the data of its original.
pub fn lacks_clone_data(state: &State, slot: &SlotId) -> bool {
    state.find_clone_of(&slot.service).is_some_and(|(_, clone)| clone.order.data != CloneData::Nothing)
        && state.find_stack_spec(&slot.service).is_some()
        && state.data_home(slot).is_none()
}

/// Takes the place of [`crate::fetch_backup`] for such a slot. Blocks until the clone has its data, or the cluster has heard
/// why it cannot get them.
pub fn fetch_clone_data(node: &dyn BackupNode, order: &PrepareData) -> anyhow::Result<Option<PathBuf>> {
    let PrepareData { slot, generation, .. } = order;
    let state = node.state();
    let (name, clone) = state.find_clone_of(&slot.service).context("the clone is gone")?;
    let entry = name_for_restoring(slot, *generation);
    let remove_work = || anyhow::Ok(open_work_root(node.layout())?.remove_all(&entry)?);
    if let Some(failure) = &clone.failure {
        remove_work()?;
        bail!("{failure}");
    }
    let is_wanted = || {
        let state = node.state();
        let pending = state.data.get(slot).and_then(|data| data.pending.as_ref());
        !node.is_stopping()
            && pending.is_some_and(|pending| pending.generation == *generation)
            && state.find_clone_of(&slot.service).is_some_and(|(_, it)| it.stage == CloneStage::Open)
    };
    let id = InstanceId { slot: slot.clone(), token: *generation };
    let report_delay = |why| node.explain_wait(&id, why);
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let task = CloneTask { node, order, folder: work_root(node.layout()).join(&entry), caller };
    let mut setbacks = SetbackCounter::default();
    loop {
        ensure!(is_wanted(), "it is no longer wanted");
        let error = match attempt(&task, clone.order.purpose) {
            Err(error) if is_wanted() => error,
            outcome => return outcome,
        };
        let because = describe_refusal(&error);
        let Some(next) = setbacks.plan_retry(Setback::of_error(&error), Instant::now()) else {
            tracing::warn!(%name, "the clone cannot get its data: {because}");
            let _else_removed_by_the_next_preparation = remove_work();
            node.steer_clone(name, CloneAction::Fail { since: clone.since, because: because.clone() });
            return Err(anyhow!(because));
        };
        report_delay(Some(because));
        while Instant::now() < next && is_wanted() {
            std::thread::sleep(LOOK_INTERVAL);
        }
    }
}

/// Is safe to repeat, and continues with a state folder that is whole.
fn attempt(task: &CloneTask<'_>, purpose: ClonePurpose) -> anyhow::Result<Option<PathBuf>> {
    let CloneTask { node, order, .. } = *task;
    let folders = list_slot_folders(node.layout(), &order.slot, &order.dir);
    if folders.iter().any(|it| !it.report.is_aside && it.report.mark.generation == order.generation) {
        make_version_live(node, order, None)?;
        return Ok(None);
    }
    open_work_root(node.layout())?;
    let state = node.state();
    let loaded = match state.find_cloned_backup(&order.slot) {
        Some(id) => backup::restore_backup(task, id, purpose)?,
        None => {
            let original = state.find_copied_original(&order.slot, order.generation);
            present::copy_original(task, &original.context("other data were chosen for it")?)?
        }
    };
    make_version_live(node, order, loaded)?;
    Ok(Some(task.folder.join(STATE)))
}
