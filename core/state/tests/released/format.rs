//! The form of `released.log`: logs as a released program wrote them, with what it made of each entry. Shared by the
//! program that records them and the test that replays them.

use quorate_state::{AppliedEntry, State, codec};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::xxh3_64;

/// Everything that was recorded.
#[derive(Serialize, Deserialize)]
pub struct Released {
    /// Stored proposals, each kept once however often it was made.
    pub proposals: Vec<ByteBuf>,
    pub logs: Vec<Log>,
}

/// One cluster's log, from its first entry on.
#[derive(Serialize, Deserialize)]
pub struct Log {
    pub name: String,
    /// The first one has revision 1.
    pub entries: Vec<Entry>,
    /// State after the last of them, in its stored form.
    pub stored: ByteBuf,
}

#[derive(Serialize, Deserialize)]
pub struct Entry {
    /// Places in [`Released::proposals`].
    pub proposals: Vec<u32>,
    pub outcome: Outcome,
}

/// What an entry came to, as hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub state: u64,
    pub answers: u32,
    /// Events and changes of keys.
    pub events: u32,
}

impl Outcome {
    pub fn of(state: &State, answers: &[Vec<u8>], applied: &AppliedEntry) -> Self {
        let short = |bytes: &[u8]| xxh3_64(bytes) as u32;
        let events = codec::encode(&(&applied.events, &applied.kv_changes));
        Self { state: state.hash(), answers: short(&codec::encode(&answers)), events: short(&events) }
    }
}
