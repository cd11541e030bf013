//! Lets a standby measure the loss of a copy that it made before a reboot. [`quorate_model::standby`] has the argument.

use quorate_copies::standby_store::{StandbyStore, StoredCopy};
use quorate_host::proven_time::{load_proven_time, read_proven_time, save_proven_time};
use quorate_model::ids::{BootId, SlotId};
use quorate_model::units::Millis;
use quorate_reconcile::StandbyRules;

/// Comes after each commit of a copy.
pub(super) fn note_time(store: &StandbyStore, boot: &BootId) {
    let holder = store.find_copy().map(|copy| copy.to_found_folder().holder);
    let _else_the_loss_seems_longer_or_unknown = holder.map(|holder| save_proven_time(&holder, boot));
}

/// The loss to add to the copy's record, if it has just become known.
pub(super) fn find_new_loss(rules: StandbyRules<'_>, slot: &SlotId, copy: &StoredCopy<'_>) -> Option<Millis> {
    if copy.record.boot == *rules.boot {
        return rules.find_new_loss(slot, &copy.record);
    }
    let then = load_proven_time(&copy.to_found_folder().holder)?;
    rules.find_loss_after_reboot(slot, &copy.record, &then, &read_proven_time(rules.boot)?)
}
