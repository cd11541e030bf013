//! The commands that make and end the clones of projects, and record what they were made to find out.

use quorate_model::ids::{GroupName, NodeId, Revision};
use quorate_model::project_clone::rehearsal::Rehearsal;
use quorate_model::project_clone::{CloneData, ClonePurpose, Proof};
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

/// What a deploy to a clone asks for, beside its release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneOrder {
    pub original: GroupName,
    pub purpose: ClonePurpose,
    pub data: CloneData,
    /// The moment of those data.
    pub data_at: WallMs,
    pub node: NodeId,
    /// It expires so long after its latest deploy.
    pub lifetime: Millis,
    /// The host name that an operator has chosen.
    pub host: Option<String>,
}

/// A step in the life of a clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneAction {
    /// Erases the clone, as an operator has asked.
    Delete,
    /// Erases its services and data, so that the next deploy makes it anew.
    Empty,
    /// Erases the clone that was made at this revision, for this reason.
    End { since: Revision, because: String },
    /// Its node cannot get its data.
    Fail { since: Revision, because: String },
    /// Removes the record and the configurations, once its services are gone.
    Forget { since: Revision },
}

/// Concerns the original, and outlasts the clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneResult {
    RequestProof,
    /// Also ends the proof's clone, which was made at this revision.
    ConcludeProof {
        since: Option<Revision>,
        proof: Proof,
    },
    /// `release` is the one that has followed the rehearsal, or 0 if none has.
    RecordRehearsal {
        release: u64,
        rehearsal: Box<Rehearsal>,
    },
}

impl CloneAction {
    pub(super) fn to_command_line(&self, clone: &GroupName) -> Option<String> {
        match self {
            Self::Delete => Some(format!("delete {clone}")),
            Self::Empty => Some(format!("deploy --name {clone} --refresh")),
            Self::End { .. } | Self::Fail { .. } | Self::Forget { .. } => None,
        }
    }
}

impl CloneResult {
    pub(super) fn to_command_line(&self, project: &GroupName) -> Option<String> {
        (*self == Self::RequestProof).then(|| format!("backups {project} --prove"))
    }
}
