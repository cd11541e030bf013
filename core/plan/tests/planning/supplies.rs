//! Tests that nothing stops before the next node has the images, and which nodes fetch them ahead of a failover.

use std::sync::Arc;

use quorate_model::ids::Version;
use quorate_model::image::{ImagePin, WantedImage};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{SupplyReport, SupplyStage};
use quorate_model::spec::{ExecutorKind, ServiceSpec, SpecDefaults, parse_service};
use quorate_state::command::Command;
use quorate_state::plan_report::{StepKind, WaitCause, WaitReason};
use quorate_state::{OperationResult, Supply};

use crate::world::{World, node, slot};

fn describe_container(name: &str, image: &str, more: &str) -> String {
    format!("name: {name}\nexecutor: docker\nspec: {{image: '{image}'}}\n{more}\n")
}

/// `web` follows `db`, and `cache` follows `web`. All run on n1.
fn start_project() -> World {
    let mut world = World::of_this_release(&["n1", "n2"]);
    for name in ["n1", "n2"] {
        world.executor(name, ExecutorKind::Docker, None);
    }
    for (name, more) in [("db", ""), ("web", "placement: {with: db}"), ("cache", "placement: {with: web}")] {
        let command = world.deploy_whole(&describe_container(name, &format!("{name}:1"), more));
        world.ask(command);
        world.settle();
    }
    assert_eq!(world.claim("cache/0").node, node("n1"));
    for name in ["n1", "n2"] {
        set_reports(&mut world, name, Vec::new());
    }
    world
}

fn set_reports(world: &mut World, name: &str, reports: Vec<SupplyReport>) {
    world.observed.nodes.get_mut(&node(name)).unwrap().report.supplies = Some(reports);
}

/// The node reports every awaited image as ready, except one.
fn report_images(world: &mut World, name: &str, other: &str, stage: &SupplyStage) {
    let awaited = world.state.list_awaited_supplies(&node(name));
    let reports = awaited.iter().map(|wanted| {
        let is_other = matches!(&wanted.supply, Supply::Image(image) if image.name == other);
        let stage = if is_other { stage.clone() } else { SupplyStage::Ready };
        SupplyReport { key: wanted.supply.key(), tried_at: world.state.revision, stage }
    });
    let reports = reports.collect();
    set_reports(world, name, reports);
}

fn migrate_db() -> Command {
    Command::Migrate { slot: slot("db/0"), to: Some(node("n2")), parent: None }
}

pub fn has_stopped_anything(world: &World) -> bool {
    world.state.slots.values().flat_map(|record| &record.claims).any(|claim| claim.stop.is_some())
        || world.log.iter().any(|command| matches!(command, Command::StopClaim { .. }))
}

#[test]
fn a_preview_knows_that_a_survivor_can_provide_a_local_image() {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    for name in ["n1", "n2", "n3"] {
        world.executor(name, ExecutorKind::Docker, None);
    }
    let pin = ImagePin { digest: None, id: Some("sha256:1".to_owned()), is_pullable: false };
    let mut spec = parse_service(&describe_container("web", "web:1", ""), &SpecDefaults::default()).unwrap();
    spec.image_pin = Some(Arc::new(pin));
    let key = Supply::HeldImage(WantedImage::of_service(&spec).unwrap()).key();
    world.ask(Command::Deploy { spec: Arc::new(spec) });
    world.settle();
    let others = Vec::from_iter(["n1", "n2", "n3"].into_iter().filter(|name| world.at("web/0") != *name));
    let tried_at = world.state.revision;
    for (holder, target) in [(others[0], others[1]), (others[1], others[0])] {
        set_reports(&mut world, holder, vec![SupplyReport { key, tried_at, stage: SupplyStage::Ready }]);
        set_reports(&mut world, target, vec![SupplyReport { key, tried_at, stage: SupplyStage::Absent }]);
        let shown = super::what_if::preview(&world, &Command::Cordon { node: node(holder), on: true });
        assert_eq!(shown.tolerance, None);
    }
}

#[test]
fn a_move_stops_nothing_until_the_target_has_every_image_of_the_project() {
    let mut world = start_project();
    world.ask(migrate_db());
    world.settle();
    assert_eq!(world.state.list_awaited_supplies(&node("n2")).len(), 3);
    report_images(&mut world, "n2", "cache:1", &SupplyStage::Fetching("pulls cache:1".to_owned()));
    world.pass(120_000);
    world.settle();
    assert!(!has_stopped_anything(&world));
    world.assert_waits(|cause| matches!(cause, WaitCause::Other(WaitReason::FetchingSupply { .. })));

    for _ in 0..3 {
        report_images(&mut world, "n2", "cache:1", &SupplyStage::Ready);
        world.settle();
    }
    assert_eq!(world.result(1), Some(&OperationResult::Done));
    assert_eq!(world.claim("cache/0").node, node("n2"));
}

#[test]
fn a_companions_missing_image_fails_the_move_before_anything_stops_and_a_preview_foresees_it() {
    let mut world = start_project();
    let is_failure_foreseen = |world: &World| {
        world.preview(migrate_db()).steps.iter().any(|step| step.kind == StepKind::OperationFails)
    };
    assert!(!is_failure_foreseen(&world));
    world.ask(migrate_db());
    world.settle();
    report_images(&mut world, "n2", "web:1", &SupplyStage::Failed("denied".to_owned()));
    world.settle();
    assert!(matches!(world.result(1), Some(OperationResult::Failed(why)) if why.contains("web:1")));
    assert!(!has_stopped_anything(&world));
    assert!(is_failure_foreseen(&world));

    // The failure is older than the next move, which waits for a new attempt.
    world.ask(migrate_db());
    world.settle();
    assert_eq!(world.result(2), None);
}

#[test]
fn a_rollout_keeps_the_old_instance_until_the_new_image_is_there() {
    for (stage, runs) in
        [(SupplyStage::Ready, "cache:2"), (SupplyStage::Failed("denied".to_owned()), "cache:1")]
    {
        let mut world = start_project();
        let command = world.deploy_whole(&describe_container("cache", "cache:2", "placement: {with: web}"));
        world.ask(command);
        world.settle();
        assert_eq!((world.claim("cache/0").version, has_stopped_anything(&world)), (Version(1), false));
        report_images(&mut world, "n1", "cache:2", &stage);
        world.settle();
        let service = world.state.services.get(&slot("cache/0").service).unwrap();
        let supplies = Supply::list_for(&slot("cache/0"), service.spec_of(world.claim("cache/0").version));
        assert!(matches!(&supplies[..], [Supply::Image(image)] if image.name == runs), "{supplies:?}");
        assert_eq!(has_stopped_anything(&world), stage == SupplyStage::Ready);
        assert!(world.result(1).is_some());
    }
}

#[test]
fn an_image_without_a_registry_is_kept_by_every_node_that_may_run_it() {
    let mut world = start_project();
    let pinned = "placement: {constraints: ['node == n1']}";
    for (name, is_pullable, more) in [("built", false, ""), ("public", true, ""), ("tied", false, pinned)] {
        let Command::Deploy { spec } = world.deploy_whole(&describe_container(name, name, more)) else {
            unreachable!()
        };
        let pin = ImagePin { digest: None, id: Some("sha256:1".to_owned()), is_pullable };
        let spec = ServiceSpec { image_pin: Some(Arc::new(pin)), ..ServiceSpec::clone(&spec) };
        world.ask(Command::Deploy { spec: Arc::new(spec) });
    }
    let list =
        |name| Vec::from_iter(world.state.list_failover_images(&node(name)).into_iter().map(|it| it.name));
    assert_eq!([list("n1"), list("n2")], [vec!["built", "tied"], vec!["built"]]);
}

#[test]
fn the_running_image_is_kept_for_a_failover_after_a_rollback_to_one_that_is_gone() {
    let mut world = World::of_this_release(&["n1", "n2"]);
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world.executor("n1", ExecutorKind::Docker, None);
    for release in 1..=2 {
        let file = describe_container("web", &format!("web:{release}"), "");
        let mut spec = parse_service(&file, &SpecDefaults::default()).unwrap();
        let pin = ImagePin { digest: None, id: Some(format!("sha256:{release}")), is_pullable: false };
        spec.image_pin = Some(Arc::new(pin));
        world.ask(Command::Deploy { spec: Arc::new(spec) });
        world.settle();
    }
    world.ask(Command::RollBack { service: slot("web/0").service, to: None });
    report_images(&mut world, "n1", "web:1", &SupplyStage::Failed("it is gone".to_owned()));
    world.settle();
    assert_eq!(world.state.kept_version(&slot("web/0")), Some(Version(2)));
    assert!(world.state.list_failover_images(&node("n2")).iter().any(|image| image.name == "web:2"));
}
