//! The simulated network: two segments, on which each direction between two hosts can be cut separately. Messages are
//! delayed, lost, doubled and reordered.

use super::random::SimRandom;

/// The network between all hosts.
#[derive(Debug)]
pub(super) struct SimNetwork {
    /// Cut until, by (from, to), in true microseconds.
    cut_until: Vec<Vec<u64>>,
    /// Slow until, and by how much at most.
    slow_until: Vec<Vec<(u64, u64)>>,
    /// Lossy until, and how many percent.
    lossy_until: (u64, u64),
    /// Each segment is lost until then.
    segments_lost_until: [u64; SEGMENT_COUNT],
    /// The segment that each direction uses, and since when it has been down.
    paths: Vec<Vec<(usize, Option<u64>)>>,
    /// Messages are not lost at random.
    no_random_faults: bool,
}

/// How many segments there are.
pub(super) const SEGMENT_COUNT: usize = 2;
/// After this, in microseconds, a direction whose segment is down uses the other one.
const FAIL_OVER_US: u64 = 150_000;

impl SimNetwork {
    pub(super) fn new(hosts: usize, calm: bool) -> Self {
        Self {
            cut_until: vec![vec![0; hosts]; hosts],
            slow_until: vec![vec![(0, 0); hosts]; hosts],
            lossy_until: (0, 0),
            segments_lost_until: [0; SEGMENT_COUNT],
            paths: vec![vec![(0, None); hosts]; hosts],
            no_random_faults: calm,
        }
    }

    pub(super) fn lose_segment(&mut self, segment: usize, until: u64) {
        let lost = &mut self.segments_lost_until[segment % SEGMENT_COUNT];
        *lost = until.max(*lost);
    }

    /// Does the segment that this direction uses carry anything now? If not, another is used soon.
    fn can_carry(&mut self, from: usize, to: usize, now: u64) -> bool {
        let (segment, failing) = &mut self.paths[from][to];
        if self.segments_lost_until[*segment] <= now {
            *failing = None;
            return true;
        }
        let since = *failing.get_or_insert(now);
        if now - since >= FAIL_OVER_US {
            (*segment, *failing) = ((*segment + 1) % SEGMENT_COUNT, None);
        }
        false
    }

    /// Could a message pass over this segment now?
    pub(super) fn is_open(&self, from: usize, to: usize, segment: usize, now: u64) -> bool {
        self.cut_until[from][to] <= now && self.segments_lost_until[segment % SEGMENT_COUNT] <= now
    }

    pub(super) fn cut_link(&mut self, from: usize, to: usize, until: u64) {
        self.cut_until[from][to] = self.cut_until[from][to].max(until);
    }

    pub(super) fn slow_link(&mut self, from: usize, to: usize, until: u64, most_ms: u64) {
        self.slow_until[from][to] = (until, most_ms);
    }

    pub(super) fn lose_messages(&mut self, until: u64, percent: u64) {
        self.lossy_until = (until, percent);
    }

    pub(super) fn heal(&mut self) {
        *self = Self::new(self.cut_until.len(), true);
    }

    /// When each copy of a message arrives, as delays in microseconds: none if it is lost.
    pub(super) fn draw_delays(
        &mut self,
        from: usize,
        to: usize,
        now: u64,
        random: &mut SimRandom,
    ) -> [Option<u64>; 2] {
        let usual = random.draw_between(200, 3_000);
        if from == to {
            return [Some(usual / 4), None];
        }
        if self.cut_until[from][to] > now || !self.can_carry(from, to, now) {
            return [None, None];
        }
        let loss =
            if self.lossy_until.0 > now { self.lossy_until.1 } else { u64::from(!self.no_random_faults) };
        if random.has_chance(loss) {
            return [None, None];
        }
        let (slow_until, most_ms) = self.slow_until[from][to];
        let slow = if slow_until > now { random.draw_below(most_ms * 1_000 + 1) } else { 0 };
        let straggles = !self.no_random_faults && random.has_chance(1);
        let tail = if straggles { random.draw_below(400_000) } else { 0 };
        let double = (!self.no_random_faults && random.has_chance(2))
            .then(|| usual + slow + random.draw_below(80_000));
        [Some(usual + slow + tail), double]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_way_cut_loses_one_direction_until_it_is_over() {
        let mut random = SimRandom::new(1);
        let mut network = SimNetwork::new(2, false);
        network.cut_link(0, 1, 1_000);
        assert!((0..50).all(|_| network.draw_delays(0, 1, 999, &mut random)[0].is_none()));
        assert!((0..50).any(|_| network.draw_delays(1, 0, 999, &mut random)[0].is_some()));
        assert!((0..50).any(|_| network.draw_delays(0, 1, 1_000, &mut random)[0].is_some()));
        network.cut_link(0, 1, 9_000);
        network.heal();
        assert!((0..200).all(|_| network.draw_delays(0, 1, 2_000, &mut random)[0].is_some()));
    }

    #[test]
    fn a_lost_segment_costs_messages_until_the_other_is_used() {
        let mut random = SimRandom::new(1);
        let mut network = SimNetwork::new(2, true);
        network.lose_segment(0, u64::MAX);
        assert!(network.draw_delays(0, 1, 0, &mut random)[0].is_none());
        assert!(network.draw_delays(0, 1, FAIL_OVER_US, &mut random)[0].is_none());
        assert!(network.draw_delays(0, 1, FAIL_OVER_US + 1, &mut random)[0].is_some());
        network.lose_segment(1, u64::MAX);
        assert!((1..9).all(|n| network.draw_delays(0, 1, FAIL_OVER_US * (n + 2), &mut random)[0].is_none()));
    }
}
