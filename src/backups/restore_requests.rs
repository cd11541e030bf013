//! Finds, downloads and verifies the backup that an operator wants, while the instance still runs. A wrong password, a
//! storage that is down or a lack of room then costs no downtime.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::layout::slot_dir_name;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_state::command::DataChange;
use quorate_state::{RestoreRequest, RestoreStage};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::BackupNode;
use crate::choosing::{check_volumes, choose_requested};
use crate::database_versions::restoring::ChosenDump;
use crate::downloading::DownloadPlan;
use crate::early_download::{
    DownloadReceipt, discard_download, download_dir, downloads_root, make_downloads_root, read_receipt,
    write_receipt,
};
use crate::last_backup::await_fresh_backup;
use crate::own_folders_staging::{
    download_own_folders, list_folder_needs, plan_own_folders, read_own_folders, tidy_own_folders,
};
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::restore_room::{reserve_download, settle_shortage};
use crate::restoring::{describe_refusal, read_catalog};

/// A project's own folders count as being checked for this long, so that a command which does not wait for the download
/// still hears of a lack of room.
const FOLDER_CHECK_TIME: Duration = Duration::from_secs(10);

/// The work in progress. An answer that gets lost is repeated, because its request stays open.
#[derive(Default)]
pub(crate) struct RestoreChecks {
    answers: BTreeMap<SlotId, JoinHandle<()>>,
    /// No download begins while this runs, so that it never removes a new one.
    tidying: Option<JoinHandle<()>>,
}

impl RestoreChecks {
    pub(crate) fn start_due(&mut self, node: &Arc<dyn BackupNode>) {
        self.answers.retain(|_, check| !check.is_finished());
        let state = node.state();
        // Just after a restart, State may not know yet that a download is wanted.
        if !node.is_current(&state) || self.tidying.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        for slot in state.restore_requests.keys() {
            if let Some(request) = state.find_open_restore(slot).cloned()
                && !state.is_database(&slot.service)
                && let Some(home) = state.data_home(slot).filter(|home| home.node == *node.name())
                && !self.answers.contains_key(slot)
            {
                let id = InstanceId { slot: slot.clone(), token: home.generation };
                let node = node.clone();
                self.answers
                    .insert(slot.clone(), spawn_blocking(move || answer_request(&*node, &id, &request)));
            }
        }
        let (node, busy) = (node.clone(), self.answers.keys().map(slot_dir_name).collect());
        self.tidying = Some(spawn_blocking(move || discard_unwanted(&*node, busy)));
    }
}

fn discard_unwanted(node: &dyn BackupNode, mut wanted: BTreeSet<String>) {
    tidy_own_folders(node);
    let names = OpenFolder::open(&downloads_root(node.layout()))
        .and_then(|root| root.read_names())
        .unwrap_or_default();
    if names.is_empty() {
        return;
    }
    let state = node.state();
    wanted
        .extend(state.data.keys().filter(|slot| state.find_chosen_backup(slot).is_some()).map(slot_dir_name));
    for name in names.iter().filter_map(|name| name.to_str()).filter(|name| !wanted.contains(*name)) {
        if let Err(error) = discard_download(node.layout(), name) {
            tracing::debug!("cannot remove the download {name}: {error:#}");
        }
    }
}

/// If the data move meanwhile, their new node takes the request over.
fn is_open_here(node: &dyn BackupNode, slot: &SlotId, request: &RestoreRequest) -> bool {
    let state = node.state();
    !node.is_stopping()
        && state.find_open_restore(slot) == Some(request)
        && state.data_home(slot).is_some_and(|home| home.node == *node.name())
}

fn answer_request(node: &dyn BackupNode, id: &InstanceId, request: &RestoreRequest) {
    let found = match read_receipt(node.layout(), &id.slot).filter(|receipt| receipt.request == request.token)
    {
        Some(receipt) => Ok(receipt.backup.id),
        None => prepare_backup(node, id, request).map_err(|error| describe_refusal(&error)),
    };
    if is_open_here(node, &id.slot, request) {
        node.record_change(&id.slot, DataChange::AnswerRestore { request: request.token, found });
    }
}

fn prepare_backup(
    node: &dyn BackupNode,
    id: &InstanceId,
    request: &RestoreRequest,
) -> anyhow::Result<BackupId> {
    let slot = &id.slot;
    let state = node.state();
    let policy = state.backup_policy(slot).context("the service no longer has state.backup")?;
    // After an interruption, the latest backup may be the one that this very request has made.
    let is_resumed = state
        .find_restore_progress(slot)
        .is_some_and(|restore| restore.may_erase && restore.stage != RestoreStage::Checking);
    ensure!(
        !is_resumed || request.wanted != WantedBackup::Latest,
        "it was interrupted; ask again with the id of the backup"
    );
    make_downloads_root(node.layout())?;
    discard_download(node.layout(), &slot_dir_name(slot))?;
    let stage = Cell::new(RestoreStage::Checking);
    let report = |delay: Option<String>| {
        let change = DataChange::ReportRestore { request: request.token, stage: stage.get(), delay };
        // A cluster whose upgrade is not finished records no stages.
        state.find_restore_progress(slot).is_none() || node.record_change(slot, change)
    };
    let enter = |next: RestoreStage| -> anyhow::Result<()> {
        stage.set(next);
        ensure!(report(None), "the cluster has not recorded its progress; ask again");
        Ok(())
    };
    let staging_since = Cell::new(None::<Instant>);
    let is_wanted = || {
        if staging_since.get().is_some_and(|since| since.elapsed() > FOLDER_CHECK_TIME) {
            staging_since.set(None);
            let _only_for_display = enter(RestoreStage::Downloading { bytes: 0 });
        }
        is_open_here(node, slot, request)
    };
    let report_delay = |why: Option<String>| {
        report(why);
    };
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, &state, (slot, &policy), caller)?;
    let catalog = read_catalog(node, &state, id, &restic)?;
    let chosen = choose_requested(&state, slot, request, &restic, catalog)?;
    check_volumes(&state, slot, true, &chosen)?;
    let backup = &chosen.first().context("the repository has no complete backup")?.entry.backup;
    let scope = state.find_restore_scope(slot).cloned().unwrap_or_default();
    let plan = DownloadPlan::measure(slot, &chosen, &scope.volumes)?;
    plan_own_folders(node, &state, slot, true, &chosen)?;
    let dump = ChosenDump::find(&state, slot, true, &chosen)?;
    dump.iter().try_for_each(|dump| dump.check_for_request(node, slot))?;
    let load_database = || dump.iter().try_for_each(|dump| dump.load_for_request(node, slot, request.token));
    let download = (&scope.volumes, plan.size());
    let mut room =
        reserve_download(node, &state, slot, download, |folder, size| node.book_room(folder, size));
    if room.is_ok() {
        staging_since.set(Some(Instant::now()));
        room = download_own_folders(node, &state, slot, &chosen).and(room);
        staging_since.set(None);
    }
    if let Some(_room) =
        settle_shortage(node, &state, slot, download, room, || list_folder_needs(node, &state, slot))?
    {
        enter(RestoreStage::Downloading { bytes: plan.size().bytes })?;
        plan.download(&state, slot, &download_dir(node.layout(), slot))?;
        load_database()?;
        let repository = restic.repository.clone();
        let receipt = DownloadReceipt {
            request: request.token,
            repository,
            backup: backup.clone(),
            scope: scope.clone(),
        };
        write_receipt(node.layout(), slot, &receipt)?;
        return Ok(backup.id);
    }

    enter(RestoreStage::Reading)?;
    plan.read_through()
        .and_then(|()| read_own_folders(&state, slot, &chosen))
        .context("the backup cannot be read")?;
    load_database()?;
    enter(RestoreStage::BackingUp)?;
    await_fresh_backup(node, slot, &restic)?;
    enter(RestoreStage::ReadyToErase)?;
    Ok(backup.id)
}
