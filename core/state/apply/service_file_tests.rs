//! Tests the checks of a service file that depend on the nodes of the cluster.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::MemoryMib;

use super::testkit::Cluster;
use crate::command::Command;

fn with(spec: &str, rest: &str) -> String {
    format!("name: web\nspec: {{command: [web], {spec}}}\n{rest}\n")
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::of(&["n1", "n2"]);
    let names: Vec<_> = cluster.state.nodes.iter().map(|(name, _)| name.clone()).collect();
    for (name, disk) in names.iter().zip(["hdd", "ssd"]) {
        let mut record = cluster.state.nodes.get(name).unwrap().clone();
        record.facts.labels.insert("disk".to_owned(), disk.to_owned());
        record.facts.capacity.memory = MemoryMib(16 * 1024);
        cluster.state.nodes.insert(name.clone(), record);
    }
    cluster
}

#[test]
fn a_condition_on_what_no_node_has_is_refused_with_what_there_is() {
    let state = cluster().state;
    for (condition, words) in [
        (
            "node.hostname != n1",
            "no node has the label \"node.hostname\"; write node != n1; conditions can name node, disk",
        ),
        ("node.labels.disk != hdd", "write disk != hdd"),
        ("dsik == ssd", "write disk == ssd"),
        ("region == eu", "conditions can name node, disk"),
    ] {
        let text = with("", &format!("placement: {{constraints: ['{condition}']}}"));
        let error = state.parse_service_file(&text, &SpecDefaults::default()).unwrap_err().to_string();
        assert!(error.contains(words) && error.contains("placement.constraints[0]"), "{error}");
    }
}

#[test]
fn memory_that_no_node_has_is_refused_where_its_unit_is_a_guess() {
    let state = cluster().state;
    let parse = |spec: &str| state.parse_service_file(&with(spec, ""), &SpecDefaults::default());
    let error = parse("memory_limit: 512000").unwrap_err().to_string();
    assert!(
        error.contains("512000 without a unit is in MiB: that is 500 GiB, more than any node has (16 GiB)")
    );
    assert!(error.contains("512000k (500 MiB) or 512000m"), "{error}");
    assert_eq!(parse("memory_limit: 512000k").unwrap()[0].resources.memory, MemoryMib(500));
    assert!(parse("memory_limit: 512000m").is_ok() && parse("memory_limit: 16384").is_ok());
}

#[test]
fn what_was_taken_before_is_taken_again() {
    let mut cluster = cluster();
    let text = with("memory_limit: 512000", "placement: {constraints: [old == x]}");
    let spec = parse_service(&text, &SpecDefaults::default()).unwrap();
    cluster.ok(Command::Deploy { spec: Arc::new(spec) });
    let again = with("memory_limit: 512000, port: 80", "placement: {constraints: [old == x]}");
    assert!(cluster.state.parse_service_file(&again, &SpecDefaults::default()).is_ok());
}

#[test]
fn a_value_that_no_node_has_is_noted() {
    let state = cluster().state;
    let text = with("", "placement: {constraints: [disk != HDD, node != n1]}");
    let specs = state.parse_service_file(&text, &SpecDefaults::default()).unwrap();
    assert_eq!(state.notes_on_services(&specs), ["web: no node has disk \"HDD\"; there are hdd, ssd"]);
}

#[test]
fn a_service_that_is_left_with_one_replica_says_that_it_is_not_exclusive() {
    let mut cluster = cluster();
    let spec = |keys| Arc::new(parse_service(&with("", keys), &SpecDefaults::default()).unwrap());
    let count_notes = |cluster: &Cluster, keys| cluster.state.notes_on_services(&[spec(keys)]).len();
    assert_eq!(count_notes(&cluster, "replicas: 1"), 0, "a new service with one replica is exclusive");
    cluster.ok(Command::Deploy { spec: spec("replicas: 2") });
    let files = ["replicas: 1", "replicas: 3", "exclusive: false", "exclusive: true"];
    assert_eq!(files.map(|keys| count_notes(&cluster, keys)), [1, 0, 0, 0]);
    let web = "web".parse().unwrap();
    assert_eq!([1, 3].map(|replicas| cluster.state.notes_on_scaling(&web, replicas).len()), [1, 0]);
}

#[test]
fn a_deploy_says_that_a_template_will_not_serve_a_restricted_service_whichever_comes_first() {
    use super::testkit::spec;
    use crate::command::Command;

    let proxy =
        |text: &str| spec("proxy", &format!("configs: [{{name: a, template: true, text: '{text}'}}]"));
    let web = |keys: &str| spec("web", &format!("labels: {{host: a.example}}\nroute: {{{keys}}}"));
    for (proxy, web, count) in [
        (proxy("service.labels.host"), web("caddy: respond 403"), 1),
        (proxy("services.web.endpoints"), web("maintenance: true"), 1),
        (proxy("services.web2.endpoints"), web("maintenance: true"), 0),
        (proxy("service.labels.host"), web("redirect_www: true, timeout: 5s"), 0),
    ] {
        for (first, second) in [(&proxy, &web), (&web, &proxy)] {
            let mut cluster = Cluster::of(&["n1"]);
            assert_eq!(cluster.state.notes_on_proxies(&[&**first]).len(), 0);
            cluster.ok(Command::Deploy { spec: first.clone() });
            assert_eq!(cluster.state.notes_on_proxies(&[&**second]).len(), count, "{second:?}");
        }
    }
}
