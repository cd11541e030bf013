//! Fails each kind of request to S3 in turn under real nodes. Each case has a service, a repository and a relay of its
//! own. It is judged by what the workload found at its starts, what plain restic reads, and what the node claims.
//! `QUORATE_EVERY=N` runs only every Nth case; an odd number reaches all four faults.

mod node;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Instant;

use node::{NoteService, SharedNode};
use quorate_host::lock::lock;
use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;
use quorate_rig::s3::relay::Fault;
use quorate_rig::s3::{S3Server, read_notes};
use quorate_view::DataBackupsView;
use serde_json::json;
use storage::{FaultEnd, FaultyStorage, SentRequest};

/// A node makes no more backups at a time, so it takes many nodes to wait for all faults within minutes.
const BACKUPS_PER_NODE: usize = 3;
const RESTORES_PER_NODE: usize = 5;
const MAX_NODES: usize = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    FirstStart,
    Restore,
    Backup,
    Retention,
}

struct FaultCase {
    name: String,
    work: Work,
    rule: Option<(SentRequest, Fault)>,
}

/// Fails unless the repository has exactly these notes, newest first, and the node lists exactly its snapshots.
#[track_caller]
fn assert_stored(repository: &str, report: &DataBackupsView, notes: &[&str]) {
    let stored = read_notes(repository);
    let claimed = Vec::from_iter(report.backups.iter().map(|backup| backup.id.to_string()));
    assert!(
        stored.keys().eq(BTreeSet::from_iter(&claimed)),
        "{stored:?} are stored, and {claimed:?} claimed"
    );
    let found = Vec::from_iter(claimed.iter().map(|id| stored[id].as_str()));
    assert_eq!(found, notes, "the repository has other backups than it should");
    assert_eq!(report.failure, None);
}

fn judge_restore(service: &NoteService<'_>, repository: &str) {
    let report = service.await_report("the restore is done or refused", |report| {
        report.restore_refusal.is_some() || service.read_starts().len() > 1
    });
    if report.restore_refusal.is_some() {
        assert_eq!(service.read_starts(), ["newer"], "a refused restore has restarted the workload");
        assert_eq!(std::fs::read_to_string(service.note_file()).unwrap(), "mistake");
        service.request_restore();
    }
    service.await_starts(&["newer", "newer"]);
    let report = service.await_report("the restore is over", |report| {
        !report.checks_restore && report.restore_refusal.is_none() && report.restoring.is_none()
    });
    assert_stored(repository, &report, &["newer", "older"]);
}

fn judge_retention(service: &NoteService<'_>, repository: &str, report: &DataBackupsView) {
    if report.pruning_failure.is_none() {
        return assert_stored(repository, report, &["newest", "newer"]);
    }
    // A removal that failed may or may not have taken the oldest backup.
    assert_stored(repository, report, &["newest", "newer", "older"][..report.backups.len().clamp(2, 3)]);
    service.request_backup("last");
    let report = service.await_backup(report);
    assert_eq!(report.pruning_failure, None, "retention still fails without the fault");
    assert_stored(repository, &report, &["last", "newest"]);
}

fn run_case(
    server: &S3Server,
    service: &NoteService<'_>,
    storage: &FaultyStorage,
    case: &FaultCase,
) -> Option<FaultEnd> {
    server.upload(&service.node.seed_folder(), &format!("{}.0", case.name));
    let repository = format!("s3:http://{}/shop/{}.0", server.address, case.name);
    let bucket = format!("s3:http://{}/shop", storage.relay.address);
    let keep = if case.work == Work::Retention { 2 } else { 10 };
    let rule = case.rule.as_ref();
    let mut end = storage.disturb(rule.filter(|_| case.work == Work::FirstStart), || {
        service.deploy(&json!({"repository": bucket, "schedule": "@yearly", "keep": keep}));
    });
    service.await_starts(&["newer"]);
    let before = service.await_report("both backups are listed", |report| report.backups.len() == 2);
    match case.work {
        Work::FirstStart => assert_stored(&repository, &before, &["newer", "older"]),
        Work::Restore => {
            service.write_note("mistake");
            end = storage.disturb(rule, || service.request_restore());
            judge_restore(service, &repository);
        }
        Work::Backup => {
            end = storage.disturb(rule, || service.request_backup("newest"));
            assert_stored(&repository, &service.await_backup(&before), &["newest", "newer", "older"]);
        }
        Work::Retention => {
            end = storage.disturb(rule, || service.request_backup("newest"));
            judge_retention(service, &repository, &service.await_backup(&before));
        }
    }
    let starts = if case.work == Work::Restore { 2 } else { 1 };
    assert_eq!(service.read_starts(), vec!["newer"; starts], "the workload has started again");
    end
}

/// Does the work without a fault, and returns each kind of request with the first command that sends it. The command that
/// moves the data would then be spared most faults, so its requests for the repository's contents are added.
fn discover_requests(server: &S3Server, node: &SharedNode, work: Work) -> Vec<SentRequest> {
    let case = FaultCase { name: format!("{work:?}").to_lowercase(), work, rule: None };
    let service = NoteService { node, name: &case.name };
    let storage = FaultyStorage::start(server.address, service.calls_file());
    run_case(server, &service, &storage, &case);
    let mover = match work {
        Work::FirstStart | Work::Restore => "restore",
        Work::Backup => "backup",
        Work::Retention => "prune",
    };
    let mut requests = storage.list_requests();
    requests
        .retain(|request| work != Work::Retention || ["forget", "prune"].contains(&request.command.as_str()));
    let mut kinds = BTreeSet::new();
    requests.retain(|SentRequest { command, kind }| {
        kinds.insert(kind.clone()) || (command == mover && ["snapshots", "data"].contains(&kind.folder))
    });
    let moves_data = |request: &SentRequest| request.command == mover && request.kind.folder == "data";
    assert!(kinds.len() >= 8 && requests.iter().any(moves_data), "{work:?}: {requests:?}");
    println!("{work:?} sends {} kinds of requests", kinds.len());
    requests
}

fn map_at_once<T: Send, R: Send>(items: impl IntoIterator<Item = T>, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    let run = &run;
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(move || run(item))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn list_cases(server: &S3Server, node: &SharedNode) -> Vec<FaultCase> {
    let works = [Work::FirstStart, Work::Restore, Work::Backup, Work::Retention];
    let mut cases = Vec::new();
    for (work, requests) in map_at_once(works, |work| (work, discover_requests(server, node, work))) {
        for request in requests {
            for fault in Fault::ALL {
                let name = format!("case{}", cases.len());
                cases.push(FaultCase { name, work, rule: Some((request.clone(), fault)) });
            }
        }
    }
    cases
}

#[derive(Default)]
struct CaseResults {
    held: BTreeMap<(Work, FaultEnd), usize>,
    failures: Vec<String>,
    /// The service of a failed case may still call its relay, whose port must not pass to another case.
    kept: Vec<FaultyStorage>,
}

fn record_case(server: &S3Server, node: &SharedNode, case: &FaultCase, results: &Mutex<CaseResults>) {
    let (SentRequest { command, kind }, fault) = case.rule.as_ref().unwrap();
    let title = format!(
        "{} {:?}, {} {} of `restic {command}`, {fault:?}",
        case.name, case.work, kind.verb, kind.folder
    );
    let service = NoteService { node, name: &case.name };
    let storage = FaultyStorage::start(server.address, service.calls_file());
    let began = Instant::now();
    match catch_unwind(AssertUnwindSafe(|| run_case(server, &service, &storage, case).unwrap())) {
        Ok(end) => {
            println!("{title}: {end:?}, held, {} s", began.elapsed().as_secs());
            *lock(results).held.entry((case.work, end)).or_default() += 1;
        }
        Err(panic) => {
            let why = panic.downcast_ref::<String>().map_or("see its panic above", String::as_str);
            let failure = format!("{title}: {why}\n{}", service.describe());
            println!("FAILED {failure}");
            lock(results).failures.push(failure);
            lock(results).kept.push(storage);
        }
    }
}

#[test]
#[ignore = "long: tests/long.sh s3"]
fn no_failing_request_makes_a_node_start_empty_lose_a_backup_or_claim_a_false_success() {
    require("restic", find_program("restic").is_some());
    let every: usize = std::env::var("QUORATE_EVERY").map_or(1, |text| text.parse().unwrap());
    let server = S3Server::start();
    let results = Mutex::new(CaseResults::default());
    let nodes = map_at_once(0..MAX_NODES.div_ceil(every), |_| SharedNode::start());
    let cases = list_cases(&server, &nodes[0]);
    let (backups, restores): (Vec<&FaultCase>, Vec<&FaultCase>) =
        cases.iter().step_by(every).partition(|case| matches!(case.work, Work::Backup | Work::Retention));
    let count = backups.len() + restores.len();
    println!("{count} of {} cases run on {} nodes", cases.len(), nodes.len());
    let backups = Mutex::new(backups.into_iter());
    let restores = Mutex::new(restores.into_iter());
    let mut workers = Vec::new();
    for node in &nodes {
        workers.extend([(node, &backups); BACKUPS_PER_NODE]);
        workers.extend([(node, &restores); RESTORES_PER_NODE]);
    }
    map_at_once(workers, |(node, queue)| {
        for case in std::iter::from_fn(|| lock(queue).next()) {
            record_case(&server, node, case, &results);
        }
    });
    let results = lock(&results);
    for ((work, end), held) in &results.held {
        println!("{work:?}, {end:?}: {held} cases held");
    }
    let failures = &results.failures;
    assert!(failures.is_empty(), "{} of {count} cases failed:\n{}", failures.len(), failures.join("\n"));
    println!("all {count} cases held");
}
