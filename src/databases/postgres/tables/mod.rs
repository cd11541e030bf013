//! Notices damage in the files of tables and indexes, before a member passes it on as the primary.
//!
//! PostgreSQL checks a page only when a query reads it, and accepts a file that is zeroed, shortened or reverted. Its own
//! `pg_checksums` needs a clean shutdown, and accepts those too. So the parent records what the files hold, and compares them
//! with that record while the server starts, and regularly afterwards.

mod commit_log;
mod excuses;
mod pages;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::excuses::{find_database, name_relations, retain_unexplained};
use self::pages::{TableFile, read_pages};
use self::survey::{Occasion, Survey, TableRecord, survey_files};
use super::files::{CHECKING_TABLES, DAMAGED_FILES, Postgres, ServerPhase, TABLE_RECORD, Work};
use super::programs::ControlData;
use crate::interruption::in_progress;
use crate::member::{await_true, log};
use crate::reached::has_rebooted;

/// An election waits for the check at a start, so that one reads no more than this.
const RESTART_BYTES: i64 = 32 << 20;
const REBOOT_BYTES: i64 = 2 << 30;
const ROUTINE_BYTES: i64 = 64 << 20;
const ROUTINE_INTERVAL: Duration = Duration::from_secs(30);
/// With very many tables, the pause is this many times as long as the check.
const REST_FACTOR: u32 = 10;
/// A running server may change a file just before it shows the WAL record of that change.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// For each path, what the file belongs to.
type DamagedFiles = BTreeMap<String, String>;

/// Called before the server starts. The checks go on for as long as the parent runs.
pub fn start_checks(pg: &Postgres) -> anyhow::Result<()> {
    let (mut occasion, mut allowance) = match (pg.member.state.has(TABLE_RECORD), has_rebooted(&pg.member)) {
        (false, _) => (Occasion::Routine, ROUTINE_BYTES),
        (true, false) => (Occasion::Restart, RESTART_BYTES),
        (true, true) => (Occasion::Reboot, REBOOT_BYTES),
    };
    if occasion != Occasion::Routine {
        pg.member.run.write_text(CHECKING_TABLES, "")?;
    }
    let pg = pg.clone();
    std::thread::Builder::new().name("tables".to_owned()).spawn(move || {
        loop {
            let began = Instant::now();
            log_failure(check_files(&pg, occasion, &mut allowance));
            let _ = pg.member.run.remove(CHECKING_TABLES);
            let worked = if occasion == Occasion::Routine { began.elapsed() } else { Duration::ZERO };
            std::thread::sleep((worked * REST_FACTOR).clamp(ROUTINE_INTERVAL, ROUTINE_INTERVAL * 10));
            occasion = Occasion::Routine;
            allowance = allowance.min(0) + ROUTINE_BYTES;
        }
    })?;
    Ok(())
}

/// Ends a hook while the check at the start has no result yet.
pub fn await_start_check(pg: &Postgres, patience: Duration) -> anyhow::Result<()> {
    if await_true(patience, || Ok(!pg.member.run.has(CHECKING_TABLES)))? {
        return Ok(());
    }
    in_progress("is checking its tables")
}

/// Says what is damaged, without the subject.
pub fn describe_damage(pg: &Postgres) -> Option<String> {
    let damaged: DamagedFiles = pg.data.read(DAMAGED_FILES).ok()??;
    let (path, owner) = damaged.first_key_value()?;
    Some(match damaged.len() {
        1 => format!("has damage in {owner} (file {path})"),
        count => format!("has damage in {count} files, among them {owner} (file {path})"),
    })
}

fn await_server(pg: &Postgres) -> anyhow::Result<()> {
    let is_ready = || Ok(pg.read_work()? == Work::Serving && pg.read_server_phase()? == ServerPhase::Ready);
    await_true(Duration::MAX, is_ready).map(drop)
}

/// For a member that an election asks: looks at what has changed since the parent's last check.
pub fn check_recent_changes(pg: &Postgres) {
    let check = || {
        let control = pg.read_control()?;
        let Some(earlier) = read_record(pg, &control)? else { return Ok(()) };
        let mut allowance = RESTART_BYTES;
        let survey = survey_files(&pg.data, &control, &earlier, Occasion::Restart, &mut allowance)?;
        update_mark(pg, confirm_suspects(pg, &survey, earlier.redo, Occasion::Restart)?)
    };
    log_failure(check());
}

/// A check that cannot be made is no reason to keep a database from serving.
fn log_failure(outcome: anyhow::Result<()>) {
    if let Err(error) = outcome {
        log(format_args!("the files of the tables could not be checked: {error:#}"));
    }
}

fn read_record(pg: &Postgres, control: &ControlData) -> anyhow::Result<Option<TableRecord>> {
    anyhow::ensure!(!control.is_untrustworthy(), "global/pg_control is damaged");
    let system = control.number("Database system identifier")?;
    // A record that is itself damaged counts as missing.
    let record = pg.member.state.read::<TableRecord>(TABLE_RECORD).unwrap_or_default();
    Ok(record.filter(|record| record.system == system))
}

/// Finds the small files without which a database admits no session.
fn list_lost_maps(pg: &Postgres) -> anyhow::Result<DamagedFiles> {
    let is_lost = |path: &str| {
        pg.data.read_text(path).is_ok_and(|text| text.unwrap_or_default().bytes().all(|byte| byte == 0))
    };
    let mut lost = DamagedFiles::new();
    for database in pg.data.below("base").list()?.iter().filter_map(|name| name.parse::<u32>().ok()) {
        let paths = ["pg_filenode.map", "PG_VERSION"].map(|name| format!("base/{database}/{name}"));
        let Some(path) = paths.into_iter().find(|path| is_lost(path)) else { continue };
        await_server(pg)?;
        // The database may have been created or dropped meanwhile.
        if let Some((name, _)) = find_database(pg, database)?.filter(|_| is_lost(&path)) {
            lost.insert(path, format!("the database {name}"));
        }
    }
    Ok(lost)
}

fn check_files(pg: &Postgres, occasion: Occasion, allowance: &mut i64) -> anyhow::Result<()> {
    // New or rewound data are not consistent before that.
    if occasion == Occasion::Routine {
        await_server(pg)?;
    }
    let control = pg.read_control()?;
    let earlier = read_record(pg, &control)?;
    let recorded = earlier.as_ref().map(|record| record.redo);
    let mut earlier = earlier.unwrap_or_default();
    let mut survey = survey_files(&pg.data, &control, &earlier, occasion, allowance)?;
    let mut found = confirm_suspects(pg, &survey, recorded.unwrap_or(survey.record.redo), occasion)?;
    if occasion != Occasion::Routine {
        for path in commit_log::list_changed(&pg.data, &earlier.commit_log)? {
            earlier.commit_log.remove(&path);
            found.insert(path, "the commit log".to_owned());
        }
    }
    // The mark comes first, because the new record describes the damaged files as they are now.
    update_mark(pg, found)?;
    pg.member.run.remove(CHECKING_TABLES)?;
    survey.record.commit_log = commit_log::extend_sums(&pg.data, &control, &earlier.commit_log)?;
    pg.member.state.write(TABLE_RECORD, &survey.record)
}

fn confirm_suspects(
    pg: &Postgres,
    survey: &Survey,
    recorded: u64,
    occasion: Occasion,
) -> anyhow::Result<DamagedFiles> {
    if survey.suspects.is_empty() {
        return Ok(DamagedFiles::new());
    }
    await_server(pg)?;
    // The server may have been writing during the first reading.
    let mut suspects = BTreeMap::new();
    for (file, held, limit) in &survey.suspects {
        suspects.insert(*file, read_pages(pg.data.folder(), *file, survey.format, held, *limit)?);
    }
    if occasion == Occasion::Routine {
        std::thread::sleep(SETTLING_TIME);
    }
    let names = name_relations(pg, &Vec::from_iter(suspects.keys().copied()))?;
    suspects.retain(|file, _| names.contains_key(file));
    if !suspects.is_empty() {
        retain_unexplained(pg, &mut suspects, recorded, survey.record.redo)?;
    }
    let confirmed = names.into_iter().filter(|(file, _)| suspects.contains_key(file));
    Ok(confirmed.map(|(file, name)| (file.path(), name)).collect())
}

/// A file stays in the mark until its table or index has been dropped or rebuilt.
fn update_mark(pg: &Postgres, found: DamagedFiles) -> anyhow::Result<()> {
    let mut damaged: DamagedFiles = pg.data.read(DAMAGED_FILES).ok().flatten().unwrap_or_default();
    let files = Vec::from_iter(damaged.keys().filter_map(|path| TableFile::parse(path)));
    if let Ok(used) = name_relations(pg, &files) {
        damaged.retain(|path, _| TableFile::parse(path).is_none_or(|file| used.contains_key(&file)));
    }
    for (path, owner) in &found {
        log(format_args!("found damage in {owner} (file {path})"));
    }
    damaged.extend(found);
    if let Ok(maps) = list_lost_maps(pg) {
        damaged.retain(|path, _| !path.starts_with("base/") || TableFile::parse(path).is_some());
        damaged.extend(maps);
    }
    if damaged.is_empty() { pg.data.remove(DAMAGED_FILES) } else { pg.data.write(DAMAGED_FILES, &damaged) }
}
