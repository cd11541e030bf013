//! All hosts lose power, the files of one member are damaged, and the hosts return in any order. No confirmed write may be
//! lost, and the damaged member must become a replica again by itself. QUORATE_FAULTS sets the number of cases, and
//! QUORATE_SEED draws them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_rig::wait::{SOON, await_some, await_within};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::archive::{Archive, ArchiveHealth};
use super::connection::{Dbms, PASSWORD};
use super::old_data::{OldDamage, OldData};
use super::replica_set::{ReplicaSet, describe_postgres, prepare_hosts};
use crate::partition::rig::setting;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    ZeroedLog,
    ShortenedLog,
    RevertedLog,
    MissingLog,
    /// The control file of PostgreSQL, or the manifest of Redis.
    ZeroedIndex,
    MissingIndex,
    /// No check of the member's own can notice this.
    RevertedFolder,
    EmptyFolder,
    Old(OldDamage),
}

const DAMAGES: [Damage; 16] = [
    Damage::ZeroedLog,
    Damage::ZeroedLog,
    Damage::ShortenedLog,
    Damage::ShortenedLog,
    Damage::RevertedLog,
    Damage::MissingLog,
    Damage::ZeroedIndex,
    Damage::MissingIndex,
    Damage::RevertedFolder,
    Damage::EmptyFolder,
    Damage::Old(OldDamage::ZeroedBytes),
    Damage::Old(OldDamage::ZeroedPage),
    Damage::Old(OldDamage::Shortened),
    Damage::Old(OldDamage::Missing),
    Damage::Old(OldDamage::Reverted),
    Damage::Old(OldDamage::ZeroedCommitLog),
];

/// Members are counted from the primary, which is 0. Member 2 may lag, so that only the other two have the newest writes.
#[derive(Debug)]
struct DamageCase {
    damage: Damage,
    damaged: usize,
    /// How far before the end of the log the damage begins.
    depth: u64,
    has_lag: bool,
    order: [usize; 3],
    /// How long the last host stays away once the others have a quorum.
    delay: Duration,
}

impl DamageCase {
    /// The only intact copy of the newest writes returns last.
    fn worst(damage: Damage) -> Self {
        Self {
            damage,
            damaged: 0,
            depth: 600,
            has_lag: true,
            order: [0, 2, 1],
            delay: Duration::from_secs(4),
        }
    }

    fn draw(random: &mut SmallRng) -> Self {
        let mut order = [0, 1, 2];
        order.shuffle(random);
        let longest_delay_ms = if random.random_bool(0.05) { 55_000 } else { 5_000 };
        let deepest = 1_u64 << random.random_range(6..17_u32);
        Self {
            damage: DAMAGES[random.random_range(0..DAMAGES.len())],
            damaged: [0, 0, 0, 1, 1, 2][random.random_range(0..6_usize)],
            depth: random.random_range(1..deepest),
            has_lag: random.random_bool(0.7),
            order,
            delay: Duration::from_millis(random.random_range(0..longest_delay_ms)),
        }
    }
}

/// The folder of the log and the index file, within the state folder.
fn name_files(dbms: Dbms) -> (&'static str, &'static str) {
    match dbms {
        Dbms::Postgres => ("pg/pg_wal", "pg/global/pg_control"),
        Dbms::Redis => ("appendonlydir", "appendonlydir/appendonly.aof.manifest"),
    }
}

/// The file of the log that was written last, and its length without the zeros at its end.
fn find_log_end(folder: &Path) -> (PathBuf, u64) {
    let is_log = |name: &str| name.ends_with(".incr.aof") || name.chars().all(|c| c.is_ascii_hexdigit());
    let files = fs::read_dir(folder).unwrap().flatten();
    let mut logs = Vec::from_iter(files.filter(|file| is_log(&file.file_name().to_string_lossy())));
    logs.sort_by_key(|file| file.metadata().unwrap().modified().unwrap());
    let measure = |path: PathBuf| {
        let last = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0)?;
        Some((path, last as u64 + 1))
    };
    logs.iter().rev().find_map(|file| measure(file.path())).unwrap()
}

fn damage_files(dbms: Dbms, old: &OldData, case: &DamageCase, state: &Path, earlier: &Path) {
    let (logs, index) = name_files(dbms);
    let (log, end) = find_log_end(&state.join(logs));
    let at = end.saturating_sub(case.depth);
    let open = |path: &Path| File::options().write(true).open(path).unwrap();
    match case.damage {
        Damage::Old(damage) => old.damage(damage, state, case.depth),
        Damage::ZeroedLog => open(&log).write_all_at(&vec![0; (end - at).min(4_096) as usize], at).unwrap(),
        Damage::ShortenedLog => open(&log).set_len(at).unwrap(),
        Damage::MissingLog => fs::remove_file(log).unwrap(),
        Damage::ZeroedIndex => open(&state.join(index)).write_all_at(&[0; 64], 16).unwrap(),
        Damage::MissingIndex => fs::remove_file(state.join(index)).unwrap(),
        Damage::RevertedLog | Damage::RevertedFolder => {
            let part = if case.damage == Damage::RevertedLog { logs } else { "" };
            fs::remove_dir_all(state.join(part)).unwrap();
            fs::rename(earlier.join(part), state.join(part)).unwrap();
        }
        Damage::EmptyFolder => {
            for entry in fs::read_dir(state).unwrap().flatten() {
                fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path())).unwrap();
            }
        }
    }
}

/// Leaves all hosts off, and one member damaged.
fn lose_power(set: &ReplicaSet, old: &OldData, primary: usize, case: &DamageCase) {
    let states = [0, 1, 2].map(|member| set.find_folder((primary + member) % 3).join("data"));
    let read = |state: &PathBuf| fs::read(state.join("reached")).ok();
    let records = states.each_ref().map(read);
    old.prepare(set, primary, &states[case.damaged]);
    for (state, before) in states.iter().zip(records) {
        await_some("the member has recorded its position", || {
            (read(state) != before).then_some(()).ok_or_else(String::new)
        });
    }
    let earlier = set.site.0.dir.path().join("earlier");
    if matches!(case.damage, Damage::RevertedLog | Damage::RevertedFolder) {
        // In a snapshot, this record is never ahead of the log.
        let reached = fs::read(states[case.damaged].join("reached")).unwrap();
        await_some("no file vanishes during a copy", || {
            let _ = fs::remove_dir_all(&earlier);
            let output =
                Command::new("cp").arg("-a").arg(&states[case.damaged]).arg(&earlier).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
        fs::write(earlier.join("reached"), reached).unwrap();
    }
    let lagging = (primary + 2) % 3;
    if case.has_lag {
        set.drop_packets(lagging, &format!("tcp sport {}", set.dbms.port()));
    }
    for _ in 0..10 {
        set.clients.await_write();
    }
    (0..3).for_each(|host| set.site.plug(host, false));
    (0..3).for_each(|host| set.site.kill_host(host));
    if case.has_lag {
        set.pass_packets(lagging);
    }
    damage_files(set.dbms, old, case, &states[case.damaged], &earlier);
}

/// How often the member on a host has found damage that its position does not show.
fn count_findings(set: &ReplicaSet, host: usize) -> usize {
    let member = set.find_member(host);
    let log = await_some("the member's log can be read", || {
        let output = set.site.0.run(host, &["logs", member["slot"].as_str().unwrap(), "--tail", "5000"]);
        if output.status.success() { Ok(output.stdout) } else { Err(format!("{output:?}")) }
    });
    String::from_utf8_lossy(&log).matches("found damage in").count()
}

fn survive(set: &mut ReplicaSet, old: &OldData, case: &DamageCase) {
    let primary = set.await_whole();
    let intact = [1, 2].map(|step| (primary + case.damaged + step) % 3);
    let findings = intact.map(|host| count_findings(set, host));
    lose_power(set, old, primary, case);
    let [first, second, last] = case.order.map(|member| (primary + member) % 3);
    set.site.boot_host(first);
    set.site.boot_host(second);
    await_some("two hosts have a leader", || set.site.0.leader(first));
    sleep(case.delay);
    set.site.boot_host(last);
    set.clients.await_write();
    let primary = set.clients.await_primary(|_| true);
    old.assert_intact(set, primary);
    if set.dbms == Dbms::Postgres {
        set.await_archived(primary);
        if set.find_folder(primary).join("data/pg/archive-gap").exists() {
            println!("  an alert asks for a new backup");
            set.await_problem("archive");
            set.exec("db", &["pgbackrest", "--stanza=db", "--type=full", "backup"]);
        }
    }
    set.await_whole();
    old.await_intact(set);
    for (host, before) in intact.into_iter().zip(findings) {
        assert!(count_findings(set, host) <= before, "the intact member on host {host} was called damaged");
    }
    assert_eq!(set.clients.find_two_primaries(), None);
}

fn survive_cases(set: &mut ReplicaSet) -> OldData {
    let old = OldData::write(set, set.await_whole());
    survive(set, &old, &DamageCase::worst(Damage::ShortenedLog));
    let mut random = SmallRng::seed_from_u64(setting("QUORATE_SEED").unwrap_or(1));
    let cases: Vec<DamageCase> = match setting("QUORATE_FAULTS") {
        Some(count) => (0..count).map(|_| DamageCase::draw(&mut random)).collect(),
        None => vec![DamageCase::worst(Damage::Old(OldDamage::ZeroedBytes))],
    };
    for (number, case) in cases.iter().enumerate() {
        println!("case {number}: {case:?}");
        let began = Instant::now();
        survive(set, &old, case);
        println!("  whole after {:.1?}", began.elapsed());
    }
    println!(
        "{} cases, none of {} confirmed writes lost",
        cases.len(),
        set.clients.confirmed_numbers().len()
    );
    old
}

/// An operator does not wait for the only member that has the newest writes. Returns the folder in which that one keeps them.
fn lose_writes(set: &mut ReplicaSet, old: &OldData) -> PathBuf {
    let primary = set.await_whole();
    let [intact, lagging] = [1, 2].map(|member| (primary + member) % 3);
    lose_power(set, old, primary, &DamageCase::worst(Damage::RevertedFolder));
    set.site.boot_host(primary);
    set.site.boot_host(lagging);
    await_some("the election waits for the third host", || {
        let services = set.site.0.list(lagging, "services")?.to_string();
        if services.contains("has lost writes") { Ok(()) } else { Err(services) }
    });
    set.site.0.done(lagging, &["switchover", "db", "--accept-loss", "--yes"]);
    set.clients.await_write();
    set.site.boot_host(intact);
    // The alert alone proves nothing about this member: the lagging one raises it too if it was still starting at the choice.
    let kept = set.find_folder(intact).join("data/lost-writes");
    await_some("the member has put its data aside", || kept.exists().then_some(()).ok_or_else(String::new));
    set.site.await_words(&["alerts"], "had confirmed writes that the primary lacks");
    kept
}

/// A member is promoted and dies before a replica has followed it, and the next election gets no answer from the archive.
fn abandon_timeline(set: &mut ReplicaSet, archive: &Archive, is_archived: bool) {
    let doomed = (set.await_whole() + 1) % 3;
    let read_timeline = |set: &ReplicaSet| {
        let file = set.exec("db", &["psql", "-XAtc", "select pg_walfile_name(pg_current_wal_lsn() + 1)"]);
        u32::from_str_radix(&file[..8], 16).unwrap()
    };
    let before = read_timeline(set);
    if !is_archived {
        archive.set_health(ArchiveHealth::Failing);
    }
    set.drop_packets(doomed, "tcp flags syn tcp dport 5432");
    set.site.0.done(doomed, &["switchover", "db", "--to", set.site.0.name(doomed)]);
    await_some("the member is promoted", || {
        (read_timeline(set) > before).then_some(()).ok_or_else(String::new)
    });
    let abandoned = read_timeline(set);
    if is_archived {
        set.exec("db", &["pgbackrest", "--stanza=db", "check"]);
    }
    archive.set_health(ArchiveHealth::Failing);
    set.site.kill_host(doomed);
    set.pass_packets(doomed);
    set.clients.await_write();
    archive.set_health(ArchiveHealth::Sound);
    set.site.boot_host(doomed);
    set.await_archived(set.clients.await_primary(|_| true));
    assert!(read_timeline(set) > abandoned);
}

#[test]
fn postgres_prefers_intact_data_and_its_archive_can_be_restored() {
    let site = prepare_hosts(Dbms::Postgres);
    let archive = Archive::create(&site);
    let mut set = ReplicaSet::form(site, Dbms::Postgres);
    // Until the repository exists the archive fails, so on a slow host a deploy would wait in vain.
    set.site.0.done(0, &["deploy", "-f", &set.write_file(&archive.describe_database())]);
    set.clients.await_primary(|_| true);
    set.take_first_backup();
    let old = survive_cases(&mut set);
    abandon_timeline(&mut set, &archive, false);
    let is_long = setting("QUORATE_FAULTS").is_some();
    if is_long {
        abandon_timeline(&mut set, &archive, true);
    }
    set.check_archive(&archive, set.await_whole());
    if is_long {
        assert!(lose_writes(&mut set, &old).join("global/pg_control").exists());
    }
}

#[test]
fn redis_prefers_intact_data() {
    let mut set = ReplicaSet::of_recipe(prepare_hosts(Dbms::Redis), Dbms::Redis);
    let old = survive_cases(&mut set);
    let (kept, _) = find_log_end(&lose_writes(&mut set, &old));
    let primary = set.clients.await_primary(|_| true);
    let confirmed = set.clients.confirmed_numbers();
    let stored = set.connect(primary, PASSWORD).unwrap().read_numbers().unwrap();
    let lost = Vec::from_iter(confirmed.difference(&stored));
    let kept = fs::read_to_string(kept).unwrap();
    assert!(
        !lost.is_empty() && lost.iter().all(|number| kept.contains(&format!("\n{number}\r"))),
        "{lost:?}"
    );
}

#[test]
#[ignore = "long: tests/long.sh damaged-running"]
fn running_members_of_postgres_with_damaged_files_do_not_keep_or_get_the_role() {
    let set = ReplicaSet::form(prepare_hosts(Dbms::Postgres), Dbms::Postgres);
    set.deploy(&describe_postgres());
    let first = set.await_whole();
    set.exec("db", &["psql", "-Xc", "create database app oid 20000"]);
    let old = OldData::write(&set, first);
    set.site.0.done(0, &["restart", "db", "--wait"]);
    for case in ["replica", "page", "map", "folder"] {
        let primary = set.await_whole();
        let damaged = if case == "replica" { (primary + 1) % 3 } else { primary };
        let state = set.find_folder(damaged).join("data");
        old.prepare(&set, primary, &state);
        match case {
            "replica" => {
                old.damage(OldDamage::Shortened, &state, 3);
                // It is refused if the member has already noticed.
                set.site.0.run(0, &["switchover", "db", "--to", set.site.0.name(damaged), "--wait"]);
                old.assert_intact(&set, set.clients.await_primary(|_| true));
            }
            "page" => old.damage(OldDamage::ZeroedPage, &state, 3),
            "map" => fs::remove_file(state.join("pg/base/20000/pg_filenode.map")).unwrap(),
            _ => await_some("the data are removed", || {
                fs::remove_dir_all(state.join("pg")).map_err(|error| error.to_string())
            }),
        }
        let since = Instant::now();
        await_within(SOON * 3, &format!("{case}: another member is the primary"), || {
            set.clients
                .primaries_since(since)
                .into_iter()
                .find(|host| *host != damaged)
                .ok_or_else(String::new)
        });
        println!("{case}: another primary after {:.1?}", since.elapsed());
        set.await_whole();
        old.await_intact(&set);
    }
}
