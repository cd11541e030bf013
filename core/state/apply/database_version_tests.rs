//! Tests that the files of a stack and its database change together, and that no version with writes is given up unasked.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::DatabaseVersion::{self, First};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::orders::{DatabaseFacts, StoredVersion};
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::stack_volumes::RestoreScope;

use super::recovery_tests::forced;
use super::testkit::{Cluster, node, service, slot};
use crate::command::{AssetChange, Command, DataChange, DatabaseChange};
use crate::{CopyDatabase, DataReadiness, DatabaseNeed};

const STACK: &str = "shop.stack/0";
const BACKUP: BackupId = BackupId(1);

fn stack() -> SlotId {
    slot(STACK)
}

fn change(change: DataChange) -> Command {
    Command::ChangeData(stack(), change)
}

fn change_database(step: DatabaseChange) -> Command {
    change(DataChange::ChangeDatabase(step))
}

fn build_facts(live: DatabaseVersion, beside: &[(DatabaseVersion, bool)]) -> DatabaseFacts {
    let store = |&(version, is_whole): &(DatabaseVersion, bool)| StoredVersion {
        version,
        database: version.to_string(),
        bytes: 7,
        is_whole,
    };
    DatabaseFacts { live: Some(store(&(live, true))), beside: beside.iter().map(store).collect(), major: 17 }
}

/// A stack with a database, and the token of its claim.
struct Shop {
    cluster: Cluster,
    generation: Token,
}

impl Shop {
    fn granted() -> Self {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.state.level = FeatureLevel::NEWEST;
        let bytes = b"RESTIC_PASSWORD=a".to_vec();
        let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
        let specs = [
            "{name: shop.stack, group: shop, stack: {services: [shop-web]}, state: {backup: /b}}",
            "{name: shop-web, group: shop, executor: docker, needs: shop.stack, placement: {with: shop.stack}, \
             spec: {image: 'web:1', volumes: ['files:/files'], volumes_in: shop.stack}}",
        ];
        let specs = specs.map(|text| Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()));
        cluster.ok(Command::DeployServices { specs: specs.into() });
        let database = ProjectDatabase {
            server: service("db"),
            name: "shop".parse().unwrap(),
            extensions: [].into(),
            adopts: false,
            shared_with: [].into(),
        };
        cluster.state.services.update(&service("shop.stack"), |record| {
            for spec in record.versions.iter_mut().map(|known| &mut known.spec).chain([&mut record.spec]) {
                Arc::make_mut(spec).project_database = Some(Box::new(database.clone()));
            }
        });
        let generation = cluster.grant(STACK, "n1");
        Self { cluster, generation }
    }

    fn running() -> Self {
        let mut shop = Self::granted();
        shop.confirm(None);
        shop
    }

    fn confirm(&mut self, base: Option<Token>) {
        self.cluster.ok(change(DataChange::Confirm { generation: self.generation, base }));
    }

    /// Ends the claim, grants the next generation, and returns its need.
    fn grant_again(&mut self) -> DatabaseNeed {
        self.cluster.stop(STACK, self.generation);
        self.cluster.acknowledge(STACK, self.generation);
        self.generation = self.cluster.grant(STACK, "n1");
        self.cluster.state.find_database_need(&stack(), self.generation)
    }

    fn request(&mut self, only: &[&str]) -> Token {
        let volumes = only.iter().map(ToString::to_string).collect();
        let scope = RestoreScope { volumes, ..RestoreScope::default() };
        self.cluster.ok(change(DataChange::RestoreStack {
            wanted: WantedBackup::Latest,
            if_latest: false,
            scope,
        }));
        self.cluster.state.find_open_restore(&stack()).unwrap().token
    }

    fn load(&mut self, wanted_by: Token) -> DatabaseVersion {
        self.cluster.ok(change_database(DatabaseChange::Load {
            wanted_by,
            backup: BACKUP,
            node: node("n1"),
            taken: Vec::new(),
        }));
        self.cluster.state.find_database_load(&stack()).unwrap().version
    }

    fn exchange(&mut self, version: DatabaseVersion) {
        self.cluster.ok(change_database(DatabaseChange::Exchange { generation: self.generation, version }));
    }

    /// Takes a restore up to the moment at which the server may have made its version live.
    fn begin_restore(&mut self, only: &[&str]) -> DatabaseVersion {
        let request = self.request(only);
        let version = self.load(request);
        self.cluster.ok(change(DataChange::AnswerRestore { request, found: Ok(BACKUP) }));
        assert_eq!(self.grant_again(), DatabaseNeed::FromBackup);
        self.exchange(version);
        version
    }

    fn restore(&mut self, only: &[&str]) -> DatabaseVersion {
        let version = self.begin_restore(only);
        self.confirm(None);
        version
    }

    fn survey(&mut self, facts: DatabaseFacts) {
        self.cluster.ok(change_database(DatabaseChange::Survey {
            generation: self.generation,
            facts: facts.clone(),
        }));
        assert!(!self.cluster.state.is_survey_news(&stack(), &facts));
    }

    /// The current version, the protected ones, and those that may be erased.
    fn versions(&self) -> (DatabaseVersion, Vec<DatabaseVersion>, Vec<DatabaseVersion>) {
        let state = &self.cluster.state;
        let protected = state.list_replaced_databases(&stack()).iter().map(|it| it.version).collect();
        (state.current_database_version(&stack()), protected, state.list_erasable_databases(&stack()))
    }

    fn find_copy_database(&self, generation: Token) -> CopyDatabase {
        self.cluster.state.find_copy_database(&stack(), &node("n1"), generation)
    }
}

#[test]
fn a_restore_can_be_undone_and_redone_until_it_is_kept() {
    for only in [&[][..], &[RestoreScope::DATABASE]] {
        let mut shop = Shop::running();
        let before = shop.generation;
        let restored = shop.restore(only);
        let after = shop.generation;
        assert_eq!(shop.versions(), (restored, vec![First], vec![]));

        shop.cluster.ok(change(DataChange::UseCopy { node: node("n1"), generation: before }));
        assert_eq!(shop.grant_again(), DatabaseNeed::Return(First));
        shop.exchange(First);
        shop.confirm(Some(before));
        assert_eq!(shop.versions(), (First, vec![restored], vec![]));
        assert_eq!(shop.find_copy_database(after), CopyDatabase::Returns(restored));

        shop.cluster.ok(change(DataChange::KeepCurrent));
        assert_eq!(shop.versions(), (First, vec![], vec![restored]));
        let refusal =
            shop.cluster.refused(change(DataChange::UseCopy { node: node("n1"), generation: after }));
        assert!(refusal.contains("no longer kept"), "{refusal}");
    }
}

#[test]
fn a_restart_a_single_volume_an_empty_start_and_a_standby_copy_leave_the_database_alone() {
    let mut shop = Shop::running();
    let first = shop.generation;
    let request = shop.request(&["files"]);
    shop.cluster.ok(change(DataChange::AnswerRestore { request, found: Ok(BACKUP) }));
    assert_eq!(shop.grant_again(), DatabaseNeed::Keep);
    shop.confirm(None);

    let restored = shop.restore(&[]);
    let copied = shop.generation;
    assert_eq!(shop.find_copy_database(first), CopyDatabase::Stays, "that copy has only one volume");
    assert_eq!(shop.grant_again(), DatabaseNeed::Keep);
    shop.confirm(Some(copied));
    assert_eq!(shop.find_copy_database(copied.preceding()), CopyDatabase::Stays);

    shop.cluster.ok(change(DataChange::StartEmpty));
    assert_eq!(shop.grant_again(), DatabaseNeed::Keep);
    shop.confirm(None);
    assert_eq!(shop.versions(), (restored, vec![First], vec![]));
}

#[test]
fn a_restore_that_is_withdrawn_after_its_exchange_brings_the_old_database_back_first() {
    let mut shop = Shop::running();
    let before = shop.generation;
    let loaded = shop.begin_restore(&[]);
    let late = DatabaseChange::Exchange { generation: shop.generation, version: loaded };
    shop.cluster.ok(change(DataChange::KeepCurrent));
    assert_eq!(shop.cluster.state.find_backup_time(&stack()), None);
    assert_eq!(shop.cluster.state.find_surveying_generation(&stack(), &node("n1")), None);
    assert_eq!(shop.grant_again(), DatabaseNeed::Settle(First));
    shop.cluster.refused(change_database(late));
    shop.exchange(First);
    shop.confirm(Some(before));
    shop.survey(build_facts(First, &[(loaded, true)]));
    assert_eq!(shop.versions(), (First, vec![], vec![loaded]));
}

#[test]
fn a_first_start_that_is_interrupted_after_its_exchange_keeps_the_restored_database() {
    let mut shop = Shop::granted();
    let loaded = shop.load(shop.generation);
    shop.exchange(loaded);
    shop.grant_again();
    assert_eq!(shop.cluster.state.choose_live_version(&stack(), shop.generation, None), Some(loaded));
    shop.exchange(loaded);
    shop.confirm(None);
    assert_eq!(shop.versions(), (loaded, vec![First], vec![]));
}

#[test]
fn a_load_is_given_up_only_when_its_restore_is_over_or_loads_again() {
    let mut shop = Shop::running();
    let request = shop.request(&[]);
    let interrupted = shop.load(request);
    let second = shop.load(request);
    shop.survey(build_facts(First, &[(interrupted, false), (second, true)]));
    assert_eq!(shop.versions(), (First, vec![], vec![interrupted]));
    shop.cluster.ok(change(DataChange::KeepCurrent));
    shop.survey(build_facts(First, &[(second, true)]));
    assert_eq!(shop.versions(), (First, vec![], vec![second]));
}

#[test]
fn the_stack_stops_for_an_exchange_that_a_failover_of_the_server_has_lost() {
    let mut shop = Shop::running();
    let restored = shop.restore(&[]);
    let generation = shop.generation;
    shop.survey(build_facts(First, &[(restored, true)]));
    let claim = shop.cluster.claims(STACK).remove(0);
    assert_eq!(shop.cluster.state.data_readiness(&stack(), &claim), DataReadiness::Superseded);
    assert_eq!(shop.grant_again(), DatabaseNeed::Settle(restored));
    shop.exchange(restored);
    shop.confirm(Some(generation));
    assert!(!shop.cluster.state.is_database_unsettled(&stack()));
    assert_eq!(shop.versions(), (restored, vec![First], vec![]));
}

#[test]
fn what_only_the_server_knows_is_protected_and_can_be_chosen() {
    let mut shop = Shop::running();
    shop.restore(&[]);
    shop.cluster.ok(change(DataChange::KeepCurrent));
    let unknown = DatabaseVersion::Restored("1.2".parse().unwrap());
    shop.survey(build_facts(First, &[(unknown, true)]));
    assert_eq!(shop.versions(), (First, vec![unknown], vec![]));

    let generation = shop.generation;
    shop.cluster.ok(change_database(DatabaseChange::Use(unknown)));
    assert_eq!(shop.grant_again(), DatabaseNeed::Settle(unknown));
    shop.exchange(unknown);
    shop.confirm(Some(generation));
    assert_eq!(shop.versions(), (unknown, vec![First], vec![]));
}

#[test]
fn after_a_recovery_the_server_decides_and_nothing_is_erased() {
    let mut shop = Shop::running();
    let restored = shop.restore(&[]);
    shop.cluster.ok(change(DataChange::KeepCurrent));
    shop.cluster.ok(forced(&["n1"]));
    shop.survey(build_facts(First, &[(restored, true)]));
    assert!(!shop.cluster.state.is_database_unsettled(&stack()));
    assert_eq!(shop.versions(), (First, vec![restored], vec![]));
}
