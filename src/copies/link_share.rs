//! Keeps a long pass below the rate of its link. Rests alone would not do that: the buffers on the way keep the link
//! full meanwhile, and heartbeats and the services' own packets wait in its queue.

use std::time::{Duration, Instant};

/// More than the buffers between two nodes hold. This much fills them, and as much again is measured.
const SAMPLE_BYTES: u64 = 8 << 20;
/// A limit lasts for so many times as long as its measurement took, since that may have met a passing stall.
const LIMIT_FACTOR: u32 = 20;
const LONGEST_LIMIT: Duration = Duration::from_secs(120);

pub(crate) enum LinkShare {
    Filling { bytes: u64 },
    Measuring { bytes: u64, since: Instant, blocked: Duration },
    Limited { seconds_per_byte: f64, next_at: Instant, until: Instant },
}

impl LinkShare {
    pub(crate) fn new() -> Self {
        Self::Filling { bytes: 0 }
    }

    /// Notes that sending `count` bytes took from `began` until `now`. While the link or the receiver is what limits
    /// the pass, returns the rest that leaves a third of its rate free.
    pub(crate) fn add_sent(&mut self, count: u64, began: Instant, now: Instant) -> Option<Duration> {
        match self {
            Self::Filling { bytes } => {
                *bytes += count;
                if *bytes >= SAMPLE_BYTES {
                    *self = Self::Measuring { bytes: 0, since: now, blocked: Duration::ZERO };
                }
            }
            Self::Measuring { bytes, since, blocked } => {
                *bytes += count;
                *blocked += now - began;
                let took = now - *since;
                if *bytes >= SAMPLE_BYTES {
                    let seconds_per_byte = 1.5 * took.as_secs_f64() / *bytes as f64;
                    let until = now + (took * LIMIT_FACTOR).min(LONGEST_LIMIT);
                    *self = if *blocked > took / 2 {
                        Self::Limited { seconds_per_byte, next_at: now, until }
                    } else {
                        Self::new()
                    };
                }
            }
            Self::Limited { until, .. } if now >= *until => *self = Self::new(),
            Self::Limited { seconds_per_byte, next_at, .. } => {
                *next_at = now.max(*next_at + Duration::from_secs_f64(*seconds_per_byte * count as f64));
                return Some(*next_at - now);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_of_a_slow_link_is_mostly_empty_and_two_thirds_of_its_rate_are_used() {
        // 10 MB/s, behind buffers of 5 MB.
        let step_time = Duration::from_millis(10);
        let start = Instant::now();
        let mut now = start;
        let mut empty_at = start;
        let mut share = LinkShare::new();
        let mut queued_steps = 0;
        for _ in 0..10_000 {
            let began = now;
            queued_steps += u32::from(empty_at > now);
            empty_at = empty_at.max(now) + step_time;
            now = now.max(empty_at - 50 * step_time);
            now += share.add_sent(100_000, began, now).unwrap_or_default();
        }
        assert!(queued_steps < 2_500, "{queued_steps}");
        assert!((130..150).contains(&(now - start).as_secs()), "{:?}", now - start);
    }
}
