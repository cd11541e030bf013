//! The keys that turn a service file into a job: when the job runs, and what happens if a run is late, fails or
//! overlaps another.

use serde::{Deserialize, Serialize};

use super::ProcessWorkload;
use super::field_values::{find_entry, parse_duration_range};
use crate::document::{
    Field, Fields, KeyDoc, MAX_DOCUMENT_BYTES, YamlMapBuilder, key, yaml_map, yaml_text, yaml_text_list,
    yaml_unquoted,
};
use crate::ids::ServiceName;
use crate::job::{CrontabLine, MAX_WAITING_RUNS, check_schedule, parse_time_zone};
use crate::units::{DAY, Millis};

const MAX_SCHEDULES: usize = 16;
/// Long enough for a line of a crontab with its command.
const MAX_SCHEDULE_BYTES: usize = 1_024;
const MAX_SHARDS: u32 = 256;
const MAX_OVERLAP: u32 = 32;
const MAX_RETRIES: u32 = 20;
const MAX_HISTORY: u32 = 1_000;
const YEAR: Millis = Millis(366 * DAY.0);
/// The keys that only a service has, each with the alternative for a job.
pub(super) const SERVICE_ONLY_KEYS: [(&str, &str); 9] = [
    ("name", "job: is its name"),
    ("replicas", "write shards: for a run in parts"),
    ("exclusive", "overlap: says how many runs there may be at once"),
    ("needs", "placement.with runs a job only where a service runs"),
    ("restart", "write retries: 2"),
    ("role", "job: makes it a job"),
    ("health", "write timeout: for a run that hangs"),
    ("update", "the next attempt takes the new version"),
    ("on_isolation", "priority: critical keeps a run going on a node that is cut off"),
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPolicy {
    /// The schedules, as written.
    pub schedules: Vec<String>,
    pub time_zone: String,
    /// Every scheduled time is delayed by a fixed, per-job fraction of this.
    pub spread: Millis,
    /// The job also runs whenever this other job succeeds.
    pub after: Option<ServiceName>,
    /// How many runs may be in progress at once.
    pub max_running: u32,
    /// True if a new run stops the previous one.
    pub replaces: bool,
    /// How many missed times are caught up; the most recent ones are chosen.
    pub catch_up: u32,
    /// A run that has not started this long after its scheduled time is missed.
    pub start_within: Option<Millis>,
    /// The timeout of each attempt.
    pub timeout: Option<Millis>,
    /// Further attempts after a failure.
    pub retries: u32,
    /// The shortest and the longest delay before a retry.
    pub backoff: (Millis, Millis),
    /// True to retry an attempt whose node or worker was lost.
    pub retries_lost: bool,
    pub shards: u32,
    /// The group of worker programs that execute the runs instead of nodes.
    pub workers: Option<ServiceName>,
    /// How many successful runs are retained.
    pub good_history: u32,
    /// How many unsuccessful runs are retained.
    pub bad_history: u32,
}

impl Default for JobPolicy {
    fn default() -> Self {
        Self {
            schedules: Vec::new(),
            time_zone: "UTC".to_owned(),
            spread: Millis(0),
            after: None,
            max_running: 1,
            replaces: false,
            catch_up: 1,
            start_within: None,
            timeout: None,
            retries: 0,
            backoff: (Millis(10_000), Millis(300_000)),
            retries_lost: true,
            shards: 1,
            workers: None,
            good_history: 10,
            bad_history: 10,
        }
    }
}

impl JobPolicy {
    /// True if both policies yield the same scheduled times.
    pub fn has_same_times(&self, other: &Self) -> bool {
        (&self.schedules, &self.time_zone, self.spread) == (&other.schedules, &other.time_zone, other.spread)
    }

    /// Describes the job's triggers in a few words.
    pub fn describe_triggers(&self) -> String {
        let zone = if self.time_zone == "UTC" { String::new() } else { format!(" {}", self.time_zone) };
        let times = (!self.schedules.is_empty()).then(|| self.schedules.join("; ") + &zone);
        let triggers: Vec<String> =
            times.into_iter().chain(self.after.iter().map(|job| format!("after {job}"))).collect();
        if triggers.is_empty() { "by hand".to_owned() } else { triggers.join("; ") }
    }
}

/// The keys that only a job has.
#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("job", "name", "none", "job: backup", "To define a job, write job: NAME instead of name: NAME. A job runs to completion, usually on a schedule"),
    key("schedule", "schedule or list", "none", "schedule: \"30 2 * * *\"", "When the job runs: a cron pattern of 5 to 7 fields, a shortcut such as @daily, @every 5m, or @at TIME"),
    key("time_zone", "name", "`UTC`", "time_zone: Europe/Berlin", "Time zone of the job's schedules"),
    key("spread", "time", "`0s`", "spread: 10m", "Maximum delay added to the job's scheduled times, so that jobs do not all start at once. A given job always gets the same delay"),
    key("overlap", "forbid, replace or {allow: N}", "`forbid`", "overlap: forbid", "Action when a run is due while the previous run is still active: wait (forbid), stop the previous run (replace), or allow N runs at once"),
    key("missed", "last, skip or {all: N}", "`last`", "missed: last", "Which missed runs to catch up on: last (the most recent), skip (none) or {all: N} (up to N runs)"),
    key("start_within", "time", "none", "start_within: 10m", "How late a scheduled run may start. After this time it counts as missed"),
    key("timeout", "time", "none", "timeout: 1h", "Time after which an attempt of the job is stopped"),
    key("retries", "number or {max, backoff}", "`0`", "retries: {max: 2, backoff: 10s..5m}", "Number of times to retry a run that fails or times out"),
    key("on_lost", "retry or fail", "`retry`", "on_lost: fail", "Whether a run is retried or fails when its node or worker is lost"),
    key("shards", "number", "`1`", "shards: 4", "Number of parallel parts in each run. Each part receives its number in QUORATE_SHARD"),
    key("workers", "name", "none", "workers: mail", "Sends the job's runs to this pool of external workers instead of to cluster nodes"),
    key("history", "number or {good, bad}", "`10`", "history: {good: 3, bad: 20}", "Number of finished runs to keep in the job's history"),
];

pub(super) fn is_job_key(key: &str) -> bool {
    KEYS.iter().any(|row| row.path == key)
}

/// A job in a stack has `needs`, which stops its runs before the data move.
fn list_refused_keys(is_in_stack: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    SERVICE_ONLY_KEYS.into_iter().filter(move |(key, _)| !is_in_stack || *key != "needs")
}

/// Parses the job keys and rejects service-only keys. Returns `None` if the file does not describe a job.
pub(super) fn parse_job(map: &Fields<'_>) -> Option<JobPolicy> {
    map.get_or_null("job")?;
    let is_in_stack =
        map.get("spec").and_then(|spec| find_entry(&spec, "volumes_in")).is_some_and(|it| !it.is_null());
    for (key, remedy) in list_refused_keys(is_in_stack) {
        if let Some(field) = map.get(key) {
            field.report_error::<()>(format!("a job has no {key}"), format!("remove it: {remedy}"));
        }
    }
    let defaults = JobPolicy::default();
    let time = |key, min_ms| map.get(key)?.parse_duration(Millis(min_ms)..=YEAR);
    let name = |key| map.get(key)?.parse_with(256, "write one name", str::parse);
    let zone = map
        .get("time_zone")
        .and_then(|it| it.parse_with(64, "write a name such as Europe/Berlin", parse_time_zone));
    let time_zone = zone.unwrap_or(defaults.time_zone);
    let overlap = map
        .get("overlap")
        .and_then(|it| parse_counted(&it, &[("forbid", 1), ("replace", 0)], ("allow", MAX_OVERLAP)));
    let missed = map
        .get("missed")
        .and_then(|it| parse_counted(&it, &[("last", 1), ("skip", 0)], ("all", MAX_WAITING_RUNS)));
    let [retries, backoff] = split_short_form(map.get("retries"), ["max", "backoff"]);
    let [good, bad] = split_short_form(map.get("history"), ["good", "bad"]);
    let bad = bad.or(map.get("history").filter(Field::is_scalar));
    let parse_backoff = |it: Field<'_>| {
        it.parse_with(64, "write the shortest and the longest wait, such as 10s..5m", |text| {
            parse_duration_range(text, Millis(10)..=DAY)
        })
    };
    Some(JobPolicy {
        schedules: map
            .get("schedule")
            .and_then(|it| parse_schedules(&it, &time_zone, find_pasted_line(map).is_some()))
            .unwrap_or_default(),
        time_zone,
        spread: time("spread", 0).unwrap_or(defaults.spread),
        after: name("after"),
        max_running: overlap.unwrap_or(1).max(1),
        replaces: overlap == Some(0),
        catch_up: missed.unwrap_or(defaults.catch_up),
        start_within: time("start_within", 1_000),
        timeout: time("timeout", 100),
        retries: retries.and_then(|it| it.parse_whole(0..=MAX_RETRIES)).unwrap_or(defaults.retries),
        backoff: backoff.and_then(parse_backoff).unwrap_or(defaults.backoff),
        retries_lost: map
            .get("on_lost")
            .and_then(|it| it.parse_choice(&[("retry", true), ("fail", false)]))
            .unwrap_or(defaults.retries_lost),
        shards: map.get("shards").and_then(|it| it.parse_whole(1..=MAX_SHARDS)).unwrap_or(defaults.shards),
        workers: name("workers"),
        good_history: good.and_then(|it| it.parse_whole(1..=MAX_HISTORY)).unwrap_or(defaults.good_history),
        bad_history: bad.and_then(|it| it.parse_whole(1..=MAX_HISTORY)).unwrap_or(defaults.bad_history),
    })
}

/// Returns the schedule's text if it is a whole line of a crontab, and nothing else in the file says what to run.
fn find_pasted_line(map: &Fields<'_>) -> Option<String> {
    let names_program = |key: &str| ["command", "runtime", "image", "unit", "vm_image"].contains(&key);
    if map.get("spec").is_some_and(|spec| spec.entries().iter().any(|(key, _)| names_program(key))) {
        return None;
    }
    let text = map.get("schedule").filter(Field::is_scalar)?.parse_text(MAX_DOCUMENT_BYTES)?;
    CrontabLine::parse(&text).is_some().then_some(text)
}

/// The process that a pasted line of a crontab runs. `parse_job` reports the mistakes in the line.
pub(super) fn find_pasted_process(map: &Fields<'_>) -> Option<ProcessWorkload> {
    let text = find_pasted_line(map)?;
    let line = CrontabLine::parse(&text)?;
    Some(ProcessWorkload {
        command: line.to_command().unwrap_or_default(),
        user: line.user.map(str::to_owned),
        environment: Default::default(),
        working_dir: None,
        port: None,
        limits: Default::default(),
    })
}

fn parse_schedules(field: &Field<'_>, zone: &str, takes_command: bool) -> Option<Vec<String>> {
    let remedy = "write \"30 2 * * *\" (minute hour day month weekday), \"@daily\", \"@every 5m\" or \"@at 2027-01-31 09:00\"";
    let parse = |text: &str| {
        let text = match CrontabLine::parse(text).filter(|_| takes_command) {
            Some(line) => line.to_command().map(|_| line.schedule)?,
            None => text,
        };
        check_schedule(text, zone).map(|()| text.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    field
        .parse_list(MAX_SCHEDULES)?
        .iter()
        .map(|item| item.parse_with(MAX_SCHEDULE_BYTES, remedy, parse))
        .collect()
}

/// Parses a mapping with two keys, or a scalar as shorthand for the first key.
fn split_short_form<'a>(field: Option<Field<'a>>, keys: [&str; 2]) -> [Option<Field<'a>>; 2] {
    if field.as_ref().is_some_and(Field::is_scalar) {
        return [field, None];
    }
    let map = field.and_then(|field| field.parse_fields(&keys));
    keys.map(|key| map.as_ref()?.get(key))
}

/// Parses either a keyword that stands for a number, or the `counted` keyword with a number: `{allow: 3}`, `allow 3`,
/// or just `allow` for the maximum.
fn parse_counted(field: &Field<'_>, words: &[(&str, u32)], (counted, most): (&str, u32)) -> Option<u32> {
    if !field.is_scalar() {
        return field
            .parse_fields(&[counted])?
            .get(counted)
            .map_or(Some(most), |it| it.parse_whole(1..=most));
    }
    let text = field.parse_text(64)?.to_lowercase();
    match text.strip_prefix(counted).and_then(|rest| rest.trim_matches([' ', ':']).parse().ok()) {
        Some(count) if (1..=most).contains(&count) => Some(count),
        Some(_) => {
            field.report_error(format!("{counted} takes from 1 to {most}"), format!("write {{{counted}: 3}}"))
        }
        None => field.parse_choice(&[words, &[(counted, most)]].concat()),
    }
}

/// Builds a job's YAML from the service's, replacing the keys that only a service has.
pub(super) fn job_yaml(
    name: &ServiceName,
    policy: &JobPolicy,
    is_in_stack: bool,
    service: YamlMapBuilder,
) -> YamlMapBuilder {
    let overlap = match policy.max_running {
        1 => yaml_text(if policy.replaces { "replace" } else { "forbid" }),
        count => yaml_map([("allow", yaml_unquoted(count))]),
    };
    let missed = match policy.catch_up {
        0 => yaml_text("skip"),
        1 => yaml_text("last"),
        count => yaml_map([("all", yaml_unquoted(count))]),
    };
    let backoff = yaml_unquoted(format!("{}..{}", policy.backoff.0, policy.backoff.1));
    let mut out = YamlMapBuilder::default();
    out.insert("job", yaml_text(name));
    out.insert("schedule", yaml_text_list(&policy.schedules));
    out.insert("time_zone", yaml_text(&policy.time_zone));
    out.insert("spread", yaml_unquoted(policy.spread));
    out.insert_if_some("after", policy.after.as_ref().map(yaml_text));
    out.insert("overlap", overlap);
    out.insert("missed", missed);
    out.insert_if_some("start_within", policy.start_within.map(yaml_unquoted));
    out.insert_if_some("timeout", policy.timeout.map(yaml_unquoted));
    out.insert("retries", yaml_map([("max", yaml_unquoted(policy.retries)), ("backoff", backoff)]));
    out.insert("on_lost", yaml_text(if policy.retries_lost { "retry" } else { "fail" }));
    out.insert("shards", yaml_unquoted(policy.shards));
    out.insert_if_some("workers", policy.workers.as_ref().map(yaml_text));
    out.insert(
        "history",
        yaml_map([("good", yaml_unquoted(policy.good_history)), ("bad", yaml_unquoted(policy.bad_history))]),
    );
    out.0.extend(
        service
            .0
            .into_iter()
            .filter(|(key, _)| list_refused_keys(is_in_stack).all(|(other, _)| other != key.as_str())),
    );
    out
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::super::{SpecDefaults, parse_service};

    #[test]
    fn a_job_reads_back_from_its_text_and_from_its_stored_form() {
        let keys = Vec::from_iter(super::KEYS.iter().map(|row| row.example)).join("\n");
        for keys in [
            keys.as_str(),
            "job: a\noverlap: Replace\nmissed: skip",
            "job: a\nmissed: all 7\nretries: 2\nhistory: 5",
        ] {
            let job = one(&format!("{keys}\nspec: {{command: [run]}}"));
            assert_eq!(one(&job.to_yaml()), job);
        }
    }

    #[test]
    fn a_pasted_line_of_a_crontab_gives_the_schedule_and_the_command() {
        for (line, schedule, spec) in [
            (r"30 2 * * * date +\%F >> log", "30 2 * * *", "command: [/bin/sh, -c, 'date +%F >> log']"),
            ("'@daily root cd / && x'", "@daily", "user: root, command: [/bin/sh, -c, 'cd / && x']"),
            (
                "0 3 * * MON backup\nspec: {user: me}",
                "0 3 * * MON",
                "user: me, command: [/bin/sh, -c, backup]",
            ),
        ] {
            let written_out = one(&format!("job: a\nschedule: '{schedule}'\nspec: {{{spec}}}"));
            assert_eq!(one(&format!("job: a\nschedule: {line}")), written_out);
        }
        for (line, reason) in [("0 3 * * * date +%F", "percent sign"), ("0 0 3 * * MOM", "its weekday")] {
            let errors = parse_service(&format!("job: a\nschedule: {line}"), &SpecDefaults::default());
            assert!(errors.unwrap_err().to_string().contains(reason), "{line}");
        }
    }

    #[test]
    fn mistakes_of_those_who_know_other_tools_name_the_way() {
        for (keys, way) in [
            ("name: a\nschedule: daily", "job: in place of name:"),
            ("job: a\nreplicas: 2", "shards"),
            ("job: a\nconcurrencyPolicy: Forbid", "overlap"),
            ("job: a\nschedule: */5 * * * *", "put it in quotes"),
            (
                "job: a\nschedule: 0 3 * * * /bin/backup",
                r#"write schedule: "0 3 * * *" and spec: {command: [/bin/sh"#,
            ),
            ("job: a\nschedule: @daily", "put it in quotes"),
        ] {
            let errors =
                parse_service(&format!("{keys}\nspec: {{command: [run]}}"), &SpecDefaults::default())
                    .unwrap_err();
            assert!(errors.to_string().contains(way), "{errors}");
        }
    }
}
