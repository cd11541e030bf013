//! Follows the disk for state folders while the node runs: begins to use it when it appears, and reports its problems.
//! It has a task of its own, so that the node keeps voting while that disk hangs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_host::state_disk::{check_state_disk, follow_setting, tend_roots};
use quorate_host::ticks::aligned_interval;
use quorate_model::config::Config;
use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::level::FeatureLevel;

use crate::context::NodeContext;
use crate::disk::watch::{HANG_INTERVALS, await_check, describe_hang, has_failing_instance};
use quorate_host::disk_check::{measure_disk, touch_disk};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While all instances are well, only every so many checks include a write.
const ROUNDS_PER_WRITE: u32 = 5;

/// Records where the node's file wants state to be.
pub(crate) fn apply_setting(layout: &DataLayout, config: &Config) -> anyhow::Result<()> {
    follow_setting(layout, config.state_disk.as_deref().map(Path::new), &config.node)
}

pub(crate) async fn watch_state_disk(context: Arc<NodeContext>) {
    let mut ticker = aligned_interval(CHECK_INTERVAL);
    let mut logged = None;
    let mut disk: Option<PathBuf> = None;
    for round in (0..ROUNDS_PER_WRITE).cycle().take_while(|_| !*context.wakeups.stopping.borrow()) {
        let shared = context.clone();
        let to_test = disk.clone().filter(|_| round == 0 || has_failing_instance(&context));
        let check = move || {
            let layout = &shared.local_work.layout;
            // The setting is applied again, because a disk may be mounted on `instances/` at any time.
            let tended = apply_setting(layout, &shared.options.config).and_then(|()| tend_roots(layout));
            let trouble = find_state_disk_trouble(layout);
            if let Some(folder) = to_test.filter(|_| trouble.as_ref().is_none_or(|it| !it.prevents_state())) {
                touch_disk(&folder);
            }
            (tended.err().map(|error| format!("{error:#}")), trouble, find_separate_root(layout))
        };
        let publish = |trouble: Option<DiskTrouble>| {
            let is_readable = |trouble: &DiskTrouble| {
                trouble.condition != DiskCondition::NoStateDisk
                    || context.applied_state().level >= FeatureLevel::V0_9
            };
            *lock(&context.disks.of_state) = trouble.filter(is_readable);
        };
        let hang = || {
            publish(
                disk.as_deref()
                    .map(|folder| describe_hang(DiskCondition::NoStateDisk, folder, HANG_INTERVALS)),
            );
        };
        let Ok((failure, trouble, root)) =
            await_check(tokio::task::spawn_blocking(check), HANG_INTERVALS, hang).await
        else {
            return;
        };
        disk = root;
        if let Some(why) = failure.as_ref().filter(|_| failure != logged) {
            tracing::warn!("cannot set up the state disk: {why}");
        }
        logged = failure;
        publish(trouble);
        ticker.tick().await;
    }
}

/// Without a link, state is in the data directory, which has its own check.
fn find_separate_root(layout: &DataLayout) -> Option<PathBuf> {
    Some(layout.root().join(layout.state_root().read_link().ok()?))
}

/// The problem of the separate disk for state folders, if the node has such a disk and it has a problem.
pub fn find_state_disk_trouble(layout: &DataLayout) -> Option<DiskTrouble> {
    let unusable = |cause, remedy| Some(DiskTrouble { condition: DiskCondition::NoStateDisk, cause, remedy });
    if let Err(missing) = check_state_disk(layout) {
        return unusable(missing.cause, missing.remedy);
    }
    let root = find_separate_root(layout)?;
    let shown = root.parent().unwrap_or(&root).display().to_string();
    match measure_disk(&root).map(|space| space.find_shortage(&shown, 0)) {
        Ok(Some(shortage)) if shortage.is_serious() => unusable(shortage.cause, shortage.remedy),
        Ok(shortage) => shortage,
        Err(error) => unusable(format!("{shown} cannot be written ({error})"), "check that disk".to_owned()),
    }
}
