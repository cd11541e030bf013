//! Shows what happens to the clones of projects to their checkers.

use quorate_model::project_clone::ClonePurpose;
use quorate_state::{CloneStage, State};

use super::clone_data::CloneDataChecker;
use super::clone_ends::CloneEndChecker;
use super::project_databases::list_accepted;
use super::{InvariantBreach, InvariantCheckers, clone_neighbours, clone_seal};
use crate::ground_truth::TrueEvent;
use crate::host::context::SimContext;
use crate::host::{SimHost, true_wall_clock};
use crate::{CoverageEvent, Invariant};

#[derive(Clone, Default)]
pub(super) struct CloneHistory {
    data: CloneDataChecker,
    ends: CloneEndChecker,
}

fn count_changes(before: &State, after: &State, ctx: &mut SimContext) {
    for (name, clone) in after.project_clones.iter() {
        let Some(known) = before.project_clones.get(name).filter(|known| known.since == clone.since) else {
            ctx.count_event(CoverageEvent::ProjectClonesMade);
            continue;
        };
        if known.failure != clone.failure {
            ctx.count_event(CoverageEvent::ProjectClonesWithoutData);
        }
        match clone.stage {
            stage if stage == known.stage => {}
            CloneStage::Emptying => ctx.count_event(CoverageEvent::ProjectClonesEmptied),
            CloneStage::Ending
                if clone.order.purpose != ClonePurpose::Proof
                    && clone.expires <= true_wall_clock(ctx.now_us) =>
            {
                ctx.count_event(CoverageEvent::ProjectClonesExpired);
            }
            CloneStage::Ending | CloneStage::Open => {}
        }
    }
    for _ in before.project_clones.keys().filter(|name| !after.project_clones.contains_key(*name)) {
        ctx.count_event(CoverageEvent::ProjectClonesForgotten);
    }
    for (project, proofs) in after.proofs.iter() {
        let known = before.proofs.get(project).and_then(|known| known.last.as_ref());
        if let Some(proof) = proofs.last.as_ref().filter(|proof| known != Some(proof)) {
            let has_passed = proof.failure.is_none();
            ctx.count_event(if has_passed {
                CoverageEvent::ProofsPassed
            } else {
                CoverageEvent::ProofsFailed
            });
        }
    }
}

impl InvariantCheckers {
    /// Must be called before `self.data` has seen the event.
    pub(super) fn check_project_clones(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let Some(known) = self.data.state.as_ref().filter(|_| ctx.has_releases) else { return Ok(()) };
        let verdicts = match event {
            TrueEvent::Committed { state, entry, .. } => {
                count_changes(known, state, ctx);
                if !state.project_clones.is_empty()
                    && entry.proposals().iter().any(|it| it.command.find_data_change().is_some())
                {
                    self.clones.data.observe_commit(state, &list_accepted(known, state, entry.proposals()));
                }
                vec![
                    (
                        Invariant::ClonesAndProofsEndAndLeaveNothing,
                        self.clones.ends.check_commit(known, state),
                    ),
                    (
                        Invariant::ACloneHasNothingOfItsOriginal,
                        clone_seal::check_backups(state, &ctx.repository),
                    ),
                ]
            }
            TrueEvent::Spawned { host, process } if process.spec.is_of_clone() => vec![
                (Invariant::ACloneHasNothingOfItsOriginal, clone_seal::check_start(known, process)),
                (
                    Invariant::NoCloneStartsWithoutItsData,
                    self.clones.data.check_start(known, &hosts[*host], process, ctx),
                ),
            ],
            TrueEvent::Planned(planned) => {
                vec![(
                    Invariant::NoCloneKeepsProductionFromRunning,
                    clone_neighbours::check_plan(&planned.0, &planned.2),
                )]
            }
            _ => Vec::new(),
        };
        verdicts.into_iter().try_for_each(|(name, result)| self.name_breach(name, result))
    }

    /// Operators delete no clone before all else runs, so work that waits for one never comes to rest.
    pub(crate) fn name_unsettled(&self, why: String) -> InvariantBreach {
        match self.data.state.as_ref().and_then(|state| state.project_clones.keys().next()) {
            Some(clone) => (Invariant::NoCloneKeepsProductionFromRunning, format!("beside {clone}, {why}")),
            None => (Invariant::AfterTheHealAllPlaceableWorkRuns, why),
        }
    }

    /// Checks, after the heal, that no clone is left.
    pub(crate) fn check_clones_ended(&self, hosts: &[SimHost]) -> Result<(), InvariantBreach> {
        let Some(state) = &self.data.state else { return Ok(()) };
        self.name_breach(
            Invariant::ClonesAndProofsEndAndLeaveNothing,
            self.clones.ends.check_ended(state, hosts),
        )
    }
}
