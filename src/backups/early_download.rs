//! Keeps the backup that was downloaded while an instance still ran, until its next start. The download has a receipt on
//! the disk, so that it needs neither the repository nor the memory of the process that made it.

use std::path::PathBuf;

use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, slot_dir_name};
use quorate_host::partial_copy::{read_json_note, write_json_note};
use quorate_model::data_backup::DataBackup;
use quorate_model::ids::{SlotId, Token};
use quorate_model::stack_volumes::RestoreScope;
use serde::{Deserialize, Serialize};

use crate::work_folder::{STATE, open_work_root};

const RECEIPT: &str = "receipt.json";

#[derive(Serialize, Deserialize)]
pub(crate) struct DownloadReceipt {
    pub(crate) request: Token,
    pub(crate) repository: String,
    pub(crate) backup: DataBackup,
    pub(crate) scope: RestoreScope,
}

pub(crate) fn downloads_root(layout: &DataLayout) -> PathBuf {
    layout.staging_root().join("restores")
}

pub(crate) fn download_dir(layout: &DataLayout, slot: &SlotId) -> PathBuf {
    downloads_root(layout).join(slot_dir_name(slot))
}

pub(crate) fn make_downloads_root(layout: &DataLayout) -> anyhow::Result<()> {
    open_work_root(layout)?;
    Ok(make_folder(&downloads_root(layout), OWNER_ONLY)?)
}

/// Returns `None` unless the slot has a complete download that no start has taken.
pub(crate) fn read_receipt(layout: &DataLayout, slot: &SlotId) -> Option<DownloadReceipt> {
    let folder = OpenFolder::open(&download_dir(layout, slot)).ok()?;
    folder.stat_entry(STATE).ok()?;
    read_json_note(&folder, RECEIPT).ok().flatten()
}

pub(crate) fn write_receipt(
    layout: &DataLayout,
    slot: &SlotId,
    receipt: &DownloadReceipt,
) -> anyhow::Result<()> {
    write_json_note(&OpenFolder::open(&download_dir(layout, slot))?, RECEIPT, receipt)
}

/// The state folder loses its name first, so that no start takes what is half removed.
pub(crate) fn discard_download(layout: &DataLayout, name: &str) -> anyhow::Result<()> {
    let Some(root) = unless_gone(OpenFolder::open(&downloads_root(layout)))? else { return Ok(()) };
    let Some(folder) = unless_gone(root.open_folder(name))? else { return Ok(()) };
    unless_gone(folder.rename(STATE, &folder, "discarded"))?;
    rustix::fs::fsync(&folder)?;
    Ok(root.remove_all(name)?)
}
