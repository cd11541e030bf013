//! Sends the orders of a restore to the server of a stack's database, and tells passing faults from lasting ones.

use anyhow::{Context, anyhow};
use quorate_model::ids::{GroupName, SlotId, Token};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseFacts, DatabaseFault, DatabaseOrder, DatabaseRequest};

use crate::{BackupNode, DatabaseTools};

/// A failure that may end without an operator, so that it is no reason to give a restore up.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PassingFault(pub(crate) String);

pub(crate) struct StackServer<'a> {
    node: &'a dyn BackupNode,
    tools: &'a dyn DatabaseTools,
    slot: &'a SlotId,
    project: GroupName,
    pub(crate) database: ProjectDatabase,
}

impl<'a> StackServer<'a> {
    pub(crate) fn find(node: &'a dyn BackupNode, slot: &'a SlotId) -> anyhow::Result<Self> {
        let state = node.state();
        let project = state.services.get(&slot.service).and_then(|service| service.spec.group.clone());
        let (project, database) =
            project.zip(state.find_stack_database(slot).cloned()).context("it no longer has a database")?;
        let tools = node.database_tools().context("this node cannot reach databases")?;
        Ok(Self { node, tools, slot, project, database })
    }

    pub(crate) fn order(&self, order: DatabaseOrder) -> anyhow::Result<DatabaseFacts> {
        let ProjectDatabase { server, name, .. } = &self.database;
        let request = DatabaseRequest { project: self.project.clone(), name: name.clone(), order };
        self.tools.order_database(server, &request).map_err(|fault| {
            let mut text = fault.explain(server, name).to_string();
            let may_erase =
                self.node.state().restores.get(self.slot).is_some_and(|restore| restore.may_erase);
            if may_erase && matches!(fault, DatabaseFault::NoRoom { .. }) {
                text += ". --erase-first erases only files, never a database";
            }
            if fault.is_lasting() { anyhow!(text) } else { anyhow!(PassingFault(text)) }
        })
    }

    pub(crate) fn find_access(&self) -> anyhow::Result<DatabaseAccess> {
        self.tools
            .find_database_access(&self.project)
            .map_err(|error| anyhow!(PassingFault(format!("{error:#}"))))
    }

    /// Changes with each failover and each restore of the server.
    pub(crate) fn find_primary(&self) -> Option<Token> {
        Some(self.node.state().primaries.get(&self.database.server)?.serving()?.token)
    }

    /// Erases those versions among these facts that the cluster has given up. Returns the facts afterwards, if there were any.
    pub(crate) fn erase_given_up(&self, facts: &DatabaseFacts) -> anyhow::Result<Option<DatabaseFacts>> {
        let mut afterwards = None;
        for stored in &facts.beside {
            let state = self.node.state();
            // An outdated State may not know of a recovery, after which nothing counts as given up.
            if self.node.is_current(&state)
                && state.list_erasable_databases(self.slot).contains(&stored.version)
            {
                afterwards = Some(self.order(DatabaseOrder::Erase(stored.version))?);
            }
        }
        Ok(afterwards)
    }
}
