//! Replication takes the segment that works. The clients keep their way to all hosts.

use super::clients::CLIENT_HOST;
use super::connection::Dbms;
use super::replica_set::{ReplicaSet, prepare_hosts};
use crate::partition::lab::SEGMENTS;

fn replicate_with_each_segment_down(dbms: Dbms) {
    let set = ReplicaSet::of_recipe(prepare_hosts(dbms), dbms);
    set.await_whole();
    let lab = &set.site.0.lab;
    for dead in 0..SEGMENTS.len() {
        lab.heal();
        lab.cut(|way| way.segment == dead && way.from < CLIENT_HOST && way.to < CLIENT_HOST);
        // The first write may have reached the replicas before the cut.
        set.clients.await_write();
        set.clients.await_write();
        set.await_confirmed_writes_everywhere();
    }
    lab.heal();
    set.await_whole();
    assert_eq!(set.clients.find_two_primaries(), None);
}

#[test]
#[ignore = "long: tests/long.sh segments"]
fn postgres_replicates_with_either_segment_down() {
    replicate_with_each_segment_down(Dbms::Postgres);
}

#[test]
#[ignore = "long: tests/long.sh segments"]
fn redis_replicates_with_either_segment_down() {
    replicate_with_each_segment_down(Dbms::Redis);
}
