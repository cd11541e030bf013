//! Who may do what. Every call, by whichever way it comes in, is one kind of act, and [`Act::required_role`] is the only
//! table of what that takes. A caller shows the cluster's secret, which may do everything, or a token.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::WallMs;

/// What the holder of a token may do. Each role may do all that the ones before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Sees everything but secrets.
    Viewer,
    /// Runs the services: deploys, moves and stops them, drains nodes, uses the key-value store.
    Operator,
    /// Everything.
    Admin,
    /// Looks as a viewer does, and holds sessions. Known since level 7.
    Program,
}

impl Role {
    /// All, by name.
    pub const ALL: [(&'static str, Role); 4] = [
        ("viewer", Role::Viewer),
        ("program", Role::Program),
        ("operator", Role::Operator),
        ("admin", Role::Admin),
    ];

    /// May it do all that the other may?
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

/// A kind of act.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Sees nodes, services without their secrets, instances, operations, events, and what services print.
    Look,
    /// Makes, changes, starts, stops and deletes services; sees their files whole.
    ChangeServices,
    /// Moves instances, drains and cordons nodes, cancels operations, hands leadership over.
    MoveWork,
    /// Silences alerts, and tries the receivers of notifications.
    ManageAlerts,
    /// Reads and writes the key-value store.
    UseKeyValueStore,
    /// Powers a node off by its fence devices, or asks them.
    FenceByDevice,
    /// Stands in for missing proof: that a node is dead, or that a lost quorum does not come back.
    Attest,
    /// Admits nodes, and removes them for good.
    ChangeMembers,
    /// Changes settings of the whole cluster.
    ChangeSettings,
    /// Takes away everything that is stored, secrets included.
    CopyState,
    /// Gives out tokens and takes them back; reads who did what.
    ManageAccess,
    /// Joins the cluster as a node. Takes a join token, which is good for nothing else.
    Join,
    /// Register, campaign, and take runs of jobs.
    HoldSession,
}

impl Act {
    /// The least role that may do it.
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

/// How far a change of the secret is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SecretPhase {
    /// Each node begins to take the new one as well.
    Accepting,
    /// Each node begins to use the new one, and takes the old one as well.
    Switching,
    /// All nodes use the new one. Clients may still have the old one.
    Switched,
}

/// The SHA-256 of a token.
pub type TokenDigest = [u8; 32];

/// What a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenPurpose {
    /// Calls, with this role.
    Calls(Role),
    /// Joining, by so many nodes more; `None` for any number.
    Joining(Option<u32>),
}

impl TokenPurpose {
    /// May its holder do this?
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

/// A token that is given out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// Its hash.
    pub digest: TokenDigest,
    /// What its holder may do.
    pub purpose: TokenPurpose,
    /// When it ends, if it does by itself.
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
