//! Tests the data behind the cockpit's first screen: the forecast of a node loss, the history, and the grouped changes.

use quorate_detect::detect;
use quorate_model::observation::FenceTest;
use quorate_model::units::{CpuMillis, Millis, WallMs};
use quorate_plan::Planner;
use quorate_state::command::Command;
use quorate_view::{
    ClusterHistory, ClusterKind, ClusterView, FailoverTrigger, NodeLoss, OutlookQuery, Severity, ViewInput,
    view,
};

use crate::large::{draw_cluster, draw_service};
use crate::random::Random;
use crate::world::{World, node, slot};

pub fn forecast(planner: &mut Planner, world: &World, name: &str) -> NodeLoss {
    planner
        .forecast_loss(&world.state, &world.observed, &detect(&world.observed, &world.state), &node(name))
        .unwrap()
}

pub fn view_of(world: &World) -> ClusterView {
    view(&ViewInput {
        state: &world.state,
        observed: &world.observed,
        verdicts: &detect(&world.observed, &world.state),
        waiting: &world.plan().waiting,
        waiting_age: Millis(0),
        decisions: &[],
        removed: false,
        lease: None,
        at: WallMs(world.observed.now.0),
        kind: ClusterKind::Real,
        previous: None,
    })
}

fn with_db_on_n2(more: &str) -> World {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.deploy(&format!("name: db\nexclusive: true\nplacement: {{affinity: [{{constraint: \"node == n2\", weight: 50}}]}}\n{more}"));
    world.settle();
    world
}

#[test]
fn what_is_foretold_of_a_loss_is_what_happens() {
    let mut placed = 0;
    let mut homeless = 0;
    for seed in 0..6 {
        let mut random = Random(seed);
        let mut planner = Planner::default();
        let mut world = draw_cluster(&mut random);
        (0..6 + 3 * seed).for_each(|at| {
            world.deploy(&format!("{}exclusive: {}\n", draw_service(&mut random, at), at % 2 == 0));
        });
        world.settle();
        // One planner makes the forecasts for all nodes, so it must keep nothing from the previous forecast.
        assert!(!forecast(&mut planner, &world, "n0").costs_quorum);
        let loss = forecast(&mut planner, &world, "n3");
        assert_eq!(loss, forecast(&mut Planner::default(), &world, "n3"));
        world.lose("n3");
        world.settle();
        world.ask(Command::AttestDead { node: node("n3"), reason: "seen".to_owned() });
        world.settle();
        for instance in loss.instances {
            let claims = &world.state.slots.get(&slot(&instance.slot)).unwrap().claims;
            assert_eq!(
                claims.last().map(|claim| &claim.node),
                instance.to.as_ref(),
                "seed {seed}: {instance:?}"
            );
            *if instance.to.is_some() { &mut placed } else { &mut homeless } += 1;
        }
    }
    assert!(placed > 0 && homeless > 0, "{placed} placed, {homeless} homeless");
}

#[test]
fn a_loss_that_needs_an_operator_or_costs_the_quorum_is_not_survived() {
    let loss = |world: &World| forecast(&mut Planner::default(), world, "n2");
    let mut world = with_db_on_n2("");
    assert_eq!(
        (loss(&world).instances[0].after, loss(&world).is_survived()),
        (FailoverTrigger::Operator, false)
    );
    world.facts("n2", |facts| facts.armed = true);
    assert!(matches!(loss(&world).instances[0].after, FailoverTrigger::Silence(_)));

    let mut world = with_db_on_n2("priority: critical\n");
    world.facts("n2", |facts| facts.armed = true);
    assert!(!loss(&world).is_survived());
    world.fence_method("n2");
    world.set("fencing.auto", "on");
    assert_eq!(
        (loss(&world).instances[0].after, loss(&world).is_survived()),
        (FailoverTrigger::Fencing, true)
    );
    let test = FenceTest {
        target: node("n2"),
        level: 0,
        method: 0,
        at: WallMs(1),
        took: Millis(1),
        power: Err("no answer".to_owned()),
    };
    world.reports("n1", |report| report.fencing.tests.push(test));
    assert!(!loss(&world).is_survived(), "its device does not work");
    world.lose("n3");
    assert!(loss(&world).costs_quorum);
}

#[test]
fn a_forecast_names_the_evidence_that_comes_first_and_its_time() {
    let mut world = with_db_on_n2("");
    let first = |world: &World| {
        let loss = forecast(&mut Planner::default(), world, "n2");
        (loss.instances[0].after, loss.instances[0].back_in_ms)
    };
    assert_eq!(first(&world), (FailoverTrigger::Operator, None));
    world.facts("n2", |facts| facts.armed = true);
    world.fence_method("n2");
    // A lease, and a second each for the device and the start.
    assert_eq!(first(&world), (FailoverTrigger::Fencing, Some(Millis(7_000))));
    world.set("fencing.delay", "10m");
    assert_eq!(first(&world), (FailoverTrigger::Silence(15_558), Some(Millis(16_558))));
}

#[test]
fn an_instance_is_back_only_after_the_services_before_it_have_become_healthy() {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    world.deploy("name: db\nexclusive: true\nplacement: {affinity: [node == n2]}\n");
    world.deploy("name: web\nneeds: [db]\nplacement: {with: db}\nhealth: {min_uptime: 2s}\n");
    world.deploy("name: worker\nafter: [web]\nplacement: {with: db}\n");
    world.deploy("name: beside\nplacement: {with: db}\n");
    world.settle();
    world.facts("n2", |facts| facts.armed = true);
    let loss = forecast(&mut Planner::default(), &world, "n2");
    let time_of =
        |name: &str| loss.instances.iter().find(|it| it.slot == name).unwrap().back_in_ms.unwrap().0;
    let after_db = ["beside/0", "web/0", "worker/0"].map(|name| time_of(name) - time_of("db/0"));
    // Each start takes a second. `db` has the default uptime of 5 s.
    assert_eq!(after_db, [1_000, 6_000, 9_000]);
}

#[test]
fn voters_that_do_not_reach_each_other_elect_nobody() {
    let mut world = with_db_on_n2("");
    crate::leadership::tell(&mut world, &[("n1", &["n2", "n3"]), ("n2", &["n1"]), ("n3", &["n1"])], 9_000);
    assert_eq!(
        ["n1", "n2"].map(|name| forecast(&mut Planner::default(), &world, name).costs_quorum),
        [true, false]
    );
}

#[test]
fn a_failover_into_a_version_that_is_healthy_nowhere_is_not_called_safe() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    for (program, is_safe) in [("good", true), ("broken", false)] {
        world.ask(world.deploy_whole(&format!(
            "name: web\nreplicas: 2\nexclusive: false\nspec: {{command: [{program}]}}\n"
        )));
        world.sick.extend(["n1", "n2", "n3"].map(node).into_iter().filter(|_| !is_safe));
        world.settle();
        assert_eq!(forecast(&mut Planner::default(), &world, &world.at("web/1")).is_survived(), is_safe);
    }
}

#[test]
fn history_keeps_ten_minutes_of_load_and_an_hour_of_health() {
    let mut world = with_db_on_n2("");
    let mut history = ClusterHistory::default();
    let query = OutlookQuery {
        nodes: vec![node("n2")],
        services: vec![slot("db/0").service],
        slots: vec![slot("db/0")],
        zones: Vec::new(),
    };
    let mut record = |world: &mut World, samples: u32| {
        for _ in 0..samples {
            world.pass(4_000);
            history.record_sample(
                world.observed.now,
                &world.state,
                &world.observed,
                &detect(&world.observed, &world.state),
            );
        }
        history.look_back(&query)
    };
    world.instance_on("n2", "db/0", |instance| instance.usage.cpu = CpuMillis(250));
    let young = record(&mut world, 2);
    assert_eq!((young.graph_samples, young.instance_loads["db/0"][1].unwrap().cpu), (15, 250));

    record(&mut world, 48);
    world.lose("n2");
    let lost = record(&mut world, 3);
    assert_eq!(lost.health[&query.services[0]][17..], [None, Some(Severity::Ok), Some(Severity::Critical)]);
    assert_eq!(lost.node_loads[&node("n2")].last(), Some(&None));

    world.ask(Command::AttestDead { node: node("n2"), reason: "seen".to_owned() });
    world.settle();
    let old = record(&mut world, 950);
    assert_eq!(old.health[&query.services[0]], [Some(Severity::Ok); 20]);
    assert!((136..=150).contains(&old.instance_loads["db/0"].iter().flatten().count()));
}

#[test]
fn wording_the_steps_of_one_cause_are_one_change() {
    let mut world = with_db_on_n2("");
    world.lose("n2");
    world.ask(Command::AttestDead { node: node("n2"), reason: "seen".to_owned() });
    world.settle();
    let service = slot("db/0").service;
    for command in [Command::Restart { service }, Command::Drain { node: node("n1"), max_in_flight: 1 }] {
        world.ask(command);
        world.settle();
    }
    let told: Vec<String> = view_of(&world)
        .changes
        .iter()
        .map(|change| format!("{} | {}", change.what, change.outcome))
        .collect();
    let wanted = [
        "drained n1 | 1 instance moved",
        "restarted db | 1 of 1 replaced",
        "n2 was attested dead: seen | ",
        "n2 was lost | db/0 to n1",
        "deployed db, version 1 | db/0 to n2",
    ];
    assert_eq!(told[..5], wanted);

    world.ask(Command::Uncordon { node: node("n1") });
    world.deploy("name: web\nreplicas: 6\n");
    world.settle();
    let drain =
        view_of(&world).operations.values().find(|operation| operation.target == "n1").cloned().unwrap();
    assert_eq!((drain.done, drain.total), (1, 1), "a drain does not change after its end");
}

#[test]
fn a_viewer_sees_no_secret_of_an_older_version() {
    let mut world = World::new(&["n1"]);
    for password in ["first-password", "second-password"] {
        world.ask(world.deploy_whole(&format!(
            "name: web\nspec: {{command: [run], environment: {{KEY: {password}}}}}\n"
        )));
    }
    let has_it = |view: ClusterView| serde_json::to_string(&view).unwrap().contains("first-password");
    assert!(has_it(view_of(&world)) && !has_it(view_of(&world).without_secrets()));
}
