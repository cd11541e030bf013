//! Checks that an order for one project changes the database of no other, and that a database is exchanged only in a
//! project whose own data an operator has named.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_state::State;
use quorate_state::command::{Command, DataChange};

use super::database_lookups::name_stack_slot;
use crate::ground_truth::CheckResult;
use crate::host::database_server::ServerContents;

/// The stacks for which other data were chosen, or that were deleted and may begin again on a backup.
#[derive(Clone, Default)]
pub(super) struct NeighbourChecker(BTreeSet<ServiceName>);

impl NeighbourChecker {
    pub(super) fn observe_commit(&mut self, accepted: &[&Command]) {
        for command in accepted {
            if let Command::DeleteService { service } | Command::PurgeService { service } = command {
                self.0.insert(service.clone());
            } else if let Some((slot, change)) = command.find_data_change()
                && !matches!(change, DataChange::RequestBackup | DataChange::KeepCurrent)
            {
                self.0.insert(slot.service.clone());
            }
        }
    }

    pub(super) fn check_order(
        &self,
        state: &State,
        project: &GroupName,
        (before, after): (&ServerContents, &ServerContents),
    ) -> CheckResult {
        let mut others = before.iter().filter(|(other, _)| *other != project);
        if let Some((other, _)) = others.find(|(other, own)| after.get(*other) != Some(*own)) {
            return Err(format!("an order for {project} changes the database of {other}"));
        }
        let find_live = |server: &ServerContents| server.get(project)?.live;
        let is_named = name_stack_slot(project).is_some_and(|slot| self.0.contains(&slot.service));
        // A clone gets its database by such an exchange, before it has any files. So does a project whose data a
        // recovery has forgotten, and which begins on a backup again.
        let is_first_start = (state.project_clones.contains_key(project) || state.cluster.recovery.is_some())
            && name_stack_slot(project).is_some_and(|slot| state.data_home(&slot).is_none());
        let may_change = is_named || is_first_start;
        if find_live(before).is_some() && find_live(before) != find_live(after) && !may_change {
            return Err(format!("the database of {project} is replaced, although nobody has asked for that"));
        }
        Ok(())
    }
}
