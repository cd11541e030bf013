//! Formats points in time in the operator's time zone. The program that starts the cockpit finds the zone, so that a
//! screen never depends on the host. A time in UTC ends in `Z`, and a local time has no suffix.

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use quorate_model::job::parse_time_zone;
use quorate_model::units::WallMs;

const DAY_MS: u64 = 86_400_000;

/// The time zone in which the cockpit shows times. The default is UTC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalClock {
    zone: TimeZone,
}

impl Default for LocalClock {
    fn default() -> Self {
        Self { zone: TimeZone::UTC }
    }
}

impl LocalClock {
    /// Finds a zone such as `Europe/Berlin`. The error suggests a similar name.
    pub fn from_name(name: &str) -> Result<Self, String> {
        let name = parse_time_zone(name)?;
        Ok(Self { zone: TimeZoneDatabase::bundled().get(&name).unwrap_or(TimeZone::UTC) })
    }

    /// Parses a POSIX rule such as `EST5EDT,M3.2.0,M11.1.0`.
    pub fn from_posix_rule(rule: &str) -> Option<Self> {
        TimeZone::posix(rule).ok().map(|zone| Self { zone })
    }

    /// Parses the content of a zone file such as `/etc/localtime`.
    pub fn from_zone_file(bytes: &[u8]) -> Option<Self> {
        TimeZone::tzif("local", bytes).ok().map(|zone| Self { zone })
    }

    /// `14:02:07`, in at most 9 columns.
    pub fn clock_time(&self, at: WallMs) -> String {
        let (second, suffix) = self.second_of_day(at);
        format!("{:02}:{:02}:{:02}{suffix}", second / 3_600, second / 60 % 60, second % 60)
    }

    /// `14:02`, in at most 6 columns.
    pub fn hour_minute(&self, at: WallMs) -> String {
        let (second, suffix) = self.second_of_day(at);
        format!("{:02}:{:02}{suffix}", second / 3_600, second / 60 % 60)
    }

    /// `Sat 9`, in at most 6 columns.
    pub fn day_name(&self, at: WallMs) -> String {
        let day = self.zone.to_datetime(to_timestamp(at)).date();
        format!("{} {}", day.strftime("%a"), day.day())
    }

    /// `2026-05-09 14:02:07`, in at most 20 columns.
    pub fn date_time(&self, at: WallMs) -> String {
        let day = self.zone.to_datetime(to_timestamp(at)).date();
        format!("{day} {}", self.clock_time(at))
    }

    /// The time of day, with the day unless it is within the last 24 hours.
    pub fn past_time(&self, at: WallMs, now: WallMs) -> String {
        if now.0.saturating_sub(at.0) < DAY_MS { self.clock_time(at) } else { self.date_time(at) }
    }

    /// Returns the last moment up to `now` at which this clock showed a time of day.
    pub fn find_latest(&self, second_of_day: u64, now: WallMs) -> Option<WallMs> {
        let local_now = now.0.checked_add_signed(self.offset_ms(now))?;
        let today = local_now - local_now % DAY_MS + second_of_day * 1_000;
        let local = if today <= local_now { today } else { today.checked_sub(DAY_MS)? };
        let estimate = WallMs(local.checked_add_signed(-self.offset_ms(now))?);
        // The offset was another one then if daylight saving time has begun or ended since.
        Some(WallMs(local.checked_add_signed(-self.offset_ms(estimate))?).min(now))
    }

    /// How far this clock is ahead of UTC at that time.
    pub fn offset_ms(&self, at: WallMs) -> i64 {
        i64::from(self.zone.to_offset(to_timestamp(at)).seconds()) * 1_000
    }

    fn second_of_day(&self, at: WallMs) -> (u64, &'static str) {
        let offset = self.offset_ms(at);
        let local = (at.0 % DAY_MS + 2 * DAY_MS).saturating_add_signed(offset);
        (local % DAY_MS / 1_000, if offset == 0 { "Z" } else { "" })
    }
}

fn to_timestamp(at: WallMs) -> Timestamp {
    Timestamp::from_millisecond(i64::try_from(at.0).unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2024-02-29 12:34:56 in UTC.
    const LEAP_DAY: WallMs = WallMs(1_709_210_096_000);

    #[test]
    fn only_a_time_in_utc_ends_in_z() {
        let utc = LocalClock::default();
        assert_eq!(utc.date_time(WallMs(0)), "1970-01-01 00:00:00Z");
        assert_eq!(utc.date_time(LEAP_DAY), "2024-02-29 12:34:56Z");
        assert_eq!(LocalClock::from_name("utc").unwrap().hour_minute(LEAP_DAY), "12:34Z");
        assert_eq!(LocalClock::from_name("Asia/Kolkata").unwrap().clock_time(LEAP_DAY), "18:04:56");
        assert_eq!(LocalClock::from_posix_rule("EST5").unwrap().hour_minute(LEAP_DAY), "07:34");
    }

    #[test]
    fn the_date_is_the_local_one() {
        let auckland = LocalClock::from_name("Pacific/Auckland").unwrap();
        assert_eq!(auckland.date_time(LEAP_DAY), "2024-03-01 01:34:56");
    }

    #[test]
    fn a_time_of_day_is_found_across_a_change_of_the_offset() {
        let berlin = LocalClock::from_name("Europe/Berlin").unwrap();
        let noon = WallMs(1_711_879_200_000);
        assert_eq!(berlin.date_time(noon), "2024-03-31 12:00:00");
        let find = |hour: u64| berlin.date_time(berlin.find_latest(hour * 3_600, noon).unwrap());
        assert_eq!(
            [11, 1, 13].map(find),
            ["2024-03-31 11:00:00", "2024-03-31 01:00:00", "2024-03-30 13:00:00"]
        );
    }
}
