//! Tests the messages about outages of which a node learns only from the fronts, after it has been cut off.

use quorate_model::front::{HostTraffic, RequestStreak};
use quorate_state::incident::IncidentStatus::{Firing, Resolved};

use super::incidents::WatchingNode;
use super::*;
use crate::TrafficView;

/// Gives `web` the report of a front. Each streak has its start and its end in seconds before now, and its failures.
fn report_streaks(node: &mut WatchingNode, host: &str, streaks: &[(u64, u64, u32)]) {
    let now = node.view.at;
    let streaks = streaks.iter().map(|&(from, until, failed)| RequestStreak {
        from: now - Millis(from * 1_000),
        until: now - Millis(until * 1_000),
        failed,
    });
    let traffic = node.service("web").traffic.get_or_insert_with(|| Arc::new(TrafficView::default()));
    let report = HostTraffic { streaks: streaks.collect(), ..HostTraffic::default() };
    Arc::make_mut(traffic).hosts.insert(id(host), report);
}

/// Returns a node whose quorum was lost for a minute, and has been back for six seconds.
fn return_from_blackout() -> WatchingNode {
    let mut node = WatchingNode::new();
    node.watch(100);
    node.set_cut_off(true);
    assert_eq!(node.watch(60), [Firing]);
    node.set_cut_off(false);
    assert_eq!(node.watch(6), []);
    node
}

#[test]
fn an_outage_that_ends_before_the_fronts_can_report_it_is_named_once() {
    // The second outage is over long before the quorum returns.
    for (end, length) in [(3, "55 s"), (24, "34 s")] {
        let mut node = return_from_blackout();
        report_streaks(&mut node, "n2", &[(150, 58, 0), (58, end, 40), (end, 0, 0)]);
        assert_eq!(node.watch(300), [Resolved]);
        assert_eq!(node.last_news(), ["web", "web"]);
        let message = &node.last().incident.notification;
        assert!(format!("{} {}", message.summary, message.details).contains(length), "{message:?}");
    }
}

#[test]
fn a_second_election_does_not_hide_such_an_outage() {
    let mut node = return_from_blackout();
    node.view.standing.quorum = false;
    node.watch(2);
    node.view.standing.quorum = true;
    node.watch(1);
    report_streaks(&mut node, "n2", &[(150, 61, 0), (61, 6, 40), (6, 0, 0)]);
    assert_eq!(node.watch(300), [Resolved]);
    assert_eq!(node.last_news(), ["web", "web"]);
}

#[test]
fn failures_that_were_short_or_at_one_of_two_fronts_are_not_named() {
    let (long, short) = ([(150, 58, 0), (58, 3, 40), (3, 0, 0)], [(150, 20, 0), (20, 3, 40), (3, 0, 0)]);
    for (first, second) in [(&long[..], &[(150, 0, 0)][..]), (&short, &short)] {
        let mut node = return_from_blackout();
        report_streaks(&mut node, "n2", first);
        report_streaks(&mut node, "n3", second);
        assert_eq!(node.watch(300), [Resolved]);
        assert_eq!(node.last_news(), ["", ""]);
    }
}

#[test]
fn an_outage_that_was_told_is_not_told_again_for_the_reports_of_the_fronts() {
    let mut node = WatchingNode::new();
    node.watch(100);
    node.set_down("web", true);
    assert_eq!(node.watch(40), [Firing]);
    node.view.standing.quorum = false;
    node.watch(5);
    node.view.standing.quorum = true;
    node.set_down("web", false);
    node.watch(3);
    report_streaks(&mut node, "n2", &[(140, 48, 0), (48, 3, 40), (3, 0, 0)]);
    assert_eq!(node.watch(300), [Resolved]);
    assert_eq!(node.last_news(), ["", "web"]);
}

#[test]
fn the_failures_of_a_service_that_was_stopped_on_purpose_are_no_outage() {
    let mut node = WatchingNode::new();
    node.service("web").stopped = true;
    node.watch(100);
    node.set_cut_off(true);
    assert_eq!(node.watch(60), [Firing]);
    node.set_cut_off(false);
    node.watch(4);
    node.service("web").stopped = false;
    report_streaks(&mut node, "n2", &[(164, 1, 100), (1, 0, 0)]);
    assert_eq!(node.watch(300), [Resolved]);
    assert_eq!(node.last_news(), ["", ""]);
}
