//! Events that this node observed and that are in no log. A side without a quorum writes no log, so its timeline would
//! otherwise end at the leader's last report. Link verdicts, the expiry of the lease and the ends of local instances
//! are derived from the current state, each with the time at which it began.

use std::sync::Arc;

use quorate_model::event_kinds::{EventKind, EventSubject};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::observation::{InstancePhase, InstanceReport};
use quorate_model::reach::LinkVerdict;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::headline::describe_lease_end;
use crate::model::cluster::{EventView, QuorumStatus};

/// The most local events in a view; older ones are dropped.
const MAX_LOCAL_EVENTS: usize = 50;
/// Equal events in two views count as the same event if their times differ by less than this.
const SAME_EVENT_MS: u64 = 2_000;

/// Returns the local events, oldest first.
pub(crate) fn local_events(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> Vec<Arc<EventView>> {
    let mut found = Vec::new();
    let mut add_event = |ago: Millis, level: Severity, subject: EventSubject, text: String| {
        let at = WallMs(ctx.input.at.0.saturating_sub(ago.0));
        found.push(EventView {
            revision: Revision(0),
            at,
            level,
            subject,
            kind: Some(EventKind::Sighting),
            text,
            by: None,
        });
    };
    // Skip verdicts about single nodes: the log records those or, without a quorum, the partition verdict does.
    let of_links = |verdict: &&LinkVerdict| !verdict.kind.is_about_one_node();
    for verdict in ctx.input.verdicts.links.iter().filter(of_links) {
        let sides: Vec<String> = verdict.sides.iter().map(|side| format_names(side)).collect();
        let on = verdict.segment.as_ref().map(|segment| format!(" on {segment}")).unwrap_or_default();
        let kind = verdict.kind.to_string().replace('_', " ");
        let text = format!("{kind}{on}: {}", sides.join(" | "));
        add_event(verdict.lasted, Severity::Warning, EventSubject::Links, text);
    }
    if !quorum_status.quorum && !ctx.state.cluster.id.0.is_empty() {
        let me = ctx.me();
        let text = match ctx.input.observed.raft.leading {
            true => "last acknowledged as leader by a quorum",
            false => "last heard from a leader",
        };
        add_event(
            Millis(quorum_status.data_age_ms),
            Severity::Critical,
            EventSubject::Node(me.clone()),
            text.to_owned(),
        );
        if let Some(over) = time_since_lease_end(ctx) {
            let text = format!("lease ended, so {me} {}", describe_lease_end(ctx, "keeps", "stops"));
            add_event(over, Severity::Critical, EventSubject::Node(me.clone()), text);
        }
        report_ended_instances(ctx, &mut add_event);
    }
    found.sort_by_cached_key(|event| (event.at, event.describe_subject(), event.text.clone()));
    let surplus = found.len().saturating_sub(MAX_LOCAL_EVENTS);
    found.drain(..surplus);
    found.into_iter().map(|event| reuse_previous_event(ctx, event)).collect()
}

fn format_names(nodes: &[NodeId]) -> String {
    let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
    names.join(" ")
}

/// Returns how long ago this node's lease expired, if it has.
fn time_since_lease_end(ctx: &ViewContext<'_>) -> Option<Millis> {
    let now = ctx.input.observed.now;
    let end = ctx.input.lease?.valid_until;
    (end <= now).then(|| now.duration_since(end))
}

/// Reports the local instances that their host ended, for example because the lease expired.
fn report_ended_instances(
    ctx: &ViewContext<'_>,
    add_event: &mut impl FnMut(Millis, Severity, EventSubject, String),
) {
    let Some(heard) = ctx.last_report(ctx.me()) else { return };
    let ended = |report: &InstanceReport| match &report.phase {
        InstancePhase::Exited(end) if end.was_ended_by_host() => Some(end.to_string()),
        _ => None,
    };
    for (slot, known) in &heard.report.slots {
        if let Some((report, how)) = known.instance.as_ref().and_then(|report| Some((report, ended(report)?)))
        {
            let text = format!("{how} on {}", ctx.me());
            add_event(report.phase_age, Severity::Warning, EventSubject::Slot(slot.clone()), text);
        }
    }
}

/// Returns the previous view's copy of the same event, if any, so that the event's time does not flicker.
fn reuse_previous_event(ctx: &ViewContext<'_>, event: EventView) -> Arc<EventView> {
    let before = ctx.input.previous.map_or(&[][..], |view| &view.sightings);
    let same = |old: &&Arc<EventView>| {
        old.subject == event.subject
            && old.text == event.text
            && old.at.0.abs_diff(event.at.0) < SAME_EVENT_MS
    };
    before.iter().find(same).cloned().unwrap_or_else(|| Arc::new(event))
}
