//! What a node has found when it looked for the installed units of exclusive services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::Revision;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitSurvey {
    /// The survey says nothing about a service that has changed after this revision.
    pub covers: Revision,
    /// By the name of the unit. A unit that only Quorate runs, or that the host lacks, has no entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub findings: BTreeMap<String, UnitFinding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnitFinding {
    /// The unit runs, and no node has started it.
    Stray,
    /// systemd could not be asked, for this reason.
    Unknown(String),
    /// The host could start the unit by itself. The words include the remedy.
    OtherStarter(String),
}
