//! The format of `released.log`: logs as a released program wrote them, with that program's outcome for each entry. The
//! program that records the logs and the test that replays them share this file.

use quorate_state::{AppliedEntry, State, codec};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::xxh3_64;

/// Everything that was recorded.
#[derive(Serialize, Deserialize)]
pub struct Released {
    /// The encoded proposals. Each is stored once, however often it was proposed.
    pub proposals: Vec<ByteBuf>,
    pub logs: Vec<Log>,
}

/// One cluster's log, from its first entry on.
#[derive(Serialize, Deserialize)]
pub struct Log {
    pub name: String,
    /// The first entry has revision 1.
    pub entries: Vec<Entry>,
    /// The encoded State after the last entry.
    pub stored: ByteBuf,
}

#[derive(Serialize, Deserialize)]
pub struct Entry {
    /// Indexes into [`Released::proposals`].
    pub proposals: Vec<u32>,
    pub outcome: Outcome,
}

/// The outcome of an entry, as hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub state: u64,
    pub answers: u32,
    /// The hash of the events and key changes.
    pub events: u32,
}

impl Outcome {
    pub fn of(state: &State, answers: &[Vec<u8>], applied: &AppliedEntry) -> Self {
        let short = |bytes: &[u8]| xxh3_64(bytes) as u32;
        let events = codec::encode(&(&applied.events, &applied.kv_changes));
        Self { state: state.hash(), answers: short(&codec::encode(&answers)), events: short(&events) }
    }
}
