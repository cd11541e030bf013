//! Records which voters acknowledged this leader's appends, and when. Every accepted append counts, including a
//! heartbeat, so a quorum round can often use these acknowledgements instead of sending its own messages.
//!
//! openraft may mistake the acknowledgement of an older append for that of a newer one with the same last log id. Here
//! a response counts only for the message that it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use quorate_host::lock::lock;
use tokio::sync::Notify;

/// For each voter that responded: the term and send time of the newest append that the voter accepted.
#[derive(Debug, Default)]
pub struct AppendAcks {
    by_voter: Mutex<BTreeMap<u64, (u64, u64)>>,
    changed: Notify,
}

impl AppendAcks {
    /// Records that `peer` accepted an append that was sent at `sent` in `term`.
    pub fn note_ack(&self, peer: u64, term: u64, sent: u64) {
        {
            let mut by_voter = lock(&self.by_voter);
            let known = by_voter.entry(peer).or_default();
            *known = (*known).max((term, sent));
        }
        self.changed.notify_waiters();
    }

    /// Returns the latest time at or after which a majority of each voter set accepted a newly sent append of `term`.
    /// Returns `None` if there is no such majority, or if `me` is a quorum by itself and needs no acknowledgement.
    pub fn quorum_time<'a>(
        &self,
        term: u64,
        me: u64,
        sets: impl IntoIterator<Item = &'a BTreeSet<u64>>,
    ) -> Option<u64> {
        let by_voter = lock(&self.by_voter);
        let of = |voters: &BTreeSet<u64>| {
            let sent = |id: &u64| by_voter.get(id).filter(|(of, _)| *of == term).map_or(0, |(_, sent)| *sent);
            let mut send_times: Vec<u64> =
                voters.iter().map(|id| if *id == me { u64::MAX } else { sent(id) }).collect();
            send_times.sort_unstable_by(|a, b| b.cmp(a));
            send_times.get(voters.len() / 2).copied().unwrap_or(0)
        };
        sets.into_iter().map(of).min().filter(|at| (1..u64::MAX).contains(at))
    }

    /// Returns a future that completes at the next acknowledgement after this call.
    pub fn wait_for_ack(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_as_old_as_its_slowest_needed_voter_and_of_one_term() {
        let acks = AppendAcks::default();
        let three = BTreeSet::from([1, 2, 3]);
        let at = |term, sets: &[BTreeSet<u64>]| acks.quorum_time(term, 1, sets);
        assert_eq!(at(4, std::slice::from_ref(&three)), None, "nobody answered yet");
        acks.note_ack(2, 4, 100);
        assert_eq!(at(4, std::slice::from_ref(&three)), Some(100));
        acks.note_ack(3, 4, 150);
        acks.note_ack(3, 4, 120);
        assert_eq!(at(4, std::slice::from_ref(&three)), Some(150), "late answers take nothing back");
        assert_eq!(at(5, std::slice::from_ref(&three)), None, "another term asks anew");
        // While voters are exchanged, both sets have to agree.
        assert_eq!(at(4, &[three.clone(), BTreeSet::from([1, 2, 4, 5])]), None);
        assert_eq!(at(4, &[three, BTreeSet::from([1, 2])]), Some(100));
        assert_eq!(at(4, &[BTreeSet::from([1])]), None, "it asks nobody");
    }
}
