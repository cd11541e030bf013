//! The graphs of a node outlive its death, and the restart of the node that has kept them.

use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::rig::Cluster;

/// The times of the points that a node has of n3.
fn list_recorded_times(cluster: &Cluster, at: usize) -> Result<Vec<u64>, String> {
    let graphs = cluster.json(at, &["history", "graphs", "n3", "--span", "1h", "--until", "now"])?;
    let [from, step] = ["from", "step_ms"].map(|field| graphs[field].as_u64().unwrap());
    let points = graphs["nodes"]["n3"].as_array().into_iter().flatten().enumerate();
    let recorded = points.filter(|(_, point)| point["disk_size_mib"].as_u64() > Some(0));
    let times = Vec::from_iter(recorded.map(|(index, _)| from + index as u64 * step));
    if times.is_empty() { Err(graphs.to_string()) } else { Ok(times) }
}

#[test]
fn a_node_that_has_restarted_alone_has_the_graphs_of_a_dead_one() {
    let mut cluster = Cluster::formed(3);
    let before = await_some("n1 has a point of n3", || list_recorded_times(&cluster, 0));
    cluster.kill(2);
    cluster.signal(0, Signal::TERM);
    cluster.ended(0);
    // Nobody is left who could send the points again.
    cluster.kill(1);
    cluster.start(0, &[]);
    let after = await_some("n1 has points of n3 again", || list_recorded_times(&cluster, 0));
    assert!(after.starts_with(&before), "{before:?} {after:?}");
    assert!(cluster.json(0, &["history", "graphs", "nobody"]).unwrap_err().contains("nobody"));
}
