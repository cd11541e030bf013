//! Quantities with their units: time in milliseconds, memory in MiB, and CPU in thousandths of a core.
//!
//! A node measures time on `CLOCK_BOOTTIME`, because that clock also counts the time during which the host is
//! suspended. Wall clocks are for people.

use std::fmt;
use std::ops::{Add, Sub};
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const DAY: Millis = Millis(86_400_000);
pub(crate) const MAX_CPU_MILLIS: u32 = 1_024_000;
pub(crate) const MAX_MEMORY_MIB: u64 = 16 * 1024 * 1024;

/// A point on one node's boot-time clock (CLOCK_BOOTTIME), in milliseconds. Never compared across nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootMs(pub u64);

/// A point on the wall clock, in milliseconds since 1970 UTC. No safety decision depends on it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct WallMs(pub u64);

/// A length of time in milliseconds.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl BootMs {
    /// The time since `earlier`; zero if `earlier` is in the future.
    pub fn duration_since(self, earlier: BootMs) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }

    /// The time left until `later`; zero if `later` has passed.
    pub fn duration_until(self, later: BootMs) -> Millis {
        later.duration_since(self)
    }
}

impl Add<Millis> for BootMs {
    type Output = BootMs;
    fn add(self, length: Millis) -> BootMs {
        BootMs(self.0.saturating_add(length.0))
    }
}

impl Add for Millis {
    type Output = Millis;
    fn add(self, other: Millis) -> Millis {
        Millis(self.0.saturating_add(other.0))
    }
}

impl Sub for Millis {
    type Output = Millis;
    fn sub(self, other: Millis) -> Millis {
        Millis(self.0.saturating_sub(other.0))
    }
}

impl Add<Millis> for WallMs {
    type Output = Self;

    fn add(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub<Millis> for WallMs {
    type Output = Self;

    fn sub(self, span: Millis) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

impl WallMs {
    /// The time since `earlier`; zero if `earlier` is in the future.
    pub fn duration_since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl Millis {
    /// Formats a rounded duration for display: `250 ms`, `15.6 s`, `2 min 5 s`, `3 h 10 min`. Not meant to be parsed.
    pub fn format_rounded(self) -> String {
        let two_units = |large: u64, unit: &str, small: u64, part: &str| match small {
            0 => format!("{large} {unit}"),
            _ => format!("{large} {unit} {small} {part}"),
        };
        let seconds = self.0 / 1_000;
        match self.0 {
            0..1_000 => format!("{} ms", self.0),
            ms @ 1_000..60_000 => match ms % 1_000 / 100 {
                0 => format!("{seconds} s"),
                tenth => format!("{seconds}.{tenth} s"),
            },
            60_000..3_600_000 => two_units(seconds / 60, "min", seconds % 60, "s"),
            3_600_000..86_400_000 => two_units(seconds / 3_600, "h", seconds % 3_600 / 60, "min"),
            _ => two_units(seconds / 86_400, "d", seconds % 86_400 / 3_600, "h"),
        }
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0;
        let text = match ms {
            0 => "0s".to_owned(),
            _ if ms.is_multiple_of(3_600_000) => format!("{}h", ms / 3_600_000),
            _ if ms.is_multiple_of(60_000) => format!("{}m", ms / 60_000),
            _ if ms.is_multiple_of(1_000) => format!("{}s", ms / 1_000),
            _ => format!("{ms}ms"),
        };
        f.pad(&text)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {form}")]
pub struct QuantityError {
    pub text: String,
    /// What was expected, with an example.
    pub form: &'static str,
}

impl FromStr for Millis {
    type Err = QuantityError;

    /// Parses `500ms`, `1.5s`, `1m30s` or `2 hours`. A number without a unit is rejected as ambiguous, except for 0.
    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let invalid =
            || QuantityError { text: text.to_owned(), form: "a length of time such as 500ms, 10s, 5m or 1h" };
        let mut rest = text.trim();
        if rest == "0" {
            return Ok(Millis(0));
        }
        let mut ms = 0.0;
        let mut has_parts = false;
        while !rest.is_empty() {
            let number_end =
                rest.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '+').ok_or_else(invalid)?;
            let (number, after_number) = rest.split_at(number_end);
            let after_number = after_number.trim_start();
            let unit_end = after_number.find(|c: char| !c.is_alphabetic()).unwrap_or(after_number.len());
            let (unit, after_unit) = after_number.split_at(unit_end);
            let number: f64 = number.parse().map_err(|_| invalid())?;
            ms += number * duration_unit(unit).ok_or_else(invalid)?;
            (rest, has_parts) = (after_unit.trim_start(), true);
        }
        // No timer needs more than a century, so a larger value is probably a typo.
        if !has_parts || !(0.0..=3_155_760_000_000.0).contains(&ms) {
            return Err(invalid());
        }
        Ok(Millis(ms.round() as u64))
    }
}

/// The milliseconds of a unit of time.
fn duration_unit(unit: &str) -> Option<f64> {
    // A capital M could mean months.
    if unit == "M" {
        return None;
    }
    Some(match unit.to_lowercase().as_str() {
        "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => 1.0,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000.0,
        "d" | "day" | "days" => 86_400_000.0,
        "w" | "week" | "weeks" => 604_800_000.0,
        _ => return None,
    })
}

/// A unit of memory. All of them are powers of 1024, whatever they are called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeUnit {
    Byte,
    Kib,
    Mib,
    Gib,
    Tib,
}

impl SizeUnit {
    pub fn bytes(self) -> u64 {
        match self {
            SizeUnit::Byte => 1,
            SizeUnit::Kib => 1 << 10,
            SizeUnit::Mib => 1 << 20,
            SizeUnit::Gib => 1 << 30,
            SizeUnit::Tib => 1 << 40,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            SizeUnit::Byte => "bytes",
            SizeUnit::Kib => "KiB",
            SizeUnit::Mib => "MiB",
            SizeUnit::Gib => "GiB",
            SizeUnit::Tib => "TiB",
        }
    }
}

/// Parses a size such as `512m`, `512 MiB`, `1.5G` or `10MB/s`. Returns the number, and the unit in bytes if there is
/// one.
pub fn read_size(text: &str) -> Option<(f64, Option<u64>)> {
    let text = text.trim();
    let text = text.strip_suffix("/s").unwrap_or(text);
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = match unit.trim().to_lowercase().as_str() {
        "" => None,
        "b" | "byte" | "bytes" => Some(SizeUnit::Byte),
        "k" | "kb" | "ki" | "kib" => Some(SizeUnit::Kib),
        "m" | "mb" | "mi" | "mib" => Some(SizeUnit::Mib),
        "g" | "gb" | "gi" | "gib" => Some(SizeUnit::Gib),
        "t" | "tb" | "ti" | "tib" => Some(SizeUnit::Tib),
        _ => return None,
    };
    Some((number.parse().ok()?, unit.map(SizeUnit::bytes)))
}

/// Processor time in thousandths of one core.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct CpuMillis(pub u32);

/// Formats a number of bytes in binary units.
pub fn format_bytes(count: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = count;
    let mut rest = 0;
    let mut unit = 0;
    while value >= 1024 && unit + 1 < units.len() {
        rest = value % 1024;
        value /= 1024;
        unit += 1;
    }
    match rest * 10 / 1024 {
        0 => format!("{value} {}", units[unit]),
        tenth => format!("{value}.{tenth} {}", units[unit]),
    }
}

impl fmt::Display for CpuMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{:02}", self.0 / 1000, self.0 % 1000 / 10))
    }
}

/// Memory in MiB (2^20 bytes).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct MemoryMib(pub u64);

impl MemoryMib {
    pub fn to_bytes(self) -> u64 {
        self.0.saturating_mul(1 << 20)
    }
}

impl fmt::Display for MemoryMib {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{} MiB", self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_of_time_parse_with_their_unit_only() {
        for (text, ms) in [
            ("1.5s", 1_500),
            ("250ms", 250),
            ("2h", 7_200_000),
            ("0", 0),
            (" 1 h", 3_600_000),
            ("1m30s", 90_000),
            ("1 Minute 30 sec", 90_000),
            ("2h 5m", 7_500_000),
            ("1 week", 604_800_000),
        ] {
            assert_eq!(text.parse(), Ok(Millis(ms)), "{text:?}");
        }
        for bad in
            ["", " ", "10", "s", "-1s", "1m30", "5M", "1,5s", "1e300h", "NaNs", "1 fortnight", "m5", "1..5s"]
        {
            assert!(bad.parse::<Millis>().is_err(), "{bad:?} was taken");
        }
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        let mib =
            |text: &str| read_size(text).map(|(number, unit)| (number, unit.map_or(0, |unit| unit >> 20)));
        for text in ["512m", "512M", "512MB", "512 MiB", "512Mi", "512mib", "512MB/s"] {
            assert_eq!(mib(text), Some((512.0, 1)), "{text}");
        }
        assert_eq!(
            (mib("1.5g"), mib("2T"), mib("512")),
            (Some((1.5, 1024)), Some((2.0, 1 << 20)), Some((512.0, 0)))
        );
        for bad in ["", "m", "-1m", "1,5g", "1 2m", "5x", "1e3"] {
            assert_eq!(read_size(bad), None, "{bad:?} was taken");
        }
    }

    #[test]
    fn lengths_of_time_read_well_in_sentences() {
        let shown: Vec<String> = [0, 250, 1_000, 15_650, 125_000, 120_000, 11_400_000, 90_000_000]
            .map(|ms| Millis(ms).format_rounded())
            .to_vec();
        assert_eq!(shown, ["0 ms", "250 ms", "1 s", "15.6 s", "2 min 5 s", "2 min", "3 h 10 min", "1 d 1 h"]);
    }

    #[test]
    fn lengths_of_time_print_in_their_largest_whole_unit() {
        let shown: Vec<String> =
            [0, 250, 1_000, 90_000, 120_000, 7_200_000].map(|ms| Millis(ms).to_string()).to_vec();
        assert_eq!(shown, ["0s", "250ms", "1s", "90s", "2m", "2h"]);
    }
}
