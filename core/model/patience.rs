//! How long an instance keeps running after its node's lease has expired, before it is stopped as its priority says.
//!
//! A deadline exists so that the majority may start the instance elsewhere. Where the majority would not do so, or two
//! copies do no harm, a stop is only downtime. The leader decides each instance's patience, State records it, and the
//! node hands it to its guard. Neither node nor guard ever infers it.
//!
//! # Safety
//!
//! The leader must wait at least as long as any patience that a guard may hold:
//!
//! - A patience grows. The entry that records it also lengthens the wait, before any guard can learn of it.
//! - A patience shrinks. The wait stays until the node reports that guard and twin hold a table made after the change.
//! - A node replays its log. It sends no table until its State is as new as its lease, so no old patience returns.
//! - A recovery loses entries. Silence proves nothing against the claims of a returning node until its guard holds a
//!   table of the new epoch.
//! - A guard loses its table. Its instances then stop sooner than the leader assumes.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::effect::Isolation;
use crate::ids::{Epoch, Revision, SlotId, Token};
use crate::units::{BootMs, Millis};

/// A longer patience is the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Patience {
    For(Millis),
    /// The instance has no deadline, so its node's silence is no evidence.
    Unlimited(KeepReason),
}

/// Why an instance needs no deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeepReason {
    NotExclusive,
    /// The instance runs with another one, to which one of the following reasons applies.
    Tied,
    OnlyNode,
    OnlyData,
}

impl Patience {
    pub const NONE: Self = Self::For(Millis(0));

    /// `None` if the patience is unlimited.
    pub fn span(self) -> Option<Millis> {
        match self {
            Self::For(span) => Some(span),
            Self::Unlimited(_) => None,
        }
    }

    /// When the instance begins to stop, if it ever does.
    pub fn stop_time(self, lease_end: BootMs) -> Option<BootMs> {
        Some(lease_end + self.span()?)
    }

    /// What the guard does at [`Self::stop_time`] with an instance that was started with `isolation`.
    pub fn apply_to(self, isolation: Isolation) -> Isolation {
        match self {
            Self::For(_) => isolation,
            Self::Unlimited(_) => Isolation::Keep,
        }
    }
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotExclusive => "it is not exclusive",
            Self::Tied => "it runs with a service that cannot fail over",
            Self::OnlyNode => "no other node may run it",
            Self::OnlyData => "no other node has its newest data",
        })
    }
}

/// The State from which a table was made. The default stands for a table of unknown age.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatienceVersion {
    pub recovery_epoch: Epoch,
    pub revision: Revision,
}

/// The patience of the instances on one node. It is kept apart from their starts, so that a restart which was prepared
/// before a change cannot bring the old patience back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatienceTable(pub BTreeMap<SlotId, BTreeMap<Token, Patience>>);

impl PatienceTable {
    pub fn patience_of(&self, slot: &SlotId, token: Token) -> Patience {
        self.0.get(slot).and_then(|tokens| tokens.get(&token)).copied().unwrap_or(Patience::NONE)
    }
}

/// What a node without a lease does with the instances of services that do not set `on_isolation`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IsolationDefault {
    /// It stops all but critical ones. An upgraded cluster begins with this value.
    #[default]
    ByPriority,
    /// It stops only those that could otherwise run twice.
    Auto,
}

impl IsolationDefault {
    pub const SETTING: &'static str = "split_brain.on_isolation";

    pub fn name(self) -> &'static str {
        match self {
            Self::ByPriority => "by_priority",
            Self::Auto => "auto",
        }
    }
}

impl FromStr for IsolationDefault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Self::ByPriority, Self::Auto].into_iter();
        all.find(|value| value.name().eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| format!("{text:?} is neither auto nor by_priority"))
    }
}
