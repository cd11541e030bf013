//! Tests the notifications for an alert whose level flaps.

use quorate_model::config::NotifyConfig;
use quorate_state::incident::IncidentStatus;

use super::*;
use crate::{IncidentStep, IncidentTracker};

/// Returns the notifications for a service that has these levels, one per second, if an alert must last for 10 s.
fn list_notifications(levels: &[Severity]) -> Vec<(IncidentStatus, Severity)> {
    let mut scene = Scene::new(&["n1"]);
    scene.deploy("web", "");
    let mut view = scene.view(None);
    let node = Arc::make_mut(&mut view.nodes[&id("n1")]);
    (node.has_receivers, node.release) = (true, env!("CARGO_PKG_VERSION").to_owned());
    let web = slot("web/0").service;
    let config = NotifyConfig { after: Millis(10_000), ..NotifyConfig::default() };
    let mut tracker = IncidentTracker::new(&config, None);
    let mut sent = Vec::new();
    for (second, level) in (0..).zip(levels) {
        Arc::make_mut(&mut view.services[&web]).verdict.level = *level;
        while let Some(step) = tracker.next_step(&view, BootMs(second * 1_000)) {
            match step {
                IncidentStep::Record(incident) => view.cluster.incident = Some(incident.into()),
                IncidentStep::Deliver(incident) => {
                    sent.push((incident.notification.status, incident.notification.level));
                    tracker.note_delivery(&view, incident, vec![("pager".to_owned(), Ok(()))]);
                }
            }
        }
    }
    sent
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
