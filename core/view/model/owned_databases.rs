//! The row of a database that a project owns.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_database::DatabaseName;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The database that a project owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnedDatabaseView {
    pub project: GroupName,
    /// The service that has the database.
    pub server: ServiceName,
    pub name: DatabaseName,
    /// When the project was deleted. The database is kept as long as its volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<WallMs>,
    /// True until the server has erased it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purging: bool,
    /// True until the server has taken it from the project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disowning: bool,
    /// What a rotation of its password waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<String>,
    /// True if that rotation needs an operator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rotation_is_stuck: bool,
}
