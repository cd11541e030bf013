//! Finds the largest users of the disks that are low, by walking the node's folders and asking the engines.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::layout::{DELETED, DataLayout, INSTANCES, STANDBY, parse_slot_dir_name};
use quorate_host::state_disk::{list_entries, list_state_roots};
use quorate_model::host_room::{DiskContent, DiskUser};
use rustix::fs::FileType;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::disks::WatchedDisk;
use crate::context::NodeContext;

const MAX_USERS: usize = 4;
/// A survey is repeated after the first time if a disk's used share has changed, and else after the second.
const REPEAT_AFTER: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(6 * 3_600));
/// A new warning waits this long for the survey, so that its notification usually names the users.
const SURVEY_PATIENCE: Duration = Duration::from_secs(10);
const ENGINE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct DiskUserSurvey {
    running: Option<JoinHandle<Vec<DiskUser>>>,
    /// When the last survey ended, and the used shares of the disks that it covered.
    ended: Option<Instant>,
    shares: Vec<u8>,
    users: Vec<DiskUser>,
}

impl DiskUserSurvey {
    /// Starts a survey if one is due, and returns the latest result.
    pub(super) async fn update(
        &mut self,
        context: &Arc<NodeContext>,
        disks: &[WatchedDisk],
    ) -> Vec<DiskUser> {
        let low: Vec<WatchedDisk> = disks.iter().filter(|disk| disk.fill.is_low()).cloned().collect();
        let shares: Vec<u8> = low.iter().map(|disk| disk.fill.highest_percent()).collect();
        let pause = if shares == self.shares { REPEAT_AFTER.1 } else { REPEAT_AFTER.0 };
        let is_due = shares.len() != self.shares.len() || self.ended.is_some_and(|at| at.elapsed() >= pause);
        if is_due && self.running.is_none() {
            self.shares = shares;
            self.running = Some(tokio::spawn(find_users(context.clone(), low)));
        }
        if let Some(mut running) = self.running.take() {
            let outcome = timeout(SURVEY_PATIENCE, &mut running).await;
            match outcome {
                Ok(found) => {
                    self.users = found.unwrap_or_default();
                    self.ended = Some(Instant::now());
                }
                Err(_) => self.running = Some(running),
            }
        }
        self.users.clone()
    }
}

async fn find_users(context: Arc<NodeContext>, disks: Vec<WatchedDisk>) -> Vec<DiskUser> {
    let mut users = Vec::new();
    for WatchedDisk { fill, device, used, engines, .. } in disks {
        let counts_files = fill.counts_files();
        let shared = context.clone();
        let walk = move || {
            let folders = list_folders(&shared.local_work.layout).into_iter();
            let here = folders.filter(|(_, path)| {
                path.symlink_metadata().is_ok_and(|about| about.is_dir() && about.dev() == device)
            });
            let is_stopping = || *shared.wakeups.stopping.borrow();
            here.map(|(content, path)| (content, measure_tree(&path, counts_files, &is_stopping)))
                .collect::<Vec<_>>()
        };
        let mut amounts = tokio::task::spawn_blocking(walk).await.unwrap_or_default();
        for engine in engines {
            // An engine knows only sizes.
            if !counts_files
                && let Some(store) = context.local_work.image_store(engine)
                && let Ok(Ok(contents)) = timeout(ENGINE_TIMEOUT, store.measure_contents()).await
            {
                amounts.extend(contents);
            }
        }
        for (content, amount) in rank_contents(amounts, used) {
            users.push(DiskUser { disk: fill.path.clone(), content, counts_files, amount });
        }
    }
    users
}

fn list_folders(layout: &DataLayout) -> Vec<(DiskContent, PathBuf)> {
    let mut folders = vec![
        (DiskContent::ServiceLogs, layout.root().join("logs")),
        (DiskContent::SystemLogs, PathBuf::from("/var/log")),
    ];
    for root in list_state_roots(layout) {
        folders.push((DiskContent::StandbyCopies, root.join(STANDBY)));
        folders.push((DiskContent::PutAside, root.join(DELETED)));
        let instances = list_entries(&root.join(INSTANCES)).unwrap_or_default();
        folders.extend(instances.into_iter().filter_map(|path| {
            let slot = parse_slot_dir_name(path.file_name()?.to_str()?)?;
            Some((DiskContent::Data(slot.service), path))
        }));
    }
    folders
}

/// Sums the allocated bytes or the files below a folder, without following links or entering other file systems.
fn measure_tree(path: &Path, counts_files: bool, is_stopping: &dyn Fn() -> bool) -> u64 {
    let Ok(folder) = OpenFolder::open(path) else { return 0 };
    let Ok(top) = folder.stat() else { return 0 };
    // Each hard link carries its share of the file.
    let mut sum = 0.0_f64;
    let walked = folder.visit_branches(|_, _, stat| {
        anyhow::ensure!(!is_stopping(), "the node is stopping");
        let is_here = stat.st_dev == top.st_dev;
        if is_here {
            let links = if file_type(stat) == FileType::Directory { 1 } else { stat.st_nlink.max(1) };
            let amount = if counts_files { 1.0 } else { stat.st_blocks as f64 * 512.0 };
            sum += amount / links as f64;
        }
        Ok(is_here)
    });
    if let Err(error) = walked {
        tracing::debug!(%error, "only a part of {} was measured", path.display());
    }
    sum.round() as u64
}

/// Adds the rest of the `used` amount as other files, and returns the largest contents that have more than 1 % of it.
fn rank_contents(amounts: Vec<(DiskContent, u64)>, used: u64) -> Vec<(DiskContent, u64)> {
    let rest = amounts.iter().fold(used, |rest, (_, amount)| rest.saturating_sub(*amount));
    let mut sums = BTreeMap::from([(DiskContent::Other, rest)]);
    for (content, amount) in amounts {
        let sum = sums.entry(content).or_default();
        *sum = amount.saturating_add(*sum);
    }
    let mut ranked: Vec<_> = sums.into_iter().filter(|(_, amount)| *amount > used / 100).collect();
    ranked.sort_by_key(|(_, amount)| Reverse(*amount));
    ranked.truncate(MAX_USERS);
    ranked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_and_links_take_no_room() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        std::fs::File::create(path.join("sparse")).unwrap().set_len(1 << 30).unwrap();
        std::fs::hard_link(path.join("sparse"), path.join("again")).unwrap();
        std::os::unix::fs::symlink(".", path.join("link")).unwrap();
        assert_eq!(measure_tree(path, true, &|| false), 2);
        assert!(measure_tree(path, false, &|| false) < 100_000);
    }

    #[test]
    fn what_nothing_explains_is_ranked_as_other_files() {
        let amounts =
            vec![(DiskContent::PutAside, 200), (DiskContent::SystemLogs, 5), (DiskContent::PutAside, 100)];
        assert_eq!(rank_contents(amounts, 1_000), [(DiskContent::Other, 695), (DiskContent::PutAside, 300)]);
    }
}
