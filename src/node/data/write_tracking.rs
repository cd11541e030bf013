//! Looks after the traces of this node's disks, and compares the sources of moves with what was sent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::layout::{DELETED, DataLayout, LeftData};
use quorate_host::state_disk::{check_instance_disk, check_state_disk, list_entries, list_state_roots};
use quorate_host::ticks::next_tick;
use quorate_model::ids::SlotId;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use crate::context::NodeContext;

const INTERVAL: Duration = Duration::from_secs(5);
/// A comparison that has failed may have read much.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) async fn tend_tracker(context: Arc<NodeContext>) {
    let mut retry_at = Instant::now();
    while !*context.wakeups.stopping.borrow() {
        sleep_until(next_tick(INTERVAL)).await;
        let context = context.clone();
        let tend = move || {
            let work = &context.local_work;
            work.tracker.tidy_up();
            if Instant::now() < retry_at {
                return Ok(());
            }
            let is_stopping = || *context.wakeups.stopping.borrow();
            work.tracker.compare_moves(INTERVAL, |slot| list_folders(&work.layout, slot), is_stopping)
        };
        if let Ok(Err(error)) = spawn_blocking(tend).await {
            tracing::warn!("cannot compare the source of a move yet, so it is kept: {error:#}");
            retry_at = Instant::now() + RETRY_INTERVAL;
        }
    }
}

/// The folder of an instance, and those that were put aside.
fn list_folders(layout: &DataLayout, slot: &SlotId) -> anyhow::Result<Vec<PathBuf>> {
    check_state_disk(layout)?;
    check_instance_disk(layout, slot)?;
    let slot_of = |path: &PathBuf| Some(LeftData::parse_folder_name(path.file_name()?.to_str()?)?.slot);
    let mut folders = vec![layout.instance_dir(slot)];
    for root in list_state_roots(layout) {
        folders.extend(
            list_entries(&root.join(DELETED))?
                .into_iter()
                .filter(|path| slot_of(path).as_ref() == Some(slot)),
        );
    }
    Ok(folders)
}
