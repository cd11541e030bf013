//! Builds the view that people see, as plain data: everything a node knows, as rows with an explanation each. This
//! crate decides nothing; what is waiting and what happens next come from the planner's report.

mod address_trouble;
mod addresses;
mod alerts;
mod assets;
mod builder;
mod certificates;
mod change_log;
mod cluster_problems;
mod context;
mod copy_limits;
mod countdowns;
mod data;
mod data_advice;
mod data_backups;
mod data_list;
mod data_model;
mod decision_memo;
mod deleted;
pub mod delta;
mod disks;
mod drains;
mod encryption;
mod ended_runs;
mod evidence;
mod exit_advice;
mod explanation;
mod failed_requests;
mod failures;
mod fence_terms;
mod fencing;
mod fencing_model;
mod file_updates;
mod follow;
mod follow_stage;
mod fronts;
mod gaps;
mod headline;
mod history;
mod host_alerts;
mod host_units;
mod incident_tracker;
pub mod incidents;
mod instances;
mod isolation_stops;
mod job_model;
mod job_runs;
mod jobs;
mod link_model;
mod link_problems;
mod links;
mod local_events;
mod lookups;
mod messages;
mod model;
mod morning;
mod nodes;
mod notifying;
mod operation_model;
mod operations;
mod other_releases;
mod outlook;
mod past;
mod path_problems;
mod primaries;
mod primary_model;
mod probe_findings;
mod problem;
mod problem_log;
mod problems;
mod program_output;
mod project_releases;
mod project_sources;
mod quorum_status;
mod relations;
mod release_history;
mod release_model;
mod releases;
mod repeats;
mod replica_counts;
mod rollouts;
mod room_alerts;
pub mod search;
mod second_copies;
mod service_problems;
mod services;
mod sessions;
mod shown_decisions;
mod shown_events;
mod shutdown_model;
mod shutdowns;
mod stack_volumes;
mod stacks;
mod standbys;
mod suspects;
pub mod table_cells;
#[cfg(test)]
mod tests;
mod totals;
mod traces;
mod traffic;
mod traffic_model;
mod why;
mod without_quorum;
mod without_secrets;
mod wording;
mod words;
mod work;

use std::collections::BTreeMap;

pub use addresses::AddressView;
pub use alerts::{Alert, find_alerts, find_silence};
pub use assets::AssetView;
pub use builder::ViewBuilder;
pub use data_advice::{WayOut, describe_data, describe_data_wait, list_ways_out};
pub use data_backups::{DataBackupView, DataBackupsView};
pub use data_list::items::{DataItem, DataRemains, describe_backup_gaps};
pub use data_list::model::{ClusterRepositoryView, CoverStatus, DataCover, DataKind, DeclaredData};
pub use data_list::outside_needs::{OutsideNeed, OutsideNeedKind, group_outside_needs};
pub use data_model::{
    CopyLimitsView, DataChoiceView, DataCopyKind, DataCopyView, DataView, DisplacedView, ObstacleView,
    StandbyView,
};
pub use decision_memo::{DecisionMemo, DecisionSource};
pub use deleted::{describe_deletion, format_days, left_data};
pub use disks::{disk_severity, name_disk_trouble};
pub use drains::find_finished_drain;
pub use encryption::{encrypts, unencrypted_nodes};
pub use explanation::HostAlert;
pub use fencing_model::{FenceMethodView, FenceRunView, FenceTestView, FencingView, MissingToolView};
pub use file_updates::FileUpdateView;
pub use follow::{FollowedRun, ServiceFollower, ServiceProgress};
pub use follow_stage::FollowedStage;
pub use history::{ClusterHistory, SAMPLE_INTERVAL};
use imbl::OrdMap;
pub use incident_tracker::{IncidentStep, IncidentTracker};
pub use job_model::JobView;
pub use job_runs::{AttemptView, OPEN_RUN_STATES, RunFilter, RunView, list_runs};
pub use link_model::{ArbiterRow, LinkRow, LinkVerdictView, LinksView, Rtt, SideView};
pub use link_problems::list_bad_links;
pub use model::{
    BlockedView, ChangeView, ClusterKind, ClusterSummary, ClusterView, Countdown, EventView, EvidenceView,
    ExitView, Explanation, FinishedView, Headline, InstanceState, InstanceView, NextStepView, NodeResources,
    NodeState, NodeView, NoteView, OperationKindView, OperationView, QuorumStatus, RecoveryView,
    ReplicaCounts, ServiceView, WaitingView,
};
pub use morning::{BackupStanding, DiskMorning, MorningFacts, ServiceMorning, SiteMorning};
pub use notifying::delivery::DeliveryRound;
pub use notifying::watch::LastClusterSight;
pub use other_releases::JsonAnswer;
pub use outlook::{LoadSample, LogProgressView, Outlook, OutlookQuery};
pub use past::{HistoryStep, PastView, ViewDifference, compare_views, has_news};
pub use primary_model::{PrimaryPhase, PrimaryView, ServiceMemberView};
pub use problem::{Problem, ProblemKind, ProblemSubject};
pub use problem_log::{EndedProblem, ProblemLog};
pub use problems::{find_problems, find_problems_among, has_left_cluster, list_rollbacks};
pub use program_output::{EscapeFilter, OutputItem, OutputLine};
pub use project_sources::{SOURCE_PREFIX, list_orphaned_sources};
pub use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::ids::NodeId;
pub use quorate_model::job::RunOutcome;
pub use quorate_model::observation::{
    ExecutorFact, Health, InstanceUsage, KeptFolder, NodeUsage, Unavailable,
};
use quorate_model::observation::{Observed, RaftObserved, Verdicts};
use quorate_model::reach::Reachability;
pub use quorate_model::reach::{LinkFault, LinkVerdictKind};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::State;
pub use quorate_state::describe_lost_writes;
pub use quorate_state::event::Severity;
pub use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, DataFate, Decision, DownCause, FailoverTrigger,
    LostInstance, MemberFate, NodeLoss, Question, WriteLoss,
};
pub use quorate_state::{MigrationPhase, RolloutStage, TIMELINE_STEP};
pub use relations::RelationsView;
pub use release_history::{RecalledMembers, recall_members};
pub use release_model::{ProjectReleaseView, ReleaseFailureView};
pub use releases::{UpgradeStatus, upgrade_status};
pub use rollouts::{RollbackView, RolloutView, VersionView, has_canaries};
pub use room_alerts::{find_tightest_disk, summarize_fill};
pub use sessions::{MemberView, SessionGroupView};
pub use shutdown_model::ShutdownView;
pub use stack_volumes::VolumeView;
pub use traces::{TraceSpan, effect_span, operation_spans, request_span};
pub use traffic_model::TrafficView;
pub use why::{explain_subject, explain_subjects};
pub use wording::{format_count, format_job_time, operator_name};
pub use words::{EvidenceKind, VerdictWord};

pub use crate::context::ViewInput;
pub use crate::fence_terms::{FenceTerms, fence_terms};

/// Builds the complete view of the cluster from one node at one moment.
pub fn view(input: &ViewInput<'_>) -> ClusterView {
    ViewBuilder::default().next_view(input)
}

/// Returns the empty view of a node that knows nothing yet.
pub fn initial_view(me: &NodeId, kind: ClusterKind, now: BootMs, at: WallMs) -> ClusterView {
    let observed = Observed {
        me: me.clone(),
        now,
        nodes: OrdMap::new(),
        known_since: OrdMap::new(),
        reach: Reachability::default(),
        raft: RaftObserved::default(),
        state_hashes: BTreeMap::new(),
        deleted_data: BTreeMap::new(),
        disks: BTreeMap::new(),
        host_troubles: Vec::new(),
        outages: Default::default(),
    };
    view(&ViewInput {
        state: &State::empty(),
        observed: &observed,
        verdicts: &Verdicts::default(),
        waiting: &BTreeMap::new(),
        waiting_age: Millis(0),
        decisions: &[],
        removed: false,
        lease: None,
        at,
        kind,
        previous: None,
    })
}
