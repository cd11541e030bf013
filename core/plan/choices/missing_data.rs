//! The decision about an instance whose newest data are out of reach: bring their node back, start on a copy or
//! a backup, start empty, or wait. The members of a service with a primary are left to its election, and to the rebuild
//! of replicas.

use std::cmp::Reverse;

use quorate_model::data::find_generation;
use quorate_model::data_backup::WantedBackup;
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{
    Choice, ChoiceAction, Comeback, Decision, DownCause, Question, Subject, WaitCause, WriteLoss,
};

use super::bring_back::offer_return;
use super::comparison::{NOTABLE_TIME, choose_advice};
use super::forecaster::ChoiceForecaster;
use super::outcomes::find_priority;
use super::viewpoint::Viewpoint;

const MAX_COPIES: usize = 3;

pub(super) fn list_decisions(forecaster: &mut ChoiceForecaster<'_>, room: usize) -> Vec<Decision> {
    let viewpoint = forecaster.viewpoint;
    let slots: Vec<SlotId> =
        forecaster.open_slots.iter().filter(|slot| may_lack_data(viewpoint, slot)).cloned().collect();
    if slots.is_empty() {
        return Vec::new();
    }
    let present = forecaster.plan_present();
    let mut waiting: Vec<(&SlotId, &NodeId)> = Vec::new();
    for slot in &slots {
        let node = present.list_waits(Subject::Slot(slot.clone())).find_map(|cause| match cause {
            WaitCause::Data { node, .. } => Some(node),
            _ => None,
        });
        waiting.extend(node.map(|node| (slot, node)));
    }
    waiting.sort_by_key(|(slot, _)| Reverse(find_priority(viewpoint.state, slot)));
    waiting.into_iter().take(room).filter_map(|(slot, node)| decide(forecaster, slot, node)).collect()
}

/// True if the node with the slot's data is lost or cannot prepare them, and no operator has decided yet.
fn may_lack_data(viewpoint: Viewpoint<'_>, slot: &SlotId) -> bool {
    let state = viewpoint.state;
    let Some(data) = state.data.get(slot) else { return false };
    let has_failed = data.pending.as_ref().is_some_and(|pending| {
        let report = viewpoint.data_report(&pending.node);
        report.is_some_and(|report| report.find_failure(slot, pending.generation).is_some())
    });
    // Before a first start, only the repository has data. A rehearsal would find that an empty folder loses nothing.
    let awaits_repository = data.home.is_none() && state.backup_policy(slot).is_some();
    (has_failed || state.is_data_home_lost(slot))
        && !awaits_repository
        && data.choice.is_none()
        && !state.primaries.contains_key(&slot.service)
}

fn decide(forecaster: &mut ChoiceForecaster<'_>, slot: &SlotId, node: &NodeId) -> Option<Decision> {
    let viewpoint = forecaster.viewpoint;
    let slots = std::slice::from_ref(slot);
    let end = forecaster.rehearse_waiting()?;
    let wait = forecaster.read_choice(ChoiceAction::Wait, &end, slots);
    let mut choices: Vec<Choice> = offer_return(forecaster, &end, node, slots, &wait).into_iter().collect();
    for (holder, generation) in list_copies(viewpoint, slot) {
        let action = ChoiceAction::UseCopy { slot: slot.to_string(), node: holder.clone() };
        let change = DataChange::UseCopy { node: holder.clone(), generation };
        choices.extend(offer_other_data(forecaster, slot, action, change));
    }
    choices.extend(offer_newest_backup(forecaster, slot));
    let action = ChoiceAction::StartEmpty { slot: slot.to_string() };
    choices.extend(offer_other_data(forecaster, slot, action, DataChange::StartEmpty));
    // While the node may return with every write, only the operator can weigh the outage against the loss.
    let advised = if viewpoint.is_lost(node) {
        ChoiceAction::Wait
    } else {
        choose_advice(&choices, &wait, NOTABLE_TIME)
    };
    let question = Question::MissingData { slot: slot.to_string(), node: node.clone() };
    forecaster.conclude(question, choices, wait, advised)
}

fn offer_newest_backup(forecaster: &mut ChoiceForecaster<'_>, slot: &SlotId) -> Option<Choice> {
    let backup = forecaster.viewpoint.state.find_backups(slot)?.backups.first()?.clone();
    let action = ChoiceAction::RestoreBackup { slot: slot.to_string(), backup: backup.id, at: backup.at };
    let mut choice =
        offer_other_data(forecaster, slot, action, DataChange::Restore(WantedBackup::Id(backup.id)))?;
    // The rehearsal downloads nothing, so to it the folder looks empty.
    choice.outcomes.first_mut()?.loss = WriteLoss::Since { at: backup.at };
    Some(choice)
}

/// `None` if the instance would not start on those data, even once its old instance is proven stopped.
fn offer_other_data(
    forecaster: &mut ChoiceForecaster<'_>,
    slot: &SlotId,
    action: ChoiceAction,
    change: DataChange,
) -> Option<Choice> {
    let later_loss =
        if change == DataChange::StartEmpty { WriteLoss::Everything } else { WriteLoss::Unknown };
    let end = forecaster.rehearse_command(&Command::ChangeData(slot.clone(), change))?;
    let mut choice = forecaster.read_choice(action, &end, std::slice::from_ref(slot));
    let outcome = choice.outcomes.first_mut()?;
    match outcome.comeback {
        Comeback::Restarts { .. } => {}
        // The choice takes effect with the proof, which is the next decision.
        Comeback::Down { until: DownCause::Proof } => outcome.loss = later_loss,
        Comeback::Stays { .. } | Comeback::Down { .. } => return None,
    }
    Some(choice)
}

/// One copy of each node that is not lost, the newest first. On one node, displaced data come before a standby copy,
/// and that before other folders, as `quorate state` lists them.
fn list_copies<'a>(viewpoint: Viewpoint<'a>, slot: &SlotId) -> Vec<(&'a NodeId, Token)> {
    let state = viewpoint.state;
    let Some(data) = state.data.get(slot) else { return Vec::new() };
    let mut copies = Vec::new();
    for (node, record) in state.nodes.iter() {
        let Some(report) = viewpoint.data_report(node).filter(|_| !record.is_lost()) else { continue };
        let folders = report.folders_of(slot);
        let homes = data.displaced.iter().rev().map(|left| &left.home).filter(|home| home.node == *node);
        let displaced = homes
            .map(|home| home.marked_generation())
            .find(|generation| find_generation(folders, *generation).is_some());
        let standby = report.find_standby(slot).and_then(|standby| standby.copy.as_ref());
        let older = folders
            .iter()
            .map(|folder| folder.mark.generation)
            .filter(|generation| !is_emptied_copy(*generation))
            .max();
        if let Some(generation) = displaced.or(standby.map(|copy| copy.generation)).or(older) {
            copies.push((node, generation, standby.map(|copy| copy.taken_at)));
        }
    }
    copies.sort_by_key(|(_, generation, taken_at)| Reverse((*generation, *taken_at)));
    copies.into_iter().take(MAX_COPIES).map(|(node, generation, _)| (node, generation)).collect()
}
