//! Live migration of a virtual machine between hosts with independent libvirt daemons. The guest prints a counter on
//! its console, so the output of both hosts shows whether it ever ran on both at once or was restarted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use serde_json::Value;

use super::machine::{domains, equipped, guest};
use crate::partition::rig::Cluster;

/// A migration speed in MiB/s that is slow enough for the test to interrupt the copy.
const SLOWLY: &str = "6";

pub fn read_console(cluster: &Cluster, at: usize) -> String {
    let bytes = std::fs::read(cluster.data(at).join("logs/vm.0/current")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the counter values that the guest printed on a host, in order.
pub fn beats(cluster: &Cluster, at: usize) -> Vec<u64> {
    let said = read_console(cluster, at);
    said.lines().filter_map(|line| line.trim().strip_prefix("beat ")?.parse().ok()).collect()
}

#[track_caller]
pub fn goes_on(cluster: &Cluster, at: usize) {
    let before = beats(cluster, at).len();
    await_some("the guest counts on", || {
        let now = beats(cluster, at).len();
        if now > before + 2 { Ok(()) } else { Err(format!("{now} beats in:\n{}", read_console(cluster, at))) }
    });
}

/// Runs `done`, and returns the longest time during which the guest printed nothing on any host.
fn longest_silence(cluster: &Cluster, done: impl FnOnce()) -> Duration {
    let consoles = [0, 1, 2].map(|at| cluster.data(at).join("logs/vm.0/current"));
    let ends = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            let mut last = Instant::now();
            let mut said = 0;
            while !ends.load(Ordering::Relaxed) {
                let now =
                    consoles.iter().map(|path| path.metadata().map_or(0, |about| about.len())).sum::<u64>();
                if now != said {
                    (longest, last, said) = (longest.max(last.elapsed()), Instant::now(), now);
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            longest
        });
        // The scope waits for the watcher, so a failure has to end it too.
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(done));
        ends.store(true, Ordering::Relaxed);
        if let Err(panic) = outcome {
            std::panic::resume_unwind(panic);
        }
        watching.join().unwrap()
    })
}

/// Starts a migration, and returns its operation id.
fn moves(cluster: &Cluster, to: usize) -> u64 {
    let begun =
        await_some("the move begins", || cluster.json(0, &["migrate", "vm/0", "--to", cluster.name(to)]));
    begun["operation"].as_u64().unwrap_or_else(|| panic!("{begun}"))
}

fn operation(cluster: &Cluster, id: u64) -> Result<Value, String> {
    let all = cluster.list(0, "operations")?;
    let items = all["items"].as_array().cloned().unwrap_or_default();
    items.into_iter().find(|one| one["id"] == id).ok_or_else(|| all.to_string())
}

/// Waits until an operation has ended, and returns its result.
#[track_caller]
fn result(cluster: &Cluster, id: u64) -> String {
    await_some("the move ends", || {
        let row = operation(cluster, id)?;
        row["result"].as_str().map(str::to_owned).ok_or_else(|| row.to_string())
    })
}

/// Waits until the migration has copied part of the machine, but not all of it.
#[track_caller]
fn half_way(cluster: &Cluster, id: u64) {
    await_some("the copy is under way", || {
        let row = operation(cluster, id)?;
        let done = row["bytes"].as_u64().unwrap_or(0);
        let total = row["bytes_total"].as_u64().unwrap_or(0);
        if row["phase"] == "copying" && done > 0 && done < total { Ok(()) } else { Err(row.to_string()) }
    });
}

pub fn slowly(cluster: &Cluster, at: usize) {
    let name = domains(cluster).unwrap().pop().unwrap();
    let mut command = cluster.host(at).command("virsh");
    let done =
        command.args(["-q", "-c", "qemu:///system", "migrate-setspeed", &name, SLOWLY]).status().unwrap();
    assert!(done.success());
}

#[test]
fn a_machine_moves_while_it_runs_and_stays_where_it_is_when_its_move_is_cancelled_or_its_target_dies() {
    let (mut cluster, parts) = equipped();
    let file = cluster.dir.path().join("vm.yaml");
    let placement = format!("placement: {{affinity: [\"node == {}\"]}}", cluster.name(1));
    std::fs::write(&file, format!("name: vm\n{}\n{placement}\n", guest(&cluster, &parts, "writes"))).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap()]);
    let home = await_some("the machine runs", || {
        let rows = cluster.instances(0)?;
        let row = rows.iter().find(|row| row["state"] == "running").ok_or_else(|| format!("{rows:?}"))?;
        let at = (0..cluster.count()).find(|at| row["node"] == cluster.name(*at));
        at.ok_or_else(|| row.to_string())
    });
    // Commands run on the first node, so that node must never be the one that dies.
    let to = if home == 1 { 2 } else { 1 };
    let other = 3 - to;
    goes_on(&cluster, home);

    let mut moved = 0;
    let silence = longest_silence(&cluster, || {
        moved = moves(&cluster, to);
        assert_eq!(result(&cluster, moved), "done");
        goes_on(&cluster, to);
    });
    let there = beats(&cluster, home);
    let here = beats(&cluster, to);
    let all: Vec<u64> = there.iter().chain(&here).copied().collect();
    let on = all.windows(2).all(|pair| pair[1] == pair[0] + 1);
    assert!(
        on && !there.is_empty() && !here.is_empty(),
        "it does not count on where it was: {there:?} {here:?}\nsource:\n{}\ntarget:\n{}",
        read_console(&cluster, home),
        read_console(&cluster, to)
    );
    let history = operation(&cluster, moved).unwrap()["history"].to_string();
    println!("the guest, which speaks five times a second, was silent for {silence:?} at most; {history}");
    assert!(history.contains("after a pause of"), "{history}");
    assert_eq!(domains(&cluster).unwrap().len(), 1);

    // A machine that arrived by live migration can be migrated again.
    let back = moves(&cluster, other);
    assert_eq!(result(&cluster, back), "done");
    goes_on(&cluster, other);
    let printed = *beats(&cluster, other).iter().max().unwrap();
    let disk = std::fs::read(cluster.data(other).join("instances/vm.0/disk/disk.raw")).unwrap();
    let stored: u64 = String::from_utf8_lossy(&disk[..20]).lines().next().unwrap().parse().unwrap();
    assert!(stored >= printed, "it does not write to its state folder: {stored} < {printed}");
    let (to, other) = (other, to);

    slowly(&cluster, to);
    let running = cluster.instances(0).unwrap();
    let cancelled = moves(&cluster, other);
    half_way(&cluster, cancelled);
    cluster.done(0, &["cancel", &cancelled.to_string()]);
    assert_eq!(result(&cluster, cancelled), "cancelled");
    goes_on(&cluster, to);
    await_some("nothing is left at the other end", || {
        let left = domains(&cluster)?;
        let data = cluster.data(other);
        let staged = std::fs::read_dir(data.join("staging")).map_or(0, Iterator::count);
        let disk = data.join(format!("instances/vm.0/move-{cancelled}.arrival.raw")).exists();
        if left.len() == 1 && staged == 0 && !disk {
            Ok(())
        } else {
            Err(format!("{left:?}, {staged}, {disk}"))
        }
    });

    let broken = moves(&cluster, other);
    half_way(&cluster, broken);
    cluster.power_off(other);
    let why = result(&cluster, broken);
    assert!(why.starts_with("failed: ") && why.contains(cluster.name(other)), "{why}");
    goes_on(&cluster, to);
    let same = |rows: &[Value]| (rows[0]["id"].clone(), rows[0]["pid"].clone(), rows[0]["node"].clone());
    assert_eq!(same(&cluster.instances(0).unwrap()), same(&running), "it was not touched");
}
