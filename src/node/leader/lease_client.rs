//! This node's side of heartbeats: one stream to the leader, even if that is this node itself. Each answer renews the
//! lease from the moment its heartbeat was sent, here and at the guard.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_core::level::FeatureLevel;
use quorate_core::units::BootMs;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::node::context::{NodeContext, lock};
use crate::node::leader::lease_server;
use crate::node::peer_level;
use crate::node::peers::client::{classify_failure, encode_packet, member_calls};
use crate::node::peers::protocol::{FromLeader, ToLeader, decode_message};
use crate::ticks::next_tick;
use crate::transport::TrafficClass;

/// How long the leader may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// After a change on this node, the early heartbeat waits so long for further changes.
const GATHER_DELAY: Duration = Duration::from_millis(10);
/// A leader that cannot be reached is tried again after this.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A leader that knows this node no more is asked again after this: a new one may not have caught up yet.
const REMOVED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sends heartbeats until the node ends.
pub(in crate::node) async fn send_heartbeats(context: Arc<NodeContext>) {
    let beats = LeaseClient { context: context.clone() };
    let mut standing = context.raft.subscribe_standing();
    loop {
        let leader = standing.borrow_and_update().leader;
        match leader {
            Some(id) => beats.send_to_leader(id).await,
            None => drop(timeout(RETRY_DELAY, standing.changed()).await),
        }
        context.onlookers.is_held_back.send_replace(false);
        if standing.has_changed().is_err() || *context.stopping.borrow() {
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

/// Has Raft elect another leader at once if the process of this one is gone. A process that ends closes its connections
/// and its port in any order, so it is looked for more than once.
async fn check_leader_process(context: Arc<NodeContext>, leader: u64) {
    for wait_ms in [0, 3, 20] {
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        if let Ok(raft) = context.raft.member()
            && context.dialer.is_refusing(leader).await
        {
            return raft.give_up_leader(leader).await;
        }
    }
}

struct LeaseClient {
    context: Arc<NodeContext>,
}

impl LeaseClient {
    /// Sends heartbeats to one leader until another leads or this one no longer answers.
    async fn send_to_leader(&self, leader: u64) {
        let is_own = leader == self.context.raft_id.0;
        // A founder leads before it is admitted. Asked now, it would tell itself that it was removed.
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
        if up.send(ToLeader::Hello(Box::new(self.context.build_hello()))).await.is_err() {
            return;
        }
        let mut standing = self.context.raft.subscribe_standing();
        let (mut heard, mut row_sent_at) = (Instant::now(), BootMs(0));
        let (mut sent, mut next) = (None::<Instant>, Instant::now());
        // What the leader knows of the data that are kept here.
        let mut sent_deleted_data = None;
        let mut told_watched = (!can_omit_usage).then_some(true);
        loop {
            // Terms change while a stream is open, and a new node does not know its cluster's yet.
            let terms = self.context.applied_state().cluster.settings.terms;
            let (interval, leader_timeout) =
                (duration_or_default(terms.heartbeat.0), duration_or_default(terms.lease.0));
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
                        lock(&self.context.node_reports).mark_removed(self.context.now());
                        tokio::time::sleep(REMOVED_RETRY_DELAY).await;
                        return;
                    }
                    Some(message) => {
                        heard = Instant::now();
                        self.receive_message(message);
                    }
                    None => return self.doubt_leader(leader).await,
                },
                changed = standing.changed() => {
                    if changed.is_err() || standing.borrow_and_update().leader.is_some_and(|id| id != leader) {
                        return;
                    }
                }
                () = sleep_until(next) => {
                    if heard.elapsed() > leader_timeout {
                        self.context.dialer.reset_connection(leader, TrafficClass::Heartbeat);
                        return;
                    }
                    if *self.context.stopping.borrow() {
                        return;
                    }
                    // A leader that reads nothing is given up after its silence, not waited for.
                    let row = lock(&self.context.reach).own_row(self.context.node_id(), row_sent_at);
                    row_sent_at = row.as_ref().map_or(row_sent_at, |row| row.made_at);
                    // A leader sends itself no hashes of its State, and the first release could not read them.
                    let hashes = (level > FeatureLevel::FIRST).then(|| {
                        ToLeader::StateHashes(self.context.state_hashes.hashes_to_report())
                    });
                    let deleted_data = self.context.local_work.deleted.latest();
                    let news = (level > FeatureLevel::FIRST && sent_deleted_data.as_ref() != Some(&deleted_data))
                        .then(|| ToLeader::of_stored_data(deleted_data.clone(), level));
                    sent_deleted_data = Some(deleted_data);
                    let beat = ToLeader::Heartbeat(Box::new(self.context.next_heartbeat()));
                    let is_watched = !can_omit_usage || (!is_own && self.context.is_watched());
                    let watched = (Some(is_watched) != told_watched).then_some(ToLeader::Watched(is_watched));
                    told_watched = Some(is_watched);
                    if !is_watched && !is_own {
                        self.context.onlookers.is_held_back.send_replace(true);
                    }
                    let has_jobs = !self.context.applied_state().jobs.is_empty();
                    let clock = has_jobs.then(|| ToLeader::WallClock(crate::host::wall_now()));
                    let first = clock.into_iter().chain(watched).chain(row.map(ToLeader::ReachRow));
                    for message in first.chain(hashes).chain(news).chain([beat]) {
                        if timeout(leader_timeout, up.send(message)).await.map_or(true, |sent| sent.is_err()) {
                            return;
                        }
                    }
                    (sent, next) = (Some(Instant::now()), next_tick(interval));
                }
                () = self.context.early_heartbeat.notified() => next = next.min(Instant::now() + GATHER_DELAY),
            }
        }
    }

    /// A stream has ended, or none could be opened: looks for the leader's process while it waits for the next attempt.
    async fn doubt_leader(&self, leader: u64) {
        tokio::spawn(check_leader_process(self.context.clone(), leader));
        tokio::time::sleep(RETRY_DELAY).await;
    }

    /// Opens a stream to another node.
    async fn open_stream(&self, leader: u64) -> Option<LeaderStream> {
        let mut client = member_calls(&self.context.dialer, leader);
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
                self.context.dialer.reset_connection(leader, TrafficClass::Heartbeat);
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
        let now = self.context.now();
        match message {
            FromLeader::Report(news) => {
                let me = self.context.node_id().clone();
                let leads = self.context.is_leader();
                let mut news = news;
                let rows = std::mem::take(&mut news.rows);
                let terms = self.context.applied_state().cluster.settings.terms;
                if !leads {
                    lock(&self.context.reach).accept_rows(&me, rows, now, terms);
                }
                let mut sightings = lock(&self.context.node_reports);
                // A leader needs no report from itself, only the sign that it speaks.
                let news = if leads {
                    crate::node::peers::protocol::LeaderReport {
                        reports: Vec::new(),
                        ages: Vec::new(),
                        waiting: None,
                        ..*news
                    }
                } else {
                    *news
                };
                sightings.receive_leader_report(&me, news, now);
                if !leads && (self.context.views.receiver_count() > 0 || !self.context.listings.is_empty()) {
                    self.context.control_wakeup.notify_one();
                }
            }
            FromLeader::CaughtUp => drop(self.context.onlookers.is_held_back.send_replace(false)),
            FromLeader::LeaseAnswer(answer) => self.context.accept_lease(&answer),
            FromLeader::DeletedData(deleted_data) => {
                if !self.context.is_leader() {
                    let me = self.context.node_id();
                    lock(&self.context.node_reports).replace_deleted_data(me, deleted_data);
                }
            }
            FromLeader::StoredData(stored) => {
                let stored = stored.into_iter().map(|(node, data)| (node, data.into()));
                self.receive_message(FromLeader::DeletedData(stored.collect()));
            }
            FromLeader::Refused(_) | FromLeader::Removed | FromLeader::Part(_) => {}
        }
    }
}

fn duration_or_default(ms: u64) -> Duration {
    // Before the first State there are no settings yet.
    Duration::from_millis(if ms == 0 { 250 } else { ms })
}
