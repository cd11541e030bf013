//! Marks data with the steps that have run on them, and follows those marks when a slot starts on other data.
//!
//! A failover repeats the steps that it has lost. An operator who goes back may want to undo a step, so nothing is repeated
//! for that, and the mismatch stays a problem until the operator has decided.

use std::collections::BTreeSet;

use quorate_model::data::DataSource;
use quorate_model::ids::{ServiceName, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceRole, ServiceSpec};
use quorate_model::units::{Millis, WallMs};

use super::{CommandResult, EntryApplier};
use crate::event::Severity;
use crate::step_histories::CopyExtent;
use crate::step_reach::{DataParts, ProjectFile, name_database_part};
use crate::{
    BY_RESTORE, BackupSteps, DatedCopy, NodeStanding, PendingData, ReleaseTurn, Reply, SlotSteps,
    StandbyTakeover, State, StepDoubts, StepHistory, StepMark, StepPeriod, StepSource, slot_range,
};

/// Covers the time until a dead node is declared lost, and clocks that differ.
const LOSS_MARGIN: Millis = Millis(60_000);
/// A copy from before the oldest period is judged like one of an earlier release.
const MAX_PERIODS: usize = 32;

impl EntryApplier<'_> {
    /// Follows the recorded end of a run that was granted under this token.
    pub(super) fn mark_data_of_step(&mut self, name: &ServiceName, token: Token) {
        let state = self.state.clone();
        let Some(project) = state.project_of(name).filter(|_| state.level >= FeatureLevel::V0_14) else {
            return;
        };
        let Some((end, number)) = state.find_completion(name).zip(state.find_running_release(project)) else {
            return;
        };
        let file = ProjectFile::of_deployed(&state, project);
        let Some(step) = file.list_steps().into_iter().find(|step| step.name == *name) else { return };
        let run = state.describe_run(project, number, step, end.at);
        let slots =
            file.list_changed_data(step).into_keys().flat_map(|data| state.data.range(slot_range(data)));
        for slot in BTreeSet::from_iter(slots.map(|(slot, _)| state.name_step_record(slot))) {
            let Some(generation) = find_oldest_generation(&state, &slot) else { continue };
            let mut history = state.steps_on(&slot).current_history();
            let is_too_early = state.step_histories.get(&slot).is_some_and(|record| token < record.replaced);
            if is_too_early {
                history
                    .iter_mut()
                    .filter(|mark| mark.step == *name)
                    .for_each(|mark| mark.is_uncertain = true);
            } else {
                history.retain(|mark| mark.step != *name);
                let (project, step) = (project.clone(), name.clone());
                history.push(StepMark { project, step, part: None, run: Some(run), is_uncertain: false });
                self.update_steps(&slot, |record| {
                    record.doubts.ahead.remove(name);
                    // After a rollback, another one may return to a later release whose step the data still lack.
                    if run.release == number {
                        record.doubts.inherited.remove(name);
                    }
                });
            }
            self.add_period(&slot, generation, false, history);
        }
    }

    /// Comes right before a generation becomes the newest, while the slot's record still describes the earlier data.
    pub(super) fn follow_steps(&mut self, slot: &SlotId, pending: &PendingData, base: Option<Token>) {
        let state = self.state.clone();
        let home = state.data_home(slot);
        let takeover = state.standbys.get(slot).and_then(|standbys| standbys.takeover.as_ref());
        let takeover = takeover.filter(|it| home.is_some_and(|home| home.generation == it.replaces));
        let takeover = takeover.filter(|it| it.is_prepared_by(pending));
        if takeover.is_some_and(|it| it.loss == Some(Millis(0))) {
            return;
        }
        let whole_until = takeover.map(|takeover| self.find_earliest_loss(slot, takeover));
        let mut lost = whole_until.map_or_else(Vec::new, |time| list_own_steps_since(&state, slot, time));
        if state.level >= FeatureLevel::V0_14 {
            let Some(source) = find_other_data(&state, slot, pending, base) else { return };
            let steps = state.steps_on(slot);
            let arriving = match takeover.zip(whole_until) {
                Some((takeover, time)) => {
                    Some(steps.find_copy_history(takeover.copied, CopyExtent::AtLeast(time)))
                }
                None => steps.find_history(&source),
            };
            if let Some(arriving) = arriving.filter(|arriving| steps.is_used() || !arriving.is_empty()) {
                let is_failover = home.is_some() && pending.chosen_by.is_none();
                let mut parts = state.list_replaced_parts(slot, &source, &state.list_restored_volumes(slot));
                // The news that a backup has a database may have been lost, but the node has loaded what it found.
                let live = state.choose_live_version(slot, pending.generation, None);
                if matches!(source, StepSource::Backup(_))
                    && live.is_some_and(|version| version != state.current_database_version(slot))
                    && let Some(parts) = &mut parts
                {
                    parts.insert(name_database_part());
                }
                self.replace_marks(slot, pending.generation, arriving, parts.as_ref(), !is_failover);
                let now = self.state.steps_on(slot);
                lost.extend(now.list_lacking(&now.current_history()).into_iter().filter(|_| is_failover));
                // An operator may have gone back to before these on purpose.
                let undone = steps.list_lacking(&steps.current_history());
                lost.retain(|step| !undone.contains(step));
            }
        }
        self.repeat_lost_steps(&lost);
    }

    /// Carries out `--keep`. Nothing tells from which moment of their generation reverted data are.
    pub(super) fn keep_data_with_steps(&mut self, slot: &SlotId) -> CommandResult {
        let reverted = self.state.find_reverted_home(slot).map(|home| home.generation);
        let reply = self.keep_current_data(slot)?;
        if let Some(generation) = reverted
            && self.state.level >= FeatureLevel::V0_14
            && self.state.find_reverted_home(slot).is_none()
            && self.state.steps_on(slot).is_used()
        {
            let history =
                self.state.steps_on(slot).find_copy_history(generation, CopyExtent::AtLeast(WallMs(0)));
            self.replace_marks(slot, generation, history, None, false);
        }
        Ok(reply)
    }

    /// The standby copy has every write from before this time.
    fn find_earliest_loss(&self, slot: &SlotId, takeover: &StandbyTakeover) -> WallMs {
        let home = self.state.data_home(slot).and_then(|home| self.state.nodes.get(&home.node));
        let lost_at = match home.map(|record| &record.standing) {
            Some(NodeStanding::Lost { at, .. }) => *at,
            Some(NodeStanding::Alive) | None => self.at,
        };
        WallMs(takeover.loss.map_or(0, |loss| lost_at.0.saturating_sub((loss + LOSS_MARGIN).0)))
    }

    pub(super) fn replace_marks(
        &mut self,
        slot: &SlotId,
        generation: Token,
        arriving: StepHistory,
        parts: Option<&DataParts>,
        is_requested: bool,
    ) {
        let steps = self.state.steps_on(slot);
        let before = steps.current_history();
        let (history, doubts) = steps.replace_history(arriving, parts, is_requested);
        let key = self.state.name_step_record(slot);
        let is_first = self.state.step_histories.get(&key).is_none_or(|record| record.periods.is_empty());
        // The steps ran before the cluster recorded that, and the operator may return to those data.
        if let Some(earlier) = find_oldest_generation(self.state, &key).filter(|_| is_first) {
            let since =
                before.iter().filter_map(|mark| mark.run).map(|run| run.ended_at).max().unwrap_or(self.at);
            self.add_period(&key, earlier, false, before);
            self.update_steps(&key, |record| {
                record.periods.iter_mut().for_each(|period| period.since = since);
            });
        }
        self.add_period(&key, generation, true, history);
        self.update_steps(&key, |record| {
            record.replaced = generation;
            record.doubts = doubts;
            record.dated_copy = None;
        });
        if parts.is_none_or(|parts| parts.contains(&name_database_part())) {
            self.share_database_marks(&key);
        }
    }

    fn repeat_lost_steps(&mut self, steps: &[ServiceName]) {
        for name in steps {
            let state = &*self.state;
            let Some((project, service)) = state.project_of(name).zip(state.services.get(name)) else {
                continue;
            };
            // After a rollback, the step is older than the schema, and would refuse it.
            let is_rolled_back = state.current_release(project).is_some_and(|(_, it)| it.restores.is_some());
            // A release that has failed runs no further step.
            let has_failed = state.releases_of(project).next().is_some_and(|(_, it)| it.failure.is_some());
            if is_rolled_back || (has_failed && state.find_member_change(name).is_some()) {
                continue;
            }
            let is_done = |slot: &SlotId| state.finished_run(slot).is_some_and(|run| run.is_finished_well());
            let done = Vec::from_iter(state.replica_slots(service).filter(is_done));
            if !done.is_empty() {
                self.change_member(name, |change| change.turn = ReleaseTurn::Begun);
                self.forget_runs(done);
            }
        }
    }

    /// Lets a release run a step again that it leaves unchanged, if the data lack it.
    pub(super) fn reopen_lacking_step(&mut self, name: &ServiceName) {
        let state = &*self.state;
        let Some(service) = state.services.get(name).filter(|it| state.is_step_lacking(&it.spec)) else {
            return;
        };
        let done =
            Vec::from_iter(state.replica_slots(service).filter(|slot| state.finished_run(slot).is_some()));
        self.forget_runs(done);
    }

    pub(super) fn accept_steps(&mut self, slot: &SlotId) -> CommandResult {
        self.require_data(slot)?;
        let mismatches = self.state.steps_on(slot).list_mismatches();
        if mismatches.is_empty() {
            return Ok(Reply::Unchanged);
        }
        self.update_steps(&self.state.name_step_record(slot), |record| record.doubts = StepDoubts::default());
        for mismatch in mismatches {
            let text = format!("it is accepted that {}", mismatch.describe(&mismatch.name_data()));
            self.emit_data_note(slot, Severity::Notice, text);
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn record_backup_steps(&mut self, slot: &SlotId, backups: &BackupSteps) -> CommandResult {
        self.require_backups(slot)?;
        self.update_steps(slot, |record| record.backups.clone_from(backups));
        Ok(Reply::Accepted)
    }

    pub(super) fn date_copy(&mut self, slot: &SlotId, copy: &DatedCopy) -> CommandResult {
        self.require_data(slot)?;
        self.update_steps(&self.state.name_step_record(slot), |record| {
            record.dated_copy = Some(copy.clone());
        });
        Ok(Reply::Accepted)
    }

    pub(super) fn add_period(
        &mut self,
        slot: &SlotId,
        generation: Token,
        begins_generation: bool,
        history: StepHistory,
    ) {
        let (revision, since) = (self.state.revision, self.at);
        self.update_steps(slot, |record| {
            let generation = record.periods.last().map_or(generation, |last| last.generation.max(generation));
            record.periods.push(StepPeriod { generation, begins_generation, revision, since, history });
            record.periods.drain(..record.periods.len().saturating_sub(MAX_PERIODS));
        });
    }

    /// An empty row is not stored.
    pub(super) fn update_steps(&mut self, slot: &SlotId, change: impl FnOnce(&mut SlotSteps)) {
        let mut record = self.state.step_histories.remove(slot).unwrap_or_default();
        change(&mut record);
        if record != SlotSteps::default() {
            self.state.step_histories.insert(slot.clone(), record);
        }
    }
}

/// The lowest generation among the slots that share this record.
pub(super) fn find_oldest_generation(state: &State, key: &SlotId) -> Option<Token> {
    let sharing =
        state.data.range(slot_range(&key.service)).filter(|(slot, _)| state.name_step_record(slot) == *key);
    sharing.filter_map(|(_, data)| Some(data.home.as_ref()?.generation)).min()
}

/// The steps of a stack that have ended since this time. Nobody is asked in a failover, so it repeats them whichever data
/// their file names, unless those are only a project's database, which the failover does not touch.
fn list_own_steps_since(state: &State, slot: &SlotId, time: WallMs) -> Vec<ServiceName> {
    let members = state.list_stack_members(&slot.service).into_iter();
    let known = state.steps_on(slot).steps;
    let has_only_database = |step: &ServiceSpec| {
        let mut parts = known.get(&step.name).into_iter().flat_map(|known| &known.parts);
        step.uses_database.is_some() && parts.all(|part| *part == name_database_part())
    };
    let steps =
        members.filter(|it| state.project_role_of(it) == ServiceRole::Step && !has_only_database(&it.spec));
    let is_recent =
        |slot: SlotId| state.finished_run(&slot).is_some_and(|run| run.is_finished_well() && run.at >= time);
    steps.filter(|step| state.replica_slots(step).any(is_recent)).map(|step| step.spec.name.clone()).collect()
}

/// The data that this generation begins with, unless it continues those that the service has.
fn find_other_data(
    state: &State,
    slot: &SlotId,
    pending: &PendingData,
    base: Option<Token>,
) -> Option<StepSource> {
    let home = state.data_home(slot);
    let is_chosen = pending.chosen_by.is_some();
    let source = match (base, state.find_next_source(slot)) {
        _ if pending.source == DataSource::Gathered => return None,
        (None, Some(backup @ StepSource::Backup(_))) if is_chosen || home.is_none() => return Some(backup),
        (None, _) => {
            let had_data =
                home.is_some() || state.step_histories.get(slot).is_some_and(|it| !it.periods.is_empty());
            (is_chosen || had_data).then_some(StepSource::Empty)?
        }
        (Some(generation), _) => {
            let home = home?;
            let is_in_reach =
                home.node == pending.node || matches!(pending.source, DataSource::Copied { .. });
            if is_in_reach && generation == home.marked_generation() {
                return None;
            }
            StepSource::Copy { node: pending.node.clone(), generation, taken_at: None }
        }
    };
    // Only an operator takes a service with a primary back as a whole.
    let is_rebuilt = state.primaries.contains_key(&slot.service)
        && (!is_chosen || pending.chosen_by.as_deref() == Some(BY_RESTORE));
    (!is_rebuilt && !state.follows_other_members(slot, &source)).then_some(source)
}
