//! Watches for alerts and carries out the incident tracker's steps, on a node that has notification receivers.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_host::system::boot_now;
use quorate_host::ticks::aligned_interval;
use quorate_state::command::{Actor, Proposal};
use quorate_state::incident::{Delivery, Incident, IncidentStatus, Notification};
use quorate_state::incident_ledger::MessageNews;
use quorate_view::{IncidentStep, IncidentTracker, Severity};

use super::receivers::{await_receivers, forget_removed_receivers, list_receivers};
use super::view_publisher::QuietViewer;
use crate::context::NodeContext;
use crate::leader::proposals;
use crate::reporting::notifications::{PausedReceivers, notify_receivers};
use crate::reporting::notifier_files::NotifierFiles;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that has no receivers this long after its start is not just reading their secret.
const RECEIVERS_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until the node ends.
pub(crate) async fn watch_alerts(context: Arc<NodeContext>) {
    let config = &context.options.config.notify;
    let (mut files, mut tracker) = NotifierFiles::restore_tracker(&context.options.data_dir, config).await;
    let mut paused = PausedReceivers::new();
    let mut viewer = QuietViewer::default();
    let mut ticker = aligned_interval(Duration::from_millis((config.after.0 / 10).min(1_000)));
    tokio::time::timeout(RECEIVERS_TIMEOUT, await_receivers(&context)).await.unwrap_or_default();
    while !*context.wakeups.stopping.borrow() {
        if list_receivers(&context).is_empty() {
            // The time in which nobody watches must not be reported as a blackout later.
            files.forget_sight().await;
            tracker = IncidentTracker::new(config, tracker.unrecorded_change().cloned(), None);
            await_receivers(&context).await;
        }
        files.save_tracker(&tracker).await;
        let shared = context.clone();
        let Ok((view, returned_viewer)) =
            tokio::task::spawn_blocking(move || (viewer.take_look(&shared), viewer)).await
        else {
            tracing::error!("no view to look for alerts in");
            viewer = QuietViewer::default();
            ticker.tick().await;
            continue;
        };
        viewer = returned_viewer;
        let step = tracker.next_step(&view, &context.applied_state(), boot_now());
        match step {
            Some(IncidentStep::Record(command)) => {
                let proposal = Proposal::new(Actor::Node(context.node_id().clone()), cluster_now(), *command);
                // The next view shows whether the proposal was committed.
                drop(proposals::submit(&context, &proposal, SUBMIT_TIMEOUT).await);
            }
            Some(IncidentStep::Deliver(mut round)) => {
                forget_removed_receivers(&context, round.delivery_mut());
                while let Some(message) = round.next_message() {
                    let outcomes =
                        send_notification(&context, &message.incident, &message.news, &mut paused).await;
                    round.note_outcomes(outcomes);
                }
                tracker.note_delivery(&view, *round);
                if !paused.is_empty() {
                    tracker.keep_retry_here(&view);
                }
                // Record the delivery without delay. If this node dies before that, another node sends the notification
                // again.
                continue;
            }
            None => {}
        }
        ticker.tick().await;
    }
}

async fn send_notification(
    context: &NodeContext,
    incident: &Incident,
    news: &MessageNews,
    paused: &mut PausedReceivers,
) -> Vec<(String, Result<(), String>)> {
    let receivers = &list_receivers(context);
    let outcomes = notify_receivers(
        receivers,
        &context.applied_state().cluster,
        context.node_id(),
        incident,
        news,
        paused,
    )
    .await;
    for (receiver, outcome) in &outcomes {
        match outcome {
            Ok(()) => {
                tracing::info!(receiver, incident = incident.number, status = ?incident.notification.status, "notified");
            }
            Err(why) => tracing::error!(receiver, incident = incident.number, "not notified: {why}"),
        }
    }
    outcomes
}

/// Sends a test notification to every receiver of this node.
pub(crate) async fn test_receivers(context: &NodeContext) -> Vec<(String, Result<(), String>)> {
    let notification = Notification {
        status: IncidentStatus::Test,
        sequence: 1,
        level: Severity::Notice,
        at: cluster_now(),
        summary: format!("{} reaches this receiver", context.node_id()),
        details: "An operator asked for this message.".to_owned(),
    };
    send_notification(
        context,
        &Incident {
            number: 0,
            step: 0,
            began_at: notification.at,
            cause: String::new(),
            told: [].into(),
            added: [].into(),
            notification,
            delivery: Delivery::default(),
        },
        &MessageNews::default(),
        &mut PausedReceivers::new(),
    )
    .await
}
