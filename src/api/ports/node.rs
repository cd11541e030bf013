//! The interface that a running node offers to the API, the command line and the cockpit, independent of transport.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_host::ports::RaftRole;
use quorate_model::access::TokenDigest;
use quorate_model::address::FloatingAddress;
use quorate_model::ids::{
    ClusterId, Endpoint, Epoch, NodeId, RaftId, RequestId, Revision, ServiceName, SlotId,
};
use quorate_model::observation::FenceTest;
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseAnswer, DatabaseRequest};
use quorate_model::session::SessionId;
use quorate_model::spec::SpecDefaults;
use quorate_state::catalogue::Listing;
use quorate_state::command::{Command, DataChange, Proposal};
use quorate_state::plan_report::{JointLoss, Preview};
use quorate_state::{Answer, FoundBackup, KvChange, ReportedData, ReturningMount, State};
use quorate_trends::{TrendQuery, Trends};
use quorate_view::incidents::TroubleRecord;
use quorate_view::{ClusterView, Outlook, OutlookQuery};
use tokio::sync::watch;

use super::{InstanceLogSelection, InstanceLogStream};

/// Why a write or a linearizable read has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// No leader with a quorum is known; nothing was appended.
    #[error("no quorum: {why}; nothing was changed, try again once a majority of voters is back")]
    NoQuorum {
        /// The state of the quorum, such as `1 of 3 voters heard from n2`.
        why: String,
    },
    /// The command may have been appended. A retry with the same request id gets the same answer.
    #[error("outcome unknown: {why}; ask again with the same request id")]
    OutcomeUnknown {
        why: String,
        /// The request id to retry with.
        request: Option<RequestId>,
    },
    /// The command exceeds the maximum size of a log entry.
    #[error("the command is larger than {limit} bytes; split it")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    #[error("this node is stopping; ask another")]
    Stopping,
    /// The request is not possible in the current state; nothing was appended.
    #[error("{because}; {remedy}")]
    Refused { because: String, remedy: String },
}

/// Raft as this node sees it, for `raft status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftView {
    pub role: RaftRole,
    /// The cluster's recovery epoch.
    pub epoch: Epoch,
    pub term: u64,
    pub leader: Option<RaftId>,
    pub last_log: u64,
    /// The term of that entry.
    pub last_log_term: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    pub applied: u64,
    /// The last entry covered by a snapshot.
    pub snapshot: u64,
    /// On the leader only: the time since a quorum last acknowledged it.
    pub quorum_ack_age_ms: Option<u64>,
    pub members: Vec<RaftMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    pub raft_id: RaftId,
    /// The node's name, if State knows it.
    pub node: Option<NodeId>,
    pub voter: bool,
    /// True for a witness, which votes but hosts nothing and hands leadership to another voter.
    pub witness: bool,
    /// The leadership preference: the eligible voter with the highest weight leads.
    pub weight: u32,
    /// On the leader only: the number of log entries that the member lacks.
    pub lag: Option<u64>,
    pub endpoints: Vec<Endpoint>,
}

/// A request that a survivor of a lost majority continue in a new recovery epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryAgreement {
    /// The cluster's name as the operator typed it.
    pub confirmed_name: String,
    pub reason: String,
    /// The new recovery epoch.
    pub epoch: Epoch,
    /// The node whose log the new epoch starts from.
    pub begun_by: NodeId,
    /// Term and index of the last entry of that log.
    pub last_log_position: (u64, u64),
    /// All surviving nodes.
    pub survivors: Vec<NodeId>,
    pub by: String,
    /// The origin of the request, such as `cli@n1`.
    pub from: String,
}

/// An order for this node to fence another by itself, without a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceWithoutQuorum {
    pub node: NodeId,
    /// The node's name as the operator typed it for confirmation.
    pub confirmed_name: String,
    pub reason: String,
    pub by: String,
    /// The origin of the request, such as `cli@n1`.
    pub from: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceWithoutQuorumResult {
    /// True if the node's power state was read as off.
    pub proven: bool,
    /// The output of each fence method, in order.
    pub method_outputs: Vec<String>,
    pub next_step: String,
}

/// How much of a quota is used, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaUse {
    /// What the quota is for.
    pub name: &'static str,
    /// What counts against it.
    pub used: u64,
    pub limit: u64,
}

/// A stream of changes to the key-value store, grouped by log entry.
pub type KvChanges = BoxStream<'static, Result<(Revision, Arc<[KvChange]>), SubmitError>>;

/// The maximum number of proposals in one batch, which is the number of answers that State remembers per client.
pub const MAX_SUBMIT_BATCH: usize = quorate_state::limits::CLIENT_ANSWERS;

/// A running node. Every method may be called from any runtime.
pub trait NodeApi: Send + Sync + 'static {
    fn node_id(&self) -> &NodeId;

    fn gossip_member(&self) -> Option<super::LocalMember>;

    /// Proposes a command through the leader, and waits up to `within` for the answer. Fails with `NoQuorum` within a
    /// second if no leader with a quorum can be found.
    fn submit(&self, proposal: Proposal, within: Duration) -> BoxFuture<'_, Result<Answer, SubmitError>>;

    /// Like [`NodeApi::submit`] for up to [`MAX_SUBMIT_BATCH`] proposals, which are sent together. Returns one outcome
    /// for each, in order.
    fn submit_all(
        &self,
        proposals: Vec<Proposal>,
        within: Duration,
    ) -> BoxFuture<'_, Vec<Result<Answer, SubmitError>>>;

    /// The use of the quotas that [`NodeApi::submit`] holds writes to.
    fn measure_quotas(&self) -> Vec<QuotaUse>;

    /// Writes to the audit file that a node's rules have refused a caller.
    fn record_denial(&self, holder: &str, what: &str, why: &str);

    /// Returns the way to run commands in the instances of a node.
    fn find_exec_host(&self, node: &NodeId) -> anyhow::Result<Box<dyn super::ExecHost>>;

    /// How a client logs in to the database that this project owns.
    fn find_database_access(
        &self,
        project: quorate_model::ids::GroupName,
    ) -> BoxFuture<'_, anyhow::Result<DatabaseAccess>>;

    /// Has the node of a clone request a page from one of its services. Returns the HTTP status, if there was an answer.
    fn request_clone_page(
        &self,
        clone: quorate_model::ids::GroupName,
        page: quorate_model::project_clone::pages::PageRequest,
    ) -> BoxFuture<'_, anyhow::Result<Option<u16>>>;

    /// Lists the services of which the nodes report data, as far as this node has heard.
    fn list_reported_data(&self, state: &State) -> ReportedData;

    /// Lists the nodes that may hold data and report that their disk is not traced, each with its reason.
    fn list_untraced_nodes(&self, state: &State) -> Vec<(NodeId, String)>;

    /// The fronts of which an instance still runs the program of release 0.13.
    fn list_old_fronts(&self, state: &State) -> Vec<ServiceName>;

    /// Returns State after a quorum round that began after this call, so it includes every acknowledged write.
    fn read_linearizable(&self, within: Duration) -> BoxFuture<'_, Result<Arc<State>, SubmitError>>;

    /// Returns State as applied on this node, which may be stale.
    fn applied_state(&self) -> Arc<State>;

    /// Waits until State differs from `seen` in something other than the key-value store.
    fn wait_for_change(&self, seen: Arc<State>) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// Asks the leader to renew a session. Returns false if the session has ended.
    fn renew_session(&self, id: SessionId) -> BoxFuture<'_, Result<bool, SubmitError>>;

    /// Fetches the loads of other nodes, which a node receives only while it is being watched. Waits only briefly.
    fn refresh_reports(&self) -> BoxFuture<'_, ()>;

    /// Computes the decisions for the next view, if they are outdated. Waits only briefly.
    fn refresh_decisions(&self) -> BoxFuture<'_, ()>;

    /// Subscribes to new views, at most about ten per second; a slow reader gets only the latest. Views are built only
    /// while a receiver exists.
    fn watch_views(&self) -> watch::Receiver<Arc<ClusterView>>;

    /// How long ago this node last heard the leader: the age of [`NodeApi::applied_state`].
    fn staleness_ms(&self) -> u64;

    fn applied_revision(&self) -> Revision {
        self.applied_state().revision
    }

    fn raft_view(&self) -> RaftView;

    /// Previews the effects of commands on this node's applied State, without proposing them.
    fn preview_commands(
        &self,
        commands: Vec<Command>,
        checks_losses: bool,
    ) -> BoxFuture<'_, Result<Preview, SubmitError>>;

    /// Has the primary of a PostgreSQL carry out an order about a project's database.
    fn order_database<'a>(
        &'a self,
        server: &'a ServiceName,
        request: &'a DatabaseRequest,
    ) -> BoxFuture<'a, DatabaseAnswer>;

    /// Has a node check a restore without making it. The inner error is its refusal; the outer one says why it could not check.
    fn rehearse_restore(
        &self,
        node: NodeId,
        slot: SlotId,
        change: DataChange,
    ) -> BoxFuture<'_, anyhow::Result<Result<FoundBackup, String>>>;

    /// Asks the node whether it has the source of this mount. `None` if that is not known.
    fn look_for_mount(&self, mount: ReturningMount) -> BoxFuture<'_, Option<bool>>;

    /// Forecasts the loss of these nodes, labels and segments: which nodes would be lost, and the consequences.
    fn forecast_losses(&self, subjects: Vec<String>) -> BoxFuture<'_, Result<JointLoss, SubmitError>>;

    /// Sends a test notification to each receiver of this node. Returns the outcomes by receiver name.
    fn test_receivers(&self) -> BoxFuture<'_, Vec<(String, Result<(), String>)>>;

    /// The problems that this node has seen up to now.
    fn trouble_record(&self) -> BoxFuture<'_, Arc<TroubleRecord>>;

    /// The folder in which this node records its views.
    fn history_folder(&self) -> std::path::PathBuf;

    /// Returns recent loads and health as this node sees them, and a forecast for the loss of each node.
    fn build_outlook(&self, query: OutlookQuery) -> BoxFuture<'_, Result<Outlook, SubmitError>>;

    /// Returns the figures behind the graphs.
    fn read_trends(&self, query: TrendQuery) -> BoxFuture<'_, Result<Trends, SubmitError>>;

    /// Queries the power state from every fence device of a node, without switching anything.
    fn test_fencing(&self, node: NodeId) -> BoxFuture<'_, Result<Vec<FenceTest>, SubmitError>>;

    /// Fences a node without a quorum, on an operator's order. Rejected if there is a quorum.
    fn fence_without_quorum(
        &self,
        order: FenceWithoutQuorum,
    ) -> BoxFuture<'_, Result<FenceWithoutQuorumResult, SubmitError>>;

    /// Moves this node to a later recovery epoch, on an operator's order. From then on it rejects members of the
    /// earlier epoch. Fails if this node reaches a quorum, or if its log is ahead of the one that the epoch starts
    /// from.
    fn agree_to_recovery(&self, agreement: RecoveryAgreement) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// Streams the output of a slot from the node that has it.
    fn stream_logs(
        &self,
        selection: InstanceLogSelection,
    ) -> BoxFuture<'_, Result<InstanceLogStream, SubmitError>>;

    /// Streams the changes to the key-value store after a revision (0: from now on), one item per log entry. Fails if
    /// that revision is no longer kept. The stream ends with an error if the reader falls too far behind.
    fn watch_kv(&self, after: Revision) -> Result<KvChanges, SubmitError>;

    /// Admits a node, given its join token and its admission in the encoding of the internal protocol.
    fn register_node(
        &self,
        token: String,
        admission: Bytes,
    ) -> BoxFuture<'_, Result<(RaftId, ClusterId), SubmitError>>;

    /// Receives a node's reports and returns its lease answers, both in the encoding of the internal protocol.
    fn exchange_heartbeats(
        &self,
        reports: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Bytes>, SubmitError>>;

    /// Transfers leadership to another voter, and returns once that voter leads.
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// Builds a join token from the cluster's id, its addresses, and `credential` or else the cluster's secret.
    fn join_token(&self, credential: Option<&str>) -> String;

    /// Derives the access token for a request, and its hash. The same request always yields the same token.
    fn derive_token(&self, request: &str) -> anyhow::Result<(String, TokenDigest)>;

    /// The newest lines of this node's audit file, oldest first.
    fn audit_records(&self, limit: usize) -> BoxFuture<'_, anyhow::Result<Vec<String>>>;

    /// The defaults for keys that a service file omits.
    fn spec_defaults(&self) -> SpecDefaults;

    /// Asks this node's networks for the addresses, and says so if another machine has one of them.
    fn explain_foreign_holder(&self, addresses: Vec<FloatingAddress>) -> BoxFuture<'_, Option<String>>;

    /// Generates a new cluster secret. Returns its hash, and the secret encrypted with the current one.
    fn draw_secret(&self) -> anyhow::Result<([u8; 32], Vec<u8>)>;
    /// Subscribes to the endpoints of a service. All watchers of one name share one computation.
    fn watch_listing(&self, service: ServiceName) -> BoxFuture<'_, watch::Receiver<Arc<Listing>>>;

    /// Returns the current listing of every service.
    fn list_catalogue(&self) -> BoxFuture<'_, Result<Vec<(ServiceName, Listing)>, SubmitError>>;

    /// True if services or nodes may exist that this node does not know of.
    fn is_catalogue_stale(&self) -> bool;

    /// The node's store for artifacts and secrets.
    fn assets(&self) -> &dyn super::AssetApi;
}
