//! The rows of events and of an operation's steps.

use std::sync::Arc;

use quorate_formats::events::{describe_subject, read_event_kind};
use quorate_model::event_kinds::EventKind;
use quorate_state::event::{Event, EventAudience, EventRecord, reword_step};

use crate::context::ViewInput;
use crate::model::cluster::{EventView, NoteView};
use crate::releases::sources::is_about_source;

/// Builds the rows of events. Events never change once added, so the previous view's rows are reused.
pub(crate) fn event_views(input: &ViewInput<'_>) -> Vec<Arc<EventView>> {
    // `NodeUpdated` does not record what changed, so it tells an operator nothing.
    let is_shown = |event: &Event| !matches!(event, Event::NodeUpdated(_)) && !is_about_source(event);
    let all = || input.state.events.iter().filter(|record| is_shown(&record.event));
    let cluster = &input.state.cluster;
    // A recovery reuses revisions, so the rows from before it may describe other events.
    let Some(old) =
        input.previous.filter(|old| (&old.cluster.id, old.cluster.epoch) == (&cluster.id, cluster.epoch))
    else {
        return all().map(|record| event_view(record)).collect();
    };
    if old.revision == input.state.revision {
        return old.events.clone();
    }
    let new: Vec<_> = all().rev().take_while(|record| record.revision > old.revision).collect();
    let oldest = all().next().map_or(old.revision, |record| record.revision);
    // State drops its oldest events one by one, so it may keep only some of those of its oldest revision.
    let kept_of_oldest = all().take_while(|it| it.revision == oldest && oldest <= old.revision).count();
    let later = old.events.partition_point(|event| event.revision <= oldest);
    let mut events = old.events[later.saturating_sub(kept_of_oldest)..].to_vec();
    events.extend(new.into_iter().rev().map(|record| event_view(record)));
    events
}

fn event_view(record: &EventRecord) -> Arc<EventView> {
    Arc::new(EventView {
        revision: record.revision,
        at: record.at,
        level: record.severity(),
        subject: record.subject(),
        kind: Some(record.kind()),
        text: record.describe(EventAudience::View),
        by: record.by.clone(),
    })
}

impl EventView {
    /// What happened, also for an event from a node that sends no kind.
    pub fn kind(&self) -> EventKind {
        self.kind.or_else(|| read_event_kind(&self.text)).unwrap_or(EventKind::Other)
    }

    /// The subject as people read it, such as `node n2`.
    pub fn describe_subject(&self) -> String {
        describe_subject(&self.subject)
    }
}

impl NoteView {
    /// Describes the step for people. Programs read the exact number of bytes from `text`.
    pub fn describe(&self) -> String {
        reword_step(&self.text)
    }
}
