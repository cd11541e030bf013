//! Begins and ends holds, and refuses what a hold forbids.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::HoldChange;
use crate::event::Severity;
use crate::{Act, Hold, Rejection, Reply, advise};

/// A held service does not fail over, so a forgotten hold has to end by itself.
const MAX_HOLD: Millis = Millis(7 * 24 * 3_600_000);

impl EntryApplier<'_> {
    pub(super) fn change_hold(&mut self, name: &ServiceName, change: &HoldChange) -> CommandResult {
        self.require_service(name)?;
        let until = self.state.holds.get(name).map(|hold| hold.until);
        let text = match change {
            HoldChange::Begin { span, reason } => return self.begin_hold(name, *span, reason),
            HoldChange::Release if until.is_some() => format!("{name} is no longer held"),
            HoldChange::Expire(at) if until == Some(*at) => format!("the hold of {name} has expired"),
            HoldChange::Release | HoldChange::Expire(_) => return Ok(Reply::Unchanged),
        };
        self.state.holds.remove(name);
        self.note_hold(name, text);
        Ok(Reply::Accepted)
    }

    fn begin_hold(&mut self, name: &ServiceName, span: Millis, reason: &str) -> CommandResult {
        self.refuse_job(name, "`quorate job pause` pauses its schedule")?;
        self.require_live_service(name)?;
        if span == Millis(0) || span > MAX_HOLD {
            return Err(refused(
                "a hold lasts more than 0 seconds and at most 7 days",
                "give a time such as 1h",
            ));
        }
        let find_cell = |node| self.state.nodes.get(node).filter(|node| node.facts.is_cell());
        if let Some(cell) = self.state.claims_of(name).find_map(|(_, claim)| find_cell(&claim.node)) {
            let because =
                format!("{name} runs in the cell {}, which restarts instances by itself", cell.facts.node);
            return Err(refused(because, "hold the service in that cell"));
        }
        let hold = Hold {
            until: self.at + span,
            by: self.requester_name(),
            reason: truncate_text(reason, limits::TEXT_BYTES),
        };
        self.note_hold(name, format!("{name} is {}", hold.describe()));
        self.state.holds.insert(name.clone(), hold);
        Ok(Reply::Accepted)
    }

    fn note_hold(&mut self, name: &ServiceName, text: String) {
        // The new revision makes stale whatever was confirmed without knowing of the hold, and notifies the agents.
        self.change_service(name, |_| {});
        self.emit_note("service", name, Severity::Notice, text);
    }

    /// Refuses to move data that a held service uses.
    pub(super) fn check_data_not_held(&self, name: &ServiceName) -> Result<(), Rejection> {
        let holder = self.state.find_data_holder(name).filter(|_| self.state.level >= FeatureLevel::V0_13);
        self.check_not_held(holder.unwrap_or(name))
    }

    /// Refuses a failover of held data. They may start again where they are, so that the rest of their stack returns
    /// after a reboot, and an operator may still choose other data.
    pub(super) fn check_holds_for_grant(&self, slot: &SlotId, node: &NodeId) -> Result<(), Rejection> {
        let is_chosen = self.state.data.get(slot).is_some_and(|data| data.choice.is_some());
        if !is_chosen && self.state.find_data_node(slot).is_some_and(|home| home != node) {
            return self.check_data_not_held(&slot.service);
        }
        self.check_not_held(&slot.service)
    }

    pub(super) fn check_not_held(&self, name: &ServiceName) -> Result<(), Rejection> {
        self.state.holds.get(name).map_or(Ok(()), |hold| {
            Err(refused(
                format!("{name} is {}", hold.describe()),
                advise!("end the hold first: {unhold}", unhold = Act::Unhold(name.clone())),
            ))
        })
    }
}
