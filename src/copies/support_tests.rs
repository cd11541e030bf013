//! What the tests of this crate share: a source with its copy, a mapped file, and rsync as the judge.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_owners::FileOwners;
use quorate_host::system::{Account, boot_now};
use quorate_model::units::{BootMs, Millis};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

use crate::kept_index::{KeptIndex, KeptIndexes};
use crate::owners::IdMeaning;
use crate::protocol::{CopyFormat, StatePiece};
use crate::reader::{PassOptions, StateReader};
use crate::stamps::{earliest_next_time, latest_past_time};
use crate::standby_sender::{Freezer, FrozenTree, send_and_keep, send_frozen_folder};
use crate::tracking::WriteTracker;
use crate::tuning::Tuning;
use crate::writer::write_pass;

/// A state folder, and the place of its copy.
pub(crate) struct CopyPair {
    pub(crate) source: PathBuf,
    pub(crate) copy: PathBuf,
    pub(crate) manifest: Bytes,
    pub(crate) format: CopyFormat,
    pub(crate) ids: IdMeaning,
    pub(crate) tuning: Tuning,
    pub(crate) tracker: Option<Arc<WriteTracker>>,
    account: Account,
    owners: FileOwners,
}

impl CopyPair {
    /// Creates `source/NAME` in a folder, to be copied to `copy/NAME`. Whatever changed before the last tick is calm.
    pub(crate) fn new(folder: &Path, name: &str) -> Self {
        let source = folder.join("source").join(name);
        fs::create_dir_all(&source).unwrap();
        fs::create_dir_all(folder.join("copy")).unwrap();
        let account = Account::current().unwrap();
        Self {
            source,
            copy: folder.join("copy").join(name),
            manifest: Bytes::new(),
            format: CopyFormat::Steps,
            ids: IdMeaning::HostAccounts,
            tuning: Tuning { calm_seconds: 0, ..Tuning::default() },
            owners: FileOwners::load(&account),
            account,
            tracker: None,
        }
    }

    fn reader(&self) -> StateReader<'_> {
        StateReader { account: &self.account, owners: &self.owners, ids: self.ids, format: self.format }
    }

    fn options(&self, wants_manifest: bool) -> PassOptions {
        PassOptions {
            tuning: self.tuning,
            tracker: self.tracker.clone(),
            ..PassOptions::new(&self.manifest, wants_manifest)
        }
    }

    /// Reads one pass, and calls `between` after each piece.
    pub(crate) fn read(
        &self,
        wants_manifest: bool,
        mut between: impl FnMut(),
    ) -> anyhow::Result<Vec<StatePiece>> {
        let mut pieces = Vec::new();
        self.reader().send_folder(
            Some(&OpenFolder::open(&self.source)?),
            PassOptions { moved: "db/0".parse().ok(), ..self.options(wants_manifest) },
            |piece| {
                pieces.push(piece);
                between();
                Ok(())
            },
        )?;
        Ok(pieces)
    }

    /// Reads both passes of a standby copy, and calls `between` after each piece of the first. `at_freeze` is called
    /// with true just before each freeze, and with false just after each thaw.
    pub(crate) fn read_frozen(
        &self,
        mut between: impl FnMut(),
        at_freeze: impl FnMut(bool),
    ) -> anyhow::Result<Vec<StatePiece>> {
        let mut pieces = Vec::new();
        let mut is_first_pass = true;
        let mut freezer = OwnProcess { at_freeze, processes: [std::process::id()] };
        let open = || Ok(OpenFolder::open(&self.source)?);
        let spool_folder = self.copy.parent().unwrap().parent().unwrap();
        send_frozen_folder(&self.reader(), open, self.options(true), spool_folder, &mut freezer, |piece| {
            if is_first_pass {
                between();
            }
            is_first_pass &= !matches!(piece, StatePiece::End { .. });
            pieces.push(piece);
            Ok(())
        })?;
        Ok(pieces)
    }

    /// Like [`Self::read_frozen`], for a source that keeps its index.
    pub(crate) fn read_kept(
        &self,
        kept: &mut Option<KeptIndex>,
        indexes: &KeptIndexes,
        mut between: impl FnMut(),
        at_freeze: impl FnMut(bool),
    ) -> anyhow::Result<Vec<StatePiece>> {
        let mut pieces = Vec::new();
        let mut is_first_pass = true;
        let mut freezer = OwnProcess { at_freeze, processes: [std::process::id()] };
        let open = || anyhow::Ok(OpenFolder::open(&self.source)?);
        let reader = self.reader();
        let options = PassOptions { kept: kept.take(), sends_patches: true, ..self.options(true) };
        let options = options.with_misses_of(indexes);
        let trees = vec![FrozenTree { reader: &reader, open: &open, options }];
        let sent = send_and_keep(trees, self.copy.parent().unwrap(), &mut freezer, |_, piece| {
            if is_first_pass {
                between();
            }
            is_first_pass &= !matches!(piece, StatePiece::End { .. });
            pieces.push(piece);
            Ok(())
        })?;
        *kept = sent.kept;
        Ok(pieces)
    }

    /// Writes the next pass among these pieces.
    pub(crate) fn write_next(&mut self, pieces: &mut impl Iterator<Item = StatePiece>) -> anyhow::Result<()> {
        self.manifest = Bytes::new();
        let folder = OpenFolder::open(self.copy.parent().unwrap())?;
        let name = self.copy.file_name().unwrap().to_str().unwrap();
        self.manifest = write_pass(&folder, name, &self.owners, pieces)?.manifest;
        Ok(())
    }

    pub(crate) fn write(&mut self, pieces: Vec<StatePiece>) -> anyhow::Result<()> {
        let mut pieces = pieces.into_iter().peekable();
        while pieces.peek().is_some() {
            self.write_next(&mut pieces)?;
        }
        Ok(())
    }

    /// Makes one pass while nothing changes.
    pub(crate) fn copy(&mut self) -> anyhow::Result<()> {
        self.write(self.read(true, || ())?)
    }
}

/// Stands for an instance that is the test itself, and writes nothing while it is frozen.
struct OwnProcess<F> {
    at_freeze: F,
    processes: [u32; 1],
}

impl<F: FnMut(bool)> Freezer for OwnProcess<F> {
    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
        (self.at_freeze)(true);
        Ok(Some(boot_now() + Millis(600_000)))
    }

    fn frozen_processes(&self) -> &[u32] {
        &self.processes
    }

    fn thaw(&mut self) -> anyhow::Result<()> {
        (self.at_freeze)(false);
        Ok(())
    }
}

/// Waits until everything that has changed so far counts as calm.
pub(crate) fn await_calm() {
    let now = latest_past_time();
    while earliest_next_time() <= now {
        std::thread::sleep(std::time::Duration::from_micros(500));
    }
}

/// Fails the test unless it runs as root and has the tools for making and comparing trees.
pub(crate) fn require_tree_tools() {
    quorate_rig::parts::require_root();
    quorate_rig::parts::require("trees", Command::new("rsync").arg("--version").output().is_ok());
}

/// Lists what rsync would change in either direction. One direction would not show a hard link too many.
pub(crate) fn list_differences(one: &Path, other: &Path, left_out: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for (from, to) in [(one, other), (other, one)] {
        let mut rsync = Command::new("rsync");
        rsync.args(["-naHAXc", "--delete", "--itemize-changes", "--modify-window=-1"]);
        rsync.args(left_out.iter().map(|pattern| format!("--exclude={pattern}")));
        let output = rsync.arg(from.join("")).arg(to).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        lines.extend(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned));
    }
    lines
}

/// Makes this thread subject to the modes and owners of files like any account, until the value is dropped.
pub(crate) struct WithoutRootRights(CapabilitySets);

impl WithoutRootRights {
    pub(crate) fn begin() -> Self {
        let before = capabilities(None).unwrap();
        // Without this capability, the kernel hides the attributes in `trusted.` instead of refusing them.
        let effective = before.effective & CapabilitySet::SYS_ADMIN;
        set_capabilities(None, CapabilitySets { effective, ..before }).unwrap();
        Self(before)
    }
}

impl Drop for WithoutRootRights {
    fn drop(&mut self) {
        set_capabilities(None, self.0).unwrap();
    }
}

/// The first byte of a file, mapped for writing. The mapping needs no descriptor.
pub(crate) struct MappedByte(*mut libc::c_void);

#[expect(unsafe_code, reason = "the tests write through mmap, as services do")]
impl MappedByte {
    pub(crate) fn new(file: &File) -> Self {
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses the address, so nothing else is overwritten.
        let at =
            unsafe { libc::mmap(std::ptr::null_mut(), 1, rights, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(at, libc::MAP_FAILED);
        Self(at)
    }

    /// The file must not be empty.
    pub(crate) fn write(&self, value: u8) {
        // SAFETY: the byte is mapped until `self` is dropped, and no reference to it exists.
        unsafe { self.0.cast::<u8>().write_volatile(value) };
    }
}

#[expect(unsafe_code, reason = "the tests write through mmap, as services do")]
impl Drop for MappedByte {
    fn drop(&mut self) {
        // SAFETY: this is the mapping that `new` made, and nothing uses it afterwards.
        unsafe { libc::munmap(self.0, 1) };
    }
}
