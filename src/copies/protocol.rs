//! The messages in which a state folder travels between nodes.

use bytes::Bytes;
use quorate_host::file_owners::FileOwner;
use quorate_model::ids::{OperationId, SlotId, Token};
use quorate_model::units::Millis;
use serde::{Deserialize, Deserializer, Serialize};

use crate::manifest_id::ManifestId;
use crate::steps::TreeStep;

/// The pieces that a node understands. Each format includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyFormat {
    /// The first release: folders, files and links with their modes.
    Plain,
    /// Up to 0.5: [`StatePiece::Entry`], with owners, times, hard links and holes.
    Entries,
    /// Up to 0.8: [`StatePiece::Changes`], which patches an earlier copy.
    Changes,
    /// [`StatePiece::Steps`], with attributes and owners by name.
    Steps,
}

impl CopyFormat {
    /// The format of a node that asks for changes or for a standby copy.
    pub fn of_request(knows_steps: bool) -> Self {
        if knows_steps { Self::Steps } else { Self::Changes }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateFolderRequest {
    pub operation: OperationId,
    pub slot: SlotId,
    /// The folder inside the instance's own.
    pub state_dir: String,
    /// True if the requesting node knows [`StatePiece::Entry`]. This has to be the last field: messages of earlier
    /// releases end before it, and those releases ignore trailing bytes.
    #[serde(deserialize_with = "deserialize_trailing")]
    pub knows_entries: bool,
}

impl StateFolderRequest {
    /// The format of a node that sends this request on its own, not within a [`StateChangesRequest`].
    pub fn format(&self) -> CopyFormat {
        if self.knows_entries { CopyFormat::Entries } else { CopyFormat::Plain }
    }
}

/// Returns the default if the message, from an earlier release, ends before this field.
fn deserialize_trailing<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(from).unwrap_or_default())
}

/// Asks for what changed in a slot's state folder. The answer may hold every kind of [`StatePiece`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateChangesRequest {
    /// The next part of the manifest of the copy that the asking node has. Without one, everything is sent.
    Manifest(Bytes),
    /// The last message.
    Send {
        folder: StateFolderRequest,
        /// True if another pass will follow, which needs a manifest of this one.
        wants_manifest: bool,
        /// True if the asking node knows [`StatePiece::Steps`]. Messages of 0.8 and earlier end before this field.
        #[serde(deserialize_with = "deserialize_trailing")]
        knows_steps: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyRequest {
    /// The next part of the manifest of the folder that the asking node will change.
    Manifest(Bytes),
    /// The last message: the slot, and the generation that the asking node takes for the newest. The flag is true if
    /// that node knows [`StatePiece::Steps`]. Messages of 0.8 and earlier end before it. Those of 0.12 end before the
    /// last field, which is the number of the latest copy in that node's State.
    Send(
        SlotId,
        Token,
        #[serde(deserialize_with = "deserialize_trailing")] bool,
        #[serde(deserialize_with = "deserialize_trailing")] u64,
    ),
    /// Comes before `Send`, and only to a source of 0.13 or later. It says that the asking node understands patches and
    /// the answers that follow `Complete` in their list. An id stands in for the parts of that manifest.
    Known(Option<ManifestId>),
}

/// A part of the answer to a [`StandbyRequest`], which consists of one or more passes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyAnswer {
    Piece(StatePiece),
    /// The source is still at work.
    Working,
    /// Last: the passes together show the folder at one moment.
    Complete,
    /// The only answer if the source does not know the manifest's id. The standby asks again with the manifest itself.
    NeedsManifest,
    /// Comes before `Complete`: at least this long passed between the request's arrival and the moment that the copy shows.
    FrozenAfter(Millis),
    /// Comes before `Complete`, in a cluster of level 16: the number under which the copy was counted.
    Number(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatePiece {
    /// First: how much is to come.
    Total {
        /// Files and folders.
        entries: u64,
        /// Bytes of all files.
        bytes: u64,
    },
    /// A folder, by its path within the state folder.
    Folder {
        /// Its path within the state folder.
        path: String,
        mode: u32,
    },
    /// A file begins.
    File {
        /// Its path within the state folder.
        path: String,
        mode: u32,
    },
    /// A symbolic link that stays inside the folder.
    Link {
        /// Its path within the state folder.
        path: String,
        to: String,
    },
    /// More of the current file.
    Bytes(Bytes),
    /// Last: the digest over names and contents.
    End {
        /// Hexadecimal SHA-256.
        digest: String,
    },
    /// Any entry of the folder; a file's entry precedes its contents. Replaces `Folder`, `File` and `Link` for nodes
    /// that know it.
    Entry(StateEntry),
    /// The next this many bytes of the current file are a hole. Sent only to nodes that know [`StatePiece::Entry`].
    Hole(u64),
    /// Sent first: the pieces that follow patch the copy whose manifest was sent. Entries that they do not name are
    /// kept. This and the following kinds are sent only in answer to a [`StateChangesRequest`].
    Changes,
    /// A file of the earlier pass begins, and is changed in place.
    ChangedFile(StateEntry),
    /// The next this many bytes of the current file are unchanged.
    Kept(u64),
    /// Whole files with this many bytes in total are unchanged. This only reports progress.
    Unchanged(u64),
    /// The entry of the earlier pass at this path is gone.
    Removed(Bytes),
    /// The next part of this pass's manifest.
    Manifest(Bytes),
    /// The next steps of the pass. For nodes that know them, they replace every piece that names a path or holds a part
    /// of a file.
    Steps(Vec<TreeStep>),
    /// In place of `Manifest`: the next part of one patch to the manifest from before this pass.
    ManifestPatch(Bytes),
}

/// A file or other entry of a state folder, with its metadata, as 0.8 and earlier send it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateEntry {
    /// Its path within the state folder; empty for that folder itself.
    pub path: Bytes,
    pub kind: EntryKind,
    pub mode: u32,
    pub user: FileOwner,
    pub group: FileOwner,
    /// The modification time in seconds and nanoseconds. `None` if the sender did not include it.
    pub modified: Option<(i64, u32)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    Folder,
    File,
    Link {
        /// The link's target, verbatim.
        to: Bytes,
    },
    /// A hard link to a file that was sent before.
    SameFile {
        /// The path of the first one.
        path: Bytes,
    },
    Pipe,
}
