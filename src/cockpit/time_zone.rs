//! Finds the time zone of this host as the C library does: by `TZ`, or else by `/etc/localtime`.

use std::sync::LazyLock;

use quorate_host::bounded_read::read_small_file;
use quorate_paint::clock::LocalClock;

static HOST_CLOCK: LazyLock<LocalClock> = LazyLock::new(|| {
    let variable = std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    parse_variable(&variable).unwrap_or_default()
});

/// Returns UTC if the zone cannot be found. Times then end in `Z`, so they are not mistaken for local ones.
pub fn host_clock() -> LocalClock {
    HOST_CLOCK.clone()
}

/// `TZ` holds a path, the name of a zone or a POSIX rule, each with an optional colon in front.
fn parse_variable(variable: &str) -> Option<LocalClock> {
    let value = variable.strip_prefix(':').unwrap_or(variable);
    if value.starts_with('/') {
        return LocalClock::from_zone_file(&read_small_file(value).ok()?);
    }
    LocalClock::from_name(value).ok().or_else(|| LocalClock::from_posix_rule(value))
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn the_variable_holds_a_name_or_a_rule() {
        let show = |variable| parse_variable(variable).map(|clock| clock.hour_minute(WallMs(43_200_000)));
        assert_eq!(show(":Asia/Tokyo").as_deref(), Some("21:00"));
        assert_eq!(show("XYZ-2:30").as_deref(), Some("14:30"));
        assert_eq!(["", "Nowhere/Land", "/no/such/file"].map(show), [None, None, None]);
    }
}
