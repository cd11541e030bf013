//! Tests of the cluster's repository, and of a rebuild from it.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{ClusterId, DiskId, Epoch, MachineId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::MaxLoss;
use quorate_model::units::WallMs;

use super::testkit::{Cluster, admission, node, service, slot, spec};
use crate::RecoveryCause;
use crate::command::{
    AssetChange, BackupSetting, ClusterBackupStep, Command, DataChange, NodeAdmission, Recovery,
};

fn set_repository(value: &str) -> Command {
    Command::SetBackupSettings(vec![BackupSetting::parse("backup.repository", value).unwrap()])
}

fn with_repository() -> Cluster {
    let mut cluster = Cluster::of(&["n1", "n2"]);
    cluster.state.level = FeatureLevel::NEWEST;
    cluster.state.max_loss = MaxLoss::Nothing;
    cluster.refused(set_repository("/b"));
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
    cluster.refused(Command::Deploy { spec: spec("db", "state: {dir: data, backup: {keep: 3}}") });
    cluster.ok(set_repository("/b"));
    cluster
}

fn start_on_n2(cluster: &mut Cluster, name: &str, keys: &str) {
    cluster.deploy(name, keys);
    let generation = cluster.grant(&format!("{name}/0"), "n2");
    cluster
        .ok(Command::ChangeData(service(name).first_slot(), DataChange::Confirm { generation, base: None }));
}

fn new_host(name: &str) -> NodeAdmission {
    let id = format!("new-{name}");
    NodeAdmission { disk: DiskId(id.clone()), machine: MachineId(id), ..admission(name) }
}

fn rebuild(cluster: &mut Cluster, founder: &str, is_drill: bool) {
    cluster.state = cluster.state.without_hosts("/b", is_drill, WallMs(1));
    let recovery = Recovery {
        cause: RecoveryCause::Restored { saved_at: WallMs(1) },
        latest_epoch: Epoch(0),
        last_revision: cluster.state.revision,
        new_cluster_id: Some(ClusterId(format!("of-{founder}"))),
        skips_operation_numbers: true,
        founding_node: Some(new_host(founder)),
        reason: "all hosts were lost".to_owned(),
    };
    cluster.ok(Command::Recover(recovery));
    assert_eq!(cluster.state.check_invariants(), Vec::<String>::new());
}

#[test]
fn the_setting_covers_what_names_no_repository_and_keeps_operators_apart() {
    let mut cluster = with_repository();
    for (keys, is_restricted, wanted) in [
        ("state: data", false, Some("/b/db.0")),
        ("state: data", true, Some("/b/operators/db.0")),
        ("state: {dir: data, backup: {exclude: [cache]}}", false, Some("/b/db.0")),
        ("state: {dir: data, backup: /own}", false, Some("/own/db.0")),
        ("state: {dir: data, backup: false}", false, None),
        ("", false, None),
    ] {
        let mut db = spec("db", keys);
        Arc::make_mut(&mut db).origin.restricted = is_restricted;
        let found = cluster.state.backup_policy_of(&db).map(|policy| policy.repository_of(&slot("db/0")));
        assert_eq!(found.as_deref(), wanted, "{keys}");
    }
    cluster.refused(Command::ChangeAsset("backup".parse().unwrap(), AssetChange::DeleteConfig));
}

#[test]
fn no_change_of_the_setting_lets_a_waiting_first_start_begin_empty() {
    let mut cluster = with_repository();
    cluster.deploy("db", "state: data");
    let generation = cluster.grant("db/0", "n1");
    cluster.refused(set_repository("off"));
    assert!(cluster.state.check_awaited_restore(&spec("db", "state: {dir: data, backup: false}")).is_err());
    cluster.state.check_awaited_restore(&spec("db", "state: data")).unwrap();
    cluster.ok(set_repository("/other"));
    cluster.refused(Command::ChangeData(slot("db/0"), DataChange::Confirm { generation, base: None }));
    assert!(cluster.state.check_empty_first_start(&slot("db/0")).is_err());
}

#[test]
fn lost_data_are_awaited_after_each_rebuild() {
    let mut cluster = with_repository();
    start_on_n2(&mut cluster, "db", "state: data");
    start_on_n2(&mut cluster, "bare", "state: {dir: data, backup: false}");
    for (founder, is_drill) in [("n1", false), ("m1", true)] {
        rebuild(&mut cluster, founder, is_drill);
        let state = &cluster.state;
        assert_eq!(state.list_hosts_by_age(), [node(founder)]);
        assert!(cluster.claims("db/0").is_empty() && state.awaits_lost_data(&slot("db/0")));
        assert!(state.check_empty_first_start(&slot("db/0")).is_err());
        assert!(state.choose_data_source(&slot("db/0"), &node(founder), None).is_ok());
        assert!(state.choose_data_source(&slot("bare/0"), &node(founder), None).is_err());
        assert_eq!(state.find_snapshot_place().is_none(), is_drill);
        assert_eq!(state.find_backup_time(&slot("db/0")).is_none(), is_drill);
    }
    assert_eq!(cluster.state.list_ancestors().len(), 2);
}

#[test]
fn a_rebuilt_cluster_waits_for_its_hosts_and_moves_only_pins_without_a_namesake() {
    for (second, heir) in [(Some("n2"), "n2"), (Some("m2"), "m2"), (None, "n1")] {
        let mut cluster = with_repository();
        start_on_n2(&mut cluster, "db", "state: data\nplacement: {constraints: ['node == n2']}");
        rebuild(&mut cluster, "n1", false);
        assert_eq!(cluster.state.count_awaited_hosts(), Some(1));
        let mut end = Command::Uncordon { node: node("n1") };
        if let Some(name) = second {
            cluster.ok(Command::AdmitNode(new_host(name)));
            end = Command::AdvanceClusterBackup(ClusterBackupStep::EndHostWait);
        }
        assert!(cluster.state.nodes.values().all(|record| record.cordoned));
        cluster.ok(end);
        assert!(cluster.state.nodes.values().all(|record| !record.cordoned));
        assert_eq!(
            cluster.state.services.get(&service("db")).unwrap().spec.placement.constraints[0].value,
            heir
        );
    }
}

#[test]
fn a_rebuilt_cluster_is_sized_like_a_new_one_and_grows_with_its_hosts() {
    let mut cluster = with_repository();
    cluster.ok(Command::AdmitNode(admission("n3")));
    cluster.deploy("web", "replicas: 3\nplacement: {spread: require}");
    let members = |sync: &str| format!("replicas: 3\nstate: data\nprimary: {{hooks: [hooks], sync: {sync}}}");
    for (name, sync) in [("auto", "auto"), ("stated", "1")] {
        cluster.deploy(name, &members(sync));
        for (ordinal, on) in ["n1", "n2", "n3"].into_iter().enumerate() {
            let member = format!("{name}/{ordinal}");
            let generation = cluster.grant(&member, on);
            cluster.ok(Command::ChangeData(slot(&member), DataChange::Confirm { generation, base: None }));
        }
        cluster.state.primaries.update(&service(name), |record| (record.has_served, record.term) = (true, 1));
    }
    cluster.state.level = FeatureLevel::V0_13;
    rebuild(&mut cluster, "m1", false);
    cluster.ok(Command::Uncordon { node: node("m1") });
    cluster.deploy("stated", &format!("{}\npriority: high", members("1")));
    let read = |cluster: &Cluster| {
        ["web", "auto", "stated"].map(|name| {
            let sync = cluster.state.primaries.get(&service(name)).map_or(0, |record| record.rule().sync);
            (cluster.state.count_replicas(cluster.state.services.get(&service(name)).unwrap()), sync)
        })
    };
    assert_eq!(read(&cluster), [(1, 0); 3]);
    assert_eq!(Vec::from_iter(cluster.state.data.keys()), [&slot("auto/0"), &slot("stated/0")]);
    cluster.ok(Command::AdmitNode(new_host("m2")));
    assert_eq!(read(&cluster), [(2, 0), (1, 0), (2, 1)]);
    // A deploy that states `sync` is no way back from a loss, so it is obeyed at once.
    cluster.deploy("auto", &members("1"));
    assert_eq!(read(&cluster), [(2, 0), (3, 1), (2, 1)]);
    cluster.ok(Command::AdmitNode(new_host("m3")));
    assert_eq!(read(&cluster), [(3, 0), (3, 1), (3, 1)]);
}
