//! Checks that advice never runs anything twice, and never loses data that it did not name. The other invariants excuse
//! every loss that an operator's entry in the log allows; this one asks what the operator was told, and in which situation.

use std::collections::BTreeMap;

use quorate_model::data::MaxLoss;
use quorate_model::ids::{SlotId, Token};
use quorate_state::{Act, DataHome, State};

use crate::Invariant;
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::process::SimProcess;
use crate::world::SimWorld;

#[derive(Clone, Default)]
pub(super) struct HarmJudge {
    /// The newest State that was committed.
    state: State,
    /// The act that was followed last on call. Nothing is judged before the first one.
    last_act: Option<Act>,
    /// The process that wrote last to each slot's data, by its serial and its token.
    writers: BTreeMap<SlotId, (u64, Token)>,
    /// The slots whose next start may lack writes, each with the data on a lost node for which that was accepted.
    accepted: BTreeMap<SlotId, Option<DataHome>>,
}

impl HarmJudge {
    pub(super) fn note_act(&mut self, act: &Act) {
        if self.last_act.replace(act.clone()).is_none() {
            self.forget_unsettled_slots();
        }
        // An accepted loss is used up once an instance has run on the chosen data.
        self.accepted.retain(|slot, _| {
            let written = self.writers.get(slot).map(|(_, token)| *token);
            self.state.data.get(slot).is_some_and(|data| data.choice.is_some())
                || self.state.data_home(slot).map(|home| home.generation) != written
        });
        match act {
            Act::KeepData(slot) if self.state.find_reverted_home(slot).is_some() => {
                self.accepted.insert(slot.clone(), None);
            }
            Act::UseCopy(slot, ..) | Act::Restore(slot, _) | Act::StartEmpty(slot) => {
                let counts_on_return =
                    |home: &DataHome| matches!(act, Act::UseCopy(_, node, _) if *node == home.node);
                let lost = self
                    .state
                    .data_home(slot)
                    .filter(|home| self.state.is_data_home_lost(slot) && !counts_on_return(home));
                self.accepted.insert(slot.clone(), lost.cloned());
            }
            Act::Purge(service) => self.writers.retain(|slot, _| slot.service != *service),
            _ => {}
        }
    }

    /// Other operators may have given up the writes of these slots, without any advice.
    fn forget_unsettled_slots(&mut self) {
        let state = &self.state;
        self.writers.retain(|slot, _| {
            state.data.get(slot).is_some_and(|data| data.choice.is_none() && data.pending.is_none())
                && state.find_open_restore(slot).is_none()
        });
    }

    pub(super) fn check_event(
        &mut self,
        event: &TrueEvent,
        world: &SimWorld,
    ) -> Result<(), (Invariant, String)> {
        match event {
            TrueEvent::Committed { state, .. } => {
                // Before any advice, a generation on which nothing has run yet may hold any data.
                if self.last_act.is_none() {
                    self.writers.retain(|slot, _| state.data_home(slot) == self.state.data_home(slot));
                }
                // A clone that has ended takes its data along, and the next one of that name begins anew.
                let before = &self.state;
                self.writers.retain(|slot, _| {
                    state.services.contains_key(&slot.service)
                        || before.find_clone_of(&slot.service).is_none()
                });
                self.state = State::clone(state);
                // A loss was accepted because the data were out of reach, and now they are back.
                self.accepted.retain(|slot, lost| {
                    lost.is_none() || state.is_data_home_lost(slot) || state.data_home(slot) != lost.as_ref()
                });
            }
            TrueEvent::Spawned { host, process } => {
                let earlier = self
                    .writers
                    .insert(process.slot.clone(), (process.serial, process.token))
                    .map(|(serial, _)| serial);
                // Another operator has asked for this restore, which waits for its download or its database.
                if self.state.find_open_restore(&process.slot).is_some() {
                    self.writers.remove(&process.slot);
                }
                let Some(act) = self.last_act.clone() else { return Ok(()) };
                let blame = |invariant, detail| (invariant, format!("after the advice `{act}`, {detail}"));
                check_alone(*host, process, world)
                    .map_err(|detail| blame(Invariant::AdviceNeverRunsAnythingTwice, detail))?;
                self.check_data(process, earlier)
                    .map_err(|detail| blame(Invariant::AdviceLosesOnlyDataThatItNames, detail))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_data(&self, process: &SimProcess, earlier: Option<u64>) -> CheckResult {
        let SimProcess { slot, spec, found_writes, .. } = process;
        // The members of a database get their writes from one another, which `invariants/primaries.rs` judges.
        if spec.state.dir.is_none()
            || spec.has_primary()
            || earlier.is_none_or(|writer| writer == found_writes.writer)
        {
            return Ok(());
        }
        let is_chosen = self
            .state
            .data
            .get(slot)
            .and_then(|data| data.displaced.last())
            .is_some_and(|left| left.chosen_by.is_some());
        let is_allowed_by_file = self.state.max_loss_of(&slot.service) == MaxLoss::All
            || (spec.standby_loss_limit().is_some() && !is_chosen);
        if self.accepted.contains_key(slot) || is_allowed_by_file {
            return Ok(());
        }
        Err(format!("{slot} starts with {found_writes}, which are not its newest"))
    }
}

fn check_alone(host: usize, process: &SimProcess, world: &SimWorld) -> CheckResult {
    let is_twin = |other: &SimProcess| other.slot == process.slot && other.serial != process.serial;
    match world.hosts.iter().find(|other| other.processes.iter().any(is_twin)) {
        Some(other) if process.spec.exclusive == Some(true) => {
            Err(format!("{} runs on {} and on {}", process.slot, world.hosts[host].name, other.name))
        }
        Some(_) | None => Ok(()),
    }
}
