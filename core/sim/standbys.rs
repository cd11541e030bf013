//! Gives the services of some worlds standby copies, drawn from a separate random stream.

use std::sync::Arc;

use quorate_model::spec::{ServiceSpec, StandbyPolicy};
use quorate_model::units::Millis;

use crate::random::SimRandom;

const STREAM: u64 = 0x7374_616e_6462_7973;
/// Lower seeds have no copies, so that the seeds which tests name keep their worlds.
pub(super) const FIRST_SEED: u64 = 300_000;

pub(super) fn draw_stream(seed: u64) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    (seed >= FIRST_SEED && random.has_chance(50)).then_some(random)
}

pub(super) fn has_copies(seed: u64) -> bool {
    draw_stream(seed).is_some()
}

pub(super) fn draw_copies(seed: u64, services: &mut [Arc<ServiceSpec>]) {
    let Some(mut random) = draw_stream(seed) else { return };
    for spec in services.iter_mut().filter(|spec| spec.state.dir.is_some()).map(Arc::make_mut) {
        spec.state.standby = Some(StandbyPolicy {
            copies: if random.has_chance(30) { 2 } else { 1 },
            every: Millis(random.draw_between(200, 1_200)),
            pause: Millis(200),
            snapshot: None,
            // From less than a failover takes to much more.
            max_loss: random.has_chance(85).then(|| Millis(random.draw_between(1_500, 8_000))),
        });
    }
}
