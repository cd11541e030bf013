//! Tests what the nodes' findings about an installed unit do to its grant.

use std::sync::Arc;

use quorate_model::ids::Revision;
use quorate_model::observation::{UnitFinding, UnitSurvey};
use quorate_model::spec::ExecutorKind;
use quorate_state::command::Command;
use quorate_state::plan_report::{WaitCause, WaitReason};

use crate::world::{World, node};

const APP: &str = "name: app\nexecutor: systemd\nspec: {unit: app.service}";

fn report(world: &mut World, covers: Revision, finding: Option<UnitFinding>) {
    let findings = finding.into_iter().map(|finding| ("app.service".to_owned(), finding)).collect();
    world.reports("n2", |report| report.units = Some(Arc::new(UnitSurvey { covers, findings })));
    world.settle();
}

/// Only n1 can run the unit, and n2 has yet to look for it.
fn deploy_app(more: &str) -> World {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    world.executor("n1", ExecutorKind::Systemd, None);
    world.ask(world.deploy_whole(&format!("{APP}\n{more}")));
    report(&mut world, Revision(0), None);
    world
}

#[test]
fn an_exclusive_unit_waits_until_every_node_knows_that_it_does_not_run_there() {
    assert_eq!(deploy_app("exclusive: false").at("app/0"), "n1");
    let mut world = deploy_app("");
    let now = world.state.revision;
    world.assert_waits(|cause| matches!(cause, WaitCause::Other(WaitReason::UnitUnchecked { .. })));
    report(&mut world, now, Some(UnitFinding::Unknown("no answer".to_owned())));
    world.assert_waits(|cause| matches!(cause, WaitCause::Operator(WaitReason::UnitUnknown { .. })));
    assert_eq!(world.at("app/0"), "");
    report(&mut world, now, None);
    assert_eq!(world.at("app/0"), "n1");
}

#[test]
fn a_lost_node_holds_a_unit_back_only_if_it_ran_there_and_the_host_may_be_on() {
    let mut world = deploy_app("");
    world.lose("n2");
    world.settle();
    assert_eq!(world.at("app/0"), "n1");

    let mut world = deploy_app("");
    let now = world.state.revision;
    report(&mut world, now, Some(UnitFinding::Stray));
    world.lose("n2");
    world.settle();
    assert_eq!(world.at("app/0"), "");
    world.ask(Command::AttestDead { node: node("n2"), reason: "burnt".to_owned() });
    world.settle();
    assert_eq!(world.at("app/0"), "n1");
}
