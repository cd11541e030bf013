//! Records the patience of claims. A claim's `grace` and `critical` always allow for the longest patience that its guard
//! may hold, so the rules for evidence need not know of patience.

use quorate_model::ids::{InstanceId, NodeId, SlotId, Token};
use quorate_model::patience::{IsolationDefault, Patience};

use super::{CommandResult, EntryApplier};
use crate::event::Event;
use crate::{Claim, PatienceChange, PatienceRecord, Reply, SlotPatience};

impl EntryApplier<'_> {
    pub(super) fn set_isolation_default(&mut self, value: IsolationDefault) -> CommandResult {
        if std::mem::replace(&mut self.state.on_isolation, value) == value {
            return Ok(Reply::Unchanged);
        }
        self.state.cluster.settings_changed = self.state.revision;
        // The initial value at bootstrap is not reported as a change.
        if !self.state.nodes.is_empty() {
            let change = format!("{} = {}", IsolationDefault::SETTING, value.name());
            self.emit_event(Event::SettingsChanged(vec![change]));
        }
        Ok(Reply::Accepted)
    }

    /// Skips the claims that were stopped or lost since the leader looked, so that one does not hold up the others.
    pub(super) fn change_patience(&mut self, changes: &[(InstanceId, PatienceChange)]) -> CommandResult {
        for (InstanceId { slot, token }, change) in changes {
            let Ok(claim) = self.require_claim(slot, *token).cloned() else { continue };
            if !self.state.may_have_patience(slot, &claim) {
                continue;
            }
            match *change {
                PatienceChange::Set(patience) => self.set_patience(slot, &claim, patience),
                PatienceChange::Confirm(decided) => {
                    if self.state.patience_record(slot, &claim).is_some_and(|it| it.decided == decided) {
                        self.confirm_patience(slot, &claim);
                    }
                }
            }
        }
        Ok(Reply::Accepted)
    }

    fn set_patience(&mut self, slot: &SlotId, claim: &Claim, patience: Patience) {
        let record = PatienceRecord { patience, decided: self.state.revision };
        self.change_patience_records(slot, |records| _ = records.insert(claim.token, record));
        let grace = self.state.find_patient_grace(slot, claim);
        self.change_wait(slot, claim.token, |claim| match grace {
            Some(grace) => claim.grace = claim.grace.max(grace),
            None => claim.critical = true,
        });
    }

    fn confirm_patience(&mut self, slot: &SlotId, claim: &Claim) {
        let Some(grace) = self.state.find_patient_grace(slot, claim) else { return };
        self.change_wait(slot, claim.token, |claim| {
            claim.grace = grace;
            claim.critical = false;
        });
        if self.state.patience_of(slot, claim) == Patience::NONE {
            self.change_patience_records(slot, |records| _ = records.remove(&claim.token));
        }
    }

    /// The part of the log that a recovery has lost may have given this node's instances any patience.
    pub(super) fn doubt_patience(&mut self, node: &NodeId) {
        let state = &*self.state;
        let claims = state.claims_on_node(node).filter(|(slot, claim)| state.may_have_patience(slot, claim));
        let claims: Vec<(SlotId, Claim)> =
            claims.map(|(slot, claim)| (slot.clone(), claim.clone())).collect();
        for (slot, claim) in claims {
            self.set_patience(&slot, &claim, self.state.patience_of(&slot, &claim));
            self.change_wait(&slot, claim.token, |claim| claim.critical = true);
        }
    }

    pub(super) fn forget_ended_patience(&mut self, slot: &SlotId) {
        if self.state.patience.contains_key(slot) {
            let claims = self.state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
            let tokens: Vec<Token> = claims.map(|claim| claim.token).collect();
            self.change_patience_records(slot, |records| records.retain(|token, _| tokens.contains(token)));
        }
    }

    fn change_patience_records(&mut self, slot: &SlotId, change: impl FnOnce(&mut SlotPatience)) {
        let mut records = self.state.patience.remove(slot).unwrap_or_default();
        change(&mut records);
        if !records.is_empty() {
            self.state.patience.insert(slot.clone(), records);
        }
    }

    /// Leaves the slot's revision as it is, because an operator's request to move the slot is no staler for this change.
    fn change_wait(&mut self, slot: &SlotId, token: Token, change: impl Fn(&mut Claim)) {
        self.state.slots.update(slot, |record| {
            record.claims.iter_mut().filter(|claim| claim.token == token).for_each(change);
        });
    }
}
