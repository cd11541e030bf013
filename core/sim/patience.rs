//! Operators who turn `split_brain.on_isolation` to auto, and then keep changing what patience follows from: copies, pins
//! and `on_isolation`. Drawn from a separate random stream.

use std::sync::Arc;

use quorate_model::patience::IsolationDefault;
use quorate_model::spec::{Constraint, Priority, ServiceSpec, StandbyPolicy};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::command::Command;

use crate::random::SimRandom;

const STREAM: u64 = 0x7061_7469_656e_6365;
/// Lower seeds have no such operators, so that the seeds which tests name keep their worlds.
pub(super) const FIRST_SEED: u64 = 40_000_000;
/// The same goes for the seed of the scenario `isolated-after-an-election`.
const NAMED_SEED: u64 = 2_768_632_836;

pub(super) fn draw_stream(seed: u64) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    (seed >= FIRST_SEED && seed != NAMED_SEED && random.has_chance(80)).then_some(random)
}

pub(super) fn draw_command(
    random: &mut SimRandom,
    services: &[Arc<ServiceSpec>],
    state: &State,
) -> Option<Command> {
    if state.on_isolation == IsolationDefault::ByPriority {
        return Some(Command::SetIsolationDefault(IsolationDefault::Auto));
    }
    let name = &services.get(random.draw_index(services.len()))?.name;
    let service = state.services.get(name).filter(|service| service.wanted_count() > 0)?;
    let mut spec = ServiceSpec::clone(&service.spec);
    if spec.priority == Priority::Critical || spec.keep_on_isolation || spec.has_primary() {
        return None;
    }
    let is_alone = spec.replicas == 1 && spec.relations().is_empty() && !state.referrers.contains_key(name);
    match random.draw_below(40) {
        0 => return Some(Command::SetIsolationDefault(IsolationDefault::ByPriority)),
        1..6 => spec.patience = Some(Millis(random.draw_below(5) * 1_000)),
        6..12 => spec.patience = None,
        12..22 if !spec.placement.constraints.is_empty() && is_alone => spec.placement.constraints.clear(),
        12..22 if is_alone => {
            let value = state.claims_of(name).next()?.1.node.to_string();
            spec.placement.constraints =
                vec![Constraint { attribute: "node".to_owned(), equal: true, value }];
        }
        22..34 if spec.state.standby.is_some() => spec.state.standby = None,
        22..34 if spec.state.dir.is_some() && !spec.is_on_every_node() => {
            spec.state.max_loss = None;
            spec.state.standby = Some(StandbyPolicy {
                copies: 1,
                every: Millis(500),
                pause: Millis(200),
                snapshot: None,
                max_loss: Some(Millis(60_000)),
            });
        }
        _ => return None,
    }
    Some(Command::Deploy { spec: Arc::new(spec) })
}

/// After the heal: removes the drawn pins, whose node may have left or have no room.
pub(super) fn list_unpinnings(services: &[Arc<ServiceSpec>], state: &State) -> Vec<Command> {
    let unpin = |first: &Arc<ServiceSpec>| {
        let service = state.services.get(&first.name).filter(|service| service.wanted_count() > 0)?;
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.placement.constraints.retain(|rule| first.placement.constraints.contains(rule));
        (spec != *service.spec).then(|| Command::Deploy { spec: Arc::new(spec) })
    };
    services.iter().filter_map(unpin).collect()
}
