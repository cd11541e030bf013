//! Makes the backups that are due for the data on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::cluster_time::cluster_now;
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::data::UNMARKED;
use quorate_model::data_backup::{BackupNews, DataBackup};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::moment::MAX_CLOCK_ERROR;
use quorate_model::spec::DataBackupPolicy;
use quorate_model::text::clean_line;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::State;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout_at;

use crate::BackupNode;
use crate::catalog::{BackupCatalog, CatalogEntry, FolderSize, name_end_tag};
use crate::damage::{DamagedRepository, is_marked_damaged};
use crate::database_restoring::{SeedDownloads, list_needed_downloads};
use crate::database_saving::{find_own_primary, save_database};
use crate::database_versions::surveys::DatabaseSurveys;
use crate::drafts::remove_unused_records;
use crate::moments::{MomentSurvey, record_list};
use crate::new_certificates::back_up_new_certificates;
use crate::project_database::dumping::{DatabaseDumping, DumpInterruption, DumpTarget, OnWaiter};
use crate::pruning::{Pruning, advise_on_room};
use crate::restic::{Restic, SavedSnapshot};
use crate::restic_run::{ResticCaller, UnwatchedRestic};
use crate::restore_requests::RestoreChecks;
use crate::staging::{BackupStaging, StagedBackup};
use crate::step_tags::build_step_tag;
use crate::verifying::{FailedCheck, start_early_check, verify_repository};
use crate::work_folder::{
    CACHE, count_entries, name_for_restoring, name_for_saving, open_work_root, work_root,
};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A request is dated at the next whole second. The repository is read in the meantime.
const REQUEST_LEAD: Millis = Millis(1_000);
/// Each backup in progress takes room for the files that have changed.
const MAX_RUNNING: usize = 3;
/// A backup waits so long for an instance to become healthy, because a new one has yet to create its files.
const START_PATIENCE: Millis = Millis(30_000);
/// The delay after a failure. It doubles with each further one, since each attempt may freeze the instance.
const FIRST_RETRY: Millis = Millis(1_000);
const LAST_RETRY: Millis = Millis(5 * 60_000);
/// A check downloads data, which may cost money.
const LAST_CHECK_RETRY: Millis = Millis(60 * 60_000);
/// An attempt may fail just because the instance is starting or stopping, so the first failure is not reported.
const REPORTED_FAILURES: u32 = 2;
/// A dump gives way to other sessions so many times in a row. Otherwise, an application that often locks a table would
/// never get a backup.
const MAX_INTERRUPTIONS: u32 = 3;
/// The delay after the first of those times. It doubles, so that a series of migrations can end.
const FIRST_INTERRUPTION_DELAY: Millis = Millis(2_000);
pub(crate) const MAX_FAILURE_CHARS: usize = 600;

/// The attempts at a backup that is due.
struct BackupAttempts {
    due_since: BootMs,
    is_running: bool,
    failures: u32,
    /// How often another session has interrupted the dump of the project's database.
    interruptions: u32,
    retry_at: BootMs,
    /// The policy, the version of the secret and the request. An operator who changes one has probably mended the cause.
    tried_with: (DataBackupPolicy, Option<u64>, Option<WallMs>),
}

/// The catalog with a new backup, and the check of the repository if that has begun.
type UncheckedBackup = (BackupCatalog, Option<UnwatchedRestic>);

/// Adds a snapshot to the repository that has this catalog.
type SaveSnapshot<'a> = &'a dyn Fn(&Restic<'_>, &BackupCatalog) -> anyhow::Result<UncheckedBackup>;

/// The repository was full, and old backups have been removed since.
#[derive(Debug, thiserror::Error)]
#[error("the storage of the repository was full, so old backups were removed")]
struct RoomWasMade;

type AttemptTable = Mutex<BTreeMap<SlotId, BackupAttempts>>;

/// Runs until the node ends. `changes` announces each change of State.
pub async fn tend_backups(node: Arc<dyn BackupNode>, mut changes: watch::Receiver<u64>) {
    let attempts = Arc::new(AttemptTable::default());
    let mut checks = RestoreChecks::default();
    let mut surveys = DatabaseSurveys::default();
    let mut seeds = SeedDownloads::default();
    let mut moments = MomentSurvey::default();
    let mut beside = JoinSet::new();
    beside.spawn(back_up_new_certificates(node.clone()));
    while !node.is_stopping() {
        seeds.start_due(&node);
        checks.start_due(&node);
        surveys.start_due(&node);
        moments.start_due(&node);
        let requests = node.state().backup_requests.len();
        let (own_node, own_attempts) = (node.clone(), attempts.clone());
        let look = spawn_blocking(move || {
            remove_leftovers(&*own_node, &own_attempts);
            start_due_backups(&own_node, &own_attempts);
            report_damage(&*own_node);
        });
        let _repeated_after_a_panic = look.await;
        let new_request = async {
            while node.state().backup_requests.len() <= requests {
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let _either_is_a_reason_to_look = timeout_at(next_tick(LOOK_INTERVAL), new_request).await;
    }
}

/// True if the newest data are on this node, and nothing is about to replace them.
pub(crate) fn is_source(node: &dyn BackupNode, state: &State, id: &InstanceId) -> bool {
    if state.is_database(&id.slot.service) {
        return find_own_primary(node, state, id).is_some();
    }
    state.find_copy_source(&id.slot, id.token).is_some_and(|home| home.node == *node.name())
        && state.data.get(&id.slot).is_some_and(|data| data.choice.is_none())
        && state.find_open_restore(&id.slot).is_none()
}

/// Raises the alert for damage that a restore has met, since the next backup may be far off.
fn report_damage(node: &dyn BackupNode) {
    let state = node.state();
    let cache = work_root(node.layout()).join(CACHE);
    for (slot, data) in state.data.iter() {
        let own = data.home.as_ref().map(|home| InstanceId { slot: slot.clone(), token: home.generation });
        // A requested backup may follow a repair, and reports for itself.
        if state.find_backups(slot).is_some_and(|record| record.failure.is_none())
            && !state.backup_requests.contains_key(slot)
            && let Some(id) = state.name_database_round(&slot.service).or(own)
            && is_source(node, &state, &id)
            && let Some(policy) = state.backup_policy(slot).filter(|policy| !policy.read_only)
            && is_marked_damaged(&cache, &policy.repository_of(slot))
            && node.is_current(&state)
        {
            report_failure(node, &id, &policy, &DamagedRepository.to_string());
        }
    }
}

/// A backup that was made under a wrong clock must not put the next one off.
fn is_misdated(backup: &DataBackup, now: WallMs) -> bool {
    backup.other_cluster.is_none() && backup.at > now + MAX_CLOCK_ERROR
}

fn list_due<'a>(
    node: &dyn BackupNode,
    state: &'a State,
) -> BTreeMap<&'a SlotId, (InstanceId, DataBackupPolicy)> {
    let now = cluster_now();
    let due = state.data.iter().filter_map(|(slot, data)| {
        // Data that were copied in may be older than the backups, so they get none before the first start.
        let home = data.home.as_ref().filter(|home| home.node == *node.name() && home.generation != UNMARKED);
        let own = home.map(|home| InstanceId { slot: slot.clone(), token: home.generation });
        let id = state.name_database_round(&slot.service).or(own)?;
        let policy = state.backup_policy(slot)?;
        let newest = state.find_backups(slot).and_then(|record| record.backups.first());
        let horizon = state.backup_requests.get(slot).map_or(now, |_| now + REQUEST_LEAD);
        let is_due =
            state.find_backup_time(slot)? <= horizon || newest.is_some_and(|it| is_misdated(it, now));
        let is_awaited = state.awaits_backup_for_restore(slot);
        (is_due && (is_awaited || is_source(node, state, &id))).then(|| (slot, (id, policy.into_owned())))
    });
    due.collect()
}

fn start_due_backups(node: &Arc<dyn BackupNode>, table: &Arc<AttemptTable>) {
    let state = node.state();
    if !node.is_current(&state) {
        return;
    }
    let due = list_due(&**node, &state);
    let now = boot_now();
    let mut all = lock(table);
    all.retain(|slot, attempts| attempts.is_running || due.contains_key(slot));
    let mut running = all.values().filter(|attempts| attempts.is_running).count();
    // The longest wait goes first, or a few frequent backups could keep all others waiting.
    let mut due: Vec<_> = due.into_iter().collect();
    due.sort_by_key(|(slot, _)| all.get(*slot).map_or(now, |attempts| attempts.retry_at));
    for (slot, (id, policy)) in due {
        let tried_with = (
            policy.clone(),
            state.configs.find_version(&policy.secret, 0).map(|(version, _)| version),
            state.backup_requests.get(slot).copied(),
        );
        let attempts = all.entry(slot.clone()).or_insert_with(|| BackupAttempts {
            due_since: now,
            is_running: false,
            failures: 0,
            interruptions: 0,
            retry_at: now,
            tried_with: tried_with.clone(),
        });
        let is_starting = now < attempts.due_since + START_PATIENCE && is_starting(&**node, &state, &id);
        let may_try = attempts.retry_at <= now || attempts.tried_with != tried_with;
        let has_to_wait = is_starting || state.is_dump_held_back(slot);
        if attempts.is_running || has_to_wait || !may_try || running >= MAX_RUNNING {
            continue;
        }
        running += 1;
        attempts.is_running = true;
        attempts.tried_with = tried_with;
        let (node, table) = (node.clone(), table.clone());
        spawn_blocking(move || attempt_backup(&*node, &table, &id, &policy));
    }
}

/// True if the instance may have yet to create its files, or the project's database is being set up.
fn is_starting(node: &dyn BackupNode, state: &State, id: &InstanceId) -> bool {
    let slot = &id.slot;
    let database =
        state.find_dumped_database(slot).and_then(|(project, _)| state.project_databases.get(project));
    // The services that a release adds cannot become healthy before its backup.
    let is_for_release = state.find_slot_project(slot).is_some_and(|it| state.awaits_release_backup(it));
    let is_ready = is_for_release
        || state.has_generation_ended(slot, id.token)
        || state.is_database(&slot.service)
        || node.is_healthy(slot);
    !is_ready || database.is_some_and(|record| !record.is_usable())
}

fn attempt_backup(node: &dyn BackupNode, table: &AttemptTable, id: &InstanceId, policy: &DataBackupPolicy) {
    let slot = &id.slot;
    let interruptions = lock(table).get(slot).map_or(0, |attempts| attempts.interruptions);
    let on_waiter = if interruptions < MAX_INTERRUPTIONS { OnWaiter::GiveWay } else { OnWaiter::Continue };
    let outcome = make_backup(node, id, policy, on_waiter);
    if let Some(why) = outcome.as_ref().err().and_then(|error| error.downcast_ref::<DumpInterruption>())
        && let is_of_release = matches!(why, DumpInterruption::Release)
        && (is_of_release || on_waiter == OnWaiter::GiveWay)
    {
        tracing::info!(%slot, "the backup will be made again, because {why}");
        if let Some(attempts) = lock(table).get_mut(slot) {
            attempts.is_running = false;
            if !is_of_release {
                attempts.retry_at = boot_now() + Millis(FIRST_INTERRUPTION_DELAY.0 << interruptions);
                attempts.interruptions += 1;
            }
        }
        return;
    }
    let failures = lock(table).get(slot).map_or(1, |attempts| attempts.failures.saturating_add(1));
    let is_damaged = outcome.as_ref().is_err_and(anyhow::Error::is::<DamagedRepository>);
    if let Err(error) = &outcome {
        // A report that restic is still trying must not outlast the attempt.
        let is_failing = node.state().find_backups(slot).is_some_and(|record| record.failure.is_some());
        if failures >= REPORTED_FAILURES || is_failing || is_damaged {
            report_failure(node, id, policy, &format!("{error:#}"));
        } else {
            tracing::warn!(%slot, "cannot make a backup, and will try again: {error:#}");
        }
    }
    let mut all = lock(table);
    if outcome.is_ok() {
        all.remove(slot);
    } else if let Some(attempts) = all.get_mut(slot) {
        let now = cluster_now();
        let longest =
            if outcome.is_err_and(|error| error.is::<FailedCheck>()) { LAST_CHECK_RETRY } else { LAST_RETRY };
        let until_next = policy.next_after(now).map_or(LAST_RETRY, |next| next.duration_since(now));
        let delay =
            Millis(FIRST_RETRY.0 << (failures - 1).min(16)).min(until_next.clamp(FIRST_RETRY, longest));
        // Each attempt would download the whole repository, and confirmed damage does not go away by itself.
        let delay = if is_damaged && failures > REPORTED_FAILURES { delay.max(until_next) } else { delay };
        (attempts.is_running, attempts.failures, attempts.retry_at) = (false, failures, boot_now() + delay);
    }
}

fn report_failure(node: &dyn BackupNode, id: &InstanceId, policy: &DataBackupPolicy, why: &str) {
    let slot = &id.slot;
    let why: String = clean_line(why).chars().take(MAX_FAILURE_CHARS).collect();
    let is_known =
        node.state().find_backups(slot).is_some_and(|record| record.failure.as_ref() == Some(&why));
    if !is_known && !node.is_stopping() {
        tracing::warn!(%slot, "cannot make a backup: {why}");
        node.record_news(id, &policy.repository_of(slot), BackupNews::Failed(why));
    }
}

pub(crate) fn make_backup(
    node: &dyn BackupNode,
    id: &InstanceId,
    policy: &DataBackupPolicy,
    on_waiter: OnWaiter,
) -> anyhow::Result<()> {
    let save = |restic: &Restic<'_>, before: &BackupCatalog| {
        if node.state().is_database(&id.slot.service) {
            return Ok((save_database(node, id, restic, before)?, None));
        }
        save_staged(node, id, policy, (restic, before), on_waiter)
    };
    match store_backup(node, id, policy, &save) {
        Err(error) if error.is::<RoomWasMade>() => store_backup(node, id, policy, &save),
        outcome => outcome,
    }
}

/// Lists the repository, adds a backup, and then prunes and records. It prunes also if the backup has failed.
fn store_backup(
    node: &dyn BackupNode,
    id: &InstanceId,
    policy: &DataBackupPolicy,
    save: SaveSnapshot<'_>,
) -> anyhow::Result<()> {
    let slot = &id.slot;
    // A copy stays a true one when the instance moves away, so its upload is finished.
    let is_wanted = || {
        !node.is_stopping()
            && node
                .state()
                .backup_policy(slot)
                .is_some_and(|now| now.repository == policy.repository && !now.read_only)
    };
    let state = node.state();
    let report_delay = |why| report_delay(node, id, policy, why);
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, &state, (slot, policy), caller)?;
    let known = state.find_backups(slot).map(|record| record.backups.as_slice());

    // The repository is read first, so that the instance is not frozen in vain.
    let mut catalog = match restic.list_expecting(known.unwrap_or_default())? {
        Some(catalog) => catalog,
        None => create_repository(node, id, policy, known.unwrap_or_default())?,
    };
    catalog.require_whole()?;
    let had_leftovers = restic.find_upload_age().is_some();
    let pruning = Pruning { node, id, restic: &restic };
    let is_final = match add_backup(&pruning, (&state, policy), &mut catalog, save) {
        Ok(is_final) => is_final,
        Err(error) if error.is::<FailedCheck>() || error.is::<DumpInterruption>() => return Err(error),
        Err(error) => return Err(settle_failure(&pruning, catalog, had_leftovers, error)),
    };
    if !had_leftovers {
        restic.unmark_upload();
    }
    let checked = catalog.list_backups();
    let pruning_failure =
        pruning.prune(&mut catalog, &checked, had_leftovers).err().map(|error| format!("{error:#}"));
    restic.keep_reserve();
    let news = BackupNews::Made { backups: catalog.list_backups(), is_final, pruning_failure };
    ensure!(
        record_list(node, id, (&restic, &catalog), news),
        "the backup was made, but the cluster has not recorded it"
    );
    Ok(())
}

/// Prunes after a backup has failed with this error. Returns the error, which says how to make room if that is lacking.
fn settle_failure(
    pruning: &Pruning<'_>,
    mut catalog: BackupCatalog,
    had_leftovers: bool,
    error: anyhow::Error,
) -> anyhow::Error {
    let Pruning { node, id, restic } = *pruning;
    let checked =
        node.state().find_backups(&id.slot).map(|record| record.backups.clone()).unwrap_or_default();
    let is_full = restic.is_full(&error);
    let before = catalog.list_backups();
    let has_leftovers = is_full || restic.has_useless_upload(had_leftovers);
    let pruned = pruning.prune_after_failure(&mut catalog, &checked, has_leftovers);
    let left = Vec::from_iter(checked.iter().filter(|backup| catalog.has_id(backup.id)).cloned());
    let has_removed = before.iter().any(|backup| checked.contains(backup) && !catalog.has_id(backup.id));
    // An empty list would hide from the next backup that the repository is gone.
    if has_removed && !left.is_empty() {
        record_list(node, id, (restic, &catalog), BackupNews::Listed(left));
    }
    if let Err(why) = &pruned {
        tracing::warn!(slot = %id.slot, "cannot remove old backups: {why:#}");
    }
    let remedy = match pruned {
        _ if !is_full => return error,
        Ok(()) if has_removed => return error.context(RoomWasMade),
        Ok(()) => advise_on_room(&catalog, &checked),
        Err(why) if restic.is_full(&why) => {
            "restic has no room even to remove old backups, so free a few MiB there".to_owned()
        }
        Err(why) => format!("Enlarge it, because old backups cannot be removed ({why:#})"),
    };
    let service = id.slot.service.stack_name();
    error.context(format!(
        "the storage of the repository is full. {remedy}. Then run `quorate backups {service} --now`"
    ))
}

/// Has `save` add a snapshot unless a recent one exists, and checks the repository. Returns true if the instance had
/// stopped before. `catalog` gets the new snapshot.
fn add_backup(
    pruning: &Pruning<'_>,
    (state, policy): (&State, &DataBackupPolicy),
    catalog: &mut BackupCatalog,
    save: SaveSnapshot<'_>,
) -> anyhow::Result<bool> {
    let Pruning { node, id, restic } = *pruning;
    let slot = &id.slot;
    let known = state.find_backups(slot).map(|record| record.backups.as_slice());
    // An earlier attempt, on any node, may have ended before it had removed its snapshot.
    let incomplete = restic.list_incomplete(catalog, known.unwrap_or_default())?;
    forget_incomplete(restic, &incomplete)?;
    catalog.remove(&incomplete);
    let now = cluster_now();
    let is_recent = |newest: &DataBackup| {
        !is_misdated(newest, now)
            && state.backup_requests.get(slot).is_none_or(|asked| newest.at >= *asked)
            && policy.next_after(newest.at).is_some_and(|next| now < next)
    };
    let mut early_check = None;
    // The node that had the instance before may have finished this backup after the move.
    let is_final = if catalog.newest_own().is_some_and(is_recent) {
        false
    } else {
        // A backup that has not passed its check must not be shown as the newest.
        let has_unchecked = known.is_some_and(|known| catalog.list_unrecorded(known).next().is_some());
        if !has_unchecked && known != Some(catalog.list_backups().as_slice()) {
            record_list(node, id, (restic, catalog), BackupNews::Listed(catalog.list_backups()));
        }
        check_image_volumes(state, slot, catalog)?;
        if let Some(asked) = state.backup_requests.get(slot) {
            std::thread::sleep(Duration::from_millis(
                asked.duration_since(cluster_now()).min(REQUEST_LEAD).0,
            ));
        }
        // Other projects may write to the database while its owner is stopped.
        let is_shared = state.find_dumped_database(slot).is_some_and(|(_, it)| !it.shared_with.is_empty());
        let is_final = node.state().has_generation_ended(slot, id.token) && !is_shared;
        if restic.is_damaged() {
            // restic stores the contents that a repair has dropped only if it reads their files again.
            restic.abandon_draft(slot);
        }
        (*catalog, early_check) = save(restic, catalog)?;
        is_final
    };
    let was_failing = state.find_backups(slot).is_some_and(|backups| backups.failure.is_some());
    verify_repository(restic, catalog, known.unwrap_or_default(), was_failing, early_check)?;
    Ok(is_final)
}

/// Removes snapshots that lack files, which plain restic would take for backups.
pub(crate) fn forget_incomplete(restic: &Restic<'_>, snapshots: &[String]) -> anyhow::Result<()> {
    let Some(newest) = snapshots.first() else { return Ok(()) };
    restic
        .forget(snapshots, 0)
        .with_context(|| format!("the snapshot {newest:.8} lacks files and cannot be removed"))
}

/// A service that was first deployed without backups has started without them. A backup of what it has begun with
/// would count as the newest, and nothing would tell the operator that the data are missing.
fn check_image_volumes(state: &State, slot: &SlotId, catalog: &BackupCatalog) -> anyhow::Result<()> {
    let service = &slot.service;
    let is_first_start = state.services.get(service).is_some_and(|record| record.spec.state.from_image)
        && state.data_home(slot).is_some_and(|home| !home.is_marked);
    if is_first_start && catalog.newest_own().is_none() && !catalog.list_backups().is_empty() {
        bail!(
            "another cluster has made backups, but the instance started without them, because only its image names \
             its volume. To start on the newest, run `quorate state {slot} --restore latest`; to keep the current \
             data, run `quorate restart {service}`"
        );
    }
    Ok(())
}

fn create_repository(
    node: &dyn BackupNode,
    id: &InstanceId,
    policy: &DataBackupPolicy,
    known: &[DataBackup],
) -> anyhow::Result<BackupCatalog> {
    // A new one would hide that all backups are gone.
    ensure!(
        known.is_empty(),
        "the repository {} is gone; bring it back, or begin a new one there with `restic init`",
        policy.repository_of(&id.slot)
    );
    // If two nodes created it at once, the key of one would not fit the configuration of the other.
    let is_wanted = || !node.is_stopping() && is_source(node, &node.state(), id);
    let report_delay = |why| report_delay(node, id, policy, why);
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, &node.state(), (&id.slot, policy), caller)?;
    restic.create()?;
    Ok(restic.empty_catalog())
}

/// The report stays when restic's complaints end, because only a finished backup shows that the trouble is over.
fn report_delay(node: &dyn BackupNode, id: &InstanceId, policy: &DataBackupPolicy, why: Option<String>) {
    if let Some(why) = why {
        report_failure(node, id, policy, &why);
    }
}

fn save_staged(
    node: &dyn BackupNode,
    id: &InstanceId,
    policy: &DataBackupPolicy,
    (restic, before): (&Restic<'_>, &BackupCatalog),
    on_waiter: OnWaiter,
) -> anyhow::Result<UncheckedBackup> {
    let root = open_work_root(node.layout())?;
    let name = name_for_saving(&id.slot);
    root.remove_all(&name)?;
    let state = node.state();
    let origin = before.find_origin(&state, &id.slot);
    let copy = root.create_folder(&name, OWNER_ONLY)?;
    let path = work_root(node.layout()).join(&name);
    let dumping =
        DatabaseDumping { node, slot: &id.slot, target: DumpTarget::Repository(restic, before), on_waiter };
    let staged = dumping.dump_beside(|witness| {
        BackupStaging { node, id, policy, restic, catalog: before, copy: &copy, path: &path, witness }.stage()
    });
    let saved = staged.and_then(|(StagedBackup { bytes, moment, parent }, dump)| {
        let tags = before.build_tags(id.token, FolderSize { bytes, entries: count_entries(&copy)? }, origin);
        let tags = tags + &build_step_tag(&state, &node.state(), &id.slot);
        let tags = tags + &dump.map(|dump| dump.build_tags()).unwrap_or_default();
        let tags = format!("{tags},{}", name_end_tag(moment.until));
        Ok((restic.save(parent.as_ref(), &path, &tags, moment.from, bytes)?, moment.from))
    });
    let _else_removed_as_a_leftover = root.remove_all(&name);
    let (saved, at) = saved?;
    let mut early_check = start_early_check(restic, before, at);
    // Each call of restic spends half a second on the key, so the files are listed again only if a backup is missing.
    let mut catalog = restic.read_snapshots(before.list_snapshot_ids())?;
    let made = catalog.find_made(id.token, before.next_number());
    if catalog.require_whole().is_err() || made.is_none_or(CatalogEntry::lacks_dump) {
        // The check may have missed the same snapshot.
        early_check = None;
        catalog = restic.list()?.context("the repository is gone")?;
    }
    catalog.require_whole()?;
    let made =
        catalog.find_made(id.token, before.next_number()).context("restic does not list the new snapshot")?;
    // A restore makes the same check, and that would be too late to learn that it fails.
    let gap = match saved {
        _ if made.lacks_dump() => Some("the repository has lost the dump of the database".to_owned()),
        SavedSnapshot::Counted(count) if count == made.entries || restic.is_complete(made)? => None,
        SavedSnapshot::Counted(_) => Some("restic has left files out, without saying why".to_owned()),
        SavedSnapshot::LacksFiles(why) => Some(why),
    };
    if let Some(why) = gap {
        // The repository may have lost contents that the draft names.
        restic.abandon_draft(&id.slot);
        forget_incomplete(restic, std::slice::from_ref(&made.snapshot)).with_context(|| why.clone())?;
        bail!("{why}");
    }
    Ok((catalog, early_check))
}

/// Removes the copies that a crash or a withdrawn choice has left.
fn remove_leftovers(node: &dyn BackupNode, table: &AttemptTable) {
    let Ok(root) = OpenFolder::open(&work_root(node.layout())) else { return };
    remove_unused_records(node, &root);
    // The names are read before State, so that a folder which is made meanwhile is not taken for a leftover.
    let mut names = root.read_names().unwrap_or_default();
    names.retain(|name| name != CACHE);
    if names.is_empty() {
        return;
    }
    let state = node.state();
    let pending =
        state.data.iter().filter_map(|(slot, data)| Some((slot, data.pending.as_ref()?.generation)));
    let mut used: BTreeSet<String> =
        pending.map(|(slot, generation)| name_for_restoring(slot, generation)).collect();
    used.extend(lock(table).iter().filter(|(_, it)| it.is_running).map(|(slot, _)| name_for_saving(slot)));
    used.extend(list_needed_downloads(&state));
    for name in names.iter().filter(|name| name.to_str().is_none_or(|name| !used.contains(name))) {
        if let Err(error) = root.remove_all(name) {
            tracing::debug!(%error, "cannot remove what a backup has left");
        }
    }
}
