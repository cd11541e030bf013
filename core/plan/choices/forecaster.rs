//! Runs the rehearsals for one list of decisions. The questions share the rehearsal of waiting, and one limit on work.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::command::Command;
use quorate_state::plan_report::{Choice, ChoiceAction, Decision, Question};

use super::comparison::sort_outcomes;
use super::outcomes::read_outcome;
use super::rehearsal::Rehearsal;
use super::viewpoint::Viewpoint;
use crate::Planner;
use crate::context::{PlanContext, PlanScope};
use crate::placement::node_choice::{PlacementRequest, choose_node};

/// The nodes and slots that all passes together may visit. That is over 200 passes in a cluster of 1,000 nodes.
const MAX_WORK: usize = 400_000;

pub(super) struct ChoiceForecaster<'a> {
    planner: &'a mut Planner,
    pub viewpoint: Viewpoint<'a>,
    /// The wanted slots that may be in trouble, sorted. On a minority side, those of that side.
    pub open_slots: Vec<SlotId>,
    present: Option<Rc<Rehearsal>>,
    waiting: Option<Rc<Rehearsal>>,
    work_left: usize,
    /// True once a rehearsal could not be played to its end.
    is_cut_short: bool,
}

impl<'a> ChoiceForecaster<'a> {
    pub fn new(planner: &'a mut Planner, viewpoint: Viewpoint<'a>) -> Self {
        let Viewpoint { state, observed, verdicts, minority } = viewpoint;
        let mut open_slots: Vec<SlotId> = match minority {
            Some(side) => side.nodes.iter().flat_map(|node| state.slots.claimed_by(node)).cloned().collect(),
            None => {
                planner.update_indexes(state, observed, verdicts);
                planner.tracker.unsteady_slots().iter().cloned().collect()
            }
        };
        open_slots.retain(|slot| state.is_slot_wanted(slot));
        open_slots.sort();
        open_slots.dedup();
        Self {
            planner,
            viewpoint,
            open_slots,
            present: None,
            waiting: None,
            work_left: MAX_WORK,
            is_cut_short: false,
        }
    }

    pub fn list_displaced_slots(&mut self) -> Vec<SlotId> {
        self.planner.displaced.list(self.viewpoint.state).iter().cloned().collect()
    }

    /// The start of every rehearsal. Its waits are those that the leader reports now.
    pub fn plan_present(&mut self) -> Rc<Rehearsal> {
        let viewpoint = self.viewpoint;
        let planner = &mut *self.planner;
        Rc::clone(self.present.get_or_insert_with(|| Rc::new(Rehearsal::begin(planner, viewpoint))))
    }

    /// Where each of these slots would move now with its data. A slot that fits nowhere is left out.
    pub fn find_move_targets<'s>(&mut self, slots: &[&'s SlotId]) -> BTreeMap<&'s SlotId, NodeId> {
        let state = self.viewpoint.state;
        let (observed, verdicts) = self.viewpoint.observe_as_leader();
        self.planner.update_indexes(state, &observed, &verdicts);
        let scope = PlanScope::Unsteady(&self.planner.tracker);
        let mut ctx = PlanContext::new(state, &observed, &verdicts, scope, &self.planner.claimed);
        let mut targets = BTreeMap::new();
        for slot in slots {
            if let Some(service) = state.services.get(&slot.service)
                && let Ok(choice) = choose_node(&ctx, &PlacementRequest::moving(state, slot, &service.spec))
            {
                ctx.reserve_target(slot, &choice.node, &service.spec);
                targets.insert(*slot, choice.node);
            }
        }
        targets
    }

    /// What happens if nobody acts. `None` if the work is used up.
    pub fn rehearse_waiting(&mut self) -> Option<Rc<Rehearsal>> {
        if self.waiting.is_none() {
            let start = Rehearsal::clone(&self.plan_present());
            self.waiting = self.play(start).map(Rc::new);
        }
        self.waiting.clone()
    }

    /// What follows an operator's command. `None` if the command would be refused, or if the work is used up.
    pub fn rehearse_command(&mut self, command: &Command) -> Option<Rehearsal> {
        let mut rehearsal = Rehearsal::clone(&self.plan_present());
        if rehearsal.take_command(command) { self.play(rehearsal) } else { None }
    }

    fn play(&mut self, mut rehearsal: Rehearsal) -> Option<Rehearsal> {
        if !self.is_cut_short && rehearsal.play(self.planner, &mut self.work_left) {
            return Some(rehearsal);
        }
        self.is_cut_short = true;
        None
    }

    /// The choice that has led to this end, with an outcome for each of the slots.
    pub fn read_choice(&self, action: ChoiceAction, end: &Rehearsal, slots: &[SlotId]) -> Choice {
        let outcomes = slots.iter().map(|slot| read_outcome(self.viewpoint, end, slot)).collect();
        Choice { action, outcomes, unlisted: 0, powered_off_in_ms: None }
    }

    /// Puts a decision together. `None` if a rehearsal was cut short, because a missing choice would read as useless.
    pub fn conclude(
        &self,
        question: Question,
        mut choices: Vec<Choice>,
        wait: Choice,
        advised: ChoiceAction,
    ) -> Option<Decision> {
        if self.is_cut_short {
            return None;
        }
        choices.push(wait);
        sort_outcomes(&mut choices);
        Some(Decision { question, choices, advised, is_inferred: self.viewpoint.minority.is_some() })
    }
}
