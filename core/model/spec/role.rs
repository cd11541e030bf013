//! The key `role`: whether a service keeps running, or does its work and ends.
//!
//! A role is decided when a file is read, and every later rule only reads it. A service file that does not state the role
//! gets it from its own keys. The members of a project have theirs recorded, because a Compose file often gives a server and a
//! migration the same keys.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{Field, KeyDoc, key};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceRole {
    /// It keeps running, and is ready once it is healthy.
    Server,
    /// It runs once for each version, and is ready once it has finished. No deploy interrupts it, and no rollback runs it.
    Step,
    /// It runs on a schedule or on request.
    Job,
}

impl ServiceRole {
    /// The roles that a file can state. A job has keys of its own.
    pub const STATED: [(&str, Self); 2] = [("server", Self::Server), ("step", Self::Step)];

    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Step => "step",
            Self::Job => "job",
        }
    }
}

impl fmt::Display for ServiceRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("role", "server or step", "`step` with neither `restart: always` nor a health check, or else `server`", "role: server", "Whether the service keeps running, or does its work and ends. Others that start after a server wait until it is healthy, and after a step until it has finished").rank_last(),
];

/// Returns the role to record. One that the other keys imply is not recorded, so that earlier releases can read the service.
pub(super) fn parse_role(field: &Field<'_>, allows_either: bool) -> Option<Option<ServiceRole>> {
    let role = field.parse_choice(&ServiceRole::STATED)?;
    if role == ServiceRole::Step && !allows_either {
        return field.report_error(
            "a step ends, so it can have neither restart: always nor a health check",
            "write restart: never or on_failure, and remove the health check",
        );
    }
    Some(allows_either.then_some(role))
}
