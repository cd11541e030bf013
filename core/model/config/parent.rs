//! The `parent:` section of a node's file.

use std::collections::BTreeMap;

use super::parse::ConfigFile;
use crate::ids::NodeId;

/// The parent cluster that this cluster joins as a cell. Used while this node is the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentConfig {
    /// The cell's name as a node of the parent.
    pub name: NodeId,
    /// The file that holds the parent's join token.
    pub token_file: String,
    /// For the parent's placement.
    pub labels: BTreeMap<String, String>,
}

impl ConfigFile<'_> {
    pub(super) fn parse_parent(&self) -> Option<ParentConfig> {
        let section = self
            .root
            .get("parent")
            .filter(|_| self.get("parent.name").or(self.get("parent.token_file")).is_some())?;
        let (Some(name), Some(_)) = (self.get("parent.name"), self.get("parent.token_file")) else {
            return section.report_error(
                "a cell needs a name and its parent's token",
                "write name: site-a and token_file: /etc/quorate/parent.token",
            );
        };
        Some(ParentConfig {
            name: name.parse_with(256, "write a name such as site-a", str::parse::<NodeId>)?,
            token_file: self.parse_path("parent.token_file")?,
            labels: self.parse_labels("parent.labels"),
        })
    }

    /// Rejects the keys that need a Raft log or the whole State, which an agent lacks.
    pub(super) fn check_agent_keys(&self) {
        if let Some(field) = self.get("bootstrap").filter(|field| field.parse_bool() == Some(true)) {
            field.report_error::<()>("an agent cannot create a cluster", "let it join one");
        }
        for key in ["backup.dir", "backup.command", "dns.port", "notify.receivers", "parent.name"] {
            if let Some(field) = self.get(key).filter(|field| !field.is_empty_list()) {
                field.report_error::<()>(
                    "an agent does not know the whole cluster",
                    "give this to a node with a log",
                );
            }
        }
    }
}
