//! Checks that the server erases no database to which a container has written, until an operator has accepted the loss of
//! those writes, by `--keep` or by a purge.

use std::collections::BTreeMap;

use quorate_model::ids::GroupName;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::{DatabaseOrder, DatabaseRequest};
use quorate_state::command::{Command, DataChange};
use quorate_state::{DatabaseTenure, State};

use super::database_lookups::name_stack_slot;
use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::context::SimContext;
use crate::host::database_server::ServerContents;

/// The databases with writes that nobody has given up, by their serials.
#[derive(Clone, Default)]
pub(super) struct KeptDatabaseChecker(BTreeMap<u64, (GroupName, DatabaseVersion)>);

impl KeptDatabaseChecker {
    pub(super) fn observe_write(&mut self, project: &GroupName, ctx: &SimContext) {
        let Some(own) = ctx.database_server.projects.get(project) else { return };
        if let Some((live, version)) = own.find_live().zip(own.live) {
            self.0.insert(live.serial, (project.clone(), version));
        }
    }

    pub(super) fn observe_commit(&mut self, before: &State, after: &State, accepted: &[&Command]) {
        self.0.retain(|_, (project, version)| {
            let Some(slot) = name_stack_slot(project) else { return true };
            let is_purged =
                after.project_databases.get(project).is_some_and(|it| it.tenure == DatabaseTenure::Purging);
            // The same command first withdraws a choice, which gives up nothing.
            let is_kept = accepted.contains(&&Command::ChangeData(slot.clone(), DataChange::KeepCurrent))
                && after.list_replaced_databases(&slot).is_empty();
            let was_shown = before.list_replaced_databases(&slot).iter().any(|it| it.version == *version)
                || before.current_database_version(&slot) == *version;
            let is_given_up = is_kept && was_shown && after.current_database_version(&slot) != *version;
            !is_purged && !is_given_up
        });
    }

    pub(super) fn check_order(
        &self,
        DatabaseRequest { project, order, .. }: &DatabaseRequest,
        (before, after): (&ServerContents, &ServerContents),
        ctx: &mut SimContext,
    ) -> CheckResult {
        let Some((before, after)) = before.get(project).zip(after.get(project)) else { return Ok(()) };
        for (version, database) in &before.versions {
            if after.versions.get(version).is_some_and(|kept| kept.serial == database.serial) {
                continue;
            }
            let is_purge = *order == DatabaseOrder::Purge;
            ctx.count_event(if is_purge {
                CoverageEvent::DatabasesPurged
            } else {
                CoverageEvent::DatabasesErased
            });
            if self.0.contains_key(&database.serial) {
                return Err(format!(
                    "{order:?} erases the version {version} of {project}, whose writes nobody gave up"
                ));
            }
        }
        Ok(())
    }
}
