//! The node's side of its lease: it numbers heartbeats, accepts answers, notices expiry, and knows when only a
//! committed rejoin helps. Time and State are arguments; it sends and stores nothing itself.

use std::collections::VecDeque;

use super::{Lease, LeaseAnswer, LeaseStanding};
use crate::ids::{BootId, LeaseEpoch};
use crate::units::{BootMs, Millis};

/// Heartbeats that wait for an answer; older ones are given up.
const MAX_UNANSWERED: usize = 64;

/// A node process's lease, from the start of that process.
#[derive(Debug, Clone)]
pub struct LeaseHolder {
    boot: BootId,
    lease: Option<Lease>,
    /// The last lease held with this data directory, and its end as the guard knows it. It may end before the first
    /// answer.
    inherited: Option<(LeaseEpoch, BootMs)>,
    /// No lease that the guard may hold ends later, whichever data directory it was given to.
    latest_end: BootMs,
    /// The newest epoch whose lease ran out here: only a higher one counts.
    expired_epoch: Option<LeaseEpoch>,
    /// Number and send time of heartbeats without an answer.
    unanswered: VecDeque<(u64, BootMs)>,
    heartbeat_number: u64,
    last_answered: u64,
    renewal_count: u64,
}

/// What a heartbeat tells the leader about the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseHeartbeat {
    /// Counted from the start of the process.
    pub heartbeat: u64,
    /// The newest one answered.
    pub last_answered: u64,
    /// The epoch it believes to be in.
    pub lease_epoch: LeaseEpoch,
    /// It asks to be let back in.
    pub wants_rejoin: bool,
}

/// A renewed lease, for the guard; newer terms may make it end sooner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRenewal {
    /// Rises with each renewal of this process.
    pub number: u64,
    /// When it ends now.
    pub valid_until: BootMs,
    /// Its epoch, to be stored before the first start under it: a restarted process asks for it.
    pub epoch: LeaseEpoch,
}

impl LeaseHolder {
    /// For a node process that starts in this boot. `stored` is the epoch of the last lease held with this data
    /// directory, `guarded` the end of the lease that the guard still knows. Until then the node continues in its
    /// epoch; afterwards only a rejoin brings a lease back.
    pub fn new(boot: BootId, stored: Option<LeaseEpoch>, guarded: Option<BootMs>, now: BootMs) -> Self {
        let inherited = stored.map(|epoch| (epoch, guarded.unwrap_or_default()));
        let mut holder = Self {
            boot,
            lease: None,
            inherited,
            latest_end: guarded.unwrap_or_default(),
            expired_epoch: None,
            unanswered: VecDeque::new(),
            heartbeat_number: 1,
            last_answered: 0,
            renewal_count: 0,
        };
        holder.note_expiry(now);
        holder
    }

    /// The lease as it stands; check [`Lease::is_live`] before any start.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// For how long the guard may still let instances run by any lease that it was given.
    pub fn longest_time_left(&self, now: BootMs) -> Millis {
        now.duration_until(self.latest_end)
    }

    /// Notes an expiry. To be called before anything else is decided at `now`.
    pub fn note_expiry(&mut self, now: BootMs) {
        if let Some((epoch, _)) = self.inherited.take_if(|(_, end)| now >= *end) {
            self.expired_epoch = self.expired_epoch.max(Some(epoch));
        }
        if let Some(lease) = self.lease.as_mut().filter(|lease| now >= lease.valid_until) {
            lease.expired = true;
            self.expired_epoch = self.expired_epoch.max(Some(lease.epoch));
        }
    }

    /// Does only a committed rejoin help? `own` is this node as its State has it.
    pub fn needs_rejoin(&self, own: Option<LeaseStanding<'_>>) -> bool {
        let Some(own) = own else { return false };
        !own.alive
            || own.boot != &self.boot
            || self.expired_epoch.is_some_and(|expired| own.lease_epoch <= expired)
    }

    /// The next heartbeat, sent now.
    pub fn next_heartbeat(&mut self, own: Option<LeaseStanding<'_>>, now: BootMs) -> LeaseHeartbeat {
        self.note_expiry(now);
        let heartbeat = self.heartbeat_number;
        self.heartbeat_number += 1;
        self.unanswered.push_back((heartbeat, now));
        if self.unanswered.len() > MAX_UNANSWERED {
            self.unanswered.pop_front();
        }
        let lease_epoch = own.map_or_else(LeaseEpoch::default, |own| own.lease_epoch);
        LeaseHeartbeat {
            heartbeat,
            last_answered: self.last_answered,
            lease_epoch,
            wants_rejoin: self.needs_rejoin(own),
        }
    }

    /// Accepts an answer to a heartbeat of this process. A renewal goes to the guard before anything starts under it.
    /// An answer that is late, repeated, or from an earlier epoch has no effect.
    pub fn accept_answer(
        &mut self,
        answer: &LeaseAnswer,
        own: Option<LeaseStanding<'_>>,
        now: BootMs,
    ) -> Option<LeaseRenewal> {
        self.note_expiry(now);
        let at = self.unanswered.iter().position(|(heartbeat, _)| *heartbeat == answer.heartbeat)?;
        let (heartbeat, sent) = self.unanswered[at];
        self.unanswered.drain(..=at);
        self.last_answered = self.last_answered.max(heartbeat);
        let valid_until = sent + answer.terms.lease;
        let current = own.is_some_and(|own| own.lease_epoch == answer.lease_epoch);
        if !current || self.needs_rejoin(own) || valid_until <= now {
            return None;
        }
        let before = self.lease.filter(|lease| lease.epoch == answer.lease_epoch);
        if before.is_some_and(|lease| lease.terms.number > answer.terms.number) {
            return None;
        }
        // Newer timings may end the lease sooner. A node that reports the newer terms must not use the older ones.
        let same_terms = before.filter(|lease| lease.terms.number == answer.terms.number);
        let lease = Lease {
            epoch: answer.lease_epoch,
            valid_until: same_terms.map_or(valid_until, |lease| lease.valid_until.max(valid_until)),
            revision: before.map_or(answer.revision, |lease| lease.revision.max(answer.revision)),
            terms: answer.terms,
            expired: false,
        };
        self.lease = Some(lease);
        self.inherited = None;
        self.latest_end = self.latest_end.max(lease.valid_until);
        self.renewal_count += 1;
        Some(LeaseRenewal { number: self.renewal_count, valid_until: lease.valid_until, epoch: lease.epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Revision;
    use crate::lease::LeaseTerms;
    use crate::lease::tests::TERMS;

    fn boot() -> BootId {
        BootId("boot".to_owned())
    }

    fn standing(boot: &BootId, epoch: u64) -> Option<LeaseStanding<'_>> {
        Some(LeaseStanding { alive: true, boot, lease_epoch: LeaseEpoch(epoch), armed: false })
    }

    fn answer(heartbeat: u64, epoch: u64) -> LeaseAnswer {
        let (lease_epoch, revision) = (LeaseEpoch(epoch), Revision(10));
        LeaseAnswer { heartbeat, lease_epoch, revision, terms: TERMS }
    }

    #[test]
    fn a_lease_counts_from_the_sending_of_the_answered_heartbeat() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        holder.next_heartbeat(standing(&boot, 1), BootMs(1_000));
        let renewal = holder.accept_answer(&answer(1, 1), standing(&boot, 1), BootMs(3_000)).unwrap();
        assert_eq!(renewal.valid_until, BootMs(6_000));
        assert!(holder.lease().unwrap().is_live(BootMs(5_999)));
        assert_eq!(holder.accept_answer(&answer(1, 1), standing(&boot, 1), BootMs(3_000)), None, "repeated");
    }

    #[test]
    fn the_guard_may_go_by_a_longer_lease_from_before_the_terms_were_shortened() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        let shorter = LeaseTerms { number: 2, lease: Millis(2_000), ..TERMS };
        for (number, terms) in [(1, TERMS), (2, shorter)] {
            let now = BootMs(number * 1_000);
            holder.next_heartbeat(standing(&boot, 1), now);
            holder.accept_answer(&LeaseAnswer { terms, ..answer(number, 1) }, standing(&boot, 1), now);
        }
        assert_eq!(holder.longest_time_left(BootMs(2_000)), Millis(4_000));
        assert_eq!(holder.longest_time_left(BootMs(7_000)), Millis(0));
    }

    #[test]
    fn a_lease_names_the_newest_revision_that_any_of_its_answers_named() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        for (number, revision, newest) in [(1, 10, 10), (2, 30, 30), (3, 20, 30)] {
            holder.next_heartbeat(standing(&boot, 1), BootMs(number));
            let answer = LeaseAnswer { revision: Revision(revision), ..answer(number, 1) };
            holder.accept_answer(&answer, standing(&boot, 1), BootMs(100)).unwrap();
            assert_eq!(holder.lease().unwrap().revision, Revision(newest));
        }
    }

    #[test]
    fn an_expired_lease_returns_only_with_a_higher_epoch() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        holder.next_heartbeat(standing(&boot, 1), BootMs(0));
        holder.next_heartbeat(standing(&boot, 1), BootMs(4_000));
        holder.accept_answer(&answer(1, 1), standing(&boot, 1), BootMs(100)).unwrap();
        assert_eq!(holder.accept_answer(&answer(2, 1), standing(&boot, 1), BootMs(5_000)), None);
        assert!(holder.next_heartbeat(standing(&boot, 1), BootMs(5_000)).wants_rejoin);
        assert!(!holder.lease().unwrap().is_live(BootMs(4_999)));
        let beat = holder.next_heartbeat(standing(&boot, 2), BootMs(6_000));
        assert!(!beat.wants_rejoin);
        assert!(
            holder.accept_answer(&answer(beat.heartbeat, 2), standing(&boot, 2), BootMs(6_100)).is_some()
        );
    }

    #[test]
    fn a_restarted_process_goes_on_only_while_the_guard_still_holds_its_lease() {
        let boot = boot();
        let stored = Some(LeaseEpoch(3));
        let held = LeaseHolder::new(boot.clone(), stored, Some(BootMs(900)), BootMs(800));
        assert!(!held.needs_rejoin(standing(&boot, 3)));
        let over = LeaseHolder::new(boot.clone(), stored, Some(BootMs(900)), BootMs(900));
        assert!(over.needs_rejoin(standing(&boot, 3)));
        // Its State may be old: catching up to the expired epoch is no rejoin.
        assert!(over.needs_rejoin(standing(&boot, 2)));
        assert!(!over.needs_rejoin(standing(&boot, 4)));
        let other = BootId("older".to_owned());
        assert!(over.needs_rejoin(standing(&other, 4)));
    }

    #[test]
    fn a_lease_that_runs_out_between_a_restart_and_the_first_answer_returns_only_by_a_rejoin() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), Some(LeaseEpoch(3)), Some(BootMs(900)), BootMs(800));
        holder.next_heartbeat(standing(&boot, 3), BootMs(850));
        assert_eq!(holder.accept_answer(&answer(1, 3), standing(&boot, 3), BootMs(950)), None);
        assert!(holder.next_heartbeat(standing(&boot, 3), BootMs(960)).wants_rejoin);
    }

    #[test]
    fn a_lease_under_newer_and_shorter_terms_ends_by_them_and_never_again_by_the_older() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        for at in [1_000, 1_500, 2_000] {
            holder.next_heartbeat(standing(&boot, 1), BootMs(at));
        }
        holder.accept_answer(&answer(1, 1), standing(&boot, 1), BootMs(1_100)).unwrap();
        let shorter = LeaseTerms { number: 2, lease: Millis(1_000), ..TERMS };
        let renewal = holder.accept_answer(
            &LeaseAnswer { terms: shorter, ..answer(2, 1) },
            standing(&boot, 1),
            BootMs(1_600),
        );
        assert_eq!(renewal.unwrap().valid_until, BootMs(2_500), "not the 6.0 s of the older terms");
        assert_eq!(
            holder.accept_answer(&answer(3, 1), standing(&boot, 1), BootMs(2_100)),
            None,
            "older terms"
        );
    }

    #[test]
    fn an_answer_that_comes_after_its_own_lease_is_over_gives_nothing() {
        let boot = boot();
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        holder.next_heartbeat(standing(&boot, 1), BootMs(0));
        assert_eq!(holder.accept_answer(&answer(1, 1), standing(&boot, 1), BootMs(5_000)), None);
        assert!(holder.lease().is_none());
    }
}
