//! Looks for alerts and carries out what the tracker of incidents says, on a node that has receivers.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Actor, Command, Proposal};
use quorate_core::incident::{Delivery, Incident, IncidentStatus, Notification};
use quorate_core::view::{IncidentStep, IncidentTracker, Severity};

use super::view_publisher::QuietViewer;
use crate::host::wall_now;
use crate::node::context::NodeContext;
use crate::node::leader::proposals;
use crate::notifications::notify_receivers;
use crate::ticks::aligned_interval;

const UNRECORDED_FILE: &str = "incident.json";
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node ends.
pub(in crate::node) async fn watch_alerts(context: Arc<NodeContext>) {
    let config = &context.options.config.notify;
    let file = context.options.data_dir.join(UNRECORDED_FILE);
    let mut kept: Option<Incident> =
        tokio::fs::read(&file).await.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let (mut tracker, mut viewer) = (IncidentTracker::new(config, kept.clone()), QuietViewer::default());
    let mut every = aligned_interval(Duration::from_millis((config.after.0 / 10).min(1_000)));
    while !config.receivers.is_empty() && !*context.stopping.borrow() {
        if kept.as_ref() != tracker.unrecorded_change() {
            kept = tracker.unrecorded_change().cloned();
            if let Err(error) = tokio::fs::write(&file, serde_json::json!(kept).to_string()).await {
                tracing::warn!(%error, "a restart may repeat the last notification");
            }
        }
        let shared = context.clone();
        let Ok((view, back)) = tokio::task::spawn_blocking(move || (viewer.take_look(&shared), viewer)).await
        else {
            tracing::error!("no view to look for alerts in");
            viewer = QuietViewer::default();
            every.tick().await;
            continue;
        };
        viewer = back;
        match tracker.next_step(&view, context.now()) {
            Some(IncidentStep::Record(incident)) => {
                let proposal = Proposal {
                    request_id: None,
                    actor: Actor::Node(context.node_id().clone()),
                    proposed_at: wall_now(),
                    expected_revision: None,
                    command: Command::RecordIncident(incident.into()),
                };
                // The next view says what became of it.
                drop(proposals::submit(&context, &proposal, SUBMIT_TIMEOUT).await);
            }
            Some(IncidentStep::Deliver(incident)) => {
                let outcomes = send_notification(&context, &incident).await;
                tracker.note_delivery(&view, incident, outcomes);
                // Until that is in the log, the death of this node has another one send it again.
                continue;
            }
            None => {}
        }
        every.tick().await;
    }
}

async fn send_notification(context: &NodeContext, incident: &Incident) -> Vec<(String, Result<(), String>)> {
    let receivers = &context.options.config.notify.receivers;
    let outcomes =
        notify_receivers(receivers, &context.applied_state().cluster, context.node_id(), incident).await;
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

/// Sends a notification of no incident to every receiver of this node.
pub(in crate::node) async fn test_receivers(context: &NodeContext) -> Vec<(String, Result<(), String>)> {
    let notification = Notification {
        status: IncidentStatus::Test,
        sequence: 1,
        level: Severity::Notice,
        at: wall_now(),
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
    )
    .await
}
