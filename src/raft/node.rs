//! Starts and stops Raft, which runs on its own thread with a small runtime, next to the log thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow};
use openraft::{Config, SnapshotPolicy};
use quorate_host::ports::{PeerInbox, PeerNetwork, StateMachine};
use quorate_host::ticks::next_tick;
use quorate_model::ids::ClusterId;
use tokio::sync::{Notify, oneshot, watch};

use super::codec::IdentityV1;
use super::handle::{RaftHandle, RaftShared};
use super::inbox::{RaftInbox, boot_now_ms};
use super::network::{RaftPeers, StaleLeaderBackoff};
use super::snapshots::SnapshotFiles;
use super::status::{self, ContactTimes, RaftStanding};
use super::types::Raft;
use crate::batch_queue::batch_channel;
use crate::log_retention::{MeteredMachine, purge_surplus};
use crate::snapshot_timer::snapshot_on_time;
use crate::state_machine::StateMachineAdapter;
use crate::storage::log_store;
use crate::storage::log_store::LogThread;
use crate::storage::sled_backend::SledBackend;
use crate::timing::{DISK_CALL_TIMEOUT, HUNG_DISKS_AFTER, LiveTiming, RaftIntervals};
use crate::{elections, heartbeats, proposal_queue, read_index};

const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of callers queued for a quorum round.
const MAX_WAITING_READS: usize = 16 * 1024;

/// Limits on log size and on the time that a proposal may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftLimits {
    /// A snapshot is taken after this many entries.
    pub snapshot_entries: u64,
    /// A snapshot is also taken after this many bytes of proposals.
    pub snapshot_bytes: u64,
    /// A snapshot is also taken this long after the last one, if anything was written.
    pub snapshot_interval: Option<Duration>,
    /// How many entries before a snapshot are retained for members that lag slightly.
    pub keep_entries: u64,
    /// How long a proposal may take before it times out.
    pub propose_timeout: Duration,
}

impl RaftLimits {
    /// How many bytes of entries are retained at most, however few they are.
    pub(crate) fn keep_bytes(&self) -> u64 {
        self.snapshot_bytes / 4
    }
}

impl Default for RaftLimits {
    fn default() -> Self {
        Self {
            snapshot_entries: 10_000,
            snapshot_bytes: 64 * 1024 * 1024,
            snapshot_interval: None,
            keep_entries: 250,
            propose_timeout: Duration::from_secs(5),
        }
    }
}

#[derive(Debug, Clone)]
pub struct RaftOptions {
    /// This node's raft id: never reused, not even after its disk was wiped.
    pub id: u64,
    pub cluster: ClusterId,
    /// A directory used only by Raft.
    pub dir: PathBuf,
    pub timing: RaftIntervals,
    pub limits: RaftLimits,
}

enum ShutdownMode {
    /// Raft closes the log and its connections first.
    Graceful,
    /// As if the process had crashed.
    Abrupt,
}

/// A running Raft node. Dropping it stops Raft abruptly and waits until the directory is released.
pub struct RaftNode {
    handle: RaftHandle,
    inbox: Arc<dyn PeerInbox>,
    end: Option<oneshot::Sender<ShutdownMode>>,
    thread: Option<JoinHandle<()>>,
}

impl RaftNode {
    /// Opens the directory, restores the state machine and starts Raft.
    pub fn start(
        options: RaftOptions,
        state: Box<dyn StateMachine>,
        net: Arc<dyn PeerNetwork>,
    ) -> anyhow::Result<Self> {
        let (ready, started) = sync_channel(1);
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("raft".to_owned())
            .spawn(move || {
                quorate_host::system::raise_priority();
                run_thread(options, state, net, &ready, ended);
            })
            .context("cannot start the raft thread")?;
        let (handle, inbox) = started.recv().map_err(|_| anyhow!("raft ended while it was starting"))??;
        Ok(Self { handle, inbox, end: Some(end), thread: Some(thread) })
    }

    pub fn handle(&self) -> RaftHandle {
        self.handle.clone()
    }

    /// The inbox to which the node-to-node server delivers messages from peers.
    pub fn inbox(&self) -> Arc<dyn PeerInbox> {
        self.inbox.clone()
    }

    /// Stops Raft gracefully. Blocks until the directory is released, so do not call it from async code.
    pub fn shutdown(mut self) {
        self.end_and_wait(ShutdownMode::Graceful);
    }

    /// Stops Raft as a crash would. Blocks until the directory is released, so do not call it from async code.
    pub fn kill(mut self) {
        self.end_and_wait(ShutdownMode::Abrupt);
    }

    fn end_and_wait(&mut self, mode: ShutdownMode) {
        if let Some(end) = self.end.take() {
            // The send fails only if Raft has already stopped.
            drop(end.send(mode));
        }
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl Drop for RaftNode {
    fn drop(&mut self) {
        self.end_and_wait(ShutdownMode::Abrupt);
    }
}

type StartResult = anyhow::Result<(RaftHandle, Arc<dyn PeerInbox>)>;

fn run_thread(
    options: RaftOptions,
    state: Box<dyn StateMachine>,
    net: Arc<dyn PeerNetwork>,
    ready: &SyncSender<StartResult>,
    ended: oneshot::Receiver<ShutdownMode>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(4).build();
    let runtime = match runtime.context("cannot make raft's runtime") {
        Ok(runtime) => runtime,
        Err(error) => return drop(ready.send(Err(error))),
    };
    match runtime.block_on(start_raft(options, state, net, runtime.handle().clone())) {
        Err(error) => drop(ready.send(Err(error))),
        Ok((handle, inbox, log)) => {
            let raft = handle.shared.raft.clone();
            drop(ready.send(Ok((handle, inbox))));
            if let Ok(ShutdownMode::Graceful) = runtime.block_on(ended) {
                // A failed graceful shutdown is equivalent to a crash, which Raft tolerates.
                drop(runtime.block_on(raft.shutdown()));
            }
            drop(raft);
            runtime.shutdown_timeout(Duration::from_secs(5));
            log.join();
        }
    }
}

async fn start_raft(
    options: RaftOptions,
    mut state: Box<dyn StateMachine>,
    net: Arc<dyn PeerNetwork>,
    runtime: tokio::runtime::Handle,
) -> anyhow::Result<(RaftHandle, Arc<dyn PeerInbox>, LogThread)> {
    let RaftOptions { id, cluster, dir, timing, limits } = options;
    let config = build_config(&cluster, limits)?;
    let identity = IdentityV1 { cluster: cluster.0.clone(), node: id };
    let disk = Arc::new(SledBackend::open(&dir)?);
    let (store, log) = log_store::open(disk, &dir, &identity)?;
    let files = SnapshotFiles::open(&dir.join("snapshots"))?;
    files.check_covers(store.purged_index())?;
    if let Some(last) = store.last_index() {
        state.note_stored_log(last);
    }
    let bytes_since_snapshot = Arc::new(AtomicU64::new(0));
    let (state, surplus_index) = MeteredMachine::wrap(state, limits);
    let machine = StateMachineAdapter::new(state, files, bytes_since_snapshot.clone());
    let timing = Arc::new(LiveTiming::new(timing));
    let sync_times = store.sync_times();
    let contact_times = Arc::new(ContactTimes::default());
    let peers = RaftPeers::new(net, StaleLeaderBackoff::new(contact_times.clone(), timing.clone()));
    let raft = Raft::new(id, Arc::new(config), peers.clone(), store, machine).await;
    let raft = raft.map_err(|error| anyhow!("raft cannot start on {}: {error}", dir.display()))?;

    let quorum_rounds = Arc::new(Notify::new());
    let initial_status = status::build_status(
        &openraft::async_runtime::WatchReceiver::borrow_watched(&raft.metrics()),
        &contact_times,
        &mut status::MembersCache::default(),
    );
    let (status_sender, status) = watch::channel(initial_status);
    let (standing_sender, standing) = watch::channel(RaftStanding::default());
    let started_at = boot_now_ms();
    let shared = RaftShared {
        id,
        raft,
        timing,
        sync_times,
        peers,
        contact_times,
        status,
        standing,
        quorum_rounds,
        started_at,
    };
    let shared = Arc::new(shared);
    let (proposer, queue) = proposal_queue::proposal_channel(limits.propose_timeout);
    let (reads, waiting) = batch_channel(MAX_WAITING_READS);
    let raft = shared.raft.clone();
    let contact_times = shared.contact_times.clone();
    let quorum_rounds = shared.quorum_rounds.clone();
    runtime.spawn(status::publish_changes(
        raft.clone(),
        contact_times,
        status_sender,
        standing_sender,
        quorum_rounds,
    ));
    runtime.spawn(proposal_queue::append_batches(shared.clone(), queue));
    runtime.spawn(read_index::serve_reads(shared.clone(), waiting));
    runtime.spawn(heartbeats::send_heartbeats(shared.clone(), shared.standing.clone()));
    runtime.spawn(elections::run_election_timer(shared.clone()));
    runtime.spawn(purge_surplus(raft.clone(), surplus_index));
    if let Some(interval) = limits.snapshot_interval {
        runtime.spawn(snapshot_on_time(raft.clone(), interval));
    }
    runtime.spawn(snapshot_on_growth(raft, bytes_since_snapshot, limits.snapshot_bytes));
    let inbox = Arc::new(RaftInbox::new(cluster, shared.clone()));
    Ok((RaftHandle { shared, proposer, reads, runtime }, inbox, log))
}

fn build_config(cluster: &ClusterId, limits: RaftLimits) -> anyhow::Result<Config> {
    let config = Config {
        cluster_name: cluster.0.clone(),
        // Without the two timers, the next three values are only timeouts (see `timing`).
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: DISK_CALL_TIMEOUT.as_millis() as u64,
        election_timeout_min: HUNG_DISKS_AFTER.as_millis() as u64 - 1,
        election_timeout_max: HUNG_DISKS_AFTER.as_millis() as u64,
        install_snapshot_timeout: 600_000,
        max_payload_entries: 64,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(limits.snapshot_entries),
        max_in_snapshot_log_to_keep: limits.keep_entries,
        enable_pre_vote: Some(true),
        // `StaleLeaderBackoff` silences a leader without a quorum.
        quorum_loss_probe_interval: None,
        // The commit index is persisted lazily, so a restarted leader must be elected again.
        enable_leader_restore: Some(false),
        // openraft only sends the lost entries again. `reverted_logs` keeps such a member out of quorums meanwhile.
        allow_log_reversion: Some(true),
        backoff: Some("20ms 50ms 100ms ...300ms".to_owned()),
        ..Config::default()
    };
    config.validate().map_err(|error| anyhow!("raft's configuration is invalid: {error}"))
}

/// Triggers snapshots by size. openraft itself triggers them by number of entries.
async fn snapshot_on_growth(raft: Raft, bytes_since_snapshot: Arc<AtomicU64>, limit: u64) {
    loop {
        tokio::time::sleep_until(next_tick(GROWTH_CHECK_INTERVAL)).await;
        if bytes_since_snapshot.load(Ordering::Relaxed) > limit {
            bytes_since_snapshot.store(0, Ordering::Relaxed);
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
    }
}
