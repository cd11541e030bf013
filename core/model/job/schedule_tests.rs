//! Tests schedules as people write them, and their behaviour when the clocks change.

use super::{Timetable, check_schedule, format_utc, notes_on_schedule, parse_time_zone};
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
            let table = timetable(schedule, zone);
            let from = midnight(day) - Millis(3 * 86_400_000);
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
        ("0 22-5 * * *", "22-5 as 22-23,0-5"),
        ("0 21-5/2 * * *", "as 21,23,1,3,5"),
        ("0 0 * * friday-mon", "as FRI-SAT,SUN-MON"),
        ("0 0 1 nov-feb *", "as NOV-DEC,JAN-FEB"),
        ("0 8-24 * * *", "write 8-23"),
        ("H 3 * * *", "spread"),
        ("MAILTO=root", "raises an alert"),
        ("PATH=/bin", "spec.environment"),
        ("cron(0 12 * * ? *)", "\"0 0 12 * * ? *\""),
        ("0 12 ? * 2-6 *", "write MON-FRI"),
        ("rate(5 minutes)", "@every 5m"),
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

#[test]
fn a_schedule_of_another_dialect_keeps_its_times_and_has_a_note_whose_remedy_works() {
    for (schedule, kept, remedy, corrected, meant) in [
        ("0 3 */1 * MON", "01T03", "+MON", "0 3 */1 * +MON", "04T03"),
        ("0 3 1-7 * */7", "01T03", "+*/7", "0 3 1-7 * +*/7", "03T03"),
        ("0 0 9 ? * 2-4", "05T09", "write MON-WED", "0 0 9 ? * MON-WED", "04T09"),
        ("0 0 9 ? * 6L", "30T09", "write FRI#L", "0 0 9 ? * FRI#L", "29T09"),
        ("0 0 9 ? * 6#3", "16T09", "write FRI#3", "0 0 9 ? * FRI#3", "15T09"),
        ("*/45 * * * *", "01T00", "@every 45m", "@every 45m", "01T00"),
        ("TZ=Etc/GMT+3 0 9 * * *", "01T12", "UTC-3", "TZ=Europe/Moscow 0 9 * * *", "01T06"),
        (
            "@at 2027-01-09 09:00[Asia/Tokyo]",
            "09T09",
            "CRON_TZ=Asia/Tokyo @at",
            "CRON_TZ=Asia/Tokyo @at 2027-01-09 09:00",
            "09T00",
        ),
    ] {
        let first = |text| format_utc(timetable(text, "UTC").next_after(midnight("2027-01-01")).unwrap());
        assert_eq!([&first(schedule)[8..13], &first(corrected)[8..13]], [kept, meant], "{schedule}");
        assert!(notes_on_schedule(schedule, "UTC").concat().contains(remedy), "{schedule}");
        assert!(notes_on_schedule(corrected, "UTC").is_empty(), "{corrected}");
    }
}
