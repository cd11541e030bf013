//! Tests of the state of the log screen.

use quorate_view::OutputLine;

use super::*;

fn line(text: &str) -> LogLine {
    LogLine { slot: "web/0".into(), stderr: false, position: None, at: None, text: text.into() }
}

#[test]
fn the_buffer_is_bounded_and_says_what_it_let_go() {
    let mut pane = LogPane::default();
    pane.append_lines((0..MAX_LINES + 5).map(|n| line(&n.to_string())).collect(), None);
    assert_eq!((pane.lines.len(), pane.dropped), (MAX_LINES, 5));
    pane.append_lines((0..2_000).map(|_| line(&"x".repeat(1 << 20))).collect(), None);
    assert!(pane.bytes <= MAX_BYTES);
}

#[test]
fn what_is_read_stays_put_while_new_lines_come() {
    let mut pane = LogPane::default();
    pane.append_lines(vec![line("one"), line("two"), line("three")], None);
    pane.scroll_by(1);
    pane.append_lines(vec![line("four")], None);
    assert_eq!(pane.lines_below, 2, "`two` is still the last line on screen");
    pane.search = LogPattern::new("ONE");
    assert!(pane.move_to_match(SearchGoal::Pattern, SearchDirection::Older));
    assert_eq!(pane.lines_below, 3);
    assert!(!pane.move_to_match(SearchGoal::Pattern, SearchDirection::Older));
}

#[test]
fn output_cannot_steer_the_terminal() {
    let mut pane = LogPane::default();
    pane.append_lines(vec![line("\u{1b}]52;c;evil\u{7}")], None);
    assert_eq!(pane.lines[0].output, OutputLine::default());
}

#[test]
fn what_can_be_read_is_what_is_found() {
    let mut pane = LogPane { search: LogPattern::new("info request 7"), ..LogPane::default() };
    pane.append_lines(vec![line("\u{1b}[32mINFO\u{1b}[0m request 7"), line("\r 10%\r 20%"), line("x")], None);
    assert!(pane.move_to_match(SearchGoal::Pattern, SearchDirection::Older));
    assert_eq!((pane.lines_below, pane.lines[1].output.text.as_str()), (2, " 20%"));
    let progress = (0..1_000).map(|done| format!("\rloading {done}")).collect::<String>();
    pane.append_lines(vec![line(&progress)], None);
    assert_eq!(pane.lines[3].output.text, "loading 999");
}

#[test]
fn progress_counts_only_for_the_search_that_is_awaited() {
    let mut pane = LogPane { page_request: Some(2), ..LogPane::default() };
    for id in [1, 2, 2] {
        pane.count_searched(id, 100);
    }
    assert_eq!(pane.searched_bytes, 200);
    pane.want_page(None);
    assert_eq!(pane.searched_bytes, 0);
}
