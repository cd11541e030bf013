//! Computes when a job is due. Two releases may ship different time zone databases, so `apply` never evaluates a
//! schedule. Only the leader does, and the log holds the resulting instants.

use std::iter::successors;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use xxhash_rust::xxh3::xxh3_64;

use super::crontab::CrontabLine;
use super::dialects::{FIELDS, advise_on_field, explain_foreign_schedule};
use crate::document::nearest_word;
use crate::ids::ServiceName;
use crate::spec::JobPolicy;
use crate::units::{Millis, WallMs};

const MIN_INTERVAL: Millis = Millis(1_000);
const MAX_INTERVAL: Millis = Millis(366 * 86_400_000);

#[derive(Debug, Clone)]
enum Schedule {
    Pattern(Box<Cron>, TimeZone),
    /// At multiples of the interval since 1970, so that neither an edit nor a change of leader shifts the times.
    Every(Millis),
    At(WallMs),
}

/// All schedules of one job.
#[derive(Debug, Clone)]
pub struct Timetable {
    schedules: Vec<Schedule>,
    /// This job's fixed offset within its `spread`.
    delay: Millis,
}

/// The scheduled times within a past interval.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DueTimes {
    /// The most recent times, in order.
    pub newest: Vec<WallMs>,
    /// The first and last of the earlier times. These are never counted, because there may be millions.
    pub older: Option<(WallMs, WallMs)>,
}

fn find_zone(name: &str) -> Result<TimeZone, String> {
    if name.eq_ignore_ascii_case("UTC") {
        return Ok(TimeZone::UTC);
    }
    let zones = TimeZoneDatabase::bundled();
    let name = name.trim().replace(' ', "_");
    zones.get(&name).map_err(|_| {
        let all: Vec<String> = zones.available().map(|it| it.as_str().to_owned()).collect();
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        let of_city = all
            .iter()
            .find(|zone| zone.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(&name)));
        let hint = of_city
            .copied()
            .or_else(|| nearest_word(&name, &all))
            .map(|zone| format!(" (did you mean {zone}?)"));
        format!("{name:?} is no time zone{}", hint.unwrap_or_default())
    })
}

/// The name of a zone as the database spells it.
pub fn parse_time_zone(name: &str) -> Result<String, String> {
    Ok(find_zone(name)?.iana_name().unwrap_or("UTC").to_owned())
}

/// Rejects a schedule that is invalid or would never trigger.
pub fn check_schedule(text: &str, zone: &str) -> Result<(), String> {
    let explain = |error| match CrontabLine::parse(text) {
        Some(line) if Schedule::parse(line.schedule, zone).is_ok() => {
            format!("this line of a crontab includes a command; write {}", line.describe_as_keys())
        }
        _ => explain_foreign_schedule(text).unwrap_or(error),
    };
    let first = Schedule::parse(text, zone).map_err(explain)?.next_after(WallMs(0));
    check_steps(text)?;
    first.map(drop).ok_or_else(|| format!("{text:?} never comes: no year has such a day"))
}

/// Rejects a step that is larger than its field's range. Such a step triggers once per cycle of the field, which is
/// never what the user meant.
fn check_steps(text: &str) -> Result<(), String> {
    let fields: Vec<&str> = text.split_whitespace().filter(|word| !word.contains("TZ=")).collect();
    let turns =
        [(60, "s", "minute"), (60, "m", "hour"), (24, "h", "day"), (31, "d", "month"), (12, "", "year")];
    for (field, (most, unit, turn)) in fields.iter().zip(&turns[usize::from(fields.len() == 5)..]) {
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        if let Some(step) = steps.find(|step| step > most) {
            let remedy =
                if unit.is_empty() { String::new() } else { format!("; @every {step}{unit} does not") };
            return Err(format!(
                "{field} would be once every {turn}, since a step begins anew with its field{remedy}"
            ));
        }
    }
    Ok(())
}

/// Abbreviates the names of days and months, because the cron library accepts only three letters.
fn shorten_names(pattern: &str) -> String {
    const NAMES: &str = "MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY JANUARY FEBRUARY MARCH APRIL JUNE JULY \
                         AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
    NAMES.split(' ').fold(pattern.to_uppercase(), |pattern, name| pattern.replace(name, &name[..3]))
}

fn to_timestamp(at: WallMs) -> Option<Timestamp> {
    Timestamp::from_millisecond(at.0.try_into().ok()?).ok()
}

fn to_wall(at: Timestamp) -> Option<WallMs> {
    at.as_millisecond().try_into().ok().map(WallMs)
}

/// Formats a time in a zone, such as `Sun 2027-03-28 03:00:00 CEST`.
pub fn format_in_zone(at: WallMs, zone: &str) -> String {
    let local = to_timestamp(at).map(|at| at.to_zoned_datetime(find_zone(zone).unwrap_or(TimeZone::UTC)));
    local.map(|it| it.strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string()).unwrap_or_default()
}

/// The job's next `count` times, one line each, in the job's time zone and in UTC.
pub fn describe_next_times(name: &ServiceName, policy: &JobPolicy, now: WallMs, count: usize) -> Vec<String> {
    let describe = |at| match policy.time_zone.as_str() {
        "UTC" => format_in_zone(at, "UTC"),
        zone => format!("{:<28}  {}", format_in_zone(at, zone), format_in_zone(at, "UTC")),
    };
    Timetable::of_job(name, policy).times_after(now).take(count).map(describe).collect()
}

/// Formats a time as RFC 3339, with milliseconds only if they are nonzero.
pub fn format_utc(at: WallMs) -> String {
    to_timestamp(at).map(|at| at.to_string()).unwrap_or_default()
}

impl Schedule {
    fn parse(text: &str, zone: &str) -> Result<Self, String> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let own_zone =
            words.first().and_then(|word| word.strip_prefix("CRON_TZ=").or(word.strip_prefix("TZ=")));
        words.drain(..usize::from(own_zone.is_some()));
        let zone = find_zone(own_zone.unwrap_or(zone))?;
        let (first, rest) = words.split_first().ok_or("the schedule is empty")?;
        let keyword = first.trim_start_matches('@').to_lowercase();
        let rest = rest.join(" ");
        let pattern = match keyword.as_str() {
            "every" => return Self::parse_interval(&rest),
            "at" => return Self::parse_moment(&rest, zone),
            "reboot" => {
                return Err("a cluster has no boot; a service with restart: never runs once".to_owned());
            }
            "midnight" if rest.is_empty() => "@daily".to_owned(),
            "yearly" | "annually" | "monthly" | "weekly" | "daily" | "hourly" if rest.is_empty() => {
                format!("@{keyword}")
            }
            _ if (5..=7).contains(&words.len()) => shorten_names(&words.join(" ")),
            _ => {
                return Err(format!(
                    "{text:?} is no schedule: a pattern has 5 fields, 6 with seconds first, 7 with the year last"
                ));
            }
        };
        let minute_and_hour = words.iter().skip(usize::from(words.len() > 5)).take(2);
        // The library's default rule treats 2-23/12 as an interval, but Vixie cron treats it as a fixed time.
        let is_fixed = words.len() > 1 && minute_and_hour.into_iter().all(|field| !field.starts_with('*'));
        let parser = CronParser::builder()
            .fixed_time_rule(if is_fixed { FixedTimeRule::All } else { FixedTimeRule::NoWildcard })
            .sloppy_ranges(true)
            .build();
        let cron = parser.parse(&pattern).map_err(|error| {
            let why = explain_wrong_field(&parser, &pattern).unwrap_or_else(|| error.to_string());
            format!("{text:?} is no schedule: {}", why.trim_end_matches('.'))
        })?;
        Ok(Self::Pattern(cron.into(), zone))
    }

    fn parse_interval(text: &str) -> Result<Self, String> {
        let interval = text.parse::<Millis>().map_err(|error| error.to_string())?;
        let is_allowed = (MIN_INTERVAL..=MAX_INTERVAL).contains(&interval);
        is_allowed
            .then_some(Self::Every(interval))
            .ok_or_else(|| format!("@every takes from 1s to 366d, not {text}"))
    }

    fn parse_moment(text: &str, zone: TimeZone) -> Result<Self, String> {
        let in_zone = || Some(text.parse::<DateTime>().ok()?.to_zoned_datetime(zone).ok()?.timestamp());
        let moment = text.parse().ok().or_else(in_zone).and_then(to_wall);
        moment.map(Self::At).ok_or_else(|| format!("{text:?} is no time such as 2027-01-31 09:00"))
    }

    fn next_after(&self, at: WallMs) -> Option<WallMs> {
        match self {
            Self::Pattern(cron, zone) => {
                let from = to_timestamp(WallMs(at.0 / 1_000 * 1_000))?.to_zoned_datetime(zone.clone());
                to_wall(cron.find_next_occurrence(&from, false).ok()?.timestamp())
            }
            Self::Every(interval) => (at.0 / interval.0 + 1).checked_mul(interval.0).map(WallMs),
            Self::At(moment) => Some(*moment),
        }
        .filter(|next| *next > at)
    }

    fn last_until(&self, at: WallMs) -> Option<WallMs> {
        match self {
            Self::Pattern(cron, zone) => {
                let from = to_timestamp(WallMs(at.0 / 1_000 * 1_000))?.to_zoned_datetime(zone.clone());
                to_wall(cron.find_previous_occurrence(&from, true).ok()?.timestamp())
            }
            Self::Every(interval) => Some(WallMs(at.0 / interval.0 * interval.0)),
            Self::At(moment) => Some(*moment),
        }
        .filter(|last| *last <= at)
    }
}

/// The parser does not report which field it rejects, so each field is parsed on its own.
fn explain_wrong_field(parser: &CronParser, pattern: &str) -> Option<String> {
    let fields: Vec<&str> = pattern.split(' ').collect();
    let kinds = &FIELDS[usize::from(fields.len() == 5)..];
    fields.iter().zip(kinds).enumerate().find_map(|(at, (field, kind))| {
        let mut alone = vec!["*"; fields.len()];
        alone[at] = field;
        let error = parser.parse(&alone.join(" ")).err()?;
        let why = advise_on_field(field, *kind).unwrap_or_else(|| error.to_string());
        Some(format!("its {} is {field}: {why}", kind.0))
    })
}

impl Timetable {
    /// Builds a job's timetable. The schedules were validated when the job was parsed.
    pub fn of_job(name: &ServiceName, policy: &JobPolicy) -> Self {
        let schedules =
            policy.schedules.iter().filter_map(|text| Schedule::parse(text, &policy.time_zone).ok());
        let delay = xxh3_64(name.as_str().as_bytes()).checked_rem(policy.spread.0).unwrap_or(0);
        Self { schedules: schedules.collect(), delay: Millis(delay) }
    }

    /// The timetable of one schedule that was validated in UTC.
    pub fn of_schedule(text: &str) -> Self {
        Self { schedules: Schedule::parse(text, "UTC").into_iter().collect(), delay: Millis(0) }
    }

    pub fn next_after(&self, at: WallMs) -> Option<WallMs> {
        Some(self.schedules.iter().filter_map(|it| it.next_after(at - self.delay)).min()? + self.delay)
    }

    pub fn times_after(&self, at: WallMs) -> impl Iterator<Item = WallMs> {
        successors(self.next_after(at), |at| self.next_after(*at))
    }

    fn last_until(&self, at: WallMs) -> Option<WallMs> {
        Some(self.schedules.iter().filter_map(|it| it.last_until(at - self.delay)).max()? + self.delay)
    }

    /// The scheduled times after `from`, up to and including `until`. Only the newest `most` are listed individually.
    pub fn times_between(&self, from: WallMs, until: WallMs, most: usize) -> DueTimes {
        let first: Vec<WallMs> =
            self.times_after(from).take_while(|at| *at <= until).take(most + 1).collect();
        if first.len() <= most {
            return DueTimes { newest: first, older: None };
        }
        let mut backwards = successors(self.last_until(until), |at| self.last_until(*at - Millis(1)))
            .take_while(|at| *at > from);
        let mut newest: Vec<WallMs> = backwards.by_ref().take(most).collect();
        newest.reverse();
        DueTimes { newest, older: backwards.next().map(|last| (first[0], last)) }
    }
}
