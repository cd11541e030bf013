//! A real PostgreSQL with numbered rows, under random reboots, partitions, interrupted migrations and drains. Every
//! start must have every acknowledged row, unless an operator chose otherwise. QUORATE_FAULTS sets the number of
//! faults, and QUORATE_SEED selects them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use quorate_rig::wait::await_some;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::partition::postgres::Database;
use crate::partition::rig::{Cluster, setting};

const PHASES: [&str; 3] = ["copying", "switchover", "verifying"];

#[derive(Debug, Clone, Copy)]
enum Fault {
    Reboot,
    Cut,
    /// The source or the target of a migration is killed or rebooted in this phase.
    InterruptedMove(usize),
    Drain,
    MoveBack,
    /// While the host is down, an operator starts the database empty, and later switches back to the old data.
    EmptyStart,
}

/// The first faults, which include every kind so that a short run covers them all. Later faults are random.
const FAULTS: [Fault; 8] = [
    Fault::Reboot,
    Fault::Drain,
    Fault::InterruptedMove(1),
    Fault::MoveBack,
    Fault::Cut,
    Fault::InterruptedMove(2),
    Fault::InterruptedMove(0),
    Fault::EmptyStart,
];

fn form_cluster() -> Cluster {
    let mut cluster = Cluster::prepared(3);
    // Replaced copies expire during the run, which checks that expiry never deletes data that are still needed.
    (0..3).for_each(|at| {
        cluster.edit_file(at, |file| file.replace("min_uptime: 0s", "min_uptime: 0s, keep_deleted: 5s"));
    });
    cluster.form();
    cluster
}

/// Waits until no operation is running.
fn await_operations(cluster: &Cluster) {
    await_some("all operations have ended", || {
        let all = cluster.list(0, "operations")?;
        let running = all["items"].as_array().unwrap().iter().find(|it| it["result"].is_null());
        running.map_or(Ok(()), |operation| Err(operation.to_string()))
    });
}

/// Starts a migration, and waits until it has reached or passed a phase. Returns the phase that was observed.
fn begin_move(cluster: &Cluster, asked: usize, target: usize, phase: usize) -> String {
    let id = await_some("the move begins", || {
        cluster.json(asked, &["migrate", "pg/0", "--to", cluster.name(target)])
    });
    await_some("the move reaches its phase", || {
        let all = cluster.local_list(asked, "operations")?;
        let operation = all["items"].as_array().unwrap().iter().find(|it| it["id"] == id["operation"]);
        let operation: &Value = operation.ok_or("not listed yet")?;
        let seen = operation["phase"].as_str().unwrap_or_default();
        let is_reached = PHASES[phase..].contains(&seen) || !operation["result"].is_null();
        if is_reached { Ok(seen.to_owned()) } else { Err(operation.to_string()) }
    })
}

/// Injects one fault and recovers from it. Returns a description for the summary.
fn inflict(
    cluster: &mut Cluster,
    database: &Database,
    fault: Fault,
    previous: usize,
    random: &mut SmallRng,
) -> String {
    let home = database.await_write();
    let other = (home + random.random_range(1..3)) % 3;
    // The outage ranges from less than a lease to longer than the leader waits for a silent node.
    let outage = Duration::from_millis(random.random_range(0..7_000));
    match fault {
        Fault::Reboot => {
            cluster.power_off(home);
            sleep(outage);
            cluster.boot(home);
        }
        Fault::Cut => {
            cluster.lab.cut(|way| (way.from == home) != (way.to == home));
            sleep(outage);
            cluster.lab.heal();
        }
        Fault::InterruptedMove(phase) => {
            let seen = begin_move(cluster, 3 - home - other, other, phase);
            let victim = if random.random_bool(0.5) { home } else { other };
            if random.random_bool(0.5) {
                cluster.power_off(victim);
                sleep(outage);
                cluster.boot(victim);
            } else {
                kill_process(Pid::from_raw(cluster.pid(victim).cast_signed()).unwrap(), Signal::KILL)
                    .unwrap();
                cluster.buried(victim);
                cluster.start(victim, &[]);
            }
            return format!("kill in phase {seen}");
        }
        Fault::Drain => {
            cluster.done(other, &["drain", cluster.name(home), "--wait"]);
            // A drained node may be switched off at once.
            cluster.power_off(home);
            assert_ne!(database.await_write(), home);
            cluster.boot(home);
            cluster.done(other, &["uncordon", cluster.name(home)]);
        }
        Fault::MoveBack => {
            let target = if previous == home { other } else { previous };
            begin_move(cluster, home, target, 0);
        }
        Fault::EmptyStart => {
            cluster.power_off(home);
            // An instance with its only data has no deadline, so silence does not free it.
            await_some("the attestation is accepted", || {
                cluster
                    .json(other, &["attest", cluster.name(home), "--dead", "--reason", "its power was cut"])
            });
            let rows = database
                .expect_rows(0, || cluster.done(other, &["state", "pg/0", "--empty", "--confirm", "pg/0"]));
            assert_ne!(database.await_write(), home);
            cluster.boot(home);
            database.expect_rows(rows, || {
                cluster
                    .done(other, &["state", "pg/0", "--use-copy", cluster.name(home), "--confirm", "pg/0"]);
                await_some("it is back on its data", || {
                    let found = cluster.instances(other)?;
                    let is_back = matches!(&found[..], [one] if one["node"] == cluster.name(home));
                    if is_back { Ok(()) } else { Err(format!("{found:?}")) }
                });
            });
            let audit = String::from_utf8(cluster.run(other, &["audit"]).stdout).unwrap();
            assert!(
                audit.contains("state pg/0 --empty") && audit.contains("state pg/0 --use-copy"),
                "{audit}"
            );
        }
    }
    format!("{fault:?}")
}

/// Runs a test while a client inserts rows.
fn with_client(database: &Database, test: impl FnOnce()) {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| database.insert_until(&is_over));
        test();
    });
}

#[test]
fn every_start_of_postgresql_has_every_acknowledged_row() {
    let mut cluster = form_cluster();
    let database = Database::deploy(&cluster);
    let count = setting("QUORATE_FAULTS").map_or(FAULTS.len(), |count| usize::try_from(count).unwrap());
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let mut random = SmallRng::seed_from_u64(seed);
    let mut done = BTreeMap::<String, u32>::new();
    with_client(&database, || {
        let mut previous = database.await_write();
        for round in 0..count {
            let fault = *FAULTS.get(round).unwrap_or_else(|| &FAULTS[random.random_range(0..FAULTS.len())]);
            let before = database.await_write();
            println!(
                "QUORATE_SEED={seed}, fault {round}: {fault:?} while it runs on {}",
                cluster.name(before)
            );
            *done.entry(inflict(&mut cluster, &database, fault, previous, &mut random)).or_default() += 1;
            cluster.await_whole();
            await_operations(&cluster);
            if database.await_write() != before {
                previous = before;
            }
        }
    });
    println!("{count} faults: {done:?}; {} rows, none missing at any start", database.expect_rows(0, || {}));
}

#[test]
fn three_hosts_are_rebooted_in_turn_by_drain_and_uncordon_alone() {
    let mut cluster = form_cluster();
    let database = Database::deploy(&cluster);
    let file = cluster.dir.path().join("web.json");
    let web = json!({"name": "web", "replicas": 3, "spec": {"command": ["sleep", "999"]}, "placement": {"spread": "require"}});
    std::fs::write(&file, web.to_string()).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    let count_replicas = |cluster: &Cluster, at| {
        let rows = await_some("instances are listed", || cluster.instances(at));
        rows.iter().filter(|row| row["service"] == "web" && row["state"] == "running").count()
    };
    with_client(&database, || {
        for host in 0..3 {
            let asked = (host + 1) % 3;
            database.await_write();
            let drained = cluster.run(asked, &["drain", cluster.name(host), "--wait"]);
            assert!(drained.status.success(), "{drained:?}");
            assert_eq!(count_replicas(&cluster, asked), 2);
            cluster.power_off(host);
            assert_ne!(database.await_write(), host);
            cluster.boot(host);
            cluster.await_whole();
            cluster.done(asked, &["uncordon", cluster.name(host)]);
        }
        await_some("all is well again", || {
            let status = cluster.json(0, &["status"])?;
            if count_replicas(&cluster, 0) == 3 { Ok(()) } else { Err(status.to_string()) }
        });
        database.await_write();
    });
}
