//! Tests that a database which has lost most of its hosts is restored with one member, and that it can be withdrawn.

use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{SpecDefaults, parse_service};

use super::testkit::{Cluster, admission, node, service, slot};
use crate::Evidence;
use crate::command::{Command, DataChange, GoneHostStep};
use crate::primaries::SyncRule;

const ALONE: DataChange = DataChange::LeaveGoneHost(GoneHostStep::RestoreAlone);

fn change(member: &str, change: DataChange) -> Command {
    Command::ChangeData(slot(member), change)
}

fn start(cluster: &mut Cluster, member: &str, on: &str) {
    let generation = cluster.grant(member, on);
    cluster.ok(change(member, DataChange::Confirm { generation, base: None }));
}

fn attest(cluster: &mut Cluster, member: &str, name: &str) {
    cluster.lose(name);
    cluster.ok(Command::AttestDead { node: node(name), reason: "burnt".to_owned() });
    let evidence = Evidence::Attested { revision: cluster.state.revision };
    cluster.end(member, cluster.claims(member)[0].token, evidence).unwrap();
}

/// The wanted members, and the rule of the newest term.
fn read_size(cluster: &Cluster) -> (u32, SyncRule) {
    let state = &cluster.state;
    let wanted = state.count_replicas(state.services.get(&service("db")).unwrap());
    (wanted, state.primaries.get(&service("db")).unwrap().rule())
}

/// Only `db/2` on n3 is left, and it has made room for the restore of `db/0`.
fn begin_lone_restore(sync: &str) -> Cluster {
    let mut cluster = Cluster::of(&["n1", "n2", "n3"]);
    cluster.state.level = FeatureLevel::NEWEST;
    cluster.deploy("db", &format!("replicas: 3\nstate: data\nprimary: {{hooks: [hooks], sync: {sync}}}"));
    for (member, on) in [("db/0", "n1"), ("db/1", "n2"), ("db/2", "n3")] {
        start(&mut cluster, member, on);
    }
    let file = "{name: db, database: redis, state: {backup: /backups}}";
    let database = parse_service(file, &SpecDefaults::default()).unwrap();
    cluster.state.services.update(&service("db"), |record| {
        let spec = Arc::make_mut(&mut record.spec);
        (spec.database, spec.state) = (database.database, database.state);
    });
    cluster.state.primaries.update(&service("db"), |record| record.has_served = true);
    attest(&mut cluster, "db/0", "n1");
    cluster.ok(change("db/0", DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false }));
    // Two hosts can still confirm a write.
    cluster.refused(change("db/0", ALONE));
    attest(&mut cluster, "db/1", "n2");
    cluster.ok(change("db/0", ALONE));
    assert_eq!(read_size(&cluster), (1, SyncRule { members: 3, sync: 1 }));
    let token = cluster.claims("db/2")[0].token;
    cluster.stop("db/2", token);
    cluster.acknowledge("db/2", token);
    cluster
}

#[test]
fn a_database_on_too_few_hosts_is_restored_alone_and_grows_with_new_ones() {
    for (sync, sizes) in [("auto", [1, 3]), ("1", [2, 3])] {
        let mut cluster = begin_lone_restore(sync);
        start(&mut cluster, "db/0", "n3");
        assert_eq!(read_size(&cluster), (1, SyncRule { members: 1, sync: 0 }));
        assert_eq!(cluster.state.primaries.get(&service("db")).unwrap().seed(), Some(&slot("db/0")));
        for (name, size) in ["n4", "n5"].into_iter().zip(sizes) {
            cluster.ok(Command::AdmitNode(admission(name)));
            assert_eq!(read_size(&cluster).0, size, "sync: {sync}");
        }
        assert!(cluster.state.has_replaced_data(&slot("db/2")));
    }
}

#[test]
fn a_lone_restore_that_is_withdrawn_or_lapses_leaves_the_members_and_their_rule() {
    let (mut withdrawn, mut lapsed) = (begin_lone_restore("auto"), begin_lone_restore("auto"));
    withdrawn.ok(change("db/0", DataChange::KeepCurrent));
    lapsed.rejoin("n1", "again", Vec::new()).unwrap();
    for cluster in [withdrawn, lapsed] {
        assert_eq!(read_size(&cluster), (3, SyncRule { members: 3, sync: 1 }));
        assert!(cluster.state.data.values().all(|data| data.choice.is_none()));
    }
}
