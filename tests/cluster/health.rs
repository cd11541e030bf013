//! What a real node reports about instances that start slowly, keep exiting, or find their port in use.

use std::net::TcpListener;

use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, QUORATE, free_ports};

/// Waits until the output of `why` contains all of these texts.
#[track_caller]
fn why_says(cluster: &Cluster, subject: &str, wanted: &[&str]) {
    await_some(&format!("why {subject} says {wanted:?}"), || {
        let output = cluster.run(0, &["why", subject]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if wanted.iter().all(|words| text.contains(words)) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn healthy_means_that_the_instance_itself_works_and_lasts() {
    let cluster = Cluster::formed(1);
    let slow = free_ports(1)[0];
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let held = other.local_addr().unwrap().port();
    cluster.deploy(
        0,
        &format!(
            "name: slow\n\
             spec: {{command: [{QUORATE}, workload, --http, \"127.0.0.1:{slow}\", --slow-start, \"5\"]}}\n\
             health: {{http: {{port: {slow}, path: /healthz}}, interval: 200ms, failures: 1}}\n\
             ---\n\
             name: brief\nspec: {{command: [/bin/sh, -c, 'sleep 0.3; exit 3']}}\n\
             health: {{min_uptime: 3s}}\nrestart: {{backoff: 10ms..50ms}}\n\
             ---\n\
             name: held\nspec: {{command: [sleep, \"1000\"]}}\nhealth: {{tcp: {{port: {held}}}, interval: 100ms}}\n"
        ),
    );
    why_says(
        &cluster,
        "slow/0",
        &["still starting: ", &format!("127.0.0.1:{slow}"), "raise health.start_period"],
    );
    why_says(
        &cluster,
        "held",
        &[&format!("port {held} is held by "), &format!("(pid {})", std::process::id())],
    );
    await_some("it was started again three times, and never healthy", || {
        let row = cluster.instances(0, "brief")?.pop().ok_or("no instance")?;
        let is_good = ["healthy", "unchecked"].contains(&row["health"].as_str().unwrap_or_default());
        assert!(row["state"] != "running" || !is_good, "{row}");
        if row["restarts"].as_u64() >= Some(3) { Ok(()) } else { Err(row.to_string()) }
    });
    let row = await_some("the slow one is healthy", || {
        let row = cluster.instances(0, "slow")?.pop().ok_or("no instance")?;
        if row["health"] == "healthy" { Ok(row) } else { Err(row.to_string()) }
    });
    assert_eq!(row["restarts"], 0, "a start of some seconds is no failure: {row}");
    why_says(&cluster, "slow/0", &[&format!("http://127.0.0.1:{slow}/healthz answered 200")]);
}
