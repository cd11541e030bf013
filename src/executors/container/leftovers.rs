//! Removes what a node has made in its engine besides runs: networks that no run uses, and the containers through which
//! an interrupted start was filling a volume.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_host::layout::run_name_prefix;
use quorate_host::lock::lock;
use serde::Deserialize;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::container::engine_access::ReachableEngine;
use crate::container::inspect::list_containers;
use crate::container::labels::{FILLER_LABEL, NETWORK_LABEL, filter_by_owner};
use crate::container::raw_api::{RawApiError, get_json};
use crate::container::volume_fill::remove_filler;

const SWEEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a failed start gets to take the subnet of a network that was given up.
const RESERVE_PAUSE: Duration = Duration::from_secs(60);

/// Decides when to look for leftovers: once when the node starts, and after each change.
#[derive(Default)]
pub(super) struct LeftoverSweeper {
    is_swept: AtomicBool,
    changes: Arc<RwLock<()>>,
    /// The networks that are kept for a failover, although no run uses them.
    reserved: Mutex<BTreeSet<String>>,
    given_up_at: Mutex<Option<Instant>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedNetwork {
    name: String,
}

impl LeftoverSweeper {
    /// Announces a change in the engine. A sweep is due, but waits until the result is dropped.
    pub(super) async fn postpone(&self) -> RwLockReadGuard<'_, ()> {
        let held = self.changes.read().await;
        self.is_swept.store(false, Ordering::Relaxed);
        held
    }

    /// Replaces the reserved networks. Returns false if none may be reserved at the moment.
    pub(super) async fn reserve(&self, mut names: BTreeSet<String>) -> bool {
        let may_reserve = lock(&self.given_up_at).is_none_or(|at| at.elapsed() >= RESERVE_PAUSE);
        if !may_reserve {
            names.clear();
        }
        let has_changed = *lock(&self.reserved) != names;
        if has_changed {
            let _no_sweep = self.postpone().await;
            *lock(&self.reserved) = names;
        }
        may_reserve
    }

    /// An engine has few subnets, and a container that has to start now comes before one that might.
    pub(super) fn give_up_reserved(&self) {
        if !std::mem::take(&mut *lock(&self.reserved)).is_empty() {
            *lock(&self.given_up_at) = Some(Instant::now());
        }
    }

    /// Keeps no network in reserve.
    pub(super) async fn sweep_now(&self, engine: &ReachableEngine, owner: &str) -> Result<(), String> {
        let _no_changes = self.changes.write().await;
        sweep(engine, owner, &BTreeSet::new()).await
    }

    pub(super) fn spawn_if_due(&self, engine: Arc<ReachableEngine>, owner: &str) {
        let Ok(no_changes) = self.changes.clone().try_write_owned() else { return };
        if self.is_swept.swap(true, Ordering::Relaxed) {
            return;
        }
        let owner = owner.to_owned();
        let reserved = lock(&self.reserved).clone();
        tokio::spawn(async move {
            let _held = no_changes;
            if let Ok(Err(error)) =
                tokio::time::timeout(SWEEP_TIMEOUT, sweep(&engine, &owner, &reserved)).await
            {
                tracing::debug!(error, "leftovers in the engine could not be listed");
            }
        });
    }
}

async fn sweep(engine: &ReachableEngine, owner: &str, reserved: &BTreeSet<String>) -> Result<(), String> {
    let containers = list_containers(engine, owner).await?;
    for filler in containers.iter().filter(|container| container.label(FILLER_LABEL).is_some()) {
        remove_filler(&engine.docker, &filler.id).await;
    }
    let path = format!("/networks?{}", filter_by_owner(owner));
    let networks: Vec<ListedNetwork> =
        get_json(&engine.socket, &path).await.map_err(RawApiError::into_message)?;
    for ListedNetwork { name } in networks {
        let is_used = containers.iter().any(|container| container.label(NETWORK_LABEL) == Some(&name));
        if !is_used && !reserved.contains(&name) && name.starts_with(&run_name_prefix(owner)) {
            // The engine refuses this if somebody has attached another container.
            drop(engine.docker.remove_network(&name).await);
        }
    }
    Ok(())
}
