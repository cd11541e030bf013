//! Authorization. Every call, through any interface, maps to one [`Act`], and [`Act::required_role`] is the only table
//! of the roles that acts require. A caller presents either a token or the cluster's secret, which allows everything.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::WallMs;

/// The cluster setting that names the least role for `exec`, on the nodes whose files do not.
pub const EXEC_SETTING: &str = "exec.allow";

/// The value of [`EXEC_SETTING`].
pub fn name_exec_role(role: Option<Role>) -> &'static str {
    Role::ALL.into_iter().find(|(_, known)| Some(*known) == role).map_or("off", |(name, _)| name)
}

/// What the holder of a token may do. Each role includes the roles before it in [`Role::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Sees everything but secrets.
    Viewer,
    /// Runs the services: deploys, moves and stops them, drains nodes, uses the key-value store.
    Operator,
    /// Everything.
    Admin,
    /// Has a viewer's rights, and may hold sessions. Requires level 7.
    Program,
}

impl Role {
    /// All roles with their names, from least to most privileged.
    pub const ALL: [(&'static str, Role); 4] = [
        ("viewer", Role::Viewer),
        ("program", Role::Program),
        ("operator", Role::Operator),
        ("admin", Role::Admin),
    ];

    /// True if this role may do everything that `other` may.
    pub fn includes(self, other: Self) -> bool {
        let rank = |role| Self::ALL.iter().position(|(_, known)| *known == role);
        rank(self) >= rank(other)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::ALL.iter().find(|(_, role)| role == self).map_or("", |(name, _)| *name);
        f.pad(name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Reads nodes, services without their secrets, instances, operations, events and service logs.
    Look,
    /// Creates, changes, starts, stops and deletes services, and reads their complete files.
    ChangeServices,
    /// Moves instances, drains and cordons nodes, cancels operations, hands leadership over.
    MoveWork,
    /// Silences alerts, and tests notification receivers.
    ManageAlerts,
    /// Reads and writes the key-value store.
    UseKeyValueStore,
    /// Powers a node off through its fence devices, or queries those devices.
    FenceByDevice,
    /// Attests, in place of missing evidence, that a node is dead or that a lost quorum will not return.
    Attest,
    /// Admits nodes, and removes them permanently.
    ChangeMembers,
    /// Changes settings of the whole cluster.
    ChangeSettings,
    /// Exports all stored data, including secrets.
    CopyState,
    /// Issues and revokes tokens, and reads the audit log.
    ManageAccess,
    /// Joins the cluster as a node. A join token allows this and nothing else.
    Join,
    /// Holds a session: registers, campaigns in elections, and takes job runs.
    HoldSession,
}

impl Act {
    /// The least privileged role that may perform this act.
    pub fn required_role(self) -> Role {
        match self {
            Act::Look => Role::Viewer,
            Act::HoldSession => Role::Program,
            Act::ChangeServices
            | Act::MoveWork
            | Act::ManageAlerts
            | Act::UseKeyValueStore
            | Act::FenceByDevice => Role::Operator,
            Act::Attest
            | Act::ChangeMembers
            | Act::ChangeSettings
            | Act::CopyState
            | Act::ManageAccess
            | Act::Join => Role::Admin,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SecretPhase {
    /// Each node starts accepting the new secret in addition to the old one.
    Accepting,
    /// Each node starts using the new secret, and still accepts the old one.
    Switching,
    /// All nodes use the new secret. Clients may still use the old one.
    Switched,
}

/// The SHA-256 of a token.
pub type TokenDigest = [u8; 32];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenPurpose {
    Calls(Role),
    /// Joining, with the number of remaining uses; `None` for unlimited.
    Joining(Option<u32>),
}

impl TokenPurpose {
    pub fn allows(self, act: Act) -> bool {
        match self {
            TokenPurpose::Calls(role) => act != Act::Join && role.includes(act.required_role()),
            TokenPurpose::Joining(_) => act == Act::Join,
        }
    }
}

impl fmt::Display for TokenPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenPurpose::Calls(role) => f.pad(&role.to_string()),
            TokenPurpose::Joining(_) => f.pad("join"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    pub digest: TokenDigest,
    pub purpose: TokenPurpose,
    pub ends_at: Option<WallMs>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_may_do_what_the_ones_before_it_may_and_a_join_token_only_joins() {
        let may = |purpose: TokenPurpose| {
            let acts = [Act::Look, Act::ChangeServices, Act::ChangeSettings, Act::Join];
            acts.map(|act| purpose.allows(act))
        };
        assert_eq!(may(TokenPurpose::Calls(Role::Viewer)), [true, false, false, false]);
        assert_eq!(may(TokenPurpose::Calls(Role::Operator)), [true, true, false, false]);
        assert_eq!(may(TokenPurpose::Calls(Role::Admin)), [true, true, true, false]);
        assert_eq!(may(TokenPurpose::Joining(None)), [false, false, false, true]);
    }
}
