//! Has restic read live files in place into a draft: a snapshot that shows no single moment and is no backup, but from
//! which backups take the contents of unchanged files. The node keeps a record of its draft beside restic's cache.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use quorate_copies::stored_files::{DraftContents, DraftedFile, TreeScan};
use quorate_copies::tree_choice::LiveTree;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::OpenFolder;
use quorate_host::confinement::{ReadBarrier, SealedMount};
use quorate_host::layout::{parse_slot_dir_name, slot_dir_name};
use quorate_host::system::boot_id;
use quorate_model::ids::SlotId;
use rustix::process::geteuid;
use serde::Deserialize;

use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::restic::{Restic, require_success, transfer_time};
use crate::restic_run::{ResticFailure, explain_failure, run_watched};
use crate::work_folder::CACHE;

/// With this date, plain `restic restore latest` takes any backup before a draft.
const DRAFT_TIME: &str = "1971-01-01 00:00:00";
/// restic tries each pattern on each file. A busy file without a pattern is merely read in vain.
const MAX_BUSY_PATTERNS: usize = 200;
const RECORD_SUFFIX: &str = ".draft";

/// A line of `restic ls --json` about a file. No other line has a size.
#[derive(Deserialize)]
struct DraftLine {
    path: String,
    size: u64,
    mtime: String,
    ctime: String,
    inode: Option<u64>,
}

fn parse_line(line: &[u8]) -> Option<(DraftedFile, Option<u64>)> {
    let parse_time = |text: &str| {
        let time = text.parse::<jiff::Timestamp>().ok()?.as_nanosecond();
        Some((time.div_euclid(1_000_000_000) as i64, time.rem_euclid(1_000_000_000) as u32))
    };
    let DraftLine { path, size, mtime, ctime, inode } = serde_json::from_slice(line).ok()?;
    Some((DraftedFile { path, size, modified: parse_time(&mtime)?, changed: parse_time(&ctime)? }, inode))
}

/// Fails if this host cannot confine restic as drafts need it.
pub(crate) fn check_host(work: &Path) -> anyhow::Result<()> {
    ReadBarrier::around(work).context("the node cannot use the kernel's Landlock")?;
    if geteuid().is_root() {
        SealedMount::of_entry(&OpenFolder::open(work)?).context("the node cannot make private mounts")?;
    }
    Ok(())
}

fn exclude_literally(path: &Path) -> OsString {
    let mut option = b"--exclude=".to_vec();
    for byte in path.as_os_str().as_bytes() {
        if b"\\*?[".contains(byte) {
            option.push(b'\\');
        }
        option.push(*byte);
    }
    OsString::from_vec(option)
}

/// Makes a tree appear at its place in `view`, and names it to restic.
fn add_tree(command: &mut Command, view: &Path, tree: &LiveTree<'_>) -> anyhow::Result<()> {
    let root = (tree.open)()?;
    let place = &tree.choice.place;
    let point = view.join(place);
    fs::create_dir_all(point.parent().unwrap_or(view))?;
    if geteuid().is_root() {
        // restic opens files by their paths, and the service may replace any folder on the way with a link.
        let mount = if let Some(name) = &tree.choice.only {
            fs::write(&point, "")?;
            SealedMount::of_entry(&root.open_file(name)?)?
        } else {
            fs::create_dir_all(&point)?;
            SealedMount::of_entry(&root)?
        };
        mount.show_to(command, &point)?;
        command.arg(place);
    } else if tree.choice.only.is_none() {
        if !point.is_symlink() {
            symlink(fs::read_link(root.descriptor_path())?, &point)?;
        }
        // restic follows a link only if something below it is named too. It skips a name that has gone.
        command.arg(place).args(root.read_names()?.iter().take(8).map(|name| place.join(name)));
    }
    command.args(tree.choice.excluded.iter().map(|path| exclude_literally(&point.join(path))));
    Ok(())
}

/// Removes the records of data that this node no longer backs up. They name every file.
pub(crate) fn remove_unused_records(node: &dyn BackupNode, work: &OpenFolder) {
    let Ok(cache) = work.open_folder(CACHE) else { return };
    for name in cache.read_names().unwrap_or_default() {
        let slot = name.to_str().and_then(|name| parse_slot_dir_name(name.strip_suffix(RECORD_SUFFIX)?));
        let Some(slot) = slot else { continue };
        let state = node.state();
        let is_used = state.backup_policy(&slot).is_some()
            && state.data_home(&slot).is_some_and(|home| home.node == *node.name());
        if !is_used && node.is_current(&state) {
            let _else_tried_again = cache.remove_all(&name);
        }
    }
}

impl Restic<'_> {
    fn locate_draft_record(&self, slot: &SlotId) -> PathBuf {
        self.cache.join(format!("{}{RECORD_SUFFIX}", slot_dir_name(slot)))
    }

    /// This node's draft, if the repository still has it.
    pub(crate) fn find_draft(&self, slot: &SlotId, catalog: &BackupCatalog) -> Option<DraftContents> {
        let draft = DraftContents::decode(&fs::read(self.locate_draft_record(slot)).ok()?, &boot_id().ok()?)?;
        catalog.drafts.iter().any(|id| id.starts_with(&draft.snapshot)).then_some(draft)
    }

    /// The next pruning then removes it from the repository.
    pub(crate) fn abandon_draft(&self, slot: &SlotId) {
        let _there_may_be_none = fs::remove_file(self.locate_draft_record(slot));
    }

    /// `view` is an empty folder, whose path has no links.
    pub(crate) fn make_draft(
        &self,
        (slot, catalog): (&SlotId, &BackupCatalog),
        view: &Path,
        trees: &[LiveTree<'_>],
        scan: &TreeScan,
        earlier: Option<DraftContents>,
    ) -> anyhow::Result<DraftContents> {
        scan.sync_files().context("cannot sync the data")?;
        let parent = earlier
            .as_ref()
            .map_or_else(|| "--force".to_owned(), |draft| format!("--parent={}", draft.snapshot));
        let earlier = earlier.unwrap_or_default();
        let tag = catalog.name_draft_tag();
        let arguments = [
            "backup",
            "--quiet",
            "--json",
            "--host",
            "quorate-draft",
            "--tag",
            &tag,
            "--time",
            DRAFT_TIME,
            &parent,
        ];
        self.mark_upload();
        let output = self.run_prepared(&arguments, view, transfer_time(scan.count_bytes()), &|command| {
            let busy = scan.list_unprovable(&earlier).into_iter().take(MAX_BUSY_PATTERNS);
            command.args(busy.map(|place| exclude_literally(&view.join(place))));
            trees.iter().try_for_each(|tree| add_tree(command, view, tree))
        })?;
        // The exit code does not matter, because the backup copies whatever the draft lacks.
        let snapshot = output.stdout.lines().rev().find_map(|line| {
            let summary = serde_json::from_str::<serde_json::Value>(line).ok()?;
            summary["snapshot_id"].as_str().filter(|id| id.len() >= 8).map(str::to_owned)
        });
        let snapshot = snapshot.ok_or_else(|| ResticFailure::of_output(&output))?;
        let listed = self.list_draft(&snapshot, scan.count_bytes())?;
        let draft = scan.judge_draft(&earlier, (snapshot, catalog.next_number()), listed);
        replace_file(&self.locate_draft_record(slot), &draft.encode(&boot_id()?), Durability::Synced)
            .context("cannot record which files the repository has")?;
        Ok(draft)
    }

    fn list_draft(&self, snapshot: &str, bytes: u64) -> anyhow::Result<BTreeMap<DraftedFile, Option<u64>>> {
        let command = self.build_command(&["ls", "--json", "--no-lock", snapshot], &self.cache);
        let mut files = BTreeMap::new();
        let mut has_lines = false;
        let mut read_lines = |stdout: &mut Vec<u8>| {
            let end = stdout.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
            has_lines |= end > 0;
            files.extend(stdout[..end].split(|&byte| byte == b'\n').filter_map(parse_line));
            stdout.drain(..end);
        };
        let output = require_success(run_watched(
            command,
            transfer_time(bytes),
            self.caller,
            &mut read_lines,
            |_| false,
        )?)?;
        ensure!(has_lines, "the snapshot {snapshot:.8} cannot be read: {}", explain_failure(&output));
        Ok(files)
    }
}
