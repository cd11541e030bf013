//! Worlds in which a floating address passes to another host.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::safety_rule_tests::assert_whole;
use crate::script::{ClusterShape, Script};
use crate::tests::finds_in;
use crate::{Invariant, PlantedBugs, SimOptions};

/// A world in which the first host has the address.
fn deploy() -> Script {
    let text = "{name: front, exclusive: true, address: 10.0.0.50, stop: {isolated_grace: 0s}, spec: {command: [run]}}";
    let spec = Arc::new(parse_service(text, &SpecDefaults::default()).unwrap());
    Script::new(ClusterShape::default(), &[]).with_request(2_000, Command::Deploy { spec })
}

#[track_caller]
fn assert_only_the_bug_breaks(invariant: Invariant, script: Script, bug: BugKind) {
    assert_whole(script.clone(), 3);
    let planted_bugs = PlantedBugs::with_bug(bug).judged_only_by(invariant);
    finds_in(
        &SimOptions { script: Some(Arc::new(script)), planted_bugs, ..SimOptions::default() },
        5,
        &[invariant],
    );
}

pub(crate) fn find_in_freeze(invariant: Invariant, bug: BugKind) {
    let script = deploy().with_fault(5_000, SimFault::FreezeAll { host: 0, ms: 8_000 });
    assert_only_the_bug_breaks(invariant, script, bug);
}

pub(crate) fn find_in_migration(invariant: Invariant, bug: BugKind) {
    let migrate = Command::Migrate { slot: "front/0".parse().unwrap(), to: None, parent: None };
    assert_only_the_bug_breaks(invariant, deploy().with_request(5_000, migrate), bug);
}

#[test]
fn an_address_passes_between_an_instance_and_an_address_holder() {
    let scale = |replicas| Command::Scale { service: "front".parse().unwrap(), replicas };
    let script = deploy()
        .with_request(5_000, scale(3))
        .with_fault(5_000, SimFault::FreezeAll { host: 0, ms: 6_000 })
        .with_request(15_000, scale(1));
    assert_whole(script, 5);
}
