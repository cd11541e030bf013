//! Tests when the log screen asks the nodes for pages, and how it shows them.

use std::ops::Range;

use quorate_model::units::WallMs;
use quorate_tui::{CockpitRequest, LinePosition, LogLine, LogPage, LogRequest, Msg, PageQuery};

use crate::fixtures::real_names::with_real_names;
use crate::hands::assert_shows;
use crate::keys::Keys;
use crate::{SIZES, fixtures};

fn position(number: u64) -> LinePosition {
    LinePosition {
        at: WallMs(fixtures::AT + number * 300),
        slot: format!("web/{}", number % 3),
        node: format!("n{}", 1 + number % 3),
        offset: number,
        is_output: true,
    }
}

fn lines(numbers: Range<u64>) -> Vec<LogLine> {
    let line = |number: u64| LogLine {
        slot: position(number).slot,
        stderr: number.is_multiple_of(7),
        at: Some(position(number).at),
        position: Some(position(number)),
        text: format!("request {number} took {} ms\u{1b}[31m", number * 3 % 40),
    };
    numbers.map(line).collect()
}

fn page(centre: u64, numbers: Range<u64>) -> LogPage {
    let has_older = numbers.start > 0;
    LogPage {
        centre: Some(position(centre)),
        lines: lines(numbers),
        has_older,
        has_newer: true,
        unread: Vec::new(),
    }
}

pub fn take_opened(cockpit: &mut Keys) -> (u64, Vec<String>) {
    match cockpit.outs.pop() {
        Some(CockpitRequest::Logs(LogRequest::Open { stream, targets, .. })) => (stream, targets),
        other => panic!("no log was opened: {other:?}\n{}", cockpit.screen()),
    }
}

pub fn take_page_query(cockpit: &mut Keys) -> (u64, PageQuery) {
    let found = cockpit.app.take_queries().into_iter().find_map(|request| match request {
        CockpitRequest::Logs(LogRequest::ReadPage { id, query }) => Some((id, query)),
        _ => None,
    });
    found.expect("a page is asked for")
}

fn answer(cockpit: &mut Keys, page: LogPage) -> PageQuery {
    let (id, query) = take_page_query(cockpit);
    cockpit.take(Msg::LogPage { id, page });
    query
}

/// Opens a log whose live lines are those from 5,000 to 5,099.
fn open_log(width: u16, height: u16) -> Keys {
    let mut cockpit = Keys::over(fixtures::healthy(), width, height);
    let (stream, _) = take_opened(cockpit.all(&["3", "j", "l"]));
    cockpit.take(Msg::LogLines { stream, lines: lines(5_000..5_100), ended: None });
    cockpit
}

#[track_caller]
fn assert_cursor(cockpit: &Keys, number: u64) {
    let screen = cockpit.screen();
    let row = screen.lines().find(|line| line.starts_with('›')).unwrap_or_default();
    assert!(row.contains(&format!("request {number} ")), "{screen}");
}

#[test]
fn a_search_shows_a_match_that_only_the_nodes_have() {
    for (width, height) in SIZES {
        let mut cockpit = open_log(width, height);
        let query = answer(cockpit.all(&["/", "type:request 77", "enter"]), page(77, 0..577));
        assert_eq!((query.from, query.search.unwrap().known_match), (position(5_099), None));
        assert_cursor(&cockpit, 77);
        insta::assert_snapshot!(format!("found_{width}x{height}"), cockpit.screen());
        assert_shows(cockpit.press("f"), &["following", "request 5099"]);
    }
}

#[test]
fn the_cursor_stays_on_its_line_when_a_page_arrives() {
    let mut cockpit = open_log(80, 24);
    let (id, _) = take_page_query(cockpit.press("k"));
    cockpit.press("k").take(Msg::LogPage { id, page: page(5_098, 4_598..5_100) });
    assert_cursor(&cockpit, 5_097);
    let query = answer(cockpit.all(&["ctrl-u"; 30]), page(4_737, 4_237..5_100));
    assert_eq!(query.from, position(4_737));
    assert_cursor(cockpit.all(&["ctrl-u"; 20]), 4_497);
}

#[test]
fn a_cancelled_search_ends_its_read_and_moves_nothing() {
    let mut cockpit = open_log(80, 24);
    let (id, _) = take_page_query(cockpit.all(&["/", "type:request 77", "enter"]));
    assert!(cockpit.press("esc").app.take_queries().contains(&CockpitRequest::Logs(LogRequest::CancelPage)));
    cockpit.take(Msg::LogPage { id, page: page(77, 0..577) });
    assert_shows(&cockpit, &["following", "request 5099"]);
}

#[test]
fn wording_a_dead_node_is_named_and_the_lines_that_it_sent_are_still_found() {
    let mut cockpit = open_log(80, 24);
    let mut partial = LogPage { unread: vec!["n2".to_owned()], ..page(5_050, 4_500..5_100) };
    partial.lines.retain(|line| line.slot != "web/1");
    let query = answer(cockpit.all(&["/", "type:request 5050", "enter"]), partial);
    assert_eq!(query.search.unwrap().known_match, Some(position(5_050)));
    assert_cursor(&cockpit, 5_050);
    assert_eq!(cockpit.screen().matches("request 5051").count(), 1);
    answer(cockpit.press("n"), LogPage { unread: vec!["n2".to_owned()], ..LogPage::default() });
    assert_shows(&cockpit, &["kept by n2 was not read", "in the output that could be read"]);
}

#[test]
fn a_log_opens_by_the_name_of_a_stack_or_by_a_word_of_a_service() {
    let mut cockpit = Keys::over(with_real_names(&fixtures::healthy()), 120, 36);
    let (_, targets) = take_opened(cockpit.all(&[":", "type:logs wiki", "enter"]));
    assert!(targets.len() == 8 && targets.iter().all(|name| name.starts_with("wiki-")), "{targets:?}");
    assert_eq!(take_opened(cockpit.all(&[":", "type:logs shop-staging", "enter"])).1.len(), 8);
    let (_, targets) = take_opened(cockpit.all(&[":", "type:logs staging-ledger", "enter"]));
    assert_eq!(targets, ["shop-staging-ledger"]);
}
