//! Changes the code of a project together with its data.
//!
//! The command makes an ordinary choice of data, and only records the release. Nothing else changes until the entry that
//! confirms the chosen data. All containers are stopped then, because they need their stack, and that entry stores all
//! specs at once. The release has no turns and no way back of its own, since both would start the other code on these data.

use quorate_model::ids::{GroupName, SlotId, Token};

use super::{CommandResult, EntryApplier, refused};
use crate::command::{DataChange, DataRollbackOrder};
use crate::event::Severity;
use crate::{Act, DataRollback, DataRollbackStage, Rejection, Reply, RollbackValues, State, advise};

impl EntryApplier<'_> {
    pub(super) fn begin_data_rollback(&mut self, order: &DataRollbackOrder) -> CommandResult {
        let DataRollbackOrder { slot, release, with_values, change } = order;
        let is_choice = matches!(
            change,
            DataChange::UseCopy { .. }
                | DataChange::Restore(_)
                | DataChange::RestoreStack { .. }
                | DataChange::RestoreErasing { .. }
        );
        let Some(project) = &self.state.find_slot_project(slot).filter(|_| is_choice).cloned() else {
            return Err(refused("only a backup or a copy of a stack brings a release along", "look again"));
        };
        self.check_no_data_rollback(project)?;
        check_mounts_stay(self.state, project, *release)?;
        let mut record = DataRollback {
            release: *release,
            with_values: *with_values,
            by: self.requester_name(),
            since: self.state.revision,
            token: self.state.current_token(),
            stage: DataRollbackStage::Pending,
        };
        self.all_or_nothing(|entry, before| {
            // A trial refuses now what would otherwise be refused after the stop.
            let events = entry.events.len();
            let decided_slots = entry.decided_slots.clone();
            let trial = entry.switch_release(project, &record);
            *entry.state = before.clone();
            entry.events.truncate(events);
            entry.decided_slots = decided_slots;
            trial?;
            entry.change_data(slot, change)?;
            if entry.state.find_open_restore(slot).is_some() {
                record.stage = DataRollbackStage::Fetching;
            } else if let Some(token) = find_choice_token(entry.state, slot) {
                record.token = token;
            }
            entry.state.data_rollbacks.insert(project.clone(), record);
            let text = format!("release {release} will start once the chosen data are in place");
            entry.emit_note("project", project, Severity::Notice, text);
            Ok(Reply::Accepted)
        })
    }

    /// A release that began now would be replaced unasked.
    pub(super) fn check_no_data_rollback(&self, project: &GroupName) -> Result<(), Rejection> {
        let pending = self.state.find_data_rollback(project).zip(self.state.find_project_slot(project));
        let Some((DataRollback { release, by, .. }, slot)) = pending else { return Ok(()) };
        Err(refused(
            format!("{project} is returning to release {release} with its data, as {by} has asked"),
            advise!("try again once that has ended, or cancel it: {keep}", keep = Act::KeepData(slot)),
        ))
    }

    /// Records what the planner has seen of the release's images.
    pub(super) fn record_rollback_images(
        &mut self,
        project: &GroupName,
        number: u64,
        failure: Option<&String>,
    ) -> CommandResult {
        let fetching = self.state.find_data_rollback(project);
        let fetching = fetching.filter(|it| it.release == number && it.stage == DataRollbackStage::Fetching);
        let Some((token, slot)) = fetching.map(|it| it.token).zip(self.state.find_project_slot(project))
        else {
            return Err(refused(format!("{project} needs no images of release {number}"), "look again"));
        };
        if let Some(why) = failure {
            return self.answer_restore(
                &slot,
                token,
                &Err(format!("release {number} could not start: {why}")),
            );
        }
        self.set_rollback_stage(project, DataRollbackStage::Pending);
        Ok(Reply::Accepted)
    }

    /// Carries out a change of data, together with what it means for a release that is to come along.
    pub(super) fn change_data_with_release(&mut self, slot: &SlotId, change: &DataChange) -> CommandResult {
        let project = self.state.find_slot_project(slot).cloned();
        let record = project.as_ref().and_then(|project| self.state.find_data_rollback(project)).cloned();
        let Some((project, record)) = project.zip(record) else { return self.change_data(slot, change) };
        match change {
            // The node repeats its answer for as long as the request is open.
            DataChange::AnswerRestore { found: Ok(_), .. } if record.stage == DataRollbackStage::Fetching => {
                Err(refused(format!("{project} still needs the images of its release"), "look again"))
            }
            DataChange::Confirm { generation, .. }
                if self.is_chosen_generation(slot, *generation, &record) =>
            {
                self.confirm_with_release((&project, slot), *generation, change, &record)
            }
            _ => self.change_data(slot, change),
        }
    }

    fn is_chosen_generation(&self, slot: &SlotId, generation: Token, record: &DataRollback) -> bool {
        let pending = self.pending_data(slot).filter(|it| it.generation == generation);
        pending.is_some_and(|it| it.chosen_by.is_some())
            && record.token <= generation
            && find_choice_token(self.state, slot) == Some(record.token)
    }

    /// The code changes first, so that the steps of the data are compared with the release that will run on them.
    fn confirm_with_release(
        &mut self,
        (project, slot): (&GroupName, &SlotId),
        generation: Token,
        confirmation: &DataChange,
        record: &DataRollback,
    ) -> CommandResult {
        let mut refusal = None;
        let result = self.all_or_nothing(|entry, _| {
            entry.set_rollback_stage(project, DataRollbackStage::Done);
            let reporter = entry.operator.replace(record.by.clone());
            let switched = entry
                .switch_release(project, record)
                .and_then(|_| entry.call_off_steps(project, record.release));
            entry.operator = reporter;
            switched.inspect_err(|why| refusal = Some(why.to_string()))?;
            entry.change_data(slot, confirmation)
        });
        let Some(why) = refusal else { return result };
        let why = format!("release {} can no longer be deployed: {why}", record.release);
        if self.state.find_chosen_backup(slot).is_some() {
            self.record_late_failure(slot, generation, &why);
        } else {
            self.withdraw_choice(slot);
            self.emit_data_note(slot, Severity::Warning, format!("{slot} keeps its data: {why}"));
        }
        Ok(Reply::Accepted)
    }

    /// Gives up an unfinished release, and stores the specs of the wanted one.
    fn switch_release(&mut self, project: &GroupName, record: &DataRollback) -> CommandResult {
        let values = if record.with_values { RollbackValues::Earlier } else { RollbackValues::Today };
        let current = self.state.current_release(project).map(|(number, _)| number);
        if self.state.candidates.contains_key(project) {
            let reply = self.roll_back_project(project, current, values)?;
            if current == Some(record.release) {
                return Ok(reply);
            }
        }
        self.roll_back_at_once(project, record.release, values)
    }

    /// Comes after each command. A rollback lasts for as long as the request or the choice that it has made.
    pub(super) fn follow_data_rollbacks(&mut self) {
        for project in self.state.data_rollbacks.clone().keys() {
            let state = &*self.state;
            let Some(record) = state.find_data_rollback(project) else { continue };
            let slot = state.find_project_slot(project);
            let request = slot.as_ref().and_then(|slot| state.find_open_restore(slot)).map(|it| it.token);
            let choice = slot.as_ref().and_then(|slot| find_choice_token(state, slot));
            if request == Some(record.token) || choice == Some(record.token) {
                continue;
            }
            let answered = slot.as_ref().and_then(|slot| state.restores.get(slot)?.choice);
            if let Some(token) = choice.filter(|it| Some(*it) == answered && *it == state.current_token()) {
                self.state.data_rollbacks.update(project, |record| record.token = token);
            } else {
                let text = format!("release {} does not return, because its data do not", record.release);
                self.set_rollback_stage(project, DataRollbackStage::Dropped);
                self.emit_note("project", project, Severity::Notice, text);
            }
        }
    }

    fn set_rollback_stage(&mut self, project: &GroupName, stage: DataRollbackStage) {
        self.state.data_rollbacks.update(project, |record| record.stage = stage);
    }
}

fn find_choice_token(state: &State, slot: &SlotId) -> Option<Token> {
    Some(state.data.get(slot)?.choice.as_ref()?.token)
}

/// A rollback keeps the place with the newest data, while earlier data belong in the place that they had.
fn check_mounts_stay(state: &State, project: &GroupName, release: u64) -> Result<(), Rejection> {
    let rollback = state.plan_project_rollback(project, Some(release))?;
    let moved = rollback.kept.iter().find_map(|mount| Some((mount, mount.abandoned.as_ref()?)));
    let Some((mount, abandoned)) = moved else { return Ok(()) };
    Err(refused(
        format!(
            "since release {release}, the data of {} at {} have moved from {} to {}",
            mount.service,
            mount.path,
            abandoned.name(),
            mount.newest.name()
        ),
        "deploy the earlier file, and then restore the data",
    ))
}
