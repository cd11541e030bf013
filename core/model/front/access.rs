//! Reads the time with which a line of an access log begins, such as `2026-02-28T14:30:05.120Z`.

use crate::units::WallMs;

const SECONDS_BYTES: usize = "2026-02-28T14:30:05".len();

/// Parses the date once for all consecutive lines of one second.
#[derive(Debug, Default)]
pub struct AccessLineClock(Option<([u8; SECONDS_BYTES], u64)>);

impl AccessLineClock {
    pub fn read_time(&mut self, line: &[u8]) -> Option<WallMs> {
        let (second, rest) = line.split_first_chunk::<SECONDS_BYTES>()?;
        let millis: u64 = str::from_utf8(rest.strip_prefix(b".")?.get(..3)?).ok()?.parse().ok()?;
        if self.0.is_none_or(|(known, _)| known != *second) {
            let at: jiff::Timestamp = format!("{}Z", str::from_utf8(second).ok()?).parse().ok()?;
            self.0 = Some((*second, u64::try_from(at.as_millisecond()).ok()?));
        }
        self.0.map(|(_, start)| WallMs(start + millis))
    }
}
