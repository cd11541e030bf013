//! Tests who probes what, and what the findings do to the problems and the forecasts.

use std::sync::Arc;

use quorate_detect::detect;
use quorate_model::ids::Endpoint;
use quorate_model::probes::{NoAnswer, PathFault, PathTrouble, ProbeReport, ProcessNeed, UnfitStandby};
use quorate_model::standby::CopyLag;
use quorate_model::units::Millis;
use quorate_plan::{Planner, list_unfit_standbys};
use quorate_state::command::Command;
use quorate_state::entrances::find_probe_duty;
use quorate_view::{ProblemKind, find_problems};

use crate::data::world_with;
use crate::outlook::{forecast, view_of};
use crate::standbys::report_copy;
use crate::world::{World, node};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DB: &str = "name: db\nspec: {command: [run], port: 80}\nstate: {dir: data, copies: 1, max_loss: 5m}
placement: {affinity: [node == n2]}";

fn report(world: &mut World, name: &str, probes: ProbeReport) {
    world.reports(name, |report| report.probes = Some(Arc::new(probes)));
}

fn deploy(world: &mut World, file: &str) {
    world.ask(world.deploy_whole(file));
    world.settle();
}

/// `db` runs on n2, and has its copy on n1.
fn start_db() -> World {
    let mut world = world_with("name: other");
    for name in NODES {
        let endpoint = Endpoint { segment: "main".parse().unwrap(), host: name.to_owned(), port: 7_000 };
        world.facts(name, |facts| facts.endpoints = vec![endpoint]);
    }
    deploy(&mut world, DB);
    report_copy(&mut world, "n1", CopyLag::Growing(Millis(15_000)));
    NODES.iter().for_each(|name| report(&mut world, name, ProbeReport::default()));
    assert!(list_kinds(&world).is_empty() && forecast(&mut Planner::default(), &world, "n2").is_survived());
    world
}

fn list_kinds(world: &World) -> Vec<ProblemKind> {
    find_problems(&view_of(world)).into_iter().map(|problem| problem.kind).collect()
}

#[test]
fn a_port_is_a_problem_once_no_other_node_gets_an_answer() {
    let mut world = start_db();
    for (name, count, kinds) in [("n2", 0, vec![]), ("n1", 1, vec![]), ("n3", 1, vec![ProblemKind::NoAnswer])]
    {
        let mut observed = world.observed.clone();
        observed.me = node(name);
        let entrances = find_probe_duty(&world.state, &observed).entrances;
        assert_eq!(entrances.len(), count);
        let unanswered = entrances.into_iter().map(|entrance| (entrance, NoAnswer::Refused)).collect();
        report(&mut world, name, ProbeReport { unanswered, ..ProbeReport::default() });
        assert_eq!(list_kinds(&world), kinds);
    }
    assert!(world.plan().commands.is_empty());
    report(&mut world, "n2", ProbeReport { udp_ports: vec![80], ..ProbeReport::default() });
    assert!(list_kinds(&world).is_empty());
}

#[test]
fn the_wording_of_packet_loss_names_the_node_that_the_bad_links_share() {
    let mut world = start_db();
    for name in ["n1", "n3"] {
        let path = PathTrouble {
            to: node("n2"),
            segment: "main".parse().unwrap(),
            fault: PathFault::Loss { percent: 20 },
        };
        report(&mut world, name, ProbeReport { paths: vec![path], ..ProbeReport::default() });
    }
    assert_eq!(find_problems(&view_of(&world))[0].cause, "up to 20 % of the packets to or from n2 are lost");
}

#[track_caller]
fn assert_unfit(world: &mut World, obstacle: &str) {
    let loss = forecast(&mut Planner::default(), world, "n2");
    assert!(loss.describe_harm().is_some_and(|harm| harm.contains(obstacle)), "{loss:?}");
    let unfit_standbys =
        list_unfit_standbys(&world.state, &world.observed, &detect(&world.observed, &world.state));
    report(world, "n1", ProbeReport { unfit_standbys, ..ProbeReport::default() });
    assert_eq!(list_kinds(world), [ProblemKind::UnfitStandby]);
}

#[test]
fn a_deploy_that_takes_the_port_of_a_standby_names_its_service_and_leaves_a_problem() {
    let mut world = start_db();
    let rival = "name: rival\nreplicas: 2\nspec: {command: [run], port: 80}";
    let preview = |file: &str| crate::what_if::preview(&world, &world.deploy_whole(file)).ended_failovers;
    assert!(preview(&DB.replace("[run]", "[new]")).is_empty());
    assert_eq!(Vec::from_iter(preview(rival).iter().map(ToString::to_string)), ["db"]);
    deploy(&mut world, rival);
    assert_unfit(&mut world, "80/tcp");
}

#[test]
fn a_standby_without_the_program_is_promised_nothing_and_gets_a_successor() {
    let mut world = start_db();
    let lacks = vec![("db".parse().unwrap(), ProcessNeed::Program("caddy".to_owned()))];
    report(&mut world, "n1", ProbeReport { lacks, ..ProbeReport::default() });
    assert_eq!(world.plan().commands.len(), 1);
    assert_unfit(&mut world, "caddy");
}

#[test]
fn data_move_only_once_their_target_has_the_program() {
    let mut world = world_with("name: db\nstate: data\n");
    let home = world.at("db/0");
    for name in NODES.into_iter().filter(|name| *name != home) {
        let lacks = vec![("db".parse().unwrap(), ProcessNeed::Program("run".to_owned()))];
        report(&mut world, name, ProbeReport { lacks, ..ProbeReport::default() });
    }
    world.ask(Command::Drain { node: node(&home), max_in_flight: 1 });
    let moves = |world: &World| world.plan().commands.iter().any(|it| matches!(it, Command::Migrate { .. }));
    assert!(!moves(&world));
    for name in NODES {
        report(&mut world, name, ProbeReport { is_software_unchecked: true, ..ProbeReport::default() });
    }
    assert!(!moves(&world));
    NODES.iter().for_each(|name| report(&mut world, name, ProbeReport::default()));
    assert!(moves(&world));
}

#[test]
fn a_standby_that_calls_itself_unfit_is_promised_nothing_and_stays() {
    let mut world = start_db();
    let unfit_standbys = vec![UnfitStandby {
        slot: "db/0".parse().unwrap(),
        node: node("n1"),
        obstacle: "no network".to_owned(),
        remedy: "make room".to_owned(),
    }];
    report(&mut world, "n1", ProbeReport { unfit_standbys, ..ProbeReport::default() });
    assert!(world.plan().commands.is_empty());
    assert!(list_kinds(&world).contains(&ProblemKind::UnfitStandby));
    assert!(!forecast(&mut Planner::default(), &world, "n2").is_survived());
}

#[test]
fn a_copy_that_keeps_failing_is_a_problem_before_it_is_too_old() {
    let mut world = start_db();
    for (lag, count) in [(15_000, 0), (120_000, 1)] {
        report_copy(&mut world, "n1", CopyLag::Growing(Millis(lag)));
        let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node("n1")).unwrap());
        stored.state_folders.as_mut().unwrap().standbys[0].failure = Some("too busy".to_owned());
        assert_eq!(list_kinds(&world).len(), count);
    }
}

#[test]
fn an_installed_unit_is_foreseen_to_end_the_failover_of_its_neighbour() {
    let mut world = World::of_this_release(&NODES);
    NODES
        .iter()
        .for_each(|name| world.facts(name, |facts| (facts.armed, facts.silence_counts) = (true, true)));
    world.deploy("name: db\nexclusive: true\nplacement: {affinity: [node == n2]}");
    world.settle();
    world.executor("n2", quorate_model::spec::ExecutorKind::Systemd, None);
    let unit = world.deploy_whole("name: old\nexecutor: systemd\nspec: {unit: old.service}");
    let ended = crate::what_if::preview(&world, &unit).ended_failovers;
    assert_eq!(Vec::from_iter(ended.iter().map(ToString::to_string)), ["db"]);
}
