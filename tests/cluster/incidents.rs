//! Nodes record incidents while nobody watches, and keep them across a restart.

use quorate_rig::wait::await_some;

use crate::cluster::rig::Cluster;

#[test]
fn a_lost_node_is_reported_by_a_node_that_has_restarted_alone() {
    let mut cluster = Cluster::formed(3);
    cluster.kill(2);
    let file = cluster.data(0).join("history/incidents.json");
    await_some("the loss is stored", || {
        let text = std::fs::read_to_string(&file).map_err(|error| error.to_string())?;
        if text.contains("n3 was lost") { Ok(()) } else { Err(text) }
    });
    cluster.kill(0);
    cluster.kill(1);
    // Without a quorum, the node cannot observe the loss again.
    cluster.start(0, &[]);
    await_some("the loss is listed", || {
        let list = cluster.json(0, &["incidents"])?;
        let mut affected =
            list["items"].as_array().unwrap().iter().flat_map(|item| item["affected"].as_array().unwrap());
        if affected.any(|row| row["subject"]["node"] == "n3") { Ok(()) } else { Err(list.to_string()) }
    });
    let report = cluster.run(0, &["incidents", "1"]);
    assert!(report.stdout.starts_with(b"# Incident of "), "{report:?}");
    assert!(cluster.json(0, &["incidents", "99"]).unwrap_err().contains("no incident 99"));
}
