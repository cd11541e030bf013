//! Fetches the supplies that State lists for this node, each in a task of its own, and reports how far they are.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use quorate_host::layout::DataLayout;
use quorate_model::ids::{Revision, ServiceName};
use quorate_model::observation::{SupplyKey, SupplyReport, SupplyStage};
use quorate_state::{State, Supply, WantedSupply};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::node::SupplyNode;

/// Limits how often a busy State is scanned.
const SCAN_PAUSE: Duration = Duration::from_millis(50);
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
/// Engines come and go, and unused copies of artifacts expire, without a change of State.
const SCAN_INTERVAL: Duration = Duration::from_secs(15);
/// `docker image prune` removes an image that no container uses, so a fetched one is looked for again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
const FIRST_RETRY: Duration = Duration::from_secs(5);
const LAST_RETRY: Duration = Duration::from_secs(300);
/// An unpacked artifact is no longer listed between the end of the old instance and the start that takes it.
const STAGING_GRACE: Duration = Duration::from_secs(120);
/// A failure stays reported for this long into the next attempt, so that its alert does not come and go.
const FAILURE_HOLD: Duration = Duration::from_secs(10);
const MAX_FAILURE_CHARACTERS: usize = 600;

/// The folder in which an instance's artifact waits for its start. It is on the file system of the instances' copies.
pub fn locate_staging(layout: &DataLayout, key: SupplyKey) -> PathBuf {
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
    _task: AbortOnDropHandle<()>,
}

/// Runs until `changes` closes. That channel signals the changes of State.
pub async fn keep_supplies(node: Arc<dyn SupplyNode>, mut changes: watch::Receiver<u64>) {
    let mut tasks: BTreeMap<SupplyKey, SupplyTask> = BTreeMap::new();
    // When each unpacked artifact was last wanted. `None` until those of an earlier process have been removed.
    let mut staged: Option<BTreeMap<SupplyKey, (ServiceName, Instant)>> = None;
    loop {
        let state = node.read_state();
        let is_current = node.is_current(&state);
        if is_current {
            let wanted = list_wanted(node.as_ref(), &state);
            tasks.retain(|key, _| wanted.contains_key(key));
            node.board().retain(|key| wanted.contains_key(key));
            remove_unused_staging(node.layout(), &state, &wanted, &mut staged).await;
            for (key, WantedSupply { supply, since }) in wanted {
                let task = tasks.entry(key).or_insert_with(|| {
                    let (since, watched) = watch::channel(since);
                    let task = tokio::spawn(keep_supply(node.clone(), supply, watched));
                    SupplyTask { since, _task: AbortOnDropHandle::new(task) }
                });
                task.since.send_if_modified(|known| std::mem::replace(known, since) < since);
            }
        }
        drop(state);
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(if is_current { SCAN_INTERVAL } else { CATCH_UP_INTERVAL }) => {}
        }
    }
}

fn list_wanted(node: &dyn SupplyNode, state: &State) -> BTreeMap<SupplyKey, WantedSupply> {
    let mut images = state.list_failover_images(node.own_name());
    images.retain(|image| node.is_engine_usable(image.engine));
    let mut all: Vec<WantedSupply> = images
        .into_iter()
        .map(|image| WantedSupply { supply: Supply::Image(image), since: Revision(0) })
        .collect();
    all.extend(state.list_awaited_supplies(node.own_name()));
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

async fn keep_supply(node: Arc<dyn SupplyNode>, supply: Supply, mut since: watch::Receiver<Revision>) {
    let key = supply.key();
    let mut tried_at = node.read_state().revision;
    let mut retry = FIRST_RETRY;
    let mut is_repetition = false;
    loop {
        let post = |stage: SupplyStage| {
            if node.board().post(SupplyReport { key, tried_at, stage }) {
                node.report_now();
            }
        };
        let began = Instant::now();
        let report_progress = |words: String| {
            if !is_repetition || began.elapsed() >= FAILURE_HOLD {
                post(SupplyStage::Fetching(words));
            }
        };
        let outcome = match &supply {
            Supply::Image(image) => match node.image_store(image.engine) {
                Some(store) => store.fetch_image(image, &report_progress).await,
                None => Err("it runs no containers".to_owned()),
            },
            Supply::Artifact(slot, spec) => {
                let folder = locate_staging(node.layout(), key);
                node.clone().stage_artifact(slot.clone(), spec.clone(), folder, &report_progress).await
            }
        };
        let has_failed = outcome.is_err();
        let pause = match outcome {
            Ok(()) => {
                post(SupplyStage::Ready);
                retry = FIRST_RETRY;
                RECHECK_INTERVAL
            }
            Err(why) => {
                tracing::warn!(%why, "{} is not ready", supply.describe());
                post(SupplyStage::Failed(why.chars().take(MAX_FAILURE_CHARACTERS).collect()));
                retry = (retry * 2).min(LAST_RETRY);
                retry
            }
        };
        let last_try = tried_at;
        let is_asked_again = async { since.wait_for(|since| *since > last_try).await.is_ok() };
        match tokio::time::timeout(pause, is_asked_again).await {
            Ok(true) => (tried_at, is_repetition) = (node.read_state().revision, false),
            Ok(false) => return,
            // A routine look keeps its revision, so that an unchanged outcome is no news for the leader.
            Err(_) => is_repetition = has_failed,
        }
    }
}
