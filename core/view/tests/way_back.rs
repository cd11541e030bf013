//! Tests what the plan of each way back promises about data.

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::level::FeatureLevel;
use quorate_model::moment::DataMoment;
use quorate_state::FoundBackup;
use quorate_state::command::{DataChange, ReleaseOrder, ReleaseStep};
use serde_json::{Value, json};

use super::data::{STATEFUL, recording_cluster};
use super::*;
use crate::way_back::{KnownCluster, WayBackPlan, plan_data_choice, plan_rebuild, plan_rollback};

fn list_lines(plan: &WayBackPlan) -> Vec<String> {
    plan.describe().into_iter().map(|line| line.text).collect()
}

fn list_sources(plan: &WayBackPlan) -> Value {
    json!(plan)["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| json!([it["owner"], it["path"], it["source"]]))
        .collect()
}

fn find_backup() -> FoundBackup {
    let moment = DataMoment::between(WallMs(1_500), WallMs(4_250));
    FoundBackup { id: BackupId(0xa1), moment, lacking_folders: Vec::new(), steps: None, database_bytes: None }
}

/// `db/0` has its data on n1, and `notes/0` on n2.
fn two_with_data() -> Scene {
    let mut s = recording_cluster();
    s.state.level = FeatureLevel::NEWEST;
    for (name, node) in [("db", "n1"), ("notes", "n2")] {
        s.deploy(name, STATEFUL);
        s.runs_with_data(&format!("{name}/0"), node);
    }
    s
}

fn plan_choice(s: &Scene, change: DataChange, found: Option<&FoundBackup>) -> WayBackPlan {
    let command = Command::ChangeData(slot("db/0"), change);
    let after = s.state.rehearse(&command, AT).unwrap();
    let view = s.view(None);
    plan_data_choice((&s.state, &after), &command, view.data.get("db/0").map(AsRef::as_ref), found, AT)
        .unwrap()
}

/// Release 2 of `shop` has moved its data from /srv/a to /srv/b.
fn plan_after_move(level: FeatureLevel) -> WayBackPlan {
    let mut s = recording_cluster();
    s.state.level = level;
    let build = |keys: &str| {
        let text = format!("{{name: shop-db, group: shop, executor: docker, spec: {{{keys}}}}}");
        vec![Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())]
    };
    let project = || "shop".parse().unwrap();
    s.ok(Command::DeployServices { specs: build("image: 'db:1', mounts: ['/srv/a:/rows']") });
    let specs = build("image: 'db:2', mounts: ['/srv/b:/rows']");
    s.ok(Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(project())) });
    for step in [ReleaseStep::Prepared, ReleaseStep::Through(vec![slot("shop-db/0").service])] {
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: AT,
            expected_revision: None,
            command: Command::AdvanceRelease { project: project(), number: 2, step },
        };
        s.state.apply(Revision(s.state.revision.0 + 1), &[proposal]).answers.remove(0).result.unwrap();
    }
    let command = Command::RollBack { service: slot("shop/0").service, to: None };
    plan_rollback(&s.state, &s.state.rehearse(&command, AT).unwrap(), &command).unwrap()
}

#[test]
fn wording_a_rollback_names_its_release_and_both_places_of_data_that_have_moved() {
    let plan = plan_after_move(FeatureLevel::NEWEST);
    assert_eq!(
        list_lines(&plan),
        [
            "shop will run release 1, and no step is repeated",
            "shop-db/0 keeps its newest data in /srv/b, and does not return to /srv/a"
        ]
    );
    assert_eq!(plan.find_abandoned_mount(), None);
}

#[test]
fn a_rollback_by_the_rules_of_an_unfinished_upgrade_is_seen_to_abandon_data() {
    let plan = plan_after_move(FeatureLevel::V0_13);
    assert_eq!(list_sources(&plan), json!([["shop-db/0", "/srv/a", "older_copy"]]));
    assert_eq!(plan.find_abandoned_mount(), Some(("/srv/a", "/srv/b")));
}

#[test]
fn a_restore_promises_the_span_of_the_backup_that_was_found_and_nothing_without_one() {
    let s = two_with_data();
    let restore = || DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false };
    let plan = plan_choice(&s, restore(), Some(&find_backup()));
    assert_eq!(
        json!(plan),
        json!({
            "kind": "restore",
            "runs": [{"name": "db", "release": null}],
            "step_mismatches": [],
            "data": [{
                "owner": "db/0", "path": null, "source": "backup", "node": null, "backup": "000000a1",
                "earliest": "1970-01-01T00:00:01.500Z", "latest": "1970-01-01T00:00:04.250Z",
            }],
            "left_behind": [{"owner": "db/0", "path": null, "node": "n1", "since": "1970-01-01T00:00:01.500Z"}],
        })
    );
    assert!(
        list_lines(&plan)[0].ends_with("before 1970-01-01T00:00:01Z and none after 1970-01-01T00:00:05Z")
    );
    let unread = plan_choice(&s, restore(), None);
    assert_eq!(list_sources(&unread), json!([["db/0", null, "unknown"]]));
    assert!(list_lines(&unread)[0].starts_with("db/0 will start on the newest backup"));
}

#[test]
fn a_copy_is_dated_by_its_last_write_and_an_empty_folder_leaves_everything_behind() {
    let mut s = two_with_data();
    let generation = "1.1".parse().unwrap();
    s.has_folder("db/0", "n3", generation, 1, 1);
    let copy = plan_choice(&s, DataChange::UseCopy { node: id("n3"), generation }, None);
    let written = Some(WallMs(AT.0 - 60_000));
    assert_eq!(list_sources(&copy), json!([["db/0", null, "older_copy"]]));
    assert_eq!(
        (copy.data[0].earliest, copy.data[0].latest, copy.left_behind[0].since),
        (written, None, written)
    );
    let empty = plan_choice(&s, DataChange::StartEmpty, None);
    assert_eq!(list_sources(&empty), json!([["db/0", null, "empty"]]));
    assert_eq!((&empty.left_behind[0].node, empty.left_behind[0].since), (&Some(id("n1")), None));
}

#[test]
fn a_recovery_promises_only_the_data_of_survivors_whether_or_not_its_node_runs() {
    let s = two_with_data();
    let stopped = KnownCluster::of_state(&s.state);
    let plan = stopped.plan_forced_quorum(&[id("n1")]);
    assert_eq!(list_sources(&plan), json!([["db/0", null, "newest"], ["notes/0", null, "unknown"]]));
    assert_eq!(
        json!(plan.left_behind),
        json!([{"owner": "notes/0", "path": null, "node": "n2", "since": null}])
    );
    assert_eq!(KnownCluster::of_view(&s.view(None), &BTreeMap::new()).plan_forced_quorum(&[id("n1")]), plan);
    let restored = list_sources(&stopped.plan_snapshot_restore());
    assert_eq!(restored, json!([["db/0", null, "unknown"], ["notes/0", null, "unknown"]]));
}

#[test]
fn a_rebuild_promises_only_the_backups_that_were_found() {
    let s = two_with_data();
    let new = s.state.without_hosts("/backups", false, AT);
    let found = [(slot("db/0"), Ok(find_backup())), (slot("notes/0"), Err("it is empty".to_owned()))];
    let plan = plan_rebuild(&s.state, &new, &found.into());
    assert_eq!(list_sources(&plan), json!([["db/0", null, "backup"], ["notes/0", null, "unknown"]]));
    assert_eq!(Vec::from_iter(plan.left_behind.iter().map(|left| left.since)), [Some(WallMs(1_500)), None]);
}
