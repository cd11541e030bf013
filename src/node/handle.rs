//! The node as the API, the command line and the cockpit use it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use quorate_api::ports::{
    FenceWithoutQuorum, FenceWithoutQuorumResult, InstanceLogSelection, InstanceLogStream, KvChanges,
    NodeApi, QuotaUse, RaftMember, RaftView, RecoveryAgreement, SubmitError,
};
use quorate_detect::detect;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::access::TokenDigest;
use quorate_model::address::FloatingAddress;
use quorate_model::ids::{ClusterId, Endpoint, NodeId, RaftId, Revision, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{FenceTest, Observed, Verdicts};
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseAnswer, DatabaseRequest};
use quorate_model::session::SessionId;
use quorate_model::spec::SpecDefaults;
use quorate_state::catalogue::Listing;
use quorate_state::command::{Command, NodeAdmission, Proposal};
use quorate_state::plan_report::{JointLoss, Preview};
use quorate_state::{Answer, Reply, ReportedData, State, catalogue};
use quorate_transport::join_token::JoinToken;
use quorate_trends::{TrendQuery, Trends};
use quorate_view::incidents::TroubleRecord;
use quorate_view::{ClusterView, LogProgressView, Outlook, OutlookQuery, request_span};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::context::NodeContext;
use crate::effects::{fencing, instance_logs};
use crate::leader::{attestation, lease_server, proposals, sessions, transfer};
use crate::peers::protocol::{FromLeader, PeerRefusal, ToLeader, decode_message, encode_message};
use crate::recovery::{enter_epoch, fence_without_quorum};
use crate::reporting::{
    audit_trail, decisions, notifier, outlook, receivers, recorder, trends, view_publisher,
};
use crate::{peer_server, quotas};
use quorate_identity::data_dir::random_hex;

/// Limits concurrent previews. Each occupies a thread, and for a long time in a large cluster.
static PREVIEW_TURNS: Semaphore = Semaphore::const_new(2);

pub(super) struct NodeHandle(pub(super) Arc<NodeContext>);

impl NodeHandle {
    /// The first node answers calls while it is still creating its cluster, which takes several log entries. A caller
    /// waits for the last of them, which admits that node. It would otherwise meet no node and the defaults of 0.1.
    async fn await_founding(&self, within: Duration) -> Result<(), SubmitError> {
        let has_nodes = || !self.0.applied_state().nodes.is_empty();
        if self.0.this.raft_id != RaftId(1) || has_nodes() {
            return Ok(());
        }
        // State is also empty before a restarted node has applied its log. Without a quorum, that call must fail soon.
        proposals::read_linearizable(&self.0, within).await?;
        let mut status = self.0.replica.status.clone();
        let founded = async {
            while !has_nodes() {
                status.changed().await.map_err(|_| SubmitError::Stopping)?;
            }
            Ok(())
        };
        let late = |_| SubmitError::NoQuorum { why: "the cluster is still being created".to_owned() };
        tokio::time::timeout(within, founded).await.map_err(late)?
    }

    async fn ask_planner<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&State, &Observed, &Verdicts) -> T + Send + 'static,
    ) -> Result<T, SubmitError> {
        let permit = PREVIEW_TURNS.acquire().await;
        self.0.refresh_reports().await;
        let state = self.0.applied_state();
        let observed = self.0.observe_cluster(&state, boot_now());
        let answer = move || {
            let _held = permit;
            ask(&state, &observed, &detect(&observed, &state))
        };
        tokio::task::spawn_blocking(answer).await.map_err(|_| SubmitError::Stopping)
    }
}

impl NodeApi for NodeHandle {
    fn node_id(&self) -> &NodeId {
        self.0.node_id()
    }

    fn gossip_member(&self) -> Option<quorate_api::ports::LocalMember> {
        self.0.peers.gossip.get().cloned()
    }

    fn submit(&self, proposal: Proposal, within: Duration) -> BoxFuture<'_, Result<Answer, SubmitError>> {
        async move {
            self.await_founding(within).await?;
            if let Command::AttestDead { node, .. } = &proposal.command {
                return attestation::submit_attestation(&self.0, node, &proposal, within).await;
            }
            let proposed_at = proposal.proposed_at;
            let outcome = quotas::submit_within_quotas(&self.0, vec![proposal], within).await.pop();
            let answer = outcome.unwrap_or(Err(SubmitError::Stopping))?;
            if let (Some(exporter), Ok(Reply::Began(operation))) = (&self.0.span_exporter, &answer.result) {
                exporter.end_span(request_span(&self.0.applied_state(), *operation, proposed_at), None);
            }
            Ok(answer)
        }
        .boxed()
    }

    fn test_receivers(&self) -> BoxFuture<'_, Vec<(String, Result<(), String>)>> {
        receivers::test_with_secret(&self.0, notifier::test_receivers(&self.0)).boxed()
    }

    fn submit_all(
        &self,
        proposals: Vec<Proposal>,
        within: Duration,
    ) -> BoxFuture<'_, Vec<Result<Answer, SubmitError>>> {
        quotas::submit_within_quotas(&self.0, proposals, within).boxed()
    }

    fn measure_quotas(&self) -> Vec<QuotaUse> {
        quotas::measure_quotas(&self.0)
    }

    fn record_denial(&self, holder: &str, what: &str, why: &str) {
        self.0.replica.audit.record_denial(holder, what, why);
    }

    fn find_database_access(
        &self,
        project: quorate_model::ids::GroupName,
    ) -> BoxFuture<'_, anyhow::Result<DatabaseAccess>> {
        async move { self.0.find_database_access(&project).await }.boxed()
    }

    fn find_exec_host(&self, node: &NodeId) -> anyhow::Result<Box<dyn quorate_api::exec::ExecHost>> {
        match self.0.applied_state().nodes.get(node).filter(|_| node != self.node_id()) {
            Some(other) => Ok(Box::new(self.0.peers.clients.own_peer_channel(&other.facts.api_address)?)),
            None => Ok(Box::new(crate::servers::build_exec_host(&self.0))),
        }
    }

    fn list_reported_data(&self, state: &State) -> ReportedData {
        state.list_reported_data(&self.0.observe_cluster(state, boot_now()))
    }

    fn list_untraced_nodes(&self, state: &State) -> Vec<(NodeId, String)> {
        let observed = self.0.observe_cluster(state, boot_now());
        let hosts = state.nodes.iter().filter(|(_, record)| !record.witness);
        hosts
            .filter_map(|(node, _)| {
                Some((node.clone(), observed.nodes.get(node)?.report.room.untraced.clone()?))
            })
            .collect()
    }

    fn list_old_fronts(&self, state: &State) -> Vec<ServiceName> {
        crate::assets::front::list_old_fronts(state, &self.0.observe_cluster(state, boot_now()))
    }

    fn read_linearizable(&self, within: Duration) -> BoxFuture<'_, Result<Arc<State>, SubmitError>> {
        async move {
            // A removed node's State no longer advances, and would never reach the leader's read index.
            if self.0.has_left(&self.0.applied_state()) {
                return Err(SubmitError::NoQuorum {
                    why: format!("{} has left this cluster", self.node_id()),
                });
            }
            self.await_founding(within).await?;
            proposals::read_linearizable(&self.0, within).await
        }
        .boxed()
    }

    fn applied_state(&self) -> Arc<State> {
        self.0.applied_state()
    }

    fn wait_for_change(&self, seen: Arc<State>) -> BoxFuture<'_, Result<(), SubmitError>> {
        let seen = seen.decision_hash();
        let mut changes = self.0.replica.table_changes.clone();
        async move { changes.wait_for(|now| *now != seen).await.map(drop).map_err(|_| SubmitError::Stopping) }
            .boxed()
    }

    fn renew_session(&self, id: SessionId) -> BoxFuture<'_, Result<bool, SubmitError>> {
        sessions::renew_session(&self.0, id).boxed()
    }

    fn watch_listing(&self, service: ServiceName) -> BoxFuture<'_, watch::Receiver<Arc<Listing>>> {
        self.0.watch_listing(service).boxed()
    }

    fn list_catalogue(&self) -> BoxFuture<'_, Result<Vec<(ServiceName, Listing)>, SubmitError>> {
        let context = self.0.clone();
        self.ask_planner(move |state, observed, _| {
            let all = context.open_catalogue(state, observed);
            let names = std::collections::BTreeSet::from_iter(catalogue::list_names(state));
            names.into_iter().map(|name| (name.clone(), all.list_service(name))).collect()
        })
        .boxed()
    }

    fn is_catalogue_stale(&self) -> bool {
        let state = self.0.applied_state();
        self.0.open_catalogue(&state, &self.0.observe_cluster(&state, boot_now())).is_stale()
    }

    fn assets(&self) -> &dyn quorate_api::ports::AssetApi {
        self
    }

    fn refresh_reports(&self) -> BoxFuture<'_, ()> {
        self.0.refresh_reports().boxed()
    }

    fn refresh_decisions(&self) -> BoxFuture<'_, ()> {
        decisions::refresh_for_read(self.0.clone()).boxed()
    }

    fn watch_views(&self) -> watch::Receiver<Arc<ClusterView>> {
        let unwatched = self.0.views.latest.receiver_count() == 0;
        let views = self.0.views.latest.subscribe();
        if unwatched {
            // While nobody watched, the view was not updated.
            let context = &self.0;
            let now = boot_now();
            let state = self.0.applied_state();
            let observed = context.observe_cluster(&state, now);
            view_publisher::publish_view(context, &state, &observed, &detect(&observed, &state));
            context.wakeups.control.notify_one();
        }
        views
    }

    fn staleness_ms(&self) -> u64 {
        let now = boot_now();
        let status = self.0.replica.status.borrow();
        // A leader is as current as its last quorum round.
        let heard = status.quorum_acked.or(status.leader_heard);
        heard.map_or(now.0, |at| now.duration_since(at).0)
    }

    fn raft_view(&self) -> RaftView {
        let status = self.0.replica.status.borrow();
        let state = self.0.applied_state();
        let now = boot_now();
        let member = |id: &u64, voter: bool| {
            let known = state.node_by_raft_id(RaftId(*id));
            RaftMember {
                raft_id: RaftId(*id),
                node: known.map(|(node, _)| node.clone()),
                voter,
                witness: known.is_some_and(|(_, record)| record.witness),
                weight: known.map_or(0, |(_, record)| record.weight),
                lag: status.lag.get(id).copied(),
                endpoints: status.members.endpoints.get(id).cloned().unwrap_or_default(),
            }
        };
        let voters = status.members.voters.iter().map(|id| member(id, true));
        RaftView {
            role: status.role,
            epoch: self.0.peers.epoch.current(),
            term: status.term,
            leader: status.leader.map(RaftId),
            last_log: status.last_log,
            last_log_term: self.0.replica.raft.member().map_or(0, |raft| raft.last_log_position().0),
            committed: status.committed,
            applied: status.applied,
            snapshot: status.snapshot,
            quorum_ack_age_ms: status.quorum_ack_age(now).map(|age| age.0),
            members: voters.chain(status.members.learners.iter().map(|id| member(id, false))).collect(),
        }
    }

    fn preview_commands(
        &self,
        commands: Vec<Command>,
        checks_losses: bool,
    ) -> BoxFuture<'_, Result<Preview, SubmitError>> {
        let options = quorate_plan::PreviewOptions { at: cluster_now(), checks_losses };
        let over_quota = quotas::check_specs(&self.0, &Vec::from_iter(&commands)).err();
        self.ask_planner(move |state, observed, verdicts| {
            let mut preview = quorate_plan::preview_commands(state, observed, verdicts, &commands, options);
            preview.rejected = preview.rejected.take().or(over_quota);
            preview
        })
        .boxed()
    }

    fn order_database<'a>(
        &'a self,
        server: &'a ServiceName,
        request: &'a DatabaseRequest,
    ) -> BoxFuture<'a, DatabaseAnswer> {
        NodeContext::order_database(&self.0, server, request).boxed()
    }

    fn rehearse_restore(
        &self,
        node: NodeId,
        slot: quorate_model::ids::SlotId,
        change: quorate_state::command::DataChange,
    ) -> BoxFuture<'_, anyhow::Result<Result<quorate_state::FoundBackup, String>>> {
        crate::data::restore_rehearsal::ask_node(&self.0, node, slot, change).boxed()
    }

    fn request_clone_page(
        &self,
        clone: quorate_model::ids::GroupName,
        page: quorate_model::project_clone::pages::PageRequest,
    ) -> BoxFuture<'_, anyhow::Result<Option<u16>>> {
        crate::clone_trials::pages::request_page(&self.0, clone, page).boxed()
    }

    fn look_for_mount(&self, mount: quorate_state::ReturningMount) -> BoxFuture<'_, Option<bool>> {
        crate::supplies::look_on_node(&self.0, mount.node, mount.engine, mount.source).boxed()
    }

    fn forecast_losses(&self, subjects: Vec<String>) -> BoxFuture<'_, Result<JointLoss, SubmitError>> {
        let forecast = self.ask_planner(move |state, observed, verdicts| {
            let nodes = quorate_plan::select_lost_nodes(state, observed, &subjects).map_err(|why| {
                SubmitError::Refused {
                    because: why.to_string(),
                    remedy: "name nodes, LABEL=VALUE or segment/NAME".to_owned(),
                }
            })?;
            Ok(JointLoss {
                loss: quorate_plan::Planner::default().forecast_losses(state, observed, verdicts, &nodes),
                nodes,
            })
        });
        async { forecast.await? }.boxed()
    }

    fn trouble_record(&self) -> BoxFuture<'_, Arc<TroubleRecord>> {
        recorder::read_current_record(&self.0).boxed()
    }

    fn history_folder(&self) -> std::path::PathBuf {
        self.0.options.data_dir.join(quorate_history::FOLDER)
    }

    fn build_outlook(&self, query: OutlookQuery) -> BoxFuture<'_, Result<Outlook, SubmitError>> {
        async move {
            let RaftView { last_log: last, committed, applied, snapshot, members, .. } = self.raft_view();
            let lag = members.into_iter().filter_map(|member| member.node.zip(member.lag)).collect();
            let log = LogProgressView { last, committed, applied, snapshot, lag };
            Ok(Outlook { log, ..outlook::build_outlook(self.0.clone(), query).await? })
        }
        .boxed()
    }

    fn read_trends(&self, query: TrendQuery) -> BoxFuture<'_, Result<Trends, SubmitError>> {
        trends::read_trends(self.0.clone(), query).boxed()
    }

    fn test_fencing(&self, node: NodeId) -> BoxFuture<'_, Result<Vec<FenceTest>, SubmitError>> {
        async move { fencing::test_fencing(&self.0, &node).await }.boxed()
    }

    fn fence_without_quorum(
        &self,
        order: FenceWithoutQuorum,
    ) -> BoxFuture<'_, Result<FenceWithoutQuorumResult, SubmitError>> {
        fence_without_quorum::fence_without_quorum(&self.0, order).boxed()
    }

    fn agree_to_recovery(&self, agreement: RecoveryAgreement) -> BoxFuture<'_, Result<(), SubmitError>> {
        enter_epoch::agree_to_recovery(&self.0, agreement).boxed()
    }

    fn stream_logs(
        &self,
        selection: InstanceLogSelection,
    ) -> BoxFuture<'_, Result<InstanceLogStream, SubmitError>> {
        instance_logs::stream_logs(&self.0, selection).boxed()
    }

    fn watch_kv(&self, after: Revision) -> Result<KvChanges, SubmitError> {
        self.0.replica.kv_log.changes_after(after)
    }

    fn register_node(
        &self,
        token: String,
        admission: Bytes,
    ) -> BoxFuture<'_, Result<(RaftId, ClusterId), SubmitError>> {
        async move {
            let refused =
                |because: String, remedy: &str| SubmitError::Refused { because, remedy: remedy.to_owned() };
            let token = JoinToken::parse(&token)
                .map_err(|error| refused(error.to_string(), "take the token from `quorate join-token`"))?;
            if token.secret != self.0.peers.secret.text() {
                return Err(refused("the join token is of another cluster".to_owned(), "use this cluster's"));
            }
            let admission: NodeAdmission = decode_message(&admission)
                .map_err(|error| refused(error.to_string(), "use the same release on all nodes"))?;
            let registered = peer_server::register_node(&self.0, &token.cluster, admission).await;
            let registered = registered.map_err(|refusal| match refusal {
                PeerRefusal::NoQuorum(why) => SubmitError::NoQuorum { why },
                PeerRefusal::NotLeader(_) => SubmitError::NoQuorum { why: "no leader is known".to_owned() },
                PeerRefusal::OutcomeUnknown(why) => SubmitError::OutcomeUnknown { why, request: None },
                PeerRefusal::TooLarge(limit) => SubmitError::TooLarge { limit: limit as usize },
                PeerRefusal::Stopping => SubmitError::Stopping,
                PeerRefusal::Refused { because, remedy } => SubmitError::Refused { because, remedy },
                PeerRefusal::Rejected(rejection) => {
                    refused(rejection.to_string(), "see `quorate nodes` for what is known of that node")
                }
            })?;
            Ok((registered.raft_id, self.0.this.identity.cluster.clone()))
        }
        .boxed()
    }

    fn exchange_heartbeats(
        &self,
        reports: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Bytes>, SubmitError>> {
        let (up, from) = mpsc::channel::<ToLeader>(16);
        let (to, down) = mpsc::channel::<FromLeader>(16);
        let control = self.0.replica.raft.runtime();
        control.spawn(lease_server::serve_heartbeat_stream(self.0.clone(), FeatureLevel::NEWEST, from, to));
        control.spawn(async move {
            let mut reports = reports;
            while let Some(bytes) = reports.next().await {
                let Ok(message) = decode_message::<ToLeader>(&bytes) else { return };
                if up.send(message).await.is_err() {
                    return;
                }
            }
        });
        let answers = ReceiverStream::new(down).map(|down| Bytes::from(encode_message(&down)));
        futures::future::ready(Ok(answers.boxed())).boxed()
    }

    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), SubmitError>> {
        async move { transfer::transfer_leadership(&self.0, &to).await }.boxed()
    }

    fn join_token(&self, credential: Option<&str>) -> String {
        let state = self.0.applied_state();
        let heard = |node: &NodeId| lock(&self.0.node_reports).last_heard(node).is_some();
        let own = self.0.this.static_facts.endpoints.iter().map(Endpoint::address);
        let others = state
            .log_keepers()
            .filter(|(node, record)| *node != self.0.node_id() && !record.is_lost() && heard(node));
        let others = others.flat_map(|(_, record)| record.facts.endpoints.iter().map(Endpoint::address));
        let addresses = own.chain(others).take(8).collect();
        let secret = credential.map_or_else(|| self.0.peers.secret.text(), str::to_owned);
        JoinToken { cluster: self.0.this.identity.cluster.clone(), secret, addresses }.to_text()
    }

    fn derive_token(&self, request: &str) -> anyhow::Result<(String, TokenDigest)> {
        let token = quorate_transport::derive_token(&self.0.peers.secret, request)?;
        let digest = quorate_transport::token_digest(&token);
        Ok((token, digest))
    }

    fn audit_records(&self, limit: usize) -> BoxFuture<'_, anyhow::Result<Vec<String>>> {
        let root = self.0.options.data_dir.clone();
        async move { tokio::task::spawn_blocking(move || audit_trail::read_newest(&root, limit)).await? }
            .boxed()
    }

    fn spec_defaults(&self) -> SpecDefaults {
        let networks = crate::network::address_watch::list_known_networks(&self.0);
        SpecDefaults {
            networks,
            ..self.0.options.config.spec_defaults(&self.0.applied_state().cluster.settings)
        }
    }

    fn explain_foreign_holder(&self, addresses: Vec<FloatingAddress>) -> BoxFuture<'_, Option<String>> {
        async move { quorate_executors::explain_foreign_holder(&addresses).await }.boxed()
    }

    fn draw_secret(&self) -> anyhow::Result<([u8; 32], Vec<u8>)> {
        let new = random_hex(32);
        Ok((
            quorate_transport::secret_digest(&new),
            quorate_transport::seal_secret(&self.0.peers.secret, &new)?,
        ))
    }
}
