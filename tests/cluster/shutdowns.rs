//! A node that is told that its host shuts down, by SIGPWR. `tests/hosts` shuts whole hosts down under systemd.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::rig::Cluster;

/// Counts in its state folder, and repeats each number in the journal. It stops only by SIGINT.
const COUNTER: &str = r#"
trap '' TERM; trap 'echo "$QUORATE_NODE signal" >>"$0"; exit' INT
count=$(cat "$QUORATE_STATE_DIR/count" 2>/dev/null || echo 0)
while :; do
  count=$((count + 1)); echo $count >"$QUORATE_STATE_DIR/count"; echo "$QUORATE_NODE $count" >>"$0"; sleep 0.05
done"#;

/// Deploys a critical counter on n2, with a standby copy that is always outdated. Returns its journal.
fn deploy_counter(cluster: &Cluster) -> PathBuf {
    let journal = cluster.write_text("journal", "");
    let counter = json!({
        "name": "counter",
        "priority": "critical",
        "state": {"dir": "data", "copies": 1, "every": "1h", "max_loss": "all"},
        "stop": {"signal": "SIGINT"},
        "after_stop": [["sh", "-c", r#"echo "$QUORATE_NODE after_stop" >>"$0""#, journal]],
        "spec": {"command": ["sh", "-c", COUNTER, journal]},
    });
    ["n1", "n3"].into_iter().for_each(|node| cluster.done(0, &["cordon", node]));
    cluster.deploy(0, &counter.to_string());
    await_count_on(&journal, "n2");
    ["n1", "n3"].into_iter().for_each(|node| cluster.done(0, &["uncordon", node]));
    journal
}

fn read_journal(journal: &Path) -> Vec<(String, String)> {
    let text = fs::read_to_string(journal).unwrap();
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(node, what)| (node.to_owned(), what.to_owned()))
        .collect()
}

#[track_caller]
fn await_count_on(journal: &Path, nodes: &str) {
    await_some(&format!("the counter runs on {nodes}"), || match read_journal(journal).pop() {
        Some((node, what)) if nodes.contains(&node) && what.parse::<u32>().is_ok() => Ok(()),
        last => Err(format!("{last:?}")),
    });
}

/// Checks that no number was lost or repeated, and returns the other lines.
#[track_caller]
fn check_counts(journal: &Path) -> Vec<String> {
    let (counts, others): (Vec<_>, Vec<_>) =
        read_journal(journal).into_iter().partition(|(_, what)| what.parse::<u32>().is_ok());
    for (at, (node, count)) in counts.iter().enumerate() {
        assert_eq!(*count, (at + 1).to_string(), "on {node}");
    }
    others.into_iter().map(|(node, what)| format!("{node} {what}")).collect()
}

#[test]
fn a_shutdown_moves_a_critical_instance_with_every_write_and_raises_no_alert() {
    let mut cluster = Cluster::formed(3);
    let journal = deploy_counter(&cluster);
    cluster.signal(1, Signal::POWER);
    assert_eq!(cluster.ended(1).0, 0);
    await_count_on(&journal, "n1 n3");
    assert_eq!(check_counts(&journal), ["n2 signal", "n2 after_stop"]);
    cluster.await_text("why n2", "n2 has shut down");
    assert_eq!(cluster.node(0, 1).unwrap()["shutdown"], "complete");
    let alerts = cluster.json(0, &["alerts"]).unwrap().to_string();
    assert!(!alerts.contains("node/n2"), "{alerts}");
    let events = cluster.list(0, "events").unwrap();
    let mut items = events["items"].as_array().unwrap().iter();
    let is_lost = items.any(|event| event["subject"] == "node n2" && event["kind"] == "node_lost");
    assert!(events.to_string().contains("n2 has shut down") && !is_lost, "{events}");

    cluster.start(1, &[]);
    await_some("n2 takes work again", || {
        let row = cluster.node(0, 1)?;
        if row["schedulable"] == true { Ok(()) } else { Err(row.to_string()) }
    });
}

#[test]
fn the_only_voter_of_two_nodes_hands_over_its_vote() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
    for (leaving, staying) in [(0, 1), (1, 0)] {
        await_some("the other node can take over", || {
            let row = cluster.node(leaving, staying)?;
            if row["schedulable"] == true && row["voter"] == false { Ok(()) } else { Err(row.to_string()) }
        });
        cluster.signal(leaving, Signal::POWER);
        assert_eq!(cluster.ended(leaving).0, 0);
        cluster.put(staying, "voter", &staying.to_string());
        cluster.start(leaving, &[]);
        cluster.ready(leaving);
        assert_eq!(cluster.get(leaving, "voter"), staying.to_string());
    }
}

#[test]
fn nodes_that_shut_down_together_keep_their_quorum_until_every_stop_is_recorded() {
    let mut cluster = Cluster::formed(3);
    let journal = deploy_counter(&cluster);
    (0..3).for_each(|at| cluster.signal(at, Signal::POWER));
    (0..3).for_each(|at| assert_eq!(cluster.ended(at).0, 0));
    let stops = check_counts(&journal);
    assert!(stops.last().is_some_and(|line| line.ends_with("after_stop")), "{stops:?}");
    (0..3).for_each(|at| cluster.start(at, &[]));
    await_count_on(&journal, "n1 n2 n3");
    check_counts(&journal);
    let events = cluster.list(0, "events").unwrap().to_string();
    assert!(
        ["n1", "n2", "n3"].iter().all(|node| events.contains(&format!("{node} has shut down"))),
        "{events}"
    );
}

#[test]
fn without_a_quorum_a_node_stops_its_critical_instance_by_itself_and_may_start_it_again() {
    let mut cluster = Cluster::formed(3);
    let journal = deploy_counter(&cluster);
    cluster.kill(0);
    cluster.kill(2);
    cluster.signal(1, Signal::POWER);
    assert_eq!(cluster.ended(1).0, 0);
    assert_eq!(check_counts(&journal).first().map(String::as_str), Some("n2 signal"));
    (0..3).for_each(|at| cluster.start(at, &[]));
    await_count_on(&journal, "n1 n2 n3");
    check_counts(&journal);
}
