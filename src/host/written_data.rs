//! Tells whether anything has changed in the data that a container can write, since it first started.
//!
//! The kernel stamps a file or folder at each change, and no program can set that stamp (the ctime). So a start only has to
//! note the time, and a release that succeeds reads no volume. The stamp does not say who wrote, so a write of any other
//! program counts too.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use quorate_model::ids::SlotId;
use quorate_model::spec::{DEFAULT_STATE_DIR, ServiceSpec, Workload};
use quorate_model::units::{BootMs, Millis, WallMs};
use rustix::fs::{FileType, Stat};

use crate::beneath::{OpenFolder, file_type, show_path};
use crate::folder_proof::is_empty;
use crate::layout::DataLayout;
use crate::stack_folder::list_volume_folders;
use crate::system::{boot_now, wall_now};

/// A failed release waits for the inspection, perhaps while its site is down.
const INSPECTION_TIME: Millis = Millis(20_000);
/// No container starts this quickly, so a clock that was set back by less hides no write.
const CLOCK_TOLERANCE: Millis = Millis(20);
/// The file systems that take their stamps from this host's clock: ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0x0102_1994, 0x794C_7630];

/// What is noted just before a container first starts.
#[derive(Debug, Clone)]
pub struct DataWatch {
    layout: DataLayout,
    slot: SlotId,
    spec: Arc<ServiceSpec>,
    since: WallMs,
    since_boot: BootMs,
    /// The paths that were neither missing nor an empty folder.
    filled: BTreeSet<PathBuf>,
}

impl DataWatch {
    pub fn begin(layout: &DataLayout, slot: &SlotId, spec: &Arc<ServiceSpec>) -> anyhow::Result<Self> {
        Ok(Self {
            filled: list_filled_paths(layout, slot, spec)?,
            layout: layout.clone(),
            slot: slot.clone(),
            spec: spec.clone(),
            since_boot: boot_now(),
            since: wall_now(),
        })
    }

    /// The error says what has changed, or why that is unknown.
    pub fn check_unchanged(&self) -> anyhow::Result<()> {
        let passed = boot_now().duration_since(self.since_boot);
        ensure!(wall_now() + CLOCK_TOLERANCE >= self.since + passed, "the host's clock was set back");
        // A start prepares an empty volume again, so the stamp of an empty folder says nothing.
        let filled = list_filled_paths(&self.layout, &self.slot, &self.spec)?;
        if let Some(path) = filled.symmetric_difference(&self.filled).next() {
            bail!("{} was filled or emptied", show_path(path));
        }
        let deadline = boot_now() + INSPECTION_TIME;
        filled.iter().try_for_each(|path| self.check_tree(path, deadline).with_context(|| show_path(path)))
    }

    fn check_tree(&self, path: &Path, deadline: BootMs) -> anyhow::Result<()> {
        let root = rustix::fs::stat(path)?;
        let is_local = LOCAL_FILE_SYSTEMS.contains(&(rustix::fs::statfs(path)?.f_type as u32));
        ensure!(is_local, "its file system may have another clock");
        ensure!(!self.is_stamped(&root), "it has changed");
        match file_type(&root) {
            FileType::Directory => {}
            FileType::RegularFile | FileType::Socket => return Ok(()),
            _ => bail!("writes to a device leave no stamp"),
        }
        OpenFolder::open(path)?.visit_tree(|_, below, stat| {
            ensure!(!self.is_stamped(stat), "{} has changed", show_path(below));
            let is_mounted = file_type(stat) == FileType::Directory && stat.st_dev != root.st_dev;
            ensure!(!is_mounted, "{} is another file system", show_path(below));
            ensure!(boot_now() < deadline, "it has too many files to inspect");
            Ok(())
        })
    }

    fn is_stamped(&self, stat: &Stat) -> bool {
        // Some file systems keep only whole seconds.
        let fraction = if stat.st_ctime_nsec == 0 { 999 } else { i128::from(stat.st_ctime_nsec) / 1_000_000 };
        i128::from(stat.st_ctime) * 1_000 + fraction >= i128::from(self.since.0)
    }
}

fn list_filled_paths(
    layout: &DataLayout,
    slot: &SlotId,
    spec: &ServiceSpec,
) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut filled = BTreeSet::new();
    for path in list_writable_paths(layout, slot, spec)? {
        match OpenFolder::open(&path).and_then(|folder| is_empty(&folder)) {
            Ok(true) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Ok(false) | Err(_) => _ = filled.insert(path),
        }
    }
    Ok(filled)
}

fn list_writable_paths(
    layout: &DataLayout,
    slot: &SlotId,
    spec: &ServiceSpec,
) -> anyhow::Result<Vec<PathBuf>> {
    let Workload::Container(container) = &spec.workload else { bail!("a process can write anywhere") };
    let mut paths = Vec::new();
    for mount in container.mounts.iter().filter(|mount| !mount.read_only) {
        ensure!(mount.source.starts_with('/'), "the engine keeps the volume {}", mount.source);
        paths.push(PathBuf::from(&mount.source));
    }
    let named = &spec.container_options().volumes;
    let owner = spec.stack_owner();
    let is_known = named.iter().all(|volume| volume.read_only || volume.from.as_ref() == owner);
    ensure!(is_known, "another service keeps one of its volumes");
    let state = match owner {
        Some(owner) => layout.instance_dir(&owner.first_slot()).join(DEFAULT_STATE_DIR),
        None => layout.instance_dir(slot).join(spec.volumes_dir()),
    };
    if spec.mounts_whole_state() {
        paths.push(state);
    } else if owner.is_some() || state.try_exists()? {
        for (folder, volume) in list_volume_folders(&OpenFolder::open(&state)?)? {
            let mut mounts = named.iter().filter(|it| it.name == volume).peekable();
            let is_of_image = mounts.peek().is_none() && (owner.is_none() || spec.uses_stack_volume(&volume));
            if is_of_image || mounts.any(|it| !it.read_only) {
                paths.push(state.join(folder));
            }
        }
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    /// Waits until the kernel's coarse clock, from which the stamps come, has passed this time.
    fn await_stamp(folder: &Path, time: WallMs) {
        let read = || {
            fs::write(folder.join("clock"), "x").unwrap();
            let stamp = fs::metadata(folder.join("clock")).unwrap().modified().unwrap();
            stamp.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis()
        };
        while read() <= u128::from(time.0) {}
    }

    #[test]
    fn every_kind_of_write_is_found_but_no_read_and_no_write_to_what_is_read_only() {
        let cases = [
            ("cat state/rows/deep/page host/file; chmod 700 state/empty; echo > state/logs/line", true),
            ("echo > state/rows/deep/page; touch -d 2001-01-01 state/rows/deep/page", false),
            ("rm state/rows/deep/page", false),
            ("rm -r state/rows/deep", false),
            ("chmod 600 host/file", false),
            ("touch state/empty/first", false),
        ];
        for (script, is_unchanged) in cases {
            let dir = tempfile::tempdir().unwrap();
            let layout = DataLayout::new(dir.path());
            let slot: SlotId = "db/0".parse().unwrap();
            let folder = layout.instance_dir(&slot);
            fs::create_dir_all(&folder).unwrap();
            let run = |script: &str| {
                let shell =
                    std::process::Command::new("sh").current_dir(&folder).args(["-ec", script]).status();
                assert!(shell.unwrap().success());
            };
            run("mkdir -p state/rows/deep state/empty state/logs host; touch state/rows/deep/page host/file");
            let text = format!(
                "name: db\nexecutor: docker\nstate: {{dir: state}}\nspec: {{image: db, mounts: ['{}/host:/host'], \
                 volumes: ['rows:/rows', 'empty:/empty', 'logs:/logs:ro']}}",
                folder.display()
            );
            let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
            await_stamp(dir.path(), wall_now());
            let watch = DataWatch::begin(&layout, &slot, &spec).unwrap();
            await_stamp(dir.path(), watch.since);
            run(script);
            assert_eq!(watch.check_unchanged().is_ok(), is_unchanged, "{script}");
        }
    }
}
