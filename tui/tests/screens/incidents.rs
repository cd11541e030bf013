//! Tests the list of past incidents, its keys, and what other screens say of it.

use quorate_model::event_kinds::EventSubject;
use quorate_model::units::{Millis, WallMs};
use quorate_tui::{CockpitRequest, Msg};
use quorate_view::incidents::{
    AffectedSubject, IncidentList, IncidentReport, LostWrites, RecordedChange, ServiceAvailability, TimeSpan,
};
use quorate_view::{ClusterKind, ProblemKind, ProblemSubject};

use crate::fixtures::{self, AT, node_id, service_name};
use crate::keys::Keys;

const START: WallMs = WallMs(AT - 3_600_000);

fn seconds(from: u64, until: u64) -> TimeSpan {
    TimeSpan { from: START + Millis(from * 1_000), until: START + Millis(until * 1_000) }
}

fn lost_node() -> IncidentReport {
    let down = |subject: ProblemSubject, span: TimeSpan| AffectedSubject {
        subject,
        down_ms: span.length(),
        down: vec![span],
        unanswered_ms: Millis(0),
        unanswered: Vec::new(),
        failed_requests: 0,
        cut_off: Vec::new(),
        degraded: vec![seconds(0, 45)],
    };
    IncidentReport {
        cause: "n2 was lost".to_owned(),
        kind: ProblemKind::NodeLost,
        span: seconds(0, 71),
        ongoing: false,
        affected: vec![
            down(ProblemSubject::Node(node_id("n2")), seconds(0, 71)),
            down(ProblemSubject::Service(service_name("web")), seconds(0, 33)),
        ],
        unknown: vec![seconds(55, 60)],
        lost_writes: vec![LostWrites {
            at: START + Millis(30_000),
            service: service_name("web"),
            instance: "web/0".to_owned(),
            lost_ms: Some(Millis(4_000)),
            started_empty: false,
            uncertain: false,
        }],
        changes: vec![RecordedChange {
            at: START + Millis(25_000),
            by: Some("alice".to_owned()),
            subject: EventSubject::Node(node_id("n2")),
            what: "fenced n2".to_owned(),
        }],
    }
}

pub fn list_with_names(node: &str, service: &str) -> Msg {
    let mut report = IncidentReport { cause: format!("{node} was lost"), ..lost_node() };
    report.affected[0].subject = ProblemSubject::Node(node_id(node));
    report.affected[1].subject = ProblemSubject::Service(service_name(service));
    Msg::Incidents(Ok(IncidentList { items: vec![report], ..IncidentList::default() }.into()))
}

fn open_after(items: Vec<IncidentReport>) -> Keys {
    let mut view = fixtures::healthy();
    view.cluster.kind = ClusterKind::Real;
    let times = ServiceAvailability {
        known_ms: Millis(33_000_000),
        down_ms: Millis(33_000),
        unknown_ms: Millis(5_000),
    };
    let availability = view.services.keys().map(|name| (name.clone(), times)).collect();
    let mut cockpit = Keys::over(view, 80, 24);
    cockpit.take(Msg::Incidents(Ok(IncidentList { items, availability, ..IncidentList::default() }.into())));
    cockpit
}

#[test]
fn an_incident_is_drawn_as_a_timeline_at_any_size() {
    let mut cockpit = open_after(vec![lost_node()]);
    cockpit.press("i");
    for (width, height) in [(1, 1), (12, 14), (500, 5)] {
        cockpit.resize(width, height);
        cockpit.draw();
    }
    cockpit.resize(80, 24);
    insta::assert_snapshot!("incidents_80x24", cockpit.screen());
}

#[test]
fn home_and_a_service_sum_up_what_happened() {
    assert!(!open_after(Vec::new()).screen().contains("Since yesterday"));
    let mut cockpit = open_after(vec![lost_node()]);
    assert!(
        cockpit.screen().contains("1 incident, data loss, web unavailable for 33s"),
        "{}",
        cockpit.screen()
    );
    assert!(cockpit.all(&["3", "enter", "enter"]).screen().contains("at least 99.884 % available"));
}

#[test]
fn the_selected_incident_is_replayed_copied_and_found_in_the_logs() {
    let press = |key: &str| {
        let later = IncidentReport { span: seconds(900, 910), ..lost_node() };
        let mut cockpit = open_after(vec![later, lost_node()]);
        cockpit.all(&["i", "j", key]);
        cockpit.outs.pop()
    };
    assert!(matches!(press("enter"), Some(CockpitRequest::Past { at: START, .. })));
    assert_eq!(press("y"), Some(CockpitRequest::Copy(lost_node().to_markdown())));
    let (_, query) = crate::logs::take_page_query(open_after(vec![lost_node()]).all(&["i", "l"]));
    assert_eq!((query.targets[0].as_str(), query.from.at), ("web", START));
}

#[test]
fn a_long_cause_gets_the_free_room_and_old_changes_hide_no_newer_one() {
    let cause = "db/0 has kept 1 statement waiting over 15 s for a lock";
    let mut report = IncidentReport {
        cause: cause.to_owned(),
        lost_writes: Vec::new(),
        unknown: Vec::new(),
        ..lost_node()
    };
    let old = RecordedChange {
        at: START - Millis(9_000),
        what: "cordoned n2".to_owned(),
        ..report.changes[0].clone()
    };
    report.changes.splice(..0, vec![old; 30]);
    let mut cockpit = open_after(vec![lost_node()]);
    cockpit.resize(120, 24);
    cockpit.take(Msg::Incidents(Ok(IncidentList { items: vec![report], ..IncidentList::default() }.into())));
    let screen = cockpit.press("i").screen();
    assert_eq!(
        [cause, "cordoned n2", "fenced n2"].map(|text| screen.matches(text).count()),
        [2, 1, 1],
        "{screen}"
    );
}
