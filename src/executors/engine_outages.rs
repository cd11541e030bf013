//! When an engine did not answer. That time does not count against a start, and a failure within it says nothing about
//! an instance. Does no IO.

use std::collections::VecDeque;

use quorate_model::units::{BootMs, Millis};

/// Only starts ask, so older outages no longer matter.
const MAX_ENDED: usize = 64;

#[derive(Default)]
pub(super) struct EngineOutages {
    /// The beginning and the end of each outage that is over, oldest first.
    ended: VecDeque<(BootMs, BootMs)>,
    /// The beginning of the present outage, and its cause.
    present: Option<(BootMs, String)>,
}

impl EngineOutages {
    /// Notes that the engine has not answered a question from this time.
    pub(super) fn note_silence(&mut self, asked_at: BootMs, why: String) {
        let earliest = self.ended.back().map_or(asked_at, |(_, end)| asked_at.max(*end));
        self.present = Some((self.present.take().map_or(earliest, |(since, _)| since), why));
    }

    pub(super) fn note_answer(&mut self, now: BootMs) {
        self.ended.extend(self.present.take().map(|(since, _)| (since, now)));
        if self.ended.len() > MAX_ENDED {
            self.ended.pop_front();
        }
    }

    /// Why the engine does not answer now, if it does not.
    pub(super) fn present_cause(&self) -> Option<&String> {
        self.present.as_ref().map(|(_, why)| why)
    }

    /// How much of the time from `from` to `now` the engine did not answer.
    pub(super) fn measure_silence(&self, from: BootMs, now: BootMs) -> Millis {
        let spans = self.ended.iter().copied().chain(self.present.as_ref().map(|(since, _)| (*since, now)));
        Millis(spans.map(|(since, end)| end.duration_since(since.max(from)).0).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_once_and_only_within_the_time_that_is_asked_for() {
        let mut outages = EngineOutages::default();
        outages.note_answer(BootMs(5));
        outages.note_silence(BootMs(10), "late".to_owned());
        outages.note_silence(BootMs(15), "still late".to_owned());
        assert_eq!(outages.measure_silence(BootMs(0), BootMs(18)), Millis(8));
        outages.note_answer(BootMs(20));
        assert_eq!(outages.present_cause(), None);
        // Another task had asked before that answer came.
        outages.note_silence(BootMs(17), "late again".to_owned());
        outages.note_answer(BootMs(30));
        assert_eq!(outages.measure_silence(BootMs(0), BootMs(99)), Millis(20));
        assert_eq!(outages.measure_silence(BootMs(25), BootMs(99)), Millis(5));
        assert_eq!(outages.measure_silence(BootMs(30), BootMs(99)), Millis(0));
    }
}
