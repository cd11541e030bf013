//! Tests what an operator reads about data: the wait for data, the mark for displaced data, the remedies, and the true
//! progress of drains.

use quorate_model::asset::ConfigBody;
use quorate_model::data::{DataFolder, DataMark, MaxLoss};
use quorate_model::data_backup::{BackupId, BackupNews, DataBackup, WantedBackup};
use quorate_model::env_file::EnvSyntax;
use quorate_model::evidence::Evidence;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::ExecutorFact;
use quorate_model::spec::ExecutorKind;
use quorate_model::units::MemoryMib;
use quorate_state::command::{AssetChange, DataChange};
use quorate_state::plan_report::{DataFate, describe_contents, format_data_age};
use quorate_state::{Act, BY_RESTORE};

use super::*;
use crate::delta::{ViewAssembler, diff_views};
use crate::{DataCopyKind, ViewBuilder, find_alerts};

pub(super) const STATEFUL: &str = "state: {dir: data}";

/// Returns three nodes with free capacity, in a cluster that records data and allows no data loss.
pub(super) fn recording_cluster() -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    let executors = vec![ExecutorFact::new(ExecutorKind::Process, "")];
    for name in ["n1", "n2", "n3"] {
        let capacity = Resources { cpu: CpuMillis(4_000), memory: MemoryMib(4_096) };
        let release = env!("CARGO_PKG_VERSION").to_owned();
        let executors = executors.clone();
        s.observed.nodes.get_mut(&id(name)).unwrap().report.executors.clone_from(&executors);
        s.ok(Command::UpdateNode(NodeFacts { capacity, release, executors, ..admission(name).facts }));
    }
    s.ok(Command::RaiseLevel { to: FeatureLevel::V0_6 });
    s.ok(Command::SetMaxLoss(MaxLoss::Nothing));
    s
}

impl Scene {
    /// Makes the node report a folder in place, of `mib` MiB and last written `minutes` ago.
    pub(super) fn has_folder(&mut self, at: &str, on: &str, generation: Token, mib: u64, minutes: u64) {
        let stored = Arc::make_mut(self.observed.deleted_data.entry(id(on)).or_default());
        let folders = &mut stored.state_folders.get_or_insert_default().folders;
        folders.retain(|folder| folder.slot != slot(at));
        folders.push(DataFolder {
            slot: slot(at),
            mark: DataMark { generation, base: None },
            is_aside: false,
            path: format!("/{on}/data"),
            bytes: Some(mib << 20),
            written_at: Some(WallMs(AT.0 - minutes * 60_000)),
        });
        folders.sort_by_key(|folder| folder.slot.clone());
    }

    /// Starts an instance on an empty folder, into which the instance writes 42 MiB.
    pub(super) fn runs_with_data(&mut self, at: &str, on: &str) -> Token {
        let generation = self.runs(at, on, InstancePhase::Running, Health::Healthy);
        self.ok(Command::ChangeData(slot(at), DataChange::Confirm { generation, base: None }));
        self.has_folder(at, on, generation, 42, 2);
        generation
    }

    /// Ends a claim by an acknowledged stop. Orders the stop first, unless a move has already done so.
    pub(super) fn ends(&mut self, at: &str, token: Token) {
        let claim = |s: &Self| s.state.slots.get(&slot(at)).unwrap().claims[0].clone();
        if claim(self).stop.is_none() {
            self.ok(Command::StopClaim {
                slot: slot(at),
                token,
                because: "told".to_owned(),
                operation: None,
            });
        }
        let node = claim(self).node;
        let stop = claim(self).stop.unwrap().token;
        let stopped = SlotReport { highest_token: stop, instance: None };
        self.observed.nodes.get_mut(&node).unwrap().report.slots.insert(slot(at), stopped);
        self.ok(Command::EndClaim { slot: slot(at), token, evidence: Evidence::StopAcknowledged { stop } });
    }

    /// Returns the view with the real planner's report. Checks that `builder`, which has seen every earlier view,
    /// agrees.
    fn look(&mut self, builder: &mut ViewBuilder) -> ClusterView {
        self.waiting = quorate_plan::plan(&self.state, &self.observed, &self.verdicts).waiting;
        let kept = builder.next_view(&self.input(None));
        assert_eq!(kept, self.view(None));
        kept
    }
}

/// Returns the generation of a copy that an earlier move left behind.
pub(super) fn older() -> Token {
    "1.2".parse().unwrap()
}

/// The words for the size and age of a folder of [`Scene::has_folder`].
pub(super) fn describe_folder(mib: u64, minutes: u64) -> String {
    describe_contents(Some(mib << 20), Some(WallMs(AT.0 - minutes * 60_000)), AT)
}

fn alerts(view: &ClusterView) -> Vec<(String, Severity)> {
    find_alerts(view).into_iter().map(|alert| (alert.key, alert.level)).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in:\n{text}"));
}

#[test]
fn an_instance_that_waits_for_its_data_is_critical_and_why_gives_the_ways_out() {
    let mut s = recording_cluster();
    let builder = &mut ViewBuilder::default();
    s.deploy("db", &format!("replicas: 2\n{STATEFUL}"));
    s.runs_with_data("db/0", "n2");
    s.runs_with_data("db/1", "n1");
    assert_eq!(s.look(builder).verdict.level, Severity::Ok);
    s.has_folder("db/0", "n3", older(), 40, 12);
    assert_eq!(s.look(builder).data["db/0"].copies.len(), 2);
    s.silent("n2", 6_000);
    s.lose("n2");
    let view = s.look(builder);
    assert!(view.data["db/0"].waits && !view.data["db/1"].waits);
    assert_eq!(alerts(&view)[0], ("service/db".to_owned(), Severity::Critical), "though db/1 is healthy");
    for subject in ["db", "db/0"] {
        let why = why_text(&view, subject);
        assert_has(
            &why,
            &[
                &format!("db/0 needs the newest data on n2{}", describe_folder(42, 2)),
                "it starts with all its data, if n2 comes back",
                &format!(
                    "the older copy on n3{}, if you type: quorate state db/0 --use-copy n3@1.2",
                    describe_folder(40, 12)
                ),
            ],
        );
        assert_eq!(why.matches("quorate state db/0 --empty").count(), 1, "{why}");
        assert!(!why.contains("start elsewhere"), "{why}");
    }
    let actions: Vec<&str> = view.countdowns.iter().map(|it| it.action.as_str()).collect();
    assert_eq!(actions, ["waits for its data"]);
}

#[test]
fn a_loss_that_the_file_allows_is_no_problem_and_its_data_stay_protected() {
    let mut s = recording_cluster();
    s.deploy("db", "state: {dir: data, max_loss: all}");
    let first = s.runs_with_data("db/0", "n2");
    s.ends("db/0", first);
    s.runs_with_data("db/0", "n3");
    let view = s.view(None);
    assert_eq!((view.verdict.level, alerts(&view)), (Severity::Ok, Vec::new()));
    assert!(view.instances.values().all(|row| !row.displaced));
    assert_has(&why_text(&view, "db"), &["without its data on n2", &format!("--use-copy n2@{first}")]);
    let left = &view.data["db/0"].copies[1];
    assert_eq!((left.kind, left.protected), (DataCopyKind::LeftBehind, true));
}

#[test]
fn a_loss_that_only_the_setting_of_the_cluster_allows_is_a_problem_until_an_operator_decides() {
    let mut s = recording_cluster();
    let builder = &mut ViewBuilder::default();
    s.ok(Command::SetMaxLoss(MaxLoss::All));
    s.deploy("db", STATEFUL);
    let first = s.runs_with_data("db/0", "n2");
    s.look(builder);
    s.ends("db/0", first);
    s.runs_with_data("db/0", "n3");
    let view = s.look(builder);
    assert_eq!(alerts(&view), [("service/db".to_owned(), Severity::Warning)]);
    assert_eq!(view.verdict.level, Severity::Warning);
    assert_has(&view.verdict.sentence, &["db/0 started empty, without its data on n2"]);
    assert!(view.instances.values().all(|row| row.displaced));
    assert_has(&why_text(&view, "db"), &["--keep", &format!("--use-copy n2@{first}")]);
    let left = &view.data["db/0"].copies[1];
    assert_eq!((left.kind, left.protected), (DataCopyKind::LeftBehind, true));

    s.at = WallMs(AT.0 + 600_000);
    let allowed = format!("state.max_loss allowed that {}", format_data_age(AT, s.at));
    assert_has(&why_text(&s.look(builder), "db/0"), &[&allowed]);
    s.ok(Command::ChangeData(slot("db/0"), DataChange::KeepCurrent));
    let view = s.look(builder);
    assert_eq!((view.verdict.level, alerts(&view)), (Severity::Ok, Vec::new()));
    let left = &view.data["db/0"].copies[1];
    assert_eq!((left.kind, left.protected), (DataCopyKind::Older, false));
}

#[test]
fn the_data_of_a_stopped_service_are_shown_and_follow_their_node() {
    let mut s = recording_cluster();
    let builder = &mut ViewBuilder::default();
    s.deploy("db", STATEFUL);
    let token = s.runs_with_data("db/0", "n2");
    s.ok(Command::StopService { service: "db".parse().unwrap() });
    s.ends("db/0", token);
    let view = s.look(builder);
    assert_has(&why_text(&view, "db"), &["the data of db/0 are on n2"]);
    assert_has(&why_text(&view, "db/0"), &["the data of db/0 are on n2"]);
    s.ok(Command::Cordon { node: id("n2"), on: true });
    assert!(!s.look(builder).nodes[&id("n2")].drained, "its data are still needed");

    Arc::make_mut(s.observed.deleted_data.get_mut(&id("n2")).unwrap()).state_folders =
        Some(Default::default());
    assert!(s.look(builder).data["db/0"].copies[0].missing);
    s.lose("n2");
    assert!(!s.look(builder).data["db/0"].copies[0].reachable);
    s.ok(Command::SetMaxLoss(MaxLoss::All));
    let view = s.look(builder);
    assert_eq!(view.data["db/0"].max_loss, "all");

    let mut assembler = ViewAssembler::default();
    diff_views(None, &view, false).iter().for_each(|(key, json)| assembler.apply_item(key, json).unwrap());
    assert_eq!(assembler.to_view().unwrap().data, view.data);
}

#[test]
fn the_setting_of_an_upgraded_cluster_endangers_only_services_without_a_key_of_their_own() {
    let mut s = recording_cluster();
    for (name, more) in [("db", STATEFUL), ("cache", "state: {dir: data, max_loss: all}"), ("web", "")] {
        s.deploy(name, more);
    }
    let before = s.view(None);
    assert!(before.list_endangered_services().is_empty());
    s.ok(Command::SetMaxLoss(MaxLoss::All));
    let view = s.view(None);
    assert_eq!(view.list_endangered_services(), [&slot("db/0").service]);
    assert_eq!(view.verdict, before.verdict);
}

#[test]
fn a_drain_counts_no_instance_whose_data_are_still_on_the_node_and_no_failed_move() {
    let mut s = recording_cluster();
    let builder = &mut ViewBuilder::default();
    s.deploy("db", STATEFUL);
    let token = s.runs_with_data("db/0", "n2");
    let Reply::Began(drain) = s.ok(Command::Drain { node: id("n2"), max_in_flight: 2 }) else { panic!() };
    let migrate = Command::Migrate { slot: slot("db/0"), to: None, parent: Some(drain) };
    let Reply::Began(migration) = s.ok(migrate) else { panic!() };
    let advance = |s: &mut Scene, operation, step| {
        let from_step = s.state.operations.get(&operation).unwrap().step;
        s.ok(Command::Advance { operation, from_step, step });
    };
    advance(&mut s, migration, OperationStep::Prepare { target: id("n3"), live: false });
    advance(&mut s, migration, OperationStep::Copied { pass: 1, bytes: 1, digest: String::new() });
    advance(&mut s, migration, OperationStep::Switchover);
    s.ends("db/0", token);
    let view = s.look(builder);
    assert_has(&view.verdict.sentence, &["n2 is being drained: 0 of 1 instance moved"]);
    assert!(!view.nodes[&id("n2")].drained);
    let loss = quorate_plan::Planner::default().forecast_loss(&s.state, &s.observed, &s.verdicts, &id("n2"));
    let loss = loss.unwrap();
    let worst = loss.instances.iter().find(|instance| !instance.is_replaced()).unwrap();
    assert_eq!((worst.slot.as_str(), &worst.to, worst.data), ("db/0", &None, Some(DataFate::Waits)));
    assert!(!loss.costs_quorum);

    advance(&mut s, migration, OperationStep::Fail { because: "the disk is full".to_owned() });
    advance(&mut s, drain, OperationStep::Fail { because: "db/0 could not be moved".to_owned() });
    let view = s.look(builder);
    assert_eq!((view.operations[&drain].done, view.nodes[&id("n2")].drained), (0, false));
}

#[test]
fn a_replica_that_is_stopped_until_uncordon_is_said_to_be_and_wakes_nobody() {
    let mut s = recording_cluster();
    let builder = &mut ViewBuilder::default();
    s.deploy("web", &format!("replicas: 3\nplacement: {{spread: require}}\n{STATEFUL}"));
    let tokens = [("web/0", "n1"), ("web/1", "n2"), ("web/2", "n3")].map(|(at, on)| s.runs_with_data(at, on));
    let Reply::Began(operation) = s.ok(Command::Drain { node: id("n3"), max_in_flight: 2 }) else { panic!() };
    s.look(builder);
    s.ends("web/2", tokens[2]);
    s.ok(Command::Advance { operation, from_step: 0, step: OperationStep::Finish });
    let view = s.look(builder);
    let told =
        ["n3 is drained", "web/2 is stopped until n3 is uncordoned", "the data of web/2 are still on n3"];
    assert_has(&view.verdict.sentence, &told);
    assert_eq!(view.changes[0].outcome, "0 of 1 instance moved");
    assert_eq!((view.verdict.level, alerts(&view)), (Severity::Notice, Vec::new()));
    s.lose("n3");
    assert_eq!(alerts(&s.look(builder)), [], "the drained node reboots");
}

#[test]
fn an_instance_that_has_its_data_is_not_offered_an_unreachable_copy() {
    let mut s = recording_cluster();
    s.deploy("db", "state: {dir: data, max_loss: all}");
    let first = s.runs_with_data("db/0", "n2");
    s.ends("db/0", first);
    s.runs_with_data("db/0", "n3");
    let mut data = crate::DataView::clone(&s.look(&mut ViewBuilder::default()).data["db/0"]);
    let offers_copy = |data: &crate::DataView| {
        crate::list_ways_out(data, AT).iter().any(|way| matches!(way.command, Act::UseCopy(..)))
    };
    assert!(offers_copy(&data));
    data.copies[1].reachable = false;
    assert!(!offers_copy(&data));
}

#[test]
fn data_that_were_left_on_a_removed_node_get_no_note() {
    let mut s = recording_cluster();
    s.deploy("db", "state: {dir: data, max_loss: all}");
    let first = s.runs_with_data("db/0", "n2");
    s.ends("db/0", first);
    s.runs_with_data("db/0", "n3");
    let mut view = s.view(None);
    assert!(view.describe_kept_data().is_some());
    view.nodes.remove(&id("n2"));
    assert_eq!(view.describe_kept_data(), None);
}

fn build_backup(at: WallMs) -> DataBackup {
    DataBackup { id: BackupId(1), at, bytes: 1, generation: older(), other_cluster: None }
}

fn report_backups(s: &mut Scene, generation: Token, news: BackupNews) {
    let db = slot("db/0");
    let repository = s.state.backup_policy(&db).unwrap().repository_of(&db);
    s.ok(Command::ChangeData(db, DataChange::RecordBackups { generation, repository, news }));
}

/// Ends the claim of an instance on n2, and starts it there on the chosen data.
fn start_on(s: &mut Scene, change: DataChange, backup_at: Option<WallMs>) -> Token {
    let db = slot("db/0");
    let old = s.state.data_home(&db).unwrap().generation;
    let base = match &change {
        DataChange::UseCopy { generation, .. } => Some(*generation),
        _ => None,
    };
    s.ok(Command::ChangeData(db.clone(), change));
    s.ends("db/0", old);
    let generation = s.runs("db/0", "n2", InstancePhase::Running, Health::Healthy);
    if let Some(at) = backup_at {
        report_backups(s, generation, BackupNews::Restoring(build_backup(at)));
    }
    s.ok(Command::ChangeData(db, DataChange::Confirm { generation, base }));
    generation
}

/// Restores `db/0` twice. Returns its three generations.
fn restore_twice(level: FeatureLevel) -> (Scene, [Token; 3]) {
    let mut s = recording_cluster();
    s.state.level = level;
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    s.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
    s.deploy("db", "state: {dir: data, backup: /backups}");
    let first = s.runs_with_data("db/0", "n2");
    report_backups(&mut s, first, BackupNews::Listed(vec![build_backup(WallMs(1_000))]));
    let [second, third] = [1_000, 2_000]
        .map(|at| start_on(&mut s, DataChange::Restore(WantedBackup::Latest), Some(WallMs(at))));
    (s, [first, second, third])
}

#[test]
fn a_return_protects_the_data_that_it_leaves_behind_once_the_upgrade_is_finished() {
    for (level, is_protected) in [(FeatureLevel::V0_13, false), (FeatureLevel::V0_14, true)] {
        let (mut s, [_, second, third]) = restore_twice(level);
        start_on(&mut s, DataChange::UseCopy { node: id("n2"), generation: second }, None);
        let mark = DataMark { generation: third, base: None };
        assert_eq!(s.state.must_keep_data(&id("n2"), &slot("db/0"), mark), is_protected);
        s.ok(Command::ChangeData(slot("db/0"), DataChange::KeepCurrent));
        assert!(!s.state.must_keep_data(&id("n2"), &slot("db/0"), mark));
    }
}

#[test]
fn each_folder_that_was_left_behind_is_told_with_what_replaced_it() {
    let (mut s, [_, second, _]) = restore_twice(FeatureLevel::V0_14);
    let tell = |s: &Scene| Vec::from_iter(s.view(None).data["db/0"].displaced.iter().map(|it| it.describe()));
    let told = tell(&s);
    assert!(
        told[0] != told[1] && told.iter().all(|it| it.starts_with("started on the backup of")),
        "{told:?}"
    );
    start_on(&mut s, DataChange::UseCopy { node: id("n2"), generation: second }, None);
    assert_eq!(tell(&s), [told[0].as_str(), "started on another copy, without its data on n2"]);
}

#[test]
fn the_undoing_of_a_restore_names_only_copies_from_before_the_latest_and_no_member_that_would_refuse() {
    let (s, [_, second, _]) = restore_twice(FeatureLevel::V0_14);
    let mut view = s.view(None);
    let mut restored = crate::DataView::clone(&view.data["db/0"]);
    restored.copies.iter_mut().for_each(|copy| copy.missing = false);
    restored.displaced.iter_mut().for_each(|left| left.chosen_by = Some(BY_RESTORE.to_owned()));
    let mut only_earlier = crate::DataView { instance: "db/1".to_owned(), ..restored.clone() };
    only_earlier.displaced.pop();
    let by = BY_RESTORE.to_owned();
    let choice = Some(crate::DataChoiceView { node: None, generation: None, by, backup: None });
    let late = crate::DataView { instance: "db/2".to_owned(), choice, ..only_earlier.clone() };
    for row in [restored, only_earlier, late] {
        view.data.insert(row.instance.clone(), Arc::new(row));
    }
    let name = slot("db/0").service;
    assert_eq!(
        view.list_undoing_choices(&name),
        [Act::UseCopy(slot("db/0"), id("n2"), Some(second)), Act::StartEmpty(slot("db/1"))]
    );
    Arc::make_mut(view.data.get_mut("db/0").unwrap()).displaced.pop();
    assert!(view.list_undoing_choices(&name).is_empty(), "the latest restore is undone");
}
