//! The leader stores the cluster's snapshot in `backup.repository`: at once, soon after a change, and daily.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use quorate_backups::cluster_snapshots::ClusterRepository;
use quorate_host::system::wall_now;
use quorate_model::config::{BackupArtifacts, BackupConfig};
use quorate_model::ids::AssetName;
use quorate_model::spec::BACKUP_SECRET;
use quorate_model::units::{DAY, WallMs};
use quorate_state::State;
use quorate_state::command::{Actor, ClusterBackupStep, Command, Proposal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::backup_files::{BackupFiles, write_backup};
use crate::assets::load_stored_config;
use crate::context::NodeContext;
use crate::leader::proposals;

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// A change is stored once no other has followed it for this long, or at the latest after the longest delay.
const QUIET_TIME: Duration = Duration::from_secs(5);
const LONGEST_DELAY: Duration = Duration::from_secs(120);
const USUAL_INTERVAL: Duration = Duration::from_millis(DAY.0);
const RETRY_INTERVAL: Duration = Duration::from_secs(120);
/// Frequent snapshots would pile up while none is pruned, as after an incomplete one.
const UNPRUNED_INTERVAL: Duration = Duration::from_secs(3_600);
const SCRATCH: &str = ".snapshot-scratch";
const MAX_ERROR_CHARS: usize = 400;

/// Gathers the changes that no snapshot has yet.
#[derive(Default)]
struct UnstoredChanges {
    seen: Option<u64>,
    /// When the first and the last of them were seen.
    times: Option<(Instant, Instant)>,
}

impl UnstoredChanges {
    /// Takes the hash of the definitions, and returns true if it is time to store them.
    fn observe(&mut self, hash: u64, now: Instant) -> bool {
        if self.seen.replace(hash) != Some(hash) {
            self.times = Some((self.times.map_or(now, |(first, _)| first), now));
        }
        self.times.is_some_and(|(first, last)| now >= last + QUIET_TIME || now >= first + LONGEST_DELAY)
    }
}

/// Runs until the node ends.
pub(crate) async fn store_snapshots(context: Arc<NodeContext>) {
    let mut changes = UnstoredChanges::default();
    let mut next_attempt = Instant::now() + USUAL_INTERVAL;
    while !*context.wakeups.stopping.borrow() {
        sleep(LOOK_INTERVAL).await;
        let state = context.applied_state();
        let Some(place) = state.find_snapshot_place().filter(|_| context.replica.is_leader()) else {
            // A new leader cannot know what the last one has stored.
            changes = UnstoredChanges::default();
            continue;
        };
        let is_first = state.cluster_backup.stored_at.is_none() && state.cluster_backup.failure.is_none();
        let now = Instant::now();
        let is_due = changes.observe(state.hash_definitions(), now) || is_first || now >= next_attempt;
        if !is_due {
            continue;
        }
        // A leader that was deposed must not store an outdated State as the newest.
        let Ok(current) = proposals::read_linearizable(&context, CLUSTER_TIMEOUT).await else { continue };
        if current.find_snapshot_place() != Some(place) {
            continue;
        }
        changes = UnstoredChanges { seen: Some(current.hash_definitions()), times: None };
        let at = wall_now();
        let (stored_at, flaws) = match store_snapshot(&context, current, place.to_owned(), at).await {
            Ok(flaws) => (Some(at), flaws),
            Err(error) => {
                (None, SnapshotFlaws { failure: Some(format!("{error:#}")), pruning_failure: None })
            }
        };
        let wait = match stored_at {
            None => RETRY_INTERVAL,
            Some(_) if flaws.failure.is_some() || flaws.pruning_failure.is_some() => UNPRUNED_INTERVAL,
            Some(_) => USUAL_INTERVAL,
        };
        next_attempt = Instant::now() + wait;
        drop(tokio::fs::remove_dir_all(context.options.data_dir.join(SCRATCH)).await);
        // An attempt that ended with the leadership is no failure, and the next leader makes its own.
        if !context.replica.is_leader() || *context.wakeups.stopping.borrow() {
            changes = UnstoredChanges::default();
            continue;
        }
        let [failure, pruning_failure] = [flaws.failure, flaws.pruning_failure].map(|why| {
            let why = why?;
            tracing::error!("the cluster's snapshot has a problem: {why}");
            let text = format!("on {}, {why}", context.node_id());
            Some(String::from_iter(text.chars().take(MAX_ERROR_CHARS)))
        });
        let step = ClusterBackupStep::RecordSnapshot {
            repository: place.to_owned(),
            stored_at,
            failure,
            pruning_failure,
        };
        if !propose_step(&context, step).await {
            changes = UnstoredChanges::default();
        }
    }
}

/// Returns false if the cluster did not answer.
pub(super) async fn propose_step(context: &NodeContext, step: ClusterBackupStep) -> bool {
    let proposal = Proposal::new(
        Actor::Node(context.node_id().clone()),
        wall_now(),
        Command::AdvanceClusterBackup(step),
    );
    proposals::submit(context, &proposal, CLUSTER_TIMEOUT).await.is_ok()
}

struct SnapshotFlaws {
    /// Why the snapshot was not stored, or what it lacks.
    failure: Option<String>,
    pruning_failure: Option<String>,
}

async fn store_snapshot(
    context: &Arc<NodeContext>,
    state: Arc<State>,
    place: String,
    at: WallMs,
) -> anyhow::Result<SnapshotFlaws> {
    let name: AssetName = BACKUP_SECRET.parse()?;
    let (version, secret) =
        state.configs.find_version(&name, 0).with_context(|| format!("there is no secret {name}"))?;
    let text = load_stored_config(context, &name, version).await?;
    let variables = secret
        .content
        .env_syntax
        .parse(&text)
        .map_err(|why| anyhow!("the secret {name} is not a list of variables: {why}"))?;
    let config = BackupConfig {
        every: DAY,
        dir: None,
        keep: 1,
        command: Vec::new(),
        artifacts: BackupArtifacts::All,
        has_keys: true,
    };
    let scratch = context.options.data_dir.join(SCRATCH);
    let BackupFiles { path, shortfall, .. } =
        write_backup(context, &config, state.clone(), at, scratch.clone()).await?;
    let context = context.clone();
    let store = move || {
        let is_wanted = || {
            !*context.wakeups.stopping.borrow()
                && context.replica.is_leader()
                && context.applied_state().find_snapshot_place() == Some(place.as_str())
        };
        let report_delay = |why: Option<String>| {
            if let Some(why) = why {
                tracing::warn!("the cluster's snapshot is delayed: {why}");
            }
        };
        let repository = ClusterRepository {
            place: &place,
            variables,
            scratch: &scratch,
            is_wanted: &is_wanted,
            report_delay: &report_delay,
        };
        let pruning_failure = repository.store(&path, &state, at, shortfall.is_none())?;
        let failure = shortfall.map(|what| format!("it is incomplete: {what}"));
        anyhow::Ok(SnapshotFlaws { failure, pruning_failure })
    };
    spawn_blocking(store).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_stored_once_they_pause_or_have_waited_too_long() {
        let start = Instant::now();
        let find_due_second = |last_change: u64| {
            let mut changes = UnstoredChanges::default();
            (0..1_000)
                .find(|&second| changes.observe(last_change.min(second), start + Duration::from_secs(second)))
        };
        assert_eq!([0, 20, 500].map(find_due_second), [Some(5), Some(25), Some(120)]);
    }
}
