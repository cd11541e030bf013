//! Changes the settings `backup.*`, and records how the cluster's own snapshots fare.

use std::sync::Arc;

use quorate_model::ids::AssetName;
use quorate_model::spec::{BACKUP_SECRET, ServiceSpec};

use super::{CommandResult, EntryApplier, refused};
use crate::command::{BackupSetting, ClusterBackupStep};
use crate::event::Event;
use crate::{Act, ProofSchedule, Rejection, Reply, State, advise};

impl EntryApplier<'_> {
    pub(super) fn set_backup_settings(&mut self, changes: &[BackupSetting]) -> CommandResult {
        let mut changed = self.state.clone();
        let settings = Arc::make_mut(&mut changed.cluster_backup);
        for change in changes {
            match change {
                BackupSetting::Repository(repository) => settings.repository.clone_from(repository),
                BackupSetting::Schedule(schedule) => settings.schedule = Some(schedule.clone()),
                BackupSetting::ReadOnly(is_on) => settings.read_only = *is_on,
                BackupSetting::Prove(schedule) => {
                    let begin = |schedule: &String| {
                        Arc::new(ProofSchedule { schedule: schedule.clone(), since: self.at })
                    };
                    changed.proof_schedule = schedule.as_ref().map(begin);
                }
            }
        }
        if changed.list_backup_settings() == self.state.list_backup_settings() {
            return Ok(Reply::Unchanged);
        }
        check_cluster_secret(&changed)?;
        self.check_ended_backups(&changed)?;
        for service in changed.services.values() {
            if let Some(policy) = changed.backup_policy_of(&service.spec) {
                self.redirect_to_policy(&service.spec, &policy);
            }
        }
        if changed.find_snapshot_place() != self.state.find_snapshot_place() {
            changed.cluster_backup = Arc::new(changed.cluster_backup.only_settings());
        }
        self.state.cluster_backup = changed.cluster_backup;
        self.state.proof_schedule = changed.proof_schedule;
        self.state.cluster.settings_changed = self.state.revision;
        self.lapse_with_services();
        let texts = changes.iter().map(|change| format!("{} = {}", change.name(), change.value()));
        self.emit_event(Event::SettingsChanged(texts.collect()));
        Ok(Reply::Accepted)
    }

    /// Refuses to take the repository from a service that asks for backups, or may still get its data from one.
    fn check_ended_backups(&self, changed: &State) -> Result<(), Rejection> {
        let live = changed.services.values().filter(|service| !service.deleting);
        for spec in live.map(|service| &service.spec) {
            if self.state.backup_policy_of(spec).is_none() || changed.backup_policy_of(spec).is_some() {
                continue;
            }
            if spec.state.backup.is_some() {
                return Err(refused(
                    format!(
                        "{} asks for backups, and names no repository of its own",
                        spec.name.stack_name()
                    ),
                    "first deploy it with a repository, or without the key backup",
                ));
            }
            if let Some(slot) = self.state.find_slot_without_data(&spec.name) {
                return Err(refused(
                    format!(
                        "{slot} may still get its data from a backup, and would start empty without the repository"
                    ),
                    advise!(
                        "wait until it has its data, or first run `{empty}`",
                        empty = Act::StartEmpty(slot.clone())
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Refuses a file that asks for backups which would go nowhere.
    pub(super) fn check_backup_repository(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        if spec.state.backup.is_some() && self.state.backup_policy_of(spec).is_none() {
            return Err(refused(
                format!(
                    "{} names no repository for its backups, and the cluster has none",
                    spec.name.stack_name()
                ),
                "add repository to its key backup, or set the cluster's backup.repository",
            ));
        }
        Ok(())
    }

    pub(super) fn advance_cluster_backup(&mut self, step: &ClusterBackupStep) -> CommandResult {
        match step {
            ClusterBackupStep::RecordSnapshot { repository, stored_at, failure, pruning_failure } => {
                if self.state.find_snapshot_place() != Some(repository.as_str()) {
                    return Err(refused(
                        "the cluster's snapshots no longer go to that repository",
                        "look again",
                    ));
                }
                let record = Arc::make_mut(&mut self.state.cluster_backup);
                record.stored_at = stored_at.or(record.stored_at);
                record.failure.clone_from(failure);
                if let Some(at) = stored_at {
                    let since = record.pruning_failure.as_ref().map_or(*at, |(_, since)| *since);
                    record.pruning_failure = pruning_failure.clone().map(|why| (why, since));
                }
            }
            ClusterBackupStep::EndHostWait => self.end_host_wait(),
        }
        Ok(Reply::Accepted)
    }
}

/// Refuses a repository that could not be opened, or that an operator under rules could open.
fn check_cluster_secret(state: &State) -> Result<(), Rejection> {
    let name = BACKUP_SECRET.parse::<AssetName>().ok();
    let Some(name) = name.filter(|name| state.is_cluster_backup_secret(name)) else { return Ok(()) };
    let found = state.configs.find_version(&name, 0);
    if let Some(problem) =
        found.map_or(Some("there is none"), |(_, version)| version.content.env_syntax.error())
    {
        return Err(refused(
            format!("backup.repository needs the secret {name}, and {problem}"),
            format!(
                "write RESTIC_PASSWORD=... into a file, and run: quorate config put {name} -f FILE --secret"
            ),
        ));
    }
    for spec in state.services.values().map(|service| &service.spec) {
        if spec.origin.restricted && spec.assets.stored_configs().any(|config| config.name == name) {
            return Err(refused(
                format!(
                    "{} is an operator's service, and could read all backups with the secret {name}",
                    spec.name
                ),
                "deploy it without that secret, and choose a new password",
            ));
        }
    }
    Ok(())
}
