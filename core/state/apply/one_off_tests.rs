//! One-off containers: what they share with their service, and that they leave nothing behind.

use std::sync::Arc;

use quorate_model::session::SessionId;
use quorate_model::spec::{SpecDefaults, Workload, parse_service};

use super::testkit::{Cluster, service, slot};
use crate::Reply;
use crate::command::{Command, OneOffOrder, SessionChange};

const OWNER: &str = "name: shop.stack\ngroup: shop\nstack: {services: [shop-web]}";
const WEB: &str = "name: shop-web\ngroup: shop\nexecutor: docker\nneeds: shop.stack\nplacement: {with: shop.stack}
spec: {image: 'web:1', ports: ['8080:80'], volumes: ['files:/files'], keep_image_volumes: true, volumes_in: shop.stack}";

fn deploy(texts: &[&str]) -> Command {
    let specs = texts.iter().map(|text| Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()));
    Command::DeployServices { specs: specs.collect() }
}

fn start(name: &str, release: Option<u64>) -> Command {
    Command::StartOneOff(Box::new(OneOffOrder {
        service: service(name),
        release,
        command: Vec::new(),
        session_key: 7,
    }))
}

fn expire(name: &str) -> Command {
    Command::ChangeSession(SessionChange::Expire(SessionId { group: service(name), key: 7 }))
}

fn stopped_shop() -> Cluster {
    let mut cluster = Cluster::of(&["n1"]);
    cluster.ok(deploy(&[OWNER, WEB]));
    for name in ["shop-web", "shop.stack"] {
        cluster.ok(Command::StopService { service: service(name) });
    }
    cluster
}

fn is_stopped(cluster: &Cluster, name: &str) -> bool {
    cluster.state.services.get(&service(name)).unwrap().stopped
}

#[test]
fn a_one_off_container_has_the_volumes_of_its_service_and_is_frozen_with_them() {
    let mut cluster = stopped_shop();
    cluster.ok(start("shop-web", None));
    let state = &cluster.state;
    let record = state.services.get(&service("shop-web.exec-1")).unwrap();
    assert_eq!(record.spec.build_image_volume("/data").name, "web.image-data");
    assert!(matches!(&record.spec.workload, Workload::Container(it) if it.ports.is_empty()));
    assert!(record.spec.is_tied_to(&service("shop.stack")));
    assert!(state.list_slots_to_freeze(&slot("shop.stack/0")).contains(&slot("shop-web.exec-1/0")));
    assert_eq!(state.find_replacing_member(record), None);
}

#[test]
fn a_stopped_stack_stops_again_after_its_last_one_off_container() {
    let mut cluster = stopped_shop();
    assert_eq!(cluster.ok(start("shop-web", None)), Reply::Numbered(1));
    assert_eq!(cluster.ok(start("shop-web", None)), Reply::Numbered(2));
    cluster.ok(expire("shop-web.exec-1"));
    assert!(!is_stopped(&cluster, "shop.stack") && is_stopped(&cluster, "shop-web"));
    cluster.ok(expire("shop-web.exec-2"));
    assert!(is_stopped(&cluster, "shop.stack"));
    assert!(cluster.state.jobs.is_empty() && cluster.state.woken_stacks.is_empty());
}

#[test]
fn a_stack_that_is_started_beside_a_one_off_container_keeps_running() {
    let mut cluster = stopped_shop();
    cluster.ok(start("shop-web", None));
    cluster.ok(deploy(&[OWNER, WEB]));
    assert_eq!(cluster.state.open_runs.len(), 1);
    cluster.ok(expire("shop-web.exec-1"));
    assert!(!is_stopped(&cluster, "shop.stack"));
}

#[test]
fn a_process_an_unknown_release_and_data_outside_a_stack_get_no_one_off_container() {
    let mut cluster = stopped_shop();
    cluster.deploy("plain", "");
    cluster.ok(deploy(&["name: db\nexecutor: docker\nspec: {image: 'db:1', volumes: ['rows:/data']}"]));
    cluster.state.level = quorate_model::level::FeatureLevel::V0_13;
    for command in [start("plain", None), start("db", None), start("shop-web", Some(9))] {
        cluster.refused(command);
    }
}

#[test]
fn a_one_off_container_of_a_clone_can_be_sealed() {
    let text =
        "name: copy-web\ngroup: copy\nexecutor: docker\npriority: low\nspec: {image: 'web:1', network: none}";
    let mut source = parse_service(text, &SpecDefaults::default()).unwrap();
    source.origin.clone_of = Some("shop".parse().unwrap());
    assert_eq!(source.find_seal_gap(), None);
    let one_off = source.build_one_off(service("copy-web.exec-1"), None).unwrap();
    assert_eq!(one_off.find_seal_gap(), None);
}
