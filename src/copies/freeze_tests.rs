//! The freeze of a standby copy in a watched tree: it looks only at what changed, and misses nothing.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::stamps::has_reliable_times;
use crate::support_tests::{CopyPair, MappedByte, await_calm};
use crate::tuning::Tuning;

/// A watched tree with the calm files `busy/file` and `calm/file`. It lies on a disk where the host has a reliable one.
fn make_tree() -> (tempfile::TempDir, CopyPair) {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = CopyPair::new(dir.path(), "db");
    pair.tuning = Tuning { watch_from_entries: 0, catch_up_after: Duration::MAX, ..pair.tuning };
    for folder in ["busy", "calm"] {
        fs::create_dir(pair.source.join(folder)).unwrap();
        fs::write(pair.source.join(folder).join("file"), "old").unwrap();
    }
    await_calm();
    (dir, pair)
}

fn is_watchable(pair: &CopyPair) -> bool {
    has_reliable_times(OpenFolder::open(&pair.source).unwrap(), &pair.tuning).unwrap()
}

fn open_for_writing(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

/// Makes a standby copy with `change` just before the first freeze. Returns the number of freezes, and whether the
/// folder `calm` was opened during one.
fn copy_with(pair: &mut CopyPair, change: impl FnOnce()) -> (u32, bool) {
    let mut change = Some(change);
    let mut freezes = 0;
    let mut spy = None;
    let mut was_opened = false;
    let calm = pair.source.join("calm");
    let at_freeze = |is_frozen| {
        if is_frozen {
            freezes += 1;
            if let Some(change) = change.take() {
                change();
            }
            let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
            inotify::add_watch(&events, &calm, WatchFlags::OPEN).unwrap();
            spy = Some(events);
        } else {
            was_opened |= rustix::io::read(spy.take().unwrap(), &mut [0_u8; 4_096]).is_ok();
        }
    };
    let pieces = pair.read_frozen(|| (), at_freeze).unwrap();
    pair.write(pieces).unwrap();
    (freezes, was_opened)
}

#[test]
fn writes_through_mmap_arrive_without_a_look_at_calm_folders() {
    // The file stays mapped, stays open without its mapping, or is closed before the freeze.
    for (keeps_mapping, keeps_file) in [(true, false), (false, true), (false, false)] {
        let (_dir, mut pair) = make_tree();
        let file = open_for_writing(&pair.source.join("busy/file"));
        let mapping = MappedByte::new(&file);
        mapping.write(b'a');
        await_calm();
        let mut kept = (None, None);
        let looks = copy_with(&mut pair, || {
            mapping.write(b'b');
            kept = (keeps_mapping.then_some(mapping), keeps_file.then_some(file));
        });
        assert_eq!(fs::read(pair.copy.join("busy/file")).unwrap(), b"bld");
        assert_eq!(looks, (1, !is_watchable(&pair)), "{keeps_mapping} {keeps_file}");
    }
}

#[test]
fn a_renamed_folder_arrives_with_its_changes_without_a_look_at_calm_folders() {
    let (_dir, mut pair) = make_tree();
    let source = pair.source.clone();
    let looks = copy_with(&mut pair, || {
        fs::rename(source.join("busy"), source.join("renamed")).unwrap();
        fs::write(source.join("renamed/file"), "new").unwrap();
    });
    assert_eq!(fs::read(pair.copy.join("renamed/file")).unwrap(), b"new");
    assert!(!pair.copy.join("busy").exists());
    assert_eq!(looks, (1, !is_watchable(&pair)));
}

#[test]
fn a_write_through_a_passing_name_causes_a_second_freeze() {
    let (dir, mut pair) = make_tree();
    let file = pair.source.join("calm/file");
    let (freezes, _) = copy_with(&mut pair, || {
        let passing = dir.path().join("passing");
        fs::hard_link(file, &passing).unwrap();
        fs::write(&passing, "new").unwrap();
        fs::remove_file(passing).unwrap();
    });
    assert_eq!(fs::read(pair.copy.join("calm/file")).unwrap(), b"new");
    assert_eq!(freezes, 1 + u32::from(is_watchable(&pair)));
}

/// The page is dirty already, so the write changes no time, and the only event is for the name that is gone.
#[test]
fn a_young_file_that_is_mapped_by_a_removed_name_is_read_again() {
    let (_dir, mut pair) = make_tree();
    pair.tuning.calm_seconds = 3_600;
    let draft = pair.source.join("busy/draft");
    fs::write(&draft, "old").unwrap();
    let mapping = MappedByte::new(&open_for_writing(&draft));
    mapping.write(b'a');
    fs::hard_link(&draft, pair.source.join("busy/final")).unwrap();
    fs::remove_file(draft).unwrap();
    copy_with(&mut pair, move || mapping.write(b'b'));
    assert_eq!(fs::read(pair.copy.join("busy/final")).unwrap(), b"bld");
}

#[test]
fn a_write_after_the_thaw_is_not_in_the_copy_and_causes_no_second_freeze() {
    let (_dir, mut pair) = make_tree();
    let file = pair.source.join("calm/file");
    let mut freezes = 0;
    let at_freeze = |is_frozen| if is_frozen { freezes += 1 } else { fs::write(&file, "new").unwrap() };
    let pieces = pair.read_frozen(|| (), at_freeze).unwrap();
    pair.write(pieces).unwrap();
    assert_eq!((fs::read(pair.copy.join("calm/file")).unwrap(), freezes), (b"old".to_vec(), 1));
}
