//! `split_brain.autonomous_shutdown: off`: nodes that are cut off stop nothing by themselves. Their guards hold no
//! deadlines then, so that silence proves nothing of them. A guard lets go of its deadlines only after State says so,
//! and counts as armed only after it holds them again.

use super::{InventoryStatus, NodeRecord, State};
use crate::ids::{NodeId, Revision};
use crate::observation::{GuardReport, Unavailable};
use crate::units::Millis;

/// Begins what a node says of its guard while the switch is off.
const SWITCHED_OFF: &str = "split_brain.autonomous_shutdown is off";

impl State {
    /// What this node says of its guard in State: whether it is armed, and why it is not.
    pub fn armed_fact(&self, guard: &GuardReport) -> (bool, Option<Unavailable>) {
        match self.why_deadlines_are_lifted() {
            Some(why) => (false, Some(why)),
            None => (guard.armed, guard.unarmed.clone()),
        }
    }

    /// Does this node's guard hold a longer lease than a recovered State allows for? The terms that it was given by may be
    /// among what is gone. Until it is short enough the node reports its guard as not answering, so that its inventory is
    /// not taken and its silence proves nothing.
    pub fn is_lease_of_lost_terms(&self, node: &NodeId, time_left: Millis) -> bool {
        time_left > self.cluster.settings.terms.lease
            && self.nodes.get(node).is_some_and(|record| record.inventory == InventoryStatus::Unheard)
    }

    /// May this node's guard let everything run on when its lease ends? `answered` is the revision that its newest lease
    /// names: an older State may not know that others rely on the deadlines again.
    pub fn may_lift_deadlines(&self, node: &NodeId, answered: Revision) -> bool {
        self.revision >= answered && self.are_deadlines_lifted(node)
    }

    /// Do instances on this node run on when it is cut off, whatever their priority?
    pub fn are_deadlines_lifted(&self, node: &NodeId) -> bool {
        let (Some(why), Some(record)) = (self.why_deadlines_are_lifted(), self.nodes.get(node)) else {
            return false;
        };
        !record.facts.armed && record.facts.unarmed.as_ref() == Some(&why)
    }

    /// Is the switch on again, while this node has not said yet that its guard holds deadlines?
    pub fn may_not_know_its_deadlines(&self, record: &NodeRecord) -> bool {
        let lifted = record.facts.unarmed.as_ref().is_some_and(|it| it.why.starts_with(SWITCHED_OFF));
        self.cluster.settings.autonomous_shutdown && !record.facts.armed && lifted
    }

    /// Why no guard is armed while the switch is off. It names the last change of the settings: what a node said before
    /// that change does not count.
    fn why_deadlines_are_lifted(&self) -> Option<Unavailable> {
        let cluster = &self.cluster;
        (!cluster.settings.autonomous_shutdown).then(|| Unavailable {
            why: format!(
                "{SWITCHED_OFF} (settings of revision {}), so a node that is cut off stops nothing by itself",
                cluster.settings_changed
            ),
            remedy: "switch it on if exclusive services are to start elsewhere after silence alone"
                .to_owned(),
        })
    }
}
