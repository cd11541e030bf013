//! Gives the services of some worlds floating addresses, drawn from a separate random stream.

use std::sync::Arc;

use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_state::State;

use crate::host::addresses::subnet_address;
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;

const STREAM: u64 = 0x6164_6472_6573_7365;

/// `cache` and `batch` compete for one address, which passes to the other when operators delete one of them.
const ADDRESSES: [(&str, u8); 6] =
    [("db", 50), ("vital", 51), ("cache", 52), ("batch", 52), ("web", 53), ("edge", 54)];

pub(super) fn draw_addresses(seed: u64, services: &mut [Arc<ServiceSpec>]) {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    if !random.has_chance(40) {
        return;
    }
    for spec in services.iter_mut().map(Arc::make_mut) {
        let address = ADDRESSES.iter().find(|(name, _)| *name == spec.name.as_str() && random.has_chance(60));
        spec.addresses.extend(address.map(|(_, last)| subnet_address(*last).into()));
        spec.stop.isolated_grace = random.has_chance(30).then_some(Millis(0));
    }
}

/// Plants the bug that the leader does not wait for the kernel.
pub(super) fn shorten_graces(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::AddressWithoutGrace) {
        for slot in state.slots.keys().cloned().collect::<Vec<_>>() {
            state
                .slots
                .update(&slot, |record| record.claims.iter_mut().for_each(|claim| claim.grace = Millis(0)));
        }
    }
}
