//! Tests canaries, rollbacks and groups.

use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::group::GroupRules;
use quorate_model::ids::Version;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitReason, Health, InstanceNote};
use quorate_model::spec::{OnFailure, SpecDefaults, parse_service, parse_services};
use quorate_model::units::{CpuMillis, Millis, WallMs};
use quorate_plan::plan_window_openings;
use quorate_state::command::{Command, OperationStep, RolloutAction};
use quorate_state::plan_report::Refusal;
use quorate_state::{OperationResult, codec};

use crate::world::{World, node, slot};

const BY_HAND: &str = "update: {approve: by_hand, healthy_for: 0s}";

/// Returns a cluster that was upgraded to this release.
fn upgraded_world() -> World {
    let mut world = World::new(&["n1", "n2", "n3"]);
    for name in ["n1", "n2", "n3"] {
        world.facts(name, |facts| facts.release = env!("CARGO_PKG_VERSION").to_owned());
    }
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world
}

fn file(name: &str, release: u32, more: &str) -> String {
    format!("name: {name}\nreplicas: 3\nspec: {{command: [run]}}\nresources: {{cpu: {release}m}}\n{more}\n")
}

fn deployment(text: &str) -> Command {
    Command::DeployServices {
        specs: parse_services(text, &SpecDefaults::default()).unwrap().into_iter().map(Arc::new).collect(),
    }
}

fn carry_out(world: &mut World, command: Command) {
    world.ask(command);
    world.settle();
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).unwrap(), world.state);
}

/// Returns a world in which release 1 of `web` runs, and release 2 has been deployed with these extra lines.
fn rolling_world(more: &str) -> World {
    let mut world = upgraded_world();
    world.ask(Command::SetOnFailure(OnFailure::RollBack));
    (1..=2).for_each(|release| carry_out(&mut world, deployment(&file("web", release, more))));
    world
}

fn steer(world: &mut World, name: &str, action: RolloutAction) {
    carry_out(world, Command::SteerRollout { service: name.parse().unwrap(), action });
}

/// Returns the release that each slot runs.
fn releases(world: &World, name: &str) -> Vec<u32> {
    let service = world.state.services.get(&name.parse().unwrap()).unwrap();
    let slots = world.state.slots.iter().filter(|(slot, _)| slot.service.as_str() == name);
    slots
        .filter_map(|(_, record)| Some(service.spec_of(record.claims.last()?.version).resources.cpu.0))
        .collect()
}

fn report(world: &mut World, slot: &str, health: Health, age_s: u64) {
    world
        .instance_on(&world.at(slot), slot, |it| (it.health, it.phase_age) = (health, Millis(age_s * 1_000)));
    world.settle();
}

#[test]
fn a_canary_has_to_stay_healthy_and_then_the_others_follow_side_by_side() {
    let mut world = rolling_world("update: {parallel: 2, healthy_for: 10s}");
    // The canary became healthy at an age of 1 s, so its 10 s end at an age of 11 s.
    report(&mut world, "web/2", Health::Healthy, 10);
    assert_eq!(releases(&world, "web"), [1, 1, 2]);
    report(&mut world, "web/2", Health::Healthy, 11);
    assert_eq!(releases(&world, "web"), [2, 2, 2]);
    report(&mut world, "web/0", Health::Healthy, 11);
    assert_eq!(world.result(1), None);
    report(&mut world, "web/1", Health::Healthy, 11);
    assert_eq!(world.result(1), Some(&OperationResult::Done));
    report(&mut world, "web/1", Health::Unhealthy, 12);
    assert_eq!(releases(&world, "web"), [2, 2, 2], "a rollout that has ended never acts again");
}

#[test]
fn a_deploy_between_two_instances_needs_its_approval_but_that_of_a_stopped_service_does_not() {
    for (is_wanted, expected) in [(true, [1, 1, 2]), (false, [2, 2, 2])] {
        let mut world = upgraded_world();
        carry_out(&mut world, deployment(&file("web", 1, BY_HAND)));
        carry_out(&mut world, Command::StopService { service: "web".parse().unwrap() });
        if is_wanted {
            world.ask(deployment(&file("web", 1, BY_HAND)));
        }
        assert!(releases(&world, "web").is_empty());
        carry_out(&mut world, deployment(&file("web", 2, BY_HAND)));
        assert_eq!(releases(&world, "web"), expected);
        if is_wanted {
            steer(&mut world, "web", RolloutAction::Promote);
            assert_eq!(releases(&world, "web"), [2, 2, 2]);
        }
    }
}

#[test]
fn a_failed_canary_goes_back_to_the_last_good_version_and_touches_nothing_else() {
    for (health, age_s) in [(Health::Unhealthy, 2), (Health::Starting, 301)] {
        let mut world = rolling_world(BY_HAND);
        let untouched = world.claim("web/0").token;
        (3..20).for_each(|release| carry_out(&mut world, deployment(&file("web", release, BY_HAND))));
        carry_out(&mut world, Command::Scale { service: "web".parse().unwrap(), replicas: 4 });
        assert_eq!(releases(&world, "web"), [1, 1, 19, 1]);
        report(&mut world, "web/2", health, age_s);
        assert_eq!((releases(&world, "web"), world.claim("web/0").token), (vec![1; 4], untouched));
        assert!(matches!(world.result(18), Some(OperationResult::RolledBack(why)) if why.contains("web/2")));
        assert_eq!(world.result(19), Some(&OperationResult::Done));
    }
}

#[test]
fn a_version_whose_routed_port_stays_closed_fails_although_it_counts_as_healthy() {
    let mut world = rolling_world(BY_HAND);
    assert_eq!(releases(&world, "web"), [1, 1, 2]);
    world.instance_on(&world.at("web/2"), "web/2", |it| it.notes = vec![InstanceNote::ClosedPort(8000)]);
    world.settle();
    assert!(matches!(world.result(1), Some(OperationResult::RolledBack(why)) if why.contains("8000")));
    assert_eq!(releases(&world, "web"), [1, 1, 1]);
}

#[test]
fn it_holds_where_the_cluster_or_the_file_says_so_or_the_old_version_fails_too() {
    let mut by_setting = rolling_world(BY_HAND);
    by_setting.ask(Command::SetOnFailure(upgraded_world().state.on_failure));
    let mut all_fail = rolling_world(BY_HAND);
    ["web/0", "web/1"].into_iter().for_each(|slot| report(&mut all_fail, slot, Health::Unhealthy, 9));
    let work = rolling_world(&format!("{BY_HAND}\nrestart: never"));
    for mut world in [by_setting, rolling_world("update: {on_failure: hold}"), all_fail, work] {
        report(&mut world, "web/2", Health::Unhealthy, 2);
        assert!(matches!(world.result(1), Some(OperationResult::Failed(_))), "{:?}", world.result(1));
        assert_eq!(releases(&world, "web"), [1, 1, 2]);
        steer(&mut world, "web", RolloutAction::Undo);
        assert_eq!(releases(&world, "web"), [1, 1, 1]);
    }
}

fn roll_back() -> Command {
    Command::RollBack { service: "web".parse().unwrap(), to: None }
}

/// Lets the rollout that this command begins fail before it has replaced anything, as a missing image does.
fn fail_at_once(world: &mut World, command: Command) {
    world.ask(command);
    let operation = world.state.running_rollout(&"web".parse().unwrap()).unwrap();
    let step = OperationStep::Fail { because: "the image is gone".to_owned() };
    carry_out(world, Command::Advance { operation, from_step: 0, step });
}

#[test]
fn a_failover_after_a_failed_deploy_or_rollback_starts_the_version_that_last_worked() {
    for command in [roll_back(), deployment(&file("web", 3, "exclusive: false"))] {
        let mut world = rolling_world("exclusive: false");
        fail_at_once(&mut world, command);
        let moved = ["web/0", "web/1", "web/2"].into_iter().find(|slot| world.at(slot) == "n2").unwrap();
        world.lose("n2");
        world.pass(60_000);
        world.settle();
        assert!(world.at(moved).ends_with(['1', '3']), "{moved} has not failed over");
        assert_eq!(releases(&world, "web"), [2, 2, 2]);
        carry_out(&mut world, roll_back());
        assert_eq!(world.state.services.get(&"web".parse().unwrap()).unwrap().spec.resources.cpu.0, 2);
    }
}

#[test]
fn two_failing_versions_do_not_replace_each_other_in_turn() {
    let mut world = rolling_world("");
    world.sick.extend(["n1", "n2", "n3"].map(node));
    carry_out(&mut world, roll_back());
    assert_eq!(releases(&world, "web"), [1, 2, 2]);
    let kept = ["web/0", "web/1"].map(|name| world.state.kept_version(&slot(name)));
    assert_eq!(kept, [None, Some(Version(2))]);
    // While a version is healthy elsewhere, the node is blamed for its failure.
    ["web/1", "web/2"].into_iter().for_each(|slot| report(&mut world, slot, Health::Unhealthy, 9));
    carry_out(&mut world, roll_back());
    assert!(matches!(world.result(3), Some(OperationResult::Failed(_))), "{:?}", world.result(3));
    assert_eq!(releases(&world, "web"), [2, 2, 2]);
    assert!(world.try_ask(roll_back()).result.is_err());
}

#[test]
fn finished_work_is_not_done_again_in_the_old_version_while_the_new_one_waits() {
    let mut world = upgraded_world();
    let more = format!("{BY_HAND}\nrestart: never");
    carry_out(&mut world, deployment(&file("web", 1, &more)));
    world.instance_on(&world.at("web/0"), "web/0", crate::ended_runs::ends(0, 0, 0));
    world.settle();
    assert_eq!(releases(&world, "web"), [1, 1]);
    carry_out(&mut world, deployment(&file("web", 2, &more)));
    assert_eq!(releases(&world, "web")[..2], [2, 1]);
}

#[test]
fn a_version_that_fits_nowhere_goes_back_at_once() {
    let mut world = rolling_world("");
    carry_out(&mut world, deployment(&file("web", 9_000, "")));
    assert_eq!(releases(&world, "web"), [2, 2, 2]);
    let refusal = Refusal::Cpu(CpuMillis(9_000), CpuMillis(4_000)).to_string();
    assert!(matches!(world.result(2), Some(OperationResult::RolledBack(why)) if why.contains(&refusal)));
}

#[test]
fn no_drain_restart_or_failover_starts_a_version_that_nobody_promoted() {
    let mut world = rolling_world(BY_HAND);
    carry_out(&mut world, Command::Drain { node: node("n1"), max_in_flight: 2 });
    assert_eq!(world.result(2), Some(&OperationResult::Done));
    let service = || "web".parse().unwrap();
    assert!(world.try_ask(Command::Restart { service: service() }).result.is_err());
    carry_out(&mut world, Command::StopService { service: service() });
    carry_out(&mut world, deployment(&file("web", 2, BY_HAND)));
    world.lose("n2");
    world.settle();
    assert_eq!(releases(&world, "web"), [1, 1, 2]);
    steer(&mut world, "web", RolloutAction::Promote);
    assert_eq!(releases(&world, "web"), [2, 2, 2]);
}

#[test]
fn a_pause_voids_the_stop_that_was_planned_before_it() {
    let mut world = rolling_world("");
    world.ask(deployment(&file("web", 3, "")));
    let stop = world.plan().commands.remove(0);
    steer(&mut world, "web", RolloutAction::Pause);
    assert!(world.try_ask(stop).result.is_err());
    assert_eq!(releases(&world, "web"), [2, 2, 2]);
    steer(&mut world, "web", RolloutAction::Resume);
    assert_eq!(releases(&world, "web"), [3, 3, 3]);
}

#[test]
fn rollbacks_need_no_canary_and_keep_the_number_of_instances() {
    let mut world = rolling_world(BY_HAND);
    steer(&mut world, "web", RolloutAction::Promote);
    carry_out(&mut world, deployment(&file("web", 3, "").replace("replicas: 3", "replicas: 2")));
    let back = |to: Option<u64>| Command::RollBack { service: "web".parse().unwrap(), to: to.map(Version) };
    for (to, release) in [(None, 2), (Some(1), 1)] {
        carry_out(&mut world, back(to));
        assert_eq!(releases(&world, "web"), [release; 2]);
    }
    assert!(world.try_ask(back(None)).result.is_err() && world.try_ask(back(Some(9))).result.is_err());
    carry_out(&mut world, back(Some(3)));
    assert_eq!(releases(&world, "web"), [3; 2]);
}

#[test]
fn a_rollback_returns_to_the_earlier_program_and_keeps_the_copies_that_were_added_since() {
    let mut world = rolling_world(BY_HAND);
    for (release, state) in [(1, "state: data"), (2, "state: data"), (2, "state: {dir: data, copies: 1}")] {
        world.ask(deployment(&file("db", release, state)));
    }
    let service: quorate_model::ids::ServiceName = "db".parse().unwrap();
    world.assert_refused(Command::RollBack { service: service.clone(), to: None }, "differs only in");
    world.ask(Command::RollBack { service: service.clone(), to: Some(Version(1)) });
    let record = world.state.services.get(&service).unwrap();
    assert!(record.spec.has_same_instance_spec(record.spec_of(Version(1))));
    assert!(record.spec.state.standby.is_some());
}

fn shop(release: u32, of_web: &str) -> Command {
    deployment(
        &[
            "group: shop\n".to_owned(),
            file("db", release, ""),
            file("web", release, of_web),
            file("api", release, ""),
        ]
        .join("---\n"),
    )
}

fn set_rule(world: &mut World, name: &str, value: &str) {
    let mut rules = GroupRules::default();
    rules.set_rule(name, value).unwrap();
    world.ask(Command::SetGroupRules { group: "shop".parse().unwrap(), rules });
}

#[test]
fn a_group_is_rolled_out_in_the_order_of_its_file_and_goes_back_or_holds_as_one() {
    let begun = [[2, 2, 2], [1, 1, 2], [1, 1, 1]];
    let whole = [[1; 3]; 3];
    for (choice, outcome) in [("roll_back", whole), ("hold", begun)] {
        let mut world = upgraded_world();
        (1..=2).for_each(|release| {
            carry_out(&mut world, shop(release, &format!("update: {{on_failure: {choice}}}")));
        });
        let list_all = |world: &World| ["db", "web", "api"].map(|name| releases(world, name));
        assert_eq!(list_all(&world), begun);
        report(&mut world, "web/2", Health::Unhealthy, 2);
        assert_eq!(list_all(&world), outcome);
        carry_out(&mut world, shop(2, "priority: high"));
        assert_eq!(list_all(&world), [[2; 3]; 3], "a mended file lets the rest follow");
    }
}

#[test]
fn a_rollout_begins_in_its_window_or_when_it_is_promoted() {
    let mut world = upgraded_world();
    set_rule(&mut world, "windows", "02:00-04:00");
    (1..=2).for_each(|release| carry_out(&mut world, shop(release, "")));
    assert_eq!(plan_window_openings(&world.state, WallMs(3_600_000)), []);
    steer(&mut world, "db", RolloutAction::Promote);
    assert_eq!((releases(&world, "db"), releases(&world, "web")), (vec![2; 3], vec![1; 3]));
    for command in plan_window_openings(&world.state, WallMs(7_200_000)) {
        carry_out(&mut world, command);
    }
    assert_eq!(releases(&world, "api"), [2; 3]);
}

#[test]
fn a_quota_refuses_growth_past_it_and_nothing_else() {
    let mut world = upgraded_world();
    carry_out(&mut world, shop(100, ""));
    set_rule(&mut world, "cpu", "1");
    let scale = |replicas| Command::Scale { service: "web".parse().unwrap(), replicas };
    let before = world.state.clone();
    for refused in [scale(5), shop(112, "")] {
        assert!(world.try_ask(refused).result.unwrap_err().to_string().contains("quota of cpu"));
        assert_eq!((&world.state.services, &world.state.rollouts), (&before.services, &before.rollouts));
    }
    world.ask(scale(4));
    set_rule(&mut world, "instances", "1");
    world.ask(scale(3));
}

#[test]
fn update_and_group_read_back_replace_nothing_and_wait_for_older_nodes() {
    let parse = |text: &str| parse_service(text, &SpecDefaults::default());
    let text = file(
        "web",
        1,
        "group: shop\nupdate: {canary: 2, on_failure: Rollback, approve: By-Hand, deadline: 1m30s}",
    );
    let spec = parse(&text).unwrap();
    assert_eq!(parse(&spec.to_yaml()).unwrap(), spec);
    assert_eq!(spec.run_digest(), parse(&file("web", 1, "")).unwrap().run_digest());
    assert!(
        World::new(&["n1"])
            .try_ask(deployment(&text))
            .result
            .unwrap_err()
            .to_string()
            .contains("release 0.4")
    );
    for (wrong, hint) in [
        ("parallel: 0", "parallel"),
        ("canary: 0, approve: by_hand", "nothing to approve"),
        ("auto_revert: true", "on_failure"),
    ] {
        assert!(
            parse(&file("web", 1, &format!("update: {{{wrong}}}"))).unwrap_err().to_string().contains(hint),
            "{wrong}"
        );
    }
}

#[test]
fn the_only_instance_waits_for_approval_too_and_fails_by_ending_now_and_then() {
    let mut world = rolling_world(BY_HAND);
    carry_out(&mut world, Command::Scale { service: "web".parse().unwrap(), replicas: 1 });
    assert_eq!((releases(&world, "web"), world.result(1)), (vec![2], None));
    let end: ExitReason =
        serde_json::from_str(r#"{"kind": "failed", "code": 1, "signal": null, "oom": false}"#).unwrap();
    for (restarts, release) in [(1, 2), (2, 1)] {
        world.instance_on(&world.at("web/0"), "web/0", |it| {
            (it.restarts, it.last_exit) = (restarts, Some(end.clone()));
        });
        world.settle();
        assert_eq!(releases(&world, "web"), [release]);
    }
}

#[test]
fn a_rollout_that_only_a_lost_node_keeps_open_is_not_taken_back_later() {
    let mut world = rolling_world("");
    world.lose("n3");
    carry_out(&mut world, deployment(&file("web", 3, "")));
    assert_eq!(world.result(2), None);
    ["web/0", "web/1"].into_iter().for_each(|slot| report(&mut world, slot, Health::Unhealthy, 99));
    let second = world.at("web/2").replace("n3,", "");
    world.instance_on(&second, "web/2", |it| it.health = Health::Unhealthy);
    world.settle();
    assert!(matches!(world.result(2), Some(OperationResult::Failed(_))), "{:?}", world.result(2));
}
