//! Counts standby copies, and records that data went back to a snapshot or that copies are suspect.

use quorate_model::ids::{NodeId, Revision, SlotId, Token};
use quorate_model::level::FeatureLevel;

use super::{CommandResult, EntryApplier, refused};
use crate::event::Severity;
use crate::{CopyCount, CopyDoubt, CopyTrust, MissedWriteRecord, Reply};

impl EntryApplier<'_> {
    pub(super) fn count_copy(
        &mut self,
        slot: &SlotId,
        generation: Token,
        found: u64,
        number: u64,
    ) -> CommandResult {
        let count = self.state.copy_count(slot);
        let is_next = !count.is_reverted && found >= count.expected && number > count.last;
        if !is_next || self.state.find_copy_source(slot, generation).is_none() {
            return Err(refused(
                format!("copy {number} of {slot} does not follow the last one"),
                "look again",
            ));
        }
        self.advance_count(slot, number);
        self.update_trust(slot, |trust| trust.count.expected = number);
        Ok(Reply::Accepted)
    }

    pub(super) fn record_copy_number(
        &mut self,
        slot: &SlotId,
        generation: Token,
        expected: u64,
        found: u64,
    ) -> CommandResult {
        let count = self.state.copy_count(slot);
        let home = self.state.data_home(slot).filter(|home| home.generation == generation);
        let Some(node) = home.filter(|_| count.expected == expected).map(|home| home.node.clone()) else {
            return Err(refused(format!("the count of the copies of {slot} has changed"), "look again"));
        };
        let is_reverted = found < expected;
        if is_reverted == count.is_reverted {
            return Ok(Reply::Unchanged);
        }
        if is_reverted {
            self.mark_reverted(slot);
        } else {
            self.update_trust(slot, |trust| trust.count.is_reverted = false);
            self.emit_data_note(
                slot,
                Severity::Notice,
                format!("{node} has the newest data of {slot} again"),
            );
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn mark_reverted(&mut self, slot: &SlotId) {
        let Some(node) = self.state.data_home(slot).map(|home| home.node.clone()) else { return };
        let revision = self.state.revision;
        self.update_trust(slot, |trust| trust.count.is_reverted = true);
        self.update_history(slot, |history| history.reverted_at = revision);
        let text = format!(
            "the data of {slot} on {node} went back to an earlier state; its newer standby copy is kept"
        );
        self.emit_data_note(slot, Severity::Critical, text);
        self.lapse_with_revert(slot, &node);
    }

    /// Carries out `--keep` for data that went back.
    pub(super) fn accept_reverted_data(&mut self, slot: &SlotId) -> CommandResult {
        // Nobody has seen a revert that this entry records, so the command was meant for something else.
        if self
            .state
            .copy_histories
            .get(slot)
            .is_some_and(|history| history.reverted_at == self.state.revision)
        {
            return Err(refused(
                format!("the data of {slot} have just turned out to be older than their standby copy"),
                format!("see quorate state {slot}, and choose again"),
            ));
        }
        self.doubt_copies(slot, |doubt| doubt.is_ahead = true);
        self.update_trust(slot, |trust| {
            trust.count = CopyCount { last: trust.count.last, ..CopyCount::default() }
        });
        let text = format!("{slot} continues on its reverted data; its newer standby copy will be put aside");
        self.emit_data_note(slot, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    /// Begins the count of a new generation on this node.
    pub(super) fn restart_copy_count(&mut self, slot: &SlotId, node: &NodeId, has_taken_copy: bool) {
        if self.state.copy_count(slot).is_reverted {
            self.doubt_copies(slot, |doubt| doubt.is_ahead = true);
        }
        self.update_trust(slot, |trust| {
            trust.count = CopyCount::default();
            if has_taken_copy {
                trust.doubts.remove(node);
            }
        });
    }

    pub(super) fn record_missed_write(&mut self, node: &NodeId, place: Option<&String>) -> CommandResult {
        self.require_node(node)?;
        if self.state.missed_writes.get(node).map(|record| &record.place) == place {
            return Ok(Reply::Unchanged);
        }
        let Some(place) = place else {
            self.state.missed_writes.remove(node);
            return Ok(Reply::Accepted);
        };
        // A trace that has missed one write may have missed others, so this concerns every copy from that node.
        let is_copied_from_node = |slot: &&SlotId| {
            !self.state.standby_nodes(slot).is_empty() && self.state.find_data_node(slot) == Some(node)
        };
        let slots: Vec<SlotId> = self.state.standbys.keys().filter(is_copied_from_node).cloned().collect();
        if self.state.level >= FeatureLevel::V0_14 {
            let is_without_standby = |slot: &&SlotId| {
                self.state.standby_nodes(slot).is_empty() && self.state.find_data_node(slot) == Some(node)
            };
            for slot in Vec::from_iter(self.state.copy_trust.keys().filter(is_without_standby).cloned()) {
                self.doubt_copies(&slot, |doubt| doubt.is_suspect = true);
            }
        }
        for slot in &slots {
            self.doubt_copies(slot, |doubt| doubt.is_suspect = true);
            self.call_off_takeover(slot);
            let text = format!(
                "the standby copy of {slot} is suspect, because the disk trace of {node} missed a write to {place}; \
                 no failover will use it until it has been copied again in full"
            );
            self.emit_data_note(slot, Severity::Warning, text);
        }
        self.state.missed_writes.insert(node.clone(), MissedWriteRecord { place: place.clone(), slots });
        Ok(Reply::Accepted)
    }

    /// A failover that was granted and has not begun must not begin on a copy that has become suspect since.
    fn call_off_takeover(&mut self, slot: &SlotId) {
        let takeover = self.state.standbys.get(slot).and_then(|standbys| standbys.takeover.as_ref());
        if takeover
            .zip(self.pending_data(slot))
            .is_some_and(|(takeover, pending)| takeover.is_prepared_by(pending))
        {
            self.set_pending_data(slot, None);
        }
    }

    pub(super) fn renew_copy(&mut self, slot: &SlotId, node: &NodeId, since: Revision) -> CommandResult {
        let Some(doubt) = self.state.find_copy_doubt(slot, node).filter(|doubt| doubt.since == since) else {
            return Ok(Reply::Unchanged);
        };
        self.update_trust(slot, |trust| trust.doubts.retain(|other, _| other != node));
        if doubt.is_suspect {
            self.emit_data_note(
                slot,
                Severity::Notice,
                format!("{node} has a sound standby copy of {slot} again"),
            );
        }
        Ok(Reply::Accepted)
    }

    /// A node that is cut off does not hear that it is no standby any more, and may be chosen again with its old copy.
    pub(super) fn remember_former_standbys(&mut self, slot: &SlotId, assigned: &[NodeId]) {
        if self.state.level < FeatureLevel::V0_14 {
            return;
        }
        let before = self.state.standby_nodes(slot).to_vec();
        self.update_trust(slot, |trust| {
            for node in before.into_iter().filter(|node| !assigned.contains(node)) {
                trust.doubts.entry(node).or_default();
            }
        });
    }

    fn doubt_copies(&mut self, slot: &SlotId, add: impl Fn(&mut CopyDoubt)) {
        let nodes = self.state.standby_nodes(slot).to_vec();
        let revision = self.state.revision;
        let reaches_former_standbys = self.state.level >= FeatureLevel::V0_14;
        self.update_trust(slot, |trust| {
            let former = Vec::from_iter(trust.doubts.keys().filter(|_| reaches_former_standbys).cloned());
            for node in nodes.into_iter().chain(former) {
                let doubt = trust.doubts.entry(node).or_default();
                doubt.since = revision;
                add(doubt);
            }
        });
    }

    /// An empty row is not stored, so a cluster that counts nothing keeps the hashes of earlier releases.
    pub(super) fn update_trust(&mut self, slot: &SlotId, change: impl FnOnce(&mut CopyTrust)) {
        let mut trust = self.state.copy_trust.remove(slot).unwrap_or_default();
        change(&mut trust);
        if trust != CopyTrust::default() {
            self.state.copy_trust.insert(slot.clone(), trust);
        }
    }
}
