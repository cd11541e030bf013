//! The rows of events and of an operation's steps. Stored sentences never change, so they are reworded here.

use std::sync::Arc;

use quorate_state::event::{Event, EventRecord};
use quorate_state::plan_report::format_bytes;

use crate::context::ViewInput;
use crate::model::{EventView, NoteView};
use crate::stored_wording::reword_event;

/// Builds the rows of events. Events never change once added, so the previous view's rows are reused.
pub(super) fn event_views(input: &ViewInput<'_>) -> Vec<Arc<EventView>> {
    // `NodeUpdated` does not record what changed, so it tells an operator nothing.
    let all = || input.state.events.iter().filter(|record| !matches!(record.event, Event::NodeUpdated(_)));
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

/// Describes an event for people.
pub(super) fn describe_event(record: &EventRecord) -> String {
    match &record.event {
        Event::ServiceDeployed { service, version, cause } if cause == ROLLBACK => {
            format!("{service} was rolled back, as version {version}")
        }
        Event::OperationAdvanced { what, .. } => {
            with_readable_bytes(what).unwrap_or_else(|| reword_event(what))
        }
        // These quote an operator or a program, whose words must not be changed.
        Event::NodeAttested { .. }
        | Event::Recovered { .. }
        | Event::RunEnded { .. }
        | Event::OperationEnded { .. }
        | Event::Noted { .. } => record.describe(),
        _ => reword_event(&record.describe()),
    }
}

fn event_view(record: &EventRecord) -> Arc<EventView> {
    let text = describe_event(record);
    Arc::new(EventView {
        revision: record.revision,
        at: record.at,
        level: record.severity(),
        subject: record.subject(),
        text,
        by: record.by.clone(),
    })
}

/// The stored cause of a deployment that restores an earlier version.
pub(super) const ROLLBACK: &str = "rollback";

impl NoteView {
    /// Describes the step for people. Programs read the exact number of bytes from `text`.
    pub fn describe(&self) -> String {
        with_readable_bytes(&self.text).unwrap_or_else(|| reword_event(&self.text))
    }
}

/// Turns `copied 314572800 bytes in pass 1` into `copied 300 MiB in pass 1`. `None` for any other text.
fn with_readable_bytes(text: &str) -> Option<String> {
    let (start, pass) = text.rsplit_once(" bytes in pass ")?;
    let (start, bytes) = start.rsplit_once("copied ")?;
    Some(format!("{start}copied {} in pass {pass}", format_bytes(bytes.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Revision;
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn stored_phrases_are_reworded_but_an_operators_words_are_not() {
        let shown =
            |event| describe_event(&EventRecord { revision: Revision(7), at: WallMs(0), by: None, event });
        assert_eq!(shown(Event::OldSecretEnded), "the old secret is no longer accepted");
        let reason = "its rack is not taken any more".to_owned();
        assert!(
            shown(Event::NodeAttested { node: "n1".parse().unwrap(), reason: reason.clone() })
                .ends_with(&reason)
        );
    }
}
