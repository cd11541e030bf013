//! What a member keeps across a restart: whom to ask for the way back in, and which events it has had.

use std::fmt;
use std::net::SocketAddr;

/// What a member keeps across a restart. `to_string` and `from_text` turn it into lines of text and back.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RejoinSnapshot {
    /// Some members that were there. Empty after the member has left.
    pub addresses: Vec<SocketAddr>,
    /// No event up to this Lamport time is delivered again.
    pub event_time: u64,
    /// The same for queries.
    pub query_time: u64,
}

impl RejoinSnapshot {
    /// Skips lines that it does not understand: a damaged file must not keep a member from starting.
    pub fn from_text(text: &str) -> Self {
        let mut snapshot = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match key {
                "member" => snapshot.addresses.extend(value.parse::<SocketAddr>()),
                "events" => snapshot.event_time = value.parse().unwrap_or_default(),
                "queries" => snapshot.query_time = value.parse().unwrap_or_default(),
                _ => {}
            }
        }
        snapshot
    }
}

impl fmt::Display for RejoinSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "events {}\nqueries {}", self.event_time, self.query_time)?;
        self.addresses.iter().try_for_each(|address| writeln!(f, "member {address}"))
    }
}
