//! State folders on real nodes: an instance waits for its data, nothing is overwritten, and data can
//! move without an instance.

use std::fs;
use std::path::PathBuf;

use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use crate::cluster::plans::{await_plan, list_steps};
use crate::cluster::rig::Cluster;

/// Appends the node's name to a file in the state folder at each start.
const VISIT: &str = r#"echo "$QUORATE_NODE" >> "$QUORATE_STATE_DIR/visits""#;

fn deploy_db(cluster: &Cluster, node: &str) {
    let spec = json!({"command": ["sh", "-c", format!("{VISIT}; exec sleep 999")]});
    let placement = json!({"affinity": [format!("node == {node}")]});
    let db = json!({"name": "db", "state": "data", "spec": spec, "placement": placement, "stop": {"grace": "200ms"}});
    cluster.deploy(0, &db.to_string());
}

fn state_dir(cluster: &Cluster, at: usize, service: &str) -> PathBuf {
    cluster.data(at).join(format!("instances/{service}.0/data"))
}

/// Waits until the state folder on node `at` records visits to these nodes. A restart in place counts
/// as the same visit.
#[track_caller]
pub(super) fn await_visits(cluster: &Cluster, at: usize, wanted: &[&str]) {
    await_some(&format!("the data have been on {wanted:?}"), || {
        let text = fs::read_to_string(state_dir(cluster, at, "db").join("visits")).unwrap_or_default();
        let mut visits: Vec<&str> = text.lines().collect();
        visits.dedup();
        if visits == wanted { Ok(()) } else { Err(text) }
    });
}

pub(super) fn describe_data(cluster: &Cluster, instance: &str) -> Value {
    let listed = await_some("data are listed", || cluster.json(0, &["state", instance]));
    listed["items"][0].clone()
}

#[test]
fn an_instance_waits_for_its_data_until_an_operator_takes_a_copy_and_nothing_is_overwritten() {
    let mut cluster = Cluster::formed(3);
    deploy_db(&cluster, "n2");
    await_visits(&cluster, 1, &["n2"]);
    cluster.done(0, &["migrate", "db/0", "--to", "n3", "--wait"]);
    await_visits(&cluster, 2, &["n2", "n3"]);
    let pid = cluster.running(0, "db", 1)[0]["pid"].as_u64().unwrap();
    cluster.kill(2);
    cluster.await_text("why db/0", "its newest data are on n3");
    cluster.await_text("alerts", "db/0");
    cluster.await_text("state db/0", "--use-copy n2");
    assert!(!cluster.run(0, &["state", "db/0", "--use-copy", "n2"]).status.success(), "it has to be typed");
    cluster.done(0, &["state", "db/0", "--use-copy", "n2", "--confirm", "db/0"]);
    // The old instance has no deadline, so the choice waits for proof that it has ended.
    cluster.await_text("why db/0", "quorate attest n3");
    crate::cluster::rig::send(u32::try_from(pid).unwrap(), rustix::process::Signal::KILL);
    await_some("the attestation is accepted", || {
        cluster.json(0, &["attest", "n3", "--dead", "--reason", "it was killed"])
    });
    assert_eq!(cluster.running(0, "db", 1)[0]["node"], "n2");
    await_visits(&cluster, 1, &["n2"]);
    cluster.await_text("audit", "state db/0 --use-copy n2");

    // A move to the node that has the displaced data sets those data aside, and an operator can restore them.
    cluster.start(2, &[]);
    cluster.ready(2);
    fs::write(state_dir(&cluster, 1, "db").join("visits"), "meanwhile\n").unwrap();
    cluster.done(0, &["migrate", "db/0", "--to", "n3", "--wait"]);
    await_visits(&cluster, 2, &["meanwhile", "n3"]);
    assert_eq!(describe_data(&cluster, "db/0")["displaced"].as_array().unwrap().len(), 1);
    let first = describe_data(&cluster, "db/0")["displaced"][0]["generation"].clone();
    cluster.await_text("deleted", "db/0");
    cluster.done(0, &["state", "db/0", "--use-copy", "n3", "--confirm", "db/0"]);
    await_visits(&cluster, 2, &["n2", "n3"]);
    // The folder is in place before the leader confirms it.
    await_some("only the data from meanwhile are displaced", || {
        let data = describe_data(&cluster, "db/0");
        let is_exchanged =
            matches!(&data["displaced"].as_array().unwrap()[..], [one] if one["generation"] != first);
        if is_exchanged { Ok(()) } else { Err(data.to_string()) }
    });
}

#[test]
fn an_instance_whose_folder_was_removed_starts_neither_in_place_nor_anew() {
    let cluster = Cluster::formed(1);
    deploy_db(&cluster, "n1");
    await_visits(&cluster, 0, &["n1"]);
    let pid = cluster.running(0, "db", 1)[0]["pid"].as_u64().unwrap();
    let folder = state_dir(&cluster, 0, "db");
    fs::remove_dir_all(&folder).unwrap();
    crate::cluster::rig::send(u32::try_from(pid).unwrap(), rustix::process::Signal::KILL);
    cluster.await_text("why db/0", "its state folder of generation");
    cluster.done(0, &["stop", "db", "--wait"]);
    deploy_db(&cluster, "n1");
    cluster.await_text("why db/0", "n1 cannot provide its data");
    assert!(!folder.exists());
    cluster.done(0, &["state", "db/0", "--empty", "--confirm", "db/0"]);
    await_visits(&cluster, 0, &["n1"]);
}

#[test]
fn a_job_keeps_its_data_through_a_retry_and_a_drain() {
    let cluster = Cluster::formed(3);
    let fails = cluster.dir.path().join("fails");
    let script = r#"rm "$0" 2>/dev/null && exit 1; echo "$QUORATE_RUN" >> "$QUORATE_STATE_DIR/done""#;
    let retries = json!({"max": 1, "backoff": "100ms..100ms"});
    let job = json!({"job": "cursor", "state": "data", "retries": retries, "spec": {"command": ["sh", "-c", script, fails]}});
    cluster.deploy(0, &job.to_string());
    let find_home = || cluster.place(&describe_data(&cluster, "cursor/0")["node"]);
    cluster.done(0, &["job", "run", "cursor", "--wait"]);
    fs::write(&fails, "").unwrap();
    cluster.done(0, &["job", "run", "cursor", "--wait"]);
    let first = cluster.members[find_home()].name.clone();
    // Data that move without an instance are a step that no instance takes.
    await_plan(&cluster, &format!("drain {first}"), |plan| {
        list_steps(plan, "other", "").iter().any(|text| text.contains("cursor/0") && text.contains(&first))
    });
    cluster.done(0, &["drain", &first, "--wait"]);
    let home = find_home();
    assert_ne!(cluster.members[home].name, first);
    cluster.done(0, &["job", "run", "cursor", "--wait"]);
    assert_eq!(fs::read_to_string(state_dir(&cluster, home, "cursor").join("done")).unwrap(), "1\n2\n3\n");
}

#[test]
fn data_that_moved_without_an_instance_are_kept_when_their_service_is_deleted() {
    let cluster = Cluster::formed(3);
    deploy_db(&cluster, "n2");
    await_visits(&cluster, 1, &["n2"]);
    cluster.done(0, &["stop", "db", "--wait"]);
    cluster.done(0, &["migrate", "db/0", "--to", "n3", "--wait"]);
    await_visits(&cluster, 2, &["n2"]);
    cluster.done(0, &["delete", "db", "--wait"]);
    await_some("n3 puts them aside", || {
        if state_dir(&cluster, 2, "db").exists() { Err("still in place".to_owned()) } else { Ok(()) }
    });
    deploy_db(&cluster, "n2");
    await_visits(&cluster, 2, &["n2", "n3"]);
}
