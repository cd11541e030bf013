//! Draws failing checks, stopped engines and dead links in some worlds.

use quorate_state::State;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::plan_report::Plan;

use crate::faults::{Sickness, SimFault};
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7369_636b_686f_7374;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
const FIRST_SEED: u64 = 1_000_000;

pub(super) fn draw_sicknesses(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(40) ^ STREAM);
    let count = if seed < FIRST_SEED { 0 } else { random.draw_below(6).saturating_sub(2) };
    let draw = |_| {
        let at_us = random.draw_between(2_000_000.min(until_us), until_us);
        let sickness = Sickness::ALL[random.draw_index(Sickness::ALL.len())];
        let longest = [3_000, 20_000][random.draw_index(2)];
        let fault = SimFault::Sicken {
            host: random.draw_index(hosts),
            sickness,
            ms: random.draw_between(300, longest),
        };
        ScriptStep { at_us, deed: StepAction::Fault(fault) }
    };
    (0..count).map(draw).collect()
}

/// Plants the bug that an instance stays on its node, whatever happens to it there.
pub(super) fn drop_moves(ctx: &SimContext, plan: &mut Plan) {
    if ctx.has_bug(BugKind::NeverLeavesNode) {
        plan.commands.retain(|command| {
            !matches!(
                command,
                Command::StopClaim { operation: None, .. }
                    | Command::Migrate { .. }
                    | Command::RecordRunEnd { verdict: RunVerdict::LeavesNode, .. }
            )
        });
    }
}

/// Plants the bug that State remembers only the last node on which an instance has failed.
pub(super) fn forget_failed_nodes(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::ForgetFailedNodes) {
        for slot in state.runs.keys().cloned().collect::<Vec<_>>() {
            state.runs.update(&slot, |runs| {
                let last = runs.node.clone();
                runs.failing_nodes.retain(|(node, _)| *node == last);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;
    use crate::script::{ClusterShape, Script};
    use crate::tests::finds_in;
    use crate::{CoverageEvent, PlantedBugs, SimOptions, run};

    const LEAVES: &str = "what_its_host_has_broken_is_soon_healthy_elsewhere";
    const RESTS: &str = "what_is_broken_everywhere_comes_to_rest";
    const ALONE: &[&str] = &["name: app, address: 10.0.0.50"];
    const WITH_DATA: &[&str] = &["name: app, address: 10.0.0.50, state: {dir: data}"];
    const GROUP: &[&str] = &[
        "name: db, state: {dir: data}",
        "name: app, address: 10.0.0.50, state: {dir: data}, placement: {with: db}",
    ];

    /// These services begin on the first host, and then the first `sick` hosts fall sick for good.
    fn build_world(services: &[&str], sickness: Sickness, sick: usize, lasts_ms: u64) -> SimOptions {
        let mut script = Script::new(ClusterShape::default(), &[]);
        // Where every host is sick, each start has to outlast its start period.
        let patience = if sick > 1 { ", start_period: 2s" } else { "" };
        for (index, keys) in services.iter().enumerate() {
            let text =
                format!("{{{keys}, health: {{tcp: {{port: 80}}{patience}}}, spec: {{command: [run]}}}}");
            let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
            script = script.with_request(1_000 + index as u64 * 500, Command::Deploy { spec });
        }
        for host in 0..sick {
            script = script.with_fault(4_000, SimFault::Sicken { host, sickness, ms: lasts_ms });
        }
        SimOptions { script: Some(Arc::new(script)), faults_ms: lasts_ms, ..SimOptions::default() }
    }

    #[test]
    fn every_cause_moves_every_kind_of_service() {
        for (seed, sickness) in (0..).zip(Sickness::ALL) {
            for services in [ALONE, WITH_DATA, GROUP] {
                let world = build_world(services, sickness, 1, 20_000);
                assert_eq!(run(seed, &world).violations, [], "{sickness:?} against {services:?}");
                let planted_bugs = PlantedBugs::with_bug(BugKind::NeverLeavesNode).judged_only_by(LEAVES);
                finds_in(&SimOptions { planted_bugs, ..world }, 1, &[LEAVES]);
            }
        }
    }

    #[test]
    fn a_service_that_fails_everywhere_tries_each_host_once() {
        for (services, migrations) in [(ALONE, 0), (WITH_DATA, 2)] {
            let world = build_world(services, Sickness::Check, 3, 120_000);
            let world = SimOptions { heal_ms: 120_000, ..world };
            let outcome = run(1, &world);
            assert_eq!(outcome.violations, []);
            assert_eq!(outcome.counts[&CoverageEvent::Grants], 3);
            let ends = [CoverageEvent::MigrationsDone, CoverageEvent::MigrationsRolledBack];
            assert_eq!(ends.iter().filter_map(|end| outcome.counts.get(end)).sum::<u64>(), migrations);
            let planted_bugs = PlantedBugs::with_bug(BugKind::ForgetFailedNodes).judged_only_by(RESTS);
            finds_in(&SimOptions { planted_bugs, ..world }, 1, &[RESTS]);
        }
    }

    #[test]
    fn drawn_worlds_with_sick_hosts_break_no_invariant() {
        for seed in (FIRST_SEED..).filter(|seed| draw_sicknesses(*seed, 3, 24_000_000).len() > 1).take(10) {
            assert_eq!(run(seed, &SimOptions::default()).violations, [], "seed {seed}");
        }
    }
}
