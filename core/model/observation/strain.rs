//! Finds the cause of repeated elections and expired leases in a node's own measurements.
//!
//! An election or an expiry counts only if a delay that could explain it was measured at about the same time. So a
//! rolling restart raises no alert, and neither does a slow disk that does no harm.

use serde::{Deserialize, Serialize};

use crate::settings::RaftTiming;
use crate::units::{BootMs, Millis};

/// How long an election or an expiry counts.
pub const STRAIN_WINDOW: Millis = Millis(120_000);
/// How far apart a delay and its effect may be noticed. The effect may come first, since a sync is timed at its end.
const MAX_DISTANCE: Millis = Millis(5_000);
const MIN_ELECTIONS: u32 = 3;
const MIN_EXPIRED_LEASES: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StrainCause {
    Distance,
    SlowDisk,
    Overload,
}

impl StrainCause {
    pub const ALL: [Self; 3] = [Self::Distance, Self::SlowDisk, Self::Overload];

    /// The last part of the alert's key.
    pub fn name(self) -> &'static str {
        match self {
            Self::Distance => "distance",
            Self::SlowDisk => "slow_disk",
            Self::Overload => "overload",
        }
    }
}

/// What a node has suffered within [`STRAIN_WINDOW`], and the probable cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strain {
    pub elections: u32,
    pub expired_leases: u32,
    pub cause: StrainCause,
    /// The longest round trip, sync or wait for a processor, according to the cause.
    pub delay: Millis,
}

/// What a node has measured since its last sample.
#[derive(Debug, Clone, Copy, Default)]
pub struct StrainSample {
    pub term: u64,
    pub has_lease: bool,
    /// To the nearest other node.
    pub round_trip: Millis,
    pub longest_sync: Millis,
    pub processor_wait: Millis,
}

impl StrainSample {
    /// Returns the longest delay that could disturb Raft. Syncs have the higher limit, since they only slow elections.
    fn find_delay(&self, timing: RaftTiming) -> Option<(StrainCause, Millis)> {
        let delays = [
            (StrainCause::Distance, self.round_trip, timing.election_min),
            (StrainCause::SlowDisk, self.longest_sync, timing.election_max),
            (StrainCause::Overload, self.processor_wait, timing.election_min),
        ];
        let harmful = delays.into_iter().filter(|(_, delay, limit)| delay >= limit);
        harmful.map(|(cause, delay, _)| (cause, delay)).max_by_key(|(_, delay)| *delay)
    }
}

/// A node's recent elections, expiries and delays.
#[derive(Debug, Default)]
pub struct StrainLog {
    last: Option<(RaftTiming, StrainSample)>,
    elections: Vec<BootMs>,
    expiries: Vec<BootMs>,
    delays: Vec<(BootMs, StrainCause, Millis)>,
}

impl StrainLog {
    /// Records a sample, and returns the current strain.
    pub fn record(&mut self, sample: StrainSample, timing: RaftTiming, now: BootMs) -> Option<Strain> {
        match self.last {
            Some((last_timing, last)) if last_timing == timing => {
                if sample.term > last.term {
                    self.elections.push(now);
                }
                if last.has_lease && !sample.has_lease {
                    self.expiries.push(now);
                }
            }
            // Other timings are the remedy, so they start with a clean record.
            _ => *self = Self::default(),
        }
        self.last = Some((timing, sample));
        self.delays.extend(sample.find_delay(timing).map(|(cause, delay)| (now, cause, delay)));
        let is_recent = |at: &BootMs| now.duration_since(*at) < STRAIN_WINDOW;
        self.elections.retain(is_recent);
        self.expiries.retain(is_recent);
        self.delays.retain(|(at, ..)| is_recent(at));
        StrainCause::ALL
            .into_iter()
            .map(|cause| self.attribute_to(cause))
            .filter(|strain| strain.elections >= MIN_ELECTIONS || strain.expired_leases >= MIN_EXPIRED_LEASES)
            .max_by_key(|strain| (strain.elections + strain.expired_leases, strain.delay))
    }

    fn attribute_to(&self, cause: StrainCause) -> Strain {
        let delays = || self.delays.iter().filter(|(_, of, _)| *of == cause);
        let is_explained =
            |effect: &&BootMs| delays().any(|(at, ..)| at.0.abs_diff(effect.0) <= MAX_DISTANCE.0);
        Strain {
            elections: self.elections.iter().filter(is_explained).count() as u32,
            expired_leases: self.expiries.iter().filter(is_explained).count() as u32,
            cause,
            delay: delays().map(|(.., delay)| *delay).max().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::TimingProfile;

    /// Records samples that are ten seconds apart, and returns the last result.
    fn replay(count: u64, sample: impl Fn(u64) -> StrainSample) -> Option<Strain> {
        let mut log = StrainLog::default();
        let timing = TimingProfile::Default.timings().1;
        (0..count).fold(None, |_, step| log.record(sample(step), timing, BootMs(step * 10_000)))
    }

    #[test]
    fn repeated_elections_and_expiries_are_put_down_to_the_longest_delay() {
        let delay = Millis(2_000);
        let base = StrainSample { round_trip: Millis(500), ..StrainSample::default() };
        for (cause, sample) in [
            (StrainCause::Distance, StrainSample { round_trip: delay, ..base }),
            (StrainCause::SlowDisk, StrainSample { longest_sync: delay, ..base }),
            (StrainCause::Overload, StrainSample { processor_wait: delay, ..base }),
        ] {
            let electing = |term: u64| StrainSample { term: term.min(3), ..sample };
            assert_eq!(replay(3, electing), None);
            assert_eq!(replay(4, electing), Some(Strain { elections: 3, expired_leases: 0, cause, delay }));
            assert_eq!(replay(14, electing), None, "the first election is two minutes old");
            let expiring = replay(4, |step| StrainSample { has_lease: step % 2 == 0, ..sample });
            assert_eq!(expiring, Some(Strain { elections: 0, expired_leases: 2, cause, delay }));
        }
    }

    #[test]
    fn an_earlier_delay_does_not_explain_later_elections() {
        let sample = |term| {
            let longest_sync = Millis(if term == 0 { 3_000 } else { 10 });
            StrainSample { term, longest_sync, ..StrainSample::default() }
        };
        assert_eq!(replay(8, sample), None);
    }
}
