//! Worlds in which hosts are alive, but break the instances on them.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::{Sickness, SimFault};
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::sick_hosts::{FIRST_SEED, draw_sicknesses};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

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
        let text = format!("{{{keys}, health: {{tcp: {{port: 80}}{patience}}}, spec: {{command: [run]}}}}");
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        script = script.with_request(1_000 + index as u64 * 500, Command::Deploy { spec });
    }
    for host in 0..sick {
        script = script.with_fault(4_000, SimFault::Sicken { host, sickness, ms: lasts_ms });
    }
    SimOptions { script: Some(Arc::new(script)), faults_ms: lasts_ms, ..SimOptions::default() }
}

pub(crate) fn find_instance_that_stays_for_each_cause(invariant: Invariant) {
    for (seed, sickness) in (0..).zip(Sickness::ALL) {
        for services in [ALONE, WITH_DATA, GROUP] {
            let world = build_world(services, sickness, 1, 20_000);
            assert_eq!(run(seed, &world).violations, [], "{sickness:?} against {services:?}");
            let planted_bugs = PlantedBugs::with_bug(BugKind::NeverLeavesNode).judged_only_by(invariant);
            finds_in(&SimOptions { planted_bugs, ..world }, 1, &[invariant]);
        }
    }
}

pub(crate) fn find_host_that_is_tried_again(invariant: Invariant) {
    for (services, migrations) in [(ALONE, 0), (WITH_DATA, 2)] {
        let world = build_world(services, Sickness::Check, 3, 120_000);
        let world = SimOptions { heal_ms: 120_000, ..world };
        let outcome = run(1, &world);
        assert_eq!(outcome.violations, []);
        assert_eq!(outcome.counts[&CoverageEvent::Grants], 3);
        let ends = [CoverageEvent::MigrationsDone, CoverageEvent::MigrationsRolledBack];
        assert_eq!(ends.iter().filter_map(|end| outcome.counts.get(end)).sum::<u64>(), migrations);
        let planted_bugs = PlantedBugs::with_bug(BugKind::ForgetFailedNodes).judged_only_by(invariant);
        finds_in(&SimOptions { planted_bugs, ..world }, 1, &[invariant]);
    }
}

#[test]
fn drawn_worlds_with_sick_hosts_break_no_invariant() {
    for seed in (FIRST_SEED..).filter(|seed| draw_sicknesses(*seed, 3, 24_000_000).len() > 1).take(10) {
        assert_eq!(run(seed, &SimOptions::default()).violations, [], "seed {seed}");
    }
}
