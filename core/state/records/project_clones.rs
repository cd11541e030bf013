//! The records of the clones of projects, and of the proofs of their backups.

use std::collections::BTreeSet;

use quorate_model::ids::{Revision, ServiceName};
use quorate_model::project_clone::Proof;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::command::CloneOrder;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectClone {
    /// A later deploy changes only its purpose and its lifetime.
    pub order: CloneOrder,
    /// The revision that made it. It tells the clone from an earlier one of the same name.
    pub since: Revision,
    pub at: WallMs,
    pub by: String,
    pub expires: WallMs,
    /// All services that it has ever had, so that its end also erases what a release has removed.
    pub services: BTreeSet<ServiceName>,
    pub stage: CloneStage,
    /// Why it cannot get its data.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneStage {
    Open,
    /// Its services and data are erased for a refresh. Its configurations stay, and with them its password.
    Emptying,
    Ending,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectProofs {
    /// True from an operator's request until a proof has ended.
    pub is_requested: bool,
    pub last: Option<Proof>,
    pub last_passed: Option<Proof>,
}

/// The setting `backup.prove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofSchedule {
    pub schedule: String,
    /// When it was set.
    pub since: WallMs,
}
