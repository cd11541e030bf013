//! Tests the notifications for an alert whose level flaps, and for a split that heals.

use std::ops::Range;

use quorate_model::config::NotifyConfig;
use quorate_state::incident::IncidentStatus;

use super::*;
use crate::{IncidentStep, IncidentTracker};

/// Returns the view of a node that has receivers and runs the service `web`.
fn view_with_receivers() -> ClusterView {
    let mut scene = Scene::new(&["n1"]);
    scene.deploy("web", "");
    let mut view = scene.view(None);
    let node = Arc::make_mut(&mut view.nodes[&id("n1")]);
    (node.has_receivers, node.release) = (true, env!("CARGO_PKG_VERSION").to_owned());
    view
}

fn tracker_that_waits_ten_seconds() -> IncidentTracker {
    let wait = Millis(10_000);
    IncidentTracker::new(&NotifyConfig { after: wait, cut_off_after: wait, ..NotifyConfig::default() }, None)
}

/// Shows the view to the tracker once in each of these seconds, and returns the notifications that it sends.
fn watch(
    tracker: &mut IncidentTracker,
    view: &mut ClusterView,
    seconds: Range<u64>,
) -> Vec<(IncidentStatus, Severity)> {
    let mut sent = Vec::new();
    for second in seconds {
        while let Some(step) = tracker.next_step(view, BootMs(second * 1_000)) {
            match step {
                IncidentStep::Record(incident) => view.cluster.incident = Some(incident.into()),
                IncidentStep::Deliver(incident) => {
                    sent.push((incident.notification.status, incident.notification.level));
                    tracker.note_delivery(view, incident, vec![("pager".to_owned(), Ok(()))]);
                }
            }
        }
    }
    sent
}

fn set_level_of_web(view: &mut ClusterView, level: Severity) {
    Arc::make_mut(&mut view.services[&slot("web/0").service]).verdict.level = level;
}

/// Returns the notifications for a service that has these levels, one per second, if an alert must last for 10 s.
fn list_notifications(levels: &[Severity]) -> Vec<(IncidentStatus, Severity)> {
    let mut view = view_with_receivers();
    let mut tracker = tracker_that_waits_ten_seconds();
    let mut sent = Vec::new();
    for (second, level) in (0..).zip(levels) {
        set_level_of_web(&mut view, *level);
        sent.extend(watch(&mut tracker, &mut view, second..second + 1));
    }
    sent
}

/// Returns a node that reported its missing quorum at second 10, and has received the majority's record of the incident at
/// second 13. It still counts itself as cut off.
fn cut_off_node_that_received_the_log() -> (IncidentTracker, ClusterView) {
    let mut majority = view_with_receivers();
    set_level_of_web(&mut majority, Severity::Warning);
    let sent = watch(&mut tracker_that_waits_ten_seconds(), &mut majority, 0..13);
    assert_eq!(sent, [(IncidentStatus::Firing, Severity::Warning)]);

    let mut view = view_with_receivers();
    view.standing.quorum = false;
    view.standing.others_may_decide = true;
    let mut tracker = tracker_that_waits_ten_seconds();
    assert_eq!(watch(&mut tracker, &mut view, 0..13), [(IncidentStatus::Firing, Severity::Critical)]);
    view.cluster.incident = majority.cluster.incident;
    (tracker, view)
}

#[test]
fn a_crash_loop_is_told_once_as_critical_even_if_it_is_up_at_that_moment() {
    let mut levels = [Severity::Critical; 30];
    levels[10] = Severity::Warning;
    assert_eq!(list_notifications(&levels), [(IncidentStatus::Firing, Severity::Critical)]);
}

#[test]
fn what_has_stopped_being_critical_is_told_as_a_warning_and_again_when_it_gets_worse() {
    let mut levels = [Severity::Critical; 30];
    levels[5..15].fill(Severity::Warning);
    assert_eq!(
        list_notifications(&levels),
        [(IncidentStatus::Firing, Severity::Warning), (IncidentStatus::Worse, Severity::Critical)]
    );
}

#[test]
fn a_healing_split_is_not_told_as_worse_when_the_log_arrives_before_the_heartbeats() {
    let (mut tracker, mut view) = cut_off_node_that_received_the_log();
    assert_eq!(watch(&mut tracker, &mut view, 13..16), []);
    view.standing.quorum = true;
    view.standing.others_may_decide = false;
    assert_eq!(watch(&mut tracker, &mut view, 16..40), [(IncidentStatus::Resolved, Severity::Warning)]);
}

#[test]
fn a_node_that_stays_without_a_quorum_after_the_log_arrived_says_so_once_more() {
    let (mut tracker, mut view) = cut_off_node_that_received_the_log();
    assert_eq!(watch(&mut tracker, &mut view, 13..22), []);
    assert_eq!(watch(&mut tracker, &mut view, 22..60), [(IncidentStatus::Worse, Severity::Critical)]);
}

#[test]
fn a_moment_without_a_quorum_after_a_reported_split_is_not_told() {
    let (mut tracker, mut view) = cut_off_node_that_received_the_log();
    view.standing.quorum = true;
    view.standing.others_may_decide = false;
    assert_eq!(watch(&mut tracker, &mut view, 13..15), []);
    view.standing.quorum = false;
    view.standing.others_may_decide = true;
    assert_eq!(watch(&mut tracker, &mut view, 15..17), []);
}

/// Returns the second at which a node without a quorum first notifies, if it must wait 10 s, or 60 s while the others may
/// have a quorum. From the given second on, it believes that they have none.
fn first_notification_if_nobody_decides_from(certain_from: u64) -> Option<u64> {
    let config =
        NotifyConfig { after: Millis(10_000), cut_off_after: Millis(60_000), ..NotifyConfig::default() };
    let mut tracker = IncidentTracker::new(&config, None);
    let mut view = view_with_receivers();
    view.standing.quorum = false;
    (0..100).find(|&second| {
        view.standing.others_may_decide = second < certain_from;
        watch(&mut tracker, &mut view, second..second + 1);
        tracker.unrecorded_change().is_some()
    })
}

#[test]
fn the_short_wait_counts_only_the_time_in_which_no_side_had_a_quorum() {
    assert_eq!(first_notification_if_nobody_decides_from(0), Some(10));
    // Each look counts the second before it.
    assert_eq!(first_notification_if_nobody_decides_from(31), Some(40));
    assert_eq!(first_notification_if_nobody_decides_from(56), Some(60));
    assert_eq!(first_notification_if_nobody_decides_from(100), Some(60));
}
