//! Checks that an instance never lacks more writes than a forecast says. The forecast is a bound, so no tolerance
//! applies beyond the rounding to whole writes.

use quorate_model::units::Millis;
use quorate_state::plan_report::{Comeback, WriteLoss};

use crate::choices::forecast::{JudgedForecast, TrueOutcome};
use crate::choices::history::TrueLoss;
use crate::ground_truth::CheckResult;

/// An instance writes once in ten milliseconds, and once more at each start.
const ROUNDING: Millis = Millis(30);

pub(crate) fn check_losses(forecast: &JudgedForecast, truth: &TrueOutcome) -> CheckResult {
    for (promise, found) in forecast.pair_with(truth) {
        let Some(found) = found else { continue };
        // An instance that merely stays loses nothing more, whatever it lacked at its start.
        let is_unchanged = found.in_ms < 0
            && promise.loss == WriteLoss::Nothing
            && !matches!(promise.comeback, Comeback::Restarts { .. });
        if !is_unchanged && found.is_reachable && !is_within(found.loss, promise.loss) {
            return Err(format!("{} loses {:?}, more than {:?}", promise.slot, found.loss, promise.loss));
        }
    }
    Ok(())
}

fn is_within(loss: TrueLoss, bound: WriteLoss) -> bool {
    match (loss, bound) {
        (TrueLoss::Nothing, _) | (_, WriteLoss::Unknown | WriteLoss::Everything) => true,
        (TrueLoss::Everything, _) | (_, WriteLoss::Nothing) => false,
        (TrueLoss::Span { ms, .. } | TrueLoss::Acknowledged { ms, .. }, WriteLoss::UpTo { ms: most }) => {
            ms - ROUNDING <= most
        }
        (TrueLoss::Span { since, .. } | TrueLoss::Acknowledged { since, .. }, WriteLoss::Since { at }) => {
            since + ROUNDING >= at
        }
    }
}
