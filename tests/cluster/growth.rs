//! What keeps a growing cluster cheap: long plans go through the log in parts, and load reports go only to nodes that a
//! client is watching. Those nodes learn of a change at once.

use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::{Cluster, quorate};

fn bench(arguments: &[&str]) -> Value {
    let output = quorate().arg("bench").args(arguments).args(["-o", "json"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn a_leader_places_hundreds_of_instances_and_then_sends_no_more_than_it_hears() {
    let report =
        bench(&["cluster", "--nodes", "12", "--instances", "50", "--time", "3s", "--profile", "wan"]);
    let [sent, received] =
        ["sent_bytes_s", "received_bytes_s"].map(|key| report["idle"][key].as_u64().unwrap());
    // A leader that forwarded every report to every node would send eleven times as much as it receives.
    assert!(sent > 0 && sent < received * 2, "{report}");
}

#[test]
fn timed_an_idle_pass_and_the_view_of_one_change_take_a_fraction_of_a_look_at_everything() {
    let report = bench(&["scale", "--nodes", "60"]);
    let ms = |key: &str| report["rows"][0][key].as_f64().unwrap();
    assert!(ms("idle_pass_ms") * 20.0 < ms("full_pass_ms"), "{report}");
    assert!(ms("view_ms") * 20.0 < ms("first_view_ms"), "{report}");
}

#[test]
fn timed_a_follower_on_which_somebody_looks_hears_of_a_change_long_before_its_next_heartbeat() {
    let cluster = Cluster::formed(3);
    let leader = cluster.leader(0).unwrap();
    let watched = (leader + 1) % 3;
    let host = &cluster.members[(leader + 2) % 3].name;
    let flag = cluster.dir.path().join("broken");
    cluster.deploy(
        leader,
        &format!(
            "name: web\nspec: {{command: [sleep, \"1000\"]}}\nplacement: {{constraints: [\"node == {host}\"]}}\n\
             health: {{exec: {{command: [test, \"!\", -e, {flag:?}]}}, interval: 100ms, failures: 1}}\n\
             restart: {{policy: never}}\n"
        ),
    );
    let await_health = |is_healthy: bool| {
        await_some("the follower knows", || {
            let row = cluster.instances(watched, "web")?.pop().ok_or("no instance")?;
            if (row["health"] == "healthy") == is_healthy { Ok(()) } else { Err(row.to_string()) }
        });
    };
    await_health(true);
    cluster.done(leader, &["settings", "set", "heartbeat.timeout=100s", "heartbeat.interval=20s"]);
    await_some("its heartbeats are far apart", || {
        let row = cluster.node(watched, watched)?;
        if row["heard_ms"].as_u64() > Some(2_000) { Ok(()) } else { Err(row.to_string()) }
    });
    let broken = Instant::now();
    std::fs::write(&flag, "").unwrap();
    await_health(false);
    assert!(broken.elapsed() < Duration::from_secs(8), "{:?}", broken.elapsed());
}

#[test]
fn timed_a_leader_whose_process_is_gone_is_replaced_without_waiting_for_its_silence() {
    // With this profile, detecting a silent leader takes at least 2.75 s.
    let report = bench(&["failover", "--profile", "wan", "--rounds", "3"]);
    assert!(report["p50_ms"].as_f64().unwrap() < 2_000.0, "{report}");
}

#[test]
fn history_and_cockpit_are_measured_over_a_model_cluster() {
    let report = bench(&["history", "--nodes", "3", "--instances", "5", "--time", "15m"]);
    assert!(report["kept_hours"] == 0.25 && report["bytes"].as_u64().unwrap() < 200_000, "{report}");
    assert_eq!(bench(&["cockpit", "--nodes", "3", "--time", "0s"])["frames"].as_array().unwrap().len(), 4);
}
