//! Builds the view that people see, as plain data: everything a node knows, turned into rows with a sentence each. It
//! decides nothing; what waits and what comes next is the planner's report.

mod alerts;
mod assets;
mod builder;
mod change_log;
mod context;
mod countdowns;
mod data;
mod data_advice;
mod data_model;
mod deleted;
pub mod delta;
mod drains;
mod encryption;
mod ended_runs;
mod evidence;
mod explanation;
mod fence_terms;
mod fencing;
mod follow;
mod gaps;
mod headline;
mod history;
mod incident_tracker;
mod instances;
mod isolation_stops;
mod job_runs;
mod jobs;
mod links;
mod local_events;
mod messages;
mod model;
mod nodes;
mod operation_model;
mod operations;
mod outlook;
mod past;
mod program_output;
mod quorum_status;
mod releases;
mod rollouts;
mod services;
mod sessions;
#[cfg(test)]
mod tests;
mod text;
mod totals;
mod traces;
mod why;
mod without_secrets;
mod work;

use std::sync::Arc;

pub use crate::event::Severity;
pub use crate::job::{RunOutcome, describe_next_times};
pub use crate::observation::{ExecutorFact, Health, InstanceUsage, KeptFolder, NodeUsage, Unavailable};
pub use crate::plan_report::{DataFate, FailoverTrigger, LostInstance, NodeLoss, WITHOUT_NEWEST_DATA};
pub use crate::reach::LinkFault;
pub use crate::state::RolloutStage;
pub use crate::state::TIMELINE_STEP;
pub use crate::view::context::ViewInput;
pub use crate::view::fence_terms::{FenceTerms, fence_terms};
pub use alerts::{Alert, find_alerts};
pub use assets::AssetView;
pub use builder::ViewBuilder;
pub use change_log::{ChangeView, operator_name};
pub use data_advice::{WayOut, describe_data, list_ways_out};
pub use data_model::{DataChoiceView, DataCopyKind, DataCopyView, DataView, DisplacedView};
pub use deleted::{describe_deletion, format_days, left_data};
pub use encryption::{encrypts, is_beyond_loopback, unencrypted_nodes};
pub use fencing::{FenceMethodView, FenceRunView, FenceTestView, FencingView, MissingToolView};
pub use follow::{FollowedRun, ServiceFollower, ServiceProgress};
pub use headline::has_left_cluster;
pub use history::{ClusterHistory, SAMPLE_INTERVAL};
pub use incident_tracker::{IncidentStep, IncidentTracker};
pub use job_runs::{AttemptView, OPEN_RUN_STATES, RunFilter, RunView, list_runs};
pub use jobs::JobView;
pub use links::{ArbiterRow, LinkRow, LinkVerdictView, LinksView, Rtt, SideView};
pub use messages::format_count;
pub use model::{
    BlockedView, ClusterKind, ClusterSummary, ClusterView, Countdown, EventView, EvidenceView, ExitView,
    Explanation, FinishedView, Headline, InstanceState, InstanceView, NextStepView, NodeResources, NodeState,
    NodeView, NoteView, OperationKindView, OperationView, QuorumStatus, RecoveryView, ReplicaCounts,
    ServiceView, VersionView, WaitingView,
};
pub use outlook::{LoadSample, LogProgressView, Outlook, OutlookQuery};
pub use past::{HistoryStep, PastView, ViewDifference, compare_views, has_news};
pub use program_output::{EscapeFilter, OutputItem, OutputLine};
pub use releases::{UpgradeStatus, upgrade_status};
pub use rollouts::{RollbackView, RolloutView};
pub use sessions::{MemberView, SessionGroupView};
pub use text::{clean_line, clean_lines, is_unsafe_in_terminal};
pub use traces::{TraceSpan, effect_span, operation_spans, request_span};
pub use why::{explain_subject, explain_subjects};

use crate::event::EventRecord;
use crate::view::builder::ViewRows;
use crate::view::context::ViewContext;

/// Everything there is to see, from one node, at one moment.
pub fn view(look: &ViewInput<'_>) -> ClusterView {
    ViewBuilder::default().next_view(look)
}

/// Adds to the rows what is made anew for every view.
fn complete_view(sight: &ViewContext<'_>, standing: QuorumStatus, rows: &ViewRows) -> ClusterView {
    let (look, state) = (sight.input, sight.state);
    let mut view = ClusterView {
        me: sight.me().clone(),
        revision: state.revision,
        at: look.at,
        cluster: ClusterSummary {
            id: state.cluster.id.clone(),
            name: state.cluster.name.clone(),
            epoch: state.cluster.epoch,
            recovery: state.cluster.recovery.as_ref().map(|recovery| RecoveryView {
                what: recovery.describe_cause(),
                epoch: recovery.epoch,
                last_revision: recovery.kept,
                at: recovery.at,
                by: recovery.by.clone(),
                reason: recovery.reason.clone(),
                open: recovery.open,
                unheard: state.unsettled_nodes().map(|(node, _)| node.clone()).collect(),
            }),
            kind: look.kind,
            level: state.level,
            max_loss: Some(state.max_loss),
            incident: state
                .incident
                .clone()
                .filter(|_| state.nodes.values().any(|node| node.facts.has_receivers())),
            silences: state
                .silences
                .iter()
                .filter(|(_, it)| it.until > look.at)
                .map(|(key, it)| (key.clone(), it.clone()))
                .collect(),
            groups: state.groups.iter().map(|(name, rules)| (name.clone(), rules.clone())).collect(),
            max_running: state.run_limits.iter().map(|(name, most)| (name.clone(), *most)).collect(),
            backups: state.backups.iter().map(|(node, status)| (node.clone(), status.clone())).collect(),
        },
        verdict: Headline { level: Severity::Warning, word: String::new(), sentence: String::new() },
        countdowns: countdowns::list_countdowns(sight, &standing),
        sightings: local_events::local_events(sight, &standing),
        nodes: rows.nodes.clone(),
        services: rows.services.clone(),
        sessions: rows.sessions.clone(),
        jobs: rows.jobs.clone(),
        data: rows.data.clone(),
        operations: rows.operations.clone(),
        links: links::links_view(sight, &standing),
        instances: rows.instances.clone(),
        events: event_views(look),
        changes: rows.changes.clone(),
        standing,
    };
    view.verdict = headline::build_headline(sight, &view, rows);
    view
}

/// Events are only ever added: the old view's are kept.
fn event_views(look: &ViewInput<'_>) -> Vec<Arc<EventView>> {
    let all = &look.state.events;
    let Some(old) = look.previous.filter(|old| old.cluster.id == look.state.cluster.id) else {
        return all.iter().map(|record| event_view(record)).collect();
    };
    let new: Vec<_> = all.iter().rev().take_while(|record| record.revision > old.revision).collect();
    let kept = (all.len() - new.len()).min(old.events.len());
    let mut events: Vec<Arc<EventView>> = old.events[old.events.len() - kept..].to_vec();
    events.extend(new.into_iter().rev().map(|record| event_view(record)));
    events
}

fn event_view(record: &EventRecord) -> Arc<EventView> {
    Arc::new(EventView {
        revision: record.revision,
        at: record.at,
        level: record.severity(),
        subject: record.subject(),
        text: record.describe(),
        by: record.by.clone(),
    })
}
