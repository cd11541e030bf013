//! Tests work that finishes, services that fail, and new versions that keep crashing.

use std::sync::Arc;

use quorate_model::ids::{NodeId, OperationId, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, ExitReason, Health, InstancePhase, InstanceReport};
use quorate_model::spec::{ExecutorKind, SpecDefaults, parse_service};
use quorate_model::units::{Millis, WallMs};
use quorate_state::OperationResult;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::event::Event;
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};

use crate::world::{World, node, slot};

/// Prefers n2, which a test can lose because n1 is the leader.
const ON_N2: &str = "placement: {affinity: [{constraint: \"node == n2\", weight: 50}]}\n";

/// Returns a cluster at the newest feature level.
fn newest(names: &[&str]) -> World {
    let mut world = World::new(names);
    for name in names {
        world.facts(name, |facts| facts.release = env!("CARGO_PKG_VERSION").to_owned());
    }
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world
}

fn exit(code: i32) -> InstancePhase {
    let kind = if code == 0 { ExitKind::Completed } else { ExitKind::Failed };
    InstancePhase::Exited(ExitReason { kind, code: Some(code), signal: None })
}

/// Returns a report change that ends one more run of an instance, `at` seconds after the first run began.
pub fn ends(code: i32, run: u32, at: u64) -> impl FnOnce(&mut InstanceReport) {
    move |instance| {
        instance.phase = exit(code);
        instance.restarts = run;
        instance.started_at = WallMs(at * 1_000);
        instance.last_run_length = Millis(10);
        instance.set_last_output("reading config\n  at main.js:7\nno such file");
    }
}

/// For each event of an ended run: its node, whether it ended well, and how many runs it stands for.
fn run_events(world: &World) -> Vec<(&str, bool, u32)> {
    let told = world.state.events.iter().filter_map(|record| match &record.event {
        Event::RunEnded { node, end, times, .. } => Some((node.as_str(), end.is_success(), *times)),
        _ => None,
    });
    told.collect()
}

#[test]
fn work_that_ended_well_never_runs_again_until_its_service_is_restarted() {
    let mut world = newest(&["n1", "n2"]);
    world.deploy(&format!("name: job\nrestart: {{policy: on_failure}}\n{ON_N2}"));
    world.settle();
    world.instance_on("n2", "job/0", ends(0, 0, 0));
    world.settle();
    assert_eq!(world.at("job/0"), "");
    let run = world.state.finished_run(&slot("job/0")).unwrap();
    assert!(run.is_finished_well() && run.node == node("n2"));
    assert_eq!(run_events(&world), [("n2", true, 1)]);
    world.ask(Command::Drain { node: node("n2"), max_in_flight: 1 });
    world.settle();
    assert_eq!((world.at("job/0").as_str(), world.result(1)), ("", Some(&OperationResult::Done)));
    world.lose("n2");
    world.settle();
    world.deploy(&format!("name: job\nrestart: {{policy: on_failure}}\nlabels: {{team: a}}\n{ON_N2}"));
    world.settle();
    assert_eq!(world.at("job/0"), "", "a label changes nothing that runs");
    world.ask(Command::Restart { service: "job".parse().unwrap() });
    world.settle();
    assert_eq!(world.at("job/0"), "n1");
}

#[test]
fn work_that_was_interrupted_starts_again() {
    let mut world = newest(&["n1", "n2"]);
    world.deploy(&format!("name: job\nexclusive: false\nrestart: {{policy: never}}\n{ON_N2}"));
    world.settle();
    world.lose("n2");
    world.settle();
    assert!(world.state.runs.is_empty());
    assert_eq!(world.at("job/0"), "n2,n1");
}

#[test]
fn a_service_deployed_again_under_its_name_begins_anew() {
    let mut world = newest(&["n1"]);
    world.deploy("name: job\nrestart: {policy: never}\n");
    world.settle();
    world.instance_on("n1", "job/0", ends(3, 0, 0));
    world.settle();
    assert!(!world.state.finished_run(&slot("job/0")).unwrap().is_finished_well());
    world.ask(Command::DeleteService { service: "job".parse().unwrap() });
    world.settle();
    world.deploy("name: job\nrestart: {policy: never}\n");
    world.settle();
    assert_eq!(world.at("job/0"), "n1");
}

#[test]
fn at_the_first_level_nothing_is_remembered() {
    let mut world = World::new(&["n1", "n2"]);
    world.deploy("name: job\nrestart: {policy: never}\n");
    world.settle();
    world.instance_on("n1", "job/0", ends(0, 0, 0));
    world.settle();
    assert_eq!((world.at("job/0").as_str(), world.state.runs.is_empty()), ("n1", true));
}

#[test]
fn a_rollout_of_work_that_ends_well_before_it_is_seen_healthy_ends_at_every_level() {
    for level in [newest, World::new] {
        let mut world = level(&["n1", "n2"]);
        world.deploy("name: job\nreplicas: 2\nrestart: {policy: on_failure}\n");
        world.settle();
        let slots = ["job/0", "job/1"];
        for name in slots {
            world.instance_on(&world.at(name), name, |instance| instance.health = Health::Starting);
        }
        world.ask(Command::Restart { service: "job".parse().unwrap() });
        for _ in 0..20 {
            world.step();
            world.obey();
            for name in slots {
                let newest = world.state.slots.get(&slot(name)).and_then(|record| record.claims.last());
                if let Some(claim) = newest.filter(|it| it.version.0 == 2 && it.stop.is_none()).cloned() {
                    world.instance_on(claim.node.as_str(), name, ends(0, 0, 0));
                }
            }
        }
        assert_eq!(world.result(1), Some(&OperationResult::Done));
    }
}

#[test]
fn a_service_that_crashes_all_the_time_is_told_of_once_a_minute() {
    let mut world = newest(&["n1"]);
    world.deploy("name: web\n");
    world.settle();
    for run in 0..30 {
        world.instance_on("n1", "web/0", ends(3, run, u64::from(run) * 5));
        world.settle();
    }
    assert_eq!(run_events(&world), [("n1", false, 1), ("n1", false, 13), ("n1", false, 25),]);
}

#[test]
fn what_fails_again_and_again_on_one_node_is_tried_on_another() {
    let mut world = newest(&["n1", "n2"]);
    world.deploy("name: web\n");
    world.settle();
    for run in 0..4 {
        world.instance_on("n1", "web/0", ends(3, run, u64::from(run) * 5));
        world.settle();
        assert_eq!(world.at("web/0"), "n1", "after run {run}");
    }
    world.instance_on("n1", "web/0", ends(3, 4, 20));
    world.settle();
    assert_eq!(world.at("web/0"), "n2");
    let why = world.log.iter().find_map(|command| match command {
        Command::StopClaim { because, .. } => Some(because.as_str()),
        _ => None,
    });
    assert_eq!(why, Some("it ended with code 3 on n1, 5 times in a row: another node tries it"));
    // The instance fails on n2 too. No other node is left to try, so it stays.
    for run in 0..9 {
        world.instance_on("n2", "web/0", ends(3, run, 100 + u64::from(run) * 5));
        world.settle();
    }
    assert_eq!(world.at("web/0"), "n2");
    // The instance returns to n1 when no other node fits.
    world.lose("n2");
    world.ask(Command::AttestDead { node: node("n2"), reason: "dead".to_owned() });
    world.settle();
    assert_eq!(world.at("web/0"), "n1");
}

#[test]
fn a_failing_instance_does_not_leave_for_the_node_that_a_waiting_replica_takes() {
    let mut world = newest(&["n1", "n2"]);
    world.ask(Command::Cordon { node: node("n2"), on: true });
    world.deploy("name: web\nreplicas: 2\nplacement: {spread: require}\n");
    world.settle();
    for run in 0..5 {
        world.instance_on("n1", "web/0", ends(3, run, u64::from(run) * 5));
        world.settle();
    }
    let token = world.claim("web/0").token;
    world.ask(Command::Cordon { node: node("n2"), on: false });
    world.settle();
    assert_eq!(world.at("web/1"), "n2");
    assert_eq!(world.claim("web/0").token, token);
}

fn first_new_instance(world: &World) -> (NodeId, String) {
    let new = (0..3).map(|ordinal| format!("web/{ordinal}")).find(|slot| world.claim(slot).version.0 == 2);
    let slot = new.unwrap();
    (world.claim(&slot).node.clone(), slot)
}

#[test]
fn a_version_that_does_not_live_stops_at_its_first_instance_and_says_why() {
    for level in [newest, World::new] {
        let mut world = level(&["n1", "n2", "n3"]);
        world.deploy("name: web\nreplicas: 3\n");
        world.settle();
        world.ask(Command::Restart { service: "web".parse().unwrap() });
        world.step();
        world.obey();
        world.step();
        world.step();
        world.obey();
        let (node, slot) = first_new_instance(&world);
        for run in 0..3 {
            world.instance_on(node.as_str(), &slot, ends(3, run, u64::from(run) * 5));
            world.settle();
        }
        let Some(OperationResult::Failed(why)) = world.result(1) else { panic!("{:?}", world.result(1)) };
        assert_eq!(
            why,
            &format!(
                "{slot} ended with code 3, 3 times in a row, on {node}; its last output: reading config | no such file"
            )
        );
        world.settle();
        let old = (0..3).filter(|ordinal| world.claim(&format!("web/{ordinal}")).version.0 == 1).count();
        assert_eq!(old, 2);
    }
}

#[test]
fn a_rollout_costs_one_instance_at_a_time_even_where_the_older_ones_have_just_begun() {
    let mut world = newest(&["n1", "n2", "n3"]);
    world.deploy("name: web\nreplicas: 3\n");
    world.settle();
    for slot in ["web/0", "web/1", "web/2"] {
        let node = world.at(slot);
        world.instance_on(&node, slot, |instance| instance.health = Health::Starting);
    }
    world.ask(Command::Restart { service: "web".parse().unwrap() });
    let stops = |commands: &[Command]| {
        commands.iter().filter(|command| matches!(command, Command::StopClaim { .. })).count()
    };
    assert_eq!((stops(&world.step()), stops(&world.step())), (1, 0));
}

#[test]
fn a_rollout_ends_when_the_new_version_is_healthy_and_not_before() {
    let mut world = newest(&["n1"]);
    world.deploy("name: web\n");
    world.settle();
    world.ask(Command::Restart { service: "web".parse().unwrap() });
    for _ in 0..3 {
        world.obey();
        world.step();
    }
    world.obey();
    world.instance_on("n1", "web/0", |instance| instance.phase = InstancePhase::Starting);
    world.settle();
    assert_eq!(world.result(1), None);
    let waiting = &world.plan().waiting[&Subject::Operation(OperationId(1))];
    assert_eq!(waiting[0].cause, WaitCause::Other(WaitReason::Unhealthy(vec![slot("web/0")], Version(2))));
    world.recover_instances();
    world.settle();
    assert_eq!(world.result(1), Some(&OperationResult::Done));
}

#[test]
fn a_rollout_of_work_that_ends_well_is_done() {
    let mut world = newest(&["n1"]);
    world.deploy("name: job\nrestart: {policy: never}\n");
    world.settle();
    world.ask(Command::Restart { service: "job".parse().unwrap() });
    for _ in 0..3 {
        world.obey();
        world.step();
    }
    world.obey();
    world.instance_on("n1", "job/0", ends(0, 0, 0));
    let step = world.step();
    let finished = |command: &Command| matches!(command, Command::RecordRunEnd { verdict: RunVerdict::Finished, output, .. } if output.len() == 3);
    assert!(step.iter().any(finished), "{step:?}");
    world.settle();
    assert_eq!(world.result(1), Some(&OperationResult::Done));
}

/// Starts a rollout whose new version keeps crashing. Returns the slot that still runs the old version, and its node.
fn half_rolled_out(world: &mut World) -> (&'static str, String) {
    world.deploy("name: web\nreplicas: 2\n");
    world.settle();
    world.ask(Command::Restart { service: "web".parse().unwrap() });
    for _ in 0..3 {
        world.obey();
        world.step();
    }
    world.obey();
    let (at, new) = first_new_instance(world);
    for run in 0..3 {
        world.instance_on(at.as_str(), &new, ends(3, run, u64::from(run) * 5));
        world.settle();
    }
    let old = if new == "web/0" { "web/1" } else { "web/0" };
    (old, world.at(old))
}

#[test]
fn a_drain_ends_if_all_that_is_left_needs_an_operator() {
    let mut world = newest(&["n1", "n2", "n3"]);
    let (_, from) = half_rolled_out(&mut world);
    world.deploy(&format!(
        "name: db\nplacement: {{affinity: [{{constraint: \"node == {from}\", weight: 50}}]}}\n"
    ));
    world.settle();
    world.sick = world.up.iter().filter(|other| other.as_str() != from).cloned().collect();
    world.ask(Command::Drain { node: node(&from), max_in_flight: 1 });
    let drain = world.state.operations.keys().last().unwrap().0;
    world.settle();
    let ended = world.result(drain);
    assert!(
        matches!(ended, Some(OperationResult::Failed(why)) if why.contains("db/0 could not be moved")),
        "{ended:?}"
    );
}

#[test]
fn an_instance_of_the_version_before_is_not_moved_into_one_that_does_not_live() {
    let mut world = newest(&["n1", "n2", "n3"]);
    let (old, from) = half_rolled_out(&mut world);
    world.ask(Command::Drain { node: node(&from), max_in_flight: 1 });
    world.settle();
    assert_eq!((world.at(old), world.claim(old).version.0), (from, 1));
    let waits = world.waits(old);
    let is_held_back = |cause: &WaitCause| {
        matches!(cause, WaitCause::Operator(WaitReason::HeldBack { has_failed: true, .. }))
    };
    assert!(waits.iter().any(is_held_back), "{waits:?}");
}

#[test]
fn two_copies_of_a_slot_that_fail_in_two_versions_are_each_told_of_once() {
    let mut world = newest(&["n1", "n2"]);
    world.deploy(&format!("name: web\nexclusive: false\n{ON_N2}"));
    world.settle();
    world.lose("n2");
    world.settle();
    world.deploy(&format!("name: web\nexclusive: false\nstop: {{grace: 3s}}\n{ON_N2}"));
    world.settle();
    assert_eq!(world.at("web/0"), "n2,n1");
    // The planner must stop proposing commands, although both instances have failed.
    world.instance_on("n2", "web/0", ends(1, 0, 0));
    world.instance_on("n1", "web/0", ends(1, 0, 0));
    assert!((0..20).any(|_| world.step().is_empty()), "{:?}", run_events(&world));
    assert_eq!(run_events(&world).len(), 2, "{:?}", run_events(&world));
}

#[test]
fn work_that_cannot_start_where_it_was_moved_goes_back_and_is_not_taken_for_done() {
    for level in [newest, World::new] {
        let mut world = level(&["n1", "n2"]);
        world.deploy(&format!("name: job\nrestart: {{policy: never}}\n{ON_N2}"));
        world.settle();
        world.ask(Command::Migrate { slot: slot("job/0"), to: Some(node("n1")), parent: None });
        for _ in 0..10 {
            world.obey();
            if world.at("job/0") == "n1" {
                break;
            }
            world.step();
        }
        let failed = InstancePhase::StartFailed("the engine failed".to_owned());
        world.instance_on("n1", "job/0", |instance| instance.phase = failed);
        world.settle();
        let result = world.result(1);
        assert!(
            matches!(result, Some(OperationResult::RolledBack(why)) if why.contains("the engine failed")),
            "{result:?}"
        );
        assert_eq!(world.at("job/0"), "n2");
    }
}

#[test]
fn the_move_of_a_stack_forgives_a_failure_by_the_age_of_the_next_run() {
    for (age, failures) in [(Millis(30_000), 1), (Millis(600_000), 0)] {
        let mut world = newest(&["n1", "n2"]);
        for name in ["n1", "n2"] {
            world.executor(name, ExecutorKind::Docker, None);
        }
        let owner = format!("name: shop.stack\nstack: {{services: [web], volumes: [files]}}\n{ON_N2}");
        let web = "{name: web, group: shop, executor: docker, needs: shop.stack, placement: {with: shop.stack}, \
                   spec: {image: a, volumes_in: shop.stack, volumes: ['files:/files']}}";
        let specs = [owner.as_str(), web]
            .map(|text| Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()));
        world.ask(Command::DeployServices { specs: specs.into() });
        world.settle();
        let run_again = |instance: &mut InstanceReport| {
            instance.restarts = 1;
            instance.last_exit = Some(ExitReason { kind: ExitKind::Failed, code: Some(1), signal: None });
            instance.phase_age = age;
        };
        world.instance_on("n2", "web/0", run_again);
        world.settle();
        world.ask(Command::Migrate { slot: slot("shop.stack/0"), to: None, parent: None });
        world.instance_on("n2", "web/0", run_again);
        world.step();
        assert_eq!(world.state.current_runs(&slot("web/0")).unwrap().failures, failures);
    }
}
