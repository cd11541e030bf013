//! The state that is saved between cockpit sessions: the chosen theme, and the operator's position in each cluster.

use std::collections::BTreeMap;

use quorate_model::ids::ClusterId;
use serde::{Deserialize, Serialize};

use crate::location::{BoardCursor, ScreenId};
use crate::table_model::TableId;

/// The saved state. The program that starts the cockpit stores it as an opaque value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CockpitMemory {
    pub(crate) theme: Option<ThemeChoice>,
    /// The most recent first.
    pub(crate) places: Vec<SavedPlace>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ThemeChoice {
    pub name: String,
    pub instead_of: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedPlace {
    pub cluster: ClusterId,
    pub screen: ScreenId,
    pub board: BoardCursor,
    pub tables: BTreeMap<TableId, SavedTable>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTable {
    pub selected: Option<String>,
    pub filter: String,
    pub sort: Option<(usize, bool)>,
}
