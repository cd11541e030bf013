//! The replicated state that keeps notifications from being repeated: the newest incident, and the silences.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::NodeId;
use quorate_model::units::{Millis, WallMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::Severity;

/// The prefixes of alert keys. Names follow, as in `service/web` and `plugin/n1/network`.
pub const ALERT_KINDS: [&str; 8] =
    ["quorum", "links", "recovery", "state", "node", "service", "backup", "plugin"];
/// The key of the alert about receivers that do not get their messages.
pub const RECEIVERS_ALERT: &str = "receivers";
/// The key of a silence for everything.
pub const ALL_ALERTS: &str = "all";
/// The maximum length of a silence, so that a forgotten one expires.
pub const MAX_SILENCE: Millis = Millis(30 * 86_400_000);

/// One incident, from the first persistent alert until no alert is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// The same in all its notifications, and on both sides of a split.
    pub number: u64,
    /// Counts changes to this record across all incidents. If two nodes propose the same step, only one succeeds.
    pub step: u64,
    /// When its first alert began.
    pub began_at: WallMs,
    /// The summary of its first notification.
    pub cause: String,
    /// The active alerts that operators have been notified of, by key.
    pub told: BTreeMap<String, Severity>,
    /// The alerts that made the incident worse. Their resolution is notified too, or one chronic alert would hide it.
    pub added: BTreeSet<String>,
    /// Its newest notification.
    pub notification: Notification,
    /// The delivery status of that notification.
    pub delivery: Delivery,
}

/// One message to operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notification {
    /// What it reports.
    pub status: IncidentStatus,
    /// The number of the notification within its incident, from 1.
    pub sequence: u32,
    /// The highest severity of the incident so far.
    pub level: Severity,
    /// When it was written.
    pub at: WallMs,
    /// One line.
    pub summary: String,
    /// The verdict, and a line for each alert.
    pub details: String,
}

/// What a notification reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum IncidentStatus {
    /// An incident has begun.
    Firing,
    /// Another alert has lasted, or one has become critical.
    Worse,
    /// What made it worse is over, and something else is not.
    Better,
    /// It is over.
    Resolved,
    /// An operator tries the receivers.
    Test,
}

/// The delivery status of a notification.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    /// The node that sends next; `None` once all receivers have the notification, or delivery was given up.
    pub sender: Option<NodeId>,
    /// The receivers that have received the notification.
    pub reached: BTreeSet<String>,
    /// The number of attempts that failed for at least one receiver.
    pub failures: u32,
    /// The receivers that could not be reached, each with the error.
    pub errors: BTreeMap<String, String>,
}

/// Suppresses the notifications of matching alerts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// When it ends.
    pub until: WallMs,
    /// Who asked for it.
    pub by: String,
    /// The reason, which may be empty.
    pub reason: String,
}

impl Incident {
    /// The delivery errors, while the incident is open or delivery is still being retried.
    pub fn list_failures(&self) -> impl Iterator<Item = &String> {
        self.delivery.errors.values().filter(|_| self.is_open() || self.delivery.sender.is_some())
    }

    /// True until the incident is resolved.
    pub fn is_open(&self) -> bool {
        self.notification.status != IncidentStatus::Resolved
    }
}
