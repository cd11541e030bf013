//! What the node with a stack's data does beside running it: it reports the volumes, makes backups, and downloads the
//! backup that an operator wants restored. Only the nodes of a site do this.

use quorate_model::data::UNMARKED;
use quorate_model::data_backup::{BackupId, BackupNews, DataBackup};
use quorate_model::ids::{SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::backup::BackupDatabase;
use quorate_state::RestoreStage;
use quorate_state::command::DataChange;

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::backups::DOWNLOAD_US;
use crate::host::context::SimContext;
use crate::host::database_server::MAJOR_VERSION;
use crate::host::folders::Writes;
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

const CHORE_INTERVAL_US: u64 = 700_000;

impl SimNode {
    pub(super) fn tend_stacks(&mut self, host: &SimHost, ctx: &mut SimContext) {
        if !ctx.is_site || ctx.now_us < self.next_chores_us {
            return;
        }
        self.next_chores_us = ctx.now_us + CHORE_INTERVAL_US;
        let state = self.state.clone();
        for owner in state.stacks.keys() {
            let slot = owner.first_slot();
            let Some(home) = state.data_home(&slot).filter(|home| home.node == host.name) else {
                continue;
            };
            let answer = state.find_open_restore(&slot).and_then(|request| {
                let found = ctx.repository.find_made(&slot, request.wanted).map(|(backup, _)| backup.id);
                let found = found.ok_or_else(|| "there is no such backup".to_owned());
                let began_us = *self.downloads.entry((slot.clone(), request.token)).or_insert(ctx.now_us);
                let is_loaded = found
                    .as_ref()
                    .is_ok_and(|id| self.load_for_restore(host, ctx, &slot, (request.token, *id)));
                if found.is_err() || (is_loaded && began_us + DOWNLOAD_US <= ctx.now_us) {
                    return Some(DataChange::AnswerRestore { request: request.token, found });
                }
                let stage = RestoreStage::Downloading { bytes: 1 };
                let is_news = self.state.find_restore_progress(&slot)?.stage != stage;
                is_news.then_some(DataChange::ReportRestore { request: request.token, stage, delay: None })
            });
            let mut changes = Vec::from_iter(answer);
            let folder = host.disk.folders.in_place.get(&slot);
            if home.generation != UNMARKED
                && folder.is_some_and(|folder| folder.mark.generation == home.generation)
                && !self.has_reverted_data(host, ctx, &slot)
            {
                changes.extend(self.report_volumes(&slot, home.generation));
                changes.extend(self.make_due_backup(host, ctx, &slot, home.generation));
            }
            changes.extend(self.survey_database(host, ctx, &slot));
            changes.splice(..0, self.report_steps(ctx, &slot));
            for change in changes {
                self.propose_data_change(host, ctx, &slot, change);
            }
        }
    }

    /// A simulated folder has no parts, so each volume counts as filled until it is erased.
    fn report_volumes(&self, slot: &SlotId, generation: Token) -> Option<DataChange> {
        let ledger = &self.state.stacks.get(&slot.service)?.ledger;
        let kept = ledger.volumes.iter().filter(|(_, kept)| !kept.is_erasing);
        let found = kept.map(|(name, _)| (name.clone(), true)).collect();
        let is_news = self.state.build_ledger_with(&slot.service, &found)? != *ledger;
        is_news.then_some(DataChange::RecordVolumes { generation, found })
    }

    fn report_steps(&self, ctx: &SimContext, slot: &SlotId) -> Option<DataChange> {
        let tags = ctx.repository.steps.get(slot).filter(|_| self.state.level >= FeatureLevel::V0_14)?;
        let is_known = self.state.step_histories.get(slot).is_some_and(|record| record.backups == *tags);
        let is_news =
            !is_known && self.state.backup_policy(slot).is_some() && self.state.steps_on(slot).is_used();
        is_news.then(|| DataChange::RecordBackupSteps(tags.clone()))
    }

    fn make_due_backup(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        generation: Token,
    ) -> Option<DataChange> {
        let database = self.state.find_dumped_database(slot);
        // A release waits for such a backup. Real nodes share the cluster's clock, so no jump of their own delays it.
        let asked = self.state.backup_requests.get(slot).filter(|_| database.is_some());
        let at = host.wall_clock_at(ctx.now_us).max(asked.copied().unwrap_or_default());
        let is_careless =
            ctx.has_bug(BugKind::CloneMakesBackups) && self.state.find_clone_of(&slot.service).is_some();
        let due = self.state.find_backup_time(slot).or(is_careless.then_some(at));
        due.filter(|due| *due <= at && self.state.has_data_in_place(slot))?;
        let repository = self.state.backup_policy(slot)?.repository_of(slot);
        let id = BackupId(ctx.repository.made.get(slot).map_or(0, Vec::len) as u32 + 1);
        if let Some((project, _)) = database {
            if self.state.is_dump_held_back(slot) {
                return None;
            }
            let Some(dump) = self.dump_database(host, ctx, project) else {
                let news = BackupNews::Failed("its database cannot be dumped".to_owned());
                let is_news = self.state.find_backups(slot).is_none_or(|record| record.failure.is_none());
                return is_news.then_some(DataChange::RecordBackups { generation, repository, news });
            };
            ctx.repository.dumps.insert((slot.clone(), id), dump);
            let described = BackupDatabase { bytes: 1, major: MAJOR_VERSION };
            let news = BackupNews::Databases((1..=id.0).map(|id| (BackupId(id), described)).collect());
            let change = DataChange::RecordBackups { generation, repository: repository.clone(), news };
            self.propose_data_change(host, ctx, slot, change);
        }
        let stored = host.disk.folders.writes_in_place(slot);
        let writer = host.find_process(stored.writer);
        let writes = writer.map_or(stored, |writer| Writes::of_process(writer, ctx.now_us));
        ctx.count_event(CoverageEvent::BackupsMade);
        let made = ctx.repository.made.entry(slot.clone()).or_default();
        made.push((DataBackup { id, at, bytes: 1, generation, other_cluster: None }, writes));
        let backups = made.iter().rev().map(|(backup, _)| backup.clone()).collect();
        let history = self.state.steps_on(slot).describe_backup(&self.state);
        ctx.repository.steps.entry(slot.clone()).or_default().push((history, vec![id]));
        let news = BackupNews::Made { backups, is_final: writer.is_none(), pruning_failure: None };
        Some(DataChange::RecordBackups { generation, repository, news })
    }
}
