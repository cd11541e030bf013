//! Measures the file systems of the data directory, the state disk and the container engines, and keeps their history in
//! a file, which changes once an hour.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::show_path;
use quorate_host::layout::DataLayout;
use quorate_model::fill_history::{FillHistory, FillLevel};
use quorate_model::host_room::DiskFill;
use quorate_model::spec::ContainerEngine;
use quorate_model::units::{MemoryMib, WallMs};
use serde::{Deserialize, Serialize};

const HISTORY_FILE: &str = "disk-history.json";

#[derive(Clone)]
pub(super) struct WatchedDisk {
    pub(super) fill: DiskFill,
    pub(super) device: u64,
    pub(super) bytes: FillLevel,
    /// The used bytes, or the used inodes if [`DiskFill::counts_files`].
    pub(super) used: u64,
    /// The engines that keep their data here.
    pub(super) engines: Vec<ContainerEngine>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DiskHistories {
    /// The histories of bytes and of inodes, by path.
    disks: BTreeMap<String, (FillHistory, FillHistory)>,
    /// The last known folder of each engine, because an engine may stop answering just when its disk is full.
    engines: BTreeMap<ContainerEngine, PathBuf>,
}

impl DiskHistories {
    /// A missing or damaged file only delays the next forecast.
    pub(super) fn load(layout: &DataLayout) -> Self {
        let bytes = std::fs::read(layout.root().join(HISTORY_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn save(&self, layout: &DataLayout) -> std::io::Result<()> {
        replace_file(&layout.root().join(HISTORY_FILE), &serde_json::to_vec(self)?, Durability::Unsynced)
    }

    /// Returns each file system once, under the first of its folders.
    pub(super) fn measure(
        &mut self,
        layout: &DataLayout,
        engines: Vec<(ContainerEngine, PathBuf)>,
        now: WallMs,
    ) -> Vec<WatchedDisk> {
        let before = self.clone();
        self.engines.extend(engines);
        let mut folders = vec![(None, layout.root().to_owned())];
        folders.extend(layout.state_root().canonicalize().ok().map(|folder| (None, folder)));
        folders.extend(self.engines.iter().map(|(engine, folder)| (Some(*engine), folder.clone())));
        let mut disks: Vec<WatchedDisk> = Vec::new();
        for (engine, folder) in folders {
            let Ok(device) = folder.metadata().map(|about| about.dev()) else { continue };
            if let Some(known) = disks.iter_mut().find(|disk| disk.device == device) {
                known.engines.extend(engine);
            } else if let Ok(sizes) = rustix::fs::statvfs(&folder) {
                let bytes = FillLevel {
                    used: sizes.f_blocks.saturating_sub(sizes.f_bfree).saturating_mul(sizes.f_frsize),
                    free: sizes.f_bavail.saturating_mul(sizes.f_frsize),
                };
                let inodes =
                    FillLevel { used: sizes.f_files.saturating_sub(sizes.f_ffree), free: sizes.f_ffree };
                let fill = self.judge(show_path(&folder), bytes, inodes, now);
                let used = if fill.counts_files() { inodes.used } else { bytes.used };
                disks.push(WatchedDisk { fill, device, bytes, used, engines: engine.into_iter().collect() });
            }
        }
        self.disks.retain(|path, _| disks.iter().any(|disk| disk.fill.path == *path));
        if *self != before
            && let Err(error) = self.save(layout)
        {
            tracing::debug!(%error, "cannot save the history of the disks");
        }
        disks
    }

    fn judge(&mut self, path: String, bytes: FillLevel, inodes: FillLevel, now: WallMs) -> DiskFill {
        let (of_bytes, of_inodes) = self.disks.entry(path.clone()).or_default();
        let space = of_bytes.observe(bytes, now);
        let files = of_inodes.observe(inodes, now);
        DiskFill {
            path,
            used_percent: bytes.percent(),
            inodes_percent: inodes.percent(),
            free_mib: MemoryMib(bytes.free >> 20),
            full_in_ms: space.full_in.into_iter().chain(files.full_in).map(|time| time.0).min(),
            low_space: space.is_low,
            low_inodes: files.is_low,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_the_samples_and_the_folder_of_a_silent_engine() {
        let folder = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(folder.path());
        std::fs::write(folder.path().join(HISTORY_FILE), "{torn").unwrap();
        let mut first = DiskHistories::load(&layout);
        first.measure(&layout, vec![(ContainerEngine::Docker, folder.path().to_owned())], WallMs(0));
        first.measure(&layout, Vec::new(), WallMs(3_600_000));
        let mut second = DiskHistories::load(&layout);
        assert_eq!(second, first);
        let disks = second.measure(&layout, Vec::new(), WallMs(3_600_000));
        assert_eq!(disks.len(), 1);
        assert_eq!(disks[0].engines, [ContainerEngine::Docker]);
    }
}
