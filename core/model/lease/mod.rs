//! A node's time-limited right to run instances: the lease itself, [`LeaseHolder`] for the node that holds it, and
//! [`LeaseIssuer`] for the leader that renews it.

mod holder;
mod issuer;

use serde::{Deserialize, Serialize};

pub use crate::lease::issuer::{LeaseIssuer, PendingHeartbeat};
pub use holder::{LeaseHeartbeat, LeaseHolder, LeaseRenewal};

use crate::ids::{BootId, LeaseEpoch, Revision};
use crate::units::{BootMs, Millis};

/// The cluster-wide times on which leases and evidence from silence both rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerms {
    /// Counts changes of the terms.
    pub number: u64,
    /// Time from one heartbeat to the next.
    pub heartbeat: Millis,
    /// L: how long a lease lasts from the moment its heartbeat was sent.
    pub lease: Millis,
    /// How long a kill may take.
    pub kill_margin: Millis,
    /// rho: how far a clock's rate may be from true, in thousandths of a percent (1,000 is 1 %).
    pub clock_drift_pcm: u32,
}

/// What a node holds of its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The epoch it was given in.
    pub epoch: LeaseEpoch,
    /// When the newest answered heartbeat was sent, plus L.
    pub valid_until: BootMs,
    /// Nothing starts before this revision is applied.
    pub revision: Revision,
    /// The terms in force.
    pub terms: LeaseTerms,
    /// Set once the node noticed an expiry: only a committed rejoin with a higher epoch clears it.
    pub expired: bool,
}

/// The leader's answer to one heartbeat: the lease lasts until that was sent, plus L.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseAnswer {
    /// Which heartbeat.
    pub heartbeat: u64,
    /// In which lease epoch.
    pub lease_epoch: LeaseEpoch,
    /// Nothing starts before this revision is applied.
    pub revision: Revision,
    /// The terms in force.
    pub terms: LeaseTerms,
}

/// What State says about a node's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseStanding<'a> {
    /// Is the node not committed lost?
    pub alive: bool,
    /// The boot in which it was admitted or let back in.
    pub boot: &'a BootId,
    /// Raised by each rejoin.
    pub lease_epoch: LeaseEpoch,
    /// Have its guard and twin both confirmed the deadlines?
    pub armed: bool,
}

impl Lease {
    /// May this node start what it was granted?
    pub fn is_live(&self, now: BootMs) -> bool {
        !self.expired && now < self.valid_until
    }

    /// The time left; nothing once it has expired.
    pub fn time_left(&self, now: BootMs) -> Millis {
        if self.expired { Millis(0) } else { now.duration_until(self.valid_until) }
    }
}

impl LeaseTerms {
    /// The silence from which a node is suspect: two missed heartbeats, and half of one for the way.
    pub fn suspect_after(&self) -> Millis {
        Millis(self.heartbeat.0 * 2 + self.heartbeat.0 / 2)
    }

    /// From when a leader listens anew whose process goes on `now` after such a pause. `None` for a pause too short to
    /// make others seem lost. Not at once: the heartbeats that waited for it meanwhile tell of the past.
    pub fn listening_start_after(&self, pause: Millis, now: BootMs) -> Option<BootMs> {
        (pause.0 >= self.lease.0 / 4 * 3).then(|| now + Millis(self.heartbeat.0 / 2))
    }

    /// How long after the last heartbeat's receipt silence proves, by guarded deadlines, that an
    /// instance with this grace is dead: (L + g + kill margin) x (1 + rho) / (1 - rho) + timer slack,
    /// rounded up.
    pub fn silence_wait(&self, grace: Millis) -> Millis {
        const TIMER_SLACK_MS: u64 = 50;
        const FULL_RATE_PCM: u128 = 100_000;
        let drift = u128::from(self.clock_drift_pcm).min(FULL_RATE_PCM / 2);
        let span = u128::from(self.lease.0 + grace.0 + self.kill_margin.0);
        let scaled = (span * (FULL_RATE_PCM + drift)).div_ceil(FULL_RATE_PCM - drift);
        Millis(u64::try_from(scaled).unwrap_or(u64::MAX).saturating_add(TIMER_SLACK_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const TERMS: LeaseTerms = LeaseTerms {
        number: 1,
        heartbeat: Millis(1_000),
        lease: Millis(5_000),
        kill_margin: Millis(200),
        clock_drift_pcm: 1_000,
    };

    #[test]
    fn a_leader_listens_anew_after_a_pause_of_three_quarters_of_a_lease() {
        assert_eq!(TERMS.listening_start_after(Millis(3_749), BootMs(9_000)), None);
        assert_eq!(TERMS.listening_start_after(Millis(3_750), BootMs(9_000)), Some(BootMs(9_500)));
    }

    #[test]
    fn silence_waits_longer_than_any_deadline_under_drift() {
        assert_eq!(TERMS.silence_wait(Millis(10_000)), Millis(15_508 + 50));
    }
}
