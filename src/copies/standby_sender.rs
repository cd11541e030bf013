//! Reads a state folder for a standby copy, which has to show the folder at one moment.
//!
//! The first pass runs beside the instance and is sent as it is read. The second runs while the instance is frozen, reads
//! only files that may have changed since, and goes to a local file. So the network never prolongs a freeze, and nothing
//! of the second pass is sent unless the freeze has lasted throughout.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::system::boot_now;
use quorate_model::units::BootMs;
use quorate_transport::message::{decode_message, encode_message};

use crate::manifest::StateManifest;
use crate::protocol::StatePiece;
use crate::reader::{PassOptions, StateReader};

/// The folder that holds a snapshot while it is written and sent.
const SNAPSHOT_FOLDER: &str = ".quorate-snapshot";

/// Holds the writers of a state folder still.
pub trait Freezer {
    /// Returns once nothing writes, with the time at which that ends by itself, if it does.
    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>>;

    /// Lets the writers continue. Fails if any has run since `freeze`.
    fn thaw(&mut self) -> anyhow::Result<()>;
}

/// Sends both passes to a node that has a folder with this manifest. `open` is called for each pass, since the instance
/// may replace the folder itself.
pub fn send_frozen_folder(
    reader: &StateReader<'_>,
    open: impl Fn() -> anyhow::Result<OpenFolder>,
    manifest: &[u8],
    spool_folder: &Path,
    freezer: &mut impl Freezer,
    mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut sent = Vec::new();
    reader.send_folder(Some(&open()?), PassOptions::new(manifest, true), |piece| {
        if let StatePiece::Manifest(part) = &piece {
            sent.extend_from_slice(part);
        }
        send(piece)
    })?;
    // No file counts as calm in this pass, because stamping one would sync it during the freeze.
    let options = PassOptions { earlier: StateManifest::decode(&sent), began: Some(i64::MIN) };
    let mut spool = tempfile::tempfile_in(spool_folder).context("cannot make a file for the changes")?;
    let spooled = freezer.freeze().and_then(|thaw_at| spool_pass(reader, &open()?, options, thaw_at, &spool));
    spooled.and(freezer.thaw())?;
    spool.rewind()?;
    send_spool(BufReader::new(spool), send)
}

fn spool_pass(
    reader: &StateReader<'_>,
    root: &OpenFolder,
    options: PassOptions,
    thaw_at: Option<BootMs>,
    spool: &File,
) -> anyhow::Result<()> {
    let mut spool = BufWriter::new(spool);
    let is_in_time = || thaw_at.is_none_or(|at| boot_now() < at);
    let read = reader.send_folder(Some(root), options, |piece| {
        ensure!(is_in_time(), "the freeze is over");
        let bytes = encode_message(&piece);
        spool.write_all(&bytes.len().to_le_bytes())?;
        Ok(spool.write_all(&bytes)?)
    });
    ensure!(
        is_in_time(),
        "reading the changed files takes longer than state.pause; raise it, or use state.snapshot"
    );
    read?;
    Ok(spool.flush()?)
}

fn send_spool(
    mut spool: BufReader<File>,
    mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    while !spool.fill_buf()?.is_empty() {
        let mut length = [0; size_of::<usize>()];
        spool.read_exact(&mut length)?;
        let mut bytes = vec![0; usize::from_le_bytes(length)];
        spool.read_exact(&mut bytes)?;
        send(decode_message(&bytes)?)?;
    }
    Ok(())
}

/// An empty folder for `state.snapshot` to fill. It is removed when this value is dropped.
pub struct SnapshotFolder<'a> {
    parent: &'a OpenFolder,
    path: PathBuf,
}

impl<'a> SnapshotFolder<'a> {
    /// Makes the folder in `parent`, with the owner and mode of the state folder. Each snapshot has its own `number`,
    /// because a command in a container may outlive its timeout, and must not write into the next one.
    pub fn create(parent: &'a OpenFolder, state: &OpenFolder, number: u64) -> anyhow::Result<Self> {
        let model = state.stat()?;
        let create = |within: &OpenFolder, name: &str| {
            let made = within.create_folder(name, model.st_mode & 0o3777 | 0o700)?;
            if made.stat()?.st_uid != model.st_uid {
                made.set_owner(model.st_uid, model.st_gid)?;
            }
            anyhow::Ok(made)
        };
        parent.remove_all(SNAPSHOT_FOLDER)?;
        let name = format!("{number:x}");
        create(&create(parent, SNAPSHOT_FOLDER)?, &name)?;
        Ok(Self { parent, path: Path::new(SNAPSHOT_FOLDER).join(name) })
    }

    /// The folder's path within its parent.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Sends what the command has written, in one pass.
    pub fn send(
        &self,
        reader: &StateReader<'_>,
        manifest: &[u8],
        send: impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let root = self.parent.open_below(&self.path).context("state.snapshot left no folder")?;
        // A command that writes to the wrong place would otherwise replace a good copy with an empty one.
        ensure!(!root.read_names()?.is_empty(), "state.snapshot wrote nothing to $QUORATE_SNAPSHOT_DIR");
        // Each snapshot has new files, so stamps would be of no use.
        let options = PassOptions { earlier: StateManifest::decode(manifest), began: Some(i64::MIN) };
        reader.send_folder(Some(&root), options, send)
    }
}

impl Drop for SnapshotFolder<'_> {
    fn drop(&mut self) {
        let _removed_by_the_next_snapshot = self.parent.remove_all(SNAPSHOT_FOLDER);
    }
}
