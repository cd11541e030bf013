//! Adds a service with a primary to some worlds, and draws what operators ask of it.

use std::sync::Arc;

use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_state::State;
use quorate_state::command::{Command, DataChange, PrimaryChange};
use quorate_state::primaries::SwitchRequest;

use crate::SimOptions;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::world_setup::WorldSetup;

const STREAM: u64 = 0x7072_696d_6172_7921;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
const FIRST_SEED: u64 = 300_000;
const SERVICE_FILE: &str = "name: store\nreplicas: 3\naddress: 10.0.0.60\nstate: data\nspec: {command: [run]}\n\
    stop: {grace: 400ms}\nrestart: {backoff: 100ms..500ms}\nprimary: {hooks: [hooks], rebuild_after: 3s}";

/// `is_alone_allowed` is false if the world's other services have to stay.
pub(super) fn draw_service(seed: u64, options: &SimOptions, setup: &mut WorldSetup, is_alone_allowed: bool) {
    let mut random = SimRandom::new(seed.rotate_left(28) ^ STREAM);
    let is_planted = BugKind::OF_PRIMARIES.iter().any(|bug| options.planted_bugs.has_bug(*bug));
    let is_drawn =
        seed >= FIRST_SEED && options.script.is_none() && options.upgrades && random.has_chance(50);
    if !(is_planted || is_drawn) || !crate::world_setup::is_new_cluster(&setup.upgrade, options) {
        return;
    }
    let Ok(mut spec) = parse_service(SERVICE_FILE, &SpecDefaults::default()) else { return };
    spec.replicas = setup.hosts.iter().filter(|host| !host.witness).count().clamp(2, 3) as u32;
    // Alone, the service gets all of the operators' attention.
    if is_alone_allowed && (is_planted || random.has_chance(30)) {
        setup.services.clear();
    }
    let crash_ms = if random.has_chance(50) { random.draw_between(1_500, 6_000) } else { 0 };
    let behaviour = ServiceBehaviour { stop_ms: 100, start_ms: 400, crash_ms, ..ServiceBehaviour::default() };
    setup.behaviours.insert(spec.name.clone(), behaviour);
    setup.services.push(Arc::new(spec));
}

pub(super) fn draw_command(state: &State, hosts: &[SimHost], ctx: &mut SimContext) -> Option<Command> {
    let service = state.services.get(state.primaries.keys().next()?)?;
    let name = service.spec.name.clone();
    let random = &mut ctx.random;
    let to = Some(hosts[random.draw_index(hosts.len())].name.clone()).filter(|_| random.has_chance(50));
    Some(match random.draw_below(20) {
        drawn @ 0..7 => Command::ChangePrimary(
            name,
            PrimaryChange::Request(SwitchRequest { to, accepts_loss: drawn == 0 }),
        ),
        7 | 8 => {
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.replicas = 2 + random.draw_index(hosts.len().max(2) - 1) as u32;
            spec.extras.primary.as_mut()?.sync = 1 + random.draw_below(u64::from(spec.replicas) - 1) as u32;
            Command::Deploy { spec: Arc::new(spec) }
        }
        9 => Command::ChangeData(
            state.replica_slots(service).nth(random.draw_index(3))?,
            DataChange::StartEmpty,
        ),
        _ => return None,
    })
}

/// Plants the bug that elections count on two confirmations, while the primary waits for one.
pub(super) fn corrupt_rules(ctx: &SimContext, state: &mut State) {
    let name = state.primaries.keys().next().cloned();
    if let Some(name) = name.filter(|_| ctx.has_bug(BugKind::OneAnswerFewer)) {
        state.primaries.update(&name, |record| record.rules.iter_mut().for_each(|rule| rule.sync = 2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{finds_in, without_disasters};
    use crate::{CoverageEvent, PlantedBugs, run};

    #[track_caller]
    fn assert_loses_writes(bug: BugKind) {
        let invariant = "every_primary_has_all_acknowledged_writes";
        finds_in(&without_disasters(PlantedBugs::with_bug(bug).judged_only_by(invariant)), 60, &[invariant]);
    }

    #[test]
    fn an_election_with_one_answer_fewer_is_found() {
        assert_loses_writes(BugKind::OneAnswerFewer);
    }

    #[test]
    fn a_member_that_answers_without_detaching_is_found() {
        assert_loses_writes(BugKind::AnswerWhileAttached);
    }

    #[test]
    fn an_election_by_offset_alone_is_found() {
        assert_loses_writes(BugKind::ElectByOffset);
    }

    #[test]
    fn an_empty_member_that_counts_is_found() {
        assert_loses_writes(BugKind::EmptyMemberCounts);
    }

    #[test]
    fn drawn_worlds_change_their_primary_and_keep_all_invariants() {
        let mut promotions = 0;
        for seed in FIRST_SEED..FIRST_SEED + 12 {
            let outcome = run(seed, &SimOptions::default());
            assert_eq!(outcome.violations, []);
            promotions += outcome.counts.get(&CoverageEvent::Promotions).copied().unwrap_or(0);
        }
        assert!(promotions >= 10, "only {promotions} promotions");
    }
}
