//! The entries of the list of data as people and scripts see them. Scripts rely on the field names and the words.

use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::words::words;

words! {
    DataKind {
        StateFolder = "state_folder", Database = "database", Volume = "volume", ImageVolume = "image_volume",
        ExternalVolume = "external_volume", HostPath = "host_path", ProjectDatabase = "project_database",
    }
}

words! {
    /// Whether standbys, or backups, have some data.
    CoverStatus {
        Covered = "covered",
        // The data will be in the next copy or backup, and are not known to be in an existing one.
        Planned = "planned",
        // The service has a method of its own, whose results Quorate does not know.
        Unmanaged = "unmanaged",
        // The file leaves the data out.
        Excluded = "excluded",
        // Nobody has asked for this protection.
        Absent = "none",
        // The protection was asked for, and does not reach these data. Only this status is a problem.
        LeftOut = "left_out",
    }
}

/// One protection of some data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataCover {
    /// `covered`, `planned`, `unmanaged`, `excluded`, `none` or `left_out`. Later releases may add words.
    #[schemars(with = "String")]
    pub status: CoverStatus,
    /// Why the data are not covered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What to do about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl DataCover {
    pub(crate) fn new(status: CoverStatus) -> Self {
        Self { status, reason: None, remedy: None }
    }

    pub(crate) fn because(status: CoverStatus, reason: &str) -> Self {
        Self { status, reason: Some(reason.to_owned()), remedy: None }
    }

    pub(crate) fn with_remedy(self, remedy: &str) -> Self {
        Self { remedy: Some(remedy.to_owned()), ..self }
    }

    /// True if the data will never get this protection, and no file says that this is intended.
    pub fn is_gap(&self) -> bool {
        matches!(self.status, CoverStatus::Absent | CoverStatus::LeftOut)
    }

    /// The reason and the remedy. Empty if there is neither.
    pub fn explain(&self) -> String {
        Vec::from_iter(self.reason.as_deref().into_iter().chain(self.remedy.as_deref())).join("; ")
    }
}

/// Data of a service, with the protection that the files and the settings give them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeclaredData {
    /// `state_folder`, `database`, `volume`, `image_volume`, `external_volume`, `host_path` or `project_database`.
    #[schemars(with = "String")]
    pub kind: DataKind,
    /// The name of the folder, the volume or the database, or the path on the host.
    pub name: String,
    /// Standby copies, or the replicas of a database.
    pub standby: DataCover,
    /// Backups.
    pub backup: DataCover,
    /// Backups from before this time lack the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub included_at: Option<WallMs>,
}

impl DeclaredData {
    /// True if the data lie outside the folders that Quorate keeps.
    pub fn is_outside(&self) -> bool {
        matches!(self.kind, DataKind::HostPath | DataKind::ExternalVolume)
    }

    /// True if the standbys of the data are the replicas of a database server.
    pub(crate) fn is_replicated(&self) -> bool {
        matches!(self.kind, DataKind::Database | DataKind::ProjectDatabase)
    }

    /// Such as `the volume photos`.
    pub fn describe(&self) -> String {
        let name = &self.name;
        match self.kind {
            DataKind::StateFolder => "the state folder".to_owned(),
            DataKind::Database => "the database".to_owned(),
            DataKind::ProjectDatabase => format!("the database {name}"),
            DataKind::Volume | DataKind::ImageVolume => format!("the volume {name}"),
            DataKind::ExternalVolume => format!("the external volume {name}"),
            DataKind::HostPath | DataKind::Other(_) => name.clone(),
        }
    }
}

/// The cluster's repository, and the cluster's own snapshot in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRepositoryView {
    /// The setting `backup.repository`.
    pub repository: String,
    /// True if nothing is written to it.
    pub read_only: bool,
    /// When the newest snapshot was stored.
    pub stored_at: Option<WallMs>,
    /// Why the latest attempt failed.
    pub failure: Option<String>,
}
