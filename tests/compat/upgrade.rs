//! Upgrades a cluster of the released version in place, node by node. Its stored data read the same afterwards, and its
//! instances are not disturbed.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_model::level::FeatureLevel;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::{Cluster, QUORATE, assert_starts, never_twice, runs};
use crate::compat::compare::differences;
use crate::compat::released::{RELEASED_LEVEL, oldest, released};
use crate::compat::state_folders::StateFolder;
use crate::compat::tenants::Tenants;

/// The service that migrates during the upgrade.
const MOVER: &str = "mover";
/// The commands whose answers are compared.
const LISTS: [&str; 14] = [
    "status",
    "services",
    "instances",
    "operations",
    "kv list",
    "settings get",
    "jobs",
    "runs",
    "artifacts",
    "configs",
    "config get colour",
    "token list",
    "sessions",
    "deleted",
];
/// The keys that are not compared, because they depend on the time, on the leader, or on a version's wording.
const PASSING: [&str; 14] = [
    "age_ms",
    "countdowns",
    "health_detail",
    "me",
    "revision",
    "standing",
    "ttl_ms",
    "usage",
    "sentence",
    "verdict",
    "why",
    "erased_at",
    "eta_ms",
    "rate",
];
/// The fields of a node that a restart does not change.
const LASTING: [&str; 13] = [
    "boot_id",
    "drained",
    "endpoints",
    "fence_methods",
    "labels",
    "name",
    "raft_id",
    "schedulable",
    "segments",
    "state",
    "voter",
    "weight",
    "witness",
];

/// Returns a file with services of every priority. Some are exclusive, one has state and a health check, and one
/// migrates.
fn services(released: &Path, records: &Path) -> String {
    let service = |name: &str, extra: &str, arguments: &str| {
        let program = released.display();
        let record = records.join(name);
        let record = record.display();
        format!(
            "name: {name}\n{extra}\nspec: {{command: [{program}, workload, --record, {record}{arguments}]}}\n"
        )
    };
    let check =
        format!("health: {{exec: {{command: [{}, workload, --check]}}, timeout: 10s}}", released.display());
    [
        service(
            "db",
            &format!("priority: critical\nexclusive: true\nstate: {{dir: data}}\n{check}"),
            ", --http, \"127.0.0.1:0\", --state, data",
        ),
        service("web", "priority: high\nreplicas: 2\nlabels: {team: shop}", ""),
        service("solo", "priority: normal\nexclusive: true", ""),
        service("batch", "priority: low\nreplicas: 3", ""),
        // This service ignores SIGTERM, so its migration lasts for the whole grace period.
        service(
            MOVER,
            "exclusive: true\nstate: {dir: data}\nstop: {grace: 25s}",
            ", --state, data, --ignore-sigterm",
        ),
    ]
    .join("---\n")
}

/// Returns the output of every command in `LISTS`, without the migrating service and the volatile fields of nodes.
fn read(cluster: &Cluster, by: &Path) -> Value {
    let said = LISTS.map(|list| {
        let arguments: Vec<&str> = list.split(' ').collect();
        let mut said = await_some("the cluster is read", || cluster.json_by(by, 0, &arguments));
        for items in ["items", "services"] {
            if let Some(Value::Array(items)) = said.get_mut(items) {
                let moves = |item: &Value| item["name"] == MOVER || item["service"] == MOVER;
                items.retain(|item| !moves(item) && item["kind"] != "migration");
            }
        }
        for node in said.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
            node.as_object_mut().unwrap().retain(|key, _| LASTING.contains(&key.as_str()));
        }
        (list.to_owned(), said)
    });
    Value::Object(said.into_iter().collect())
}

/// Returns the process id of every instance by slot, except for the migrating one.
fn list_processes(said: &Value) -> BTreeMap<&str, u64> {
    let rows = said["instances"]["items"].as_array().unwrap();
    rows.iter().map(|row| (row["slot"].as_str().unwrap(), row["pid"].as_u64().unwrap())).collect()
}

#[test]
fn what_the_released_program_stored_reads_the_same_and_what_it_runs_runs_on() {
    let released = released();
    let mut cluster = Cluster::prepared(3).of(&released).with_fence_device().form();
    // Fence a node that runs nothing yet, so that the history contains a fencing.
    cluster.kill(2);
    cluster.done(0, &["fence", "n3", "--reason", "its rack moves", "--wait"]);
    cluster.start(2, &[]);
    cluster.ready(2);
    cluster
        .done(0, &["settings", "set", "heartbeat.timeout=12s", "kv.max_value_kib=512", "fencing.delay=2s"]);
    let records = cluster.dir.path().to_owned();
    let text = services(&released, &records);
    cluster.deploy(0, &text);
    for number in 0..20 {
        cluster.put(number % 3, &format!("key/{number}"), &"value".repeat(number * 20));
    }
    cluster.done(0, &["kv", "put", "lock", "me", "--ttl", "1h"]);
    for (name, count) in [("web", 2), ("solo", 1), ("batch", 3), (MOVER, 1)] {
        cluster.running(0, name, count);
    }
    await_some("the database is healthy", || {
        let rows = cluster.instances(0, "db")?;
        if rows.iter().any(|row| row["health"] == "healthy") { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    let tenants = Tenants::move_in(&cluster, &released);
    let database = StateFolder::fill_all(&cluster, "db", 1).remove(0);
    let mut mover = StateFolder::fill_all(&cluster, MOVER, 1).remove(0);
    await_some("every instance has run long enough to be healthy", || {
        let rows = cluster.json(0, &["instances"])?;
        let is_starting = |row: &Value| row["health"] == "starting" || row["state"] == "starting";
        if rows["items"].as_array().unwrap().iter().any(is_starting) { Err(rows.to_string()) } else { Ok(()) }
    });
    let before = read(&cluster, &released);
    let count = |list: &str| before[list]["items"].as_array().map_or(0, Vec::len);
    assert_eq!(["services", "instances", "operations", "kv list"].map(count), [7, 11, 1, 21]);
    assert_eq!(["jobs", "runs", "artifacts", "configs"].map(count), [2, 2, 1, 2]);
    assert_eq!(["token list", "sessions", "deleted"].map(count), [2, 1, 1]);

    // The migration starts last, so that it is still in progress after the first node's upgrade.
    let to = if mover.node == "n3" { "n1" } else { "n3" };
    cluster.done(0, &["migrate", MOVER, "--to", to]);
    let migration = |cluster: &Cluster| {
        let operations = cluster.json(0, &["operations"])?;
        let items = operations["items"].as_array().cloned().unwrap_or_default();
        items.into_iter().find(|item| item["kind"] == "migration").ok_or_else(|| operations.to_string())
    };
    await_some("the old copy is told to stop", || {
        let migration = migration(&cluster)?;
        if migration["phase"] == "switchover" { Ok(()) } else { Err(migration.to_string()) }
    });

    for at in 0..3 {
        cluster.stop(at);
        cluster.go_on(at, Path::new(QUORATE));
        if at == 0 {
            assert_eq!(migration(&cluster).unwrap()["phase"], "switchover", "a program was changed half-way");
        }
    }
    await_some("everything reads the same", || {
        let differences = differences(&before, &read(&cluster, Path::new(QUORATE)), &PASSING);
        if differences.is_empty() { Ok(()) } else { Err(format!("{differences:#?}")) }
    });

    let moved = await_some("the move ends", || {
        let migration = migration(&cluster)?;
        if migration["result"].is_null() { Err(migration.to_string()) } else { Ok(migration) }
    });
    assert_eq!(moved["result"], "done", "{moved}");
    assert_eq!(cluster.running(0, MOVER, 1)[0]["node"], to);
    mover.node = to.into();
    let folders: Vec<&StateFolder> = tenants.folders.iter().chain([&database, &mover]).collect();
    folders.iter().for_each(|folder| folder.assert_intact(&cluster));
    // Deploying the same file again must not change any service.
    cluster.deploy(0, &text);
    assert_eq!(cluster.level(), RELEASED_LEVEL, "the way back to the older release is open");

    cluster.done(0, &["version", "--finish-upgrade"]);
    assert_eq!(cluster.level(), FeatureLevel::NEWEST);
    folders.iter().for_each(|folder| folder.assert_intact(&cluster));
    for folder in &folders {
        let recorded = await_some("its data are listed", || cluster.json(0, &["state", &folder.slot]));
        assert_eq!(recorded["items"][0]["node"], folder.node, "{recorded}");
        assert_eq!(recorded["items"][0]["max_loss"], "0s", "an upgraded cluster waits for data as before");
    }
    let processes = list_processes(&before);
    assert_eq!(list_processes(&read(&cluster, Path::new(QUORATE))), processes);
    assert!(processes.values().all(|pid| runs(*pid)), "one of {processes:?} has ended");

    tenants.use_everything(&cluster);
    folders.iter().for_each(|folder| folder.assert_intact(&cluster));
    cluster.deploy(0, &text);
    for name in ["db", "web", "solo", "batch"] {
        let service = cluster.json(0, &["services"]).unwrap();
        let service =
            service["items"].as_array().unwrap().iter().find(|item| item["name"] == name).unwrap().clone();
        assert_eq!(service["version"], 1, "{service}");
        assert_starts(&records.join(name), service["replicas"]["wanted"].as_u64().unwrap() as usize);
    }
    for name in ["db", "solo", MOVER] {
        never_twice(&records.join(name));
    }
}

#[test]
fn a_snapshot_that_the_released_program_saved_is_restored() {
    let done = restore_snapshot_of(&released());
    assert!(!done["missing"].to_string().contains("ca.pem"), "{done}");
}

#[test]
fn a_snapshot_of_release_0_5_is_restored_with_another_ca() {
    let done = restore_snapshot_of(&oldest());
    assert!(done["missing"][0].as_str().unwrap().contains("ca.pem changes"), "{done}");
}

/// Saves a snapshot with an earlier program, and restores it with this one. Returns the answer of the restore.
pub fn restore_snapshot_of(released: &Path) -> Value {
    let mut cluster = Cluster::prepared(1).of(released).form();
    cluster.put(0, "kept", "yes");
    let file = cluster.dir.path().join("saved");
    let file = file.to_str().unwrap();
    cluster.json_by(released, 0, &["snapshot", "save", file]).unwrap();
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).unwrap();
    let config = cluster.file(0);
    let restore = ["snapshot", "restore", file, "--config", config.to_str().unwrap()];
    let sure = ["--confirm", "demo", "--reason", "its disk is lost"];
    let done = cluster.json(0, &[&restore[..], &sure].concat()).unwrap();
    assert_eq!(done["applied"], true, "{done}");
    let mut cluster = cluster.of(Path::new(QUORATE));
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "yes");
    done
}

#[test]
fn a_node_that_is_too_old_to_join_ends_at_once_and_adds_nothing_to_the_log() {
    let mut cluster = Cluster::prepared(2);
    cluster.members[1].program = released();
    cluster.start(0, &[]);
    cluster.ready(0);
    let token = cluster.json(0, &["join-token"]).unwrap();
    let write = |cluster: &Cluster| {
        cluster.json(0, &["kv", "put", "mark", "set"]).unwrap()["revision"].as_u64().unwrap()
    };
    // A young cluster still writes entries of its own.
    await_some("a refused join leaves no entry between two writes", || {
        let before = write(&cluster);
        cluster.start(1, &["--token", token["token"].as_str().unwrap()]);
        let (code, said) = cluster.ended(1);
        assert!(code != 0 && said.contains("n2 cannot join: n2 runs "), "{said}");
        assert!(!said.contains("not joined yet"), "{said}");
        let after = write(&cluster);
        if after == before + 1 { Ok(()) } else { Err(format!("revisions {before} and {after}")) }
    });
}

#[test]
fn the_released_program_restores_its_snapshot_over_a_finished_upgrade() {
    let released = released();
    let mut cluster = Cluster::prepared(1).of(&released).form();
    cluster.put(0, "kept", "before");
    let file = cluster.dir.path().join("saved");
    let file = file.to_str().unwrap();
    cluster.json_by(&released, 0, &["snapshot", "save", file]).unwrap();
    cluster.stop(0);
    cluster.go_on(0, Path::new(QUORATE));
    await_some("the upgrade is finished", || cluster.json(0, &["version", "--finish-upgrade"]));
    cluster.put(0, "kept", "after");
    cluster.stop(0);
    let config = cluster.file(0);
    let restore = ["snapshot", "restore", file, "--config", config.to_str().unwrap()];
    let sure = ["--confirm", "demo", "--reason", "going back"];
    cluster.json_by(&released, 0, &[&restore[..], &sure].concat()).unwrap();
    let mut cluster = cluster.of(&released);
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "before");
}
