//! The leader's side of heartbeats: reports are taken in at once; a lease is answered only after a quorum
//! round that began after the heartbeat came, one round for all that wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::ids::NodeId;
use quorate_core::lease::PendingHeartbeat;
use quorate_core::level::FeatureLevel;
use quorate_core::observation::NodeReport;
use quorate_core::units::{BootMs, Millis};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::node::agents::part_server;
use crate::node::context::{NodeContext, lock};
use crate::node::leader::report_feed::ReportFeed;
use crate::node::peers::protocol::{FromLeader, HeartbeatHello, ToLeader};
use crate::raft::NotLeading;

/// How long a node that opens a stream may take to say who it is.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeats taken in at once.
const MAX_BATCH: usize = 1_024;

/// A heartbeat that waits for its answer.
pub(in crate::node) struct PendingLease {
    heartbeat: PendingHeartbeat,
    reply: mpsc::Sender<FromLeader>,
}

/// Each node's last heartbeat, and when it came. While its content stays the same, an answer only renews a lease that
/// has long to go, and can wait for the next append.
#[derive(Default)]
struct LastHeartbeats(BTreeMap<NodeId, (PendingHeartbeat, BootMs)>);

impl LastHeartbeats {
    /// Is there a heartbeat among these that cannot wait? `lease` is how long a lease lasts.
    fn has_urgent_heartbeat(&self, requests: &[PendingLease], now: BootMs, lease: Millis) -> bool {
        let usual = |PendingLease { heartbeat: asked, .. }: &PendingLease| {
            self.0.get(&asked.node).is_some_and(|(last, at)| {
                let same = last.boot == asked.boot && last.lease_epoch == asked.lease_epoch;
                same && last.armed == asked.armed && now.duration_since(*at).0 < lease.0 / 2
            })
        };
        requests.iter().any(|request| request.heartbeat.wants_rejoin || !usual(request))
    }
}

/// Answers heartbeats until every stream is gone.
pub(in crate::node) async fn serve_leases(
    context: Arc<NodeContext>,
    mut requests: mpsc::Receiver<PendingLease>,
) {
    let (mut waiting, mut rounds) = (Vec::new(), 0_u64);
    let mut replies: BTreeMap<NodeId, mpsc::Sender<FromLeader>> = BTreeMap::new();
    let mut usual = LastHeartbeats::default();
    while !waiting.is_empty() || requests.recv_many(&mut waiting, MAX_BATCH).await > 0 {
        let urgent = usual.has_urgent_heartbeat(&waiting, context.now(), lease_duration(&context));
        // Everything received by now is covered by the round that begins next.
        rounds += 1;
        record_heartbeats(&context, rounds, &mut waiting, &mut replies, &mut usual);
        let outcome = if urgent {
            None
        } else {
            wait_for_free_round(&context, &mut requests, &mut waiting, &usual).await
        };
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => {
                rounds += 1;
                record_heartbeats(&context, rounds, &mut waiting, &mut replies, &mut usual);
                context.raft.read_index().await
            }
        };
        match outcome {
            Ok(_) => answer_heartbeats(&context, rounds, &mut replies),
            Err(NotLeading::NotLeader { .. }) => {
                usual = LastHeartbeats::default();
                for reply in std::mem::take(&mut replies).into_values() {
                    // If the stream is full or closed, the node is told with its next heartbeat.
                    drop(reply.try_send(FromLeader::Refused("this node does not lead any more".to_owned())));
                }
            }
            // Without a quorum there is no answer: the nodes' leases run out, as they must. If the quorum comes back in
            // time, all heartbeats are urgent.
            Err(NotLeading::NoQuorum | NotLeading::Shutdown) => usual = LastHeartbeats::default(),
        }
    }
}

fn lease_duration(context: &NodeContext) -> Millis {
    context.applied_state().cluster.settings.terms.lease
}

/// Waits for a quorum round that costs no message, unless an urgent heartbeat comes meanwhile. Others that come wait
/// for the next round.
async fn wait_for_free_round(
    context: &NodeContext,
    requests: &mut mpsc::Receiver<PendingLease>,
    waiting: &mut Vec<PendingLease>,
    usual: &LastHeartbeats,
) -> Option<Result<u64, NotLeading>> {
    let round = context.raft.member().ok()?.read_index_lazily();
    tokio::pin!(round);
    loop {
        tokio::select! {
            biased;
            outcome = &mut round => return Some(outcome),
            count = requests.recv_many(waiting, MAX_BATCH), if waiting.len() < MAX_BATCH => {
                if count == 0 || usual.has_urgent_heartbeat(waiting, context.now(), lease_duration(context)) {
                    return None;
                }
            }
        }
    }
}

/// Notes heartbeats, to be answered once a round that began after them is through.
fn record_heartbeats(
    context: &NodeContext,
    round: u64,
    waiting: &mut Vec<PendingLease>,
    replies: &mut BTreeMap<NodeId, mpsc::Sender<FromLeader>>,
    usual: &mut LastHeartbeats,
) {
    let now = context.now();
    let mut granter = lock(&context.lease_issuer);
    for PendingLease { heartbeat: asked, reply } in waiting.drain(..) {
        usual.0.insert(asked.node.clone(), (asked.clone(), now));
        replies.insert(asked.node.clone(), reply);
        granter.add_heartbeat(asked, round);
    }
}

fn answer_heartbeats(
    context: &NodeContext,
    over: u64,
    replies: &mut BTreeMap<NodeId, mpsc::Sender<FromLeader>>,
) {
    let state = context.applied_state();
    let terms = state.cluster.settings.terms;
    let withheld = context.list_withheld_leases(&state);
    // Under the lock that is taken before a loss is proposed: no answer follows such a proposal.
    let mut granter = lock(&context.lease_issuer);
    let answers = granter.take_answers(over, state.revision, terms, |node| {
        state.nodes.get(node).filter(|_| !withheld.contains(node)).map(|record| record.lease_standing())
    });
    for (node, answer) in answers {
        let sent = replies
            .remove(&node)
            .is_some_and(|reply| reply.try_send(FromLeader::LeaseAnswer(answer)).is_ok());
        if sent {
            lock(&context.node_reports).record_lease(&node, context.now());
        }
    }
}

/// Serves one node's stream on the leader, until either end leaves. `level` is the feature level of that node.
pub(in crate::node) async fn serve_heartbeat_stream(
    context: Arc<NodeContext>,
    level: FeatureLevel,
    mut from: mpsc::Receiver<ToLeader>,
    to: mpsc::Sender<FromLeader>,
) {
    let Ok(Some(ToLeader::Hello(hello))) = timeout(HELLO_TIMEOUT, from.recv()).await else { return };
    if let Err(why) = check_hello(&context, &hello, level) {
        tracing::info!(node = %hello.node, why, "heartbeat stream refused");
        let was_removed = context.is_leader() && is_removed(&context, &hello, level);
        drop(to.send(if was_removed { FromLeader::Removed } else { FromLeader::Refused(why) }).await);
        return;
    }
    if context.applied_state().nodes.get(&hello.node).is_some_and(|record| !record.keeps_log()) {
        return part_server::serve_agent(&context, (&hello, level), from, to).await;
    }
    let (mut feed, mut planned) = (ReportFeed::new(hello.node.clone(), level), context.planned.subscribe());
    loop {
        let up = tokio::select! {
            up = from.recv() => up,
            // Not while earlier messages wait: a lease must find room behind them.
            Ok(()) = planned.changed(), if feed.wants_changes() && to.capacity() > to.max_capacity() / 2 => {
                send_all(&to, feed.take_changes(&context)).await;
                continue;
            }
        };
        let Some(up) = up else { return };
        let report = match up {
            ToLeader::Heartbeat(report) => report,
            ToLeader::Watched(is_watched) => {
                feed.set_watched(is_watched);
                if is_watched && context.is_leader() {
                    send_all(&to, feed.answer_heartbeat(&context).into_iter().chain([FromLeader::CaughtUp]))
                        .await;
                }
                continue;
            }
            ToLeader::ReachRow(row) if row.from == hello.node => {
                let terms = context.applied_state().cluster.settings.terms;
                lock(&context.reach).accept_rows(&hello.node, vec![(row, Millis(0))], context.now(), terms);
                continue;
            }
            ToLeader::WallClock(reading) => {
                let (mut clocks, now) = (lock(&context.wall_clocks), context.now());
                if clocks.time_of(&hello.node, now).is_none() {
                    context.control_wakeup.notify_one();
                }
                clocks.record_reading(&hello.node, reading, now);
                continue;
            }
            ToLeader::StateHashes(hashes) => {
                lock(&context.node_reports).set_state_hashes(&hello.node, hashes);
                continue;
            }
            ToLeader::DeletedData(kept) => {
                lock(&context.node_reports).set_deleted_data(&hello.node, kept);
                continue;
            }
            ToLeader::StoredData(stored) => {
                lock(&context.node_reports).set_deleted_data(&hello.node, stored.into());
                // An instance may be waiting for its folder to be confirmed.
                context.control_wakeup.notify_one();
                continue;
            }
            ToLeader::ReachRow(_) | ToLeader::Hello(_) => return,
        };
        if let Err(end) = take_heartbeat(&context, (&hello, level), *report, &to).await {
            return drop(to.send(end).await);
        }
        send_all(&to, feed.answer_heartbeat(&context)).await;
        if to.is_closed() {
            return;
        }
    }
}

/// Takes in a report, and asks for the lease that is to go to `reply`. An error is the last message of the stream.
pub(in crate::node) async fn take_heartbeat(
    context: &NodeContext,
    (hello, level): (&HeartbeatHello, FeatureLevel),
    report: NodeReport,
    reply: &mpsc::Sender<FromLeader>,
) -> Result<(), FromLeader> {
    let refused = |why: &str| FromLeader::Refused(why.to_owned());
    if !context.is_leader() {
        return Err(refused("this node does not lead"));
    }
    if is_removed(context, hello, level) {
        return Err(FromLeader::Removed);
    }
    if report.node != hello.node {
        return Err(refused("a stream speaks for one node only"));
    }
    let heartbeat = PendingHeartbeat {
        node: report.node.clone(),
        boot: report.boot.clone(),
        lease_epoch: report.lease_epoch,
        wants_rejoin: report.wants_rejoin,
        armed: report.guard.armed,
        heartbeat: report.heartbeat,
    };
    if lock(&context.node_reports).receive_report(report, context.now()) {
        context.control_wakeup.notify_one();
    }
    let request = PendingLease { heartbeat, reply: reply.clone() };
    context.pending_leases.send(request).await.map_err(|_| refused("this node is stopping"))
}

/// A stream that has ended is noticed by the caller.
async fn send_all(to: &mpsc::Sender<FromLeader>, messages: impl IntoIterator<Item = FromLeader>) {
    for message in messages {
        drop(to.send(message).await);
    }
}

/// Has the node left the cluster, or was it removed? One that does not know the answer is refused as before.
fn is_removed(context: &NodeContext, hello: &HeartbeatHello, level: FeatureLevel) -> bool {
    level > FeatureLevel::FIRST
        && hello.cluster == context.identity.cluster
        && !context.applied_state().nodes.contains_key(&hello.node)
}

/// Accepts a stream only from the node, disk, host and process that State has under that name.
fn check_hello(context: &NodeContext, hello: &HeartbeatHello, level: FeatureLevel) -> Result<(), String> {
    let state = context.applied_state();
    if !context.is_leader() {
        return Err("this node does not lead".to_owned());
    }
    if hello.cluster != context.identity.cluster {
        return Err(format!(
            "{} is of cluster {}, not of {}",
            hello.node, hello.cluster, context.identity.cluster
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
    lock(&context.node_reports).register_process(
        &hello.node,
        hello.process_nonce,
        level,
        context.now(),
        state.cluster.settings.terms.heartbeat,
    )
}
