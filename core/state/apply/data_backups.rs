//! Records what nodes report about the backups of data, and an operator's choice of one.

use std::borrow::Cow;

use quorate_model::data_backup::{BackupId, BackupNews, WantedBackup};
use quorate_model::ids::{SlotId, Token};
use quorate_model::job::format_utc;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{DataBackupPolicy, ServiceSpec};
use quorate_model::units::WallMs;

use super::{CommandResult, EntryApplier, refused};
use crate::event::{Event, Severity};
use crate::{BackupNeed, Rejection, Reply, RestoreRequest, SlotBackups, slot_range};

impl EntryApplier<'_> {
    /// Refuses a service whose backups could never be made, because their secret is missing.
    pub(super) fn check_backup_secret(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let Some(policy) = &spec.state.backup else { return Ok(()) };
        let name = &policy.secret;
        let found = self.state.configs.find_version(name, 0);
        let problem = match found.map(|(_, version)| version.content.env_syntax.error()) {
            None => "there is none",
            Some(Some(error)) => error,
            Some(None) => return Ok(()),
        };
        Err(refused(
            format!("{} needs the secret {name} for its backups, and {problem}", spec.name),
            format!(
                "write RESTIC_PASSWORD=... into a file, and run: quorate config put {name} -f FILE --secret"
            ),
        ))
    }

    /// Has each first start whose repository changes begin again, and remembers the repository that it was waiting for.
    /// Must be called before the new spec is stored.
    pub(super) fn redirect_first_starts(&mut self, new: &ServiceSpec) {
        if let Some(policy) = self.state.backup_policy_of(new) {
            self.redirect_to_policy(new, &policy);
        }
    }

    /// The same for the policy that the service is about to get, by its spec or by a setting.
    pub(super) fn redirect_to_policy(&mut self, new: &ServiceSpec, policy: &DataBackupPolicy) {
        if self.state.level < FeatureLevel::V0_12 {
            return;
        }
        let awaiting = self.state.data.range(slot_range(&new.name)).filter(|(_, data)| data.home.is_none());
        let slots: Vec<SlotId> = awaiting.map(|(slot, _)| slot.clone()).collect();
        for slot in slots {
            let earlier = self.state.backup_policy(&slot).map(|old| old.repository_of(&slot));
            let Some(repository) = earlier.filter(|earlier| *earlier != policy.repository_of(&slot)) else {
                continue;
            };
            // The node may have found nothing in the earlier repository, and be about to report an empty folder.
            let need = self
                .pending_data(&slot)
                .and_then(|pending| self.state.find_backup_need(&slot, pending.generation));
            if need == Some(BackupNeed::FirstStart) {
                self.set_pending_data(&slot, None);
            }
            let record = self.state.data_backups.get(&slot).cloned().unwrap_or_default();
            if record.repository.is_empty() {
                self.state.data_backups.insert(slot, SlotBackups { repository, since: self.at, ..record });
            }
        }
    }

    pub(super) fn require_backups(&self, slot: &SlotId) -> Result<Cow<'_, DataBackupPolicy>, Rejection> {
        self.state.check_not_of_clone(slot)?;
        let policy = self.state.backup_policy(slot);
        policy.ok_or_else(|| {
            refused(format!("{} has no backups", slot.service), "add state.backup to its file")
        })
    }

    pub(super) fn request_backup(&mut self, slot: &SlotId) -> CommandResult {
        if self.require_backups(slot)?.read_only {
            return Err(refused(
                format!("{} only reads its repository", slot.service),
                "remove read_only and from",
            ));
        }
        if !self.state.has_data_in_place(slot)
            && !self.state.awaits_last_backup(slot)
            && !self.state.is_database(&slot.service)
        {
            return Err(refused(
                format!("the data of {slot} are not in place"),
                format!("see `quorate state {slot}`"),
            ));
        }
        // A backup is dated in whole seconds, and one from just before the request must not pass for the answer.
        self.state.backup_requests.insert(slot.clone(), WallMs((self.at.0 / 1_000 + 1) * 1_000));
        // Whoever waits for this backup is to learn how its own attempt ends.
        self.state.data_backups.update(slot, |record| record.failure = None);
        Ok(Reply::Accepted)
    }

    /// Refuses to restore a backup that is not known, because the instance would be stopped in vain.
    pub(super) fn check_wanted_backup(&self, slot: &SlotId, wanted: WantedBackup) -> Result<(), Rejection> {
        self.require_backups(slot)?;
        let known = self.state.find_backups(slot).map_or(&[][..], |record| record.backups.as_slice());
        let remedy = format!("see `quorate state {slot}`");
        match wanted {
            WantedBackup::Id(id) if known.iter().all(|backup| backup.id != id) => {
                Err(refused(format!("{slot} has no backup {id}"), remedy))
            }
            // If the data are lost, this State may be older than the first backup, and there is nothing to stop.
            WantedBackup::Latest if known.is_empty() && self.would_stop_for_restore(slot) => {
                Err(refused(format!("{slot} has no backup yet"), remedy))
            }
            WantedBackup::Id(_) | WantedBackup::Latest => Ok(()),
        }
    }

    /// State does not learn that a live node has lost a folder. It sees only that the slot has no claim.
    fn would_stop_for_restore(&self, slot: &SlotId) -> bool {
        let has_claim = self.state.slots.get(slot).is_some_and(|record| !record.claims.is_empty());
        let may_run = has_claim && self.state.find_reverted_home(slot).is_none();
        self.state.has_data_in_place(slot) && (may_run || self.state.level < FeatureLevel::V0_14)
    }

    pub(super) fn request_restore(
        &mut self,
        slot: &SlotId,
        wanted: WantedBackup,
        if_latest: bool,
    ) -> CommandResult {
        if self.require_data(slot)?.choice.is_some() || self.state.is_data_home_lost(slot) {
            return Err(refused(format!("the data of {slot} have just been lost or chosen"), "look again"));
        }
        let token = self.state.current_token();
        let request = RestoreRequest { token, wanted, if_latest, by: self.requester_name(), refusal: None };
        self.state.restore_requests.insert(slot.clone(), request);
        self.begin_restore(slot);
        self.state.stacks.update(&slot.service, |stack| stack.restore = None);
        let text = format!("{slot} keeps its data until its node has found {}", wanted.describe());
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    pub(super) fn answer_restore(
        &mut self,
        slot: &SlotId,
        token: Token,
        found: &Result<BackupId, String>,
    ) -> CommandResult {
        let Some(request) = self.state.find_open_restore(slot).filter(|open| open.token == token).cloned()
        else {
            return Err(refused(format!("this restore of {slot} is no longer wanted"), "look again"));
        };
        let chosen = found.clone().and_then(|id| {
            self.choose_data(slot, None, Some(WantedBackup::Id(id))).map_err(|why| why.to_string())
        });
        if let Err(why) = chosen {
            self.emit_data_note(slot, Severity::Warning, format!("{slot} is not restored: {why}"));
            self.state
                .restore_requests
                .insert(slot.clone(), RestoreRequest { refusal: Some(why), ..request });
        } else {
            let choice = self.state.current_token();
            self.state.restores.update(slot, |restore| restore.choice = Some(choice));
            self.state.data.update(slot, |data| {
                if let Some(choice) = &mut data.choice {
                    choice.by = request.by;
                }
            });
        }
        Ok(Reply::Accepted)
    }

    /// A lost node cannot answer. If it did so days later, the backup would replace the data that it has brought back.
    pub(super) fn refuse_stranded_restores(&mut self) {
        let requests = self.state.restore_requests.clone();
        for (slot, request) in requests.iter() {
            if request.refusal.is_none()
                && self.state.is_data_home_lost(slot)
                && self.state.find_next_seed(&slot.service).is_none()
            {
                let why = "its node is lost; ask again to restore it on another node".to_owned();
                let _an_open_request_takes_any_answer = self.answer_restore(slot, request.token, &Err(why));
            }
        }
    }

    pub(super) fn forget_restore_request(&mut self, slot: &SlotId) {
        if self.state.restore_requests.contains_key(slot) {
            self.state.restore_requests.remove(slot);
        }
    }

    /// Comes with each choice of data, so that no earlier choice of a backup is taken for it.
    pub(super) fn set_chosen_backup(&mut self, slot: &SlotId, wanted: Option<WantedBackup>) {
        if wanted.is_some() || self.state.data_backups.contains_key(slot) {
            let mut record = self.state.data_backups.get(slot).cloned().unwrap_or_default();
            record.chosen = wanted.map(|wanted| (self.state.current_token(), wanted));
            self.state.data_backups.insert(slot.clone(), record);
        }
    }

    /// Comes right before a generation becomes the newest. It will be written to, so it needs backups again.
    pub(super) fn resume_backups(&mut self, slot: &SlotId, generation: Token) {
        let at = self.at;
        let restored = self.state.find_restored_backup(slot, generation);
        let restored = restored.map(|backup| self.state.name_backup_time(slot, backup));
        let replaced = self.state.data_home(slot).map(|home| home.generation).zip(restored);
        if replaced.is_some() {
            self.state.data_backups.update(slot, |record| record.replaced = replaced);
        }
        if self.state.data_backups.get(slot).is_some_and(|record| record.is_final) {
            self.state.data_backups.update(slot, |record| (record.is_final, record.since) = (false, at));
        }
    }

    pub(super) fn record_backups(
        &mut self,
        slot: &SlotId,
        generation: Token,
        repository: &str,
        news: &BackupNews,
    ) -> CommandResult {
        let is_current = self.state.data_home(slot).is_some_and(|home| home.generation == generation)
            || self.pending_data(slot).is_some_and(|pending| pending.generation == generation)
            || self.state.is_database_report(&slot.service, generation);
        let is_named = self.state.backup_policy(slot).is_some_and(|it| it.repository_of(slot) == repository);
        if !is_current || !is_named {
            return Err(refused(format!("this report on the backups of {slot} is outdated"), "look again"));
        }
        let mut record = self.state.data_backups.get(slot).cloned().unwrap_or_default();
        if record.repository != repository {
            // These two are about the slot's data, so they hold for any repository.
            let SlotBackups { chosen, replaced, .. } = record;
            let repository = repository.to_owned();
            record = SlotBackups { repository, since: self.at, chosen, replaced, ..SlotBackups::default() };
        }
        match news {
            BackupNews::Listed(backups) => {
                record.backups.clone_from(backups);
            }
            BackupNews::Made { backups, is_final, pruning_failure } => {
                let since = record.pruning_failure.as_ref().map_or(self.at, |(since, _)| *since);
                record.backups.clone_from(backups);
                record.is_final = *is_final
                    && !self.state.is_database(&slot.service)
                    && self.state.has_generation_ended(slot, generation);
                if self
                    .state
                    .backup_requests
                    .get(slot)
                    .zip(backups.first())
                    .is_some_and(|(asked, made)| made.at >= *asked)
                {
                    self.state.backup_requests.remove(slot);
                }
                record.failure = None;
                record.pruning_failure = pruning_failure.clone().map(|why| (since, why));
            }
            BackupNews::Moments(moments) => {
                self.state.backup_moments.insert(slot.clone(), moments.clone());
            }
            BackupNews::Databases(databases) => {
                self.state.backup_databases.insert(slot.clone(), databases.clone());
            }
            BackupNews::Failed(why) => record.failure = Some(why.clone()),
            BackupNews::Restoring(backup) => {
                let origin = if backup.other_cluster.is_some() { ", which another cluster made" } else { "" };
                let moment = self.state.backup_moments.get(slot).and_then(|moments| moments.get(&backup.id));
                let time = moment.map_or_else(|| format_utc(backup.at), |moment| moment.describe());
                let text = format!("{slot} gets the backup {} of {time}{origin}", backup.id);
                self.emit_event(Event::Noted { subject: slot.to_string(), level: Severity::Notice, text });
                record.restored = Some((generation, backup.clone()));
            }
        }
        self.state.data_backups.insert(slot.clone(), record);
        self.follow_release_backup(slot, news);
        Ok(Reply::Accepted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::asset::ConfigBody;
    use quorate_model::env_file::EnvSyntax;

    use super::super::testkit::{Cluster, slot};
    use super::*;
    use crate::command::{AssetChange, Command, DataChange};

    #[test]
    fn an_unknown_latest_backup_is_refused_only_while_an_instance_would_stop_for_it() {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.state.level = FeatureLevel::V0_14;
        let bytes = b"RESTIC_PASSWORD=a".to_vec();
        let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
        cluster.deploy("db", "state: {dir: data, backup: /backups}");
        let generation = cluster.grant("db/0", "n1");
        cluster.ok(Command::ChangeData(slot("db/0"), DataChange::Confirm { generation, base: None }));
        let restore = Command::ChangeData(slot("db/0"), DataChange::Restore(WantedBackup::Latest));
        assert!(cluster.refused(restore.clone()).contains("has no backup yet"));

        cluster.stop("db/0", generation);
        cluster.acknowledge("db/0", generation);
        cluster.state.level = FeatureLevel::V0_13;
        assert!(cluster.refused(restore.clone()).contains("has no backup yet"));
        cluster.state.level = FeatureLevel::V0_14;
        cluster.ok(restore);
        assert_eq!(cluster.state.find_chosen_backup(&slot("db/0")), Some(WantedBackup::Latest));
    }
}
