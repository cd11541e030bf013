//! Prunes after each backup, as a node does, and looks at what is left.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// 1 January 2027.
const START: u64 = 20_819 * DAY.0;
const ONLY_NEWEST: Retention = Retention::ByKeys { newest: 1, calendar: NO_CALENDAR };
const NO_CALENDAR: BackupCalendar = BackupCalendar { daily: 0, weekly: 0, monthly: 0 };

/// The backups that are left, newest first, each with the true time at which it was made.
struct Repository {
    retention: Retention,
    backups: Vec<(u64, GoodBackup)>,
}

impl Repository {
    fn new(retention: Retention) -> Self {
        Self { retention, backups: Vec::new() }
    }

    fn add(&mut self, made_at: u64, date: u64, bytes: u64) {
        self.backups.insert(0, (made_at, GoodBackup { at: WallMs(date), bytes }));
        self.prune();
    }

    fn prune(&mut self) {
        let kept = self.retention.select(&Vec::from_iter(self.backups.iter().map(|(_, backup)| *backup)));
        self.backups = kept.into_iter().map(|index| self.backups[index]).collect();
    }

    fn list_times(&self) -> Vec<u64> {
        self.backups.iter().map(|(made_at, _)| *made_at).collect()
    }
}

struct Draws {
    seed: u64,
    count: u64,
}

impl Draws {
    fn below(&mut self, limit: u64) -> u64 {
        self.count += 1;
        xxh3_64_with_seed(&self.count.to_le_bytes(), self.seed) % limit
    }
}

/// Two years of backups, each with its true time and its date. Nights are missed, backups fail for months, operators make
/// bursts, and now and then one backup is dated years ahead or back.
fn draw_history(seed: u64) -> Vec<(u64, u64)> {
    let mut draws = Draws { seed, count: 0 };
    let every_hours = [24, 24, 6, 1][seed as usize % 4];
    let mut times = Vec::new();
    let mut day = 0;
    while day < 730 {
        let midnight = START + day * DAY.0;
        if draws.below(10) > 0 {
            times.extend((0..24).step_by(every_hours).map(|hour| midnight + hour * HOUR + 30 * MINUTE));
        }
        if draws.below(30) == 0 {
            let start = midnight + draws.below(20) * HOUR + 31 * MINUTE;
            times.extend((0..15 + draws.below(60)).map(|number| start + number * 20_000));
        }
        day += if draws.below(200) == 0 { 20 + draws.below(100) } else { 1 };
    }
    times.sort_unstable();
    let mut next_wrong = 5 + draws.below(100) as usize;
    let date = |(number, time): (usize, u64)| {
        if number != next_wrong {
            return (time, time);
        }
        next_wrong += 20 + draws.below(2_400 / every_hours as u64) as usize;
        let error = (3 + draws.below(40)) * 365 * DAY.0;
        (time, if draws.below(2) == 0 { time + error } else { time - error })
    };
    times.into_iter().enumerate().map(date).collect()
}

#[test]
fn two_years_of_gaps_bursts_and_wrong_clocks_always_leave_a_night_a_week_and_months() {
    // A wrong date may cost one period of each length.
    let promises = [(Period::Hour, 23), (Period::Day, 13), (Period::Week, 7), (Period::Month, 5)];
    for seed in 0..7 {
        let mut repository = Repository::new(Retention::ByTime);
        let mut firsts: [Vec<u64>; 4] = Default::default();
        let mut made = Vec::new();
        for (time, date) in draw_history(seed) {
            repository.add(time, date, 1 << 20);
            made.push(time);
            let left = repository.list_times();
            assert!(left.len() <= 14 + 24 + 14 + 8 + 6, "seed {seed}: {} backups are left", left.len());
            assert!(left.iter().take(14).eq(made.iter().rev().take(14)), "seed {seed}");
            for ((period, count), firsts) in promises.iter().zip(&mut firsts) {
                let identify = |time: u64| period.identify(WallMs(time));
                if date == time && firsts.last().is_none_or(|first| identify(*first) != identify(time)) {
                    firsts.push(time);
                }
                for first in firsts.iter().rev().take(*count) {
                    let is_promised = !matches!(period, Period::Hour) || time - first < DAY.0;
                    assert!(!is_promised || left.contains(first), "seed {seed}: {first} is gone at {time}");
                }
            }
            let mut older = repository.backups.iter().skip(14);
            assert!(
                older.all(|(made_at, backup)| backup.at.0 == *made_at),
                "seed {seed}: a wrong date stays"
            );
            let oldest_month = firsts[3].iter().rev().nth(5).copied().unwrap_or(0);
            assert!(left.iter().all(|time| *time >= oldest_month), "seed {seed}: nothing expires at {time}");
        }
        // This is all that happens while backups fail.
        let left = repository.list_times();
        repository.prune();
        assert_eq!(repository.list_times(), left, "seed {seed}");
    }
}

#[test]
fn keep_alone_leaves_exactly_the_newest_backups_whatever_their_dates() {
    for seed in 0..2 {
        let mut repository = Repository::new(Retention::ByKeys { newest: 14, calendar: NO_CALENDAR });
        let history = draw_history(seed);
        for (time, date) in &history {
            repository.add(*time, *date, 1 << 20);
        }
        assert!(repository.list_times().iter().eq(history.iter().rev().take(14).map(|(time, _)| time)));
    }
}

#[test]
fn a_clock_that_is_wrong_for_days_leaves_the_months_before_and_its_backups_expire() {
    for wrong_start in [DAY.0, 2 * START] {
        let mut repository = Repository::new(Retention::ByTime);
        for day in 0..500 {
            let start = if (200..205).contains(&day) { wrong_start } else { START };
            repository.add(day, start + day * DAY.0, 1);
            assert!(day < 100 || repository.list_times().iter().any(|left| day - left >= 90), "{day}");
        }
        assert!(repository.list_times().iter().all(|day| *day > 300));
    }
}

#[test]
fn the_keys_keep_the_last_backup_of_each_day_week_and_month() {
    // Two backups a day, from Wednesday, 4 February 1970 backwards.
    let times = Vec::from_iter((0..70).rev().map(|half| WallMs(half * DAY.0 / 2)));
    let calendar = BackupCalendar { daily: 2, weekly: 3, monthly: 5 };
    let kept = Retention::ByKeys { newest: 1, calendar }.select_by_dates(&times);
    assert_eq!(Vec::from_iter(kept), [0, 2, 6, 8, 20]);
}

/// Makes a backup a day with these sizes in MiB, and keeps only the newest. Returns the days that are left.
fn prune_daily(sizes: &[u64], date: impl Fn(u64) -> u64) -> Vec<u64> {
    let mut repository = Repository::new(ONLY_NEWEST);
    for (day, size) in (1_u64..).zip(sizes) {
        repository.add(day, date(day) * DAY.0, size << 20);
    }
    repository.list_times().into_iter().rev().collect()
}

#[test]
fn the_backup_before_a_sharp_fall_stays_for_thirty_days_although_the_folder_grows_again() {
    assert_eq!(prune_daily(&[100, 100, 91, 91], |day| day), [4]);
    let mut sizes = vec![100, 100, 90];
    sizes.extend([120; 30]);
    assert_eq!(prune_daily(&sizes, |day| day), [2, 3, 33]);
    sizes.push(120);
    assert_eq!(prune_daily(&sizes, |day| day), [34]);
}

#[test]
fn smaller_falls_neither_pile_up_nor_push_out_the_backup_before_a_sharp_fall() {
    let sizes = [vec![500, 40], [60, 40].repeat(9)].concat();
    assert_eq!(prune_daily(&sizes, |day| day), [1, 2, 17, 18, 19, 20]);
}

#[test]
fn one_wrong_date_does_not_end_the_protection_of_a_fall() {
    for wrong_day in 2..=5 {
        for wrong_date in [1, 9_000] {
            let date = |day| if day == wrong_day { wrong_date } else { 1_000 + day };
            let left = prune_daily(&[100, 100, 50, 50, 50, 50, 50], date);
            assert!(left.starts_with(&[2, 3]), "day {wrong_day} is dated {wrong_date}: {left:?}");
        }
    }
}
