//! Tests that a decision ends with its situation, and that a log of release 0.12 replays as it did.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::DiskId;
use quorate_model::level::FeatureLevel;
use quorate_model::primary::MemberDuty;
use quorate_model::units::Millis;

use super::recovery_tests::forced;
use super::testkit::{Cluster, admission, node, service, slot};
use crate::StackRecord;
use crate::command::{Command, DataChange, HoldChange, NodeAdmission, PrimaryChange, SwitchRequest};
use crate::primaries::RoleHolder;

/// Runs `db/0` with data on n1, at each level. `is_pending` has to hold at the earlier level only.
fn assert_lapses(more: &str, is_pending: impl Fn(&mut Cluster) -> bool) {
    assert!(is_pending(&mut start_db(FeatureLevel::V0_12, more)));
    assert!(!is_pending(&mut start_db(FeatureLevel::V0_13, more)));
}

fn start_db(level: FeatureLevel, more: &str) -> Cluster {
    let mut cluster = Cluster::of(&["n1", "n2"]);
    cluster.state.level = level;
    cluster.deploy("db", &format!("state: data\n{more}"));
    let generation = cluster.grant("db/0", "n1");
    change(&mut cluster, DataChange::Confirm { generation, base: None });
    cluster
}

fn change(cluster: &mut Cluster, change: DataChange) {
    cluster.ok(Command::ChangeData(slot("db/0"), change));
}

fn has_choice(cluster: &Cluster) -> bool {
    cluster.state.data.get(&slot("db/0")).unwrap().choice.is_some()
}

#[test]
fn other_data_that_were_chosen_for_a_lost_node_lapse_with_its_return() {
    for has_new_log in [false, true] {
        assert_lapses("", |cluster| {
            cluster.lose("n1");
            change(cluster, DataChange::StartEmpty);
            if has_new_log {
                cluster.ok(Command::AdmitNode(NodeAdmission {
                    disk: DiskId("new".to_owned()),
                    ..admission("n1")
                }));
            } else {
                cluster.rejoin("n1", "boot-n1", Vec::new()).unwrap();
            }
            has_choice(cluster)
        });
    }
}

#[test]
fn other_data_that_were_chosen_beside_the_newest_outlast_a_loss() {
    let mut cluster = start_db(FeatureLevel::V0_13, "");
    change(&mut cluster, DataChange::StartEmpty);
    cluster.lose("n1");
    cluster.rejoin("n1", "boot-n1", Vec::new()).unwrap();
    assert!(has_choice(&cluster));
}

#[test]
fn a_switchover_lapses_with_a_loss_a_return_a_hold_and_a_stop() {
    let endings: [fn(&mut Cluster); 4] = [
        |cluster| _ = cluster.lose("n1"),
        |cluster| _ = cluster.rejoin("n2", "boot-n2", Vec::new()).unwrap(),
        |cluster| _ = cluster.ok(Command::StopService { service: service("db") }),
        |cluster| {
            let hold = HoldChange::Begin { span: Millis(60_000), reason: "repair".to_owned() };
            cluster.ok(Command::ChangeHold(service("db"), hold));
        },
    ];
    for end_situation in endings {
        assert_lapses("replicas: 3\nprimary: {hooks: [a]}", |cluster| {
            let generation = cluster.grant("db/1", "n2");
            cluster.ok(Command::ChangeData(slot("db/1"), DataChange::Confirm { generation, base: None }));
            cluster.lose("n2");
            let holder = RoleHolder {
                slot: slot("db/0"),
                token: cluster.claims("db/0")[0].token,
                restart: 0,
                node: node("n1"),
                address: Default::default(),
                duty: MemberDuty::Lead,
            };
            cluster.state.primaries.update(&service("db"), |record| record.holder = Some(holder));
            let request = SwitchRequest { to: None, accepts_loss: true };
            cluster.ok(Command::ChangePrimary(service("db"), PrimaryChange::Request(request)));
            end_situation(cluster);
            cluster.state.primaries.get(&service("db")).unwrap().request.is_some()
        });
    }
}

#[test]
fn a_requested_restore_lapses_with_a_deploy_that_names_no_repository() {
    assert_lapses("", |cluster| {
        change(cluster, DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false });
        cluster.deploy("db", "state: data\npriority: high");
        cluster.state.find_open_restore(&slot("db/0")).is_some()
    });
}

#[test]
fn an_order_to_erase_a_volume_lapses_with_a_recovery() {
    assert_lapses("", |cluster| {
        let mut stack = StackRecord::default();
        stack.ledger.volumes.entry("rows".to_owned()).or_default().is_erasing = true;
        cluster.state.stacks.insert(service("db"), stack);
        cluster.ok(forced(&["n1"]));
        cluster.state.stacks.get(&service("db")).unwrap().ledger.volumes["rows"].is_erasing
    });
}
