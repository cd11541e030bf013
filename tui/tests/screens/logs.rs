//! Tests when the log screen asks the nodes for pages, and how it shows them.

use std::ops::Range;
use std::sync::Arc;

use quorate_model::units::WallMs;
use quorate_tui::{CockpitRequest, LineLevel, LinePosition, LogLine, LogPage, LogRequest, Msg, PageQuery};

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
        CockpitRequest::Logs(LogRequest::ReadPage { id, query }) => Some((id, *query)),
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

/// Opens a log whose live lines have these texts, and the numbers from 5,000 on.
fn open_texts(texts: &[&str], width: u16, height: u16) -> Keys {
    let mut cockpit = Keys::over(fixtures::healthy(), width, height);
    let (stream, _) = take_opened(cockpit.all(&["3", "j", "l"]));
    cockpit.take(Msg::LogLines { stream, lines: write_texts(texts), ended: None });
    cockpit
}

fn write_texts(texts: &[&str]) -> Vec<LogLine> {
    let numbered = lines(5_000..5_000 + texts.len() as u64).into_iter().zip(texts);
    numbered.map(|(line, text)| LogLine { text: (*text).to_owned(), stderr: false, ..line }).collect()
}

const TRACE: &str = "ERROR Internal Server Error: /pay\nTraceback (most recent call last):\n  File \"views.py\", line 12, in pay\n    \
                     total = order.total\nAttributeError: 'Order' object has no attribute 'total'";
const MIXED: [&str; 6] = [
    "listening on port 8000",
    "WARNING the mail server answers with status 502",
    TRACE,
    r#"{"level":30,"msg":"sent mail","order":7}"#,
    r#"{"level":50,"msg":"timeout","order":8}"#,
    "\u{1b}]52;c;ZXZpbA==\u{7}order 9 has status 503",
];

fn take_copied(cockpit: &mut Keys) -> String {
    match cockpit.press("y").outs.pop() {
        Some(CockpitRequest::Copy(text)) => text,
        other => panic!("nothing was copied: {other:?}"),
    }
}

#[test]
fn levels_have_signs_and_a_trace_is_one_entry() {
    for (width, height) in SIZES {
        let cockpit = open_texts(&MIXED, width, height);
        insta::assert_snapshot!(format!("levels_{width}x{height}"), cockpit.screen());
    }
    let mut cockpit = open_texts(&MIXED, 120, 40);
    cockpit.press("o");
    assert_shows(&cockpit, &["status 502", "AttributeError", "ERROR timeout", "3 lines"]);
    assert_shows(cockpit.press("o"), &["only errors", "2 lines"]);
    assert_shows(cockpit.press("esc"), &["6 lines"]);
    cockpit.press("&").press("type:views.py");
    assert_shows(&cockpit, &["Internal Server Error", "AttributeError", "1 of 6 lines"]);
}

#[test]
fn a_filter_takes_regular_expressions() {
    let mut cockpit = open_texts(&MIXED, 120, 40);
    cockpit.press("&").press("type:50[23] !mail");
    assert_shows(&cockpit, &["order 9 has status 503", "1 of 6 lines"]);
}

#[test]
fn the_previous_error_is_asked_of_the_nodes_and_lines_are_copied_as_written() {
    let mut cockpit = open_texts(&MIXED, 120, 40);
    assert_eq!(take_copied(&mut cockpit), "order 9 has status 503");
    let found = LogPage { centre: Some(position(5_004)), lines: write_texts(&MIXED), ..LogPage::default() };
    let search = answer(cockpit.press("e"), found).search.unwrap();
    assert_eq!((search.level, search.known_match), (LineLevel::Error, Some(position(5_004))));
    cockpit.all(&["space", "e"]);
    assert_shows(&cockpit, &["1 marked"]);
    assert_eq!(take_copied(cockpit.press("space")), format!("{TRACE}\n{}", MIXED[4]));
    assert_eq!(take_copied(cockpit.press("esc")), TRACE);
}

#[test]
fn a_time_is_gone_to_and_a_span_limits_the_pages() {
    let mut cockpit = open_log(120, 40);
    let now = fixtures::healthy().at;
    cockpit.press("t").press("type:10m").press("enter");
    let (_, query) = take_page_query(&mut cockpit);
    assert_eq!((query.from.at, query.filter.since), (WallMs(now.0 - 600_000), None));
    cockpit.press("t").press("type:1h..30m").press("enter");
    let (_, query) = take_page_query(&mut cockpit);
    let span = [3_600_000, 1_800_000].map(|ago| Some(WallMs(now.0 - ago)));
    assert_eq!([query.filter.since, query.filter.until], span);
    cockpit.press("t").press("type:soon").press("enter");
    assert_shows(&cockpit, &["time: soon"]);
}

#[test]
fn two_keys_lead_from_a_site_to_its_failing_pages_and_to_the_lines_of_that_moment() {
    let take_sources = |cockpit: &mut Keys| match cockpit.outs.pop() {
        Some(CockpitRequest::Logs(LogRequest::Open { stream, targets, requests_of, .. })) => {
            (stream, targets, requests_of)
        }
        other => panic!("no log was opened: {other:?}\n{}", cockpit.screen()),
    };
    let mut view = fixtures::healthy();
    let name = "web".parse().unwrap();
    let mut web = view.services[&name].clone();
    Arc::make_mut(&mut Arc::make_mut(&mut web).spec)
        .labels
        .insert("host".to_owned(), "shop.example".to_owned());
    view.services.insert(name, web);
    let mut cockpit = Keys::over(view, 80, 24);
    cockpit.all(&["3", "/"]).press("type:web").press("enter");
    let (stream, targets, requests_of) = take_sources(cockpit.press("f"));
    assert_eq!((targets, requests_of), (vec![], vec!["web".to_owned()]));
    let requests = [
        "203.0.113.9 POST shop.example/pay 500 12B 9ms 10.0.0.2:20417",
        "203.0.113.9 GET shop.example/cart 502 0B 1ms -",
        "203.0.113.7 POST shop.example/pay 500 12B 8ms 10.0.0.2:20417",
        "203.0.113.7 GET shop.example/ 200 512B 3ms 10.0.0.2:20417",
    ];
    cockpit.take(Msg::LogLines { stream, lines: write_texts(&requests), ended: None });
    assert_shows(&cockpit, &["2 x POST shop.example/pay 500", "1 x GET shop.example/cart 502"]);
    insta::assert_snapshot!("failures_80x24", cockpit.screen());
    let (_, targets, requests_of) = take_sources(cockpit.press("enter"));
    assert_eq!((&targets, &requests_of), (&vec!["web".to_owned()], &targets));
    let (_, query) = take_page_query(&mut cockpit);
    assert_eq!((query.from.at, query.filter.level), (position(5_002).at, LineLevel::Info));
}

#[test]
fn a_match_is_shown_within_a_tall_entry_and_found_beyond_the_cut_of_a_line() {
    let frames = String::from_iter((0..60).map(|number| format!("\n    call{number}()")));
    let (trace, long) = (format!("ERROR deep{frames}"), format!("{} tailneedle", "word ".repeat(2_000)));
    let texts = [&trace, &long, r#"{"msg":"in","user":"bob"}"#, "one", "two"];
    let mut cockpit = open_texts(&texts, 80, 24);
    let found = LogPage { centre: Some(position(5_000)), lines: write_texts(&texts), ..LogPage::default() };
    answer(cockpit.all(&["/", "type:call31", "enter"]), found);
    assert_shows(&cockpit, &["› 02:37:52Z web/2 ERROR deep", "call31()"]);
    for (text, number) in [("tailneedle", 1), ("\"user\":\"bob\"", 2)] {
        let mut cockpit = open_texts(&texts, 80, 24);
        let (_, query) = take_page_query(cockpit.all(&["/", &format!("type:{text}"), "enter"]));
        let search = query.search.unwrap();
        assert_eq!(search.known_match, Some(position(5_000 + number as u64)));
        assert!(write_texts(&texts)[number].is_match(&query.filter, &search.pattern, search.level));
    }
}
