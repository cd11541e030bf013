//! Sessions: a program's membership of a group, for as long as it renews it. By a session it is listed in the catalogue,
//! campaigns for the group's leadership, or takes runs of jobs.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{NameError, ServiceName, Token};
use crate::lease::LeaseTerms;
use crate::units::{Millis, WallMs};

/// Where a program names none.
pub const DEFAULT_TTL: Millis = Millis(3_000);
const TTL_RANGE: RangeInclusive<Millis> = Millis(600)..=Millis(3_600_000);
const MAX_METADATA_BYTES: usize = 4_096;
const MAX_TAGS: usize = 16;
const MAX_RUNS_AT_ONCE: u32 = 1_000;

/// Known to its holder alone: whoever closes a session makes another one leader at once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId {
    /// The election, service or pool of workers.
    pub group: ServiceName,
    /// Drawn by the node that opens it.
    pub key: u128,
}

impl SessionId {
    /// Every session that a group can have.
    pub fn range_of(group: &ServiceName) -> RangeInclusive<Self> {
        Self { group: group.clone(), key: 0 }..=Self { group: group.clone(), key: u128::MAX }
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:032x}", self.group, self.key)
    }
}

impl FromStr for SessionId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let id = text.split_once(':').and_then(|(group, key)| {
            Some(Self { group: group.parse().ok()?, key: u128::from_str_radix(key, 16).ok()? })
        });
        id.ok_or_else(|| NameError::Malformed {
            text: text.chars().take(100).collect(),
            form: "the id of a session",
        })
    }
}

/// What a program says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SessionSpec {
    /// Its name for others.
    pub identifier: String,
    /// How long a renewal holds, from the moment it was sent.
    pub ttl: Millis,
    /// Where it is reached; empty if nowhere.
    pub host: String,
    /// 0 if it has none.
    pub port: u16,
    /// Any text, for those who look it up.
    pub metadata: String,
    /// To select it by.
    pub tags: Vec<String>,
    /// Does it want to lead?
    pub campaigns: bool,
    /// How many runs it takes at a time.
    pub max_runs: u32,
}

impl SessionSpec {
    /// The first rule that it breaks.
    pub fn find_mistake(&self) -> Option<&'static str> {
        let is_word = |text: &str, most| {
            text.len() <= most && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
        };
        let rules = [
            (
                (1..=128).contains(&self.identifier.len()) && !self.identifier.contains(char::is_control),
                "an identifier is a line of 1 to 128 bytes",
            ),
            (TTL_RANGE.contains(&self.ttl), "a ttl is from 600ms to 1h"),
            (
                is_word(&self.host, 253)
                    && (!self.host.contains(':') || self.host.parse::<core::net::Ipv6Addr>().is_ok()),
                "a host is an address or a name, without a port",
            ),
            (self.metadata.len() <= MAX_METADATA_BYTES, "metadata has at most 4096 bytes"),
            (
                self.tags.len() <= MAX_TAGS && self.tags.iter().all(|tag| is_word(tag, 63)),
                "there are at most 16 tags, of 63 letters, digits, -, . and _",
            ),
            (self.max_runs <= MAX_RUNS_AT_ONCE, "a worker takes at most 1000 runs at a time"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }

    /// How long after its last renewal came its holder has surely given it up, as for the lease of a node.
    pub fn silence_wait(&self, terms: LeaseTerms) -> Millis {
        LeaseTerms { lease: self.ttl, ..terms }.silence_wait(Millis(0))
    }
}

/// A session in State. Renewals are in the leader's memory alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// As it was opened.
    pub spec: SessionSpec,
    /// Its place in its group's line.
    pub position: u64,
    /// When, for people.
    pub opened_at: WallMs,
    /// Set once it leads, which it does until it ends.
    pub leader_token: Option<Token>,
    /// It gets no renewal any more, and ends once its holder must know that.
    pub is_evicted: bool,
}
