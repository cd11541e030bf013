//! Tests that a start never writes to the files of a folder that was put aside, with and without room for both.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_model::data::DataSource;
use quorate_model::effect::PrepareData;
use quorate_model::ids::{OperationId, SlotId};

use crate::beneath::OpenFolder;
use crate::data_folder::list_slot_folders;
use crate::instance_folder::InstanceOwner;
use crate::layout::DataLayout;
use crate::lent_files::{REMAINDER, end_lending_within, has_lent_files, lend_files, measure_shared};
use crate::slot_folders::{SlotFolders, put_left_folder_aside};

const MOVE: OperationId = OperationId(3);

fn slot() -> SlotId {
    "db/0".parse().unwrap()
}

fn start(layout: &DataLayout, generation: &str, source: DataSource) -> anyhow::Result<PathBuf> {
    let order =
        PrepareData { slot: slot(), generation: generation.parse().unwrap(), dir: "data".to_owned(), source };
    SlotFolders::open(layout, &order.slot, "data", InstanceOwner::Node)?.prepare(&order, None)?;
    Ok(layout.instance_dir(&slot()).join("data"))
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(path).unwrap()
}

/// Puts generation 1.5 aside, and stages a copy that has its `photo` but not its `rows`. Returns the holder.
fn lend(root: &Path) -> (DataLayout, PathBuf) {
    let layout = DataLayout::new(root.canonicalize().unwrap());
    let data = start(&layout, "1.5", DataSource::Local { newest: None }).unwrap();
    fs::write(data.join("photo"), "photo".repeat(2_000)).unwrap();
    fs::write(data.join("rows"), "rows").unwrap();
    let find = || list_slot_folders(&layout, &slot(), "data").remove(0);
    put_left_folder_aside(&layout, &find(), InstanceOwner::Node).unwrap();
    let holder = find().holder;
    let staged = layout.staging_dir(MOVE);
    fs::create_dir_all(&staged).unwrap();
    let old = OpenFolder::open(&holder.join("data")).unwrap();
    lend_files(&layout, &slot(), &old, &OpenFolder::open(&staged).unwrap()).unwrap();
    fs::remove_file(staged.join("rows")).unwrap();
    (layout, holder)
}

#[test]
fn a_start_on_the_copy_leaves_the_lender_whole() {
    let root = tempfile::tempdir().unwrap();
    let (layout, holder) = lend(root.path());
    let source = DataSource::Copied { operation: MOVE, generation: "1.7".parse().ok() };
    fs::write(start(&layout, "1.9", source).unwrap().join("photo"), "new").unwrap();
    assert_eq!(read(holder.join("data/photo")), "photo".repeat(2_000));
    assert!(!has_lent_files(&layout, &slot()));
}

#[test]
fn a_start_on_the_lender_discards_an_unfinished_copy() {
    let root = tempfile::tempdir().unwrap();
    let (layout, _) = lend(root.path());
    let data = start(&layout, "1.9", DataSource::Generation("1.5".parse().unwrap())).unwrap();
    assert_eq!(read(data.join("photo")), "photo".repeat(2_000));
    assert!(!layout.staging_dir(MOVE).exists());
}

#[test]
fn only_files_that_both_folders_have_need_room_twice() {
    let root = tempfile::tempdir().unwrap();
    let (layout, holder) = lend(root.path());
    let staged = layout.staging_dir(MOVE);
    fs::write(staged.join("own"), "own".repeat(2_000)).unwrap();
    fs::hard_link(staged.join("own"), staged.join("again")).unwrap();
    let photo = fs::metadata(holder.join("data/photo")).unwrap().blocks() * 512;
    assert_eq!(measure_shared(&layout, &slot(), &staged).unwrap(), photo);
}

#[test]
fn without_room_the_lender_keeps_what_differs_and_is_no_copy() {
    let root = tempfile::tempdir().unwrap();
    let (layout, holder) = lend(root.path());
    end_lending_within(layout.root(), &slot(), &layout.staging_dir(MOVE), 0).unwrap();
    assert_eq!(read(holder.join(REMAINDER).join("rows")), "rows");
    assert!(!holder.join(REMAINDER).join("photo").exists());
    assert_eq!(read(layout.staging_dir(MOVE).join("photo")), "photo".repeat(2_000));
    assert!(list_slot_folders(&layout, &slot(), "data").is_empty());
    assert!(start(&layout, "1.9", DataSource::Generation("1.5".parse().unwrap())).is_err());
}
