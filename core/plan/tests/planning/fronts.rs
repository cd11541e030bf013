//! Where a front sends requests while the planner restarts, moves and stops the services behind it.

use std::collections::BTreeSet;

use quorate_model::front::{FrontStop, RoutedService};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::Health;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};
use quorate_model::units::Millis;
use quorate_reconcile::front::{FrontRouter, RoutingInput};
use quorate_state::ShutdownPhase;
use quorate_state::catalogue::Catalogue;
use quorate_state::command::{Command, PrimaryChange};

use crate::choices::answer_duties;
use crate::shutdowns::announce;
use crate::world::{World, node, slot};

const WEB: &str = "name: web\ngroup: shop\nafter: [db]\nlabels: {host: a.example}\nspec: {command: [a], port: auto}\n\
                   placement: {constraints: ['node != n1']}\nroute: {redirect_www: true}";

/// Every endpoint answers when it is asked.
fn route_once(world: &World, router: &mut FrontRouter) -> RoutedService {
    let answered = BTreeSet::from_iter(router.unproven.keys().cloned());
    let (state, observed) = (&world.state, &world.observed);
    let catalogue = &Catalogue::new(state, observed);
    let input =
        RoutingInput { state, observed, catalogue, has_lease: true, issuer: None, answered: &answered };
    router.next_routes(&input).services.remove(&slot("web/0").service).unwrap()
}

/// The number of endpoints, and whether requests wait.
fn route(world: &World, router: &mut FrontRouter) -> (usize, bool) {
    route_once(world, router);
    let routed = route_once(world, router);
    (routed.endpoints.len(), routed.holds)
}

fn start_shop() -> (World, FrontRouter) {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    world.deploy("name: db\ngroup: shop\nplacement: {constraints: ['node == n1']}");
    for text in [WEB, "name: front\nfront: {role: every_node}"] {
        world.ask(world.deploy_whole(text));
    }
    world.settle();
    let mut router = FrontRouter::default();
    assert_eq!(route(&world, &mut router), (1, false));
    (world, router)
}

#[test]
fn an_unchecked_instance_is_listed_only_after_an_answer_and_www_only_redirects() {
    let routed = route_once(&start_shop().0, &mut FrontRouter::default());
    assert_eq!((routed.endpoints.len(), routed.holds), (0, true));
    assert_eq!((routed.routes.len(), routed.redirects[0].from.as_str()), (1, "www.a.example"));
}

#[test]
fn requests_wait_from_the_stop_order_of_an_application_or_its_database_until_it_is_back() {
    for (instance, linger) in [("web/0", 2_000), ("db/0", 3_000)] {
        let (mut world, mut router) = start_shop();
        let name = slot(instance).service;
        world.ask(Command::Restart { service: name.clone() });
        let mut was_stopped = false;
        for _ in 0..20 {
            world.step();
            let routed = route(&world, &mut router);
            assert_ne!(routed, (0, false), "{instance}");
            if let Some((_, claim)) = world.state.claims_of(&name).find(|(_, claim)| claim.stop.is_some()) {
                was_stopped = true;
                assert_eq!(routed, (0, true), "{instance}");
                let service = world.state.services.get(&name).unwrap();
                assert_eq!(world.state.linger_time(service, claim.version), Millis(linger));
            }
            world.obey();
        }
        assert!(was_stopped);
        assert_eq!(route(&world, &mut router), (1, false));
    }
}

#[test]
fn nobody_waits_for_a_service_that_is_stopped_keeps_crashing_or_takes_too_long() {
    let (mut world, mut router) = start_shop();
    let host = world.at("web/0");
    for (restarts, pause, holds) in [(2, 0, false), (0, 0, true), (0, 120_000, false)] {
        world.pass(pause);
        world.instance_on(&host, "web/0", |run| {
            (run.health, run.restarts, run.last_run_length) = (Health::Starting, restarts, Millis(100));
        });
        assert_eq!(route(&world, &mut router), (0, holds));
    }
    let (mut world, mut router) = start_shop();
    world.ask(Command::StopService { service: slot("web/0").service });
    world.settle();
    assert_eq!(route(&world, &mut router), (0, false));
}

#[test]
fn the_instance_of_a_lost_node_is_still_tried_while_requests_wait_for_the_failover() {
    let (mut world, mut router) = start_shop();
    world.lose(&world.at("web/0"));
    assert_eq!(route(&world, &mut router), (1, true));
}

#[test]
fn the_new_recipe_converts_a_front_only_after_the_upgrade_is_final() {
    let parse = |text: &str| parse_services(text, &SpecDefaults::default()).unwrap();
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    for spec in parse(include_str!("../../../../tests/compat/front-0.12.yaml")) {
        world.ask(Command::Deploy { spec: spec.into() });
    }
    let old = Vec::from_iter(world.state.services.values().map(|service| ServiceSpec::clone(&service.spec)));
    let new = parse("name: front\nfront: {role: every_node}\n---\nname: front-issuer\nfront: {role: issuer}");
    for (level, expected) in [(FeatureLevel::V0_12, &old), (FeatureLevel::V0_13, &new)] {
        world.state.level = level;
        let mut specs = new.clone();
        world.state.keep_outdated_fronts(&mut specs);
        assert_eq!(specs, *expected);
    }
}

#[test]
fn a_front_hands_its_ports_over_in_a_restart_but_not_when_it_is_stopped() {
    let service = slot("front/0").service;
    let restart = Command::Restart { service: service.clone() };
    for (command, expected) in
        [(restart, Some([80, 443])), (Command::StopService { service: service.clone() }, None)]
    {
        let (mut world, _) = start_shop();
        world.ask(command);
        let mut stops = BTreeSet::new();
        for _ in 0..20 {
            world.step();
            for (slot, claim) in world.state.claims_of(&service) {
                let ports = world.state.find_front_handover(slot, &claim.node).map(|handover| handover.ports);
                assert_eq!(ports, expected.filter(|_| claim.stop.is_some()));
                let stop = expected.map_or(FrontStop::Leaves, |_| FrontStop::IsReplaced);
                assert_eq!(world.state.find_front_stop(slot, &claim.node), claim.stop.as_ref().map(|_| stop));
                stops.extend(claim.stop.as_ref().map(|_| claim.node.clone()));
            }
            world.obey();
        }
        assert!(!stops.is_empty());
    }
}

#[test]
fn a_front_does_not_slow_a_release_that_starts_first() {
    let (mut world, _) = start_shop();
    let file = "name: blog\nlabels: {host: b.example}\nexclusive: false\nspec: {command: [a], port: auto}\n\
                health: {http: {path: /}}\nupdate: {order: start_first}";
    world.ask(world.deploy_whole(file));
    let service = world.state.services.get(&slot("blog/0").service).unwrap();
    assert_eq!(world.state.linger_time(service, service.version), Millis(1_000));
}

#[test]
fn requests_wait_while_a_replicated_database_changes_its_primary() {
    let (mut world, mut router) = (crate::primaries::serving(), FrontRouter::default());
    world.ask(world.deploy_whole(WEB));
    answer_duties(&mut world);
    assert_eq!(route(&world, &mut router), (1, false));
    world.ask(Command::ChangePrimary(slot("db/0").service, PrimaryChange::RestartMember(0)));
    world.settle();
    assert_eq!(route(&world, &mut router), (0, true));
    answer_duties(&mut world);
    assert_eq!(route(&world, &mut router), (1, false));
}

/// Lets `begin` move the application from its node, and checks that requests are served or held at every step.
fn expect_held_move(begin: impl FnOnce(&mut World, &str)) {
    let (mut world, mut router) = start_shop();
    let source = world.at("web/0");
    begin(&mut world, &source);
    let mut seen = BTreeSet::new();
    for _ in 0..30 {
        world.step();
        seen.insert(route(&world, &mut router));
        world.obey();
        seen.insert(route(&world, &mut router));
    }
    assert!(seen.contains(&(0, true)) && !seen.contains(&(0, false)), "{seen:?}");
    assert_ne!(world.at("web/0"), source);
    assert_eq!(route(&world, &mut router), (1, false));
}

#[test]
fn requests_wait_through_a_move_a_drain_and_a_shutdown() {
    expect_held_move(|world, _| {
        world.ask(Command::Migrate { slot: slot("web/0"), to: None, parent: None });
    });
    expect_held_move(|world, source| {
        world.ask(Command::Drain { node: node(source), max_in_flight: 1 });
    });
    expect_held_move(|world, source| announce(world, source, Some(ShutdownPhase::HandingOver)));
}

#[test]
fn a_front_process_of_0_13_gets_no_wildcard_and_no_endpoint_during_maintenance() {
    let (mut world, mut router) = start_shop();
    let keys = "maintenance: true, maintenance_page: soon, timeout: 9s";
    let text = WEB.replace("redirect_www: true", keys).replace("a.example", "'*.a.example'");
    let token = |world: &World| world.state.claims_of(&slot("web/0").service).next().unwrap().1.token;
    let before = token(&world);
    world.ask(world.deploy_whole(&text));
    world.settle();
    assert_eq!(token(&world), before);
    let routed = route_once(&world, &mut router);
    assert_eq!((routed.timeout, routed.maintenance_page.as_deref()), (Some(Millis(9_000)), Some("soon")));
    for (level, count) in [(FeatureLevel::V0_14, 1), (FeatureLevel::V0_13, 0)] {
        let services = [(slot("web/0").service, routed.clone())].into();
        let mut routes = quorate_model::front::FrontRoutes { services, ..Default::default() };
        routes.limit_to_level(level);
        let left = routes.services.values().next().unwrap();
        assert_eq!((left.routes.len(), left.endpoints.len(), left.holds), (count, count, false));
        assert!(routes.list_orderable_names().is_empty());
    }
    let mut fresh = FrontRouter::default();
    route_once(&world, &mut fresh);
    assert_eq!(Vec::from_iter(fresh.unproven.into_values()), ["quorate-probe.a.example"]);
}
