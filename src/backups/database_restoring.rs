//! Gets the backup of a database for one member: while the database still runs for a requested restore, and otherwise before
//! that member starts. A download is named after its backup only once it is verified and synced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::slot_dir_name;
use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, BackupNews, DataBackup, WantedBackup};
use quorate_model::database::{FirstData, RESTORED_FOLDER};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{InstanceId, NodeId, SlotId, Token};
use quorate_model::room::DiskAmount;
use quorate_model::text::clean_line;
use quorate_state::command::DataChange;
use quorate_state::{RestoreRequest, RestoreStage, State};
use rustix::fs::{fsync, syncfs};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::BackupNode;
use crate::catalog::CatalogEntry;
use crate::choosing::{choose_backups, choose_requested};
use crate::database_download::download_database;
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::restoring::read_catalog;
use crate::work_folder::{open_work_root, work_root};

const MAX_REFUSAL_CHARS: usize = 600;

fn name_downloads(member: &SlotId) -> String {
    format!("{}@seed", slot_dir_name(member))
}

fn locate_download(node: &dyn BackupNode, member: &SlotId, id: BackupId) -> PathBuf {
    work_root(node.layout()).join(name_downloads(member)).join(id.to_string())
}

/// The entries of the work folder that a database may still need.
pub(crate) fn list_needed_downloads(state: &State) -> Vec<String> {
    let members = state.data.iter().filter(|(slot, _)| state.is_database(&slot.service));
    let needing =
        members.filter(|(slot, data)| data.pending.is_some() || state.is_database_restoring(&slot.service));
    needing.map(|(slot, _)| name_downloads(slot)).collect()
}

/// The downloads for requested restores. One whose answer gets lost is answered again, because its request stays open.
#[derive(Default)]
pub(crate) struct SeedDownloads(BTreeMap<SlotId, JoinHandle<()>>);

impl SeedDownloads {
    pub(crate) fn start_due(&mut self, node: &Arc<dyn BackupNode>) {
        self.0.retain(|_, download| !download.is_finished());
        let state = node.state();
        for first in state.restore_requests.keys() {
            if let Some(request) = state.find_open_restore(first).cloned()
                && let Some((seed, home)) = state.find_next_seed(&first.service)
                && home == node.name()
                && node.is_current(&state)
                && !self.0.contains_key(seed)
            {
                let (node, member) = (node.clone(), seed.clone());
                self.0
                    .insert(seed.clone(), spawn_blocking(move || answer_request(&*node, &member, &request)));
            }
        }
    }
}

fn answer_request(node: &dyn BackupNode, seed: &SlotId, request: &RestoreRequest) {
    let first = seed.service.first_slot();
    let is_wanted = || {
        let state = node.state();
        !node.is_stopping()
            && state.find_open_restore(&first) == Some(request)
            && state.find_next_seed(&seed.service) == Some((seed, node.name()))
    };
    let found: Result<BackupId, String> = download_requested(node, seed, request, &is_wanted)
        .map_err(|error| clean_line(&format!("{error:#}")).chars().take(MAX_REFUSAL_CHARS).collect());
    if is_wanted() {
        // A success names the member that has the download, and a refusal belongs to the request.
        let slot = if found.is_ok() { seed } else { &first };
        node.record_change(slot, DataChange::AnswerRestore { request: request.token, found });
    }
}

fn download_requested(
    node: &dyn BackupNode,
    seed: &SlotId,
    request: &RestoreRequest,
    is_wanted: &dyn Fn() -> bool,
) -> anyhow::Result<BackupId> {
    let state = node.state();
    let round = state.name_database_round(&seed.service).context("it is no longer a database")?;
    let first = &round.slot;
    let policy = state.backup_policy(first).context("the database no longer has backups")?;
    let report = |stage, delay| {
        node.record_change(first, DataChange::ReportRestore { request: request.token, stage, delay });
    };
    let stage = std::cell::Cell::new(RestoreStage::Checking);
    let report_delay = |why| report(stage.get(), why);
    let restic = Restic::open(
        node,
        &state,
        (first, &policy),
        ResticCaller { is_wanted, report_delay: &report_delay },
    )?;
    let catalog = read_catalog(node, &state, &round, &restic)?;
    let chosen = choose_requested(&state, first, request, &restic, catalog)?;
    let entry = &chosen.first().context("the repository has no complete backup")?.entry;
    check_seed_room(node, &node.state(), seed, entry.backup.bytes, |folder, size| {
        node.book_room(folder, size).map(drop)
    })?;
    stage.set(RestoreStage::Downloading { bytes: entry.backup.bytes });
    report(stage.get(), None);
    download(node, &restic, entry, seed, request.token)?;
    check_replica_room(node, &node.state(), seed, entry.backup.bytes)?;
    Ok(entry.backup.id)
}

fn check_replica_room(node: &dyn BackupNode, state: &State, seed: &SlotId, bytes: u64) -> anyhow::Result<()> {
    let find_room = |other: &NodeId| node.database_tools()?.find_room_on(other);
    state.check_room_of_replicas(seed, bytes, find_room).map_err(anyhow::Error::msg)
}

/// Refuses a backup for which any member lacks the room. `check` judges that of this node.
pub(crate) fn check_seed_room(
    node: &dyn BackupNode,
    state: &State,
    seed: &SlotId,
    bytes: u64,
    check: impl FnOnce(&Path, DiskAmount) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    check_replica_room(node, state, seed, bytes)?;
    // An earlier download is either the wanted one, or is removed first.
    if work_root(node.layout()).join(name_downloads(seed)).try_exists()? {
        return Ok(());
    }
    check(&work_root(node.layout()), DiskAmount { bytes, inodes: 0 }).with_context(|| {
        format!("the backup does not fit beside the data of {seed}, so free space on {}", node.name())
    })
}

/// Returns the state folder for this preparation, or `None` if the database may start empty. `wait` says what fails if it
/// cannot be fetched.
pub(crate) fn fetch_database(
    node: &dyn BackupNode,
    order: &PrepareData,
    wait: &str,
) -> anyhow::Result<Option<PathBuf>> {
    let state = node.state();
    let member = InstanceId { slot: order.slot.clone(), token: order.generation };
    let reporter = InstanceId { slot: order.slot.service.first_slot(), token: order.generation };
    let first = &reporter.slot;
    let policy = state.backup_policy(first).context("the database no longer has backups")?;
    let wanted = if let DataSource::Backup(wanted) = order.source { Some(wanted) } else { None };
    let announce = |backup: &DataBackup| -> anyhow::Result<()> {
        if state.find_restored_backup(first, order.generation) != Some(backup) {
            node.explain_wait(&member, None);
            let news = BackupNews::Restoring(backup.clone());
            ensure!(
                node.record_news(&reporter, &policy.repository_of(first), news),
                "the cluster does not answer"
            );
        }
        Ok(())
    };
    let mut known = state.find_backups(first).into_iter().flat_map(|record| &record.backups);
    if let Some(backup) = known.find(|backup| wanted == Some(WantedBackup::Id(backup.id))) {
        let complete = locate_download(node, &order.slot, backup.id);
        if complete.try_exists()? {
            return announce(backup).map(|()| Some(complete));
        }
    }

    let is_wanted =
        || !node.is_stopping() && node.state().find_backup_need(&order.slot, order.generation).is_some();
    let report_delay =
        |why: Option<String>| node.explain_wait(&member, why.map(|why| format!("{wait}: {why}")));
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, &state, (first, &policy), caller)?;
    let catalog = read_catalog(node, &state, &reporter, &restic)?;
    let chosen = choose_backups(&state, first, wanted, &restic, catalog)?;
    let Some(entry) = chosen.first().map(|backup| &backup.entry) else {
        state.check_empty_first_start(first).map_err(anyhow::Error::msg)?;
        return Ok(None);
    };
    if wanted.is_none() {
        check_only_source(&state, first)?;
    }
    announce(&entry.backup)?;
    download(node, &restic, entry, &order.slot, order.generation).map(Some)
}

/// Only the operator knows whether a backup is newer than the first data that the file names. In a rebuilt cluster, those
/// data were used long ago.
fn check_only_source(state: &State, first: &SlotId) -> anyhow::Result<()> {
    let name = &first.service;
    let database = state.services.get(name).and_then(|service| service.spec.database.as_ref());
    ensure!(
        state.has_lost_data(name) || database.is_none_or(|spec| matches!(spec.first_data, FirstData::New(_))),
        "it has backups, and also database.adopt or database.restore. To start on the newest backup, run `quorate state \
         {name} --restore latest`; to use that key, run `quorate state {first} --empty`"
    );
    Ok(())
}

/// Returns a state folder with the verified backup. `attempt` keeps the draft apart from that of a withdrawn download.
fn download(
    node: &dyn BackupNode,
    restic: &Restic<'_>,
    entry: &CatalogEntry,
    member: &SlotId,
    attempt: Token,
) -> anyhow::Result<PathBuf> {
    let complete = locate_download(node, member, entry.backup.id);
    if complete.try_exists()? {
        return Ok(complete);
    }
    let kind = node.state().find_database_kind(&member.service).context("it is no longer a database")?;
    let tools = node.database_tools().context("this node runs no databases")?;
    let account = node.find_account(member)?;
    let root = open_work_root(node.layout())?;
    make_folder(&work_root(node.layout()).join(name_downloads(member)), OWNER_ONLY)?;
    let parent = root.open_folder(name_downloads(member))?;
    parent.read_names()?.iter().try_for_each(|earlier| parent.remove_all(earlier))?;
    let draft_name = format!("draft-{attempt}");
    let draft = parent.create_folder(&draft_name, OWNER_ONLY)?;
    let folder = draft.create_folder(RESTORED_FOLDER, OWNER_ONLY)?;
    let verified = download_database(node, restic, (entry, kind), (&folder, &account)).and_then(|()| {
        // From here on the account can change the folder, so the node opens nothing in it any more.
        folder.set_owner(account.uid, account.gid)?;
        tools.verify_download(member, kind, &folder, restic.caller.is_wanted)
    });
    if verified.is_err() {
        let _else_removed_by_the_next_attempt = parent.remove_all(&draft_name);
    }
    verified?;
    draft.set_owner(account.uid, account.gid)?;
    syncfs(&draft)?;
    parent.rename(&draft_name, &parent, entry.backup.id.to_string())?;
    fsync(&parent)?;
    Ok(complete)
}
