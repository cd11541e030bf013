//! Tests that the steps of a release follow its data through restores, copies, failovers and a rebuild.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::{BackupId, BackupNews, DataBackup, WantedBackup};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{GroupName, Token, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, ExitReason, RunEnd};
use quorate_model::spec::{SpecDefaults, parse_services};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::{Millis, WallMs};

use super::testkit::{Cluster, asked, node, service, slot};
use crate::command::{AssetChange, Command, DataChange, Proposal, ReleaseOrder, ReleaseStep, RunVerdict};
use crate::{
    Act, Advises, BackupSteps, DatedCopy, Evidence, RecordTable, ReleaseTurn, Reply, StandbyTakeover,
    StepSource,
};

pub(super) const STACK: &str = "shop.stack/0";
const STEP: &str = "shop-migrate/0";
const MINUTE: u64 = 60_000;

/// The steps that some data lack, those of which they have a later run, and the release that fits.
pub(super) type Verdict = Option<(usize, usize, Option<u64>)>;
const LACKS_STEP: Verdict = Some((1, 0, Some(1)));

pub(super) fn project() -> GroupName {
    "shop".parse().unwrap()
}

/// A stack with the volumes `rows` and `files`, and a service `pg` outside it. Each command takes a minute.
pub(super) struct Shop {
    pub(super) cluster: Cluster,
    pub(super) now: WallMs,
    /// The service that the step starts after, if any.
    after: &'static str,
    /// The slot whose backups are made and restored.
    pub(super) data: &'static str,
    pub(super) backups: Vec<DataBackup>,
    pub(super) tags: BackupSteps,
    /// Further keys of the stack's owner, each after a comma.
    pub(super) owner_keys: &'static str,
}

impl Shop {
    pub(super) fn new(after: &'static str, data: &'static str) -> Self {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.state.level = FeatureLevel::NEWEST;
        let bytes = b"RESTIC_PASSWORD=a".to_vec();
        let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
        cluster.deploy("pg", "state: {dir: data, backup: /b}");
        let mut shop = Self {
            cluster,
            now: WallMs(MINUTE),
            after,
            data,
            backups: Vec::new(),
            tags: Vec::new(),
            owner_keys: "",
        };
        let generation = shop.cluster.grant("pg/0", "n1");
        shop.ask(Command::ChangeData(slot("pg/0"), DataChange::Confirm { generation, base: None }));
        shop.deploy(1);
        let generation = shop.cluster.grant(STACK, "n1");
        shop.ask(Command::ChangeData(slot(STACK), DataChange::Confirm { generation, base: None }));
        shop.finish_release();
        shop
    }

    /// Has the backup 1 from release 1, and the backup 2 from release 2, which runs.
    fn with_two_releases(after: &'static str, data: &'static str) -> Self {
        let mut shop = Self::new(after, data);
        shop.back_up();
        shop.release(2);
        shop.back_up();
        shop
    }

    pub(super) fn ask(&mut self, command: Command) -> Reply {
        self.now.0 += MINUTE;
        let shown = format!("{command:?}");
        let answer = self.cluster.propose(Proposal { proposed_at: self.now, ..asked(command) });
        answer.result.unwrap_or_else(|rejection| panic!("{shown}: {rejection}"))
    }

    pub(super) fn change(&mut self, change: DataChange) -> Reply {
        self.ask(Command::ChangeData(slot(self.data), change))
    }

    pub(super) fn deploy(&mut self, tag: u32) {
        let member = |name: &str, spec: &str, keys: &str| {
            format!(
                "{{name: shop-{name}, group: shop, executor: docker, needs: shop.stack, \
                 placement: {{with: shop.stack}}, spec: {{{spec}, volumes_in: shop.stack}}, {keys}}}"
            )
        };
        let text = [
            format!(
                "{{name: shop.stack, group: shop, stack: {{services: [shop-db, shop-migrate, shop-web]}}, \
                 state: {{backup: /b, copies: 1, max_loss: 1h}}{}}}",
                self.owner_keys
            ),
            member("db", "image: 'db:1', volumes: ['rows:/rows']", "restart: always"),
            member(
                "migrate",
                &format!("image: 'app:{tag}'"),
                &format!("restart: never, role: step, after: [{}]", self.after),
            ),
            member(
                "web",
                &format!("image: 'app:{tag}', volumes: ['files:/files']"),
                "restart: always, after: shop-migrate",
            ),
        ];
        let specs = parse_services(&text.join("\n---\n"), &SpecDefaults::default()).unwrap();
        let specs = specs.into_iter().map(Arc::new).collect();
        self.ask(Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(project())) });
    }

    pub(super) fn release(&mut self, tag: u32) {
        self.deploy(tag);
        self.finish_release();
    }

    pub(super) fn advance(&mut self, step: ReleaseStep) {
        let number = self.cluster.state.candidates.get(&project()).unwrap().number;
        self.ask(Command::AdvanceRelease { project: project(), number, step });
    }

    pub(super) fn finish_release(&mut self) {
        while let Some(candidate) = self.cluster.state.candidates.get(&project()).cloned() {
            let begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
            let begun = Vec::from_iter(begun.map(|(name, _)| name.clone()));
            if begun.contains(&service("shop-migrate")) && self.is_step_due() {
                self.run_step();
            }
            assert!(!candidate.is_prepared || !begun.is_empty(), "{candidate:?}");
            self.advance(if candidate.is_prepared {
                ReleaseStep::Through(begun)
            } else {
                ReleaseStep::Prepared
            });
        }
    }

    pub(super) fn is_step_due(&self) -> bool {
        self.cluster.state.is_slot_wanted(&slot(STEP))
    }

    pub(super) fn run_step(&mut self) {
        let token = self.cluster.grant(STEP, "n1");
        self.end_step(token);
    }

    pub(super) fn end_step(&mut self, token: Token) {
        self.ask(Command::RecordRunEnd {
            slot: slot(STEP),
            token,
            run: 0,
            end: RunEnd::Exited(ExitReason { kind: ExitKind::Completed, code: Some(0), signal: None }),
            at: WallMs(self.now.0 + MINUTE / 2),
            failures: 0,
            verdict: RunVerdict::Finished,
            output: Vec::new(),
        });
        self.cluster.stop(STEP, token);
        self.cluster.acknowledge(STEP, token);
    }

    pub(super) fn generation(&self) -> Token {
        self.cluster.state.data_home(&slot(self.data)).unwrap().generation
    }

    pub(super) fn report(&mut self, generation: Token, news: BackupNews) {
        let data = slot(self.data);
        let repository = self.cluster.state.backup_policy(&data).unwrap().repository_of(&data);
        self.change(DataChange::RecordBackups { generation, repository, news });
    }

    pub(super) fn back_up(&mut self) {
        let id = BackupId(self.backups.len() as u32 + 1);
        let generation = self.generation();
        let at = WallMs(self.now.0 + 1);
        self.backups.insert(0, DataBackup { id, at, bytes: 1, generation, other_cluster: None });
        let state = &self.cluster.state;
        self.tags.push((state.steps_on(&slot(self.data)).describe_backup(state), vec![id]));
        self.change(DataChange::RecordBackupSteps(self.tags.clone()));
        self.report(generation, BackupNews::Listed(self.backups.clone()));
    }

    pub(super) fn start_on(&mut self, on: &str, base: Option<Token>, backup: Option<DataBackup>) {
        for claim in self.cluster.claims(self.data) {
            self.cluster.stop(self.data, claim.token);
            self.cluster.acknowledge(self.data, claim.token);
        }
        let generation = self.cluster.grant(self.data, on);
        if let Some(backup) = backup {
            self.report(generation, BackupNews::Restoring(backup));
        }
        self.change(DataChange::Confirm { generation, base });
    }

    /// Also checks that the forecast comes true, and that no step is repeated.
    pub(super) fn restore(&mut self, id: u32, volumes: &[&str]) -> Verdict {
        let wanted = WantedBackup::Id(BackupId(id));
        let volumes = BTreeSet::from_iter(volumes.iter().map(|name| (*name).to_owned()));
        let data = slot(self.data);
        let forecast =
            self.cluster.state.forecast_step_mismatches(&data, &StepSource::Backup(wanted), &volumes);
        self.change(if self.data == STACK {
            let scope = RestoreScope { volumes, ..RestoreScope::default() };
            DataChange::RestoreStack { wanted, if_latest: false, scope }
        } else {
            DataChange::RequestRestore { wanted, if_latest: false }
        });
        let request = self.cluster.state.find_open_restore(&data).unwrap().token;
        self.change(DataChange::AnswerRestore { request, found: Ok(BackupId(id)) });
        self.start_on("n1", None, self.backups.iter().find(|backup| backup.id.0 == id).cloned());
        assert_eq!(self.cluster.state.list_step_mismatches(), forecast);
        self.judge()
    }

    fn use_copy(&mut self, on: &str, generation: Token) -> Verdict {
        self.change(DataChange::UseCopy { node: node(on), generation });
        self.start_on(on, Some(generation), None);
        self.judge()
    }

    pub(super) fn judge(&self) -> Verdict {
        assert!(!self.is_step_due(), "the step is repeated unasked");
        let mismatch = self.cluster.state.list_step_mismatches().pop()?;
        Some((mismatch.lacking.len(), mismatch.ahead.len(), mismatch.fitting_release))
    }

    pub(super) fn roll_back(&mut self, to: u64) {
        self.ask(Command::RollBack { service: service("shop"), to: Some(Version(to)) });
        self.finish_release();
    }

    pub(super) fn fail_over(&mut self, loss: Option<Millis>) {
        let generation = self.generation();
        self.change(DataChange::AssignStandbys(vec![node("n2")]));
        let lease_epoch = self.cluster.state.nodes.get(&node("n1")).unwrap().lease_epoch;
        let stop = self.cluster.stop(STACK, generation);
        self.cluster.end(STACK, generation, Evidence::StopAcknowledged { stop }).unwrap();
        self.ask(Command::MarkLost { node: node("n1"), lease_epoch, because: Vec::new() });
        let takeover = StandbyTakeover { node: node("n2"), copied: generation, replaces: generation, loss };
        self.change(DataChange::TakeStandby(takeover));
        self.start_on("n2", Some(generation), None);
    }
}

#[test]
fn a_restore_to_before_a_step_is_a_mismatch_until_any_of_its_ways_is_taken() {
    type Way = fn(&mut Shop, Token);
    let ways: [Way; 7] = [
        |shop, _| shop.roll_back(1),
        |shop, _| {
            shop.ask(Command::Restart { service: service("shop-migrate") });
            shop.run_step();
        },
        |shop, _| shop.release(2),
        |shop, _| shop.release(3),
        |shop, _| _ = shop.restore(2, &[]),
        |shop, replaced| _ = shop.use_copy("n1", replaced),
        |shop, _| _ = shop.change(DataChange::AcceptSteps),
    ];
    for (after, data) in [("shop-db", STACK), ("", STACK), ("pg", "pg/0")] {
        for (index, way) in ways.iter().enumerate() {
            let mut shop = Shop::with_two_releases(after, data);
            let replaced = shop.generation();
            assert_eq!(shop.restore(1, &[]), LACKS_STEP, "after {after:?}");
            shop.change(DataChange::KeepCurrent);
            assert_eq!(shop.judge(), LACKS_STEP);
            way(&mut shop, replaced);
            assert_eq!(shop.judge(), None, "way {index} after {after:?}");
        }
    }
}

#[test]
fn a_mismatch_advises_the_rollback_the_step_and_acceptance() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.restore(1, &[]);
    let ways = shop.cluster.state.list_step_mismatches()[0].list_ways();
    let acts = Vec::from_iter(ways.iter().flat_map(|(_, advice)| advice.list_acts()));
    let back = Act::RollBack(service("shop"), Some(Version(1)));
    assert_eq!(acts, [back, Act::Restart(service("shop-migrate")), Act::AcceptSteps(slot(STACK))]);
}

#[test]
fn data_that_no_step_reaches_and_backups_from_after_the_steps_raise_no_alarm() {
    assert_eq!(Shop::with_two_releases("pg", STACK).restore(1, &[]), None);
    assert_eq!(Shop::with_two_releases("shop-db", "pg/0").restore(1, &[]), None);
    for after in ["shop-db", ""] {
        let mut shop = Shop::with_two_releases(after, STACK);
        assert_eq!(shop.restore(2, &[]), None);
        assert_eq!(shop.restore(1, &["files"]), None);
        assert_eq!(shop.restore(1, &["rows"]), LACKS_STEP);
        assert_eq!(shop.restore(2, &["files"]), LACKS_STEP);
        assert_eq!(shop.restore(2, &["rows"]), None);
    }
}

#[test]
fn the_same_file_makes_a_release_only_while_the_data_lack_its_step() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.restore(1, &[]);
    shop.restore(2, &[]);
    shop.deploy(2);
    assert!(shop.cluster.state.candidates.is_empty());
}

#[test]
fn a_backup_of_restored_data_lacks_the_step_although_it_is_later() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.restore(1, &[]);
    shop.back_up();
    shop.release(2);
    assert_eq!(shop.restore(3, &[]), LACKS_STEP);
    shop.change(DataChange::RecordBackupSteps(Vec::new()));
    assert_eq!([2, 3].map(|id| shop.restore(id, &[])), [None, LACKS_STEP]);
}

#[test]
fn data_and_backups_from_before_the_records_are_judged_by_their_time() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.cluster.state.step_histories = RecordTable::new();
    let replaced = shop.generation();
    assert_eq!(shop.restore(1, &[]), LACKS_STEP);
    assert_eq!(shop.use_copy("n1", replaced), None);
    assert_eq!(shop.restore(2, &[]), None);
}

#[test]
fn a_backup_from_during_a_step_may_lack_it() {
    let mut shop = Shop::new("shop-db", STACK);
    shop.deploy(2);
    shop.advance(ReleaseStep::Prepared);
    let token = shop.cluster.grant(STEP, "n1");
    shop.back_up();
    shop.end_step(token);
    shop.finish_release();
    for tags in [shop.tags.clone(), Vec::new()] {
        shop.change(DataChange::RecordBackupSteps(tags));
        assert_eq!(shop.restore(1, &[]), LACKS_STEP);
        assert!(shop.cluster.state.list_step_mismatches()[0].uncertain);
    }
}

#[test]
fn a_step_that_began_before_the_restore_of_its_database_has_not_run_on_it() {
    let mut shop = Shop::with_two_releases("pg", "pg/0");
    shop.ask(Command::Restart { service: service("shop-migrate") });
    let token = shop.cluster.grant(STEP, "n1");
    shop.change(DataChange::Restore(WantedBackup::Id(BackupId(1))));
    shop.start_on("n1", None, shop.backups.last().cloned());
    shop.end_step(token);
    assert_eq!(shop.judge(), LACKS_STEP);
}

#[test]
fn a_rollback_alone_is_no_mismatch_but_a_return_to_a_release_whose_step_was_undone_is() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.roll_back(1);
    assert_eq!([shop.judge(), shop.restore(2, &[]), shop.restore(1, &[])], [None; 3]);
    shop.roll_back(2);
    assert_eq!(shop.judge(), Some((1, 0, Some(3))));
    shop.roll_back(3);
    assert_eq!(shop.restore(2, &[]), Some((0, 1, Some(4))));
}

#[test]
fn an_empty_start_lacks_every_step_and_no_release_fits() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.change(DataChange::StartEmpty);
    shop.start_on("n1", None, None);
    assert_eq!(shop.judge(), Some((1, 0, None)));
}

#[test]
fn the_folder_of_a_withdrawn_restore_has_the_steps_of_its_backup() {
    let mut shop = Shop::new("shop-db", STACK);
    shop.back_up();
    shop.release(2);
    let newest = shop.generation();
    shop.change(DataChange::Restore(WantedBackup::Id(BackupId(1))));
    for claim in shop.cluster.claims(STACK) {
        shop.cluster.stop(STACK, claim.token);
        shop.cluster.acknowledge(STACK, claim.token);
    }
    let withdrawn = shop.cluster.grant(STACK, "n1");
    shop.report(withdrawn, BackupNews::Restoring(shop.backups[0].clone()));
    shop.change(DataChange::KeepCurrent);
    shop.start_on("n1", Some(newest), None);
    assert_eq!(shop.judge(), None);
    assert_eq!(shop.use_copy("n1", withdrawn), LACKS_STEP);
}

#[test]
fn a_chosen_standby_copy_has_the_steps_from_before_it_was_taken() {
    for (is_late, expected) in [(false, LACKS_STEP), (true, None)] {
        let mut shop = Shop::new("shop-db", STACK);
        let early = WallMs(shop.now.0 + 1);
        shop.release(2);
        let (generation, taken_at) = (shop.generation(), if is_late { shop.now } else { early });
        shop.change(DataChange::DateCopy(DatedCopy { node: node("n2"), generation, taken_at }));
        assert_eq!(shop.use_copy("n2", generation), expected);
    }
}

#[test]
fn a_failover_repeats_a_step_that_it_may_have_lost_but_none_that_a_restore_has_undone() {
    for (loss, is_repeated) in [(Millis(1), false), (Millis(30 * MINUTE), true)] {
        let mut shop = Shop::with_two_releases("shop-db", STACK);
        shop.fail_over(Some(loss));
        assert_eq!(shop.is_step_due(), is_repeated);
        assert_eq!(shop.cluster.state.list_step_mismatches(), []);
    }
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    shop.restore(1, &[]);
    shop.fail_over(Some(Millis(30 * MINUTE)));
    assert_eq!(shop.judge(), LACKS_STEP);
}

#[test]
fn a_rebuild_finds_data_that_are_older_or_newer_than_its_snapshot() {
    let mut shop = Shop::with_two_releases("shop-db", STACK);
    let snapshot = shop.cluster.state.clone();
    shop.release(3);
    shop.back_up();
    for (id, expected) in [(1, LACKS_STEP), (2, None), (3, Some((0, 1, None)))] {
        let mut rebuilt = snapshot.without_hosts("/b", false, shop.now);
        // The new hosts have joined.
        (rebuilt.nodes, rebuilt.rebuild) = (snapshot.nodes.clone(), None);
        shop.cluster.state = rebuilt;
        shop.change(DataChange::RecordBackupSteps(shop.tags.clone()));
        shop.start_on("n1", None, shop.backups.iter().find(|backup| backup.id.0 == id).cloned());
        assert_eq!(shop.judge(), expected, "backup {id}");
    }
}
