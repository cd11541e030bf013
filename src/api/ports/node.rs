//! What a running node offers to the API, the command line and the cockpit. Does not know how it is reached nor what
//! carries the calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_core::access::TokenDigest;
use quorate_core::catalogue::Listing;
use quorate_core::command::{Command, Proposal};
use quorate_core::ids::{ClusterId, Endpoint, Epoch, NodeId, RaftId, RequestId, Revision, ServiceName};
use quorate_core::observation::FenceTest;
use quorate_core::plan_report::{JointLoss, Preview};
use quorate_core::session::SessionId;
use quorate_core::spec::SpecDefaults;
use quorate_core::state::{Answer, KvChange, State};
use quorate_core::view::{ClusterView, Outlook, OutlookQuery};
use tokio::sync::watch;

use super::{InstanceLogSelection, InstanceLogStream};

/// Why a write or a linearizable read has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// No leader with a quorum is known; nothing was appended.
    #[error("no quorum: {why}; nothing was changed, try again once a majority of voters is back")]
    NoQuorum {
        /// What is known of the quorum, such as `1 of 3 voters heard from n2`.
        why: String,
    },
    /// It may have been appended; a retry with the same request id gets the same answer.
    #[error("outcome unknown: {why}; ask again with the same request id")]
    OutcomeUnknown {
        /// What happened.
        why: String,
        /// The request id to retry with.
        request: Option<RequestId>,
    },
    /// It is larger than one log entry may be.
    #[error("the command is larger than {limit} bytes; split it")]
    TooLarge {
        /// The limit.
        limit: usize,
    },
    /// This node is shutting down.
    #[error("this node is stopping; ask another")]
    Stopping,
    /// It is not possible as things stand; nothing was appended.
    #[error("{because}; {remedy}")]
    Refused {
        /// Why.
        because: String,
        /// What to do.
        remedy: String,
    },
}

/// Raft as this node sees it, for `raft status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftView {
    /// The role: `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    /// The recovery epoch of the cluster it is in.
    pub epoch: Epoch,
    /// Its term.
    pub term: u64,
    /// The leader it knows.
    pub leader: Option<RaftId>,
    /// The last entry of its log.
    pub last_log: u64,
    /// The term of that entry.
    pub last_log_term: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    /// The last entry applied.
    pub applied: u64,
    /// The last entry covered by a snapshot.
    pub snapshot: u64,
    /// As leader: how long ago a quorum last acknowledged it.
    pub quorum_ack_age_ms: Option<u64>,
    /// Voters and learners.
    pub members: Vec<RaftMember>,
}

/// One member of Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    /// Its raft id.
    pub raft_id: RaftId,
    /// Its name, if State knows it.
    pub node: Option<NodeId>,
    /// Does it vote?
    pub voter: bool,
    /// Does it vote and host nothing, and hand leadership away?
    pub witness: bool,
    /// Of the voters that can lead, the heaviest does.
    pub weight: u32,
    /// As leader: entries it still lacks.
    pub lag: Option<u64>,
    /// Where it is reached.
    pub endpoints: Vec<Endpoint>,
}

/// A new recovery epoch that a survivor of a lost majority is to go on in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryAgreement {
    /// The cluster's name as the operator typed it.
    pub confirmed_name: String,
    /// The operator's reason.
    pub reason: String,
    /// The new recovery epoch.
    pub epoch: Epoch,
    /// The node whose log it begins with.
    pub begun_by: NodeId,
    /// Term and index of the last entry of that log.
    pub last_log_position: (u64, u64),
    /// All nodes that go on.
    pub survivors: Vec<NodeId>,
    /// The operator who asks.
    pub by: String,
    /// Where the operator asks from, such as `cli@n1`.
    pub from: String,
}

/// An order for this node to fence another by itself, without a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceWithoutQuorum {
    /// The node to fence.
    pub node: NodeId,
    /// Its name as the operator typed it once more.
    pub confirmed_name: String,
    /// The operator's reason.
    pub reason: String,
    /// The operator who asks.
    pub by: String,
    /// Where the operator asks from, such as `cli@n1`.
    pub from: String,
}

/// The result of a fencing without a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceWithoutQuorumResult {
    /// Was the node's power state read as off?
    pub proven: bool,
    /// What each method said, in order.
    pub method_outputs: Vec<String>,
    /// What the operator has to do next.
    pub next_step: String,
}

/// Changes of the key-value store, entry by entry.
pub type KvChanges = BoxStream<'static, Result<(Revision, Arc<[KvChange]>), SubmitError>>;

/// How many proposals may be submitted together: State remembers as many answers of one client.
pub const MAX_SUBMIT_BATCH: usize = quorate_core::state::limits::CLIENT_ANSWERS;

/// A running node. Every method may be called from any runtime.
pub trait NodeApi: Send + Sync + 'static {
    /// Its name.
    fn node_id(&self) -> &NodeId;

    /// Its member of gossip, if that is switched on.
    fn gossip_member(&self) -> Option<super::LocalMember>;

    /// Proposes a command through the leader, and waits for its answer for at most `within`. Refused within a second
    /// with `NoQuorum` when no leader with a quorum can be found.
    fn submit(&self, proposal: Proposal, within: Duration) -> BoxFuture<'_, Result<Answer, SubmitError>>;

    /// As [`NodeApi::submit`] for at most [`MAX_SUBMIT_BATCH`]: they travel together, and each has an outcome of its
    /// own, in the same order.
    fn submit_all(
        &self,
        proposals: Vec<Proposal>,
        within: Duration,
    ) -> BoxFuture<'_, Vec<Result<Answer, SubmitError>>>;

    /// State after a quorum round that began after this call: it has every acknowledged write.
    fn read_linearizable(&self, within: Duration) -> BoxFuture<'_, Result<Arc<State>, SubmitError>>;

    /// State as applied here, which may be behind.
    fn applied_state(&self) -> Arc<State>;

    /// Waits until State differs from this one in more than keys.
    fn wait_for_change(&self, seen: Arc<State>) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// Has the leader renew a session. False if it has ended.
    fn renew_session(&self, id: SessionId) -> BoxFuture<'_, Result<bool, SubmitError>>;

    /// Fetches the loads of other nodes, which a node gets only while somebody looks. Waits a moment at most.
    fn refresh_reports(&self) -> BoxFuture<'_, ()>;

    /// Every new view, at most about ten a second; a slow reader gets the latest. Views are made only while somebody
    /// holds a receiver.
    fn watch_views(&self) -> watch::Receiver<Arc<ClusterView>>;

    /// How long ago this node last heard the leader: the age of [`NodeApi::applied_state`].
    fn staleness_ms(&self) -> u64;

    /// The revision applied here.
    fn applied_revision(&self) -> Revision {
        self.applied_state().revision
    }

    /// Raft as this node sees it.
    fn raft_view(&self) -> RaftView;

    /// What commands would lead to, on State as applied here; proposes nothing.
    fn preview_commands(
        &self,
        commands: Vec<Command>,
        checks_losses: bool,
    ) -> BoxFuture<'_, Result<Preview, SubmitError>>;

    /// The nodes that would be lost with these nodes, labels and segments, and what would follow.
    fn forecast_losses(&self, subjects: Vec<String>) -> BoxFuture<'_, Result<JointLoss, SubmitError>>;

    /// Sends a test notification to each receiver of this node. Gives the outcomes by name.
    fn test_receivers(&self) -> BoxFuture<'_, Vec<(String, Result<(), String>)>>;

    /// Where this node records its views.
    fn history_folder(&self) -> std::path::PathBuf;

    /// Recent loads and health as seen from here, and what the death of each node would lead to.
    fn build_outlook(&self, query: OutlookQuery) -> BoxFuture<'_, Result<Outlook, SubmitError>>;

    /// Asks every fence device of a node for the power state, from this node; switches nothing.
    fn test_fencing(&self, node: NodeId) -> BoxFuture<'_, Result<Vec<FenceTest>, SubmitError>>;

    /// Fences a node from here without a quorum, when an operator says so. Refused where there is a quorum.
    fn fence_without_quorum(
        &self,
        order: FenceWithoutQuorum,
    ) -> BoxFuture<'_, Result<FenceWithoutQuorumResult, SubmitError>>;

    /// Has this node alone enter a later recovery epoch, when an operator says so: from now on it refuses members of
    /// the earlier one. Refused if it reaches a quorum or its log goes further.
    fn agree_to_recovery(&self, agreement: RecoveryAgreement) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// The output of a slot from the node that has it, and on as it comes if asked.
    fn stream_logs(
        &self,
        selection: InstanceLogSelection,
    ) -> BoxFuture<'_, Result<InstanceLogStream, SubmitError>>;

    /// Changes of the key-value store after a revision (0: from now on), one item for each log entry that
    /// changed it. Refused when that revision is no longer kept; ends with an error for a reader too slow.
    fn watch_kv(&self, after: Revision) -> Result<KvChanges, SubmitError>;

    /// Admits a node by its token and its admission as the internal protocol encodes it.
    fn register_node(
        &self,
        token: String,
        admission: Bytes,
    ) -> BoxFuture<'_, Result<(RaftId, ClusterId), SubmitError>>;

    /// Takes in a node's reports and sends its lease answers, both as the internal protocol encodes them.
    fn exchange_heartbeats(
        &self,
        reports: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Bytes>, SubmitError>>;

    /// Hands leadership to another voter; done when that one leads.
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), SubmitError>>;

    /// The token that a new node joins with: cluster id, addresses, and the cluster's secret or this in its place.
    fn join_token(&self, credential: Option<&str>) -> String;

    /// The access token that belongs to a request, with its hash. The same request gets the same one again.
    fn derive_token(&self, request: &str) -> anyhow::Result<(String, TokenDigest)>;

    /// The newest lines of this node's audit file, oldest first.
    fn audit_records(&self, limit: usize) -> BoxFuture<'_, anyhow::Result<Vec<String>>>;

    /// The values that a service has where its description says nothing.
    fn spec_defaults(&self) -> SpecDefaults;

    /// Draws a new secret for the cluster: its hash, and itself sealed by the one in use.
    fn draw_secret(&self) -> anyhow::Result<([u8; 32], Vec<u8>)>;
    /// Who offers a service, now and at each change. All who watch one name share one computation.
    fn watch_listing(&self, service: ServiceName) -> BoxFuture<'_, watch::Receiver<Arc<Listing>>>;

    /// The whole catalogue, once.
    fn list_catalogue(&self) -> BoxFuture<'_, Result<Vec<(ServiceName, Listing)>, SubmitError>>;

    /// Artifacts and secrets.
    fn assets(&self) -> &dyn super::AssetApi;
}
