//! Tests the board: its cursor, moving an instance with the arrow keys, groups of nodes, and forecasts of a node loss.

use std::sync::Arc;

use quorate_model::database::{DatabaseKind, DatabaseSpec, FirstData};
use quorate_model::ids::Revision;
use quorate_model::spec::{ExecutorKind, Priority};
use quorate_tui::{CockpitRequest, LogLine, LogRequest, Msg, PlanPreview, PreviewLine};
use quorate_view::{ClusterView, FailoverTrigger, InstanceState, OutlookQuery, Severity};

use crate::fixtures::{self, healthy, node_id};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

#[test]
fn the_cursor_goes_over_instances_and_nodes_and_each_is_shown_in_depth() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    cockpit.all(&["j", "right", "right"]).looks_out(&healthy());
    assert_shows(&cockpit, &["›running", "── web/1: ", "If n2 dies, web/1 starts on n1 in about 16 s."]);
    assert_shows(
        cockpit.all(&["k", "k"]),
        &["›● n2", "orders-db/0 starts on n1 in about 16 s, once n2 is fenced"],
    );
    assert_eq!(submitted_lines(cockpit.all(&["D", "y"])), ["quorate drain n2"]);
}

#[test]
fn the_version_of_a_database_service_does_not_pass_for_that_of_its_server() {
    let mut view = fixtures::empty();
    let mut orders = fixtures::service("orders", Priority::Normal, 1, true, &["n1"]);
    Arc::make_mut(&mut orders.spec).database = Some(Box::new(DatabaseSpec {
        kind: DatabaseKind::Postgres,
        password: "password".parse().unwrap(),
        tls: None,
        parameters: Default::default(),
        access: Vec::new(),
        first_data: FirstData::New(Vec::new()),
    }));
    let only = fixtures::instance(&orders, 0, Some("n1"), 100);
    fixtures::put_service(&mut view, orders, vec![only]);
    assert_shows(&Keys::over(view, 80, 24), &["orders: PostgreSQL, service version 1"]);
}

#[test]
fn an_instance_is_moved_by_an_arrow_after_the_plan_of_that_very_move() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    let mut plan_after = |key| {
        let asked = cockpit.press(key).app.take_queries().into_iter().find_map(|request| match request {
            CockpitRequest::PreviewCommands { id, commands } => {
                Some((id, quorate_state::command::shell_line(&commands[0])?))
            }
            _ => None,
        });
        let (id, line) = asked.unwrap();
        let lines = vec![PreviewLine { level: Severity::Ok, text: format!("plan of {line}.") }];
        Msg::PlanPreview {
            id,
            outcome: Ok(PlanPreview { digest: "5eed".to_owned(), revision: Revision(812), lines }),
        }
    };
    let earlier = plan_after("m");
    let wanted = plan_after("right");
    cockpit.take(wanted);
    cockpit.take(earlier);
    assert_shows(&cockpit, &["→ here", "plan of quorate migrate orders-db/0 --to n3."]);
    assert!(submitted_lines(cockpit.press("enter")).is_empty());
    assert_eq!(submitted_lines(cockpit.press("y")), ["quorate migrate orders-db/0 --to n3"]);
}

#[test]
fn a_death_that_is_not_survived_or_not_checked_is_never_called_safe() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
    assert!(!cockpit.screen().contains("Any one node"));
    Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap()).instances[0].leaves_data = true;
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook.clone()))));
    assert_shows(&cockpit, &["but without n2"]);
    outlook.outdated_losses.push(node_id("n3"));
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook.clone()))));
    assert_shows(&cockpit, &["2 of 3 are safe so far"]);
    Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap()).instances[0].after =
        FailoverTrigger::Operator;
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
    assert_shows(&cockpit, &["Do not lose n2", "! orders-db down", "only after you fence n2"]);
}

#[test]
fn a_long_reason_of_a_forecast_is_shown_only_on_request() {
    let mut view = healthy();
    fixtures::edit_service(&mut view, "orders-db", |it| it.executor = ExecutorKind::Libvirt);
    let mut outlook = fixtures::outlook(&view, &OutlookQuery::default());
    for lost in &mut Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap()).instances {
        lost.to = None;
        lost.obstacle = "no other node fits: n1, n3 (libvirt is unavailable: it does not answer)".into();
    }
    let mut cockpit = Keys::over(view, 120, 40);
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
    assert_shows(&cockpit, &["If n2 dies, orders-db/0 stays down: no other node has libvirt."]);
    assert!(!cockpit.screen().contains("is unavailable"));
    assert_shows(cockpit.press("w"), &["n1, n3 (libvirt is unavailable"]);
}

#[test]
fn many_nodes_are_groups_that_open_down_to_single_ones() {
    let mut cockpit = Keys::over(fixtures::big(40, 200), 120, 35);
    assert_shows(&cockpit, &["zone a (20 nodes)", "zone b (20 nodes)"]);
    assert_shows(cockpit.all(&["right", "enter"]), &["WHERE IT RUNS in zone a", "n0001.."]);
    assert_shows(cockpit.press("enter"), &["n0001 leader", "›running", "── svc-00000/0: "]);
    assert_shows(cockpit.all(&["esc", "esc"]), &["zone b (20 nodes)"]);

    let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
    let whole_zone = quorate_view::NodeLoss { costs_quorum: true, ..Default::default() };
    outlook.zone_losses.insert("a".to_owned(), Arc::new(whole_zone));
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
    assert_shows(&cockpit, &["quorum is lost"]);
}

#[test]
fn the_board_follows_an_instance_and_shows_its_last_output() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    let mut view = healthy();
    let mut moved = (*view.instances.remove("orders-db/0@1.110").unwrap()).clone();
    (moved.id, moved.node) = (Some("orders-db/0@1.900".into()), Some(node_id("n1")));
    view.instances.insert("orders-db/0@1.900".into(), Arc::new(moved));
    cockpit.take(Msg::View(Arc::new(view)));
    for request in cockpit.press("right").app.take_queries() {
        if let CockpitRequest::Logs(LogRequest::Open { stream, targets, .. }) = request {
            let lines = vec![LogLine {
                slot: targets[0].clone(),
                stderr: false,
                position: None,
                at: None,
                text: "checkpoint complete".into(),
            }];
            cockpit.take(Msg::LogLines { stream, lines, ended: Some(String::new()) });
        }
    }
    assert_shows(&cockpit, &["›running", "runs on n1", "checkpoint complete"]);
    let screen = cockpit.screen();
    let row = screen.lines().find(|line| line.contains("›running")).unwrap();
    assert_eq!(row.matches("running").count(), 1);
}

#[test]
fn several_instances_are_counted_until_the_cursor_enters_their_cell() {
    let mut view = healthy();
    Arc::make_mut(view.instances.get_mut("web/1@1.101").unwrap()).node = Some(node_id("n1"));
    let mut cockpit = Keys::over(view, 120, 35);
    assert_shows(cockpit.press("j"), &["2 running"]);
    assert_shows(cockpit.all(&["right", "right"]), &["web/0›web/1"]);
}

#[test]
fn the_output_of_the_failing_instance_is_shown_instead_of_a_healthy_one() {
    let mut view = healthy();
    Arc::make_mut(view.instances.get_mut("web/2@1.102").unwrap()).state = InstanceState::Failed;
    let mut cockpit = Keys::over(view, 200, 50);
    assert_shows(cockpit.press("j"), &["LOG of web/2"]);
    let opens_it = |request: &CockpitRequest| matches!(request, CockpitRequest::Logs(LogRequest::Open { targets, .. }) if *targets == ["web/2"]);
    assert!(cockpit.press("l").outs.iter().any(opens_it));
}

#[test]
fn a_disk_problem_is_named_beside_its_node() {
    let mut view = healthy();
    fixtures::edit_node(&mut view, "n2", |node| {
        node.disk = Some(quorate_view::DiskTrouble {
            condition: quorate_view::DiskCondition::NearlyFull,
            cause: "little space is left".into(),
            remedy: "free some space".into(),
        });
    });
    let screen = Keys::over(view, 120, 36).screen();
    assert!(screen.contains("n2 disk"), "{screen}");
}

#[test]
fn an_untouched_board_selects_the_service_that_gets_into_trouble() {
    let mut cockpit = Keys::over(healthy(), 120, 40);
    let mut view = healthy();
    fixtures::edit_service(&mut view, "billing", |service| service.verdict.level = Severity::Warning);
    cockpit.take(Msg::View(view.into()));
    assert!(cockpit.screen().contains("── billing: "), "{}", cockpit.screen());
}

#[test]
fn the_list_of_services_follows_each_kind_of_change_as_a_new_cockpit_shows_it() {
    let changes: [fn(&mut ClusterView); 4] = [
        |view| fixtures::edit_service(view, "orders-db", |it| it.replicas.wanted = 77),
        |view| fixtures::edit_service(view, "orders-db", |it| it.priority = Priority::Low),
        |view| drop(view.services.remove(&fixtures::service_name("orders-db"))),
        |view| view.services = healthy().services,
    ];
    let show = |cockpit: &mut Keys, view: &ClusterView| {
        // The cockpit keeps the row order fixed for a moment after each key press.
        cockpit.wait(60_000);
        cockpit.take(Msg::View(Arc::new(view.clone())));
        cockpit.press("g").screen()
    };
    let mut view = healthy();
    let mut cockpit = Keys::over(view.clone(), 120, 35);
    let mut before = show(cockpit.press("3"), &view);
    for change in changes {
        change(&mut view);
        let shown = show(&mut cockpit, &view);
        assert_ne!(shown, before);
        assert_eq!(shown, show(Keys::over(view.clone(), 120, 35).press("3"), &view));
        before = shown;
    }
}

#[test]
fn a_replica_that_would_fit_nowhere_is_no_outage_of_its_service() {
    let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
    let lost = &mut Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap()).instances;
    lost.iter_mut().find(|instance| instance.slot == "web/1").unwrap().to = None;
    let mut cockpit = Keys::over(healthy(), 120, 35);
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
    assert_shows(&cockpit, &["! web/1 "]);
}
