//! The note beside a put-aside folder that has only some volumes of a stack, because only those were replaced. Such a
//! folder must never be started on or copied as if it were whole.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_model::ids::Token;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::atomic_file::replace_beneath;
use crate::beneath::OpenFolder;

pub(crate) const PARTIAL_FILE: &str = ".quorate-partial";
/// While an instance's folder has this file, its volumes are a mixture of two generations.
pub(crate) const SWAP_FILE: &str = ".quorate-swap";
const MAX_NOTE_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PartialNote {
    pub(crate) volumes: BTreeSet<String>,
    /// The generation that got the other volumes.
    pub(crate) successor: Token,
    /// True if even these volumes are missing, because they were erased to make room.
    pub(crate) is_erased: bool,
}

/// Reads a JSON file in this folder, if it exists.
pub fn read_json_note<T: DeserializeOwned>(folder: &OpenFolder, name: &str) -> anyhow::Result<Option<T>> {
    let file = match folder.open_file(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let reader = io::BufReader::new(file.take(MAX_NOTE_BYTES));
    serde_json::from_reader(reader).map(Some).with_context(|| format!("cannot read {name}"))
}

/// Replaces a JSON file in this folder atomically and durably.
pub fn write_json_note(folder: &OpenFolder, name: &str, note: &impl Serialize) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(note)?;
    Ok(replace_beneath(folder, &format!("{name}.new"), name, &[bytes.as_slice()])?)
}

pub(crate) fn read_partial_note(holder: &Path) -> anyhow::Result<Option<PartialNote>> {
    read_json_note(&OpenFolder::open(holder)?, PARTIAL_FILE)
}

/// Fails if the state folder in `holder` has only some volumes.
pub fn require_whole_copy(holder: &Path) -> anyhow::Result<()> {
    ensure!(
        read_partial_note(holder)?.is_none(),
        "{} has only the volumes that a restore replaced, so the stack first has to start on this node",
        holder.display()
    );
    Ok(())
}
