//! Fails each kind of request that the real restic sends to a real S3 server, in turn. restic retries each for about a
//! minute, so only `tests/long.sh s3` does that, with three releases of restic. The short tests damage a repository's files.

mod barrier;
mod database;
mod node;
mod pruning;
mod traffic;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use node::LoneNode;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::subprocess::find_program;
use quorate_model::data::DataSource;
use quorate_model::data_backup::WantedBackup;
use quorate_model::database::DatabaseKind;
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;
use quorate_rig::parts::require;
use quorate_rig::s3::relay::{Fault, Relay};
use quorate_rig::s3::{S3Server, copy_empty_repository};
use traffic::{CallRequest, Traffic};

use crate::BackupNode;
use crate::damage::{DamagedRepository, is_marked_damaged};
use crate::restic::BrokenRepository;
use crate::verifying::FailedCheck;
use crate::work_folder::{CACHE, work_root};

/// Nearly all of a case's time passes between restic's retries.
const CASES_AT_ONCE: usize = 64;
/// The time after which a stalled restic is killed. It is the node's own limit for a call that moves no data.
const RETRY_PATIENCE: Duration = Duration::from_secs(120);
const SILENCE_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    FirstStart,
    Restore,
    BackupAndRetention,
    /// The first backup, which runs `restic init`.
    Creation,
}

/// A folder whose repository `db.0` has the backups `older` and `newer` of the cluster `old`.
fn make_two_backups() -> tempfile::TempDir {
    make_two_backups_of(false)
}

fn make_two_backups_of(is_database: bool) -> tempfile::TempDir {
    require("restic", find_program("restic").is_some());
    let folder = tempfile::tempdir().unwrap();
    copy_empty_repository(&folder.path().join("db.0"));
    let node = LoneNode::new("old", folder.path().to_str().unwrap(), || false).with_database(is_database);
    for note in ["older", "newer"] {
        node.back_up(note).unwrap();
    }
    folder
}

/// Does the work once, and judges the result. Returns the error if the work has admitted a failure.
fn try_work(work: Work, node: &LoneNode, repository: &str) -> anyhow::Result<()> {
    let source = match work {
        Work::FirstStart => DataSource::Local { newest: None },
        Work::Restore => DataSource::Backup(WantedBackup::Latest),
        Work::BackupAndRetention => return try_backup(node, repository),
        Work::Creation => return try_creation(node, repository),
    };
    assert_eq!(node.prepare(source)?.as_deref(), Some("newer"));
    Ok(())
}

fn try_creation(node: &LoneNode, repository: &str) -> anyhow::Result<()> {
    let record = node.back_up("first")?;
    assert_eq!(node.read_notes(repository)[&record.backups[0].id.to_string()], "first");
    Ok(())
}

fn try_backup(node: &LoneNode, repository: &str) -> anyhow::Result<()> {
    let outcome = node.back_up("newest");
    let stored = node.read_notes(repository);
    let count = |note: &str| stored.values().filter(|stored| *stored == note).count();
    assert!(
        stored.len() >= 2
            && count("newer") + count("newest") >= 2 - count("older")
            && count("newer") >= count("older"),
        "a backup is lost: {stored:?}"
    );
    let record = outcome?;
    assert_eq!(stored[&record.backups[0].id.to_string()], "newest");
    anyhow::ensure!(record.pruning_failure.is_none(), "{:?}", record.pruning_failure);
    let recorded: BTreeSet<String> = record.backups.iter().map(|backup| backup.id.to_string()).collect();
    assert!(
        stored.len() == 2 && stored.keys().eq(&recorded),
        "{stored:?} are stored, and {recorded:?} recorded"
    );
    Ok(())
}

/// Does the work under a fault, and after a failure again without it. Returns the kinds of requests that were sent.
fn run_case(
    server: &S3Server,
    (backups, is_database): (&Path, bool),
    name: &str,
    work: Work,
    rule: Option<(CallRequest, Fault)>,
) -> BTreeSet<CallRequest> {
    if work != Work::Creation {
        server.upload(backups, name);
    }
    let traffic = Arc::new(Mutex::new(Traffic::default()));
    lock(&traffic).rule.clone_from(&rule);
    let noted = traffic.clone();
    let relay = Relay::start(server.address, move |kind| lock(&noted).note_request(kind));
    let watched = traffic.clone();
    let patience = if matches!(rule, Some((_, Fault::Silent))) { SILENCE_PATIENCE } else { RETRY_PATIENCE };
    let gives_up = move || lock(&watched).find_stall().is_some_and(|since| since.elapsed() > patience);
    let cluster = if matches!(work, Work::FirstStart) { "new" } else { "old" };
    let node = LoneNode::new(cluster, &format!("s3:http://{}/shop/{name}", relay.address), gives_up)
        .with_database(is_database);
    let repository = format!("s3:http://{}/shop/{name}/db.0", server.address);
    let outcome = try_work(work, &node, &repository).map_err(|error| format!("{error:#}"));
    println!("{work:?} {rule:?}: {outcome:?}");
    assert_eq!(lock(&traffic).first_fault_at.is_some(), rule.is_some(), "the fault has to strike");
    if outcome.is_err() {
        lock(&traffic).rule.take().expect("without a fault, the work succeeds");
        let mut repeated = try_work(work, &node, &repository);
        if work == Work::Creation && repeated.as_ref().is_err_and(|error| error.is::<BrokenRepository>()) {
            println!("{work:?} {rule:?}: the remains are removed, as the error says");
            server.remove(&format!("{name}/db.0"));
            repeated = try_work(work, &node, &repository);
        }
        repeated.expect("the work succeeds once the storage does");
    }
    lock(&traffic).seen.clone()
}

#[test]
#[ignore = "long: tests/long.sh s3"]
fn no_failing_request_leads_to_an_empty_start_a_lost_backup_or_a_false_success() {
    fail_each_request(false);
}

#[test]
#[ignore = "long: tests/long.sh s3"]
fn no_failing_request_gives_a_database_an_empty_start_a_lost_backup_or_a_false_success() {
    fail_each_request(true);
}

#[test]
fn a_torn_stream_leaves_no_snapshot_and_no_database_starts_on_an_unsound_backup() {
    require("restic", find_program("restic").is_some());
    let folder = tempfile::tempdir().unwrap();
    let repository = folder.path().join("db.0");
    copy_empty_repository(&repository);
    let start =
        |cluster| LoneNode::new(cluster, folder.path().to_str().unwrap(), || false).with_database(true);
    let first_start = || start("new").prepare(DataSource::Local { newest: None });
    let node = start("old");
    node.back_up("whole").unwrap();
    let error = node.back_up(database::TORN).unwrap_err();
    assert!(format!("{error:#}").contains("the member has died"), "{error:#}");
    assert_eq!(Vec::from_iter(node.read_notes(repository.to_str().unwrap()).into_values()), ["whole"]);
    assert_eq!(first_start().unwrap().as_deref(), Some("whole"));

    node.back_up(database::UNSOUND).unwrap();
    let error = first_start().unwrap_err();
    assert!(format!("{error:#}").contains("the checker refuses it"), "{error:#}");
}

#[test]
fn a_base_backup_records_the_end_of_its_stream_in_the_repository_and_in_the_cluster() {
    require("restic", find_program("restic").is_some());
    let folder = tempfile::tempdir().unwrap();
    copy_empty_repository(&folder.path().join("db.0"));
    let node = LoneNode::new("old", folder.path().to_str().unwrap(), || false).with_database(true);
    let slot: quorate_model::ids::SlotId = "db/0".parse().unwrap();
    node.change_state(|state| {
        state.level = FeatureLevel::NEWEST;
        state.services.update(&slot.service, |record| {
            Arc::make_mut(&mut record.spec).database.as_mut().unwrap().kind = DatabaseKind::Postgres;
        });
    });
    let began = cluster_now();
    node.back_up(database::SLOW).unwrap();
    let state = node.state();
    let [(_, moment)] = state.list_dated_backups(&slot)[..] else {
        panic!("there is not exactly one backup")
    };
    assert!(began + Millis(2_000) <= moment.until && moment.until <= cluster_now(), "{moment:?}");
    let mut restic = std::process::Command::new("restic");
    restic.envs(quorate_rig::s3::SECRET).args(["snapshots", "--no-cache", "--json", "--repo"]);
    let listed = String::from_utf8(restic.arg(folder.path().join("db.0")).output().unwrap().stdout).unwrap();
    assert!(listed.contains(&crate::catalog::name_late_end_tag(moment.until)), "{listed}");
}

fn fail_each_request(is_database: bool) {
    // Two such runs at once would starve one another.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = lock(&TURN);
    let backups = make_two_backups_of(is_database);
    let server = S3Server::start();
    let mut cases = Vec::new();
    for work in [Work::FirstStart, Work::Restore, Work::BackupAndRetention, Work::Creation] {
        let mut kinds = run_case(&server, (backups.path(), is_database), &format!("{work:?}"), work, None);
        kinds.retain(|kind| match work {
            // The calls after `restic init` are those of any backup.
            Work::Creation => kind.call <= 2,
            // Every call opens the repository in the same way.
            _ => kind.call == 1 || !["location", "config", "keys"].contains(&kind.folder),
        });
        assert!(kinds.len() >= 3, "{work:?}: {kinds:?}");
        for kind in kinds {
            cases.extend(Fault::ALL.iter().map(|fault| (work, (kind.clone(), *fault))));
        }
    }
    let every: usize = std::env::var("QUORATE_EVERY").map_or(1, |text| text.parse().unwrap());
    let cases = Vec::from_iter(cases.into_iter().step_by(every));
    let queue = Mutex::new(cases.iter().enumerate());
    let take_case = || lock(&queue).next();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CASES_AT_ONCE {
            scope.spawn(|| {
                while let Some((number, (work, rule))) = take_case() {
                    let run = || {
                        run_case(
                            &server,
                            (backups.path(), is_database),
                            &number.to_string(),
                            *work,
                            Some(rule.clone()),
                        )
                    };
                    if catch_unwind(AssertUnwindSafe(run)).is_err() {
                        lock(&failed).push(format!("{work:?} {rule:?}"));
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "of {} cases, these failed: {failed:#?}", cases.len());
    println!("{} cases held", cases.len());
}

#[test]
fn a_damaged_snapshot_does_not_make_another_one_the_latest() {
    let backups = make_two_backups();
    // restic checks a file against its name, which here is the SHA-256 of these 64 zeros.
    let name = "f5a5fd42d16a20302798ef6ed309979b43003d2320d9f0e8ea9831a92759fb4b";
    std::fs::write(backups.path().join("db.0/snapshots").join(name), [0; 64]).unwrap();
    let node = LoneNode::new("new", backups.path().to_str().unwrap(), || false);
    let error = node.prepare(DataSource::Local { newest: None }).unwrap_err();
    assert!(format!("{error:#}").contains(&format!("{name:.8} cannot be read")), "{error:#}");
}

#[test]
fn a_repository_that_has_lost_its_configuration_does_not_pass_for_a_missing_one() {
    let backups = make_two_backups();
    std::fs::remove_file(backups.path().join("db.0/config")).unwrap();
    let server = S3Server::start();
    server.upload(backups.path(), "lost");
    for repository in [backups.path().to_str().unwrap(), &format!("s3:http://{}/shop/lost", server.address)] {
        let node = LoneNode::new("new", repository, || false);
        let error = node.prepare(DataSource::Local { newest: None }).unwrap_err();
        assert!(error.is::<BrokenRepository>(), "{error:#}");
        node.prepare(DataSource::Local { newest: None }).expect_err("a second attempt starts empty");
    }
}

fn assert_backup_fails_after(damage: fn(&Path)) {
    let backups = make_two_backups();
    let list = |folder: &Path| folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let packs = list(&backups.path().join("db.0/data")).flat_map(|folder| list(&folder));
    let mut packs = Vec::from_iter(packs);
    // The two smallest hold the notes, and the others hold folders.
    packs.sort_by_key(|pack| pack.metadata().unwrap().len());
    let intact = Vec::from_iter(packs[..2].iter().map(|pack| (pack, std::fs::read(pack).unwrap())));
    packs[..2].iter().for_each(|pack| damage(pack));
    let node = LoneNode::new("old", backups.path().to_str().unwrap(), || false);
    let error = node.back_up("newer").unwrap_err();
    assert!(error.is::<FailedCheck>(), "{error:#}");
    assert_eq!(list(&backups.path().join("db.0/snapshots")).count(), 3);
    assert!(error.is::<DamagedRepository>(), "{error:#}");

    let repository = format!("{}/db.0", backups.path().display());
    let is_marked = || is_marked_damaged(&work_root(node.layout()).join(CACHE), &repository);
    assert!(is_marked());
    for (pack, bytes) in intact {
        std::fs::write(pack, bytes).unwrap();
    }
    node.back_up("newer").unwrap();
    assert!(!is_marked());
}

/// Together, two such backups are too large to be read each time, so the third one's check runs beside its listing.
#[test]
fn a_check_that_reads_no_data_still_refuses_a_repository_that_has_lost_its_index() {
    require("restic", find_program("restic").is_some());
    let folder = tempfile::tempdir().unwrap();
    copy_empty_repository(&folder.path().join("db.0"));
    let node = LoneNode::new("old", folder.path().to_str().unwrap(), || false);
    for letter in ["a", "b"] {
        node.back_up(&letter.repeat(33 << 20)).unwrap();
    }
    for file in folder.path().join("db.0/index").read_dir().unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    let error = node.back_up("newest").unwrap_err();
    assert!(error.is::<FailedCheck>() && error.is::<DamagedRepository>(), "{error:#}");
}

#[test]
fn a_backup_that_builds_on_a_damaged_file_fails_and_pushes_no_other_out() {
    assert_backup_fails_after(|pack| {
        let mut bytes = std::fs::read(pack).unwrap();
        bytes[20] ^= 1;
        std::fs::remove_file(pack).unwrap();
        std::fs::write(pack, bytes).unwrap();
    });
}

#[test]
#[ignore = "long: tests/long.sh s3"]
fn a_backup_that_builds_on_a_missing_file_fails_and_pushes_no_other_out() {
    assert_backup_fails_after(|pack| std::fs::remove_file(pack).unwrap());
}
