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
use quorate_model::units::BootMs;
use quorate_transport::TrafficClass;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::context::NodeContext;
use crate::leader::lease_server;
use crate::peer_level;
use crate::peers::client::{classify_failure, encode_packet, member_calls};
use crate::peers::protocol::{FromLeader, ToLeader, decode_message};

/// How long the leader may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// After a change on this node, the early heartbeat waits this long for further changes.
const GATHER_DELAY: Duration = Duration::from_millis(10);
/// The delay before an unreachable leader is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The delay before retrying a leader that does not know this node. A new leader may not have caught up yet.
const REMOVED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sends heartbeats until the node ends.
pub(crate) async fn send_heartbeats(context: Arc<NodeContext>) {
    let client = LeaseClient { context: context.clone() };
    let mut raft_standing = context.replica.raft.subscribe_standing();
    loop {
        let leader = raft_standing.borrow_and_update().leader;
        match leader.or_else(|| context.find_leader_without_raft()) {
            Some(id) => client.send_to_leader(id).await,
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
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        if let Ok(raft) = context.replica.raft.member()
            && context.peers.dialer.is_refusing(leader).await
        {
            return raft.give_up_leader(leader).await;
        }
    }
}

struct LeaseClient {
    context: Arc<NodeContext>,
}

impl LeaseClient {
    /// Sends heartbeats to one leader until the leader changes or stops answering.
    async fn send_to_leader(&self, leader: u64) {
        let is_own = leader == self.context.this.raft_id.0;
        // A founder leads before it is admitted. Until then it would answer its own heartbeat with "removed".
        if is_own && self.context.applied_state().nodes.is_empty() {
            return tokio::time::sleep(RETRY_DELAY).await;
        }
        let opened = if is_own {
            let (up, from) = mpsc::channel(16);
            let (to, down) = mpsc::channel(16);
            tokio::spawn(lease_server::serve_heartbeat_stream(
                self.context.clone(),
                FeatureLevel::NEWEST,
                from,
                to,
            ));
            Some(LeaderStream { up, down, level: FeatureLevel::FIRST, can_omit_usage: true })
        } else {
            self.open_stream(leader).await
        };
        let Some(LeaderStream { up, mut down, level, can_omit_usage }) = opened else {
            return self.doubt_leader(leader).await;
        };
        if up.send(ToLeader::Hello(Box::new(self.context.this.build_hello()))).await.is_err() {
            return;
        }
        let mut raft_standing = self.context.replica.raft.subscribe_standing();
        let mut heard_at = Instant::now();
        let mut row_sent_at = BootMs(0);
        let mut sent = None::<Instant>;
        let mut next = Instant::now();
        // The deleted data last sent to the leader.
        let mut sent_deleted_data = None;
        let mut sent_watched = (!can_omit_usage).then_some(true);
        loop {
            // Terms change while a stream is open, and a new node does not know its cluster's yet.
            let terms = self.context.applied_state().cluster.settings.terms;
            let interval = duration_or_default(terms.heartbeat.0);
            let leader_timeout = duration_or_default(terms.lease.0);
            next = sent.map_or(next, |sent| next.min(sent + interval));
            tokio::select! {
                biased;
                message = down.recv() => match message {
                    Some(FromLeader::Refused(why)) => {
                        tracing::debug!(leader, why, "the leader refused the stream");
                        tokio::time::sleep(RETRY_DELAY).await;
                        return;
                    }
                    Some(FromLeader::Removed) => {
                        lock(&self.context.node_reports).mark_removed(boot_now());
                        tokio::time::sleep(REMOVED_RETRY_DELAY).await;
                        return;
                    }
                    Some(message) => {
                        heard_at = Instant::now();
                        self.receive_message(message);
                    }
                    None => return self.doubt_leader(leader).await,
                },
                changed = raft_standing.changed() => {
                    if changed.is_err() || raft_standing.borrow_and_update().leader.is_some_and(|id| id != leader) {
                        return;
                    }
                }
                () = sleep_until(next) => {
                    if heard_at.elapsed() > leader_timeout {
                        self.context.peers.dialer.reset_connection(leader, TrafficClass::Heartbeat);
                        return;
                    }
                    if *self.context.wakeups.stopping.borrow() {
                        return;
                    }
                    // A leader that reads nothing must not block this loop: each send below has a timeout.
                    let row = lock(&self.context.peers.reach).own_row(self.context.node_id(), row_sent_at);
                    row_sent_at = row.as_ref().map_or(row_sent_at, |row| row.made_at);
                    // A leader sends itself no hashes of its State, and the first release could not read them.
                    let hashes = (level > FeatureLevel::FIRST).then(|| {
                        ToLeader::StateHashes(self.context.replica.state_hashes.hashes_to_report())
                    });
                    let deleted_data = self.context.local_work.deleted.latest();
                    let stored_data = (level > FeatureLevel::FIRST && sent_deleted_data.as_ref() != Some(&deleted_data))
                        .then(|| ToLeader::of_stored_data(deleted_data.clone(), level));
                    sent_deleted_data = Some(deleted_data);
                    let beat = ToLeader::Heartbeat(Box::new(self.context.next_heartbeat()));
                    let is_watched = !can_omit_usage || (!is_own && self.context.is_watched());
                    let watched = (Some(is_watched) != sent_watched).then_some(ToLeader::Watched(is_watched));
                    sent_watched = Some(is_watched);
                    if !is_watched && !is_own {
                        self.context.views.onlookers.is_held_back.send_replace(true);
                    }
                    let has_jobs = !self.context.applied_state().jobs.is_empty();
                    let tells_time = has_jobs || level >= FeatureLevel::SHUTDOWNS;
                    let clock = tells_time.then(|| ToLeader::WallClock(quorate_host::system::wall_now()));
                    let first = clock.into_iter().chain(watched).chain(row.map(ToLeader::ReachRow));
                    for message in first.chain(hashes).chain(stored_data).chain([beat]) {
                        if timeout(leader_timeout, up.send(message)).await.map_or(true, |sent| sent.is_err()) {
                            return;
                        }
                    }
                    (sent, next) = (Some(Instant::now()), next_tick(interval));
                }
                () = self.context.wakeups.early_heartbeat.notified() => next = next.min(Instant::now() + GATHER_DELAY),
            }
        }
    }

    /// Called when a stream ended or could not be opened. Checks for the leader's process during the retry delay.
    async fn doubt_leader(&self, leader: u64) {
        tokio::spawn(check_leader_process(self.context.clone(), leader));
        tokio::time::sleep(RETRY_DELAY).await;
    }

    /// Opens a stream to another node.
    async fn open_stream(&self, leader: u64) -> Option<LeaderStream> {
        let mut client = member_calls(&self.context.peers.dialer, leader);
        let (up, from) = mpsc::channel::<ToLeader>(16);
        let mut packets = tonic::Request::new(ReceiverStream::new(from).map(|up| encode_packet(&up)));
        peer_level::write_level(packets.metadata_mut());
        let (headers, mut stream, _) = match timeout(OPEN_TIMEOUT, client.heartbeat(packets)).await {
            Ok(Ok(answer)) => answer.into_parts(),
            Ok(Err(status)) => {
                tracing::debug!(leader, error = %classify_failure(&leader.to_string(), &status), "no heartbeat stream");
                return None;
            }
            Err(_) => {
                // Another segment may answer.
                self.context.peers.dialer.reset_connection(leader, TrafficClass::Heartbeat);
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

    fn receive_message(&self, message: FromLeader) {
        let now = boot_now();
        match message {
            FromLeader::Report(report) => {
                let me = self.context.node_id().clone();
                let is_leader = self.context.replica.is_leader();
                let mut report = report;
                let rows = std::mem::take(&mut report.rows);
                let terms = self.context.applied_state().cluster.settings.terms;
                if !is_leader {
                    lock(&self.context.peers.reach).accept_rows(&me, rows, now, terms);
                }
                let mut node_reports = lock(&self.context.node_reports);
                // The leader already has all reports. It only records that it heard a leader.
                let report = if is_leader {
                    crate::peers::protocol::LeaderReport {
                        reports: Vec::new(),
                        ages: Vec::new(),
                        waiting: None,
                        ..*report
                    }
                } else {
                    *report
                };
                node_reports.receive_leader_report(&me, report, now);
                if !is_leader
                    && (self.context.views.latest.receiver_count() > 0
                        || !self.context.views.listings.is_empty())
                {
                    self.context.wakeups.control.notify_one();
                }
            }
            FromLeader::CaughtUp => drop(self.context.views.onlookers.is_held_back.send_replace(false)),
            FromLeader::LeaseAnswer(answer) => self.context.accept_lease(&answer),
            FromLeader::DeletedData(deleted_data) => {
                if !self.context.replica.is_leader() {
                    let me = self.context.node_id();
                    lock(&self.context.node_reports).replace_deleted_data(me, deleted_data);
                }
            }
            FromLeader::StoredData(stored) => {
                let stored = stored.into_iter().map(|(node, data)| (node, data.into()));
                self.receive_message(FromLeader::DeletedData(stored.collect()));
            }
            FromLeader::StoredCopies(stored) => {
                let stored = stored.into_iter().map(|(node, data)| (node, data.into()));
                self.receive_message(FromLeader::DeletedData(stored.collect()));
            }
            FromLeader::StoredSurveys(stored) => {
                let stored = stored.into_iter().map(|(node, data)| (node, data.into()));
                self.receive_message(FromLeader::DeletedData(stored.collect()));
            }
            FromLeader::Hosts(report) => {
                if !self.context.replica.is_leader() {
                    self.context.accept_hosts_report(report);
                }
            }
            FromLeader::Refused(_) | FromLeader::Removed | FromLeader::Part(_) => {}
        }
    }
}

fn duration_or_default(ms: u64) -> Duration {
    // Before the first State there are no settings yet.
    Duration::from_millis(if ms == 0 { 250 } else { ms })
}
