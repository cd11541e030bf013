//! The newest events or queries that a member has seen, by which it knows one that comes again.

use std::collections::BTreeMap;

/// Twice what a member lets wait, so that one burst never pushes out its own beginning.
const REMEMBERED: usize = 2 * crate::limits::MAX_WAITING_MESSAGES;

/// Messages by Lamport time and nonce. All members drop the same ones, so equal knowledge has equal digests.
pub(crate) struct RecentMessages<T> {
    messages: BTreeMap<(u64, u32), T>,
    /// The highest Lamport time that was seen.
    time: u64,
    /// What is not newer than this may be from before this process, or before its first join.
    start_time: u64,
}

impl<T> RecentMessages<T> {
    pub(crate) fn new(start_time: u64) -> Self {
        Self { messages: BTreeMap::new(), time: start_time, start_time }
    }

    pub(crate) fn start_after(&mut self, time: u64) {
        self.start_time = self.start_time.max(time);
    }

    pub(crate) fn is_from_before(&self, time: u64) -> bool {
        time <= self.start_time
    }

    pub(crate) fn time(&self) -> u64 {
        self.time
    }

    pub(crate) fn witness_time(&mut self, time: u64) {
        self.time = self.time.max(time);
    }

    /// Returns whether the message is new. One too old to tell counts as seen.
    pub(crate) fn record(&mut self, time: u64, nonce: u32, message: T) -> bool {
        self.witness_time(time);
        let is_new = !self.messages.contains_key(&(time, nonce));
        self.messages.entry((time, nonce)).or_insert(message);
        let dropped = if self.messages.len() > REMEMBERED { self.messages.pop_first() } else { None };
        is_new && dropped.is_none_or(|(key, _)| key != (time, nonce))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&(u64, u32), &T)> {
        self.messages.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_new_once_even_after_it_was_dropped() {
        let mut recent = RecentMessages::new(0);
        assert!(recent.record(1, 7, ()) && recent.record(1, 8, ()) && !recent.record(1, 7, ()));
        assert!((2..1_000).all(|time| recent.record(time, 0, ())));
        assert!(!recent.record(1, 7, ()) && !recent.record(999, 0, ()));
    }
}
