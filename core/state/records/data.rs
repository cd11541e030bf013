//! The records of where a slot's data, their standby copies and their backups are.

use quorate_model::data::{DataMark, DataSource, UNMARKED};
use quorate_model::data_backup::{DataBackup, WantedBackup};
use quorate_model::ids::{DiskId, NodeId, Revision, Token};
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

/// What the cluster knows about the data of one slot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotData {
    /// The data that were written last; `None` before the first start.
    pub home: Option<DataHome>,
    /// The generation that a node is preparing.
    pub pending: Option<PendingData>,
    /// An operator's decision that has not been carried out yet.
    pub choice: Option<DataChoice>,
    /// Data that were the newest when the slot continued without them, oldest first. They stay here, and on their node,
    /// until an operator settles the matter.
    pub displaced: Vec<DisplacedData>,
    /// The highest generation that was to begin and never did. A folder may carry its mark, and nothing wrote under it.
    /// After a recovery it is also raised above the generations of the lost log that are accounted for.
    pub abandoned: Token,
}

/// One generation of a slot's data, on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataHome {
    pub node: NodeId,
    /// The node's data directory at that time. It explains why data are missing; the folder's mark decides if they are.
    pub disk: DiskId,
    pub generation: Token,
    /// False for a folder that was last started on before the cluster recorded data.
    pub is_marked: bool,
    /// The revision that recorded it, or at which an operator last confirmed it to its standbys.
    pub since: Revision,
}

impl DataHome {
    /// The generation by which its node finds the folder.
    pub fn marked_generation(&self) -> Token {
        if self.is_marked { self.generation } else { UNMARKED }
    }
}

/// A generation that is about to begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingData {
    /// The token of its grant, or of the step that moved data without an instance.
    pub generation: Token,
    /// The node that prepares the folder.
    pub node: NodeId,
    /// The state folder, relative to the instance's own folder.
    pub dir: String,
    /// What the folder is to hold.
    pub source: DataSource,
    /// The operator whose choice this carries out.
    pub chosen_by: Option<String>,
}

/// An operator's decision to start a slot on other data than its newest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataChoice {
    /// The node and generation of the chosen copy; `None` for an empty folder or a backup.
    pub copy: Option<(NodeId, Token)>,
    /// Claims with a lower token stop for it.
    pub token: Token,
    /// Who decided.
    pub by: String,
}

/// Data that a slot has continued without.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplacedData {
    /// Where they are.
    pub home: DataHome,
    /// Since when, for people.
    pub at: WallMs,
    /// True if the slot continued with an empty folder, false if with an older copy.
    pub started_empty: bool,
    /// The operator who chose that, or [`Self::BY_RECOVERY`]; `None` if `state.max_loss` allowed it.
    pub chosen_by: Option<String>,
}

impl DisplacedData {
    /// Stands for the operator if a recovery has lost the entries that would tell whether the data were left, and why.
    pub const BY_RECOVERY: &'static str = "a recovery";
}

impl SlotData {
    /// Every node that has or gets data that matter.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        let homes = self.home.iter().chain(self.displaced.iter().map(|displaced| &displaced.home));
        let chosen = self.choice.iter().filter_map(|choice| Some(&choice.copy.as_ref()?.0));
        homes.map(|home| &home.node).chain(self.pending.iter().map(|pending| &pending.node)).chain(chosen)
    }

    /// The generation by which an operator names a folder: that of the newest or displaced data if it holds them.
    pub fn name_generation(&self, node: &NodeId, mark: DataMark) -> Token {
        let homes = self.home.iter().chain(self.displaced.iter().rev().map(|displaced| &displaced.home));
        let mut known = homes.filter(|home| home.node == *node).map(DataHome::marked_generation);
        known.find(|generation| mark.holds(*generation)).unwrap_or(mark.generation)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotStandbys {
    /// The nodes that keep a copy. A node that is being replaced stays until its successor has one.
    pub nodes: Vec<NodeId>,
    /// The latest failover to a copy, which may not have been carried out yet.
    pub takeover: Option<StandbyTakeover>,
}

/// The planner's decision to start a slot on a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyTakeover {
    pub node: NodeId,
    /// The generation that was copied.
    pub copied: Token,
    /// The newest generation, whose node is lost.
    pub replaces: Token,
    /// The longest span of writes that the copy can lack, if that is known.
    pub loss: Option<Millis>,
}

impl StandbyTakeover {
    /// True if this generation carries the failover out.
    pub fn is_prepared_by(&self, pending: &PendingData) -> bool {
        self.node == pending.node
            && pending.source == DataSource::Generation(self.copied)
            && pending.chosen_by.is_none()
    }
}

/// What the cluster knows about the backups of one slot. The repository has the truth, and the node with the data
/// reads it before each backup and restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotBackups {
    /// The slot's repository, which the other fields describe, apart from `chosen` and `replaced`.
    pub repository: String,
    /// This cluster's backups and then those of other clusters, each newest first.
    pub backups: Vec<DataBackup>,
    /// No backup was due before this time: the repository was first used then, or a stopped instance started again.
    pub since: WallMs,
    /// True if the instance has not run since its newest backup.
    pub is_final: bool,
    /// Why the latest attempt failed.
    pub failure: Option<String>,
    /// Since when, and why, old backups cannot be removed.
    pub pruning_failure: Option<(WallMs, String)>,
    /// The backup that an operator chose. It counts for as long as the slot's [`DataChoice`] has this token.
    pub chosen: Option<(Token, WantedBackup)>,
    /// The latest generation that was to begin with a backup, and that backup.
    pub restored: Option<(Token, DataBackup)>,
    /// The generation of the data that a backup last took the place of, and the time of that backup.
    pub replaced: Option<(Token, WallMs)>,
}

/// An operator's wish for a backup. It becomes a [`DataChoice`], which stops the instance, only once the node with the
/// data has downloaded and verified that backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    pub token: Token,
    pub wanted: WantedBackup,
    /// True if the operator asked for the latest backup, and `wanted` is the one that was shown as such.
    pub if_latest: bool,
    pub by: String,
    /// Why nothing was restored; `None` until the node has answered.
    pub refusal: Option<String>,
}

/// What a node does for a [`RestoreRequest`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStage {
    /// It looks for the backup, and checks the room.
    #[default]
    Checking,
    /// The size is 0 if it is not known.
    Downloading { bytes: u64 },
    /// Both versions do not fit, so it reads a backup without storing it.
    Reading,
    /// It backs up the data that it will erase.
    BackingUp,
    /// It has done both, so the instance may stop for its last backup.
    ReadyToErase,
    /// An operator has cancelled the restore.
    Withdrawn,
    /// The last backup is made and read, so the data count as erased.
    Erasing,
    /// The download has failed after the erasure, and the node keeps trying.
    Stalled,
}

/// The latest restore of a slot, and what all its restores have left behind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRestore {
    /// True if the operator allows the current data to be erased where both versions do not fit.
    pub may_erase: bool,
    pub stage: RestoreStage,
    /// Why the stage makes no progress, for display.
    pub delay: Option<String>,
    /// The token of the [`DataChoice`] that the request has become.
    pub choice: Option<Token>,
    /// The oldest comes first.
    pub reduced: Vec<ReducedCopy>,
}

/// A folder of which a restore has left only some volumes, or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReducedCopy {
    pub node: NodeId,
    pub generation: Token,
    pub volumes: std::collections::BTreeSet<String>,
}
