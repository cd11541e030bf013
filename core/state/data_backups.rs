//! When the data of a slot are due for a backup, and which backup its next start is to get.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::data::{DataSource, UNMARKED};
use quorate_model::data_backup::{BackupId, CaptureMethod, DataBackup, WantedBackup};
use quorate_model::ids::{ServiceName, SlotId, Token};
use quorate_model::moment::DataMoment;
use quorate_model::spec::{DEFAULT_BACKUP_SCHEDULE, DataBackupPolicy, ServiceSpec};
use quorate_model::units::WallMs;

use crate::{Act, Rejection, RestoreRequest, SlotBackups, State, advise, slot_range};

pub type BackupMoments = BTreeMap<BackupId, DataMoment>;

/// Why a node has to read a slot's repository before it prepares the folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupNeed {
    /// The folder gets the backup that an operator chose.
    Chosen(WantedBackup),
    /// The slot has never had data in this cluster, so the folder gets the newest backup if there is one.
    FirstStart,
    /// The data came from outside the cluster, and are used only if there is no backup that may be newer.
    ExistingData,
}

fn gets_backups_unasked(spec: &ServiceSpec) -> bool {
    let can_have_backups = spec.job.is_none()
        && !spec.relations().every_node
        && (spec.database.is_some() || !spec.has_primary());
    can_have_backups && spec.state.dir.is_some() && !spec.state.declines_backup
}

impl State {
    /// How backups of this slot are made, if its service wants any.
    pub fn backup_policy(&self, slot: &SlotId) -> Option<Cow<'_, DataBackupPolicy>> {
        // The members of a database share the repository of the first.
        if slot.ordinal > 0 && self.is_database(&slot.service) {
            return None;
        }
        let spec = &self.services.get(&slot.service).filter(|service| !service.deleting)?.spec;
        // With `from_image`, there may be no folder until a node has found a `VOLUME`.
        self.backup_policy_of(spec).filter(|_| spec.state.dir.is_some())
    }

    /// How the data of this spec are backed up, by its own keys and the cluster's settings. It need not be deployed.
    pub fn backup_policy_of<'a>(&self, spec: &'a ServiceSpec) -> Option<Cow<'a, DataBackupPolicy>> {
        let settings = &self.cluster_backup;
        let mut policy = match spec.state.backup.as_deref() {
            Some(written) => Cow::Borrowed(written),
            None if settings.repository.is_some() && gets_backups_unasked(spec) => {
                Cow::Owned(DataBackupPolicy::unwritten(spec.state.capture_or_default())?)
            }
            None => return None,
        };
        if !policy.names_repository() {
            let completed = policy.to_mut();
            completed.repository.clone_from(settings.repository.as_ref()?);
            completed.is_of_operator = spec.origin.restricted;
            if completed.schedule.is_empty() {
                completed.schedule.push_str(settings.schedule.as_deref().unwrap_or(DEFAULT_BACKUP_SCHEDULE));
            }
        }
        if settings.read_only {
            policy.to_mut().read_only = true;
        }
        Some(policy)
    }

    /// True if the slot had data before the cluster was rebuilt, and has none yet. Only an operator may start it empty.
    pub fn awaits_lost_data(&self, slot: &SlotId) -> bool {
        self.lost_data.contains_key(slot)
    }

    /// True if that holds for any slot of this service.
    pub fn has_lost_data(&self, service: &ServiceName) -> bool {
        self.lost_data.range(slot_range(service)).next().is_some()
    }

    /// What is known about the repository that the slot's service names now.
    pub fn find_backups(&self, slot: &SlotId) -> Option<&SlotBackups> {
        let repository = self.backup_policy(slot)?.repository_of(slot);
        self.data_backups.get(slot).filter(|record| record.repository == repository)
    }

    /// How this slot's data are read for a backup.
    pub fn find_capture_method(&self, slot: &SlotId) -> CaptureMethod {
        if self.is_database(&slot.service) {
            return CaptureMethod::DatabaseStream;
        }
        let command = self.services.get(&slot.service).and_then(|service| service.spec.state.capture()?.1);
        command.map_or(CaptureMethod::Freeze, |hook| CaptureMethod::SnapshotCommand { timeout: hook.timeout })
    }

    /// The backups of [`Self::find_backups`], each with the moment that it shows.
    pub fn list_dated_backups(&self, slot: &SlotId) -> Vec<(&DataBackup, DataMoment)> {
        let Some(record) = self.find_backups(slot) else { return Vec::new() };
        let bounds = self.find_capture_method(slot).bound_moments(&record.backups);
        let dated = record.backups.iter().zip(bounds);
        dated
            .map(|(backup, bound)| (backup, self.find_reported_moment(slot, backup).unwrap_or(bound)))
            .collect()
    }

    /// The moment that this backup of the slot shows. The backup need not be listed.
    pub fn find_backup_moment(&self, slot: &SlotId, backup: &DataBackup) -> DataMoment {
        let listed = self.list_dated_backups(slot).into_iter().find(|(listed, _)| listed.id == backup.id);
        let bound = || self.find_capture_method(slot).bound_moments(std::slice::from_ref(backup))[0];
        listed.map_or_else(bound, |(_, moment)| moment)
    }

    /// The time by which lists name this backup. It enters State, so it must not change for logs of earlier releases.
    pub(crate) fn name_backup_time(&self, slot: &SlotId, backup: &DataBackup) -> WallMs {
        self.find_reported_moment(slot, backup).map_or(backup.at, DataMoment::round_end)
    }

    pub fn find_reported_moment(&self, slot: &SlotId, backup: &DataBackup) -> Option<DataMoment> {
        self.backup_moments.get(slot)?.get(&backup.id).copied()
    }

    /// When the next backup is due, which may be in the past. The first one is due at once. `None` if the instance has
    /// not run since the last one: further backups would be the same, and would only push the older ones out.
    pub fn find_backup_time(&self, slot: &SlotId) -> Option<WallMs> {
        let policy = self.backup_policy(slot).filter(|policy| !policy.read_only)?;
        if self.is_stopped_database(&slot.service) || self.is_database_unsettled(slot) {
            return None;
        }
        let Some(record) = self.find_backups(slot) else { return Some(WallMs(0)) };
        if let Some(asked) = self.backup_requests.get(slot) {
            return Some(*asked);
        }
        if record.is_final {
            return None;
        }
        match record.backups.iter().find(|backup| backup.other_cluster.is_none()) {
            Some(newest) => Some(policy.next_after(newest.at)?.max(record.since)),
            None => Some(record.since),
        }
    }

    /// The backup that an operator has chosen for the slot's next start.
    pub fn find_chosen_backup(&self, slot: &SlotId) -> Option<WantedBackup> {
        let choice = self.data.get(slot)?.choice.as_ref()?;
        let (token, wanted) = self.data_backups.get(slot)?.chosen?;
        (token == choice.token && choice.copy.is_none()).then_some(wanted)
    }

    /// The restore that waits for the node with the slot's data to read the repository.
    pub fn find_open_restore(&self, slot: &SlotId) -> Option<&RestoreRequest> {
        self.restore_requests.get(slot).filter(|request| request.refusal.is_none())
    }

    /// True if the slot's newest data are in place on a node that is not lost.
    pub fn has_data_in_place(&self, slot: &SlotId) -> bool {
        self.data.get(slot).is_some_and(|data| data.home.is_some() && data.pending.is_none())
            && !self.is_data_home_lost(slot)
    }

    /// True if the slot's data began as an empty folder in place of earlier ones, and no operator has accepted that or
    /// restored a backup since.
    pub fn runs_on_empty_start(&self, slot: &SlotId) -> bool {
        let replaced = self.data_backups.get(slot).and_then(|record| record.replaced);
        let mut displaced = self.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        !self.has_member_with_data(&slot.service)
            && displaced.any(|left| {
                left.started_empty && replaced.is_none_or(|(generation, _)| generation < left.home.generation)
            })
    }

    /// What the preparation of this generation needs from the repository. `None` if it needs nothing, or is not due.
    pub fn find_backup_need(&self, slot: &SlotId, generation: Token) -> Option<BackupNeed> {
        let pending = self.data.get(slot)?.pending.as_ref().filter(|it| it.generation == generation)?;
        if let DataSource::Backup(wanted) = pending.source {
            return Some(BackupNeed::Chosen(wanted));
        }
        // An operator cannot choose the data that are the newest anyway. A deploy does, only to rule out the standby copies.
        let is_of_home = pending.source == DataSource::Generation(UNMARKED)
            && self.data_home(slot).is_some_and(|home| home.node == pending.node);
        if self.backup_policy(slot).is_none() || (pending.chosen_by.is_some() && !is_of_home) {
            return None;
        }
        match self.data_home(slot) {
            None if pending.source == DataSource::Gathered => None,
            None if self.find_kept_database(&slot.service) == Some(crate::KeptDatabase::Alone) => None,
            None => Some(BackupNeed::FirstStart),
            // A move counts too, because the data get a generation with it and no longer look new afterwards.
            Some(home) if home.generation == UNMARKED => Some(BackupNeed::ExistingData),
            Some(_) => None,
        }
    }

    /// Refuses to remove `state.backup`, or its key `from`, from under a first start, which would then begin empty.
    /// It is asked before a deploy is proposed, because stored logs have such deploys.
    pub fn check_awaited_restore(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let first = spec.name.first_slot();
        let Some(service) = self.services.get(&spec.name).filter(|service| !service.deleting) else {
            return Ok(());
        };
        let Some(old) = self.backup_policy_of(&service.spec).filter(|_| service.spec.state.dir.is_some())
        else {
            return Ok(());
        };
        let stored = service.keep_image_state(&Arc::new(spec.clone()));
        let policy = self.backup_policy_of(&stored);
        let name = spec.name.stack_name();
        let because = match (&old.from, &policy) {
            (Some(source), new) if new.as_ref().is_none_or(|policy| policy.from.is_none()) => {
                format!(
                    "{name} still waits for the backup of {source}, and could start empty without backup.from"
                )
            }
            // A conversion takes its data from the folders of the stack's services.
            (None, None) if self.find_conversion_node(&first).is_none() => {
                let change =
                    if spec.state.declines_backup { "with backup: false" } else { "without the key backup" };
                format!("{name} may still get its data from a backup, and would start empty {change}")
            }
            _ => return Ok(()),
        };
        let act = match self.find_slot_without_data(&spec.name) {
            Some(slot) => Act::StartEmpty(slot.clone()),
            // No data can be chosen for an instance that has never had a node.
            None if old.from.is_some() && !self.data.contains_key(&first) => Act::Delete(spec.name.clone()),
            None => return Ok(()),
        };
        let remedy =
            advise!("keep its backups until it has its data, or first run `{command}`", command = act);
        Err(Rejection::Refused { because, remedy })
    }

    /// A slot of this service that waits for its first data, and for which no operator has chosen any.
    pub(crate) fn find_slot_without_data(&self, service: &ServiceName) -> Option<&SlotId> {
        let mut slots = self.data.range(slot_range(service));
        slots.find(|(_, data)| data.home.is_none() && data.choice.is_none()).map(|(slot, _)| slot)
    }

    /// Decides whether a first start that has found no backup in the slot's repository may begin with an empty folder.
    pub fn check_empty_first_start(&self, slot: &SlotId) -> Result<(), Rejection> {
        let Some(policy) = self.backup_policy(slot) else { return Ok(()) };
        let repository = policy.repository_of(slot);
        let because = match self.data_backups.get(slot).filter(|record| !record.repository.is_empty()) {
            // Only the operator knows which of the two names is the mistyped one.
            Some(record) if record.repository != repository => {
                format!(
                    "{repository} has no backup, but its earlier repository {} may have one",
                    record.repository
                )
            }
            Some(record) if record.restored.is_some() => {
                format!("{repository} no longer has the backup that was being restored")
            }
            _ if self.awaits_lost_data(slot) && !self.orders_lost_certificates(&slot.service) => {
                format!("its data were lost with the old hosts, and {repository} has no backup")
            }
            // A drill with a mistyped repository must not seem to have worked.
            _ if policy.read_only => format!("{repository} has no backup to read"),
            _ => return Ok(()),
        };
        let remedy = advise!("to start anyway, run `{empty}`", empty = Act::StartEmpty(slot.clone()));
        Err(Rejection::Refused { because, remedy })
    }

    /// The backup that this generation begins with, if its node has reported one.
    pub fn find_restored_backup(&self, slot: &SlotId, generation: Token) -> Option<&DataBackup> {
        let (restored, backup) = self.data_backups.get(slot)?.restored.as_ref()?;
        (*restored == generation).then_some(backup)
    }

    /// False while the slot runs on a folder that began empty in place of its data, and no operator has accepted that.
    /// Its backups may then be all that is left of those data.
    pub fn may_prune_backups(&self, slot: &SlotId) -> bool {
        self.data.get(slot).is_some_and(|data| data.displaced.iter().all(|left| !left.started_empty))
            || self.has_member_with_data(&slot.service)
    }
}
