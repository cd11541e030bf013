//! The arithmetic of Lifeguard (Dadgar, Phillips and Currey, arXiv 1707.00788), and of times that grow with the number
//! of members.

use std::time::Duration;

/// Accusers beside the first that bring a suspicion down to its shortest time.
pub(crate) const CONFIRMATIONS: usize = 2;
/// A suspicion that nobody confirms lasts so many times the shortest.
pub(crate) const LONGEST_SUSPICION_FACTOR: u32 = 6;
const WORST_HEALTH: u32 = 7;

/// How much a member doubts itself, from 0 to 7. It waits longer for others the more it does.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LocalHealth(u32);

impl LocalHealth {
    pub(crate) fn change(&mut self, by: i32) {
        self.0 = self.0.saturating_add_signed(by).min(WORST_HEALTH);
    }

    pub(crate) fn score(self) -> u32 {
        self.0
    }

    pub(crate) fn stretch(self, time: Duration) -> Duration {
        time * (self.0 + 1)
    }
}

pub(crate) fn shortest_suspicion(unit: Duration, members: usize) -> Duration {
    unit.mul_f64((members as f64).log10().max(1.0))
}

/// How long a suspicion lasts in all, with so many of the wanted confirmations.
pub(crate) fn suspicion_time(
    confirmations: usize,
    wanted: usize,
    shortest: Duration,
    longest: Duration,
) -> Duration {
    if confirmations >= wanted {
        return shortest;
    }
    let share = ((confirmations + 1) as f64).ln() / ((wanted + 1) as f64).ln();
    longest - (longest - shortest).mul_f64(share)
}

/// The decimal digits of the number of members: retransmissions and the time of a query grow with them.
pub(crate) fn count_digits(members: usize) -> u32 {
    members.checked_ilog10().map_or(0, |log| log + 1)
}

/// Exchanges grow with the number of members, so they become rarer.
pub(crate) fn exchange_factor(members: usize) -> u32 {
    members.max(32).next_power_of_two().ilog2() - 4
}

/// The expected figures are those of memberlist's own tests.
#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn each_accuser_shortens_a_suspicion_by_less_than_the_one_before() {
        let millis = |confirmations, shortest, longest| {
            suspicion_time(confirmations, 3, Duration::from_millis(shortest), SECOND * longest).as_millis()
        };
        assert_eq!(
            [0, 1, 2, 3, 5].map(|count| millis(count, 2_000, 30)),
            [30_000, 16_000, 7_810, 2_000, 2_000]
        );
        assert_eq!([1, 3].map(|count| millis(count, 500, 2)), [1_250, 500]);
        assert_eq!(suspicion_time(0, 0, SECOND, SECOND * 6), SECOND);
    }

    #[test]
    fn the_health_score_stays_between_0_and_7_and_stretches_times() {
        let mut health = LocalHealth::default();
        let stretched = [-1, 1, 10, -1, -10].map(|by| {
            health.change(by);
            health.stretch(SECOND).as_secs()
        });
        assert_eq!(stretched, [1, 2, 8, 7, 1]);
    }

    #[test]
    fn times_grow_with_the_logarithm_of_the_members() {
        let suspicions =
            [5, 10, 50, 100, 1_000].map(|members| shortest_suspicion(SECOND, members).as_millis());
        assert_eq!(suspicions, [1_000, 1_000, 1_698, 2_000, 3_000]);
        assert_eq!([0, 1, 99].map(|members| 3 * count_digits(members)), [0, 3, 6]);
        assert_eq!([1, 32, 33, 64, 65, 128].map(exchange_factor), [1, 1, 2, 2, 3, 3]);
    }
}
