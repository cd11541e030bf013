//! The changes that concern the cluster's own repository.

use quorate_model::spec::{parse_backup_schedule, parse_repository};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

const MAX_VALUE_BYTES: usize = 1024;

/// One of the settings `backup.*`, with its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupSetting {
    Repository(Option<String>),
    Schedule(String),
    ReadOnly(bool),
    /// The schedule by which backups are proven.
    Prove(Option<String>),
}

impl BackupSetting {
    /// The errors do not quote a repository, because it may contain a password.
    pub fn parse(name: &str, value: &str) -> Result<Self, String> {
        match (name, value) {
            _ if value.len() > MAX_VALUE_BYTES => Err(format!("it is longer than {MAX_VALUE_BYTES} bytes")),
            ("backup.repository", "off") => Ok(Self::Repository(None)),
            ("backup.repository", _) => parse_repository(value).map(Some).map(Self::Repository),
            ("backup.schedule", _) => parse_backup_schedule(value).map(Self::Schedule),
            ("backup.read_only", "on" | "true") => Ok(Self::ReadOnly(true)),
            ("backup.read_only", "off" | "false") => Ok(Self::ReadOnly(false)),
            ("backup.read_only", _) => Err("it is either on or off".to_owned()),
            ("backup.prove", "off") => Ok(Self::Prove(None)),
            ("backup.prove", _) => parse_backup_schedule(value).map(Some).map(Self::Prove),
            _ => Err("it is none of backup.repository, backup.schedule, backup.prove and backup.read_only"
                .to_owned()),
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Repository(_) => "backup.repository",
            Self::Schedule(_) => "backup.schedule",
            Self::ReadOnly(_) => "backup.read_only",
            Self::Prove(_) => "backup.prove",
        }
    }

    pub fn value(&self) -> &str {
        match self {
            Self::Repository(Some(text)) | Self::Schedule(text) | Self::Prove(Some(text)) => text,
            Self::Repository(None) | Self::ReadOnly(false) | Self::Prove(None) => "off",
            Self::ReadOnly(true) => "on",
        }
    }
}

/// What the leader records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterBackupStep {
    /// How an attempt to store the cluster's snapshot below this repository has ended.
    RecordSnapshot {
        repository: String,
        stored_at: Option<WallMs>,
        failure: Option<String>,
        pruning_failure: Option<String>,
    },
    /// A rebuilt cluster has as many hosts as it lost, so its services may start.
    EndHostWait,
}
