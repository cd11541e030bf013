//! Translates the pieces that 0.8 and earlier send into steps. Those pieces name whole paths. They name every folder in
//! every pass, before anything in it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_host::beneath::show_path;
use quorate_host::file_owners::FileOwner;
use rustix::fs::FileType;

use crate::draft::{StepTarget, split_path};
use crate::protocol::{EntryKind, StateEntry};
use crate::steps::{LeafEntry, LeafKind, Metadata, PortableId, TreeStep, encode_name};

/// The folders that one pass has named so far.
pub(crate) struct OldFormatDecoder {
    folders: HashMap<PathBuf, Metadata>,
    is_used: bool,
}

/// An entry as the first release sends it: everything belongs to the service.
pub(crate) fn plain_entry(path: String, kind: EntryKind, mode: u32) -> StateEntry {
    StateEntry {
        path: path.into(),
        kind,
        mode,
        user: FileOwner::Inside(0),
        group: FileOwner::Inside(0),
        modified: None,
    }
}

fn read_metadata(entry: &StateEntry) -> Metadata {
    Metadata {
        // The first release sends the set-user-id bit of a file without its owner.
        mode: entry.mode & if entry.kind == EntryKind::Folder { 0o3777 } else { 0o777 },
        user: PortableId::Mapped(entry.user),
        group: PortableId::Mapped(entry.group),
        modified: entry.modified,
        attributes: Vec::new(),
    }
}

impl OldFormatDecoder {
    pub(crate) fn new() -> Self {
        // The first release sends nothing about the state folder itself.
        Self { folders: HashMap::from([(PathBuf::new(), Metadata::of_mode(0o755))]), is_used: false }
    }

    /// Replaces whatever the copy has at the entry's path, but keeps a folder with its contents.
    pub(crate) fn add_entry(&mut self, draft: &mut dyn StepTarget, entry: &StateEntry) -> anyhow::Result<()> {
        let metadata = read_metadata(entry);
        if entry.path.is_empty() && entry.kind == EntryKind::Folder {
            self.folders.insert(PathBuf::new(), metadata);
            return self.move_to(draft, Path::new(""));
        }
        let (parent, name) = split_path(&entry.path)?;
        let path = parent.join(name);
        self.move_to(draft, parent)?;
        let existing = draft.find_type(name).with_context(|| format!("cannot write {}", show_path(&path)))?;
        let keeps_folder = entry.kind == EntryKind::Folder && existing == Some(FileType::Directory);
        let name = encode_name(name);
        if existing.is_some() && !keeps_folder {
            draft.take_step(TreeStep::Remove(name.clone()))?;
        }
        let kind = match &entry.kind {
            EntryKind::Folder => {
                if !keeps_folder {
                    draft.take_step(TreeStep::CreateFolder(name))?;
                }
                self.folders.insert(path.clone(), metadata);
                return self.move_to(draft, &path);
            }
            EntryKind::SameFile { path: first } => {
                return draft.take_step(TreeStep::HardLink { name, first: first.clone() });
            }
            EntryKind::File => LeafKind::File,
            EntryKind::Link { to } => LeafKind::Link(to.clone()),
            EntryKind::Pipe => LeafKind::Pipe,
        };
        draft.take_step(TreeStep::Create(LeafEntry { name, kind, metadata }))
    }

    pub(crate) fn change_file(
        &mut self,
        draft: &mut dyn StepTarget,
        entry: &StateEntry,
    ) -> anyhow::Result<()> {
        let (parent, name) = split_path(&entry.path)?;
        self.move_to(draft, parent)?;
        let metadata = read_metadata(entry);
        draft.take_step(TreeStep::Change(LeafEntry {
            name: encode_name(name),
            kind: LeafKind::File,
            metadata,
        }))
    }

    pub(crate) fn remove_entry(&mut self, draft: &mut dyn StepTarget, path: &[u8]) -> anyhow::Result<()> {
        let (parent, name) = split_path(path)?;
        // A folder that this pass has not named was removed or replaced with all its entries.
        if !self.folders.contains_key(parent) {
            return Ok(());
        }
        self.move_to(draft, parent)?;
        draft.take_step(TreeStep::Remove(encode_name(name)))
    }

    /// Leaves the folders that are still entered, which gives them their metadata.
    pub(crate) fn finish(self, draft: &mut dyn StepTarget) -> anyhow::Result<()> {
        while self.is_used && draft.current_path().is_some() {
            draft.take_step(TreeStep::Leave)?;
        }
        Ok(())
    }

    fn move_to(&mut self, draft: &mut dyn StepTarget, target: &Path) -> anyhow::Result<()> {
        self.is_used = true;
        loop {
            let (name, next) = match draft.current_path().map(|at| (at, target.strip_prefix(at))) {
                None => (Bytes::new(), PathBuf::new()),
                Some((at, Ok(rest))) => match rest.iter().next() {
                    Some(name) => (encode_name(name), at.join(name)),
                    None => return Ok(()),
                },
                Some((_, Err(_))) => {
                    draft.take_step(TreeStep::Leave)?;
                    continue;
                }
            };
            let Some(metadata) = self.folders.get(&next) else {
                bail!("{} is not a folder of the copy", show_path(&next));
            };
            draft.take_step(TreeStep::Enter { name, metadata: metadata.clone() })?;
        }
    }
}
