//! What the cluster remembers so that people are told of trouble once: the newest incident, and what is silenced.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::Severity;
use crate::ids::NodeId;
use crate::units::{Millis, WallMs};

/// What the keys of alerts begin with. Names follow, as in `service/web` and `plugin/n1/network`.
pub const ALERT_KINDS: [&str; 8] =
    ["quorum", "links", "recovery", "state", "node", "service", "backup", "plugin"];
/// The key of a silence for everything.
pub const ALL_ALERTS: &str = "all";
/// A forgotten silence ends by itself.
pub const MAX_SILENCE: Millis = Millis(30 * 86_400_000);

/// One spell of trouble, from the first alert that lasts until none is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// The same in all its notifications, and on both sides of a split.
    pub number: u64,
    /// Counts the changes of this record over all incidents: of two nodes that make the same one, only one succeeds.
    pub step: u64,
    /// When its first alert began.
    pub began_at: WallMs,
    /// The summary of its first notification.
    pub cause: String,
    /// The alerts that people know of and that are not over, by key.
    pub told: BTreeMap<String, Severity>,
    /// The alerts that made it worse. Their end is news too, or one chronic alert would hide it.
    pub added: BTreeSet<String>,
    /// Its newest notification.
    pub notification: Notification,
    /// How far that has come.
    pub delivery: Delivery,
}

/// One message to people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notification {
    /// What it reports.
    pub status: IncidentStatus,
    /// From 1 within its incident.
    pub sequence: u32,
    /// The worst of its incident so far.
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

/// How far a notification has come.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    /// The node that sends it next; none once all have it, or it was given up.
    pub sender: Option<NodeId>,
    /// The receivers that have it.
    pub reached: BTreeSet<String>,
    /// Attempts that left a receiver without it.
    pub failures: u32,
    /// The receivers that lack it after an attempt, with the reason.
    pub errors: BTreeMap<String, String>,
}

/// Keeps alerts from waking anybody.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// When it ends.
    pub until: WallMs,
    /// Who asked for it.
    pub by: String,
    /// May be empty.
    pub reason: String,
}

impl Incident {
    /// Why people have not been told, as long as that matters.
    pub fn list_failures(&self) -> impl Iterator<Item = &String> {
        self.delivery.errors.values().filter(|_| self.is_open() || self.delivery.sender.is_some())
    }

    /// Is it still going on?
    pub fn is_open(&self) -> bool {
        self.notification.status != IncidentStatus::Resolved
    }
}
