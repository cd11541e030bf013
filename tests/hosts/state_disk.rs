//! State on a second disk that is absent at one boot, full at the next and back at the third. Each host's second disk is
//! a file with ext4, which `/etc/fstab` mounts.

use std::fs;

use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::fleet::Fleet;
use super::host::SHARED;

const ADD_DISK: &str = "truncate -s 24M $0 && mkfs.ext4 -q -m 0 $0 && mkdir -p /srv/state && \
                        echo $0 /srv/state ext4 loop,nofail 0 0 >>/etc/fstab && systemctl daemon-reload";
/// Small files take the blocks that a large one leaves.
const FILL_DISK: &str = "mount -o loop $0 /mnt && mkdir /mnt/filler && { cat /dev/zero >/mnt/filler/large; sync; \
                         for n in $(seq 500); do echo >/mnt/filler/$n || break; sync /mnt/filler/$n; done; umount /mnt; }";
/// Writes down how many rows each start finds, and creates them if there are none.
const DATABASE: &str = "cd $QUORATE_STATE_DIR; cat rows | wc -l >>$0; [ -e rows ] || seq 1000 >rows; sync rows; \
                        exec sleep infinity";

fn image_path(at: usize) -> String {
    format!("{SHARED}/disk{at}")
}

/// Waits until a command prints these words. Some commands also exit with an error when they report a problem.
#[track_caller]
fn await_words(fleet: &Fleet, at: usize, command: &[&str], words: &str) {
    await_some(&format!("{command:?} says {words:?}"), || {
        let (Ok(said) | Err(said)) = fleet.hosts[at].run(&[&["quorate"], command].concat());
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        if said.contains(words) { Ok(()) } else { Err(said) }
    });
}

#[track_caller]
fn await_sound_disks(fleet: &Fleet) {
    await_some("no node reports a problem with a disk", || {
        let nodes = fleet.list(0, "nodes")?;
        let is_sound = |node: &Value| node["state"] == "alive" && node["disk"].is_null();
        if nodes.iter().all(is_sound) { Ok(()) } else { Err(format!("{nodes:?}")) }
    });
}

/// Waits until the standby has all rows.
#[track_caller]
fn await_whole_copy(fleet: &Fleet, standby: usize) {
    await_some("the standby has all rows", || {
        let count = "cat /srv/state/quorate-*/standby/db.0/[ab]/rows | wc -l";
        let rows = fleet.hosts[standby].run(&["sh", "-c", count])?;
        if rows.trim() == "1000" { Ok(()) } else { Err(rows) }
    });
}

#[test]
fn a_state_disk_that_is_absent_then_full_then_back_costs_no_data_and_is_named_each_time() {
    let (home, standby) = (1, 2);
    let mut fleet = Fleet::with_package();
    for (at, host) in fleet.hosts.iter().enumerate() {
        host.done(&["sh", "-c", ADD_DISK, &image_path(at)]);
    }
    // The nodes start for the first time without their disks, and go on by themselves once those are mounted.
    fleet.form("state_disk: /srv/state");
    await_words(&fleet, 0, &["status"], "no disk is mounted at /srv/state; mount the disk");
    for host in &fleet.hosts {
        host.done(&["mount", "/srv/state"]);
    }
    let db = json!({
        "name": "db",
        "state": {"dir": "data", "copies": 1, "every": "1s", "pause": "5s", "max_loss": "0s"},
        "spec": {"command": ["sh", "-c", DATABASE, format!("{SHARED}/starts")]},
        "placement": {"constraints": ["node != n1"], "affinity": ["node == n2"]},
        "health": {"min_uptime": "1s"},
    });
    await_sound_disks(&fleet);
    fleet.hosts[0].done(&["quorate", "deploy", "--wait", "-f", &fleet.share("db.yaml", &db.to_string())]);
    await_whole_copy(&fleet, standby);

    // An orderly reboot would move the instance away first.
    fleet.cut_power(home);
    fs::rename(fleet.shared("disk1"), fleet.shared("unplugged")).unwrap();
    fleet.boot(&[home]);
    let absent = "its state disk is not mounted at /srv/state; mount the disk";
    await_words(&fleet, 0, &["why", "db/0"], &format!("n2 cannot provide its data: {absent}"));
    await_words(&fleet, 0, &["status"], absent);
    await_words(&fleet, home, &["doctor"], "its state disk is not mounted");
    fleet.await_nodes();
    let web = json!({"name": "web", "spec": {"command": ["sleep", "infinity"]}, "health": {"min_uptime": "1s"},
                     "placement": {"constraints": ["node == n2"]}});
    fleet.hosts[0].done(&["quorate", "deploy", "--wait", "-f", &fleet.share("web.yaml", &web.to_string())]);
    assert_eq!(
        fleet.hosts[home].done(&["ls", "-A", "/srv/state"]),
        "",
        "nothing is written to the mount point"
    );
    await_whole_copy(&fleet, standby);

    fleet.hosts[home].done(&["sh", "-c", FILL_DISK, &format!("{SHARED}/unplugged")]);
    fleet.cut_power(home);
    fs::rename(fleet.shared("unplugged"), fleet.shared("disk1")).unwrap();
    fleet.boot(&[home]);
    await_words(&fleet, 0, &["why", "db/0"], "its disk is full");
    await_words(&fleet, 0, &["status"], "n2 cannot store the data of services: its disk is full");
    await_whole_copy(&fleet, standby);

    fleet.hosts[home].done(&["sh", "-c", "rm -r /srv/state/filler && sync -f /srv/state"]);
    fleet.cut_power(home);
    fleet.boot(&[home]);
    await_words(&fleet, 0, &["status"], "2 of 2 instances healthy");
    await_sound_disks(&fleet);
    await_whole_copy(&fleet, standby);
    let starts = fs::read_to_string(fleet.shared("starts")).unwrap();
    let mut rows: Vec<&str> = starts.lines().collect();
    assert_eq!(rows.remove(0), "0");
    assert!(
        !rows.is_empty() && rows.iter().all(|count| *count == "1000"),
        "a start lacked its data: {starts}"
    );
}
