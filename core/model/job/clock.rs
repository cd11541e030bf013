//! The time that schedules go by: what most voters' wall clocks have reached. One wrong clock fires nothing early.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::units::{BootMs, Millis, WallMs};

/// A reading is not relied on for longer.
const READING_LIFETIME: Millis = Millis(30_000);
/// Readings come late by their way here, so the leader's own clock is the better one while it is this near.
const OWN_CLOCK_TOLERANCE: Millis = Millis(250);

/// The leader's newest reading of each node's wall clock.
#[derive(Debug, Clone, Default)]
pub struct WallClocks(BTreeMap<NodeId, (WallMs, BootMs)>);

/// Bounds of the voters' median clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgreedTime {
    /// Most voters have reached this time.
    pub earliest: WallMs,
    /// Most voters are not past this one.
    pub latest: WallMs,
}

impl WallClocks {
    /// Notes what a node's clock shows.
    pub fn record_reading(&mut self, node: &NodeId, reading: WallMs, now: BootMs) {
        self.0.insert(node.clone(), (reading, now));
    }

    /// What it shows by now.
    pub fn time_of(&self, node: &NodeId, now: BootMs) -> Option<WallMs> {
        let (reading, at) = self.0.get(node)?;
        let age = now.duration_since(*at);
        (age <= READING_LIFETIME).then(|| *reading + age)
    }

    /// `None` until a majority of these voters was heard.
    pub fn agreed_time(&self, me: &NodeId, voters: &[&NodeId], now: BootMs) -> Option<AgreedTime> {
        let mut times: Vec<WallMs> = voters.iter().filter_map(|node| self.time_of(node, now)).collect();
        times.sort_unstable();
        let own = self.time_of(me, now);
        let prefer_own = |time: &WallMs| {
            own.filter(|own| own.0.abs_diff(time.0) <= OWN_CLOCK_TOLERANCE.0).unwrap_or(*time)
        };
        let minority = voters.len() / 2;
        let (earliest, latest) =
            (prefer_own(times.iter().rev().nth(minority)?), prefer_own(times.get(minority)?));
        // The others may only seem to be behind, if their readings were held up.
        let latest = own.filter(|own| (latest..=latest + READING_LIFETIME).contains(own)).unwrap_or(latest);
        Some(AgreedTime { earliest, latest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_is_outvoted_even_if_it_is_the_leaders() {
        let nodes = ["n1", "n2", "n3"].map(|name| name.parse::<NodeId>().unwrap());
        let mut clocks = WallClocks::default();
        let mut hear = |at: usize, reading| {
            clocks.record_reading(&nodes[at], WallMs(reading), BootMs(0));
            clocks.agreed_time(&nodes[0], &nodes.each_ref(), BootMs(5)).map(|it| (it.earliest.0, it.latest.0))
        };
        assert_eq!(hear(0, 90_000), None);
        assert_eq!(hear(1, 1_000), Some((1_005, 90_005)));
        assert_eq!(hear(2, 1_010), Some((1_015, 1_015)));
        assert_eq!(hear(0, 1_040), Some((1_045, 1_045)));
    }
}
