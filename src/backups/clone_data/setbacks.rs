//! Decides whether a clone tries again to get its data, and when. Each attempt may freeze the original, so there are few.

use std::time::{Duration, Instant};

use crate::database_versions::server::PassingFault;
use crate::project_database::dumping::DumpInterruption;

const PATIENCE: Duration = Duration::from_secs(300);
const PASSING_DELAY: Duration = Duration::from_secs(1);
const FIRST_DELAY: Duration = Duration::from_secs(2);
const MAX_FAILURES: u32 = 2;
const MAX_INTERRUPTIONS: u32 = 5;

/// The load has waited for the clone's server as long as it may.
#[derive(Debug, thiserror::Error)]
#[error("its PostgreSQL has not become ready in time")]
pub(super) struct LateServer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setback {
    /// It may end by itself, as a failover or a release of the original does.
    Passing,
    /// The dump has given way to the original.
    Interrupted,
    Lasting,
    Final,
}

impl Setback {
    pub(super) fn of_error(error: &anyhow::Error) -> Self {
        match error {
            _ if error.is::<LateServer>() => Self::Final,
            _ if error.is::<DumpInterruption>() => Self::Interrupted,
            _ if error.is::<PassingFault>() => Self::Passing,
            _ => Self::Lasting,
        }
    }
}

#[derive(Default)]
pub(super) struct SetbackCounter {
    failures: u32,
    interruptions: u32,
    /// The first and the last fault of the current series of passing ones.
    passing: Option<(Instant, Instant)>,
}

impl SetbackCounter {
    /// Returns the time of the next attempt, or `None` if the clone has failed.
    pub(super) fn plan_retry(&mut self, setback: Setback, now: Instant) -> Option<Instant> {
        let series = self.passing.take();
        match setback {
            Setback::Passing => {
                // An attempt that has lasted so long was at work, so its fault is a new one.
                let first = series.filter(|(_, last)| now - *last < PATIENCE).map_or(now, |(first, _)| first);
                self.passing = Some((first, now));
                (now - first < PATIENCE).then(|| now + PASSING_DELAY)
            }
            Setback::Interrupted => {
                self.interruptions += 1;
                (self.interruptions < MAX_INTERRUPTIONS)
                    .then(|| now + FIRST_DELAY * (1 << (self.interruptions - 1)))
            }
            Setback::Lasting => {
                self.failures += 1;
                (self.failures < MAX_FAILURES).then(|| now + FIRST_DELAY)
            }
            Setback::Final => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_clone_fails_at_its_second_lasting_fault_or_after_minutes_of_passing_ones() {
        let start = Instant::now();
        let retries = |series: &[(Setback, u64)]| {
            let mut setbacks = SetbackCounter::default();
            let mut retry = |(setback, at)| setbacks.plan_retry(setback, start + Duration::from_secs(at));
            Vec::from_iter(series.iter().map(|step| retry(*step).is_some()))
        };
        assert_eq!(
            retries(&[(Setback::Lasting, 0), (Setback::Passing, 1), (Setback::Lasting, 2)]),
            [true, true, false]
        );
        assert_eq!(retries(&[0, 200, 300].map(|at| (Setback::Passing, at))), [true, true, false]);
        assert_eq!(retries(&[0, 3_600].map(|at| (Setback::Passing, at))), [true, true]);
    }

    #[test]
    fn a_server_that_was_waited_for_is_not_waited_for_again() {
        let fault = anyhow!(PassingFault("it does not answer".to_owned()));
        assert_eq!(Setback::of_error(&fault), Setback::Passing);
        assert_eq!(Setback::of_error(&fault.context(LateServer)), Setback::Final);
    }
}
