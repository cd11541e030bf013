//! Whatever one node asks of another takes the segment that works.

use quorate_rig::wait::await_some;

use crate::partition::lab::{SEGMENTS, address};
use crate::partition::rig::Cluster;

const NOTES: &str = "name: notes
state: {dir: data}
spec: {command: [sh, -c, 'printf $QUORATE_NODE, >>data/visits; cat data/visits; echo; exec sleep 1000'], port: 8080}
";
const WEB: &str =
    "{name: web, replicas: 3, placement: {spread: require}, spec: {command: [sleep, '1000'], port: 8081}}";

/// Waits until the catalogue of node `at` lists the service only on this host.
#[track_caller]
fn await_only_host(cluster: &Cluster, at: usize, service: &str, host: &str) {
    await_some(&format!("{service} is listed only at {host}"), || {
        let listing = cluster.json(at, &["catalogue", service])?;
        match listing["endpoints"].as_array().map(Vec::as_slice) {
            Some([only]) if only["host"] == host => Ok(()),
            _ => Err(listing.to_string()),
        }
    });
}

/// A query fails unless it reaches every member that counts as alive.
fn await_gossip(cluster: &Cluster, at: usize) {
    await_some("a query reaches all three members", || {
        let members = cluster.json(at, &["members", "--status", "alive"])?;
        if members["items"].as_array().map(Vec::len) != Some(3) {
            return Err(members.to_string());
        }
        let output = cluster.run(at, &["query", "anybody"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[test]
fn with_either_segment_down_commands_reach_other_nodes_and_data_move() {
    let mut cluster = Cluster::prepared(3);
    (0..3).for_each(|at| cluster.edit_file(at, |text| text + "exec: {allow: admin}\ngossip: {port: 7946}\n"));
    cluster.form();
    cluster.deploy_file(0, WEB, &[]);
    cluster.deploy_file(0, NOTES, &[]);
    let first = cluster.await_output(0, &["logs", "notes/0"], ",");
    let mut home = (0..3).find(|at| first.contains(&format!("{},", cluster.name(*at)))).unwrap();
    for (dead, segment) in SEGMENTS.into_iter().enumerate() {
        let target = (home + 1) % 3;
        let third = (home + 2) % 3;
        cluster.lab.heal();
        await_only_host(&cluster, third, "notes", &address(home, 0).to_string());
        // This leaves a connection behind, which the cut may break.
        cluster.done(third, &["logs", "notes/0"]);
        cluster.lab.cut(|way| way.segment == dead);
        await_only_host(&cluster, third, "notes", &address(home, 1 - dead).to_string());
        if dead == 0 {
            await_only_host(&cluster, third, "web", &address(third, 0).to_string());
        }
        cluster.await_output(third, &["exec", "notes/0", "--", "echo", segment], segment);
        cluster.done(third, &["migrate", "notes", "--to", cluster.name(target), "--wait"]);
        let visits = format!("{},{},", cluster.name(home), cluster.name(target));
        cluster.await_output(third, &["logs", "notes/0"], &visits);

        // An upload succeeds only once a second node has the artifact.
        let file = cluster.dir.path().join(segment);
        std::fs::write(&file, segment).unwrap();
        cluster.done(third, &["publish", file.to_str().unwrap(), "--name", segment, "--version", "1"]);
        let follower = (await_some("there is a leader", || cluster.leader(third)) + 1) % 3;
        cluster.done(follower, &["raft", "transfer", cluster.name(follower)]);
        await_gossip(&cluster, third);
        home = target;
    }
}
