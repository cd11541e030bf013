//! The records that tie releases to data: the backup that a release takes first, and a rollback that brings data back.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{Revision, Token};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// The backup of one release of a project with `before_release: backup`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseBackup {
    /// The release whose data it has. `None` if an unfinished release had replaced a part of that one.
    pub of_release: Option<u64>,
    pub stage: ReleaseBackupStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseBackupStage {
    /// The images come first, so that the backup is as recent as it can be.
    Wanted,
    /// Only a backup from this time or later counts.
    Requested(WallMs),
    Made(BackupId),
}

/// The latest choice of a project's data that was to bring a release along.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRollback {
    /// The release that is to run on the chosen data.
    pub release: u64,
    pub with_values: bool,
    pub by: String,
    /// The revision of the command.
    pub since: Revision,
    /// The token of the restore's request, and later that of the choice which the request has become.
    pub token: Token,
    pub stage: DataRollbackStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataRollbackStage {
    /// The project's node looks for the images of the release. The project is not stopped before it has them.
    Fetching,
    /// The release starts once the data are in place.
    Pending,
    Done,
    /// The choice of data was refused, withdrawn or replaced, and so the release has stayed too.
    Dropped,
}
