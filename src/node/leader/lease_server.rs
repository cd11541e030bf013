//! The leader's side of heartbeats. Reports are stored immediately. Leases are answered after a quorum round, one round
//! for all waiting heartbeats.
//!
//! # Safety
//!
//! The cluster may start an exclusive instance elsewhere once its node has been silent for longer than a lease. That is
//! safe only if the node cannot hold a lease that the current leader does not know of.
//!
//! - A deposed leader may still believe that it leads. So a heartbeat is answered only after a quorum round that began
//!   after the heartbeat arrived. Every answered heartbeat was thus sent before a newer leader was elected.
//! - A leader without a quorum completes no round. It answers nothing, and the leases expire.
//! - A renewal could race with the proposal that declares its node lost. The control loop closes the node's lease epoch
//!   before it proposes `MarkLost`, and answers are sent under the same lock.
//! - A copy of a node could renew the lease of the original. `check_hello` refuses another disk, another host, a
//!   clone and a second process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::ids::NodeId;
use quorate_model::lease::PendingHeartbeat;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::NodeReport;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_raft::NotLeading;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::agents::part_server;
use crate::context::NodeContext;
use crate::context::leadership::{Leadership, PendingLease};
use crate::context::replica::Replica;
use crate::leader::host_watch::{self, HostsFeed};
use crate::leader::report_feed::ReportFeed;
use crate::peers::protocol::{FromLeader, HeartbeatHello, ToLeader};
use crate::recovery::superseded::LeaseGate;

/// How long a node that opens a stream may take to identify itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the refusal of a clone is delayed. A refused node calls again at once, and a clone may run for days.
const CLONE_REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The most heartbeats received in one batch.
const MAX_BATCH: usize = 1_024;

/// Each node's last heartbeat, and when it arrived. While a node's heartbeats are regular and unchanged, an answer only
/// renews a lease with plenty of time left, and can wait for the next append.
#[derive(Default)]
struct LastHeartbeats(BTreeMap<NodeId, (PendingHeartbeat, BootMs)>);

impl LastHeartbeats {
    /// True if one of these heartbeats cannot wait. `lease` is the lease duration.
    fn has_urgent_heartbeat(&self, requests: &[PendingLease], now: BootMs, lease: Millis) -> bool {
        let is_routine = |PendingLease { heartbeat, .. }: &PendingLease| {
            self.0.get(&heartbeat.node).is_some_and(|(last, at)| {
                let same = last.boot == heartbeat.boot && last.lease_epoch == heartbeat.lease_epoch;
                same && last.armed == heartbeat.armed && now.duration_since(*at).0 < lease.0 / 2
            })
        };
        requests.iter().any(|request| request.heartbeat.wants_rejoin || !is_routine(request))
    }
}

/// Answers heartbeats until every stream is gone.
pub(crate) async fn serve_leases(context: Arc<NodeContext>, mut requests: mpsc::Receiver<PendingLease>) {
    let mut waiting = Vec::new();
    let mut rounds = 0_u64;
    let mut replies: BTreeMap<NodeId, mpsc::Sender<FromLeader>> = BTreeMap::new();
    let mut last_heartbeats = LastHeartbeats::default();
    let mut gate = LeaseGate::default();
    while !waiting.is_empty() || requests.recv_many(&mut waiting, MAX_BATCH).await > 0 {
        let urgent =
            last_heartbeats.has_urgent_heartbeat(&waiting, boot_now(), lease_duration(&context.replica));
        // Everything received by now is covered by the round that begins next.
        rounds += 1;
        record_heartbeats(&context.leadership, rounds, &mut waiting, &mut replies, &mut last_heartbeats);
        let outcome = if urgent {
            None
        } else {
            wait_for_free_round(&context.replica, &mut requests, &mut waiting, &last_heartbeats).await
        };
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => {
                rounds += 1;
                record_heartbeats(
                    &context.leadership,
                    rounds,
                    &mut waiting,
                    &mut replies,
                    &mut last_heartbeats,
                );
                context.replica.raft.read_index().await
            }
        };
        let is_open = outcome.is_ok() && gate.is_open(&context).await;
        match outcome {
            Ok(_) if !is_open => {}
            Ok(_) => answer_heartbeats(&context, rounds, &mut replies),
            Err(NotLeading::NotLeader { .. }) => {
                last_heartbeats = LastHeartbeats::default();
                for reply in std::mem::take(&mut replies).into_values() {
                    // If the stream is full or closed, the node is told with its next heartbeat.
                    drop(reply.try_send(FromLeader::Refused("this node does not lead any more".to_owned())));
                }
            }
            // Without a quorum there is no answer: the nodes' leases run out, as they must. If the quorum comes back in
            // time, all heartbeats are urgent.
            Err(NotLeading::NoQuorum | NotLeading::Shutdown) => last_heartbeats = LastHeartbeats::default(),
        }
    }
}

fn lease_duration(replica: &Replica) -> Millis {
    replica.applied_state().cluster.settings.terms.lease
}

/// Waits for a quorum round that needs no extra message. Returns `None` if an urgent heartbeat arrives first. Other
/// heartbeats that arrive meanwhile wait for the next round.
async fn wait_for_free_round(
    replica: &Replica,
    requests: &mut mpsc::Receiver<PendingLease>,
    waiting: &mut Vec<PendingLease>,
    last_heartbeats: &LastHeartbeats,
) -> Option<Result<u64, NotLeading>> {
    let round = replica.raft.member().ok()?.read_index_lazily();
    tokio::pin!(round);
    loop {
        tokio::select! {
            biased;
            outcome = &mut round => return Some(outcome),
            count = requests.recv_many(waiting, MAX_BATCH), if waiting.len() < MAX_BATCH => {
                if count == 0 || last_heartbeats.has_urgent_heartbeat(waiting, boot_now(), lease_duration(replica)) {
                    return None;
                }
            }
        }
    }
}

/// Records heartbeats. They are answered once a round that began after them has completed.
fn record_heartbeats(
    leadership: &Leadership,
    round: u64,
    waiting: &mut Vec<PendingLease>,
    replies: &mut BTreeMap<NodeId, mpsc::Sender<FromLeader>>,
    last_heartbeats: &mut LastHeartbeats,
) {
    let now = boot_now();
    let mut issuer = lock(&leadership.lease_issuer);
    for PendingLease { heartbeat, reply } in waiting.drain(..) {
        last_heartbeats.0.insert(heartbeat.node.clone(), (heartbeat.clone(), now));
        replies.insert(heartbeat.node.clone(), reply);
        issuer.add_heartbeat(heartbeat, round);
    }
}

fn answer_heartbeats(
    context: &NodeContext,
    completed_round: u64,
    replies: &mut BTreeMap<NodeId, mpsc::Sender<FromLeader>>,
) {
    let state = context.applied_state();
    let terms = state.cluster.settings.terms;
    let withheld = context.list_withheld_leases(&state);
    // The control loop takes this lock before it proposes `MarkLost`, so no answer can follow such a proposal.
    let mut issuer = lock(&context.leadership.lease_issuer);
    let answers = issuer.take_answers(completed_round, state.revision, terms, |node| {
        state.nodes.get(node).filter(|_| !withheld.contains(node)).map(|record| record.lease_standing())
    });
    for (node, answer) in answers {
        let sent = replies
            .remove(&node)
            .is_some_and(|reply| reply.try_send(FromLeader::LeaseAnswer(answer)).is_ok());
        if sent {
            lock(&context.node_reports).record_lease(&node, boot_now());
        }
    }
}

/// Serves one node's stream on the leader, until either end closes it. `level` is that node's feature level.
pub(crate) async fn serve_heartbeat_stream(
    context: Arc<NodeContext>,
    level: FeatureLevel,
    mut from: mpsc::Receiver<ToLeader>,
    to: mpsc::Sender<FromLeader>,
) {
    let Ok(Some(ToLeader::Hello(hello))) = timeout(HELLO_TIMEOUT, from.recv()).await else { return };
    if let Err(why) = check_hello(&context, &hello, level) {
        tracing::info!(node = %hello.node, why, "heartbeat stream refused");
        if context.applied_state().is_doubted_boot(&hello.node, &hello.boot) {
            tokio::time::sleep(CLONE_REFUSAL_DELAY).await;
        }
        let was_removed = context.replica.is_leader() && is_removed(&context, &hello, level);
        drop(to.send(if was_removed { FromLeader::Removed } else { FromLeader::Refused(why) }).await);
        return;
    }
    if context.applied_state().nodes.get(&hello.node).is_some_and(|record| !record.keeps_log()) {
        return part_server::serve_agent(&context, (&hello, level), from, to).await;
    }
    let mut feed = ReportFeed::new(hello.node.clone(), level);
    let mut hosts_feed = HostsFeed::new(level);
    let mut planned = context.leadership.planned.subscribe();
    loop {
        let up = tokio::select! {
            up = from.recv() => up,
            // Only while the channel is less than half full, so that a lease answer always finds room.
            Ok(()) = planned.changed(), if feed.wants_changes() && to.capacity() > to.max_capacity() / 2 => {
                send_all(&to, feed.take_changes(&context)).await;
                continue;
            }
        };
        let Some(up) = up else { return };
        let report = match up {
            ToLeader::Heartbeat(report) | ToLeader::TaggedHeartbeat(report) => report,
            ToLeader::Watched(is_watched) => {
                feed.set_watched(is_watched);
                if is_watched && context.replica.is_leader() {
                    send_all(&to, feed.answer_heartbeat(&context).into_iter().chain([FromLeader::CaughtUp]))
                        .await;
                }
                continue;
            }
            ToLeader::ReachRow(row) if row.from == hello.node => {
                let terms = context.applied_state().cluster.settings.terms;
                lock(&context.peers.reach).accept_rows(
                    &hello.node,
                    vec![(row, Millis(0))],
                    boot_now(),
                    terms,
                );
                continue;
            }
            ToLeader::WallClock(reading) => {
                take_clock_reading(&context, &hello.node, reading);
                continue;
            }
            ToLeader::StateHashes(hashes) => {
                lock(&context.node_reports).set_state_hashes(&hello.node, hashes);
                continue;
            }
            ToLeader::DeletedData(data)
            | ToLeader::StoredData(data)
            | ToLeader::StoredCopies(data)
            | ToLeader::StoredSurveys(data)
            | ToLeader::StoredNumbers(data) => {
                lock(&context.node_reports).set_deleted_data(&hello.node, data);
                // An instance may be waiting for its folder to be confirmed.
                context.wakeups.control.notify_one();
                continue;
            }
            ToLeader::ReachRow(_) | ToLeader::Hello(_) | ToLeader::DiskTrouble(_) | ToLeader::WantsNames => {
                return;
            }
        };
        if let Err(end) = take_heartbeat(&context, (&hello, level), *report, &to).await {
            return drop(to.send(end).await);
        }
        send_all(&to, hosts_feed.take_due(&context).into_iter().chain(feed.answer_heartbeat(&context))).await;
        if to.is_closed() {
            return;
        }
    }
}

/// Stores what a node's wall clock shows.
pub(crate) fn take_clock_reading(context: &NodeContext, node: &NodeId, reading: WallMs) {
    let mut clocks = lock(&context.leadership.wall_clocks);
    let now = boot_now();
    if clocks.time_of(node, now).is_none() {
        context.wakeups.control.notify_one();
    }
    clocks.record_reading(node, reading, now);
}

/// Stores a report and queues the lease request, whose answer goes to `reply`. An error is the stream's last message.
pub(crate) async fn take_heartbeat(
    context: &NodeContext,
    (hello, level): (&HeartbeatHello, FeatureLevel),
    report: NodeReport,
    reply: &mpsc::Sender<FromLeader>,
) -> Result<(), FromLeader> {
    let refused = |why: &str| FromLeader::Refused(why.to_owned());
    if !context.replica.is_leader() {
        return Err(refused("this node does not lead"));
    }
    if is_removed(context, hello, level) {
        return Err(FromLeader::Removed);
    }
    if report.node != hello.node {
        return Err(refused("a stream speaks for one node only"));
    }
    // The doubt may have begun after the stream was accepted.
    check_boot(context, hello).map_err(FromLeader::Refused)?;
    let state = context.applied_state();
    lock(&context.leadership.boot_watch).note_heartbeat(&state, &report, boot_now());
    if context.ignores_heartbeat(&report) {
        return Ok(());
    }
    let heartbeat = PendingHeartbeat {
        node: report.node.clone(),
        boot: report.boot.clone(),
        lease_epoch: report.lease_epoch,
        wants_rejoin: report.wants_rejoin,
        armed: report.guard.armed,
        heartbeat: report.heartbeat,
    };
    if lock(&context.node_reports).receive_report(report, boot_now()) {
        context.wakeups.control.notify_one();
    }
    let request = PendingLease { heartbeat, reply: reply.clone() };
    context.leadership.pending_leases.send(request).await.map_err(|_| refused("this node is stopping"))
}

/// Ignores send errors: the caller notices a closed stream.
async fn send_all(to: &mpsc::Sender<FromLeader>, messages: impl IntoIterator<Item = FromLeader>) {
    for message in messages {
        drop(to.send(message).await);
    }
}

/// True if the node left the cluster or was removed. Always false for a release that cannot decode `Removed`; such a
/// node gets a plain refusal.
fn is_removed(context: &NodeContext, hello: &HeartbeatHello, level: FeatureLevel) -> bool {
    level > FeatureLevel::FIRST
        && hello.cluster == context.this.identity.cluster
        && !context.applied_state().nodes.contains_key(&hello.node)
}

/// Accepts a stream only from the node, disk, host and process that State has under that name.
fn check_hello(context: &NodeContext, hello: &HeartbeatHello, level: FeatureLevel) -> Result<(), String> {
    let state = context.applied_state();
    if !context.replica.is_leader() {
        return Err("this node does not lead".to_owned());
    }
    if hello.cluster != context.this.identity.cluster {
        return Err(format!(
            "{} is of cluster {}, not of {}",
            hello.node, hello.cluster, context.this.identity.cluster
        ));
    }
    if level < state.level {
        let release = state.level.first_release();
        return Err(format!(
            "{} runs a release that cannot follow this cluster; start {release}",
            hello.node
        ));
    }
    let Some(record) = state.nodes.get(&hello.node) else {
        return Err(format!("{} is not a node of this cluster; let it join", hello.node));
    };
    if record.raft_id != hello.raft_id || record.disk != hello.disk {
        return Err(format!(
            "{} is known with another disk; this data directory was replaced: start it with an empty one",
            hello.node
        ));
    }
    if record.machine != hello.machine {
        return Err(format!("{} is known on another host; a copy of its data is refused", hello.node));
    }
    check_boot(context, hello)?;
    lock(&context.node_reports).register_process(
        &hello.node,
        hello.process_nonce,
        level,
        boot_now(),
        state.cluster.settings.terms.heartbeat,
    )
}

fn check_boot(context: &NodeContext, hello: &HeartbeatHello) -> Result<(), String> {
    let verdict = host_watch::judge_boot(context, &hello.node, &hello.boot, &hello.marks);
    host_watch::refuse_boot(&hello.node, verdict).map_err(|rejection| rejection.to_string())
}
