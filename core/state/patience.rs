//! Queries about the patience of claims. [`quorate_model::patience`] explains the rules.

use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::NodeReport;
use quorate_model::patience::{KeepReason, Patience, PatienceVersion};
use quorate_model::units::Millis;

use crate::{Claim, PatienceRecord, State};

impl State {
    pub fn patience_record(&self, slot: &SlotId, claim: &Claim) -> Option<&PatienceRecord> {
        self.patience.get(slot)?.get(&claim.token)
    }

    /// The patience that the leader has decided last. The guard may not hold it yet.
    pub fn patience_of(&self, slot: &SlotId, claim: &Claim) -> Patience {
        self.patience_record(slot, claim).map_or(Patience::NONE, |record| record.patience)
    }

    /// Why the leader has given this claim no deadline, if it has not.
    pub fn find_keep_reason(&self, slot: &SlotId, claim: &Claim) -> Option<KeepReason> {
        match self.patience_of(slot, claim) {
            Patience::For(_) => None,
            Patience::Unlimited(reason) => Some(reason),
        }
    }

    /// True if this claim is a reason to fence its lost node without asking. A fence would only end an instance that still
    /// serves, if no other node may start it afterwards.
    pub fn calls_for_fence(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.services.get(&slot.service).is_some_and(|service| service.exclusive)
            && self.find_keep_reason(slot, claim).is_none_or(|reason| reason == KeepReason::NotExclusive)
    }

    /// True if the instance may run on its lost node for any length of time, but keeps no other node from running its slot.
    pub fn is_stray_copy(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.find_keep_reason(slot, claim) == Some(KeepReason::NotExclusive)
            && self.services.get(&slot.service).is_some_and(|service| !service.exclusive)
            && self.nodes.get(&claim.node).is_some_and(|node| node.is_lost())
    }

    /// True if a rollout need not wait for this claim to end. Its node stops the instance before it rejoins.
    pub fn is_written_off(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_some() && self.is_stray_copy(slot, claim)
    }

    /// False if the claim has no deadline anyway, or if its deadline is a promise between a cell and its parent.
    pub fn may_have_patience(&self, slot: &SlotId, claim: &Claim) -> bool {
        let service = self.services.get(&slot.service);
        self.level >= FeatureLevel::V0_12
            && self.is_claim_active(claim)
            && service.is_some_and(|service| !service.spec_of(claim.version).may_run_without_lease())
            && self.find_delegation(&slot.service).is_none()
            && self.nodes.get(&claim.node).is_some_and(|node| !node.facts.is_cell())
    }

    /// How long after its lease the instance may run under its recorded patience; `None` if it has no deadline.
    pub(crate) fn find_patient_grace(&self, slot: &SlotId, claim: &Claim) -> Option<Millis> {
        let spec = self.services.get(&slot.service)?.spec_of(claim.version);
        Some(self.patience_of(slot, claim).span()? + spec.claim_grace())
    }

    /// True if the leader still allows for a longer patience than the recorded one.
    pub fn is_patience_unconfirmed(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.patience_record(slot, claim).is_some()
            && self.find_patient_grace(slot, claim).is_some_and(|grace| claim.critical || claim.grace > grace)
    }

    /// True if this report shows that guard and twin hold the claim's recorded patience.
    pub fn is_patience_held(&self, slot: &SlotId, claim: &Claim, report: &NodeReport) -> bool {
        let Some(record) = self.patience_record(slot, claim) else { return true };
        report.boot == claim.boot
            && !self.has_unknown_patience(report)
            && report.patience.is_some_and(|held| held.revision >= record.decided)
    }

    /// True if the node's guard holds a table that may not come from this history of the cluster.
    pub fn has_unknown_patience(&self, report: &NodeReport) -> bool {
        report.patience.is_some_and(|held| held.recovery_epoch != self.recovery_epoch())
    }

    /// True if a recovery went back to a level that cannot record patience. The node's guard then has to give up its table
    /// before the node rejoins.
    pub fn must_drop_patience(&self, report: &NodeReport) -> bool {
        self.level < FeatureLevel::V0_12
            && self.cluster.recovery.is_some()
            && self.has_unknown_patience(report)
            && self.nodes.get(&report.node).is_some_and(|node| node.is_lost() || !node.is_settled())
    }

    pub fn patience_version(&self) -> PatienceVersion {
        PatienceVersion { recovery_epoch: self.recovery_epoch(), revision: self.revision }
    }
}
