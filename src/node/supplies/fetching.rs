//! Fetches or looks for the supplies that State lists for this node, each in a task of its own, and reports how far they
//! are.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_host::beneath::OpenFolder;
use quorate_host::layout::DataLayout;
use quorate_host::ports::PrepareProgress;
use quorate_host::system::boot_now;
use quorate_model::ids::{Revision, ServiceName};
use quorate_model::observation::{SupplyKey, SupplyReport, SupplyStage};
use quorate_state::{State, Supply, WantedSupply};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::mounts::find_mount_refusal;
use super::prerequisites::is_met;
use crate::assets::stage_artifact;
use crate::context::NodeContext;

/// Limits how often a busy State is scanned.
const SCAN_PAUSE: Duration = Duration::from_millis(50);
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
/// Engines come and go, and unused copies of artifacts expire, without a change of State.
const SCAN_INTERVAL: Duration = Duration::from_secs(15);
/// `docker image prune` removes an image that no container uses, so a fetched one is looked for again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// How often the node looks again for something that it does not fetch.
const LOOK_INTERVAL: Duration = Duration::from_secs(15);
/// The same for a missing prerequisite. A drain may be waiting while an operator provides it.
const LACK_INTERVAL: Duration = Duration::from_secs(2);
/// An agent learns of a prerequisite only while it is the target of a move. If it then forgot what it lacks, that move
/// would choose it again at once.
const LACK_MEMORY: Duration = Duration::from_secs(600);
const FIRST_RETRY: Duration = Duration::from_secs(5);
const LAST_RETRY: Duration = Duration::from_secs(300);
/// An unpacked artifact is no longer listed between the end of the old instance and the start that takes it.
const STAGING_GRACE: Duration = Duration::from_secs(120);
/// A failure stays reported for this long into the next attempt, so that its alert does not come and go.
const FAILURE_HOLD: Duration = Duration::from_secs(10);
const MAX_FAILURE_CHARACTERS: usize = 600;

/// The folder in which an instance's artifact waits for its start. It is on the file system of the instances' copies.
pub(crate) fn locate_staging(layout: &DataLayout, key: SupplyKey) -> PathBuf {
    staging_root(layout).join(name_staging(key))
}

fn staging_root(layout: &DataLayout) -> PathBuf {
    layout.unpacked_root().join(".staged")
}

fn name_staging(key: SupplyKey) -> OsString {
    format!("{:016x}", key.0).into()
}

struct SupplyTask {
    since: watch::Sender<Revision>,
    /// When a prerequisite was last listed. `None` for other supplies.
    last_listed: Option<Instant>,
    _task: AbortOnDropHandle<()>,
}

/// Runs until `changes` closes. That channel signals the changes of State.
pub(crate) async fn keep_supplies(context: Arc<NodeContext>, mut changes: watch::Receiver<u64>) {
    let mut tasks: BTreeMap<SupplyKey, SupplyTask> = BTreeMap::new();
    // When each unpacked artifact was last wanted. `None` until those of an earlier process have been removed.
    let mut staged: Option<BTreeMap<SupplyKey, (ServiceName, Instant)>> = None;
    loop {
        let state = context.applied_state();
        // A State that is still being replayed names images that nobody needs any more.
        let is_current = context.leases.current().is_some_and(|lease| state.revision >= lease.revision);
        if is_current {
            let wanted = list_wanted(&context, &state);
            tasks.retain(|key, task| {
                let is_recent = task.last_listed.is_some_and(|at| at.elapsed() < LACK_MEMORY);
                wanted.contains_key(key)
                    || (is_recent && state.scope.is_some() && context.local_work.supplies.is_absent(key))
            });
            context.local_work.supplies.retain(|key| tasks.contains_key(key));
            remove_unused_staging(&context.local_work.layout, &state, &wanted, &mut staged).await;
            for (key, WantedSupply { supply, since }) in wanted {
                let last_listed = matches!(supply, Supply::Prerequisite(..)).then(Instant::now);
                let task = tasks.entry(key).or_insert_with(|| {
                    let (since, watched) = watch::channel(since);
                    let task = tokio::spawn(keep_supply(context.clone(), supply, watched));
                    SupplyTask { since, last_listed, _task: AbortOnDropHandle::new(task) }
                });
                task.last_listed = last_listed;
                task.since.send_if_modified(|known| std::mem::replace(known, since) < since);
            }
        }
        drop(state);
        // A lease can arrive before the entries that it names, and not every entry signals a change.
        let catch_up = if context.leases.current().is_some_and(|lease| lease.is_live(boot_now())) {
            SCAN_PAUSE
        } else {
            CATCH_UP_INTERVAL
        };
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(if is_current { SCAN_INTERVAL } else { catch_up }) => {}
        }
    }
}

fn list_wanted(context: &NodeContext, state: &State) -> BTreeMap<SupplyKey, WantedSupply> {
    let mut standing = state.list_standing_checks(context.node_id());
    standing.extend(state.list_failover_images(context.node_id()).into_iter().map(Supply::Image));
    standing.retain(|supply| match supply {
        // Loading a large image can make the engine seem dead, and the transfer would then begin again.
        Supply::Image(_) if context.local_work.supplies.is_fetching(&supply.key()) => true,
        Supply::Image(image) | Supply::HeldImage(image) => context.local_work.is_engine_usable(image.engine),
        Supply::Prerequisite(engine, _) => context.local_work.is_engine_usable(*engine),
        Supply::Artifact(..) | Supply::Mounts(_) => true,
    });
    let mut all: Vec<WantedSupply> =
        standing.into_iter().map(|supply| WantedSupply { supply, since: Revision(0) }).collect();
    all.extend(state.list_awaited_supplies(context.node_id()));
    // Of several entries for one supply, the map keeps the last.
    all.sort_by_key(|wanted| wanted.since);
    all.into_iter().map(|wanted| (wanted.supply.key(), wanted)).collect()
}

async fn remove_unused_staging(
    layout: &DataLayout,
    state: &State,
    wanted: &BTreeMap<SupplyKey, WantedSupply>,
    staged: &mut Option<BTreeMap<SupplyKey, (ServiceName, Instant)>>,
) {
    let is_first = staged.is_none();
    let staged = staged.get_or_insert_default();
    for (key, wanted) in wanted {
        if let Supply::Artifact(slot, _) = &wanted.supply {
            staged.insert(*key, (slot.service.clone(), Instant::now()));
        }
    }
    let before = staged.len();
    staged.retain(|_, (service, last_wanted)| {
        last_wanted.elapsed() < STAGING_GRACE && state.services.contains_key(service)
    });
    if !is_first && staged.len() == before {
        return;
    }
    let kept: Vec<OsString> = staged.keys().copied().map(name_staging).collect();
    let root = staging_root(layout);
    let remove = move || -> std::io::Result<()> {
        if !root.exists() {
            return Ok(());
        }
        let folder = OpenFolder::open(&root)?;
        folder
            .read_names()?
            .iter()
            .filter(|name| !kept.contains(name))
            .try_for_each(|name| folder.remove_all(name))?;
        if kept.is_empty() { std::fs::remove_dir(&root) } else { Ok(()) }
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
        tracing::warn!(%error, "an unpacked artifact that no instance took cannot be removed");
    }
}

async fn keep_supply(context: Arc<NodeContext>, supply: Supply, mut since: watch::Receiver<Revision>) {
    let key = supply.key();
    let mut tried_at = context.applied_state().revision;
    let mut retry = FIRST_RETRY;
    let mut is_repetition = false;
    loop {
        let post = |stage: SupplyStage| {
            if context.local_work.supplies.post(SupplyReport { key, tried_at, stage }) {
                context.wakeups.early_heartbeat.notify_one();
                context.wakeups.control.notify_one();
            }
        };
        let began = Instant::now();
        let report_progress = |words: String| {
            if !is_repetition || began.elapsed() >= FAILURE_HOLD {
                post(SupplyStage::Fetching(words));
            }
        };
        let stage = attempt_supply(&context, &supply, &report_progress).await;
        let has_failed = matches!(stage, SupplyStage::Failed(_));
        retry = if has_failed { (retry * 2).min(LAST_RETRY) } else { FIRST_RETRY };
        let pause = match (&supply, &stage) {
            (_, SupplyStage::Failed(_)) => retry,
            (Supply::Image(_) | Supply::Artifact(..), _) => RECHECK_INTERVAL,
            (Supply::Prerequisite(..) | Supply::Mounts(_), SupplyStage::Ready)
            | (Supply::HeldImage(_), _) => LOOK_INTERVAL,
            (Supply::Prerequisite(..) | Supply::Mounts(_), _) => LACK_INTERVAL,
        };
        post(stage);
        let last_try = tried_at;
        let is_asked_again = async { since.wait_for(|since| *since > last_try).await.is_ok() };
        match tokio::time::timeout(pause, is_asked_again).await {
            Ok(true) => (tried_at, is_repetition) = (context.applied_state().revision, false),
            Ok(false) => return,
            // A routine look keeps its revision, so that an unchanged outcome is no news for the leader.
            Err(_) => is_repetition = has_failed,
        }
    }
}

async fn attempt_supply(
    context: &Arc<NodeContext>,
    supply: &Supply,
    report_progress: PrepareProgress<'_>,
) -> SupplyStage {
    let find_store =
        |engine| context.local_work.image_store(engine).ok_or_else(|| "it runs no containers".to_owned());
    let judge_look = |is_there: bool| if is_there { SupplyStage::Ready } else { SupplyStage::Absent };
    let attempt = async {
        match supply {
            Supply::Image(image) => {
                let store = find_store(image.engine)?;
                let instances = context.local_work.instances.as_ref().ok_or("it runs no containers")?;
                let fetch = || store.fetch_image(image, report_progress);
                instances.outlast_outages(image.engine, fetch).boxed().await.map(|()| SupplyStage::Ready)
            }
            Supply::Artifact(slot, spec) => {
                let folder = locate_staging(&context.local_work.layout, supply.key());
                let staging =
                    stage_artifact(context.clone(), slot.clone(), spec.clone(), folder, report_progress);
                staging.boxed().await.map(|()| SupplyStage::Ready).map_err(|error| format!("{error:#}"))
            }
            Supply::Prerequisite(engine, prerequisite) => {
                is_met(find_store(*engine)?, prerequisite).await.map(judge_look)
            }
            Supply::HeldImage(image) => {
                find_store(image.engine)?.find_image(image).await.map(|held| judge_look(held.is_some()))
            }
            Supply::Mounts(spec) => {
                let refusal = find_mount_refusal(context, spec, report_progress).boxed().await?;
                Ok(refusal.map_or(SupplyStage::Ready, SupplyStage::Failed))
            }
        }
    };
    let outcome: Result<SupplyStage, String> = attempt.await;
    let why: String = match outcome {
        Ok(stage) => return stage,
        Err(why) => why.chars().take(MAX_FAILURE_CHARACTERS).collect(),
    };
    match supply {
        Supply::Image(_) | Supply::Artifact(..) => {
            tracing::warn!(%why, "{} is not ready", supply.describe());
            SupplyStage::Failed(why)
        }
        // An engine that does not answer proves nothing, so a move waits for the next look.
        Supply::Prerequisite(..) | Supply::HeldImage(_) | Supply::Mounts(_) => {
            SupplyStage::Fetching(format!("cannot look for {} yet: {why}", supply.describe()))
        }
    }
}
