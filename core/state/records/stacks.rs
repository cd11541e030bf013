//! The record of a stack. It outlives the stack's services for as long as their data may return.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{ServiceName, SlotId, Version};
use quorate_model::stack_volumes::{RestoreScope, VolumeLedger};
use serde::{Deserialize, Serialize};

use super::data::DataHome;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRecord {
    pub ledger: VolumeLedger,
    /// The `VOLUME`s in which data were found, by the name of the image without its tag. A stack that had only a
    /// database also has an entry for an image whose `VOLUME`s are all empty.
    pub image_paths: BTreeMap<String, BTreeSet<String>>,
    /// The state folders that the services had before the stack owned their volumes. Their backups stay readable.
    pub former_folders: Vec<FormerFolder>,
    /// True until the stack has gathered those folders, or has started on other data.
    pub is_converting: bool,
    /// True if it has gathered them. Otherwise they may be the only newest data, so they stay where they are.
    pub has_gathered: bool,
    /// What an operator asked of the latest restore.
    pub restore: Option<(WantedBackup, RestoreScope)>,
    /// The services that the latest deploy replaced, each with the version that it had before. Only clusters
    /// without releases use this.
    pub replaced: Vec<(ServiceName, Version)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerFolder {
    pub slot: SlotId,
    pub dir: String,
    pub home: DataHome,
    /// The volumes that the service kept there. They are not known if it was deleted.
    pub volumes: BTreeSet<String>,
}
