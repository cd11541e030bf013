//! Tests the graphs screen: what it asks for, what it shows, and where its cursor leads.

use std::sync::Arc;

use quorate_model::units::WallMs;
use quorate_trends::{ServicePoint, TrendQuery, TrendSpan, Trends};
use quorate_tui::{CockpitRequest, LogRequest, Msg};
use quorate_view::{ClusterKind, PastView};

use crate::fixtures::{AT, answer_trends, healthy};
use crate::hands::assert_shows;
use crate::incidents::list_with_names;
use crate::keys::Keys;
use crate::names::assert_has_row;
use crate::shown;

const HOUR_MS: u64 = 3_600_000;

/// Answers the queries that are due with an edited record, and returns them.
fn answer_with(cockpit: &mut Keys, edit: fn(&mut Trends)) -> Vec<TrendQuery> {
    let mut queries = Vec::new();
    for request in cockpit.app.take_queries() {
        if let CockpitRequest::Trends { id, query } = request {
            let mut trends = answer_trends(&query, WallMs(AT));
            edit(&mut trends);
            cockpit.take(Msg::Trends { id, outcome: Ok(Arc::new(trends)) });
            queries.push(query);
        }
    }
    queries
}

fn answer(cockpit: &mut Keys) -> Vec<TrendQuery> {
    answer_with(cockpit, |_| {})
}

/// Opens the graphs of `web`, and leaves their query unanswered.
fn open_web() -> Keys {
    let mut view = healthy();
    view.cluster.kind = ClusterKind::Real;
    let mut cockpit = Keys::over(view, 80, 24);
    cockpit.all(&["j", "v"]);
    cockpit
}

#[test]
fn the_graphs_of_a_site_of_a_host_and_of_all_hosts() {
    shown("graphs", healthy, &["j", "v"]);
    shown("graphs_node", healthy, &["k", "v", "t"]);
    shown("graphs_hosts", healthy, &["v", "tab"]);
}

#[test]
fn the_smallest_screen_says_which_release_made_it_slow() {
    let mut cockpit = open_web();
    answer(&mut cockpit);
    assert_has_row(&cockpit.screen(), &["▲40", "slower", "90 ms → 480 ms"]);
    assert_has_row(&cockpit.screen(), &["✗39", "▲40", "▲41"]);
    assert_shows(&cockpit, &["requests", "p95 time", "errors", "cpu cores", "memory", "host disk", "[24 h]"]);
}

#[test]
fn a_release_without_a_record_around_it_says_so() {
    let mut cockpit = open_web();
    answer_with(&mut cockpit, |trends| {
        trends.subjects.values_mut().for_each(|points| points[10..].fill(None));
    });
    assert_has_row(&cockpit.screen(), &["▲40", "too little is recorded to compare"]);
}

#[test]
fn the_totals_are_exact() {
    let mut cockpit = open_web();
    answer_with(&mut cockpit, |trends| {
        let point = ServicePoint { seconds: 300, requests: 10_000, errors: 1, ..ServicePoint::default() };
        trends.subjects.values_mut().for_each(|points| points.fill(Some(point)));
    });
    assert_shows(&cockpit, &["web: 2,880,000 requests, 288 errors (0.01%)"]);
}

#[test]
fn the_cursor_visits_incidents_and_releases_and_opens_the_log_there() {
    let mut cockpit = open_web();
    answer(&mut cockpit);
    cockpit.take(list_with_names("n2", "web"));
    assert_shows(cockpit.press(","), &["release 41 ran", "! n2 was lost"]);
    assert_shows(cockpit.all(&[",", ","]), &["release 40 at 21:12Z"]);
    let asked = cockpit.press("enter").app.take_queries().into_iter().find_map(|request| match request {
        CockpitRequest::Logs(LogRequest::ReadPage { query, .. }) => Some((query.targets, query.from.at)),
        _ => None,
    });
    assert_eq!(asked, Some((vec!["web".to_owned()], WallMs(AT - 5 * HOUR_MS))));
    assert_shows(cockpit.all(&["esc", "right"]), &["release 40 ran", "p95 time  480 ms"]);
    assert_shows(cockpit.press("click:✗39"), &["release 39 at 17:12Z, which failed"]);
}

#[test]
fn a_shorter_span_is_centred_on_the_cursor_and_still_knows_its_release() {
    let mut cockpit = open_web();
    answer(&mut cockpit);
    let zoomed = answer(cockpit.all(&[",", "t", "t"])).remove(0);
    assert_eq!((zoomed.span, zoomed.until), (TrendSpan::Hour, Some(WallMs(AT - 3 * HOUR_MS / 2))));
    assert_shows(cockpit.press("left"), &["[1 h]", "release 40 ran"]);
    assert!(answer(cockpit.all(&["g", "left"]))[0].until < zoomed.until);
    assert_eq!(answer(cockpit.press("G"))[0].until, None);
}

#[test]
fn a_young_record_fills_the_width_until_a_span_is_chosen() {
    fn keep_three_minutes(trends: &mut Trends) {
        let older = ((AT - 180_000 - trends.from.0) / trends.step_ms) as usize;
        trends.subjects.values_mut().for_each(|points| points[..older].fill(None));
    }
    let mut cockpit = open_web();
    answer_with(&mut cockpit, keep_three_minutes);
    assert_eq!(answer_with(&mut cockpit, keep_three_minutes)[0].span, TrendSpan::Hour);
    assert!(answer(&mut cockpit).is_empty());
    assert!(!cockpit.screen().contains("··"), "{}", cockpit.screen());
    answer_with(cockpit.press("t"), keep_three_minutes);
    assert_shows(&cockpit, &["[24 h]", "··········"]);
}

#[test]
fn an_idle_screen_asks_once_a_minute_and_another_subject_at_once() {
    let mut cockpit = open_web();
    answer(&mut cockpit);
    cockpit.wait(59_000);
    assert!(answer(&mut cockpit).is_empty());
    cockpit.wait(1_000);
    assert_eq!(answer(&mut cockpit).len(), 1);
    assert!(!cockpit.press("up").screen().contains("cpu cores"), "web's charts have another name");
    assert_eq!(answer(&mut cockpit)[0].subjects[0].name, "orders-db");
    let screen = cockpit.screen();
    assert!(screen.contains("cpu cores") && !screen.contains("requests"), "{screen}");
}

#[test]
fn in_the_past_the_graphs_end_at_the_viewed_moment() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    let mut view = healthy();
    view.at = WallMs(AT - 3 * HOUR_MS);
    let past = PastView { view: Arc::new(view), oldest: WallMs(0), is_newest: false };
    cockpit.press("[").take(Msg::Past(Ok(past)));
    let asked = answer(cockpit.all(&[":", "type:graphs web", "enter"]));
    assert_eq!(asked[0].until, Some(WallMs(AT - 3 * HOUR_MS)));
    let screen = cockpit.screen();
    assert!(screen.contains("▲40") && !screen.contains("▲41"), "{screen}");
}

#[test]
fn the_graphs_work_in_ascii_at_every_size() {
    let mut cockpit = Keys::ascii(healthy(), 80, 24);
    cockpit.take(list_with_names("n2", "web"));
    for key in ["j", "v", "tab", "down"] {
        answer(cockpit.press(key));
        for width in [1, 2, 21, 22, 23, 30, 40, 80, 300] {
            for height in [1, 3, 6, 8, 10, 14, 24, 60] {
                cockpit.resize(width, height);
                let screen = cockpit.press("left").screen();
                assert!(screen.is_ascii(), "{screen}");
            }
        }
    }
}
