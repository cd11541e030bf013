//! When a certificate is ordered.

use quorate_model::certificates::CertificateValidity;
use quorate_model::units::{Millis, WallMs};

/// Caddy renews with a third of the lifetime left. It counts in whole seconds, and has to agree when it is started.
const RENEWAL_MARGIN: Millis = Millis(2_000);

/// How long it is until a name with this certificate needs another.
pub(super) fn time_until_order(validity: Option<CertificateValidity>, now: WallMs) -> Millis {
    let Some(validity) = validity else { return Millis(0) };
    (validity.until - Millis(validity.lifetime().0 / 3) + RENEWAL_MARGIN).duration_since(now)
}

/// Let's Encrypt allows five failed validations of a name in an hour, and one is left for an operator's restart. It also
/// suspends a name after about a thousand failures in a row, so the pauses grow after the first day.
pub(super) fn pause_after(failures: u32) -> Millis {
    let minutes = match failures {
        0..=1 => 1,
        2 => 5,
        3 => 20,
        4 => 40,
        5..=28 => 60,
        _ => 360,
    };
    Millis(minutes * 60_000)
}

#[cfg(test)]
mod tests {
    use quorate_model::units::DAY;

    use super::*;

    #[test]
    fn a_certificate_of_90_days_is_renewed_after_60() {
        let day = |number: u64| WallMs(number * DAY.0);
        let validity = Some(CertificateValidity { from: day(10), until: day(100) });
        assert_eq!(time_until_order(validity, day(69)), DAY + RENEWAL_MARGIN);
        assert_eq!(time_until_order(validity, day(71)), Millis(0));
        assert_eq!(time_until_order(None, day(1)), Millis(0));
    }

    #[test]
    fn no_hour_has_five_orders_for_one_name() {
        let pauses = Vec::from_iter((1..100).map(|failures| pause_after(failures).0));
        assert!(pauses.windows(4).all(|four| four.iter().sum::<u64>() > 3_600_000));
    }
}
