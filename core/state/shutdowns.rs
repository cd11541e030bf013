//! What State knows of a host that shuts down.
//!
//! The node announces the shutdown as one of its facts, and its next process withdraws it by not repeating it. So a
//! shutdown needs no command of its own, leaves no cordon behind, and works before an upgrade is finished. The
//! announcement is never evidence: claims on such a node end as all others do.

use quorate_formats::events::SHUT_DOWN;
use quorate_model::ids::NodeId;
use quorate_model::units::Millis;

use crate::command::Command;
use crate::{NodeRecord, NodeStanding, ShutdownPhase, State};

/// How long a host that has shut down is expected to return. Afterwards it counts as lost: it raises an alert, and
/// `state.max_loss` decides whether its instances start on older data. Large servers take minutes to boot.
pub const EXPECTED_RETURN: Millis = Millis(600_000);

impl NodeRecord {
    /// The phase of the shutdown that the node has announced in its recorded boot, if any.
    pub fn shutdown_phase(&self) -> Option<ShutdownPhase> {
        let (phase, boot) = self.facts.shutdown.as_ref()?;
        (*boot == self.boot).then_some(*phase)
    }

    /// True if the node is lost after it announced a shutdown, and nobody has powered it off or declared it dead. Its host
    /// is probably rebooting, even if it ran out of time or lost its network before the handover was complete.
    pub fn may_be_rebooting(&self) -> bool {
        self.shutdown_phase().is_some() && self.is_lost() && self.proof().is_none() && self.is_settled()
    }

    /// True if the node will stay and run services, so that an only voter which shuts down should give it the vote.
    pub fn can_inherit_vote(&self) -> bool {
        !self.is_lost() && !self.witness && !self.leaving && self.shutdown_phase().is_none()
    }

    /// The command that records the end of this node's shutdown. It ends the node's lease.
    pub fn complete_shutdown(&self) -> Command {
        let because = vec![SHUT_DOWN.to_owned()];
        Command::MarkLost { node: self.facts.node.clone(), lease_epoch: self.lease_epoch, because }
    }
}

impl State {
    /// The phase of the node's shutdown, if it has announced one.
    pub fn shutdown_phase(&self, node: &NodeId) -> Option<ShutdownPhase> {
        self.nodes.get(node)?.shutdown_phase()
    }

    /// True if the node's data are awaited for [`EXPECTED_RETURN`], whatever loss their services allow.
    pub fn is_return_awaited(&self, node: &NodeId) -> bool {
        self.has_shut_down(node) || self.nodes.get(node).is_some_and(NodeRecord::may_be_rebooting)
    }

    /// True from the end of the node's shutdown until it rejoins, or is fenced or attested dead. A node that fell silent
    /// during its shutdown is simply lost.
    pub fn has_shut_down(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|record| {
            matches!(&record.standing, NodeStanding::Lost { because, proof: None, .. } if *because == [SHUT_DOWN])
                && record.is_settled()
                && self.slots.claimed_by(node).next().is_none()
        })
    }
}
