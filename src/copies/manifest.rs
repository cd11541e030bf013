//! The manifest of a state copy: the sender's index of it in stored form, so that the next pass sends only what changed.
//! The sending node writes it and reads it; the receiving node keeps its bytes beside the copy and returns them.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use quorate_model::encoding::append_encoded;
use quorate_model::ids::BootId;
use quorate_transport::message::{decode_message, encode_message};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::index::{BlockHashes, CopyIndex, IndexEntry, ROOT};
pub use crate::manifest_id::ManifestId;
use crate::manifest_patch::{Renumbering, RowNumbers, apply_patch};
use crate::protocol::{CopyFormat, EntryKind, StateEntry};
use crate::stamps::{FileStamp, FileTime};
use crate::steps::{LeafKind, encode_name};

/// Both nodes hold a manifest in memory. A larger one is not sent, and the next pass copies everything.
pub(crate) const MAX_MANIFEST_BYTES: usize = 256 << 20;
/// A manifest travels in parts of this size.
const PART_BYTES: usize = 256 * 1024;
/// Begins a manifest with patches. Earlier releases take it for the version of a message that they cannot read.
const JOINED: u8 = 0xFF;
/// No row is longer than this without its name, its link target and its blocks.
const MAX_ROW_BYTES: usize = 128;
const MAX_BLOCK_BYTES: usize = 42;
/// A manifest that is being decoded gives its memory back in steps of at least this size.
const RELEASE_BYTES: usize = 4 << 20;

/// A manifest of 0.8 and earlier begins with an optional boot id, which is encoded like the first two variants. Those
/// releases cannot read the third, and then send everything.
#[derive(Serialize, Deserialize)]
enum StoredManifest {
    PathsWithoutBoot(Vec<PathRow>),
    Paths(BootId, Vec<PathRow>),
    Tree {
        /// The boot in which the stamps were taken. A crash can lose a change of a file's times and keep that of its data.
        boot: Option<BootId>,
        format: CopyFormat,
        /// So many of [`TreeRow`] follow. They are written and read one by one, which saves memory.
        rows: u64,
    },
}

/// One entry, as 0.8 and earlier stored it.
#[derive(Serialize, Deserialize)]
struct PathRow {
    entry: StateEntry,
    stamp: Option<(u64, u64, i64, FileTime, FileTime)>,
    blocks: BTreeMap<u64, [u8; 32]>,
}

/// One entry. Folders and leaves are numbered separately in the order of their rows, and the root is folder 0.
#[derive(Serialize, Deserialize)]
struct TreeRow {
    folder: usize,
    name: Bytes,
    content: RowContent,
}

#[derive(Serialize, Deserialize)]
enum RowContent {
    Folder { proof: Option<FileStamp> },
    Leaf { kind: LeafKind, stamp: Option<FileStamp>, is_proof: bool, blocks: BlockHashes },
    NameOf { leaf: usize },
}

/// Returns no bytes if the manifest is too large.
pub(crate) fn encode_manifest(index: &CopyIndex, boot: Option<BootId>, format: CopyFormat) -> Bytes {
    let mut bytes = Vec::new();
    let written = write_manifest(index, boot, format, &mut |part| append_manifest_part(&mut bytes, part));
    if written.is_ok() { bytes.into() } else { Bytes::new() }
}

type PartSink<'a> = dyn FnMut(&[u8]) -> anyhow::Result<()> + 'a;

/// Writes nothing and returns `None` if the manifest is too large.
pub(crate) fn write_manifest(
    index: &CopyIndex,
    boot: Option<BootId>,
    format: CopyFormat,
    write: &mut PartSink<'_>,
) -> anyhow::Result<Option<RowNumbers>> {
    let head = encode_message(&StoredManifest::Tree { boot, format, rows: index.count_entries() });
    if head.len() + overestimate_rows(index) > MAX_MANIFEST_BYTES {
        let mut length = 0;
        write_rows(index, head.clone(), &mut |part| {
            length += part.len();
            Ok(())
        })?;
        if length > MAX_MANIFEST_BYTES {
            return Ok(None);
        }
    }
    write_rows(index, head, write).map(Some)
}

fn overestimate_rows(index: &CopyIndex) -> usize {
    let names = index.folders.iter().flat_map(|folder| folder.entries.keys());
    let contents = index.leaves.iter().map(|leaf| {
        let target = if let LeafKind::Link(to) = leaf.kind() { to.len() } else { 0 };
        target + MAX_BLOCK_BYTES * leaf.blocks.len()
    });
    names.map(|name| MAX_ROW_BYTES + name.len()).chain(contents).sum()
}

fn write_rows(index: &CopyIndex, mut part: Vec<u8>, write: &mut PartSink<'_>) -> anyhow::Result<RowNumbers> {
    let mut numbers = RowNumbers {
        folders: Renumbering::new(index.folders.len()),
        leaves: Renumbering::new(index.leaves.len()),
    };
    let mut rows = 0_u64;
    let mut folders = vec![ROOT];
    let mut folder = 0;
    while let Some(&id) = folders.get(folder) {
        numbers.folders.assign(id);
        for (name, entry) in &index.folders[id].entries {
            let content = match entry.unpack() {
                IndexEntry::Folder(id) => {
                    folders.push(id);
                    RowContent::Folder { proof: index.folders[id].proof }
                }
                IndexEntry::Leaf { id, .. } => match numbers.leaves.find(id) {
                    Some(leaf) => RowContent::NameOf { leaf },
                    None => {
                        numbers.leaves.assign(id);
                        let leaf = &index.leaves[id];
                        RowContent::Leaf {
                            kind: leaf.kind().clone(),
                            stamp: leaf.stamp,
                            is_proof: leaf.is_proof,
                            blocks: leaf.blocks.clone(),
                        }
                    }
                },
            };
            part = append_encoded(part, &TreeRow { folder, name: encode_name(name), content })?;
            rows += 1;
            if part.len() >= PART_BYTES / 2 {
                part.chunks(PART_BYTES).try_for_each(&mut *write)?;
                part.clear();
            }
        }
        folder += 1;
    }
    assert_eq!(rows, index.count_entries(), "every entry can be reached from the root");
    part.chunks(PART_BYTES).try_for_each(write)?;
    Ok(numbers)
}

/// A manifest with these patches applied in their order. It may have patches already.
pub fn join_manifest(whole: Bytes, patches: &[Bytes]) -> Bytes {
    if patches.is_empty() || whole.is_empty() {
        return whole;
    }
    let Ok(mut joined) = append_encoded(vec![JOINED], patches) else { return Bytes::new() };
    joined.extend_from_slice(&whole);
    joined.into()
}

/// The part of a manifest that has not been decoded yet.
struct UnreadManifest<'a> {
    bytes: Cow<'a, [u8]>,
    at: usize,
}

impl UnreadManifest<'_> {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.at..]
    }

    fn read<T: DeserializeOwned>(&mut self) -> Option<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest()).ok()?;
        let left = rest.len();
        self.at = self.bytes.len() - left;
        if let Cow::Owned(bytes) = &mut self.bytes
            && self.at >= RELEASE_BYTES.max(left)
        {
            bytes.drain(..self.at);
            bytes.shrink_to_fit();
            self.at = 0;
        }
        Some(value)
    }
}

/// Returns `None` if the bytes are no manifest that a pass in this format can build on. Everything is then sent.
pub(crate) fn decode_manifest(
    bytes: &[u8],
    this_boot: Option<&BootId>,
    wanted: CopyFormat,
) -> Option<CopyIndex> {
    consume_manifest(Cow::Borrowed(bytes), this_boot, wanted)
}

/// Like [`decode_manifest`]. Owned bytes are freed while the index grows.
pub(crate) fn consume_manifest(
    bytes: Cow<'_, [u8]>,
    this_boot: Option<&BootId>,
    wanted: CopyFormat,
) -> Option<CopyIndex> {
    let mut unread = UnreadManifest { bytes, at: 0 };
    let mut newest_first = Vec::new();
    while unread.rest().first() == Some(&JOINED) {
        let (_, patches): (u8, Vec<Bytes>) = unread.read()?;
        newest_first.extend(patches.into_iter().rev());
    }
    let mut id = ManifestId::of_whole(unread.rest());
    // An empty message checks the version alone.
    decode_message::<()>(&[unread.read::<u8>()?]).ok()?;
    let (mut index, keeps_proofs) = match unread.read::<StoredManifest>()? {
        StoredManifest::PathsWithoutBoot(rows) | StoredManifest::Paths(_, rows) => {
            (read_path_rows(rows)?, false)
        }
        // The other node was downgraded, and could not remove the attributes that its copy has.
        StoredManifest::Tree { format, .. } if format > wanted => return None,
        StoredManifest::Tree { boot, format, rows } => {
            // After an upgrade of the other node, every entry is sent the metadata that the older format left out.
            let keeps_proofs = boot.is_some() && boot.as_ref() == this_boot && format == wanted;
            (read_tree_rows(unread, rows, keeps_proofs)?, keeps_proofs)
        }
    };
    index.is_of_other_boot = !keeps_proofs;
    for patch in newest_first.into_iter().rev() {
        apply_patch(&mut index, &patch, id.0, keeps_proofs)?;
        id = id.after(&patch);
    }
    Some(index)
}

fn read_tree_rows(mut unread: UnreadManifest<'_>, rows: u64, keeps_proofs: bool) -> Option<CopyIndex> {
    let mut index = CopyIndex::default();
    for _ in 0..rows {
        let TreeRow { folder, name, content } = unread.read::<TreeRow>()?;
        let name = index.check_place(folder, OsStr::from_bytes(&name))?;
        match content {
            RowContent::Folder { proof } => {
                let id = index.add_folder(folder, name);
                index.folders[id].proof = if keeps_proofs { proof } else { None };
            }
            RowContent::Leaf { kind, stamp, is_proof, blocks } => {
                let id = index.add_leaf(folder, name, kind);
                index.set_blocks(id, blocks);
                if let Some(stamp) = stamp {
                    index.set_stamp(id, stamp, is_proof && keeps_proofs);
                }
            }
            RowContent::NameOf { leaf } if index.has_leaf(leaf) => index.add_name(folder, name, leaf),
            RowContent::NameOf { .. } => return None,
        }
    }
    Some(index)
}

/// Keeps the hashes, so that no block is sent again. The stamps are dropped, because that copy has no attributes yet.
fn read_path_rows(rows: Vec<PathRow>) -> Option<CopyIndex> {
    let mut index = CopyIndex::default();
    let mut folders = HashMap::from([(Bytes::new(), ROOT)]);
    let mut leaves = HashMap::new();
    for PathRow { entry, blocks, .. } in rows {
        let path = Path::new(OsStr::from_bytes(&entry.path));
        let folder = *folders.get(path.parent()?.as_os_str().as_bytes())?;
        let name = index.check_place(folder, path.file_name()?)?;
        let kind = match entry.kind {
            EntryKind::Folder => {
                folders.insert(entry.path, index.add_folder(folder, name));
                continue;
            }
            EntryKind::SameFile { path: first } => {
                index.add_name(folder, name, *leaves.get(&first)?);
                continue;
            }
            EntryKind::File => LeafKind::File,
            EntryKind::Link { to } => LeafKind::Link(to),
            EntryKind::Pipe => LeafKind::Pipe,
        };
        let id = index.add_leaf(folder, name, kind);
        index.leaves[id].blocks = blocks.into_iter().collect();
        leaves.insert(entry.path, id);
    }
    Some(index)
}

/// Splits an encoded manifest into the parts that are sent.
pub fn split_manifest(manifest: &Bytes) -> impl Iterator<Item = Bytes> {
    manifest.chunks(PART_BYTES).map(|part| manifest.slice_ref(part))
}

/// Appends a part to the manifest that is being received.
pub fn append_manifest_part(manifest: &mut Vec<u8>, part: &[u8]) -> anyhow::Result<()> {
    anyhow::ensure!(
        manifest.len() + part.len() <= MAX_MANIFEST_BYTES,
        "the manifest is larger than {} MiB",
        MAX_MANIFEST_BYTES >> 20
    );
    manifest.extend_from_slice(part);
    Ok(())
}
