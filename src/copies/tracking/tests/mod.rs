//! Tests tracking on disks that the tests make. `QUORATE_DISK` names a mounted one instead.

mod drawn;
mod faults;
mod mirrors;
mod volumes;
mod writes;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_host::beneath::OpenFolder;
use tempfile::TempDir;

use super::pages::PAGE_BYTES;
use super::trace::SharedTrace;
use super::{Untraced, WriteTracker};
use crate::fidelity_tests::{Mounted, run_script};
use crate::progress::CopyProgress;
use crate::protocol::StatePiece;
use crate::salvage::salvage_draft;
use crate::support_tests::{CopyPair, require_tree_tools};

const MIB: u64 = 1 << 20;
const EXT4: &str = "mkfs.ext4 -q -b 4096 -O has_journal";
const XFS: &str = "mkfs.xfs -q -m reflink=1";

/// A state folder on a partition of its own. The copies and the node's files lie elsewhere.
struct TestDisk {
    tracker: Arc<WriteTracker>,
    state: TempDir,
    _mount: Option<Mounted>,
    outside: TempDir,
}

impl TestDisk {
    fn new(mkfs: &str, options: &str) -> Self {
        let given = std::env::var_os("QUORATE_DISK").map(PathBuf::from);
        let outside =
            if given.is_some() { tempfile::tempdir() } else { tempfile::tempdir_in("/dev/shm") }.unwrap();
        let mut mount = None;
        let root = given.unwrap_or_else(|| {
            require_tree_tools();
            // The kernel detaches the device once it is unmounted.
            let script = format!(
                "truncate -s 330M image; mkdir disk
                device=$(losetup --partscan --find --show image); trap 'losetup --detach $device' EXIT
                addpart $device 1 10240 655360
                {mkfs} ${{device}}p1; mount -o {options} ${{device}}p1 disk"
            );
            run_script(outside.path(), &script);
            let root = outside.path().join("disk");
            mount = Some(Mounted(root.clone()));
            root
        });
        let tracker = WriteTracker::new(outside.path(), true);
        Self { tracker, state: tempfile::tempdir_in(root).unwrap(), _mount: mount, outside }
    }

    /// A disk with a file `table` of 8 MiB.
    fn with_table() -> (Self, File) {
        let disk = Self::new(EXT4, "rw");
        let table = File::create_new(disk.state.path().join("table")).unwrap();
        table.write_all_at(&vec![1; 8 * MIB as usize], 0).unwrap();
        (disk, table)
    }

    fn create_pair(&self, name: &str) -> CopyPair {
        let mut pair = CopyPair::new(self.outside.path(), name);
        pair.source = self.state.path().to_owned();
        pair.tracker = Some(self.tracker.clone());
        // No file becomes calm, however slow the machine is.
        pair.tuning.calm_seconds = 3_600;
        pair
    }

    fn open(&self) -> OpenFolder {
        OpenFolder::open(self.state.path()).unwrap()
    }

    fn trace(&self) -> SharedTrace {
        self.tracker.find_trace(&self.open(), true).unwrap()
    }
}

fn read_files(folder: &Path) -> Vec<(std::ffi::OsString, Vec<u8>)> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    let mut files: Vec<_> =
        entries.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap())).collect();
    files.sort();
    files
}

fn count_sent(pieces: &[StatePiece]) -> u64 {
    let mut progress = CopyProgress::default();
    pieces.iter().for_each(|piece| progress.add_piece(piece));
    progress.sent
}

/// Makes a standby copy, requires it to equal its source, and returns the bytes that were sent.
#[track_caller]
fn copy_frozen(pair: &mut CopyPair) -> u64 {
    let pieces = pair.read_frozen(|| (), |_| ()).unwrap();
    let sent = count_sent(&pieces);
    pair.write(pieces).unwrap();
    assert!(read_files(&pair.source) == read_files(&pair.copy));
    sent
}

/// The bytes that this thread has read. The queued reads of a traced file show only among those from the disk.
fn count_read(is_traced: bool) -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let read = |label: &str| -> u64 {
        counters.lines().find_map(|line| line.strip_prefix(label)).unwrap().parse().unwrap()
    };
    read("rchar: ") + if is_traced { read("read_bytes: ") } else { 0 }
}

#[test]
fn each_copy_gets_the_pages_that_it_lacks_and_a_traced_freeze_reads_no_others() {
    for is_traced in [true, false] {
        let (mut disk, table) = TestDisk::with_table();
        disk.tracker = WriteTracker::new(disk.outside.path(), is_traced);
        let mut one = disk.create_pair("one");
        let mut other = disk.create_pair("other");
        assert_eq!([copy_frozen(&mut one), copy_frozen(&mut other)], [8 * MIB; 2]);
        table.write_all_at(b"row", 3 * MIB).unwrap();
        assert_eq!(copy_frozen(&mut one), PAGE_BYTES);
        table.write_all_at(b"row", 3 * MIB + 5 * PAGE_BYTES).unwrap();
        assert_eq!([copy_frozen(&mut other), copy_frozen(&mut one)], [2 * PAGE_BYTES, PAGE_BYTES]);

        let mut read = Vec::new();
        let at_freeze = |_| {
            table.write_all_at(b"row", 5 * MIB).unwrap();
            read.push(count_read(is_traced));
        };
        assert_eq!(count_sent(&one.read_frozen(|| (), at_freeze).unwrap()), PAGE_BYTES);
        assert_eq!((read[1] - read[0]) / MIB, if is_traced { 0 } else { 8 });
    }
}

#[test]
fn a_copy_is_not_sent_again_when_tracking_begins_or_ends() {
    let (disk, _table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    let sent = [None, Some(disk.tracker.clone()), None].map(|tracker| {
        pair.tracker = tracker;
        copy_frozen(&mut pair)
    });
    assert_eq!(sent, [8 * MIB, 0, 0]);
}

#[test]
fn an_interrupted_copy_of_a_busy_file_lacks_only_the_rest_and_the_changed_pages() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    File::options().write(true).open(pair.copy.join("table")).unwrap().set_len(6 * MIB + 100).unwrap();
    pair.manifest = salvage_draft(&OpenFolder::open(&pair.copy).unwrap()).unwrap();
    for block in 0..6 {
        table.write_all_at(b"row", block * (MIB + PAGE_BYTES)).unwrap();
    }
    assert_eq!(copy_frozen(&mut pair), 2 * MIB + 6 * PAGE_BYTES);
}

#[test]
fn an_untested_file_system_is_copied_without_the_trace() {
    for (mkfs, options, why) in [
        (EXT4, "data=journal", Untraced::MountOption("data=journal")),
        ("mkfs.ext4 -q -b 1024", "rw", Untraced::FileSystem),
    ] {
        let disk = TestDisk::new(mkfs, options);
        assert_eq!(disk.tracker.explain_untraced(&disk.open()).as_ref(), Some(&why));
        assert_eq!(disk.tracker.check_folder(&disk.open()), Err(why));
        fs::write(disk.state.path().join("table"), vec![1; 5 * MIB as usize]).unwrap();
        copy_frozen(&mut disk.create_pair("db"));
    }
}
