//! Expires keys. State has no clock, so the leader counts each key's time from when it first saw the put. A new leader
//! starts counting again, so a key can live longer than asked for, never shorter.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::Command;
use crate::ids::Revision;
use crate::state::State;
use crate::units::BootMs;

/// Keys proposed at a time.
const MAX_KEYS_PER_COMMAND: usize = 256;

/// When the leader first saw each put that has a time to live.
#[derive(Debug, Clone, Default)]
pub struct TtlClock {
    /// The hash of the keys that it last looked at.
    seen_keys: Option<u64>,
    /// By key: the put, and when it runs out.
    puts: BTreeMap<Vec<u8>, (Revision, BootMs)>,
    /// The same by time.
    due: BTreeSet<(BootMs, Vec<u8>)>,
}

impl TtlClock {
    fn track_puts(&mut self, state: &State, now: BootMs) {
        if self.seen_keys == Some(state.kv.hash()) {
            return;
        }
        self.seen_keys = Some(state.kv.hash());
        let mut known = std::mem::take(&mut self.puts);
        self.due.clear();
        for (key, record) in state.kv.iter() {
            let Some(ttl) = record.ttl else { continue };
            let at = match known.remove(key) {
                Some((put, at)) if put == record.modified => at,
                Some(_) | None => now + ttl,
            };
            self.due.insert((at, key.clone()));
            self.puts.insert(key.clone(), (record.modified, at));
        }
    }

    /// When the next key runs out.
    pub fn next_expiry(&self) -> Option<BootMs> {
        self.due.first().map(|(at, _)| *at)
    }
}

/// Removes the keys whose time ran out, each only if unchanged since.
pub fn plan_key_expiry(state: &State, clock: &mut TtlClock, now: BootMs) -> Option<Command> {
    clock.track_puts(state, now);
    let due = clock.due.iter().take_while(|(at, _)| *at <= now).take(MAX_KEYS_PER_COMMAND);
    let keys: Vec<(Vec<u8>, Revision)> =
        due.filter_map(|(_, key)| Some((key.clone(), clock.puts.get(key)?.0))).collect();
    (!keys.is_empty()).then_some(Command::KvExpire { keys })
}
