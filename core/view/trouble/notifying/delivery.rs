//! Gives each receiver the messages that it lacks, in their order.

use std::collections::BTreeMap;

use quorate_model::ids::NodeId;
use quorate_state::incident::{ALL_ALERTS, Delivery, Incident};
use quorate_state::incident_ledger::{IncidentMessage, TrackedIncident};

use super::sentences::shorten_at_word;
use crate::model::cluster::ClusterView;
use crate::trouble::alerts::find_silence;

/// The backlog enters the log with every attempt, so its oldest messages are dropped beyond these limits.
const MAX_BACKLOG: usize = 50;
const MAX_BACKLOG_NAMES: usize = 1_500;

/// One attempt to send the backlog and the newest message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryRound {
    record: TrackedIncident,
    sender: NodeId,
    position: usize,
    /// The receivers that have failed in this round, each with its error.
    errors: BTreeMap<String, String>,
}

impl DeliveryRound {
    pub(crate) fn new(record: TrackedIncident, sender: NodeId) -> Self {
        Self { record, sender, position: 0, errors: BTreeMap::new() }
    }

    /// The delivery status of the newest message. Its errors keep the retries going.
    pub fn delivery_mut(&mut self) -> &mut Delivery {
        &mut self.record.incident.delivery
    }

    /// Returns the message to send now. It is meant for all receivers that its `delivery.reached` does not name.
    pub fn next_message(&self) -> Option<IncidentMessage> {
        let TrackedIncident { incident, ledger } = &self.record;
        let is_newest = self.position == ledger.backlog.len();
        let mut message = if is_newest {
            IncidentMessage { incident: incident.clone(), news: ledger.news.clone() }
        } else {
            ledger.backlog.get(self.position)?.clone()
        };
        // Every message is tried once, so that one which a receiver always refuses holds up no other.
        if !is_newest || incident.delivery.failures > 0 {
            message.incident.delivery.reached.extend(self.errors.keys().cloned());
        }
        Some(message)
    }

    /// Records each receiver's result for the message of [`Self::next_message`].
    pub fn note_outcomes(&mut self, outcomes: Vec<(String, Result<(), String>)>) {
        let delivery = match self.record.ledger.backlog.get_mut(self.position) {
            Some(message) => &mut message.incident.delivery,
            None => &mut self.record.incident.delivery,
        };
        for (receiver, outcome) in outcomes {
            match outcome {
                Ok(()) => {
                    delivery.errors.remove(&receiver);
                    delivery.reached.insert(receiver);
                }
                Err(why) => {
                    let why = format!("{} did not reach {receiver}: {why:.250}", self.sender);
                    self.errors.insert(receiver, why);
                }
            }
        }
        self.position += 1;
    }

    pub(crate) fn into_record(mut self) -> TrackedIncident {
        let errors = &mut self.record.incident.delivery.errors;
        errors.append(&mut self.errors);
        self.record
            .ledger
            .backlog
            .retain(|old| errors.keys().any(|name| !old.incident.delivery.reached.contains(name)));
        self.record
    }
}

pub(crate) fn is_retry_silenced(view: &ClusterView, incident: &Incident) -> bool {
    let mut keys =
        incident.told.keys().map(String::as_str).chain(incident.told.is_empty().then_some(ALL_ALERTS));
    incident.delivery.failures > 0 && keys.all(|key| find_silence(view, key).is_some())
}

/// Keeps the newest message of `last` for the receivers that lack it.
pub(super) fn add_to_backlog(backlog: &mut Vec<IncidentMessage>, last: &TrackedIncident) {
    let mut incident = last.incident.clone();
    incident.notification.details = shorten_at_word(&incident.notification.details, 1_500);
    incident.delivery.errors.clear();
    backlog.push(IncidentMessage { incident, news: last.ledger.news.clone() });
    let count_names =
        |old: &IncidentMessage| old.incident.told.len() + old.news.down.len() + old.news.recovered.len();
    while backlog.len() > MAX_BACKLOG || backlog.iter().map(count_names).sum::<usize>() > MAX_BACKLOG_NAMES {
        backlog.remove(0);
    }
}
