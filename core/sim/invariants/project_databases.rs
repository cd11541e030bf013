//! Shows what happens to the databases of projects to their checkers.

use quorate_model::ids::Revision;
use quorate_state::State;
use quorate_state::command::{Actor, Command, Proposal};

use super::data_rollbacks::DataRollbackChecker;
use super::database_choice::ChoiceChecker;
use super::database_lookups::find_claim;
use super::database_neighbours::NeighbourChecker;
use super::kept_databases::KeptDatabaseChecker;
use super::{InvariantBreach, InvariantCheckers, database_access};
use crate::Invariant;
use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;

#[derive(Clone, Default)]
pub(super) struct DatabaseHistory {
    choice: ChoiceChecker,
    neighbours: NeighbourChecker,
    kept: KeptDatabaseChecker,
    rollbacks: DataRollbackChecker,
}

/// The commands of operators that this entry has carried out.
pub(super) fn list_accepted<'a>(
    before: &State,
    after: &State,
    proposals: &'a [Proposal],
) -> Vec<&'a Command> {
    let is_asked = |proposal: &Proposal| matches!(proposal.actor, Actor::Operator { .. });
    // Around a recovery, one State does not follow from the other, so the answers cannot be computed again.
    if !proposals.iter().any(is_asked) || after.revision != Revision(before.revision.0 + 1) {
        return proposals.iter().filter(|it| is_asked(it)).map(|it| &it.command).collect();
    }
    let answers = before.clone().apply(after.revision, proposals).answers;
    let accepted = proposals.iter().zip(answers).filter(|(proposal, answer)| {
        is_asked(proposal) && answer.revision == after.revision && answer.result.is_ok()
    });
    accepted.map(|(proposal, _)| &proposal.command).collect()
}

impl InvariantCheckers {
    /// Must be called before `self.data` has seen the event.
    pub(super) fn check_project_databases(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let Some(known) = self.data.state.as_ref() else { return Ok(()) };
        let verdicts = match event {
            TrueEvent::Committed { state, entry, .. }
                if !known.project_databases.is_empty() || !state.project_databases.is_empty() =>
            {
                let accepted = list_accepted(known, state, entry.proposals());
                let history = &mut self.databases;
                history.choice.observe_commit(known, state, &accepted, ctx);
                history.neighbours.observe_commit(&accepted);
                history.kept.observe_commit(known, state, &accepted);
                vec![(
                    Invariant::ARollbackWithDataUndoesTheMigration,
                    history.rollbacks.check_commit(known, state, &accepted, ctx),
                )]
            }
            TrueEvent::Spawned { host, process } => {
                let history = &mut self.databases;
                history.choice.observe_start(process);
                history.rollbacks.observe_start(known, process);
                let project = process.spec.uses_database.as_ref();
                let Some((project, claim)) = project.zip(find_claim(known, process)) else { return Ok(()) };
                history.kept.observe_write(project, ctx);
                vec![
                    (
                        Invariant::NoContainerIsWithoutItsDatabaseOrLogin,
                        database_access::check_start(known, project, process, claim, ctx),
                    ),
                    (
                        Invariant::FilesAndDatabaseBelongToOneChoice,
                        history.choice.check_start(known, project, &hosts[*host], process, ctx),
                    ),
                    (
                        Invariant::ARollbackWithDataUndoesTheMigration,
                        history.rollbacks.check_start(known, project, process, ctx),
                    ),
                ]
            }
            TrueEvent::DatabaseOrdered { request, before, after } => {
                let excused = self.excused_hosts(hosts, ctx.now_us);
                let judged = hosts.iter().filter(|host| !excused.contains(&host.index));
                let mut users = Vec::from_iter(judged.flat_map(|host| &host.processes));
                users.retain(|process| process.spec.uses_database.as_ref() == Some(&request.project));
                let history = &mut self.databases;
                let change = (before, after);
                vec![
                    (
                        Invariant::NoContainerIsWithoutItsDatabaseOrLogin,
                        database_access::check_order(known, request, change, &users, ctx),
                    ),
                    (
                        Invariant::FilesAndDatabaseBelongToOneChoice,
                        history.choice.check_order(known, &request.project, change, &users, ctx),
                    ),
                    (
                        Invariant::AWayBackChangesNoOtherDatabase,
                        history.neighbours.check_order(known, &request.project, change),
                    ),
                    (
                        Invariant::NoDatabaseWithUnacceptedWritesIsErased,
                        history.kept.check_order(request, change, ctx),
                    ),
                ]
            }
            // The entries that the survivors replay may be about an earlier rollback than the one that is judged.
            TrueEvent::Forked { .. } => {
                self.databases.rollbacks.forget_all();
                Vec::new()
            }
            TrueEvent::MemberInitialized { .. } => {
                self.databases.choice.forget_all();
                self.databases.rollbacks.forget_all();
                Vec::new()
            }
            _ => Vec::new(),
        };
        verdicts.into_iter().try_for_each(|(name, result)| self.name_breach(name, result))
    }

    pub(super) fn check_final_databases(&self, hosts: &[SimHost]) -> Result<(), InvariantBreach> {
        let Some(state) = &self.data.state else { return Ok(()) };
        self.name_breach(
            Invariant::ARollbackWithDataUndoesTheMigration,
            self.databases.rollbacks.check_settled(state, hosts),
        )
    }
}
