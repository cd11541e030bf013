//! Tests that no edit of `state.backup` lets an instance start empty while it waits for its first data.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::{BackupId, BackupNews, DataBackup};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::Token;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;

use super::testkit::{Cluster, slot, spec};
use crate::BackupNeed;
use crate::command::{AssetChange, Command, DataChange};

fn with(keys: &str) -> Arc<ServiceSpec> {
    spec("db", &format!("replicas: 2\nstate: {{dir: data, {keys}}}"))
}

fn deployed(keys: &str) -> Cluster {
    let mut cluster = Cluster::of(&["n1"]);
    cluster.state.level = FeatureLevel::NEWEST;
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
    cluster.ok(Command::Deploy { spec: with(keys) });
    cluster
}

fn confirm(generation: Token) -> Command {
    Command::ChangeData(slot("db/0"), DataChange::Confirm { generation, base: None })
}

fn may_start_empty(cluster: &Cluster) -> bool {
    cluster.state.check_empty_first_start(&slot("db/0")).is_ok()
}

#[test]
fn an_empty_repository_does_not_answer_for_the_one_that_a_first_start_was_waiting_for() {
    let mut cluster = deployed("backup: /a");
    cluster.grant("db/0", "n1");
    assert!(may_start_empty(&cluster));
    let allowed = ["backup: /b", "backup: /c", "backup: /b", "backup: /a"].map(|keys| {
        cluster.ok(Command::Deploy { spec: with(keys) });
        may_start_empty(&cluster)
    });
    assert_eq!(allowed, [false, false, false, true]);
}

#[test]
fn a_first_start_begins_again_with_a_corrected_repository() {
    let mut cluster = deployed("backup: /mistyped");
    let first = cluster.grant("db/0", "n1");
    cluster.ok(Command::Deploy { spec: with("backup: /corrected") });
    cluster.refused(confirm(first));
    cluster.stop("db/0", first);
    cluster.acknowledge("db/0", first);
    let second = cluster.grant("db/0", "n1");
    cluster.ok(Command::Deploy { spec: with("backup: {repository: /corrected, keep: 3}") });
    assert_eq!(cluster.state.find_backup_need(&slot("db/0"), second), Some(BackupNeed::FirstStart));
    cluster.ok(confirm(second));
}

#[test]
fn neither_an_interrupted_restore_nor_a_drill_ends_in_an_empty_start() {
    assert!(!may_start_empty(&deployed("backup: {repository: /b, read_only: true}")));

    let mut cluster = deployed("backup: /b");
    let generation = cluster.grant("db/0", "n1");
    let backup = DataBackup { id: BackupId(1), at: WallMs(0), bytes: 1, generation, other_cluster: None };
    let news = BackupNews::Restoring(backup);
    let change = DataChange::RecordBackups { generation, repository: "/b/db.0".to_owned(), news };
    cluster.ok(Command::ChangeData(slot("db/0"), change));
    assert!(!may_start_empty(&cluster));
}

#[test]
fn the_source_of_an_awaited_restore_stays_until_other_data_are_chosen() {
    let own = with("backup: /b");
    let mut cluster = deployed("backup: {repository: /b, from: live}");
    assert!(cluster.state.check_awaited_restore(&own).is_err());
    assert!(cluster.state.check_awaited_restore(&with("backup: {repository: /b, from: other}")).is_ok());

    cluster.grant("db/0", "n1");
    cluster.ok(Command::ChangeData(slot("db/0"), DataChange::StartEmpty));
    assert!(cluster.state.check_awaited_restore(&own).is_ok());
}

#[test]
fn the_key_backup_stays_while_any_instance_awaits_its_first_data() {
    let without = with("max_loss: 0s");
    let mut cluster = deployed("backup: /b");
    cluster.grant("db/1", "n1");
    let refusal = cluster.state.check_awaited_restore(&without).unwrap_err();
    assert!(refusal.to_string().contains("quorate state db/1 --empty"));
    assert!(cluster.state.check_awaited_restore(&with("backup: /corrected")).is_ok());

    cluster.ok(Command::ChangeData(slot("db/1"), DataChange::StartEmpty));
    assert!(cluster.state.check_awaited_restore(&without).is_ok());
}
