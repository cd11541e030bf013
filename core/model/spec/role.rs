//! The key `role`: whether a service keeps running, or does its work and ends.
//!
//! A role is decided when a file is read, and every later rule only reads it. A service file that does not state the role
//! gets it from its own keys. The members of a project have theirs recorded, because a Compose file often gives a server and a
//! migration the same keys.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{RestartWhen, ServiceSpec};
use crate::document::{Fields, KeyDoc, key};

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

impl ServiceSpec {
    pub fn role(&self) -> ServiceRole {
        match self.recorded_role {
            _ if self.job.is_some() => ServiceRole::Job,
            Some(role) => role,
            None if self.allows_either_role() => ServiceRole::Step,
            None => ServiceRole::Server,
        }
    }

    /// False if the other keys leave no choice: what is always restarted, or has a health check, is a server.
    pub fn allows_either_role(&self) -> bool {
        self.job.is_none() && self.restart.when != RestartWhen::Always && self.health.check.is_none()
    }

    /// True if the role is only the default of a service file, which a project does not rely on.
    pub fn lacks_recorded_role(&self) -> bool {
        self.recorded_role.is_none() && self.allows_either_role()
    }

    /// The role in a project of a cluster whose upgrade to 0.14 is not finished, and that therefore records none. Its nodes of
    /// 0.13 take a service for a step only if another one waits for it.
    pub fn role_in_project(&self, is_awaited: bool) -> ServiceRole {
        if self.lacks_recorded_role() && !is_awaited { ServiceRole::Server } else { self.role() }
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("role", "server or step", "step if it has neither `restart: always` nor a health check", "role: server", "Whether the service keeps running, or does its work and ends. Others that start after a server wait until it is healthy, and after a step until it has finished").rank_last(),
];

/// A role that the other keys imply is not recorded, so that earlier releases can read the service.
pub(super) fn add_role(map: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    let Some(field) = map.get("role") else { return Some(spec) };
    let role = field.parse_choice(&ServiceRole::STATED)?;
    if spec.allows_either_role() {
        spec.recorded_role = Some(role);
    } else if role == ServiceRole::Step {
        return field.report_error(
            "a step ends, so it can have neither restart: always nor a health check",
            "write restart: never or on_failure, and remove the health check",
        );
    }
    Some(spec)
}
