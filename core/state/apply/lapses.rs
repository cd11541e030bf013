//! Drops the decisions of operators whose situation has ended before they were carried out. Such a decision would
//! otherwise take effect days later, and give up writes that nobody has weighed.
//!
//! The other decisions are tied to their situation where they are stored: an attestation and a fence to one loss of the
//! node, a purge to a token, and a hold or a silence to a time.

use quorate_formats::events::describe_declined_switchover;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;

use super::EntryApplier;
use crate::State;
use crate::event::Severity;
use crate::primaries::PrimaryRecord;

impl EntryApplier<'_> {
    /// Must be called while the node is still recorded as lost.
    pub(super) fn lapse_with_return(&mut self, node: &NodeId) {
        if self.state.nodes.get(node).is_none_or(|record| !record.is_lost()) {
            return;
        }
        let slots: Vec<SlotId> = self
            .state
            .data
            .keys()
            .filter(|slot| self.state.is_choice_for_loss_of(slot, node))
            .cloned()
            .collect();
        for slot in slots {
            self.withdraw_choice(&slot);
            let text = format!("the choice of other data for {slot} has lapsed, because {node} is back");
            self.emit_data_note(&slot, Severity::Warning, text);
        }
        self.lapse_switchovers(&format!("{node} is back"), |state, name, record| {
            let accepts_loss = record.request.as_ref().is_some_and(|request| request.accepts_loss);
            let mut members = state.data.range(crate::slot_range(name));
            has_role(record, node)
                || (accepts_loss && members.any(|(slot, _)| state.find_data_node(slot) == Some(node)))
        });
    }

    /// The chosen copy has gone back with the rest of that node's disk, and may be the very folder that is reverted.
    pub(super) fn lapse_with_revert(&mut self, slot: &SlotId, node: &NodeId) {
        let chosen = self.state.data.get(slot).and_then(|data| data.choice.as_ref()?.copy.as_ref());
        if self.state.level >= FeatureLevel::V0_14 && chosen.is_some_and(|(holder, _)| holder == node) {
            self.withdraw_choice(slot);
            let text = format!(
                "the choice of other data for {slot} has lapsed, because the data on {node} went back"
            );
            self.emit_data_note(slot, Severity::Warning, text);
        }
    }

    /// The proof that a lost primary has stopped may take hours.
    pub(super) fn lapse_with_loss(&mut self, node: &NodeId) {
        self.lapse_switchovers(&format!("{node} is lost"), |_, _, record| has_role(record, node));
        self.lapse_seeds(node);
    }

    /// Comes after each entry that has changed a service.
    pub(super) fn lapse_with_services(&mut self) {
        if self.state.level < FeatureLevel::V0_13 {
            return;
        }
        self.settle_woken_stacks();
        self.pause_database_backups();
        self.lapse_switchovers("it is held", |state, name, _| state.is_held(name));
        self.lapse_switchovers("it is stopped", |state, name, _| {
            state.services.get(name).is_none_or(|service| service.wanted_count() == 0)
        });
        for (slot, request) in self.state.restore_requests.clone().iter() {
            if request.refusal.is_none() && self.state.backup_policy(slot).is_none() {
                let why = "its file no longer names a repository".to_owned();
                let _an_open_request_takes_any_answer = self.answer_restore(slot, request.token, &Err(why));
            }
        }
    }

    /// In the lost part of the log, a volume may have been erased, and then created again under the same name.
    pub(super) fn lapse_with_recovery(&mut self) {
        if self.state.level < FeatureLevel::V0_13 {
            return;
        }
        for owner in Vec::from_iter(self.state.stacks.keys().cloned()) {
            self.state.stacks.update(&owner, |stack| {
                stack.ledger.volumes.values_mut().for_each(|volume| volume.is_erasing = false);
            });
        }
    }

    fn lapse_switchovers(
        &mut self,
        why: &str,
        has_lapsed: impl Fn(&State, &ServiceName, &PrimaryRecord) -> bool,
    ) {
        if self.state.level < FeatureLevel::V0_13 {
            return;
        }
        for (name, record) in self.state.primaries.clone().iter() {
            if record.request.is_some() && has_lapsed(self.state, name, record) {
                self.state.primaries.update(name, |record| record.request = None);
                self.emit_note("service", name, Severity::Warning, describe_declined_switchover(name, why));
            }
        }
    }
}

fn has_role(record: &PrimaryRecord, node: &NodeId) -> bool {
    record.holder.as_ref().is_some_and(|holder| holder.node == *node)
}
