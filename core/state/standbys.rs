//! Which nodes keep standby copies of each slot's data, and when a slot may fail over to one. The copies themselves are
//! observations, and the log only counts them. [`quorate_model::standby`] explains how their loss is known.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::spec::StandbyPolicy;
use quorate_model::units::Millis;

use crate::{DataHome, StandbyTakeover, State};

/// Says what a failover to a standby copy loses, such as `up to 12 s of writes`.
pub fn describe_lost_writes(loss: Option<Millis>) -> String {
    match loss {
        Some(Millis(0)) => "no writes".to_owned(),
        Some(loss) => format!(
            "up to {} of writes",
            Millis(loss.0.div_ceil(1_000).saturating_mul(1_000)).format_rounded()
        ),
        None => "an unknown span of writes".to_owned(),
    }
}

impl State {
    /// How standby copies of this slot are made, if its service wants any.
    pub fn standby_policy(&self, slot: &SlotId) -> Option<&StandbyPolicy> {
        self.services.get(&slot.service)?.spec.state.standby.as_ref()
    }

    /// The nodes that are to keep a copy of the slot's data.
    pub fn standby_nodes(&self, slot: &SlotId) -> &[NodeId] {
        self.standbys.get(slot).map_or(&[], |standbys| &standbys.nodes)
    }

    /// True if this is the slot's newest generation and nothing can write under it any more. A generation becomes the
    /// newest only after its grant, so a missing claim has ended by evidence, even in a State that is behind.
    pub fn has_generation_ended(&self, slot: &SlotId, generation: Token) -> bool {
        let mut claims = self.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        self.data_home(slot).is_some_and(|home| home.generation == generation)
            && self.open_recovery().is_none()
            && claims.all(|claim| claim.token != generation)
    }

    /// The newest data, if they are of this generation and no other is about to begin. A node sends nothing else.
    pub fn find_copy_source(&self, slot: &SlotId, generation: Token) -> Option<&DataHome> {
        let data =
            self.data.get(slot).filter(|data| data.pending.is_none() || self.awaits_last_backup(slot))?;
        data.home.as_ref().filter(|home| home.generation == generation && !self.is_erased_for_restore(slot))
    }

    /// True if the slot's newest data are on a node that is lost or has left.
    pub fn is_data_home_lost(&self, slot: &SlotId) -> bool {
        self.data_home(slot).is_some_and(|home| self.nodes.get(&home.node).is_none_or(|node| node.is_lost()))
    }

    /// True if the slot may be about to start on a standby copy, so that all of them have to stay as they are.
    pub fn may_need_standby_copies(&self, slot: &SlotId) -> bool {
        self.is_data_home_lost(slot)
            || self.find_reverted_home(slot).is_some()
            || self.data.get(slot).is_some_and(|data| data.pending.is_some() || data.choice.is_some())
    }

    /// True if `state.max_loss` lets the slot start on this copy now. The newest data always win while their node is alive.
    pub fn allows_takeover(&self, slot: &SlotId, takeover: &StandbyTakeover) -> bool {
        let limit = self.standby_policy(slot).and_then(|policy| policy.max_loss);
        let is_within_limit = takeover.loss.zip(limit).is_some_and(|(loss, limit)| loss <= limit)
            && self.has_generation_ended(slot, takeover.copied);
        self.is_data_home_lost(slot)
            && self.data_home(slot).is_some_and(|home| home.generation == takeover.replaces)
            && self.find_copy_doubt(slot, &takeover.node).is_none()
            && (is_within_limit || self.max_loss_of(&slot.service) == MaxLoss::All)
    }

    /// The recorded failover of the slot, if it may still be carried out.
    pub fn open_takeover(&self, slot: &SlotId) -> Option<&StandbyTakeover> {
        self.standbys.get(slot)?.takeover.as_ref().filter(|takeover| self.allows_takeover(slot, takeover))
    }
}
