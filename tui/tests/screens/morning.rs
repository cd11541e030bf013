//! Tests what home says on an ordinary morning: releases, requests, errors, backups, certificates and disks.

use std::sync::Arc;

use quorate_model::units::WallMs;
use quorate_tui::{Msg, plain_text};
use quorate_view::incidents::IncidentList;
use quorate_view::{ClusterView, NodeState, OutlookQuery, Severity};

use crate::fixtures::morning::morning;
use crate::fixtures::{self, edit_node, edit_service};
use crate::keys::Keys;
use crate::names::assert_has_row;

const SIZES: [(u16, u16); 3] = [(80, 24), (120, 35), (200, 50)];

/// Returns home with the cursor on shop, after all answers have arrived.
fn show_home(view: &ClusterView, width: u16, height: u16) -> String {
    let mut cockpit = Keys::over(view.clone(), width, height);
    let incidents = IncidentList { recorded_since: Some(WallMs(0)), ..IncidentList::default() };
    cockpit.take(Msg::Incidents(Ok(incidents.into())));
    cockpit.all(&["j", "j"]).looks_out(view).screen()
}

#[test]
fn home_answers_the_questions_of_the_morning_at_every_size() {
    for (width, height) in SIZES {
        let screen = show_home(&morning(), width, height);
        assert_has_row(&screen, &["Since yesterday: 2 deploys, no incident."]);
        assert_has_row(
            &screen,
            &["shop", "HIGH", "3/3", "#41", "2 h", "21/s", "%", "5 h", "◆ running", "4 s"],
        );
        assert_has_row(&screen, &["wiki", "#7  6 d", "1/s", "none"]);
        assert_has_row(&screen, &["db", "#2  30 d", "replica", "★ primary"]);
        assert_has_row(&screen, &["disk", "48%", "71%", "19 d", "35%"]);
        assert_has_row(&screen, &["if it dies", "16 s"]);
        assert_has_row(&screen, &["shop: https://shop.example, certificate for 61 days"]);
        assert_has_row(&screen, &["shop runs on app-01"]);
        assert_has_row(&screen, &["shop: release 41 is done"]);
        assert_eq!(screen.contains("requests, 24 h"), width > 80, "{screen}");
        insta::assert_snapshot!(format!("home_{width}x{height}"), screen);
    }
}

#[test]
fn no_row_or_column_moves_when_the_answers_arrive() {
    let locate = |screen: &str| {
        ["● app-02", "backup", "★ primary", "▸ wiki"].map(|text| {
            let mut lines = screen.lines().enumerate().skip(5);
            lines.find_map(|(row, line)| Some((row, line.split_once(text)?.0.chars().count()))).expect(text)
        })
    };
    for (width, height) in SIZES {
        let before = Keys::over(morning(), width, height).screen();
        assert_eq!(locate(&before), locate(&show_home(&morning(), width, height)));
        assert!(!before.contains("no incident"), "{before}");
    }
}

#[test]
fn figures_take_no_room_without_values_or_from_the_nodes_in_an_outage() {
    let mut outage = morning();
    edit_node(&mut outage, "app-03", |node| node.state = NodeState::Lost);
    for view in [fixtures::healthy(), outage] {
        let screen = show_home(&view, 120, 35);
        assert!(!screen.contains("requests, 24 h") && !screen.contains("errors  backup"), "{screen}");
    }
}

#[test]
fn requests_that_fail_now_stand_out() {
    let mut view = morning();
    edit_service(&mut view, "wiki-web", |web| {
        Arc::make_mut(web.traffic.as_mut().unwrap()).last_minute.front_failures = 30;
    });
    assert_has_row(&show_home(&view, 120, 35), &["wiki", "! 50%"]);
}

#[test]
fn the_projects_of_a_small_cluster_begin_open() {
    let mut view = morning();
    for name in ["front", "front-issuer"] {
        view.services.remove(&fixtures::service_name(name));
    }
    assert_has_row(&Keys::over(view, 120, 35).screen(), &["▾ shop"]);
}

#[test]
fn the_issuer_has_a_row_only_in_trouble() {
    let mut view = morning();
    assert!(!show_home(&view, 120, 35).contains("issuer"));
    edit_service(&mut view, "front-issuer", |issuer| issuer.verdict.level = Severity::Warning);
    assert_has_row(&show_home(&view, 120, 35), &["! front-issuer", "HIGH"]);
}

#[test]
fn plain_lines_have_the_facts_of_the_morning() {
    let view = morning();
    let query = OutlookQuery { services: view.services.keys().cloned().collect(), ..OutlookQuery::default() };
    let text = plain_text("home", &view, &fixtures::outlook(&view, &query));
    assert_has_row(&text, &["shop-web", "release 41, 2 h ago", "21/s", "0.1%", "backup 5 h ago", "61 days"]);
    assert_has_row(&text, &["wiki-web", "backup none"]);
    assert_has_row(&text, &["app-02", "71%, full in 19 d"]);
}
