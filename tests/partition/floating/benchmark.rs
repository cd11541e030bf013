//! Measures the time from the death of a host, or from a failing check, to the client's next answer, and compares it with
//! keepalived on the same hosts. QUORATE_ROUNDS sets the number of faults for each.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::json;

use super::site::{ADDRESS, NGINX, Site};
use super::witnesses::Witnesses;
use crate::partition::rig::{measure, setting};

const KEEPALIVED: &str = "/usr/sbin/keepalived";

/// Starts keepalived and nginx on a host. With keepalived, nginx runs on every host all the time. `check` is empty, or
/// defines a script of that name.
fn start_keepalived(site: &Site, at: usize, check: &str) -> Child {
    let folder = tempfile::tempdir_in(site.0.dir.path()).unwrap().keep();
    let track = if check.is_empty() { "" } else { "track_script {\ncheck\n}\n" };
    let file = format!(
        "{check}vrrp_instance web {{\ninterface mgmt\nvirtual_router_id 1\n{track}virtual_ipaddress {{\n{ADDRESS}\n}}\n}}\n"
    );
    std::fs::write(folder.join("conf"), file).unwrap();
    let script = format!("{KEEPALIVED} -nlGP -f $PWD/conf -p $PWD/pid -r $PWD/vrrp 2>log &\n{NGINX}");
    let mut command = Command::new("sh");
    command
        .args(["-c", &script])
        .current_dir(&folder)
        .env("QUORATE_NODE", site.0.name(at))
        .stdout(Stdio::null());
    let child = site.0.lab.within(at, || command.spawn()).unwrap();
    await_some("keepalived is a backup", || {
        let log = std::fs::read_to_string(folder.join("log")).unwrap_or_default();
        if log.contains("Entering BACKUP") { Ok(()) } else { Err(log) }
    });
    child
}

/// Kills the host with the address. Returns that host and the time until another one answers.
fn measure_death(site: &Site, witnesses: &Witnesses) -> (usize, Duration) {
    // The host should die at a random time between two heartbeats.
    std::thread::sleep(Duration::from_millis(rand::random_range(1_000..2_000)));
    let holder = witnesses.await_holder();
    let began = Instant::now();
    site.kill_host(holder);
    (holder, witnesses.await_answer(began, |host| host != holder).1)
}

#[test]
#[ignore = "long: tests/long.sh keepalived"]
fn timed_an_address_fails_over_about_as_quickly_as_with_keepalived() {
    require("keepalived", std::path::Path::new(KEEPALIVED).exists());
    let site = Site::prepared();
    let witnesses = Witnesses::start(&site.0.lab, ADDRESS);
    let mut children: Vec<Child> = (0..3).map(|at| start_keepalived(&site, at, "")).collect();
    let peer = measure("keepalived", || {
        witnesses.await_holder();
        let (dead, time) = measure_death(&site, &witnesses);
        site.plug(dead, true);
        children.push(start_keepalived(&site, dead, ""));
        time
    });
    drop((witnesses, site));
    for mut child in children {
        child.wait().unwrap();
    }

    let measure_profile = |profile: &str| {
        let mut site = Site::prepared();
        site.use_profile(profile);
        site.0.form_of(&[0, 1, 2]);
        site.deploy(json!({}));
        let witnesses = Witnesses::start(&site.0.lab, ADDRESS);
        let planned = measure(
            &format!("a planned move with the profile {profile}, including the start of nginx"),
            || {
                site.await_calm();
                let holder = witnesses.await_holder();
                site.0.done(0, &["migrate", "web", "--wait"]);
                witnesses.await_answer(Instant::now(), |host| host != holder);
                witnesses.last_handover()
            },
        );
        assert!(planned < 2.0, "{planned}");
        measure(&format!("Quorate with the profile {profile}"), || {
            site.await_calm();
            let leader = await_some("a leader", || site.0.leader(0));
            let (dead, time) = measure_death(&site, &witnesses);
            // A new leader measures a node's silence from its own election, so the leader's death takes longer.
            println!(
                "  the host of {}: {time:.2?}",
                if dead == leader { "the leader" } else { "a follower" }
            );
            site.boot_host(dead);
            time
        })
    };
    let lan = measure_profile("lan");
    println!("the profile lan takes {:.2} times as long as keepalived", lan / peer);
    // A single round varies by a heartbeat interval and an election.
    assert!(lan < peer + 3.0, "{lan} beside {peer}");
    let default = measure_profile("default");
    assert!(default < 10.0, "{default}");
}

/// Makes the check fail on the host with the address. Returns the time until another host answers.
fn measure_failed_check(site: &Site, witnesses: &Witnesses) -> Duration {
    // The check should begin to fail at a random time between two of its runs.
    std::thread::sleep(Duration::from_millis(rand::random_range(2_000..3_000)));
    let holder = witnesses.await_holder();
    let flag = site.0.dir.path().join(format!("sick.{}", site.0.name(holder)));
    let began = Instant::now();
    std::fs::write(&flag, "").unwrap();
    let (_, time) = witnesses.await_answer(began, |host| host != holder);
    std::fs::remove_file(flag).unwrap();
    time
}

#[test]
#[ignore = "long: tests/long.sh checks"]
fn timed_an_address_leaves_a_failing_check_as_quickly_as_with_keepalived() {
    require("keepalived", std::path::Path::new(KEEPALIVED).exists());
    let site = Site::prepared();
    let witnesses = Witnesses::start(&site.0.lab, ADDRESS);
    let flag = site.0.dir.path().join("sick");
    let start = |at| {
        let script = format!("script \"/usr/bin/test ! -e {}.{}\"", flag.display(), site.0.name(at));
        let check = format!("vrrp_script check {{\n{script}\nuser root\ninterval 1\nfall 2\n}}\n");
        start_keepalived(&site, at, &check)
    };
    let children: Vec<Child> = (0..3).map(start).collect();
    let peer = measure("keepalived", || {
        witnesses.await_holder();
        measure_failed_check(&site, &witnesses)
    });
    drop((witnesses, site));
    for mut child in children {
        child.wait().unwrap();
    }

    let mut site = Site::prepared();
    site.use_profile("default");
    site.0.form_of(&[0, 1, 2]);
    let witnesses = Witnesses::start(&site.0.lab, ADDRESS);
    let check = format!("test ! -e {}.$QUORATE_NODE", site.0.dir.path().join("sick").display());
    let health =
        json!({"exec": {"command": ["sh", "-c", check]}, "interval": "1s", "timeout": "1s", "failures": 2});
    let shapes = [
        ("one instance, which has to start first", json!({"health": health, "restart": {"move_after": 1}})),
        ("an instance on each host", json!({"health": health, "replicas": 3, "exclusive": false})),
    ];
    for (shape, keys) in shapes {
        site.deploy(keys);
        let own = measure(&format!("Quorate with {shape}"), || {
            // A new version forgets the earlier failures, after which a single instance would stop moving.
            site.0.done(0, &["restart", "web", "--wait"]);
            site.await_calm();
            measure_failed_check(&site, &witnesses)
        });
        println!("that takes {:.2} times as long as keepalived", own / peer);
        // A single round varies by the interval of the check.
        let slack = if setting("QUORATE_ROUNDS").is_some() { 0.0 } else { 1.5 };
        assert!(own <= peer + slack, "{own} beside {peer}");
        site.0.done(0, &["delete", "web"]);
        site.await_words(&["services"], "no services");
    }
    assert_eq!(witnesses.count_double_answers(), 0);
}
