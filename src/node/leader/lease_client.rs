//! This node's side of heartbeats: one stream to the leader, even if this node is the leader. Each answer renews the
//! lease, here and at the guard. The lease counts from when the heartbeat was sent, so a delayed answer cannot extend
//! it.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::NodeData;
use quorate_model::units::BootMs;
use quorate_raft::RaftStanding;
use quorate_transport::TrafficClass;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::context::NodeContext;
use crate::heartbeat_loop::{HeartbeatStream, exchange_heartbeats};
use crate::leader::lease_server;
use crate::peer_level;
use crate::peers::client::{classify_failure, encode_packet, member_calls};
use crate::peers::protocol::{FromLeader, ToLeader, decode_message};

/// How long the leader may take to accept the stream, at least. Longer election timeouts allow more.
const MIN_OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before an unreachable leader is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The delay before retrying a leader that does not know this node. A new leader may not have caught up yet.
const REMOVED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sends heartbeats until the node ends.
pub(crate) async fn send_heartbeats(context: Arc<NodeContext>) {
    let mut raft_standing = context.replica.raft.subscribe_standing();
    loop {
        let leader = raft_standing.borrow_and_update().leader;
        match leader.or_else(|| context.find_leader_without_raft()) {
            Some(id) => send_to_leader(&context, id).await,
            None => drop(timeout(RETRY_DELAY, raft_standing.changed()).await),
        }
        context.views.onlookers.is_held_back.send_replace(false);
        if raft_standing.has_changed().is_err() || *context.wakeups.stopping.borrow() {
            return;
        }
    }
}

/// An open stream, and what the leader at its other end understands.
struct LeaderStream {
    up: mpsc::Sender<ToLeader>,
    down: mpsc::Receiver<FromLeader>,
    level: FeatureLevel,
    can_omit_usage: bool,
}

/// Triggers an election immediately if the leader's process is gone. An exiting process closes its connections and its
/// port in any order, so the port is checked more than once.
async fn check_leader_process(context: Arc<NodeContext>, leader: u64) {
    for wait_ms in [0, 3, 20] {
        sleep(Duration::from_millis(wait_ms)).await;
        if let Ok(raft) = context.replica.raft.member()
            && context.peers.dialer.is_refusing(leader).await
        {
            return raft.give_up_leader(leader).await;
        }
    }
}

/// Sends heartbeats to one leader until the leader changes or stops answering.
async fn send_to_leader(context: &Arc<NodeContext>, leader: u64) {
    let is_own = leader == context.this.raft_id.0;
    // A founder leads before it is admitted. Until then it would answer its own heartbeat with "removed".
    if is_own && context.applied_state().nodes.is_empty() {
        return sleep(RETRY_DELAY).await;
    }
    let mut raft_standing = context.replica.raft.subscribe_standing();
    let opened = if is_own {
        let (up, from) = mpsc::channel(16);
        let (to, down) = mpsc::channel(16);
        tokio::spawn(lease_server::serve_heartbeat_stream(context.clone(), FeatureLevel::NEWEST, from, to));
        Some(LeaderStream { up, down, level: FeatureLevel::FIRST, can_omit_usage: true })
    } else {
        tokio::select! {
            opened = open_stream(context, leader) => opened,
            // The lease is running out, so a dead leader must not keep this node from its successor.
            _ = raft_standing.wait_for(|now| now.leader.is_some_and(|id| id != leader)) => return,
        }
    };
    let Some(stream) = opened else {
        tokio::spawn(check_leader_process(context.clone(), leader));
        return sleep(RETRY_DELAY).await;
    };
    if stream.up.send(ToLeader::Hello(Box::new(context.this.build_hello()))).await.is_err() {
        return;
    }
    let mut client = LeaseClient {
        context: context.clone(),
        leader,
        raft_standing,
        heard_at: Instant::now(),
        row_sent_at: BootMs(0),
        sent_deleted_data: None,
        sent_watched: (!stream.can_omit_usage).then_some(true),
        stream,
    };
    if let Err(Some(pause)) = exchange_heartbeats(&mut client, &context.wakeups.early_heartbeat).await {
        sleep(pause).await;
    }
}

async fn open_stream(context: &NodeContext, leader: u64) -> Option<LeaderStream> {
    let mut client = member_calls(&context.peers.dialer, leader);
    let (up, from) = mpsc::channel::<ToLeader>(16);
    let mut packets = tonic::Request::new(ReceiverStream::new(from).map(|up| encode_packet(&up)));
    peer_level::write_level(packets.metadata_mut());
    let election_max = Duration::from_millis(context.applied_state().cluster.settings.raft.election_max.0);
    let open_timeout = MIN_OPEN_TIMEOUT.max(election_max * 2);
    let (headers, mut stream, _) = match timeout(open_timeout, client.heartbeat(packets)).await {
        Ok(Ok(answer)) => answer.into_parts(),
        Ok(Err(status)) => {
            tracing::debug!(leader, error = %classify_failure(&leader.to_string(), &status), "no heartbeat stream");
            return None;
        }
        Err(_) => {
            // Another segment may answer.
            context.peers.dialer.reset_connection(leader, TrafficClass::Heartbeat);
            return None;
        }
    };
    let (to, down) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Some(Ok(packet)) = stream.next().await {
            let Ok(message) = decode_message::<FromLeader>(&packet.body) else { return };
            if to.send(message).await.is_err() {
                return;
            }
        }
    });
    Some(LeaderStream {
        up,
        down,
        level: peer_level::read_level(&headers),
        can_omit_usage: peer_level::can_omit_usage(&headers),
    })
}

struct LeaseClient {
    context: Arc<NodeContext>,
    leader: u64,
    stream: LeaderStream,
    raft_standing: watch::Receiver<RaftStanding>,
    heard_at: Instant,
    row_sent_at: BootMs,
    sent_deleted_data: Option<Arc<NodeData>>,
    sent_watched: Option<bool>,
}

impl HeartbeatStream for LeaseClient {
    /// The pause before the next stream is opened.
    type End = Option<Duration>;

    fn interval(&self) -> Duration {
        duration_or_default(self.context.applied_state().cluster.settings.terms.heartbeat.0)
    }

    async fn listen(&mut self) -> Result<bool, Self::End> {
        let leader = self.leader;
        tokio::select! {
            biased;
            message = self.stream.down.recv() => match message {
                Some(FromLeader::Refused(why)) => {
                    tracing::debug!(leader, why, "the leader refused the stream");
                    return Err(Some(RETRY_DELAY));
                }
                Some(FromLeader::Removed) => {
                    lock(&self.context.node_reports).mark_removed(boot_now());
                    return Err(Some(REMOVED_RETRY_DELAY));
                }
                Some(message) => {
                    self.heard_at = Instant::now();
                    self.receive_message(message);
                }
                None => {
                    tokio::spawn(check_leader_process(self.context.clone(), leader));
                    return Err(Some(RETRY_DELAY));
                }
            },
            changed = self.raft_standing.changed() => {
                if changed.is_err() || self.raft_standing.borrow_and_update().leader.is_some_and(|id| id != leader) {
                    return Err(None);
                }
            }
        }
        Ok(false)
    }

    async fn beat(&mut self) -> Result<(Instant, Instant), Self::End> {
        let context = &self.context;
        let LeaderStream { level, can_omit_usage, .. } = self.stream;
        let is_own = self.leader == context.this.raft_id.0;
        let leader_timeout = duration_or_default(context.applied_state().cluster.settings.terms.lease.0);
        if self.heard_at.elapsed() > leader_timeout {
            context.peers.dialer.reset_connection(self.leader, TrafficClass::Heartbeat);
            return Err(None);
        }
        if *context.wakeups.stopping.borrow() {
            return Err(None);
        }
        let row = lock(&context.peers.reach).own_row(context.node_id(), self.row_sent_at);
        self.row_sent_at = row.as_ref().map_or(self.row_sent_at, |row| row.made_at);
        // A leader sends itself no hashes of its State, and the first release could not read them.
        let hashes = (level > FeatureLevel::FIRST)
            .then(|| ToLeader::StateHashes(context.replica.state_hashes.hashes_to_report()));
        let deleted_data = context.local_work.deleted.latest();
        let stored_data = (level > FeatureLevel::FIRST
            && self.sent_deleted_data.as_ref() != Some(&deleted_data))
        .then(|| ToLeader::of_stored_data(deleted_data.clone(), level));
        self.sent_deleted_data = Some(deleted_data);
        let beat = ToLeader::of_report(context.next_heartbeat(), level);
        let is_watched = !can_omit_usage || (!is_own && context.is_watched());
        let watched = (Some(is_watched) != self.sent_watched).then_some(ToLeader::Watched(is_watched));
        self.sent_watched = Some(is_watched);
        if !is_watched && !is_own {
            context.views.onlookers.is_held_back.send_replace(true);
        }
        let tells_time = !context.applied_state().jobs.is_empty() || level >= FeatureLevel::V0_9;
        let clock = tells_time.then(|| ToLeader::WallClock(quorate_host::system::wall_now()));
        let messages = [clock, watched, row.map(ToLeader::ReachRow), hashes, stored_data, Some(beat)];
        for message in messages {
            let Some(message) = message else { continue };
            // A leader that reads nothing must not block the loop.
            if !matches!(timeout(leader_timeout, self.stream.up.send(message)).await, Ok(Ok(()))) {
                return Err(None);
            }
        }
        Ok((Instant::now(), next_tick(self.interval())))
    }
}

impl LeaseClient {
    fn receive_message(&self, message: FromLeader) {
        let context = &self.context;
        let now = boot_now();
        match message {
            FromLeader::Report(mut report) | FromLeader::TaggedReport(mut report) => {
                let me = context.node_id().clone();
                let is_leader = context.replica.is_leader();
                let rows = std::mem::take(&mut report.rows);
                let terms = context.applied_state().cluster.settings.terms;
                if !is_leader {
                    lock(&context.peers.reach).accept_rows(&me, rows, now, terms);
                }
                let mut node_reports = lock(&context.node_reports);
                // The leader already has all reports. It only records that it heard a leader.
                if is_leader {
                    (report.reports, report.ages, report.waiting) = (Vec::new(), Vec::new(), None);
                }
                node_reports.receive_leader_report(&me, *report, now);
                if !is_leader
                    && (context.views.latest.receiver_count() > 0 || !context.views.listings.is_empty())
                {
                    // The pass asks for the names too.
                    context.wakeups.leader_report.notify_one();
                } else {
                    context.names.request_update();
                }
            }
            FromLeader::CaughtUp => drop(context.views.onlookers.is_held_back.send_replace(false)),
            FromLeader::LeaseAnswer(answer) => context.accept_lease(&answer),
            FromLeader::DeletedData(deleted_data)
            | FromLeader::StoredData(deleted_data)
            | FromLeader::StoredCopies(deleted_data)
            | FromLeader::StoredSurveys(deleted_data)
            | FromLeader::StoredNumbers(deleted_data) => {
                if !context.replica.is_leader() {
                    let me = context.node_id();
                    lock(&context.node_reports).replace_deleted_data(me, deleted_data);
                }
            }
            FromLeader::Hosts(report) => {
                if !context.replica.is_leader() {
                    context.accept_hosts_report(report);
                }
            }
            FromLeader::Refused(_) | FromLeader::Removed | FromLeader::Part(_) | FromLeader::Names(_) => {}
        }
    }
}

fn duration_or_default(ms: u64) -> Duration {
    // Before the first State there are no settings yet.
    Duration::from_millis(if ms == 0 { 250 } else { ms })
}
