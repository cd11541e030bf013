//! Instance data: how a state folder on a node is identified, and how a node prepares the folder that an instance
//! starts on.
//!
//! Every grant of a slot with a state folder begins a *generation*, named by the grant's token. The node first puts the
//! right data in place and marks the folder with that generation. The leader then confirms the mark in the log, and
//! only after that may the instance start. State therefore always knows which folder may have been written last:
//!
//! - If the node dies before the confirmation, the instance never started, so the previous generation is still the
//!   newest. A folder that was already marked is still found, because its mark also names the generation it was based
//!   on.
//! - If the node dies after the confirmation, the instance may have written, and State records that folder as the
//!   newest.
//! - If the node lacks the generation that it must start from, the preparation fails and the instance does not start.
//! - If the folder in place holds other data, it is put aside and not overwritten.
//!
//! The confirmation costs one more log entry for each start. The mark decides whether a node has the data, and the id
//! of the node's disk does not. So a node that joins again under a new identity keeps its folders.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data_backup::WantedBackup;
use crate::ids::{Epoch, OperationId, Revision, SlotId, Token};
use crate::standby::{NumberReport, StandbyReport};
use crate::survey::CopyReport;
use crate::units::WallMs;

/// The generation of an unmarked folder, which was written by a release before 0.6 or put there by hand.
pub const UNMARKED: Token = Token { epoch: Epoch(0), revision: Revision(0) };

/// How much of its data an instance may lose without an operator's decision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MaxLoss {
    /// The instance waits for its newest data.
    #[serde(rename = "0s")]
    Nothing,
    /// If its data are out of reach, the instance starts on whatever another node has, or empty.
    // The value in a State that has never stored one: an upgraded cluster keeps failing over as it did. A new cluster
    // changes the setting when it is founded.
    #[default]
    #[serde(rename = "all")]
    All,
}

impl MaxLoss {
    pub fn name(self) -> &'static str {
        match self {
            Self::Nothing => "0s",
            Self::All => "all",
        }
    }
}

impl fmt::Display for MaxLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl std::str::FromStr for MaxLoss {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let word = text.trim().to_lowercase();
        let unit = word.strip_prefix('0').map(str::trim_start);
        match (word.as_str(), unit) {
            ("all", _) => Ok(Self::All),
            (_, Some("" | "ms" | "s" | "m" | "h" | "d")) => Ok(Self::Nothing),
            _ => Err(format!("{text:?} is neither 0s nor all")),
        }
    }
}

/// The mark that a node writes beside a state folder before an instance starts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataMark {
    /// The generation that the folder was prepared for.
    pub generation: Token,
    /// The generation whose data the folder held when it was marked; `None` if it was empty.
    pub base: Option<Token>,
}

impl DataMark {
    /// The mark that represents an unmarked folder.
    pub const NONE: Self = Self { generation: UNMARKED, base: None };

    /// True if the folder contains everything that was written in this generation. A folder that was prepared for a
    /// grant that never started still holds the data of its base.
    pub fn holds(self, generation: Token) -> bool {
        self.generation == generation || self.base == Some(generation)
    }
}

/// A state folder on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFolder {
    pub slot: SlotId,
    pub mark: DataMark,
    /// True if it was put aside, false if it is where an instance would find it.
    pub is_aside: bool,
    /// Its path on that node.
    pub path: String,
    /// The size of its files, once they were measured.
    pub bytes: Option<u64>,
    /// The time of the last write to the folder, once it was measured.
    pub written_at: Option<WallMs>,
}

/// A node could not prepare the folder for a generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFailure {
    pub slot: SlotId,
    /// The generation that was to begin.
    pub generation: Token,
    /// The reason, for display.
    pub why: String,
}

/// A node's report of its state folders, sent whenever they change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataReport {
    /// All state folders, sorted by slot.
    pub folders: Vec<DataFolder>,
    /// The preparations that are failing now.
    pub failures: Vec<DataFailure>,
    /// The node's standby copies, sorted by slot.
    pub standbys: Vec<StandbyReport>,
    /// What the planner needs to know before it has data copied.
    pub copying: Option<CopyReport>,
    /// What shows whether a standby copy is ahead of its source.
    pub numbers: NumberReport,
}

impl DataReport {
    pub fn find_standby(&self, slot: &SlotId) -> Option<&StandbyReport> {
        let index = self.standbys.binary_search_by(|report| report.slot.cmp(slot)).ok()?;
        self.standbys.get(index)
    }

    pub fn folders_of(&self, slot: &SlotId) -> &[DataFolder] {
        let first = self.folders.partition_point(|folder| folder.slot < *slot);
        let count = self.folders[first..].partition_point(|folder| folder.slot == *slot);
        &self.folders[first..first + count]
    }

    /// The mark of the slot's folder, if the node has prepared it for this generation.
    pub fn find_prepared(&self, slot: &SlotId, generation: Token) -> Option<DataMark> {
        let in_place = self.folders_of(slot).iter().find(|folder| !folder.is_aside);
        in_place.map(|folder| folder.mark).filter(|mark| mark.generation == generation)
    }

    /// Why the node cannot prepare the slot's folder for this generation, if it has tried and failed.
    pub fn find_failure(&self, slot: &SlotId, generation: Token) -> Option<&str> {
        let failure = self.failures.iter().find(|it| it.slot == *slot && it.generation == generation)?;
        Some(&failure.why)
    }
}

/// The data that a new generation begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataSource {
    /// The node's folder of this generation. Without that folder the instance does not start.
    Generation(Token),
    /// The copy that a migration brought to the node.
    Copied {
        /// The migration.
        operation: OperationId,
        /// The generation that was copied.
        generation: Option<Token>,
    },
    /// An empty folder, as an operator chose.
    Empty,
    /// The best data on the node: the newest generation, else the folder in place, else an empty folder.
    Local {
        /// The newest generation, if it is expected to be on this node.
        newest: Option<Token>,
    },
    /// A backup, as an operator chose. The node downloads it first, and installs it in place of the empty folder.
    Backup(WantedBackup),
    /// The volumes from the state folders that the services of a new stack have on this node.
    Gathered,
}

/// What a node does with a slot's folders before it marks the one in place. Except for `KeepInPlace`, the folder
/// currently in place is put aside first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preparation {
    /// The folder in place holds the right data.
    KeepInPlace,
    /// The folder with this index, which was put aside, is moved back into place.
    TakeBack(usize),
    /// This migration's copy is moved into place.
    InstallCopy(OperationId),
    CreateEmpty,
}

/// Finds the index of the folder that holds a generation's data, among one node's folders of one slot.
pub fn find_generation(folders: &[DataFolder], generation: Token) -> Option<usize> {
    let exact = folders.iter().position(|folder| folder.mark.generation == generation);
    let holding = folders.iter().enumerate().filter(|(_, folder)| folder.mark.holds(generation));
    let by_base = holding.max_by_key(|(_, folder)| folder.mark.generation).map(|(index, _)| index);
    // After a restore from an older backup, State may expect an unmarked folder although the folder has a mark.
    let in_place = folders.iter().position(|folder| !folder.is_aside && generation == UNMARKED);
    exact.or(by_base).or(in_place)
}

/// Decides how a node prepares the folder for `generation` from the slot's existing folders, and which mark the folder
/// gets. Returns `None` if the node does not have the required data.
pub fn choose_preparation(
    folders: &[DataFolder],
    generation: Token,
    source: DataSource,
) -> Option<(Preparation, DataMark)> {
    let in_place = folders.iter().find(|folder| !folder.is_aside);
    if let Some(done) = in_place.filter(|folder| folder.mark.generation == generation) {
        return Some((Preparation::KeepInPlace, done.mark));
    }
    let take = |wanted: Token| {
        let index = find_generation(folders, wanted)?;
        let step =
            if folders[index].is_aside { Preparation::TakeBack(index) } else { Preparation::KeepInPlace };
        Some((step, Some(wanted)))
    };
    let (step, base) = match source {
        DataSource::Generation(wanted) => take(wanted)?,
        DataSource::Copied { operation, generation } => (Preparation::InstallCopy(operation), generation),
        DataSource::Empty | DataSource::Backup(_) | DataSource::Gathered => (Preparation::CreateEmpty, None),
        DataSource::Local { newest } => newest.and_then(take).unwrap_or(match in_place {
            Some(folder) => (Preparation::KeepInPlace, Some(folder.mark.generation)),
            None => (Preparation::CreateEmpty, None),
        }),
    };
    Some((step, DataMark { generation, base }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(revision: u64) -> Token {
        Token { epoch: Epoch(1), revision: Revision(revision) }
    }

    fn folder(generation: u64, base: u64, is_aside: bool) -> DataFolder {
        let mark = DataMark { generation: token(generation), base: Some(token(base)) };
        DataFolder {
            slot: "db/0".parse().unwrap(),
            mark,
            is_aside,
            path: String::new(),
            bytes: None,
            written_at: None,
        }
    }

    #[test]
    fn required_data_are_found_in_place_aside_or_under_a_mark_that_was_never_confirmed() {
        let prepare = |folders: &[DataFolder]| {
            choose_preparation(folders, token(9), DataSource::Generation(token(5))).map(|(step, mark)| {
                assert_eq!(mark, DataMark { generation: token(9), base: Some(token(5)) });
                step
            })
        };
        assert_eq!(prepare(&[folder(5, 2, false)]), Some(Preparation::KeepInPlace));
        assert_eq!(prepare(&[folder(7, 5, false)]), Some(Preparation::KeepInPlace));
        assert_eq!(prepare(&[folder(7, 2, false), folder(5, 2, true)]), Some(Preparation::TakeBack(1)));
        assert_eq!(prepare(&[folder(2, 1, false)]), None, "an older folder does not stand in");
        assert_eq!(prepare(&[]), None);
    }

    #[test]
    fn a_repeated_preparation_changes_nothing() {
        let done = folder(9, 5, false);
        let again = choose_preparation(std::slice::from_ref(&done), token(9), DataSource::Empty);
        assert_eq!(again, Some((Preparation::KeepInPlace, done.mark)));
    }

    #[test]
    fn the_mark_tells_which_data_a_service_that_may_lose_all_got() {
        let base = |folders: &[DataFolder]| {
            let source = DataSource::Local { newest: Some(token(5)) };
            choose_preparation(folders, token(9), source).unwrap().1.base
        };
        assert_eq!(base(&[folder(7, 5, false)]), Some(token(5)));
        assert_eq!(base(&[folder(2, 1, false)]), Some(token(2)));
        assert_eq!(base(&[folder(2, 1, true)]), None);
    }

    #[test]
    fn a_loss_is_written_as_zero_or_all() {
        for text in ["0", "0s", " 0 m", "0ms"] {
            assert_eq!(text.parse(), Ok(MaxLoss::Nothing), "{text}");
        }
        assert_eq!("ALL".parse(), Ok(MaxLoss::All));
        for text in ["5m", "0.5s", "", "05"] {
            assert!(text.parse::<MaxLoss>().is_err(), "{text}");
        }
    }
}
