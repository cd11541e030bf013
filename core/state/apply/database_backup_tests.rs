//! Tests that the restore of a database changes nothing before its seed has the backup, and cannot be undone afterwards.

use std::sync::Arc;

use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::level::FeatureLevel;
use quorate_model::primary::MemberDuty;
use quorate_model::room::{CopyRoom, DiskAmount};
use quorate_model::spec::{SpecDefaults, parse_service};

use super::testkit::{Cluster, node, service, slot};
use crate::command::{Command, DataChange, PrimaryChange, PrimaryStep};
use crate::primaries::RoleHolder;

fn change(member: &str, change: DataChange) -> Command {
    Command::ChangeData(slot(member), change)
}

fn start(cluster: &mut Cluster, member: &str, on: &str) {
    if let Some(claim) = cluster.claims(member).pop() {
        cluster.stop(member, claim.token);
        cluster.acknowledge(member, claim.token);
    }
    let generation = cluster.grant(member, on);
    cluster.ok(change(member, DataChange::Confirm { generation, base: None }));
}

fn list_duties(cluster: &Cluster) -> [Option<MemberDuty>; 3] {
    ["db/0", "db/1", "db/2"]
        .map(|member| cluster.state.find_duty(&slot(member), &cluster.claims(member)[0], 0))
}

/// `db/0` is away, `db/1` has downloaded the backup, and `db/2` is the primary.
fn with_download() -> Cluster {
    let mut cluster = Cluster::of(&["n1", "n2", "n3"]);
    cluster.state.level = FeatureLevel::V0_13;
    cluster.deploy("db", "replicas: 3\nstate: data\nprimary: {hooks: [hooks]}");
    for (member, on) in [("db/0", "n1"), ("db/1", "n2"), ("db/2", "n3")] {
        start(&mut cluster, member, on);
    }
    let file = "{name: db, database: redis, state: {backup: /backups}}";
    let database = parse_service(file, &SpecDefaults::default()).unwrap();
    cluster.state.services.update(&service("db"), |record| {
        let spec = Arc::make_mut(&mut record.spec);
        (spec.database, spec.state) = (database.database, database.state);
    });
    let (token, address) = (cluster.claims("db/2")[0].token, (String::new(), 0));
    let holder = RoleHolder {
        slot: slot("db/2"),
        token,
        restart: 0,
        node: node("n3"),
        address,
        duty: MemberDuty::Lead,
    };
    cluster.state.primaries.update(&service("db"), |record| record.holder = Some(holder));

    cluster.ok(change("db/0", DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false }));
    cluster.lose("n1");
    let request = cluster.state.find_open_restore(&slot("db/0")).unwrap().token;
    let answer = DataChange::AnswerRestore { request, found: Ok(BackupId(1)) };
    cluster.refused(change("db/0", answer.clone()));
    cluster.ok(change("db/1", answer));
    assert_eq!(cluster.state.find_restore_home(&slot("db/1")), Some(&node("n2")));
    assert_eq!(list_duties(&cluster)[2], Some(MemberDuty::Lead));
    assert_eq!(cluster.state.find_backup_primary(&service("db")), None);
    cluster
}

#[test]
fn a_restore_that_is_withdrawn_or_loses_its_seed_leaves_the_database_as_it_was() {
    let (mut withdrawn, mut stranded) = (with_download(), with_download());
    withdrawn.ok(change("db/0", DataChange::KeepCurrent));
    stranded.lose("n2");
    for cluster in [withdrawn, stranded] {
        assert!(cluster.state.data.values().all(|data| data.choice.is_none()));
        assert!(cluster.state.find_backup_primary(&service("db")).is_some());
        assert!(cluster.state.restore_requests.get(&slot("db/0")).unwrap().refusal.is_some());
    }
}

#[test]
fn once_the_seed_has_the_backup_no_member_can_offer_its_earlier_data() {
    let mut cluster = with_download();
    let round = cluster.state.primaries.get(&service("db")).unwrap().round;
    start(&mut cluster, "db/1", "n2");
    assert_eq!(list_duties(&cluster), [None; 3]);
    cluster.refused(Command::ChangePrimary(service("db"), PrimaryChange::Step(round, PrimaryStep::Settle)));
    cluster.refused(change("db/0", DataChange::KeepCurrent));

    start(&mut cluster, "db/2", "n3");
    cluster.ok(change("db/0", DataChange::KeepCurrent));
    assert_eq!(list_duties(&cluster), [None, Some(MemberDuty::Position), Some(MemberDuty::Position)]);
    let state = &cluster.state;
    assert_eq!(state.primaries.get(&service("db")).unwrap().seed(), Some(&slot("db/1")));
    assert!(!state.is_choice_for_loss_of(&slot("db/0"), &node("n1")));
    assert_eq!(state.choose_data_source(&slot("db/0"), &node("n1"), None), Ok(DataSource::Empty));
}

#[test]
fn each_replica_that_is_not_lost_needs_room_for_the_backup() {
    let cluster = with_download();
    let free = DiskAmount { bytes: 100, inodes: 100 };
    let room = CopyRoom::Measured { free, after_erasing: free };
    let check = |bytes| cluster.state.check_room_of_replicas(&slot("db/1"), bytes, |_| Some(room.clone()));
    assert_eq!(check(100), Ok(()));
    assert!(check(101).unwrap_err().contains("db/2 on n3"));
}
