//! Tests that a container moves only to a node that has what it needs of its host, and what a preview says about that.

use quorate_model::data::MaxLoss;
use quorate_model::observation::{SupplyReport, SupplyStage};
use quorate_model::spec::ExecutorKind;
use quorate_plan::Planner;
use quorate_state::command::Command;
use quorate_state::plan_report::{NodeUnfitness, Refusal, StepKind, WaitCause, WaitReason};
use quorate_state::{OperationResult, Prerequisite, Supply};

use crate::relations::{drain, migrate};
use crate::supplies::has_stopped_anything;
use crate::world::{World, node, refusal_of, slot};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DB: &str = "name: db
executor: docker
spec:
  image: 'db:1'
  mounts: ['/srv/a:/a', 'cache:/cache', {source: old, target: /old, external: true}]
  devices: [/dev/fuse]
  network: backend
  ports: ['10.0.0.9:5432:5432']
  cpu_limit: 4
";
const WEB: &str = "name: web\nexecutor: docker\nplacement: {with: db}\nspec: {image: 'web:1', mounts: ['/srv/site:/site']}\n";
/// What `DB` and `WEB` need. The engine creates the volume `cache` by itself.
const NEEDED: [&str; 8] = [
    "the path /srv/a",
    "the volume old",
    "the device /dev/fuse",
    "the network backend",
    "the address 10.0.0.9",
    "port 5432/tcp",
    "4.00 processors for cpu_limit",
    "the path /srv/site",
];

/// The services run on n1, and no node has looked for anything yet.
fn start_services(files: &[&str]) -> World {
    let mut world = World::of_this_release(&NODES);
    NODES.iter().for_each(|name| world.executor(name, ExecutorKind::Docker, None));
    for file in files {
        let command = world.deploy_whole(file);
        world.ask(command);
        world.settle();
    }
    assert_eq!(world.claim("db/0").node, node("n1"));
    NODES.iter().for_each(|name| world.reports(name, |report| report.supplies = Some(Vec::new())));
    world
}

/// The node looks for everything that State lists for it, and finds all but the `missing`. It can fetch any image.
fn look(world: &mut World, name: &str, missing: &[&str]) {
    let awaited = world.state.list_awaited_supplies(&node(name)).into_iter().map(|wanted| wanted.supply);
    let report_on = |supply: Supply| {
        let is_absent = missing.contains(&supply.describe().as_str()) && !matches!(supply, Supply::Image(_));
        let stage = if is_absent { SupplyStage::Absent } else { SupplyStage::Ready };
        SupplyReport { key: supply.key(), tried_at: world.state.revision, stage }
    };
    let reports: Vec<_> =
        awaited.chain(world.state.list_standing_checks(&node(name))).map(report_on).collect();
    world.reports(name, |report| report.supplies = Some(reports));
}

fn settle_with(world: &mut World, missing_on_n2: &[&str], missing_on_n3: &[&str]) {
    for _ in 0..4 {
        look(world, "n2", missing_on_n2);
        look(world, "n3", missing_on_n3);
        world.settle();
    }
}

#[test]
fn a_drain_passes_over_a_node_that_lacks_anything_and_its_preview_names_both() {
    for missing in NEEDED {
        let mut world = start_services(&[DB, WEB]);
        settle_with(&mut world, &[missing], &[]);
        let shown = world.preview(drain("n1"));
        assert!(shown.slots.iter().all(|change| change.to == Some(node("n3"))), "{shown:?}");
        let thing = missing.trim_end_matches(" processors for cpu_limit");
        assert!(shown.notes.iter().any(|note| note.starts_with("n2 ") && note.contains(thing)), "{shown:?}");
        world.ask(drain("n1"));
        settle_with(&mut world, &[missing], &[]);
        assert_eq!(world.result(1), Some(&OperationResult::Done), "{missing}");
        assert_eq!(world.claim("web/0").node, node("n3"));
    }
}

#[test]
fn a_drain_stops_nothing_while_no_node_has_a_path_and_continues_once_one_has() {
    let mut world = start_services(&[DB]);
    let path = ["the path /srv/a"];
    settle_with(&mut world, &path, &path);
    let shown = world.preview(drain("n1"));
    assert!(shown.slots.is_empty() && shown.waiting.iter().any(|line| line.contains(path[0])), "{shown:?}");
    let steps = world.preview(migrate("db/0", "n2")).steps;
    assert!(steps.iter().any(|it| it.kind == StepKind::OperationFails && it.text.contains(path[0])));

    world.ask(drain("n1"));
    settle_with(&mut world, &path, &path);
    assert!(!has_stopped_anything(&world));
    let lack = Refusal::Executor(NodeUnfitness::Lacks(Prerequisite::Path("/srv/a".to_owned()).into()));
    world.assert_waits(|cause| refusal_of(cause, "n3") == Some(&lack));
    settle_with(&mut world, &path, &[]);
    assert_eq!((world.result(1), &world.claim("db/0").node), (Some(&OperationResult::Done), &node("n3")));
}

#[test]
fn a_move_waits_for_a_new_look_and_goes_elsewhere_if_something_has_gone_since() {
    let mut world = start_services(&[DB, WEB]);
    settle_with(&mut world, &[], &[]);
    world.ask(drain("n1"));
    world.settle();
    assert_eq!(world.migration(2).target, Some(node("n2")));
    // The node has the images by now, but its reports on the prerequisites are older than the move.
    let awaited = world.state.list_awaited_supplies(&node("n2"));
    let images = awaited.iter().filter(|wanted| matches!(wanted.supply, Supply::Image(_)));
    let tried_at = world.state.revision;
    let ready = images.map(|it| SupplyReport { key: it.supply.key(), tried_at, stage: SupplyStage::Ready });
    world.reports("n2", |report| report.supplies.as_mut().unwrap().extend(ready));
    world.settle();
    assert!(!has_stopped_anything(&world));
    world.assert_waits(|cause| matches!(cause, WaitCause::Other(WaitReason::CheckingSupply { .. })));

    settle_with(&mut world, &["the path /srv/site"], &[]);
    assert_eq!(world.result(2), Some(&OperationResult::Done));
    assert_eq!(world.claim("web/0").node, node("n3"));
}

#[test]
fn a_failover_prefers_a_node_with_the_prerequisites_and_needs_none() {
    let path = ["the path /srv/a"];
    for (missing_on_n3, target) in [(&[][..], "n3"), (&path[..], "n2")] {
        let mut world = start_services(&[DB]);
        settle_with(&mut world, &path, missing_on_n3);
        let loss = crate::outlook::forecast(&mut Planner::default(), &world, "n1");
        // The start is tried in any case, but it is promised only where it would work.
        assert_eq!(loss.instances[0].to, missing_on_n3.is_empty().then(|| node(target)));
        let is_tried = loss.instances[0].obstacle.contains(&format!("start on {target}"));
        assert_eq!(is_tried, !missing_on_n3.is_empty(), "{loss:?}");
    }
}

#[test]
fn a_path_that_a_carrier_may_provide_is_not_required_beforehand() {
    let disk = "name: db\nspec: {command: [mount-disk]}\n";
    let mut world = start_services(&[disk, WEB]);
    let path = ["the path /srv/site"];
    world.ask(drain("n1"));
    settle_with(&mut world, &path, &path);
    assert_eq!(world.result(1), Some(&OperationResult::Done));
}

#[test]
fn what_arrives_with_the_move_is_not_required_beforehand() {
    let mut world = World::of_this_release(&NODES);
    let proxy = |relations: &str| {
        let spec = "{image: 'proxy:1', mounts: ['/srv/site:/site'], ports: ['10.0.0.50:80:80']}";
        format!("name: proxy\nexecutor: docker\nspec: {spec}\n{relations}")
    };
    for file in [
        "name: front\nexecutor: docker\naddress: 10.0.0.50\nspec: {image: 'front:1'}",
        "name: disk\nplacement: {with: front}\nspec: {command: [mount-disk]}",
        "name: remote\nspec: {command: [run]}",
    ] {
        world.ask(world.deploy_whole(file));
    }
    let (path, address, port) = ("the path /srv/site", "the address 10.0.0.50", "port 80/tcp");
    for (relations, required) in [
        ("after: [front, disk]", &[path, address, port][..]),
        ("placement: {with: front}\nafter: [remote]", &[path, port][..]),
        ("placement: {with: front}\nafter: [disk]", &[port][..]),
        ("placement: {with: front}\nneeds: [disk]", &[port][..]),
    ] {
        world.ask(world.deploy_whole(&proxy(relations)));
        let spec = &world.state.services.get(&slot("proxy/0").service).unwrap().spec;
        let listed: Vec<String> = world.state.list_prerequisites(spec).iter().map(Supply::describe).collect();
        assert_eq!(listed, required, "{relations}");
    }
}

/// The world compares each plan with that of a full pass, which uses no ranking.
#[test]
fn services_that_are_placed_in_one_pass_each_go_where_their_own_path_is() {
    let mut world = start_services(&[DB]);
    for (name, path) in [("a", "/x"), ("b", "/x"), ("c", "/y"), ("d", "/x")] {
        let file = format!("name: {name}\nexecutor: docker\nspec: {{image: i, mounts: ['{path}:/in']}}");
        world.ask(world.deploy_whole(&file));
    }
    look(&mut world, "n1", &["the path /x", "the path /y"]);
    settle_with(&mut world, &["the path /y"], &["the path /x"]);
    assert_eq!(["a/0", "b/0", "c/0", "d/0"].map(|name| world.at(name)), ["n2", "n2", "n3", "n2"]);
}

#[test]
fn a_cache_does_not_give_up_its_data_for_a_node_that_lacks_a_path() {
    let cache = "name: db\nexecutor: docker\nstate: {dir: data}\nspec: {image: i, mounts: ['/srv/a:/a']}";
    let mut world = start_services(&[cache]);
    let service = slot("db/0").service;
    world.ask(Command::SetMaxLoss(MaxLoss::All));
    world.ask(Command::StopService { service: service.clone() });
    world.settle();
    world.ask(Command::Cordon { node: node("n1"), on: true });
    world.ask(Command::Restart { service });
    let path = ["the path /srv/a"];
    settle_with(&mut world, &path, &path);
    assert_eq!(world.at("db/0"), "");
    world.assert_waits(|cause| {
        matches!(refusal_of(cause, "n2"), Some(Refusal::Executor(NodeUnfitness::Lacks(_))))
    });
    settle_with(&mut world, &path, &[]);
    assert_eq!(world.at("db/0"), "n3");
    assert!(world.state.data.get(&slot("db/0")).unwrap().displaced.is_empty());
}

#[test]
fn the_wording_of_a_preview_has_one_note_for_each_kind_of_open_question() {
    let mut world = start_services(&[DB, WEB]);
    let mounts = "n2 has to provide the path /srv/a, the volume old and the path /srv/site. Quorate does not copy what \
                  such a mount holds";
    let start = "if a container's data cannot be copied, or it does not start or become healthy, it will return to its \
                 old node; a drain fails after 3 such attempts. A failure of web/0 will not undo the move";
    let notes = world.preview(drain("n1")).notes;
    assert!(notes[0].starts_with("n2 may have to fetch the image db:1 and the image web:1."), "{notes:?}");
    assert!(notes[1].starts_with("n2 has yet to check the path /srv/a, the volume old,"), "{notes:?}");
    assert_eq!(notes[2..], [mounts, start]);

    settle_with(&mut world, &["the image web:1"], &[]);
    let fetch =
        "n2 first has to fetch the image web:1. If a fetch fails, the move will fail before anything stops";
    assert_eq!(world.preview(drain("n1")).notes, [fetch, mounts, start]);
    settle_with(&mut world, &[], &[]);
    assert_eq!(world.preview(drain("n1")).notes, [mounts, start]);
    assert!(world.preview(drain("n3")).notes.is_empty());

    world.reports("n2", |report| report.supplies = None);
    assert!(world.preview(drain("n1")).notes[0].starts_with("n2 prepares nothing for db/0."));
}

#[test]
fn no_failover_is_promised_with_an_image_that_only_the_dying_node_has() {
    let mut world = start_services(&[DB]);
    let Command::Deploy { mut spec } = world.deploy_whole(DB) else { unreachable!() };
    let pin = quorate_model::image::ImagePin { id: Some("sha256:1".to_owned()), ..Default::default() };
    std::sync::Arc::make_mut(&mut spec).image_pin = Some(pin.into());
    NODES.iter().for_each(|name| world.reports(name, |report| report.supplies = None));
    world.ask(Command::Deploy { spec });
    world.settle();
    let image = ["the image db:1"];
    for (on_n3, starts) in [(&image[..], false), (&[], true)] {
        look(&mut world, "n1", &[]);
        look(&mut world, "n2", &image);
        look(&mut world, "n3", on_n3);
        let loss = crate::outlook::forecast(&mut Planner::default(), &world, "n1");
        assert_eq!(loss.instances[0].to.is_some(), starts, "{loss:?}");
    }
}
