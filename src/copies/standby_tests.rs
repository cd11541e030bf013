//! Tests standby copies from sender to store: only a complete copy counts, and only differences are sent.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::DataLayout;
use quorate_host::system::{Account, boot_id};
use quorate_model::standby::StandbyRecord;
use quorate_model::units::BootMs;
use quorate_transport::message::encode_message;
use sha2::{Digest as _, Sha256};

use crate::checked_file::write_checked;
use crate::progress::CopyProgress;
use crate::protocol::StandbyAnswer;
use crate::reader::{PassOptions, StateReader};
use crate::seal::compute_seal;
use crate::standby_sender::{Freezer, SnapshotFolder, send_frozen_folder};
use crate::standby_store::StandbyStore;

/// An instance that keeps one value in two files, and has changed only the first when the first pass reads them.
struct TwoFileWriter {
    folder: PathBuf,
    value: &'static str,
    thaw_at: Option<BootMs>,
    stays_still: bool,
    is_frozen: bool,
}

impl Freezer for TwoFileWriter {
    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
        fs::write(self.folder.join("second"), self.value)?;
        self.is_frozen = true;
        Ok(self.thaw_at)
    }

    fn frozen_processes(&self) -> &[u32] {
        &[]
    }

    fn thaw(&mut self) -> anyhow::Result<()> {
        self.is_frozen = false;
        ensure!(self.stays_still, "it ran");
        Ok(())
    }
}

pub(crate) fn build_record(bytes: u64) -> StandbyRecord {
    StandbyRecord {
        generation: "1.5".parse().unwrap(),
        epoch: Default::default(),
        boot: boot_id().unwrap(),
        asked_at: BootMs(0),
        taken_at: Default::default(),
        bytes,
        loss: None,
        number: 0,
    }
}

struct StandbyPair {
    dir: tempfile::TempDir,
    writer: TwoFileWriter,
    store: StandbyStore,
}

impl StandbyPair {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("state");
        fs::create_dir(&folder).unwrap();
        let store = StandbyStore::new(&DataLayout::new(dir.path()), "db/0".parse().unwrap());
        let writer = TwoFileWriter { folder, value: "", thaw_at: None, stays_still: true, is_frozen: false };
        Self { dir, writer, store }
    }

    /// Writes a value and copies the folder over a link that breaks after `messages` messages. Returns the bytes sent.
    fn copy(&mut self, value: &'static str, messages: usize) -> anyhow::Result<u64> {
        let folder = self.writer.folder.clone();
        self.writer.value = value;
        fs::write(folder.join("first"), value)?;
        fs::write(folder.join("second"), "not yet")?;
        let account = Account::current()?;
        let owners = FileOwners::load(&account);
        let reader = StateReader::for_this_host(&account, &owners);
        let mut update = self.store.begin_update()?;
        update.inspect()?;
        let mut answers = Vec::new();
        let mut progress = CopyProgress::default();
        let open = || Ok(OpenFolder::open(&folder)?);
        let sent = send_frozen_folder(
            &reader,
            open,
            PassOptions::new(&update.manifest(), true),
            self.dir.path(),
            &mut self.writer,
            |piece| {
                progress.add_piece(&piece);
                answers.push(Ok(StandbyAnswer::Piece(piece)));
                Ok(())
            },
        );
        assert!(!self.writer.is_frozen);
        answers.push(sent.map(|()| StandbyAnswer::Complete));
        let mut answers = answers.into_iter().take(messages);
        let bytes = update.receive(reader.owners, || answers.next().context("the link broke")?)?;
        update.commit(build_record(bytes), || Ok(()))?;
        Ok(progress.sent)
    }

    fn copy_path(&self) -> Option<String> {
        Some(self.store.find_copy()?.to_found_folder().report.path)
    }

    fn read_copy(&self) -> [String; 2] {
        let path = self.copy_path().unwrap();
        ["first", "second"].map(|name| fs::read_to_string(Path::new(&path).join(name)).unwrap())
    }
}

#[test]
fn a_transfer_that_breaks_at_any_message_leaves_the_previous_copy() {
    let mut pair = StandbyPair::new();
    pair.copy("old", usize::MAX).unwrap();
    let mut messages = 0;
    while pair.copy("new", messages).is_err() {
        assert_eq!(pair.read_copy(), ["old", "old"], "after {messages} messages");
        messages += 1;
        assert!(messages < 100);
    }
    assert!(messages > 8);
    assert_eq!(pair.read_copy(), ["new", "new"]);
}

#[test]
fn a_first_copy_continues_where_it_was_interrupted() {
    let mut pair = StandbyPair::new();
    let inner = pair.writer.folder.join("inner");
    fs::create_dir(&inner).unwrap();
    fs::write(inner.join("a"), "linked").unwrap();
    fs::hard_link(inner.join("a"), inner.join("b")).unwrap();
    std::os::unix::fs::symlink("a", inner.join("c")).unwrap();
    fs::write(inner.join("large"), vec![1; 8 << 20]).unwrap();
    pair.copy("old", 55).unwrap_err();
    assert_eq!(pair.copy_path(), None);
    assert_eq!(pair.copy("new", usize::MAX).unwrap() >> 20, 2);
    assert_eq!(pair.read_copy(), ["new", "new"]);
    let copy = PathBuf::from(pair.copy_path().unwrap()).join("inner");
    for name in ["a", "b", "c", "large"] {
        assert!(fs::read(copy.join(name)).unwrap() == fs::read(inner.join(name)).unwrap(), "{name}");
    }
}

#[test]
fn a_copy_is_dropped_if_its_freeze_was_too_short_or_did_not_last() {
    let mut pair = StandbyPair::new();
    pair.copy("old", usize::MAX).unwrap();
    pair.writer.thaw_at = Some(BootMs(0));
    assert!(pair.copy("late", usize::MAX).unwrap_err().to_string().contains("the largest is first"));
    pair.writer.thaw_at = None;
    pair.writer.stays_still = false;
    assert_eq!(pair.copy("torn", usize::MAX).unwrap_err().to_string(), "it ran");
    assert_eq!(pair.read_copy(), ["old", "old"]);
}

#[test]
fn the_whole_folder_and_a_changed_block_are_each_sent_once() {
    let mut pair = StandbyPair::new();
    let large = fs::File::create(pair.writer.folder.join("large")).unwrap();
    large.write_all_at(&vec![1; 6 << 20], 0).unwrap();
    let mut copy_mib = || pair.copy("value", usize::MAX).unwrap() >> 20;
    assert_eq!([copy_mib(), copy_mib()], [6, 0]);
    large.write_all_at(b"changed", 3 << 20).unwrap();
    assert_eq!([copy_mib(), copy_mib(), copy_mib()], [1, 0, 0]);
    let copied = fs::read(Path::new(&pair.copy_path().unwrap()).join("large")).unwrap();
    assert!(copied == fs::read(pair.writer.folder.join("large")).unwrap());
}

#[test]
fn a_store_of_0_12_is_built_on_and_loses_its_spare() {
    let mut pair = StandbyPair::new();
    fs::write(pair.writer.folder.join("large"), vec![1; 2 << 20]).unwrap();
    pair.copy("old", usize::MAX).unwrap();
    let manifest = pair.store.begin_update().unwrap().manifest();
    let spare = PathBuf::from(pair.copy_path().unwrap());
    let holder = OpenFolder::open(spare.parent().unwrap()).unwrap();
    holder.rename("a", &holder, "b").unwrap();
    fs::create_dir(&spare).unwrap();
    let seal = compute_seal(&holder.open_folder("b").unwrap()).unwrap();
    write_checked(&holder, "b.seal", &[&Sha256::digest(&manifest)[..], &seal[..]].concat()).unwrap();
    write_checked(&holder, "b.manifest", &manifest).unwrap();
    write_checked(&holder, "record", &encode_message(&(1_usize, build_record(0)))).unwrap();
    assert_eq!(pair.read_copy(), ["old", "old"]);
    assert_eq!(pair.store.begin_update().unwrap().manifest(), manifest);
    assert_eq!(pair.copy("new", usize::MAX).unwrap() >> 20, 0);
    assert_eq!(pair.read_copy(), ["new", "new"]);
    assert!(!spare.exists() && !spare.with_file_name("b.manifest").exists());
}

#[test]
fn a_file_that_changes_under_a_new_second_name_keeps_the_copy_usable() {
    for (old, new) in [("x/file", "y/file"), ("y/file", "x/file")] {
        let mut pair = StandbyPair::new();
        let source = pair.writer.folder.clone();
        for name in ["x", "y"] {
            fs::create_dir(source.join(name)).unwrap();
        }
        fs::write(source.join(old), "rows").unwrap();
        pair.copy("old", usize::MAX).unwrap();
        fs::hard_link(source.join(old), source.join(new)).unwrap();
        fs::write(source.join(new), "more rows").unwrap();
        pair.copy("new", usize::MAX).unwrap();
        pair.store.read_copy().unwrap().unwrap().check_unchanged().unwrap();
        let copy = PathBuf::from(pair.copy_path().unwrap());
        assert_eq!(fs::read_to_string(copy.join(old)).unwrap(), "more rows");
    }
}

#[test]
fn a_lost_manifest_costs_no_second_transfer() {
    let mut pair = StandbyPair::new();
    fs::write(pair.writer.folder.join("large"), vec![1; 2 << 20]).unwrap();
    pair.copy("old", usize::MAX).unwrap();
    fs::remove_file(Path::new(&pair.copy_path().unwrap()).with_file_name("manifest-0")).unwrap();
    assert_eq!(pair.copy("new", usize::MAX).unwrap() >> 20, 0);
    assert_eq!(pair.read_copy(), ["new", "new"]);
}

#[test]
fn the_record_of_a_copy_that_was_taken_does_not_vouch_for_the_next_folder() {
    let mut pair = StandbyPair::new();
    pair.copy("old", usize::MAX).unwrap();
    fs::rename(pair.copy_path().unwrap(), pair.dir.path().join("taken")).unwrap();
    pair.writer.stays_still = false;
    pair.copy("torn", usize::MAX).unwrap_err();
    assert_eq!(pair.copy_path(), None);
}

#[test]
fn a_copy_whose_record_is_damaged_is_not_overwritten() {
    let mut pair = StandbyPair::new();
    for value in ["older", "old"] {
        pair.copy(value, usize::MAX).unwrap();
    }
    let copy = PathBuf::from(pair.copy_path().unwrap());
    fs::remove_file(copy.with_file_name("record")).unwrap();
    assert_eq!(pair.read_copy(), ["old", "old"]);
    fs::write(copy.with_file_name("record"), [0; 80]).unwrap();
    pair.writer.stays_still = false;
    pair.copy("torn", usize::MAX).unwrap_err();
    assert_eq!(pair.read_copy(), ["old", "old"]);

    fs::write(copy.with_file_name("second-record"), "").unwrap();
    pair.writer.stays_still = true;
    pair.copy("new", usize::MAX).unwrap_err();
    assert_eq!(fs::read_to_string(copy.join("first")).unwrap(), "old");
}

#[test]
fn a_copy_that_was_damaged_is_not_started_on_and_is_repaired() {
    let damages: [fn(&Path); 3] = [
        |side| fs::remove_file(side.join("calm")).unwrap(),
        |side| fs::write(side.join("calm"), "garbage").unwrap(),
        |side| fs::write(side.join("stray"), "").unwrap(),
    ];
    for damage in damages {
        let mut pair = StandbyPair::new();
        fs::write(pair.writer.folder.join("calm"), "rows").unwrap();
        for value in ["one", "two"] {
            pair.copy(value, usize::MAX).unwrap();
        }
        pair.store.read_copy().unwrap().unwrap().check_unchanged().unwrap();
        let copy = PathBuf::from(pair.copy_path().unwrap());
        damage(&copy);
        assert!(pair.store.read_copy().unwrap().unwrap().check_unchanged().is_err());
        pair.copy("cut off", 3).unwrap_err();
        assert!(pair.store.read_copy().unwrap().unwrap().check_unchanged().is_err());

        for value in ["three", "four"] {
            pair.copy(value, usize::MAX).unwrap();
            pair.store.read_copy().unwrap().unwrap().check_unchanged().unwrap();
            let copy = PathBuf::from(pair.copy_path().unwrap());
            assert_eq!(fs::read_to_string(copy.join("calm")).unwrap(), "rows");
            assert!(!copy.join("stray").exists());
        }
    }
}

#[test]
fn rot_that_keeps_size_and_time_is_not_started_on_and_is_repaired() {
    let mut pair = StandbyPair::new();
    fs::write(pair.writer.folder.join("calm"), "rows").unwrap();
    for value in ["one", "two"] {
        pair.copy(value, usize::MAX).unwrap();
    }
    let copy = PathBuf::from(pair.copy_path().unwrap());
    let path = copy.join("calm");
    let file = fs::File::options().write(true).open(&path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"c", 0).unwrap();
    file.set_modified(modified).unwrap();
    assert!(pair.store.read_copy().unwrap().unwrap().check_unchanged().is_err());

    for value in ["three", "four"] {
        pair.copy(value, usize::MAX).unwrap();
        pair.store.read_copy().unwrap().unwrap().check_unchanged().unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), "rows");
}

#[test]
fn a_snapshot_of_empty_files_is_refused_if_the_state_folder_has_data() {
    let folder = tempfile::tempdir().unwrap();
    let state = OpenFolder::open(folder.path()).unwrap();
    let account = Account::current().unwrap();
    let owners = FileOwners::load(&account);
    let is_sent = |(rows, dump): (&str, &str)| {
        fs::write(folder.path().join("table"), rows).unwrap();
        let snapshot = SnapshotFolder::create(&state, &state, 1).unwrap();
        fs::write(folder.path().join(snapshot.path()).join("dump"), dump).unwrap();
        snapshot.send(&StateReader::for_this_host(&account, &owners), &[], |_| Ok(())).is_ok()
    };
    assert_eq!([("rows", "rows"), ("rows", ""), ("", "")].map(is_sent), [true, false, true]);
}
