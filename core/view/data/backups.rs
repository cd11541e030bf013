//! The backups of an instance's data as people and scripts see them. Scripts rely on the field names.

use quorate_model::data_backup::{BackupId, DataBackup};
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::job::format_utc;
use quorate_model::moment::{DataMoment, select_until};
use quorate_model::project_database::backup::BackupDatabase;
use quorate_model::units::{Millis, WallMs};
use quorate_state::plan_report::format_bytes;
use quorate_state::{RestoreStage, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A backup may take until the next one is scheduled before it is overdue, within these bounds.
const MIN_LATENESS: Millis = Millis(60_000);
const MAX_LATENESS: Millis = Millis(6 * 3_600_000);
/// restic removes the lock of a host that died only after 30 minutes, and until then nothing can be pruned.
const PRUNING_PATIENCE: Millis = Millis(3_600_000);

/// The backups of one instance, as its node last found them in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataBackupsView {
    /// The instance's restic repository.
    pub repository: String,
    /// When backups are made.
    pub schedule: String,
    /// This cluster's backups and then those of other clusters, each newest first.
    pub backups: Vec<DataBackupView>,
    /// When the next backup is due; absent before the first attempt, and if the instance has not run since the last one.
    pub due_at: Option<WallMs>,
    /// When that backup counts as overdue.
    pub overdue_at: Option<WallMs>,
    /// Why the latest attempt failed.
    pub failure: Option<String>,
    /// The backup that the instance's current data began with, and the revision at which they did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_from: Option<(DataBackupView, u64)>,
    /// Why old backups cannot be removed.
    pub pruning_failure: Option<String>,
    /// Since when they cannot.
    pub pruning_fails_since: Option<WallMs>,
    /// The backup that is being downloaded for the next start.
    pub restoring: Option<DataBackupView>,
    /// True while the node looks for a chosen backup or downloads it. The instance is not stopped before that is done.
    #[serde(default)]
    pub checks_restore: bool,
    /// Why the latest restore was refused.
    #[serde(default)]
    pub restore_refusal: Option<String>,
    /// True if no backups are made.
    #[serde(default)]
    pub read_only: bool,
    /// True until the backup that an operator has asked for is made.
    #[serde(default)]
    pub is_requested: bool,
    /// What the node does for a restore once it has found the backup and room for it, while the data are in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_progress: Option<String>,
    /// True if an operator has cancelled the latest restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restore_withdrawn: bool,
    /// What restores have left of the data that they replaced, where that is not everything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restore_remains: Vec<String>,
    /// True if the current data were erased for the restore that is under way, so that it cannot be cancelled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_erased_data: bool,
    /// Why a download has failed since they were erased or lost. The node keeps trying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_failure: Option<String>,
    /// The project whose release has to end before the next backup, because a dump would delay its migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_release: Option<GroupName>,
    /// Whether the project has come up from these backups.
    #[serde(default, skip_serializing_if = "crate::ProofView::is_empty")]
    pub proof: crate::ProofView,
    /// True for a clone, which reads one backup of its original and restores no other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_clone: bool,
}

/// One backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataBackupView {
    /// The short id of restic's snapshot.
    pub id: BackupId,
    /// The backup has every write that was made before this time.
    pub at: WallMs,
    /// The backup has no write that was made after this time. Nodes before release 0.14 do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<WallMs>,
    /// The size of its files.
    pub bytes: u64,
    /// The id of the cluster that made it; absent if this one did.
    pub other_cluster: Option<String>,
    /// The steps that may change these data, and which release last ran each before this backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<crate::model::steps::StepRunView>,
    /// The project's database, if the backup has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<BackupDatabase>,
}

impl DataBackupView {
    fn of_backup(state: &State, slot: &SlotId, (backup, moment): (&DataBackup, DataMoment)) -> Self {
        Self {
            id: backup.id,
            at: backup.at,
            until: Some(moment.until),
            bytes: backup.bytes,
            other_cluster: backup.other_cluster.clone(),
            steps: Vec::new(),
            database: state.find_backup_database(slot, backup.id),
        }
    }

    /// The size of its files and its database.
    pub fn count_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.database.map_or(0, |database| database.bytes))
    }

    pub fn moment(&self) -> DataMoment {
        DataMoment::between(self.at, self.until.unwrap_or(self.at))
    }

    /// Such as `the backup of 2027-01-31T02:30:00Z (42 MiB)`.
    pub fn describe(&self) -> String {
        let origin = if self.other_cluster.is_some() { ", made by another cluster" } else { "" };
        let files = format_bytes(self.bytes);
        let size = match self.database.map(|database| format_bytes(database.bytes)) {
            None => files,
            Some(database) if self.bytes == 0 => format!("a database of {database}"),
            Some(database) => format!("{files} of files and a database of {database}"),
        };
        format!("the backup of {} ({size}{origin})", self.moment().describe())
    }
}

/// Picks the newest backup of each cluster, and passes over empty ones if any has data.
pub(crate) fn select_advised_backups(backups: &[DataBackupView]) -> Vec<&DataBackupView> {
    let are_all_empty = backups.iter().all(|backup| backup.count_bytes() == 0);
    let mut clusters = std::collections::BTreeSet::new();
    let useful = backups.iter().filter(|backup| are_all_empty || backup.count_bytes() > 0);
    useful.filter(|backup| clusters.insert(backup.other_cluster.as_deref())).collect()
}

/// A backup is listed only once it has passed its check, so the list may have a gap from the time when one was due.
fn is_in_gap(time: WallMs, newest: WallMs, due_at: Option<WallMs>, is_requested: bool) -> bool {
    newest < time && (is_requested || due_at.is_some_and(|due| due <= time))
}

impl crate::DataView {
    /// This cluster's newest backup that certainly has no write after `time`.
    pub fn choose_backup_until(&self, time: WallMs, now: WallMs) -> Option<&DataBackupView> {
        let own = Vec::from_iter(self.list_backups().iter().filter(|backup| backup.other_cluster.is_none()));
        let moments = Vec::from_iter(own.iter().map(|backup| backup.moment()));
        select_until(&moments, time, now).first().map(|index| own[*index])
    }
}

impl DataBackupsView {
    /// Why it is of no use to wait for the latest restore.
    pub fn explain_failed_restore(&self, instance: &str) -> Option<String> {
        match (&self.restore_refusal, &self.restore_failure) {
            (Some(why), _) => Some(format!("{instance} is not restored, and keeps its data: {why}")),
            (None, Some(why)) => Some(format!("{instance} is down, and its node keeps trying: {why}")),
            (None, None) => {
                self.is_restore_withdrawn.then(|| format!("the restore of {instance} was withdrawn"))
            }
        }
    }

    /// True if the repository may have a backup up to this time that is newer than all listed ones.
    pub fn may_have_unchecked_until(&self, time: WallMs) -> bool {
        self.backups.first().is_some_and(|newest| is_in_gap(time, newest.at, self.due_at, self.is_requested))
    }

    /// The newest backup that this cluster made.
    pub(crate) fn find_newest(&self) -> Option<&DataBackupView> {
        self.backups.iter().find(|backup| backup.other_cluster.is_none())
    }

    pub(crate) fn find_newest_time(&self) -> Option<WallMs> {
        self.find_newest().map(|backup| backup.at)
    }

    /// Why a backup that is due does not begin.
    pub fn explain_wait(&self) -> Option<String> {
        Some(format!("waits until the release of {} has ended", self.awaited_release.as_ref()?))
    }

    pub(crate) fn is_overdue(&self, now: WallMs) -> bool {
        self.overdue_at.is_some_and(|at| at < now)
    }

    /// What an alert says after `backup of db/0`, if one is due.
    pub fn describe_trouble(&self, now: WallMs) -> Option<String> {
        if let Some(why) = &self.failure {
            return Some(format!("fails: {why}"));
        }
        if let Some(due_at) = self.due_at
            && self.is_overdue(now)
        {
            let wait = self.explain_wait().map(|wait| format!(", and {wait}")).unwrap_or_default();
            return Some(format!(
                "is overdue: it was due at {}{wait}",
                format_utc(WallMs(due_at.0 / 1_000 * 1_000))
            ));
        }
        let is_lasting = self.pruning_fails_since.is_some_and(|since| since + PRUNING_PATIENCE < now);
        self.describe_pruning_failure().filter(|_| is_lasting)
    }

    /// True if the backups themselves work, whether or not old ones can be removed.
    pub(crate) fn is_on_schedule(&self, now: WallMs) -> bool {
        self.failure.is_none() && !self.is_overdue(now)
    }

    /// The trouble, or else a problem that is not worth an alert yet.
    pub fn describe_problem(&self, now: WallMs) -> Option<String> {
        self.describe_trouble(now).or_else(|| self.describe_pruning_failure())
    }

    fn describe_pruning_failure(&self) -> Option<String> {
        Some(format!("works, but old backups cannot be removed: {}", self.pruning_failure.as_ref()?))
    }

    /// The reasons that `why` gives. They do not depend on the time, because the rows of steady instances are kept.
    pub(crate) fn describe(&self, instance: &str) -> Vec<String> {
        let restoring =
            self.restoring.iter().map(|it| format!("{instance} starts once {} is restored", it.describe()));
        let trouble = self.failure.as_ref().map(|why| format!("the backup of {instance} fails: {why}"));
        restoring
            .chain(self.restore_progress.clone())
            .chain(
                self.has_erased_data
                    .then(|| format!("the data of {instance} are erased to make room for a restore")),
            )
            .chain(
                self.restore_refusal
                    .iter()
                    .map(|why| format!("the latest restore of {instance} was refused: {why}")),
            )
            .chain(self.restore_remains.iter().cloned())
            .chain([format!("the backups of {instance} are in {}", self.repository)])
            .chain(
                self.read_only
                    .then(|| format!("{instance} gets no new backups, because of state.backup.read_only")),
            )
            .chain(
                self.explain_wait()
                    .filter(|_| self.is_requested)
                    .map(|wait| format!("the backup of {instance} {wait}")),
            )
            .chain(trouble)
            .collect()
    }
}

/// Returns `None` if the slot's service has no backups.
pub(crate) fn build_backups(state: &State, slot: &SlotId) -> Option<DataBackupsView> {
    let policy = state.backup_policy(slot)?;
    let record = state.find_backups(slot);
    let written = record.filter(|_| !policy.read_only);
    let due_at = record.and_then(|_| state.find_backup_time(slot));
    let overdue_at = due_at.map(|due_at| {
        let interval = policy.next_after(due_at).map_or(MAX_LATENESS, |next| next.duration_since(due_at));
        due_at + interval.clamp(MIN_LATENESS, MAX_LATENESS)
    });
    let pending = state.data.get(slot).and_then(|data| data.pending.as_ref());
    let restoring = pending.and_then(|pending| state.find_restored_backup(slot, pending.generation));
    let (pruning_fails_since, pruning_failure) =
        written.and_then(|record| record.pruning_failure.clone()).unzip();
    let show = |backup: &DataBackup| {
        DataBackupView::of_backup(state, slot, (backup, state.find_backup_moment(slot, backup)))
    };
    Some(DataBackupsView {
        repository: policy.repository_of(slot),
        schedule: policy.schedule.clone(),
        backups: state
            .list_dated_backups(slot)
            .into_iter()
            .map(|it| DataBackupView::of_backup(state, slot, it))
            .collect(),
        due_at,
        overdue_at,
        started_from: state.data_home(slot).and_then(|home| {
            let backup = state.find_restored_backup(slot, home.generation)?;
            Some((show(backup), home.generation.revision.0))
        }),
        failure: written.and_then(|record| record.failure.clone()),
        pruning_failure,
        pruning_fails_since,
        restoring: restoring.map(show),
        checks_restore: state.find_open_restore(slot).is_some(),
        restore_refusal: state.restore_requests.get(slot).and_then(|request| request.refusal.clone()),
        read_only: policy.read_only,
        is_requested: state.backup_requests.contains_key(slot),
        restore_progress: describe_restore_progress(state, slot),
        is_restore_withdrawn: state
            .restores
            .get(slot)
            .is_some_and(|restore| restore.stage == RestoreStage::Withdrawn),
        restore_remains: describe_partial_copies(state, slot),
        restore_failure: state.find_restore_failure(slot).cloned(),
        has_erased_data: state.is_erased_for_restore(slot),
        awaited_release: state.find_release_before_dump(slot).cloned(),
        proof: super::proofs::build_proof(state, slot),
        is_of_clone: state.find_clone_of(&slot.service).is_some(),
    })
}

pub(crate) fn has_host_folders(state: &State, slot: &SlotId) -> bool {
    let stack = state.find_stack_spec(&slot.service);
    stack.is_some_and(|stack| stack.folders.iter().any(|folder| !stack.excludes_path(&folder.path)))
}

pub(crate) fn describe_restore_progress(state: &State, slot: &SlotId) -> Option<String> {
    if state.awaits_last_backup(slot) {
        return Some(format!("{slot} has stopped, and gets a last backup before its data are erased"));
    }
    let restore = state.find_restore_progress(slot)?;
    let seed = state.find_next_seed(&slot.service).map(|(seed, _)| seed);
    let home = state.data_home(seed.unwrap_or(slot))?;
    let work = match restore.stage {
        RestoreStage::Checking | RestoreStage::Withdrawn | RestoreStage::Erasing | RestoreStage::Stalled => {
            return None;
        }
        RestoreStage::Downloading { .. } | RestoreStage::Reading
            if state.find_database_load(slot).is_some() =>
        {
            "loads the backup beside the present database".to_owned()
        }
        // The size counts only the volumes.
        RestoreStage::Downloading { bytes } if bytes == 0 || has_host_folders(state, slot) => {
            "downloads and verifies the backup".to_owned()
        }
        RestoreStage::Downloading { bytes } => {
            format!("downloads and verifies the backup ({})", format_bytes(bytes))
        }
        RestoreStage::Reading | RestoreStage::ReadyToErase => {
            "checks that the backups can be read".to_owned()
        }
        RestoreStage::BackingUp => "backs up the data that it will erase".to_owned(),
    };
    let keeps = if state.has_generation_ended(slot, home.generation) { "keeps" } else { "keeps running on" };
    let delay = restore.delay.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
    if seed.is_some() {
        return Some(format!("{} keeps its current data while {} {work}{delay}", slot.service, home.node));
    }
    Some(format!("{slot} {keeps} its current data while {} {work}{delay}", home.node))
}

fn describe_partial_copies(state: &State, slot: &SlotId) -> Vec<String> {
    let displaced = state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
    let lines = displaced.filter_map(|left| {
        let (node, generation) = (&left.home.node, left.home.marked_generation());
        let volumes = state.find_remaining_volumes(slot, node, generation)?;
        let names = Vec::from_iter(volumes.iter().cloned()).join(", ");
        Some(format!("the copy {node}@{generation} has only {names}; a return to it keeps the other volumes as they are"))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_backup_is_advised_only_if_none_has_data() {
        let advise = |rows: &[(u32, u64, Option<&str>)]| {
            let backups = Vec::from_iter(rows.iter().map(|&(id, bytes, cluster)| DataBackupView {
                id: BackupId(id),
                at: WallMs(u64::from(id)),
                until: None,
                bytes,
                other_cluster: cluster.map(str::to_owned),
                steps: Vec::new(),
                database: None,
            }));
            Vec::from_iter(select_advised_backups(&backups).into_iter().map(|backup| backup.id.0))
        };
        assert_eq!(advise(&[(3, 0, None), (2, 5, None), (1, 5, None)]), [2]);
        assert_eq!(advise(&[(2, 0, None), (1, 0, None)]), [2]);
        assert_eq!(advise(&[(3, 5, None), (2, 0, Some("lost")), (1, 5, Some("lost"))]), [3, 1]);
    }

    #[test]
    fn a_time_is_in_doubt_once_a_backup_was_due_that_is_not_listed() {
        let judge = |is_requested| {
            [5, 10, 15, 20].map(|time| is_in_gap(WallMs(time), WallMs(10), Some(WallMs(20)), is_requested))
        };
        assert_eq!(judge(false), [false, false, false, true]);
        assert_eq!(judge(true), [false, false, true, true]);
    }
}
