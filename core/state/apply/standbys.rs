//! Records which nodes keep standby copies, and the decision to fail over to one.

use quorate_model::ids::{NodeId, SlotId};

use super::{CommandResult, EntryApplier, not_found, refused};
use crate::{PendingData, Reply, SlotStandbys, StandbyTakeover};

impl EntryApplier<'_> {
    pub(super) fn assign_standbys(&mut self, slot: &SlotId, nodes: &[NodeId]) -> CommandResult {
        self.state.data.get(slot).ok_or_else(|| not_found("data of instance", slot))?;
        // A node erases its copy once it is no standby, and the proposal may be older than the loss or the choice.
        if self.state.may_need_standby_copies(slot) {
            return Err(refused(format!("{slot} may need its standby copies now"), "look again"));
        }
        self.remember_former_standbys(slot, nodes);
        self.update_standbys(slot, |standbys| standbys.nodes = nodes.to_vec());
        // A standby that has left the cluster may join again, and bring its copy.
        let may_return = self.state.numbers_copies() && self.state.standby_policy(slot).is_some();
        if nodes.is_empty() && !may_return {
            self.update_trust(slot, |trust| trust.count.expected = 0);
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn record_takeover(&mut self, slot: &SlotId, takeover: &StandbyTakeover) -> CommandResult {
        if !self.state.allows_takeover(slot, takeover) {
            let because =
                format!("state.max_loss does not let {slot} start on the copy on {}", takeover.node);
            return Err(refused(because, "look again"));
        }
        self.update_standbys(slot, |standbys| standbys.takeover = Some(takeover.clone()));
        Ok(Reply::Accepted)
    }

    /// Comes right before a generation becomes the newest. Returns the failover that this carries out, and forgets one
    /// that it overtakes.
    pub(super) fn settle_takeover(
        &mut self,
        slot: &SlotId,
        pending: &PendingData,
    ) -> Option<StandbyTakeover> {
        self.update_standbys(slot, |standbys| standbys.nodes.retain(|node| *node != pending.node));
        let newest = self.state.data_home(slot)?.generation;
        let takeover = self.state.standbys.get(slot)?.takeover.clone().filter(|it| it.replaces == newest)?;
        if takeover.is_prepared_by(pending) {
            return Some(takeover);
        }
        self.update_standbys(slot, |standbys| standbys.takeover = None);
        None
    }

    /// Changes the slot's row. An empty row is not stored, so a cluster without standby copies stores nothing new.
    pub(super) fn update_standbys(&mut self, slot: &SlotId, change: impl FnOnce(&mut SlotStandbys)) {
        let mut standbys = self.state.standbys.remove(slot).unwrap_or_default();
        change(&mut standbys);
        if standbys != SlotStandbys::default() {
            self.state.standbys.insert(slot.clone(), standbys);
        }
    }
}
