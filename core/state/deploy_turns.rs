//! Decides whether a deploy waits for the newest release of its project, or replaces it.

use quorate_model::units::Millis;

/// A release in which nothing has started or stopped for this long probably waits for a corrected file.
const STUCK_AFTER: Millis = Millis(10_000);

/// What a deploy finds when it asks for its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseAhead {
    pub is_unfinished: bool,
    pub is_held: bool,
    /// True if it has no earlier release to return to.
    pub is_first: bool,
    pub is_prepared: bool,
    pub has_running_step: bool,
    /// For how long no instance has started or stopped.
    pub idle_for: Millis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeployTurnVerdict {
    Wait,
    Follow,
    Replace,
}

impl ReleaseAhead {
    pub fn judge_turn(self) -> DeployTurnVerdict {
        let is_stuck = self.is_prepared && self.idle_for >= STUCK_AFTER;
        let may_replace = self.is_held || self.is_first || is_stuck;
        match (self.has_running_step, self.is_unfinished) {
            (false, false) => DeployTurnVerdict::Follow,
            (false, true) if may_replace => DeployTurnVerdict::Replace,
            _ => DeployTurnVerdict::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_held_or_stuck_release_is_replaced_and_never_during_a_step() {
        use DeployTurnVerdict::{Follow, Replace, Wait};
        let busy = ReleaseAhead {
            is_unfinished: true,
            is_held: false,
            is_first: false,
            is_prepared: true,
            has_running_step: false,
            idle_for: Millis(9_999),
        };
        for (ahead, expected) in [
            (busy, Wait),
            (ReleaseAhead { idle_for: STUCK_AFTER, ..busy }, Replace),
            (ReleaseAhead { idle_for: STUCK_AFTER, is_prepared: false, ..busy }, Wait),
            (ReleaseAhead { is_held: true, ..busy }, Replace),
            (ReleaseAhead { is_first: true, ..busy }, Replace),
            (ReleaseAhead { is_unfinished: false, ..busy }, Follow),
        ] {
            assert_eq!(ahead.judge_turn(), expected, "{ahead:?}");
            assert_eq!(ReleaseAhead { has_running_step: true, ..ahead }.judge_turn(), Wait, "{ahead:?}");
        }
    }
}
