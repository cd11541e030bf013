//! Keeps a long pass below the rate of its link. Rests alone would not do that: the buffers on the way keep the link
//! full meanwhile, and heartbeats and the services' own packets wait in its queue.

use std::time::{Duration, Instant};

/// More than the buffers between two nodes hold. This much fills them, and as much again is measured.
const SAMPLE_BYTES: u64 = 8 << 20;
/// A limit lasts for so many times as long as its measurement took, since that may have met a passing stall.
const LIMIT_FACTOR: u32 = 20;
const LONGEST_LIMIT: Duration = Duration::from_secs(120);
/// So much of the time that reading took is made up for. Pages are read in batches, and nothing is sent meanwhile.
const LONGEST_CREDIT: Duration = Duration::from_millis(100);

pub(crate) struct LinkShare {
    phase: SharePhase,
    /// The seconds for each byte in the latest measurements, newest first. The link is at least as fast as the best of
    /// them; the others have met a slow sync or a busy processor.
    samples: [Option<f64>; 3],
}

enum SharePhase {
    Filling { bytes: u64 },
    Measuring { bytes: u64, since: Instant, blocked: Duration },
    Limited { seconds_per_byte: f64, next_at: Instant, until: Instant },
}

impl LinkShare {
    pub(crate) fn new() -> Self {
        Self { phase: SharePhase::Filling { bytes: 0 }, samples: [None; 3] }
    }

    /// Notes that sending `count` bytes took from `began` until `now`. While the link or the receiver is what limits
    /// the pass, returns the rest that leaves a third of its rate free.
    pub(crate) fn add_sent(&mut self, count: u64, began: Instant, now: Instant) -> Option<Duration> {
        let measuring = SharePhase::Measuring { bytes: 0, since: now, blocked: Duration::ZERO };
        match &mut self.phase {
            SharePhase::Filling { bytes } => {
                *bytes += count;
                if *bytes >= SAMPLE_BYTES {
                    self.phase = measuring;
                }
            }
            SharePhase::Measuring { bytes, since, blocked } => {
                *bytes += count;
                *blocked += now - began;
                let took = now - *since;
                if *bytes >= SAMPLE_BYTES {
                    self.samples.rotate_right(1);
                    self.samples[0] = Some(took.as_secs_f64() / *bytes as f64);
                    let best = self.samples.into_iter().flatten().fold(f64::MAX, f64::min);
                    let lasts = Duration::from_secs_f64(best * *bytes as f64) * LIMIT_FACTOR;
                    self.phase = if *blocked <= took / 2 {
                        SharePhase::Filling { bytes: 0 }
                    } else if self.samples[1].is_none() {
                        measuring
                    } else {
                        let until = now + lasts.min(LONGEST_LIMIT);
                        SharePhase::Limited { seconds_per_byte: 1.5 * best, next_at: now, until }
                    };
                }
            }
            SharePhase::Limited { until, .. } if now >= *until => {
                self.phase = SharePhase::Filling { bytes: 0 }
            }
            SharePhase::Limited { seconds_per_byte, next_at, .. } => {
                let earliest = now.checked_sub(LONGEST_CREDIT).unwrap_or(now);
                *next_at = earliest.max(*next_at + Duration::from_secs_f64(*seconds_per_byte * count as f64));
                return Some(next_at.saturating_duration_since(now));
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

    #[test]
    fn a_stall_of_the_receiver_is_not_taken_for_a_slow_link() {
        for stalled_step in (0..400).step_by(20) {
            // 500 MB at 100 MB/s, with one stall of 3 s.
            let start = Instant::now();
            let mut now = start;
            let mut share = LinkShare::new();
            for step in 0..5_000 {
                let began = now;
                now += Duration::from_millis(if step == stalled_step { 3_000 } else { 1 });
                now += share.add_sent(100_000, began, now).unwrap_or_default();
            }
            assert!((now - start).as_secs() < 11, "{:?} with a stall at {stalled_step}", now - start);
        }
    }
}
