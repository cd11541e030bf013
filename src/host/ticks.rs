//! Periodic timers that share one origin, so that they fire together. On an idle node, waking up costs more than the
//! work that follows.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The last multiple of `period` since the origin that is not after `moment`.
fn round_down(moment: Instant, period: Duration) -> Instant {
    let past = moment.saturating_duration_since(*ORIGIN).as_nanos() % period.as_nanos().max(1);
    moment - Duration::from_nanos(past as u64)
}

/// Returns the next multiple of `period` since the origin, which is at most one period away.
pub fn next_tick(period: Duration) -> Instant {
    round_down(Instant::now() + period, period)
}

/// Ticks at once, then at each multiple of `period`. Missed ticks are skipped.
pub fn aligned_interval(period: Duration) -> Interval {
    let mut ticks = interval_at(round_down(Instant::now(), period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_of_different_periods_fall_together() {
        let at = |ms| *ORIGIN + Duration::from_millis(ms);
        let ticks = [100, 250, 1_000].map(|period| round_down(at(7_040), Duration::from_millis(period)));
        assert_eq!(ticks, [at(7_000); 3]);
        assert_eq!(round_down(at(7_260), Duration::from_millis(250)), at(7_250));
    }
}
