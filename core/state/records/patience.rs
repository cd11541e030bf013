//! The record of a claim's patience, and the changes that the leader proposes.

use std::collections::BTreeMap;

use quorate_model::ids::{Revision, Token};
use quorate_model::patience::Patience;
use serde::{Deserialize, Serialize};

/// By the token of the claim. A claim without an entry has no patience.
pub type SlotPatience = BTreeMap<Token, PatienceRecord>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatienceRecord {
    pub patience: Patience,
    /// A guard holds this patience if its table is at least this new.
    pub decided: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatienceChange {
    Set(Patience),
    /// Guard and twin hold the patience that was decided at this revision, so the leader need not wait for a longer one.
    Confirm(Revision),
}
