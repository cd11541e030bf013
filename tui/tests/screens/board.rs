//! Tests the board as an instrument: its signs, its layout in an incident, folded trouble, and the pane beside it.

use std::sync::Arc;

use quorate_model::event_kinds::EventKind;
use quorate_model::spec::Priority;
use quorate_model::units::Millis;
use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DownCause, Question, WriteLoss,
};
use quorate_tui::{CockpitRequest, LogLine, LogRequest, Msg};
use quorate_view::{
    AddressView, ClusterView, DataView, NodeState, OutlookQuery, PrimaryPhase, PrimaryView,
    ServiceMemberView, Severity,
};

use crate::fixtures::{self, healthy, node_id, service_name};
use crate::hands::assert_shows;
use crate::keys::Keys;

/// Returns the first line of the body that has a text.
fn find_line(cockpit: &Keys, text: &str) -> String {
    let screen = cockpit.screen();
    let line = screen.lines().skip(5).find(|line| line.contains(text));
    line.unwrap_or_else(|| panic!("no {text:?}:\n{screen}")).to_owned()
}

/// Returns the row and the column of the first occurrence of a text in the body.
fn locate(cockpit: &Keys, text: &str) -> (usize, usize) {
    let screen = cockpit.screen();
    let mut lines = screen.lines().enumerate().skip(5);
    let found = lines.find_map(|(row, line)| Some((row, line.split_once(text)?.0.chars().count())));
    found.unwrap_or_else(|| panic!("no {text:?}:\n{screen}"))
}

/// Returns a view in which web/1 on n2 is the primary, and n2 has its address.
fn with_primary() -> ClusterView {
    let member = |ordinal: u32| ServiceMemberView {
        instance: format!("web/{ordinal}"),
        node: Some(node_id(&format!("n{}", ordinal + 1))),
        role: if ordinal == 1 { "primary" } else { "replica" }.to_owned(),
        ready: true,
        lag: (ordinal != 1).then_some(0),
        detail: String::new(),
        problems: Vec::new(),
    };
    let mut view = healthy();
    fixtures::edit_service(&mut view, "web", |web| {
        web.primary = Some(PrimaryView {
            phase: PrimaryPhase::Serving,
            term: 1,
            sync: 1,
            server_version: None,
            instance: Some("web/1".into()),
            node: Some(node_id("n2")),
            waiting: None,
            switching: false,
            resizing: false,
            reloading: false,
            members: (0..3).map(member).collect(),
        });
        web.addresses = vec![AddressView {
            ip: "10.0.0.50".into(),
            node: Some(node_id("n2")),
            observed: true,
            held_by: service_name("web"),
            trouble: None,
        }];
    });
    view
}

/// Returns a view in which n2 is dead, web/1 has restarted on n1, and orders-db waits for its data on n2.
fn after_a_death() -> ClusterView {
    let mut view = healthy();
    fixtures::edit_node(&mut view, "n2", |node| (node.state, node.instances) = (NodeState::Fenced, 0));
    view.instances.remove("orders-db/0@1.110");
    view.instances.remove("web/1@1.101");
    let mut moved = fixtures::instance(&view.services[&service_name("web")], 1, Some("n1"), 900);
    moved.started_at = Some(view.at);
    view.instances.insert("web/1@1.900".into(), Arc::new(moved));
    let events = [
        (EventKind::ClaimEnded, "billing/0", "billing/0 does not run on n2 any more: it was stopped"),
        (EventKind::NodeLost, "node n2", "n2 is lost"),
        (EventKind::ClaimEnded, "web/1", "web/1 does not run on n2 any more: fenced by n1"),
    ];
    for (revision, (kind, subject, text)) in (900..).zip(events) {
        let mut event = fixtures::event(revision, Severity::Warning, subject, text, None);
        Arc::make_mut(&mut event).kind = Some(kind);
        view.events.push(event);
    }
    let data = DataView {
        instance: "orders-db/0".into(),
        service: service_name("orders-db"),
        step_mismatches: Vec::new(),
        node: Some(node_id("n2")),
        max_loss: "0s".into(),
        waits: true,
        wait_reason: None,
        choice: None,
        displaced: Vec::new(),
        copies: Vec::new(),
        standbys: Vec::new(),
        standby_trouble: None,
        copy_limits: Default::default(),
        backups: None,
        database_versions: None,
        freeze_ms: None,
        volumes: Vec::new(),
    };
    view.data.insert(data.instance.clone(), Arc::new(data));
    fixtures::edit_service(&mut view, "orders-db", |service| {
        service.verdict.level = Severity::Critical;
        service.runbook = Some("Call the payments team first.".into());
    });
    view.decisions = vec![Arc::new(decide_about_data())];
    view
}

fn decide_about_data() -> Decision {
    let slot = || "orders-db/0".to_owned();
    let choice = |action, comeback, loss| Choice {
        action,
        outcomes: vec![ChoiceOutcome {
            slot: slot(),
            priority: Priority::Critical,
            comeback,
            loss,
            expected_loss_ms: None,
        }],
        unlisted: 0,
        powered_off_in_ms: None,
    };
    let restart = Comeback::Restarts { node: node_id("n3"), in_ms: Millis(2_000) };
    Decision {
        question: Question::MissingData { slot: slot(), node: node_id("n2") },
        choices: vec![
            choice(
                ChoiceAction::BringBack { node: node_id("n2") },
                Comeback::Stays { node: node_id("n2") },
                WriteLoss::Nothing,
            ),
            choice(ChoiceAction::StartEmpty { slot: slot() }, restart, WriteLoss::Everything),
            choice(ChoiceAction::Wait, Comeback::Down { until: DownCause::Data }, WriteLoss::Nothing),
        ],
        advised: ChoiceAction::Wait,
        is_inferred: false,
    }
}

#[test]
fn the_primary_and_its_address_are_marked_and_a_switchover_is_in_progress() {
    let mut view = with_primary();
    let mut cockpit = Keys::over(view.clone(), 80, 24);
    cockpit.press("j");
    assert_eq!(locate(&cockpit, "★@ primary").1, locate(&cockpit, "● n2").1);
    assert_shows(&cockpit, &["web/1 is the primary on n2. Both replicas follow, with no lag."]);
    assert!(!cockpit.screen().contains("IN PROGRESS"));

    fixtures::edit_service(&mut view, "web", |web| web.primary.as_mut().unwrap().switching = true);
    cockpit.take(Msg::View(Arc::new(view)));
    assert_eq!(locate(&cockpit, "switchover web").0, locate(&cockpit, "IN PROGRESS").0 + 1);
}

#[test]
fn a_node_shows_the_time_until_its_slowest_instance_is_back() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
    let loss = Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap());
    loss.instances[1].back_in_ms = Some(Millis(40_200));
    cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
    let line = find_line(&cockpit, "if it dies");
    assert_eq!([line.matches(" 16 s").count(), line.matches(" 41 s").count()], [2, 1], "{line}");
}

#[test]
fn an_outage_of_more_than_a_minute_is_a_warning() {
    for (ms, cell) in [(60_000, "✓ 60 s"), (607_000, "! 11 min")] {
        let mut cockpit = Keys::over(healthy(), 80, 24);
        let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
        let loss = Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap());
        loss.instances[1].back_in_ms = Some(Millis(ms));
        cockpit.take(Msg::Outlook(Ok(Arc::new(outlook))));
        assert_eq!(locate(&cockpit, cell).1, locate(&cockpit, "● n2").1);
    }
}

#[test]
fn the_subject_of_a_decision_comes_first_and_has_the_cursor_until_that_is_moved() {
    let mut view = healthy();
    let question = Question::FailedRollout { service: service_name("batch-west") };
    view.decisions = vec![Arc::new(Decision { question, ..decide_about_data() })];
    let mut cockpit = Keys::over(healthy(), 80, 24);
    cockpit.press("j").take(Msg::View(Arc::new(view.clone())));
    assert_eq!(locate(&cockpit, "›! batch-west").0, locate(&cockpit, "if it dies").0 + 1);
    cockpit.press("j").take(Msg::View(Arc::new(view)));
    assert_shows(&cockpit, &["›! orders-db"]);
}

#[test]
fn home_lists_only_the_countdowns_that_have_a_time() {
    let mut view = fixtures::lost();
    assert_shows(&Keys::over(view.clone(), 120, 36), &["WHAT WILL HAPPEN", "is fenced by demo"]);
    view.countdowns.retain(|countdown| countdown.in_ms.is_none());
    assert!(!Keys::over(view, 120, 36).screen().contains("WHAT WILL HAPPEN"));
}

#[test]
fn a_dead_node_keeps_what_ran_there_and_no_column_moves() {
    for (width, height) in [(80, 24), (120, 36), (200, 55)] {
        let calm = Keys::over(healthy(), width, height);
        let cockpit = Keys::over(after_a_death(), width, height);
        let column = locate(&calm, "● n2").1;
        for text in ["○ n2 DEAD", "(web/1)", "◆ "] {
            assert_eq!(locate(&cockpit, text).1, column, "{text}\n{}", cockpit.screen());
        }
        assert_eq!(locate(&cockpit, "batch-west ").1, locate(&calm, "batch-west ").1);
        assert!(find_line(&cockpit, "(web/1)").contains('←'), "{}", cockpit.screen());
        assert!(!cockpit.screen().contains("(billing/0)"), "it had left before the loss");
        assert_shows(&cockpit, &["bring n2 back", "start empty", "do nothing", "Runbook: Call the payments"]);
    }
}

/// Returns a view of 30 services, of which the first 20 are down on a lost node.
fn with_shared_trouble() -> ClusterView {
    let mut view = fixtures::big(5, 150);
    fixtures::edit_node(&mut view, "n0002", |node| node.state = NodeState::Lost);
    for number in 0..20 {
        fixtures::edit_service(&mut view, &format!("svc-{number:05}"), |service| {
            service.verdict.level = Severity::Critical;
            service.nodes = vec![node_id("n0002")];
        });
    }
    view
}

#[test]
fn services_with_one_cause_are_one_row_that_opens_and_closes() {
    let mut cockpit = Keys::over(with_shared_trouble(), 120, 36);
    let (row, _) = locate(&cockpit, "›✗ 20 services");
    assert_eq!(locate(&cockpit, "svc-00020 ").0, row + 1);
    assert_eq!(locate(cockpit.press("enter"), "✗ svc-00000 ").0, row + 1);
    assert_eq!(locate(cockpit.press("enter"), "svc-00020 ").0, row + 1);
}

#[test]
fn a_side_counts_the_instances_that_it_has_no_room_to_name() {
    let mut view = fixtures::big(5, 500);
    let split = fixtures::split();
    view.standing = split.standing;
    view.links = split.links;
    let names: Vec<_> = view.nodes.keys().cloned().collect();
    view.links.sides[0].nodes = names[2..].to_vec();
    view.links.sides[1].nodes = names[..2].to_vec();
    let cockpit = Keys::over(view, 80, 24);
    // Each of the 100 services has two instances on this side, and three on the other.
    let named = cockpit.screen().matches(" x2 ").count();
    let line = find_line(&cockpit, &format!("{} more ", 200 - 2 * named));
    assert!(named > 0 && line.contains(&format!("{} more ", 300 - 3 * named)), "{}", cockpit.screen());
}

fn take_log_requests(cockpit: &mut Keys) -> Vec<LogRequest> {
    let requests = cockpit.app.take_queries().into_iter();
    requests
        .filter_map(|it| if let CockpitRequest::Logs(request) = it { Some(request) } else { None })
        .collect()
}

/// Lets the cursor rest, and returns the stream that then follows its instance.
fn await_live_log(cockpit: &mut Keys, slot: &str) -> u64 {
    cockpit.wait(300);
    match &take_log_requests(cockpit)[..] {
        [LogRequest::Open { stream, targets, follow: true, .. }] if *targets == [slot] => *stream,
        other => panic!("{other:?}"),
    }
}

fn write_lines(cockpit: &mut Keys, stream: u64, count: usize) {
    let line = |number| LogLine {
        slot: "web/0".into(),
        stderr: false,
        position: None,
        at: None,
        text: format!("request {number}"),
    };
    cockpit.take(Msg::LogLines { stream, lines: (0..count).map(line).collect(), ended: None });
}

#[test]
fn the_side_pane_follows_one_instance_once_the_cursor_rests_and_asks_nothing_more() {
    let mut cockpit = Keys::over(healthy(), 200, 55);
    assert_eq!(take_log_requests(&mut cockpit), []);
    assert_eq!(take_log_requests(cockpit.press("j")), []);
    let stream = await_live_log(&mut cockpit, "web/0");
    write_lines(&mut cockpit, stream, 60);
    assert!(locate(&cockpit, "request 59").1 > 134);
    cockpit.wait(60_000);
    assert_eq!(take_log_requests(&mut cockpit), []);
    assert_eq!(take_log_requests(cockpit.press("3")), [LogRequest::Close { stream }]);
}

#[test]
fn an_instance_that_floods_its_log_is_asked_for_its_last_lines_instead() {
    let mut cockpit = Keys::over(healthy(), 200, 55);
    take_log_requests(cockpit.press("j"));
    let stream = await_live_log(&mut cockpit, "web/0");
    write_lines(&mut cockpit, stream, 500);
    let requests = take_log_requests(&mut cockpit);
    assert!(
        matches!(&requests[..], [LogRequest::Close { .. }, LogRequest::Open { follow: false, .. }]),
        "{requests:?}"
    );
}

#[test]
fn home_selects_the_worst_service_after_a_log_was_read_in_an_outage() {
    let mut cockpit = Keys::over(fixtures::lost(), 80, 24);
    let screen = cockpit.all(&[":", "type:logs web", "enter", "1"]).screen();
    assert!(screen.lines().any(|line| line.starts_with('›') && line.contains("orders-db")), "{screen}");
}
