//! Decides what this node must do now, from State, its own report and its lease. The same effects are returned until
//! they are done. Stopping needs no lease. Only `names` and `front` know of other nodes' instances, and nothing here knows how
//! effects are executed.

pub mod cell;
mod data;
pub mod front;
mod members;
pub mod names;
mod operations;
mod patience;
mod shutdown;
mod slots;
mod standby;
#[cfg(test)]
mod tests;
pub mod unused_images;

pub use data::{announce_clone_folder, announce_purged_folder};
use quorate_model::effect::Effect;
use quorate_model::lease::Lease;
use quorate_model::observation::NodeReport;
use quorate_model::units::BootMs;
use quorate_state::State;
pub use shutdown::{HostShutdown, ShutdownEnd, ShutdownInput, ShutdownStep, withhold_starts};
pub use slots::list_idle_slots;
pub use standby::{FolderGrowth, StandbyRules, StandbyStep};

/// The effects that bring this node in line with the committed State: stops first, starts last. Idempotent: an effect
/// is repeated until the report shows that it is done.
pub fn reconcile(state: &State, own: &NodeReport, lease: Option<&Lease>, now: BootMs) -> Vec<Effect> {
    let mut slot_effects = slots::stops_and_starts(state, own, lease, now);
    let mut effects = std::mem::take(&mut slot_effects.stops);
    effects.extend(patience::patience_to_hold(state, own, lease, now));
    effects.extend(operations::states_to_fetch(state, own, lease, now));
    effects.extend(operations::transfers_to_cancel(state, own));
    effects.extend(operations::nodes_to_fence(state, own));
    effects.extend(operations::staging_to_drop(state, own));
    effects.extend(slots::folders_to_delete(state, own));
    effects.extend(data::data_to_prepare(state, own, lease, now));
    effects.append(&mut slot_effects.starts);
    effects
}
