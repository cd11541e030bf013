//! The twelve states. Each test has a cluster of five nodes, and should have the machine to itself.

use quorate_view::{
    ChoiceAction, ClusterView, InstanceState, InstanceView, NodeState, Question, ShutdownView,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::docker::{EMPTY_IMAGE, PrivateDocker};
use super::shop::{
    ShopCluster, build_api, build_logger, find_docker_socket, find_node, find_service, is_calm, is_healthy,
    prefer_node,
};
use crate::cluster::foreign::size_from;

const N1: usize = 0;
const N2: usize = 1;
const N3: usize = 2;
const N4: usize = 3;
const N5: usize = 4;

fn are_lost(view: &ClusterView, nodes: &[&str]) -> bool {
    nodes.iter().all(|name| find_node(view, name).state == NodeState::Lost)
}

/// True if every service but these is healthy, and runs all its instances on nodes that are alive.
fn runs_all_but(view: &ClusterView, names: &[&str]) -> bool {
    let is_up = |instance: &InstanceView| {
        let node = instance.node.as_ref().map(|name| find_node(view, name.as_str()));
        instance.state == InstanceState::Running && node.is_some_and(|node| node.state == NodeState::Alive)
    };
    view.services.values().filter(|service| !names.contains(&service.name.as_str())).all(|service| {
        let up = view.instances.values().filter(|it| it.service == service.name && is_up(it)).count();
        is_healthy(service) && up >= service.replicas.wanted as usize
    })
}

fn has_decision(view: &ClusterView, is_wanted: impl Fn(&Question) -> bool) -> bool {
    view.decisions.iter().any(|decision| is_wanted(&decision.question))
}

fn has_lost_lease(view: &ClusterView) -> bool {
    !view.standing.quorum && view.standing.lease_left_ms == 0
}

/// QUORATE_SAMPLES sets how many samples the graphs have. A node takes one every four seconds.
#[test]
#[ignore = "long: tests/long.sh states"]
fn calm_then_both_sides_of_a_split_then_no_quorum() {
    let mut shop = ShopCluster::start_apart();
    shop.await_graphs(size_from("QUORATE_SAMPLES", 3));
    let wall = shop.photograph("calm", N1, "HEALTHY", is_calm);
    shop.photograph_popup(&wall, "calm-actions", "Enter");
    shop.photograph_popup(&wall, "calm-help", "?");
    drop(wall);

    shop.cluster.net().cut_off(&[N4, N5]);
    let wall = shop.photograph("majority", N1, "SPLIT-BRAIN", |view| {
        let advises_fence = view.decisions.iter().any(|it| matches!(it.advised, ChoiceAction::Fence { .. }));
        are_lost(view, &["n4", "n5"]) && runs_all_but(view, &["db", "orders"]) && advises_fence
    });
    shop.photograph_advice(&wall, "majority-dialog", "F");
    drop(wall);
    shop.photograph("minority", N5, "SPLIT-BRAIN", |view| {
        has_lost_lease(view) && has_decision(view, |question| matches!(question, Question::LostNode { .. }))
    });

    // n3 falls silent long after n4 and n5, so n1 can tell that the three are not together.
    shop.cluster.net().cut_off(&[N3]);
    shop.photograph("no-quorum", N1, "NO QUORUM", |view| {
        has_lost_lease(view) && !view.standing.others_may_decide
    });
    shop.finish();
}

#[test]
#[ignore = "long: tests/long.sh states"]
fn a_lost_node_without_and_with_the_only_data() {
    let mut shop = ShopCluster::start();
    shop.cluster.kill(N4);
    shop.photograph("lost-node", N1, "NODE LOST", |view| {
        are_lost(view, &["n4"]) && runs_all_but(view, &["orders"])
    });
    shop.cluster.start(N4, &[]);
    shop.await_view("n4 is back", is_calm);

    shop.cluster.kill(N3);
    let wall = shop.photograph("lost-data", N1, "NODE LOST", |view| {
        runs_all_but(view, &["ledger"])
            && has_decision(view, |question| matches!(question, Question::MissingData { .. }))
    });
    shop.photograph_advice(&wall, "lost-data-dialog", "V");
    shop.finish();
}

#[test]
#[ignore = "long: tests/long.sh states"]
fn a_stuck_drain_then_a_failed_rollout_then_a_shutdown() {
    let mut shop = ShopCluster::start();
    shop.deploy(&[
        json!({"name": "licence", "spec": build_logger("dongle found"), "placement": {"constraints": ["node == n3"]}}),
        json!({"job": "report", "spec": build_logger("wrote page $n"), "placement": {"constraints": ["node == n5"]}}),
    ]);
    shop.await_view("licence runs", |view| find_service(view, "licence").is_some() && is_calm(view));
    shop.cluster.done(N1, &["drain", "n3"]);
    shop.photograph("stuck-drain", N1, "STUCK", |view| {
        find_node(view, "n3").instances == 1
            && runs_all_but(view, &[])
            && has_decision(view, |question| matches!(question, Question::StuckDrain { .. }))
    });
    shop.cluster.done(N1, &["uncordon", "n3"]);
    shop.await_view("the drain has ended", is_calm);

    let failing = json!({"command": ["sh", "-c", "echo 'FATAL: PAYMENT_URL is not set' >&2; exit 1"]});
    shop.deploy(&[build_api(&failing)]);
    shop.photograph("failed-rollout", N1, "BAD DEPLOY", |view| {
        has_decision(view, |question| matches!(question, Question::FailedRollout { .. }))
    });
    shop.cluster.done(N1, &["rollback", "api"]);
    shop.await_view("api is rolled back", is_calm);

    // A host that shuts down lets the runs of jobs finish, and this one never does.
    shop.cluster.done(N1, &["job", "run", "report"]);
    shop.cluster.running(N1, "report", 1);
    shop.cluster.signal(N5, Signal::POWER);
    shop.photograph("shutdown", N1, "SHUTDOWN", |view| {
        let node = find_node(view, "n5");
        node.shutdown == Some(ShutdownView::InProgress) && node.instances == 1 && runs_all_but(view, &[])
    });
    shop.finish();
}

/// The one member that is left cannot know whether the others have confirmed writes that it lacks.
#[test]
#[ignore = "long: tests/long.sh states"]
fn an_election_that_waits() {
    let mut shop = ShopCluster::start();
    shop.cluster.kill(N2);
    shop.cluster.kill(N4);
    shop.photograph("election", N1, "NO PRIMARY", |view| {
        are_lost(view, &["n2", "n4"])
            && runs_all_but(view, &["orders"])
            && has_decision(view, |question| matches!(question, Question::Election { .. }))
    });
    shop.finish();
}

/// Only n3 has Docker, so its containers have nowhere to go.
#[test]
#[ignore = "long: tests/long.sh states"]
fn a_stopped_engine() {
    let mut shop = ShopCluster::start();
    let docker = PrivateDocker::start(&find_docker_socket(&shop.cluster, N3));
    let names = ["search", "thumbnails"];
    shop.deploy(&names.map(|name| {
        json!({"name": name, "executor": "docker", "spec": {"image": EMPTY_IMAGE, "pull": "never", "network": "none",
            "mounts": ["/bin/busybox:/sh:ro"], "command": ["/sh", "-c", "trap exit TERM; while sleep 1; do :; done"]}})
    }));
    shop.await_view("the containers run", |view| find_service(view, "search").is_some() && is_calm(view));
    drop(docker);
    shop.photograph("stopped-engine", N1, "ENGINE DOWN", |view| {
        let is_down = |name: &&str| find_service(view, name).is_some_and(|service| !is_healthy(service));
        !find_node(view, "n3").host_alerts.is_empty() && names.iter().all(is_down)
    });
    shop.finish();
}

/// The services are on two nodes, because one node of a debug build takes minutes to start them all.
#[test]
#[ignore = "long: tests/long.sh states"]
fn three_hundred_services_down() {
    let mut shop = ShopCluster::start();
    // The 300th is ledger.
    let tenants: Vec<Value> = (1..300_usize)
        .map(|number| {
            let (group, priority) = [("stores", "high"), ("blogs", "normal"), ("trials", "low")][number % 3];
            let placement = prefer_node(["n3", "n4"][number % 2]);
            json!({"name": format!("{group}-{number:03}"), "group": group, "priority": priority,
                "state": {"dir": "data"}, "placement": placement, "stop": {"grace": "1s"},
                "spec": {"command": ["sleep", "3600"]}})
        })
        .collect();
    shop.deploy(&tenants);
    // Each step has its own timeout.
    for count in [100, 200, 300] {
        shop.await_view(&format!("{count} services are healthy"), |view| {
            view.services.values().filter(|service| is_healthy(service)).count() >= count
        });
    }
    shop.await_view("all tenants run", is_calm);
    shop.cluster.kill(N3);
    shop.cluster.kill(N4);
    shop.photograph("300-down", N1, "NODES LOST", |view| {
        let down = view.services.values().filter(|service| service.replicas.healthy == 0).count();
        down == 300 && view.data.values().filter(|data| data.waits).count() >= down
    });
    shop.finish();
}
