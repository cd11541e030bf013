//! Summarizes the probes on one link: whether the link works, since when, and how well. Time is passed in.

use std::collections::VecDeque;

use crate::ids::{NodeId, Segment};
use crate::reach::{ArbiterReport, LinkFault, LinkReport};
use crate::units::{BootMs, Millis};

/// The number of consecutive lost probes after which a link is down. A single loss may be chance.
pub const MISSES_UNTIL_DOWN: u32 = 2;
/// The number of recent probes over which loss is measured.
const LOSS_WINDOW: u32 = 100;
/// Of the last 64 answered probes: how many must have been sent again for a link to become lossy, and to stay so.
const RESENT_UNTIL_LOSSY: u32 = 6;
const RESENT_WHILE_LOSSY: u32 = 2;
/// How many state changes are remembered, and for how long.
const MAX_CHANGES: usize = 8;
const CHANGES_KEPT_FOR: Millis = Millis(60_000);

#[derive(Debug, Clone)]
pub struct LinkMonitor {
    /// One bit per probe, with the newest in the lowest bit. A set bit means that the probe was lost.
    lost_bits: u128,
    /// One bit per answered probe, likewise. A set bit means that TCP had to send the probe again.
    resent_bits: u64,
    is_lossy: bool,
    probes: u32,
    misses: u32,
    ok: bool,
    since: BootMs,
    fault: Option<LinkFault>,
    rtt_us: Option<u32>,
    last_good: Option<BootMs>,
    heard: Option<BootMs>,
    changes: VecDeque<BootMs>,
}

impl LinkMonitor {
    /// A link that was never probed.
    pub fn new(now: BootMs) -> Self {
        Self {
            lost_bits: 0,
            resent_bits: 0,
            is_lossy: false,
            probes: 0,
            misses: 0,
            ok: false,
            since: now,
            fault: None,
            rtt_us: None,
            last_good: None,
            heard: None,
            changes: VecDeque::new(),
        }
    }

    /// True if there were enough probes to decide whether the link works.
    pub fn has_verdict(&self) -> bool {
        self.ok || self.misses >= MISSES_UNTIL_DOWN
    }

    /// True if probes are being answered.
    pub fn is_up(&self) -> bool {
        self.ok
    }

    /// The smoothed round-trip time, in microseconds.
    pub fn rtt_us(&self) -> Option<u32> {
        self.rtt_us
    }

    /// Records an answered probe. Returns true if the link was down before.
    pub fn record_answer(&mut self, now: BootMs, rtt_us: u32) -> bool {
        self.count_probe(false);
        (self.misses, self.fault) = (0, None);
        // Smoothed, so that one late answer does not make the link look slow.
        self.rtt_us = Some(self.rtt_us.map_or(rtt_us, |smoothed| smoothed - smoothed / 8 + rtt_us / 8));
        let is_first_answer = self.last_good.replace(now).is_none();
        self.record_contact(now);
        let came_up = !self.ok;
        if came_up {
            self.change_state(now, true);
        }
        if is_first_answer {
            // The very first answer does not count as a state change.
            self.changes.clear();
        }
        came_up
    }

    /// Records whether the probe that was just answered had to be sent again.
    pub fn record_resending(&mut self, was_resent: bool) {
        self.lost_bits |= u128::from(was_resent);
        self.resent_bits = self.resent_bits << 1 | u64::from(was_resent);
        let limit = if self.is_lossy { RESENT_WHILE_LOSSY } else { RESENT_UNTIL_LOSSY };
        self.is_lossy = self.resent_bits.count_ones() >= limit;
    }

    /// The loss in steps of 5 %, if the link keeps losing packets. An outage is no such loss.
    pub fn find_lasting_loss(&self) -> Option<u8> {
        self.is_lossy.then(|| (self.resent_bits.count_ones() * 100 / u64::BITS).next_multiple_of(5) as u8)
    }

    /// Records an unanswered probe. Returns true if this takes the link down.
    pub fn record_miss(&mut self, now: BootMs, fault: LinkFault) -> bool {
        self.count_probe(true);
        self.misses = self.misses.saturating_add(1);
        self.fault = Some(fault);
        let went_down = self.ok && self.misses >= MISSES_UNTIL_DOWN;
        if went_down {
            self.change_state(now, false);
        }
        went_down
    }

    /// Records that any message arrived from the other end.
    pub fn record_contact(&mut self, now: BootMs) {
        self.heard = Some(self.heard.map_or(now, |heard| heard.max(now)));
    }

    fn count_probe(&mut self, lost: bool) {
        self.lost_bits = (self.lost_bits << 1 | u128::from(lost)) & ((1 << LOSS_WINDOW) - 1);
        self.probes = (self.probes + 1).min(LOSS_WINDOW);
    }

    fn change_state(&mut self, now: BootMs, ok: bool) {
        self.ok = ok;
        self.since = now;
        self.changes.push_front(now);
        self.changes.truncate(MAX_CHANGES);
    }

    fn loss_percent(&self) -> u8 {
        let percent = self.lost_bits.count_ones() * 100 / self.probes.max(1);
        u8::try_from(percent).unwrap_or(100)
    }

    /// The link's entry in the reachability matrix, as of `now`.
    pub fn link_report(&self, to: &NodeId, segment: &Segment, now: BootMs) -> LinkReport {
        let ago = |at: BootMs| now.duration_since(at);
        let changes = self.changes.iter().map(|at| ago(*at)).filter(|age| *age < CHANGES_KEPT_FOR);
        LinkReport {
            to: to.clone(),
            segment: segment.clone(),
            ok: self.ok,
            fault: self.fault.filter(|_| !self.ok),
            rtt_us: self.rtt_us.map(round_rtt),
            loss_percent: self.loss_percent(),
            misses: self.misses,
            last_good: self.last_good.map(ago),
            heard: self.heard.map(ago),
            state_age: ago(self.since),
            changes: changes.collect(),
        }
    }

    /// Like [`Self::link_report`], for an arbiter.
    pub fn arbiter_report(&self, name: &str, now: BootMs) -> ArbiterReport {
        ArbiterReport {
            name: name.to_owned(),
            ok: self.ok,
            rtt_us: self.rtt_us.map(round_rtt),
            loss_percent: self.loss_percent(),
            misses: self.misses,
            last_good: self.last_good.map(|at| now.duration_since(at)),
            state_age: now.duration_since(self.since),
        }
    }
}

/// Rounds to two significant digits; more would only be noise to send to other nodes.
fn round_rtt(us: u32) -> u32 {
    let scale = 10_u32.pow(us.checked_ilog10().unwrap_or(0).saturating_sub(1));
    us / scale * scale
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(way: &LinkMonitor, now: u64) -> LinkReport {
        way.link_report(&NodeId::new("n2").unwrap(), &Segment::new("mgmt").unwrap(), BootMs(now))
    }

    #[test]
    fn one_lost_probe_breaks_nothing_and_two_in_a_row_do() {
        let mut way = LinkMonitor::new(BootMs(0));
        assert!(!way.has_verdict());
        assert!(way.record_answer(BootMs(10), 300));
        assert!(!way.record_miss(BootMs(20), LinkFault::Silent) && way.is_up());
        assert!(!way.record_answer(BootMs(30), 300));
        assert!(!way.record_miss(BootMs(40), LinkFault::Silent));
        assert!(way.record_miss(BootMs(50), LinkFault::Silent));
        assert!(!way.record_miss(BootMs(60), LinkFault::Refused), "it is broken already");
        let seen = report(&way, 100);
        assert_eq!((seen.ok, seen.misses, seen.fault), (false, 3, Some(LinkFault::Refused)));
        assert_eq!((seen.state_age, seen.last_good), (Millis(50), Some(Millis(70))));
        assert_eq!(seen.loss_percent, 66);
        assert_eq!(seen.changes, [Millis(50)], "the first answer is the beginning, no change");
    }

    #[test]
    fn a_way_that_never_worked_has_not_changed_when_it_first_does() {
        let mut way = LinkMonitor::new(BootMs(0));
        way.record_miss(BootMs(10), LinkFault::Refused);
        assert!(!way.has_verdict());
        way.record_miss(BootMs(20), LinkFault::Refused);
        assert!(way.has_verdict() && !way.is_up());
        way.record_answer(BootMs(30), 100);
        assert_eq!(report(&way, 40).changes, []);
    }

    #[test]
    fn changes_are_few_and_forgotten_after_a_minute() {
        let mut way = LinkMonitor::new(BootMs(0));
        for at in 0..40 {
            way.record_answer(BootMs(at * 1_000), 100);
            way.record_miss(BootMs(at * 1_000 + 100), LinkFault::Silent);
            way.record_miss(BootMs(at * 1_000 + 200), LinkFault::Silent);
        }
        let seen = report(&way, 40_000);
        assert_eq!(seen.changes.len(), MAX_CHANGES);
        assert!(seen.changes.is_sorted(), "newest first: {:?}", seen.changes);
        assert_eq!(seen.loss_percent, 67);
        assert!(report(&way, 140_000).changes.is_empty());
    }

    #[test]
    fn loss_counts_the_last_hundred_only() {
        let mut way = LinkMonitor::new(BootMs(0));
        for _ in 0..100 {
            way.record_miss(BootMs(1), LinkFault::Silent);
        }
        assert_eq!(report(&way, 2).loss_percent, 100);
        for _ in 0..95 {
            way.record_answer(BootMs(3), 9);
        }
        assert_eq!(report(&way, 4).loss_percent, 5);
    }
}
