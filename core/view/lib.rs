//! Builds the view that people see, as plain data: everything a node knows, as rows with an explanation each. This
//! crate decides nothing; what is waiting and what happens next come from the planner's report.

mod builder;
mod clones;
mod cluster_summary;
mod context;
mod countdowns;
mod data;
mod decision_memo;
pub mod delta;
mod headline;
mod history;
mod lookups;
mod model;
mod morning;
mod network;
mod nodes;
mod other_releases;
mod outlook;
mod releases;
pub mod search;
mod services;
mod shown_decisions;
mod sites;
#[cfg(test)]
mod tests;
mod totals;
mod trouble;
pub mod way_back;
mod why;
mod wording;

use std::collections::BTreeMap;

pub use builder::ViewBuilder;
pub use data::advice::{WayOut, describe_data, describe_data_wait, list_ways_out};
pub use data::backups::{DataBackupView, DataBackupsView};
pub use data::deleted::{describe_deletion, format_days, left_data};
pub use data::list::items::{DataItem, DataRemains, describe_backup_gaps};
pub use data::list::model::{ClusterRepositoryView, CoverStatus, DataCover, DataKind, DeclaredData};
pub use data::list::outside_needs::{OutsideNeed, OutsideNeedKind, group_outside_needs};
pub use data::stack_volumes::VolumeView;
pub use decision_memo::{DecisionMemo, DecisionSource};
pub use history::past::{HistoryStep, PastView, ViewDifference, compare_views, has_news};
pub use history::samples::{ClusterHistory, SAMPLE_INTERVAL};
pub use history::traces::{TraceSpan, effect_span, operation_spans, request_span};
use imbl::OrdMap;
pub use model::clones::{ClonePhase, CloneSource, CloneView, ProofView};
pub use model::cluster::{
    BlockedView, ChangeView, ClusterKind, ClusterSummary, ClusterView, Countdown, EventView, EvidenceView,
    ExitView, Explanation, FinishedView, Headline, InstanceState, InstanceView, NextStepView, NodeResources,
    NodeState, NodeView, NoteView, OperationKindView, OperationView, QuorumStatus, RecoveryView,
    ReplicaCounts, ServiceView, WaitingView,
};
pub use model::data::{
    CopyLimitsView, DataChoiceView, DataCopyKind, DataCopyView, DataView, DisplacedView, ObstacleView,
    StandbyView,
};
pub use model::database_versions::{DatabaseVersionsView, ReplacedDatabaseView};
pub use model::explanation::HostAlert;
pub use model::fencing::{FenceMethodView, FenceRunView, FenceTestView, FencingView, MissingToolView};
pub use model::jobs::JobView;
pub use model::links::{ArbiterRow, LinkRow, LinkVerdictView, LinksView, Rtt, SideView};
pub use model::owned_databases::OwnedDatabaseView;
pub use model::primaries::{PrimaryPhase, PrimaryView, ServiceMemberView};
pub use model::releases::{ProjectReleaseView, ReleaseFailureView};
pub use model::shutdowns::ShutdownView;
pub use model::sites::{SiteCause, SiteState, SiteView};
pub use model::steps::{StepRunView, describe_step_runs};
pub use model::traffic::TrafficView;
pub use morning::{BackupStanding, DiskMorning, MorningFacts, ServiceMorning, SiteMorning};
pub use network::addresses::AddressView;
pub use network::link_problems::list_bad_links;
pub use nodes::disks::{disk_severity, name_disk_trouble};
pub use nodes::drains::find_finished_drain;
pub use nodes::encryption::{encrypts, unencrypted_nodes};
pub use nodes::upgrades::{UpgradeStatus, upgrade_status};
pub use other_releases::JsonAnswer;
pub use outlook::{LoadSample, LogProgressView, Outlook, OutlookQuery};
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
pub use releases::follow::{FollowedRun, ServiceFollower, ServiceProgress};
pub use releases::follow_stage::FollowedStage;
pub use releases::history::{RecalledMembers, recall_members};
pub use releases::rehearsals::{ShownRehearsal, list_rehearsals};
pub use releases::rollouts::{RollbackView, RolloutView, VersionView, has_canaries};
pub use releases::sources::{SOURCE_PREFIX, list_orphaned_sources};
pub use services::assets::AssetView;
pub use services::file_updates::FileUpdateView;
pub use services::job_runs::{AttemptView, OPEN_RUN_STATES, RunFilter, RunView, list_runs};
pub use services::relations::RelationsView;
pub use services::sessions::{MemberView, SessionGroupView};
pub use trouble::alerts::{Alert, find_alerts, find_silence};
pub use trouble::incident_tracker::{IncidentStep, IncidentTracker};
pub use trouble::incidents;
pub use trouble::notifying::delivery::DeliveryRound;
pub use trouble::notifying::watch::LastClusterSight;
pub use trouble::problem::{Problem, ProblemKind, ProblemSubject};
pub use trouble::problem_log::{EndedProblem, ProblemLog};
pub use trouble::problems::{find_problems, find_problems_among, has_left_cluster, list_rollbacks};
pub use trouble::room_alerts::{find_tightest_disk, summarize_fill};
pub use why::{explain_subject, explain_subjects};
pub use wording::phrases::{format_count, format_job_time, operator_name};
pub use wording::program_output::{EscapeFilter, OutputItem, OutputLine};
pub use wording::table_cells;
pub use wording::words::{EvidenceKind, VerdictWord};

pub use crate::context::ViewInput;
pub use crate::nodes::fence_terms::{FenceTerms, fence_terms};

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
