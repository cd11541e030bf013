//! Lets a preview assume that each primary does what the databases of projects need of it.

use quorate_model::asset::Digest;
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, DatabaseTask, DutyOutcome};
use quorate_state::{DatabasePresence, SealedPassword, State};

use crate::preview::dry_run::apply_commands;

/// A duty that is known to fail stays open.
pub(super) fn complete_database_duties(state: &mut State, at: WallMs) {
    loop {
        let hopeful = state
            .project_databases
            .iter()
            .filter(|(_, record)| record.fault.is_none() && record.presence != DatabasePresence::Missing);
        let duties = hopeful.filter_map(|(project, _)| state.list_project_duties(project).into_iter().next());
        let reports: Vec<Command> = duties
            .map(|duty| match duty.task {
                DatabaseTask::GeneratePassword(_) => duty.report(DutyOutcome::Generated(SealedPassword {
                    key: Digest([0; 32]),
                    bytes: Vec::new(),
                })),
                _ => duty.report(DutyOutcome::Done),
            })
            .collect();
        if reports.is_empty()
            || apply_commands(state, &Actor::Planner, at, &reports).iter().all(Result::is_err)
        {
            return;
        }
    }
}
