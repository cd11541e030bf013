//! Rotates the cluster's secret while the cluster runs. Every node first accepts the new secret as well, and then uses
//! it. The old secret is accepted until an operator ends it. No phase begins before every node has completed the
//! previous one.

use quorate_model::access::SecretPhase;
use quorate_model::ids::NodeId;

use super::State;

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
