//! What people have been told, in more detail than an [`Incident`] has room for, and the messages that they still lack.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::event::Severity;
use crate::incident::Incident;

/// Something that begins and ends on its own. One alert may have several, so that an old warning hides no outage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AlertTopic {
    pub aspect: AlertAspect,
    /// The key of its alert.
    pub key: String,
}

/// The kinds of topics, in the order in which they explain an incident.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlertAspect {
    Quorum,
    /// A node is not heard.
    Absence,
    /// A service does not serve its clients.
    Outage(ServiceName),
    DoubleRun,
    /// Any problem that has no other aspect.
    Condition,
    /// A service could not fail over, or has left data behind.
    Protection,
    Deploy,
    /// A failure has come and gone several times.
    Repeats,
    /// A problem that is announced and resolved by itself, although it shares its alert with others. From 0.14 on.
    Item {
        /// The word of the problem's kind.
        kind: String,
        /// Such as a host name or the path of a disk. It is empty if the subject has only one problem of this kind.
        name: String,
    },
}

/// Decides whether the end of a topic is worth a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicRole {
    /// Its end is announced.
    Main,
    /// It came with another topic. It keeps the incident open, but has no message of its own.
    Consequence,
    /// It only counts failures that were announced, so it may outlast the incident.
    Aftermath,
    /// It keeps coming back, so only its lasting end is announced. From 0.14 on.
    Flapping,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToldTopic {
    pub topic: AlertTopic,
    pub role: TopicRole,
    pub level: Severity,
    pub since: WallMs,
    /// The time of the last message that announced it.
    pub told_at: WallMs,
    /// The number of messages that have announced it.
    pub messages: u32,
    /// For a job: its total of failed runs at the last message.
    pub failed_runs: u64,
}

/// What one message announces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageNews {
    pub down: BTreeSet<ServiceName>,
    pub recovered: BTreeSet<ServiceName>,
    /// True if it reports something that was over before anybody could be told.
    pub afterwards: bool,
    /// True for the daily repeat.
    pub reminder: bool,
}

/// A message, with the incident as it was when the message was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentMessage {
    pub incident: Incident,
    pub news: MessageNews,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentLedger {
    /// Sorted by topic.
    pub topics: Vec<ToldTopic>,
    /// What the incident's newest notification announces.
    pub news: MessageNews,
    /// Earlier messages that some receiver still lacks, oldest first.
    pub backlog: Vec<IncidentMessage>,
    /// The time of the last report afterwards. No node reports again what had ended by then.
    pub reported_at: WallMs,
}

/// The newest incident with its ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedIncident {
    pub incident: Incident,
    pub ledger: IncidentLedger,
}

impl AlertTopic {
    /// The service, if this is its outage.
    pub fn down_service(&self) -> Option<&ServiceName> {
        match &self.aspect {
            AlertAspect::Outage(name) => Some(name),
            _ => None,
        }
    }

    /// True for the loss of a node or of the quorum.
    pub fn is_loss(&self) -> bool {
        matches!(self.aspect, AlertAspect::Quorum | AlertAspect::Absence)
    }
}

impl IncidentLedger {
    /// The first level whose nodes can read it.
    pub fn find_level(&self) -> FeatureLevel {
        let is_new = |told: &ToldTopic| {
            told.role == TopicRole::Flapping || matches!(told.topic.aspect, AlertAspect::Item { .. })
        };
        if self.topics.iter().any(is_new) { FeatureLevel::V0_14 } else { FeatureLevel::V0_13 }
    }

    pub fn find_topic(&self, topic: &AlertTopic) -> Option<&ToldTopic> {
        self.topics.get(self.topics.binary_search_by(|told| told.topic.cmp(topic)).ok()?)
    }

    pub fn put_topic(&mut self, told: ToldTopic) {
        match self.topics.binary_search_by(|other| other.topic.cmp(&told.topic)) {
            Ok(position) => self.topics[position] = told,
            Err(position) => self.topics.insert(position, told),
        }
    }

    /// The topics that keep the incident open.
    pub fn list_open(&self) -> impl Iterator<Item = &ToldTopic> {
        self.topics.iter().filter(|told| told.role != TopicRole::Aftermath)
    }
}
