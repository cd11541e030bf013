//! A change of the cluster's secret while it runs. Every node first takes the new one as well, then uses it; the old one
//! is taken until an operator ends it. No step begins before every node has taken the one before.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::State;
use crate::access::SecretPhase;
use crate::ids::{NodeId, Revision};

/// The change that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretChange {
    /// The revision that began it.
    pub begun: Revision,
    /// The SHA-256 of the new secret.
    pub digest: [u8; 32],
    /// The new secret, for those who know the old one.
    pub sealed: Vec<u8>,
    /// How far it is.
    pub phase: SecretPhase,
    /// The nodes that have done what this phase asks of them.
    pub ready: BTreeSet<NodeId>,
}

impl State {
    /// The nodes that the change of the secret waits for.
    pub fn nodes_without_new_secret(&self) -> impl Iterator<Item = &NodeId> {
        let change = self.secret_change.as_ref().filter(|change| change.phase < SecretPhase::Switched);
        let ready = change.map(|change| &change.ready);
        // A cell has its parent's secret from its own files.
        let nodes = self.nodes.iter().filter(|(_, record)| !record.facts.is_cell()).map(|(node, _)| node);
        nodes.filter(move |node| ready.is_some_and(|ready| !ready.contains(*node)))
    }
}
