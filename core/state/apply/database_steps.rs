//! Keeps the two records of the steps on a project's database alike.
//!
//! The database is a part of its stack's data and also of its server's, and a restore of either replaces it. The record of
//! the restored one gets the doubts, so that a mismatch is reported once, where the operator has caused it.

use quorate_model::ids::{SlotId, Token};
use quorate_model::units::WallMs;

use super::EntryApplier;
use super::step_histories::find_oldest_generation;
use crate::step_histories::find_mark;
use crate::step_reach::name_database_part;
use crate::{State, StepMark};

/// The stacks with a database, each with the slot that has the record of its server.
fn list_stacks_and_servers(state: &State) -> Vec<(SlotId, SlotId)> {
    let stacks = state.stacks.keys().map(|owner| owner.first_slot());
    let find_server = |stack: &SlotId| Some(state.find_stack_database(stack)?.server.first_slot());
    stacks.filter_map(|stack| Some((stack.clone(), find_server(&stack)?))).collect()
}

impl EntryApplier<'_> {
    /// Follows an operator's return to a replaced database, with the present files.
    pub(super) fn follow_chosen_database(&mut self, slot: &SlotId, generation: Token) {
        let state = &*self.state;
        let wanted = state.find_wanted_database(slot);
        let replaced = state.list_replaced_databases(slot).iter().find(|it| Some(it.version) == wanted);
        let steps = state.steps_on(slot);
        let Some(replaced) = replaced.filter(|_| steps.is_used()) else { return };
        let is_dated = state.find_database_versions(slot).is_some_and(|it| it.has_run_on(replaced.version));
        let mut history = steps.find_history_before(if is_dated { replaced.at } else { WallMs(0) });
        // The time at which a version was found on the server says nothing of its steps.
        history.iter_mut().for_each(|mark| mark.is_uncertain |= !is_dated);
        self.replace_marks(slot, generation, history, Some(&[name_database_part()].into()), true);
    }

    /// Comes after this stack or server has got other data.
    pub(super) fn share_database_marks(&mut self, replaced: &SlotId) {
        for (stack, server) in list_stacks_and_servers(self.state) {
            let marks = self.list_database_marks(&stack, replaced);
            if *replaced == server {
                self.put_marks(&stack, marks, Some(name_database_part()));
            } else if *replaced == stack {
                self.update_steps(&server, |record| {
                    for mark in &marks {
                        record.doubts.inherited.remove(&mark.step);
                        record.doubts.ahead.remove(&mark.step);
                    }
                });
                self.put_marks(&server, marks, None);
            }
        }
    }

    /// What the record of `source` says of the steps that reach the database of this stack.
    fn list_database_marks(&self, stack: &SlotId, source: &SlotId) -> Vec<StepMark> {
        let part = name_database_part();
        let history = self.state.steps_on(source).current_history();
        let steps = self.state.steps_on(stack).steps.into_iter().filter(|(_, it)| it.parts.contains(&part));
        steps.filter_map(|(step, _)| find_mark(&history, step, Some(&part)).cloned()).collect()
    }

    fn put_marks(&mut self, slot: &SlotId, marks: Vec<StepMark>, part: Option<String>) {
        let Some(generation) = find_oldest_generation(self.state, slot) else { return };
        let before = self.state.steps_on(slot).current_history();
        let mut history = before.clone();
        for mark in marks {
            let old = find_mark(&before, &mark.step, part.as_ref());
            if old.is_some_and(|old| (old.run, old.is_uncertain) != (mark.run, mark.is_uncertain)) {
                history.retain(|old| old.step != mark.step || old.part != part);
                history.push(StepMark { part: part.clone(), ..mark });
            }
        }
        if history != before {
            self.add_period(slot, generation, false, history);
        }
    }
}
