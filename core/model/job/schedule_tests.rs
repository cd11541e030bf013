//! Schedules as people write them, and around changes of the clock.

use super::{Timetable, check_schedule, format_utc, parse_time_zone};
use crate::spec::JobPolicy;
use crate::units::{Millis, WallMs};

fn timetable(schedules: &str, zone: &str) -> Timetable {
    let policy = JobPolicy {
        schedules: schedules.split(';').map(str::to_owned).collect(),
        time_zone: zone.to_owned(),
        ..JobPolicy::default()
    };
    Timetable::of_job(&"backup".parse().unwrap(), &policy)
}

fn midnight(day: &str) -> WallMs {
    WallMs(format!("{day}T00:00Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64)
}

#[test]
fn a_fixed_time_comes_once_on_the_days_when_clocks_change_and_an_interval_goes_on() {
    for (schedule, day, expected) in [
        ("30 2 * * *", "2027-03-28", "28T01:00 29T00:30 30T00:30"),
        ("30 2 * * *", "2027-10-31", "31T00:30 01T01:30 02T01:30"),
        ("30 2,14 * * *", "2027-10-31", "31T00:30 31T13:30 01T01:30"),
        ("30 2-23/12 * * *", "2027-10-31", "31T00:30 31T13:30 01T01:30"),
        ("30 2/12 * * *", "2027-03-28", "28T01:00 28T12:30 29T00:30"),
        ("30 * * * *", "2027-10-31", "31T00:30 31T01:30 31T02:30"),
        ("30 * * * *", "2027-03-28", "28T00:30 28T01:30 28T02:30"),
        ("CRON_TZ=Asia/Tokyo  0\t12 * * mon-FRI", "2027-01-01", "01T03:00 04T03:00 05T03:00"),
        ("Daily;0 0 * * *;@at 2027-01-02 09:00", "2027-01-01", "01T23:00 02T08:00 02T23:00"),
        ("@every 1h30m", "2027-01-01", "01T01:30 01T03:00 01T04:30"),
        ("0 12 * january Friday", "2027-01-01", "01T11:00 08T11:00 15T11:00"),
        ("0 0 12 L 2 ? 2028", "2027-01-01", "29T11:00"),
    ] {
        let times: Vec<String> = timetable(schedule, "Europe/Berlin")
            .times_after(midnight(day))
            .take(3)
            .map(|at| format_utc(at)[8..16].to_owned())
            .collect();
        assert_eq!(times.join(" "), expected, "{schedule}");
    }
}

#[test]
fn looking_back_finds_the_times_that_looking_ahead_did() {
    let changes = [
        ("Europe/Berlin", "2027-03-26"),
        ("Europe/Berlin", "2027-10-29"),
        ("Australia/Lord_Howe", "2027-10-01"),
        ("America/Santiago", "2027-09-03"),
        ("America/Santiago", "2027-04-02"),
    ];
    for (zone, day) in changes {
        for schedule in ["15 2 * * *", "0 0 * * *", "*/40 * * * *", "30 1-3,23 * * *", "@every 7h;@daily"] {
            let (table, from) = (timetable(schedule, zone), midnight(day) - Millis(3 * 86_400_000));
            let all: Vec<WallMs> = table.times_after(from).take(400).collect();
            for until in (0..200).map(|step| midnight(day) + Millis(step * 1_800_000)) {
                let due = table.times_between(from, until, 2);
                let count = all.partition_point(|at| *at <= until);
                assert_eq!(
                    due.newest,
                    all[count - 2..count],
                    "{schedule} in {zone} until {}",
                    format_utc(until)
                );
                assert_eq!(due.older, Some((all[0], all[count - 3])));
            }
        }
    }
}

#[test]
fn what_is_wrong_or_never_comes_is_refused_with_its_reason() {
    for (schedule, reason) in [
        ("0 0 30 2 *", "never comes"),
        ("0 25 * * *", "its hour is 25"),
        ("*/90 * * * *", "@every 90m"),
        ("TZ=UTC 0-59/90 * * * * *", "@every 90s"),
        ("0 0 */45 * *", "once every month"),
        ("55-5 * * * *", "runs upwards"),
        ("* * * *", "5 fields"),
        ("@every 10ms", "from 1s"),
        ("@at soon", "no time"),
        ("@reboot", "no boot"),
        (" ", "empty"),
        ("TZ=Berlin @daily", "Europe/Berlin"),
    ] {
        let refusal = check_schedule(schedule, "UTC").unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert_eq!(parse_time_zone("america/new york").unwrap(), "America/New_York");
}
