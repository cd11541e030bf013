//! Which boots of a node are in doubt because a clone of its host was heard, and which namesakes on its own host.

use quorate_model::ids::{BootId, Endpoint, HardwareId, NodeId};
use serde::{Deserialize, Serialize};

use crate::command::{NodeAdmission, NodeFacts};
use crate::{Act, CloneSign, Rejection, SecondHost, State, advise};

/// What a host says of itself that a copy of its disk does not share.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostMarks {
    /// Its first address for other nodes.
    pub address: Option<String>,
    /// The identity of its hardware, if the node can read one.
    pub hardware: Option<HardwareId>,
}

impl HostMarks {
    pub fn of_facts(facts: &NodeFacts) -> Self {
        Self { address: facts.endpoints.first().map(Endpoint::address), hardware: facts.hardware.clone() }
    }
}

impl State {
    /// The second host that speaks as this node, while that doubt is open.
    pub fn second_host(&self, node: &NodeId) -> Option<&SecondHost> {
        self.clones.get(node).filter(|clones| clones.is_open).map(|clones| &clones.second_host)
    }

    /// True while two hosts that nothing tells apart speak as this node. A new boot may then be that of either.
    pub fn doubts_reboots(&self, node: &NodeId) -> bool {
        self.second_host(node).is_some_and(|host| host.sign == CloneSign::HeardInTurn)
    }

    /// True if this boot must not become the node's, because it is or may be that of a clone.
    pub fn is_doubted_boot(&self, node: &NodeId, boot: &BootId) -> bool {
        let Some(clones) = self.clones.get(node) else { return false };
        let is_recorded = self.nodes.get(node).is_some_and(|record| record.boot == *boot);
        !is_recorded && (clones.boots.contains(boot) || self.doubts_reboots(node))
    }

    /// Refuses a new data directory at another path of a lost node's host, while instances may run under the old one.
    /// The newcomer's guard cannot see those instances, so it would acknowledge stops that have not happened. A witness
    /// has no instances, so it may return at any path.
    ///
    /// The leader asks this before it proposes an admission. `apply` cannot, because older releases apply the same log.
    pub fn check_same_guard(&self, admission: &NodeAdmission) -> Result<(), Rejection> {
        let node = &admission.facts.node;
        let Some(record) = self.nodes.get(node) else { return Ok(()) };
        let guards = record.facts.guard_name.as_ref().zip(admission.facts.guard_name.as_ref());
        let is_beside_old_guard = record.is_lost()
            && !record.witness
            && (&record.machine, &record.boot) == (&admission.machine, &admission.boot)
            && record.disk != admission.disk
            && guards.is_some_and(|(old, new)| old != new);
        let claimed = self.claims_on_node(node).next().map(|(slot, _)| slot.to_string());
        let running = claimed.or_else(|| (!record.is_settled()).then(|| "instances".to_owned()));
        let Some(running) = running.filter(|_| is_beside_old_guard) else { return Ok(()) };
        Err(Rejection::Refused {
            because: format!(
                "{running} may still run on this host, under the earlier data directory of {node}"
            ),
            remedy: advise!(
                "start {node} on that directory and drain it first, or reboot this host. If you know that nothing of \
                 {node} runs: {attest}",
                attest = Act::Attest(node.clone())
            ),
        })
    }
}
