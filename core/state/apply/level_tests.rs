//! Tests feature levels: when a cluster adopts the features of a new release, and which nodes it refuses afterwards.

use quorate_model::ids::{MachineId, Version};
use quorate_model::level::FeatureLevel;

use super::limits;
use super::testkit::{Cluster, admission, asked, facts, node, request, service, slot, spec};
use crate::command::{Command, NodeAdmission, NodeFacts, OperationStep, Proposal};
use crate::{Rejection, Reply};

/// Makes a node report that it now runs this release.
fn runs(c: &mut Cluster, name: &str, release: &str) -> Result<Reply, Rejection> {
    let facts = NodeFacts { release: release.to_owned(), ..facts(name) };
    c.try_to(Command::UpdateNode(facts))
}

#[test]
fn what_a_new_release_brings_waits_for_the_last_node_and_then_shuts_out_older_ones() {
    let mut c = Cluster::of(&["n1", "n2"]);
    runs(&mut c, "n2", "0.1.0").unwrap();
    let with_runbook = || Command::Deploy { spec: spec("db", "runbook: restore the newest dump") };
    let before = c.state.clone();
    let refused = c.refused(with_runbook());
    assert!(
        refused.contains("needs release 0.2 on every node") && refused.contains("n2 runs 0.1.0"),
        "{refused}"
    );
    // State does not even remember the answer, because n2 could not read the record of who asked.
    let request = Some(request("me", 1));
    assert!(c.propose(Proposal { request_id: request, ..asked(with_runbook()) }).result.is_err());
    assert_eq!((c.state.level, &c.state.clients), (FeatureLevel::FIRST, &before.clients));

    runs(&mut c, "n2", "0.2.0").unwrap();
    assert_eq!(c.state.level, FeatureLevel::FIRST, "the way back stays open");
    runs(&mut c, "n2", "0.1.0").unwrap();
    runs(&mut c, "n2", "0.2.0").unwrap();
    c.ok(with_runbook());
    assert_eq!(c.state.level, FeatureLevel::V0_2);
    let refused = runs(&mut c, "n2", "0.1.0").unwrap_err().to_string();
    assert!(refused.contains("n2 runs 0.1.0") && refused.contains("start n2 with release 0.2"), "{refused}");
}

#[test]
fn a_runbook_alone_replaces_nothing_that_runs() {
    let mut c = Cluster::of(&["n1"]);
    c.deploy("db", "");
    c.grant("db/0", "n1");
    c.deploy("db", "runbook: restore the newest dump");
    assert!(c.running().is_empty());
    assert_eq!(c.deploy("db", "runbook: restore the newest dump"), Reply::Unchanged);
}

#[test]
fn a_service_that_starts_again_replaces_what_its_stop_never_reached() {
    let mut c = Cluster::of(&["n1"]);
    c.deploy("web", "");
    c.grant("web/0", "n1");
    let stopped_in_a_rollout = |c: &mut Cluster| {
        c.began(Command::Restart { service: service("web") });
        c.ok(Command::StopService { service: service("web") });
        c.deploy("web", "")
    };
    assert_eq!(stopped_in_a_rollout(&mut c), Reply::Accepted, "as the first releases did");
    c.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    assert!(matches!(stopped_in_a_rollout(&mut c), Reply::Began(_)));
}

#[test]
fn an_older_version_that_comes_back_by_a_migration_is_replaced_after_all() {
    let mut c = Cluster::of(&["n1", "n2"]);
    c.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    c.deploy("web", "");
    let token = c.grant("web/0", "n1");
    let migration = c.began(Command::Migrate { slot: slot("web/0"), to: None, parent: None });
    c.advance(migration, OperationStep::Prepare { target: node("n2"), live: false }).unwrap();
    c.advance(migration, OperationStep::Switchover).unwrap();
    c.acknowledge("web/0", token);
    let grant = c.grant_of("web/0", "n2", Some(migration));
    assert_eq!(c.deploy("web", "stop: {grace: 3s}"), Reply::Accepted, "nothing of it runs");
    c.token(grant);
    assert_eq!(c.running().len(), 2, "{:?}", c.running());
}

#[test]
fn a_node_that_does_not_say_who_it_is_or_says_too_much_is_refused() {
    let mut c = Cluster::of(&["n1"]);
    let changes: [fn(&mut NodeAdmission); 6] = [
        |node| node.disk.0.clear(),
        |node| node.machine.0.clear(),
        |node| node.boot.0.clear(),
        |node| node.facts.fencing.push(Vec::new()),
        |node| node.facts.fencing = vec![node.facts.fencing[0].clone(); limits::FENCE_METHODS + 1],
        |node| {
            node.facts.labels.insert("note".to_owned(), "x".repeat(limits::FACTS_BYTES));
        },
    ];
    for (at, change) in changes.iter().enumerate() {
        let mut node = admission("n2");
        change(&mut node);
        assert!(c.try_to(Command::AdmitNode(node)).is_err(), "{at}");
    }
    c.ok(Command::AdmitNode(admission("n2")));
}

#[test]
fn only_a_node_without_others_goes_on_under_another_host() {
    let mut c = Cluster::of(&["n1"]);
    let moved = |host: &str| {
        Command::AdmitNode(NodeAdmission { machine: MachineId(host.to_owned()), ..admission("n1") })
    };
    assert!(c.refused(moved("new")).contains("another machine"), "as the first releases did");
    c.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    c.ok(moved("new"));
    assert_eq!(c.state.nodes.get(&node("n1")).unwrap().machine.0, "new");
    c.ok(Command::AdmitNode(admission("n2")));
    assert!(c.refused(moved("newer")).contains("another machine"));
}

#[test]
fn a_running_machine_gets_a_state_folder_on_its_node_when_the_level_rises() {
    let mut c = Cluster::of(&["n1", "n2"]);
    for name in ["n1", "n2"] {
        runs(&mut c, name, "0.12.0").unwrap();
    }
    let text = "name: vm\nexecutor: libvirt\nspec: {vm_image: /a, vm_memory: 16}";
    c.ok(Command::Deploy {
        spec: quorate_model::spec::parse_service(text, &Default::default()).unwrap().into(),
    });
    let token = c.grant("vm/0", "n1");
    assert_eq!(c.state.data_home(&slot("vm/0")), None);
    c.deploy("web", "on_isolation: 30s");
    assert!(c.running().is_empty(), "the machine is not replaced");
    let home = c.state.data_home(&slot("vm/0")).unwrap();
    assert_eq!((&home.node, home.generation, home.is_marked), (&node("n1"), token, false));
    assert!(c.state.services.get(&service("vm")).unwrap().spec.keeps_machine_disk());
}

#[test]
fn a_rollback_to_a_version_with_start_first_keeps_the_disk_of_a_machine() {
    let mut c = Cluster::of(&["n1"]);
    runs(&mut c, "n1", "0.12.0").unwrap();
    let versions = [(16, "update: {order: start_first}"), (32, "")].map(|(memory, more)| {
        let text = format!("name: vm\nexclusive: false\nexecutor: libvirt\nspec: {{vm_image: /a, vm_memory: {memory}}}\n{more}");
        let mut spec = quorate_model::spec::parse_service(&text, &Default::default()).unwrap();
        spec.add_disk_folder();
        c.ok(Command::Deploy { spec: spec.clone().into() });
        spec
    });
    c.ok(Command::RollBack { service: service("vm"), to: Some(Version(1)) });
    let spec = &c.state.services.get(&service("vm")).unwrap().spec;
    assert_eq!(spec.workload, versions[0].workload);
    assert!(spec.keeps_machine_disk() && !spec.starts_first);
}
