//! Shows what happens to the databases of projects to their checkers, and says when those have come to rest.

use quorate_model::ids::{Revision, ServiceName};
use quorate_state::State;
use quorate_state::command::{Actor, Command, Proposal};

use super::data_rollbacks::DataRollbackChecker;
use super::database_choice::ChoiceChecker;
use super::database_lookups::{find_claim, name_stack_slot};
use super::database_neighbours::NeighbourChecker;
use super::kept_databases::KeptDatabaseChecker;
use super::{InvariantBreach, InvariantCheckers, database_access};
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;

pub(crate) const HAS_ACCESS: &str = "no_container_is_without_its_database_or_login";
pub(crate) const ONE_CHOICE: &str = "files_and_database_belong_to_one_choice";
pub(crate) const SPARES_OTHERS: &str = "a_way_back_changes_no_other_database";
pub(crate) const KEEPS_WRITES: &str = "no_database_with_unaccepted_writes_is_erased";
pub(crate) const ROLLS_BACK: &str = "a_rollback_with_data_undoes_the_migration";

#[derive(Clone, Default)]
pub(super) struct DatabaseHistory {
    choice: ChoiceChecker,
    neighbours: NeighbourChecker,
    kept: KeptDatabaseChecker,
    rollbacks: DataRollbackChecker,
}

/// The commands of operators that this entry has carried out.
fn list_accepted<'a>(before: &State, after: &State, proposals: &'a [Proposal]) -> Vec<&'a Command> {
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
                vec![(ROLLS_BACK, history.rollbacks.check_commit(known, state, &accepted, ctx))]
            }
            TrueEvent::Spawned { host, process } => {
                let history = &mut self.databases;
                history.choice.observe_start(process);
                history.rollbacks.observe_start(known, process);
                let project = process.spec.uses_database.as_ref();
                let Some((project, claim)) = project.zip(find_claim(known, process)) else { return Ok(()) };
                history.kept.observe_write(project, ctx);
                vec![
                    (HAS_ACCESS, database_access::check_start(known, project, process, claim, ctx)),
                    (ONE_CHOICE, history.choice.check_start(known, project, &hosts[*host], process, ctx)),
                    (ROLLS_BACK, history.rollbacks.check_start(known, project, process, ctx)),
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
                    (HAS_ACCESS, database_access::check_order(known, request, change, &users, ctx)),
                    (ONE_CHOICE, history.choice.check_order(known, &request.project, change, &users, ctx)),
                    (SPARES_OTHERS, history.neighbours.check_order(known, &request.project, change)),
                    (KEEPS_WRITES, history.kept.check_order(request, change, ctx)),
                ]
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
        self.name_breach(ROLLS_BACK, self.databases.rollbacks.check_settled(state, hosts))
    }
}

/// True if the service belongs to a project with a database, whose server truly takes no writes. `check_serving` judges
/// whether that is right.
pub(super) fn lacks_server(state: &State, name: &ServiceName, ctx: &SimContext) -> bool {
    let project = state.services.get(name).and_then(|service| service.spec.group.as_ref());
    project.is_some_and(|project| state.project_databases.contains_key(project))
        && ctx.database_server.find_primary_host(ctx.now_us).is_none()
}

/// After the heal, a server with a primary has done all that is asked of it.
pub(super) fn check_at_rest(state: &State, ctx: &SimContext) -> CheckResult {
    if ctx.database_server.find_primary_host(ctx.now_us).is_none() {
        return Ok(());
    }
    for project in state.project_databases.keys() {
        if let Some(duty) = state.list_project_duties(project).first() {
            return Err(format!("the database of {project} still needs {:?}", duty.task));
        }
        let Some(slot) = name_stack_slot(project) else { continue };
        if state.find_open_restore(&slot).is_some() && state.find_dumped_database(&slot).is_some() {
            return Err(format!(
                "the restore of {project} is not answered: {:?}",
                state.find_data_rollback(project)
            ));
        }
    }
    Ok(())
}
