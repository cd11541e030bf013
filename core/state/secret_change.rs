//! Rotates the cluster's secret while the cluster runs. Every node first accepts the new secret as well, and then uses
//! it. The old secret is accepted until an operator ends it. No phase begins before every node has completed the
//! previous one.

use std::collections::BTreeSet;

use quorate_model::access::SecretPhase;
use quorate_model::ids::{NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::State;

/// The secret change in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretChange {
    /// The revision that began it.
    pub begun: Revision,
    /// The SHA-256 of the new secret.
    pub digest: [u8; 32],
    /// The new secret, encrypted with the old one.
    pub sealed: Vec<u8>,
    /// How far it is.
    pub phase: SecretPhase,
    /// The nodes that have completed this phase.
    pub ready: BTreeSet<NodeId>,
}

impl State {
    /// The nodes that the change of the secret waits for.
    pub fn nodes_without_new_secret(&self) -> impl Iterator<Item = &NodeId> {
        let change = self.secret_change.as_ref().filter(|change| change.phase < SecretPhase::Switched);
        let ready = change.map(|change| &change.ready);
        // A cell reads its parent's secret from its own files.
        let nodes = self.nodes.iter().filter(|(_, record)| !record.facts.is_cell()).map(|(node, _)| node);
        nodes.filter(move |node| ready.is_some_and(|ready| !ready.contains(*node)))
    }
}
