//! `quorate doctor` on healthy and on faulty hosts.

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::Cluster;

/// Returns the findings of a node's doctor about a subject, and checks that the exit code shows whether
/// anything is wrong.
fn findings(cluster: &Cluster, at: usize, about: &str) -> Vec<Value> {
    let output = cluster.run(at, &["-o", "json", "doctor"]);
    let said: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
    let all = said["items"].as_array().unwrap();
    let is_wrong = all.iter().any(|found| found["level"] == "wrong");
    assert_eq!(output.status.code(), Some(i32::from(is_wrong)), "{said}");
    all.iter().filter(|found| found["about"] == about).cloned().collect()
}

#[test]
fn a_node_that_is_not_reached_is_named_with_its_ports() {
    let mut cluster = Cluster::formed(3);
    await_some("every port is reached", || match findings(&cluster, 0, "port") {
        ports if ports.len() == 4 && ports.iter().all(|port| port["level"] == "ok") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let clocks = findings(&cluster, 0, "clock");
    assert!(clocks.len() == 2 && clocks.iter().all(|clock| clock["level"] == "ok"), "{clocks:?}");
    assert_eq!(findings(&cluster, 0, "notify")[0]["level"], "note");

    let name = cluster.node(0, 1).unwrap()["name"].as_str().unwrap().to_owned();
    cluster.kill(1);
    let ports = findings(&cluster, 0, "port");
    let is_of_dead = |port: &Value| port["text"].as_str().unwrap().starts_with(&name);
    let is_told = |port: &Value| (port["level"] == "wrong") == is_of_dead(port);
    assert!(ports.len() == 4 && ports.iter().all(is_told), "{ports:?}");

    let nodes = findings(&cluster, 1, "node");
    assert!(nodes[0]["text"].as_str().unwrap().contains("does not run"), "{nodes:?}");
}

#[test]
fn a_missed_write_is_a_problem_until_its_record_is_removed() {
    let mut cluster = Cluster::formed(1);
    cluster.kill(0);
    let record = cluster.data(0).join("missed-write");
    std::fs::write(&record, "orders.ibd").unwrap();
    cluster.start(0, &[]);
    cluster.await_text("alerts", "missed a write to orders.ibd");
    assert_eq!(findings(&cluster, 0, "copies")[0]["level"], "wrong");
    std::fs::remove_file(record).unwrap();
    await_some("the problem ends", || {
        let problems = cluster.json(0, &["alerts"])?.to_string();
        if problems.contains("orders.ibd") { Err(problems) } else { Ok(()) }
    });
}
