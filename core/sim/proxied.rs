//! Gives the services of some worlds automatic ports and `update.order: start_first`, drawn from a separate random
//! stream, and plants the bugs of both.

use std::sync::Arc;

use quorate_model::spec::{AUTO_PORTS, ServiceSpec, UpdatePolicy, Workload};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;

use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;

const STREAM: u64 = 0x7072_6f78_6965_6421;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
pub(super) const FIRST_SEED: u64 = 100_000;

pub(super) fn draw_stream(seed: u64) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(20) ^ STREAM);
    (seed >= FIRST_SEED && random.has_chance(40)).then_some(random)
}

pub(super) fn draw_keys(seed: u64, services: &mut [Arc<ServiceSpec>]) {
    let Some(mut random) = draw_stream(seed) else { return };
    for spec in services.iter_mut().map(Arc::make_mut) {
        if let Workload::Process(process) = &mut spec.workload {
            process.port = process.port.or(random.has_chance(60).then_some(0));
        }
        spec.starts_first = true;
        spec.starts_first = spec.find_start_first_conflict(spec.exclusive != Some(false)).is_none();
        if spec.starts_first {
            spec.update = Some(UpdatePolicy { healthy_for: Millis(0), ..UpdatePolicy::default() });
        }
    }
}

pub(super) fn corrupt_ports(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::IgnoreTakenPorts) {
        for slot in state.ports.keys().cloned().collect::<Vec<_>>() {
            state.ports.update(&slot, |ports| ports.values_mut().for_each(|own| own.fill(AUTO_PORTS.start)));
        }
    }
}

pub(super) fn distort_plan(ctx: &SimContext, state: &State, plan: &mut Plan) {
    if ctx.has_bug(BugKind::StopBeforeSpare) {
        plan.commands.extend(state.slots.iter().find_map(|(slot, record)| {
            state.slots.get(&state.wanted_spare(&slot.service)?)?.claims.first()?;
            Some(Command::StopClaim {
                slot: slot.clone(),
                token: record.claims.first()?.token,
                because: "planted".to_owned(),
                operation: state.running_rollout(&slot.service),
            })
        }));
    }
}
