//! The rules that an admin sets for a group of services: how much they may reserve, and when their rollouts may begin.
//! The rules are set by an admin's command. They are not part of the service file that they limit, and no rollback
//! restores them.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{DocumentNode, DocumentValue, ErrorCollector, Field, TextPosition};
use crate::spec::ServiceSpec;
use crate::units::{CpuMillis, MemoryMib, SizeUnit, WallMs};

const MAX_WINDOWS: usize = 16;
const DAY_MINUTES: u64 = 24 * 60;
const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
const EVERY_DAY: u8 = 0b111_1111;

/// The quota and the maintenance windows of a group. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct GroupRules {
    /// The most CPU that the group's services may request in total.
    pub cpu: Option<CpuMillis>,
    /// The most memory that the group's services may request in total.
    pub memory: Option<MemoryMib>,
    /// The most instances that the group's services may have in total.
    pub instances: Option<u64>,
    /// Rollouts begin only within one of these windows, or at any time if there are none.
    pub windows: Vec<MaintenanceWindow>,
}

/// The total requests of a group's services. Stopped services count too, so that they can always be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct GroupDemand {
    pub cpu: CpuMillis,
    pub memory: MemoryMib,
    pub instances: u64,
}

impl GroupDemand {
    pub fn of_services<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> Self {
        specs.filter(|spec| spec.stack.is_none()).fold(Self::default(), |sum, spec| Self {
            cpu: CpuMillis(sum.cpu.0.saturating_add(spec.resources.cpu.0.saturating_mul(spec.replicas))),
            memory: MemoryMib(
                sum.memory.0.saturating_add(spec.resources.memory.0.saturating_mul(spec.replicas.into())),
            ),
            instances: sum.instances + u64::from(spec.replicas),
        })
    }
}

impl GroupRules {
    /// Sets one rule from user input; `none` removes the rule.
    pub fn set_rule(&mut self, name: &str, value: &str) -> Result<(), String> {
        let is_set = !["", "none"].contains(&value.trim().to_lowercase().as_str());
        let scalar = DocumentValue::Scalar { text: value.trim().to_owned(), plain: true };
        let node = DocumentNode { place: TextPosition { line: 1, column: 1 }, value: scalar };
        let errors = ErrorCollector::default();
        let field = is_set.then(|| Field::root(&node, &errors));
        match name {
            "cpu" => self.cpu = field.and_then(|field| field.parse_cores(0..=1_000_000_000)),
            "memory" => {
                self.memory =
                    field.and_then(|field| field.parse_size(0..=1 << 36, SizeUnit::Mib)).map(MemoryMib);
            }
            "instances" => self.instances = field.and_then(|field| field.parse_unsigned(0..=1_000_000)),
            "windows" | "window" => {
                let windows = value.split(';').filter(|text| is_set && !text.trim().is_empty());
                self.windows = windows.take(MAX_WINDOWS + 1).map(str::parse).collect::<Result<_, _>>()?;
                if self.windows.len() > MAX_WINDOWS {
                    return Err(format!("a group has at most {MAX_WINDOWS} windows"));
                }
            }
            _ => {
                return Err(format!(
                    "a group has no rule {name:?}; there are cpu, memory, instances, windows and max_running"
                ));
            }
        }
        errors
            .into_sorted()
            .first()
            .map_or(Ok(()), |error| Err(format!("{name}: {}; {}", error.message, error.remedy)))
    }

    /// Describes the first resource that grows beyond its quota. A group that is already over quota may still shrink,
    /// or change in other ways.
    pub fn describe_excess(&self, before: GroupDemand, after: GroupDemand) -> Option<String> {
        fn compare<T: PartialOrd + fmt::Display>(
            name: &str,
            most: Option<T>,
            before: T,
            after: T,
        ) -> Option<String> {
            most.filter(|most| after > *most && after > before)
                .map(|most| format!("{name}: {after} wanted, {most} allowed"))
        }
        compare("instances", self.instances, before.instances, after.instances)
            .or_else(|| compare("memory", self.memory, before.memory, after.memory))
            .or_else(|| compare("cpu", self.cpu, before.cpu, after.cpu))
    }

    /// True if a rollout may begin at this time.
    pub fn is_open_at(&self, at: WallMs) -> bool {
        self.windows.is_empty() || self.windows.iter().any(|window| window.is_open_at(at))
    }

    /// Formats the windows in their input syntax.
    pub fn describe_windows(&self) -> String {
        self.windows.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }
}

/// A weekly time window in UTC, such as `Mon-Fri 22:00-02:00`. The days are those on which the window opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWindow {
    /// Monday is the lowest bit.
    days: u8,
    opens_minute: u16,
    closes_minute: u16,
}

impl MaintenanceWindow {
    fn is_open_at(self, at: WallMs) -> bool {
        let opens = u64::from(self.opens_minute);
        let closes = u64::from(self.closes_minute);
        let length =
            if closes > opens { closes - opens } else { (closes + DAY_MINUTES).saturating_sub(opens) };
        // 1970 began on a Thursday.
        let since_monday = (at.0 / 60_000 + 3 * DAY_MINUTES).saturating_sub(opens);
        self.days & (1 << (since_monday / DAY_MINUTES % 7)) != 0 && since_monday % DAY_MINUTES < length
    }
}

fn parse_window(text: &str) -> Option<MaintenanceWindow> {
    let text = text.to_lowercase().replace('\u{2013}', "-");
    let text = text.trim().trim_end_matches("utc");
    let (names, hours) = text.split_at(text.find(|c: char| c.is_ascii_digit())?);
    let parse_day =
        |name: &str| DAYS.iter().position(|day| name.len() > 1 && day.to_lowercase().starts_with(name));
    let mut days = 0;
    for part in names.split(',').map(str::trim).filter(|part| !["", "daily"].contains(part)) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = parse_day(first.trim())?;
        let last = parse_day(last.trim())?;
        days |= (0..=(last + 7 - first) % 7).fold(0, |days, later| days | (1 << ((first + later) % 7)));
    }
    let parse_minute = |clock: &str| {
        let (hour, minute) = clock.trim().split_once(':').unwrap_or((clock.trim(), "0"));
        let hour: u8 = hour.parse().ok()?;
        let minute: u8 = minute.parse().ok()?;
        (minute < 60 && (hour, minute) <= (24, 0)).then_some(u16::from(hour) * 60 + u16::from(minute))
    };
    let (opens, closes) = hours.split_once('-')?;
    let days = if days == 0 { EVERY_DAY } else { days };
    Some(MaintenanceWindow { days, opens_minute: parse_minute(opens)?, closes_minute: parse_minute(closes)? })
        .filter(|window| window.opens_minute != window.closes_minute)
}

impl FromStr for MaintenanceWindow {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_window(text).ok_or_else(|| format!("{:?} is no window; write days and hours in UTC, such as 'Mon-Fri 22:00-02:00; Sat 08:00-12:00'", text.trim()))
    }
}

impl fmt::Display for MaintenanceWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days: Vec<&str> =
            (0..7).filter(|day| self.days & (1 << day) != 0).map(|day| &DAYS[day][..3]).collect();
        let days = if self.days == EVERY_DAY { "daily".to_owned() } else { days.join(",") };
        let [opens, closes] =
            [self.opens_minute, self.closes_minute].map(|at| format!("{:02}:{:02}", at / 60, at % 60));
        write!(f, "{days} {opens}-{closes} UTC")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_belongs_to_the_day_on_which_it_opens_and_reads_back_as_it_is_shown() {
        // 2024-01-01 was a Monday.
        let at = |(day, hour): (u64, u64)| WallMs(1_704_067_200_000 + (day * 24 + hour) * 3_600_000);
        let window: MaintenanceWindow = " saturday - SUN 22:00 \u{2013} 2".parse().unwrap();
        let moments = [(5, 1), (5, 21), (5, 22), (6, 1), (6, 2), (0, 1), (0, 22)];
        assert_eq!(
            moments.map(|moment| window.is_open_at(at(moment))),
            [false, false, true, true, false, true, false]
        );
        assert_eq!(window.to_string(), "Sat,Sun 22:00-02:00 UTC");
        assert_eq!(window.to_string().parse(), Ok(window));
        assert!("00:00-24:00".parse::<MaintenanceWindow>().unwrap().is_open_at(at((3, 23))));
        for wrong in ["", "Sat", "S 1-2", "Sat 25:00-26:00", "Sat 02:00-02:00", "Sat 02:00-04:00 CET"] {
            assert!(wrong.parse::<MaintenanceWindow>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn rules_are_read_as_service_files_have_them() {
        let mut rules = GroupRules::default();
        for (name, value) in [("cpu", "500m"), ("memory", "2g"), ("instances", "4"), ("instances", "None")] {
            rules.set_rule(name, value).unwrap();
        }
        assert_eq!(
            (rules.cpu, rules.memory, rules.instances),
            (Some(CpuMillis(500)), Some(MemoryMib(2_048)), None)
        );
        assert!(rules.set_rule("memory", "much").is_err() && rules.set_rule("disk", "1").is_err());
    }
}
