//! Finds in a view who did what, and which writes were lost.

use std::collections::BTreeMap;

use quorate_formats::events::{describe_subject, is_lossy_promotion, read_subject};
use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use super::own_names::{cut_sentence, cut_text, find_own_name};
use crate::model::cluster::ClusterView;

const MAX_NAME_BYTES: usize = 80;

/// Something that an operator or the cluster did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedChange {
    pub at: WallMs,
    pub by: Option<String>,
    #[serde(with = "quorate_formats::stored")]
    pub subject: EventSubject,
    pub what: String,
}

/// An instance, a stack or a database continued without its newest data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostWrites {
    pub at: WallMs,
    pub service: ServiceName,
    pub instance: String,
    /// The longest span of writes that it lacked, if that is known.
    pub lost_ms: Option<Millis>,
    pub started_empty: bool,
    /// True if a recovery has found other data, which may as well be outdated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncertain: bool,
}

/// Lists one change for each time and subject.
pub(super) fn list_changes(view: &ClusterView, since: WallMs) -> Vec<RecordedChange> {
    let mut changes = BTreeMap::new();
    for change in view.changes.iter().filter(|change| change.at >= since) {
        let subject = match read_subject(&cut_text(&change.subject, MAX_NAME_BYTES)) {
            EventSubject::Service(name) => EventSubject::Service(find_own_name(view, &name)),
            EventSubject::Slot(slot) => EventSubject::Service(find_own_name(view, &slot.service)),
            other => other,
        };
        let separator = if change.outcome.is_empty() { "" } else { ": " };
        let recorded = RecordedChange {
            at: change.at,
            by: change.by.as_deref().map(|by| cut_text(by, MAX_NAME_BYTES)),
            subject,
            what: cut_sentence(&format!("{}{separator}{}", change.what, change.outcome)),
        };
        changes.insert((change.at, describe_subject(&recorded.subject)), recorded);
    }
    changes.into_values().collect()
}

pub(crate) fn list_losses(view: &ClusterView, since: WallMs) -> Vec<LostWrites> {
    let mut losses = Vec::new();
    // A member of a database gets its data back from the primary, so only a promotion can lose any.
    let has_primary = |name: &ServiceName| view.services.get(name).is_some_and(|it| it.spec.has_primary());
    for data in view.data.values().filter(|data| !has_primary(&data.service)) {
        let recent = data.displaced.iter().filter(|displaced| displaced.at >= since);
        for displaced in recent.filter(|it| it.started_empty || it.lost_ms != Some(Millis(0))) {
            losses.push(LostWrites {
                at: displaced.at,
                service: find_own_name(view, &data.service),
                instance: ServiceName::find_stack_in(&data.instance)
                    .map_or_else(|| data.instance.clone(), str::to_owned),
                lost_ms: displaced.lost_ms,
                started_empty: displaced.started_empty,
                uncertain: displaced.is_from_recovery(),
            });
        }
    }
    for event in view.events.iter().filter(|event| event.at >= since && is_lossy_promotion(&event.text)) {
        let EventSubject::Service(name) = &event.subject else { continue };
        losses.push(LostWrites {
            at: event.at,
            service: name.clone(),
            instance: name.to_string(),
            lost_ms: None,
            started_empty: false,
            uncertain: false,
        });
    }
    losses
}
