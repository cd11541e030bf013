//! The records that tie a service to its place: its hold, the nodes of its slots, and their automatic ports.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, Token};
use quorate_model::job::format_in_zone;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The hold of a service. It is in force until a log entry removes it, so no node compares `until` with its own clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hold {
    /// When the leader releases the service.
    pub until: WallMs,
    /// Who asked for the hold.
    pub by: String,
    /// The reason, for other operators; may be empty.
    pub reason: String,
}

impl Hold {
    /// Such as `held by ann until 2030-01-01 12:00:00 UTC (reindexing)`.
    pub fn describe(&self) -> String {
        let reason = if self.reason.is_empty() { String::new() } else { format!(" ({})", self.reason) };
        let name = self.by.split_once(" (").map_or(self.by.as_str(), |(name, _)| name);
        format!("held by {name} until {}{reason}", format_in_zone(self.until, "UTC"))
    }
}

/// The node of each slot of a service that runs on every node, by ordinal.
pub type NodeSlots = BTreeMap<u32, NodeId>;

/// The automatic ports of a slot's claims, by token.
pub type SlotPorts = BTreeMap<Token, Vec<u16>>;
