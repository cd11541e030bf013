//! Worlds with automatic ports, and with rollouts that start a spare instance first.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::planted_bugs::BugKind;
use crate::proxied::{FIRST_SEED, draw_stream};
use crate::script::{ClusterShape, Script};
use crate::tests::finds_in;
use crate::{Invariant, PlantedBugs, SimOptions, run};

pub(crate) fn find_in_restart(invariant: Invariant, bug: BugKind, replicas: u32) {
    let text = format!(
        "name: web\nreplicas: {replicas}\nexclusive: false\nupdate: {{order: start_first}}\nspec: {{command: [run], port: auto}}"
    );
    let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
    let script = Script::new(ClusterShape::default(), &[])
        .with_request(7_000, Command::Restart { service: spec.name.clone() })
        .with_request(2_000, Command::Deploy { spec });
    let whole = SimOptions { script: Some(Arc::new(script)), faults_ms: 12_000, ..SimOptions::default() };
    assert_eq!(run(1, &whole).violations, []);
    let planted_bugs = PlantedBugs::with_bug(bug).judged_only_by(invariant);
    finds_in(&SimOptions { planted_bugs, ..whole }, 2, &[invariant]);
}

#[test]
fn drawn_worlds_with_automatic_ports_and_spares_break_no_invariant() {
    let options = SimOptions { keep_transcript: true, relations: Some(false), ..SimOptions::default() };
    let mut spares = 0;
    for seed in (FIRST_SEED..).filter(|seed| draw_stream(*seed).is_some()).take(20) {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violations, []);
        spares += outcome
            .transcript
            .iter()
            .filter(|line| line.contains(quorate_formats::events::SPARE_INSTANCE))
            .count();
    }
    assert!(spares > 0, "no rollout had a spare instance");
}
