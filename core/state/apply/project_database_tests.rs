//! Tests who owns a project's database, when containers may start on it, and how its password is rotated.

use std::sync::Arc;

use quorate_model::asset::Digest;
use quorate_model::ids::{GroupName, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::primary::MemberDuty;
use quorate_model::project_database::orders::{DatabaseFault, DatabaseOrigin};
use quorate_model::project_database::{DatabaseLogin, DatabaseVersion, ProjectDatabase};
use quorate_model::spec::{SpecDefaults, parse_service, parse_services};
use quorate_model::units::{Millis, WallMs};

use super::recovery_tests::forced;
use super::testkit::{Cluster, node, service, slot};
use crate::command::{
    Command, DataChange, DatabaseAction, DatabaseTask, DutyOutcome, ReleaseOrder, ReleaseStep,
};
use crate::plan_report::DatabaseWait;
use crate::primaries::RoleHolder;
use crate::{
    Act, Advises, DatabaseTenure, DatabaseVersions, PartScope, PartSource, ReleaseFate, ReleaseTurn,
    ReportedData, SealedPassword,
};

fn group(name: &str) -> GroupName {
    name.parse().unwrap()
}

fn database(name: &str) -> ProjectDatabase {
    ProjectDatabase {
        server: service("db"),
        name: name.parse().unwrap(),
        extensions: [].into(),
        adopts: false,
        shared_with: [].into(),
    }
}

fn release(project: &str, tag: u32, owned: Option<ProjectDatabase>, used: Option<&str>) -> Command {
    let text = format!(
        "{{name: {project}.stack, group: {project}, stack: {{services: [{project}-web]}}}}\n---\n\
         {{name: {project}-web, group: {project}, executor: docker, needs: {project}.stack, restart: always, \
         placement: {{with: {project}.stack}}, spec: {{image: 'app:{tag}', volumes_in: {project}.stack}}}}"
    );
    let mut specs = parse_services(&text, &SpecDefaults::default()).unwrap();
    specs[0].project_database = owned.map(Box::new);
    specs[1].uses_database = used.map(group);
    let specs = specs.into_iter().map(Arc::new).collect();
    Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(group(project))) }
}

fn shop(tag: u32, owned: ProjectDatabase) -> Command {
    release("shop", tag, Some(owned), Some("shop"))
}

fn steer(action: DatabaseAction) -> Command {
    Command::SteerDatabase(group("shop"), action)
}

impl Cluster {
    fn with_server() -> Self {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.state.level = FeatureLevel::NEWEST;
        cluster.deploy("db", "replicas: 2\nstate: data\nprimary: {hooks: [hooks]}");
        let kind =
            parse_service("{name: db, database: postgres}", &SpecDefaults::default()).unwrap().database;
        cluster
            .state
            .services
            .update(&service("db"), |record| Arc::make_mut(&mut record.spec).database = kind);
        cluster.replace_primary();
        cluster
    }

    /// `shop` runs on n1, and the primary on n2.
    fn with_shop(owned: ProjectDatabase) -> Self {
        let mut cluster = Self::with_server();
        cluster.ok(shop(1, owned));
        let generation = cluster.grant("shop.stack/0", "n1");
        cluster.ok(Command::ChangeData(slot("shop.stack/0"), DataChange::Confirm { generation, base: None }));
        cluster.do_duties();
        cluster.grant("shop-web/0", "n1");
        cluster.complete_release("shop");
        cluster
    }

    fn replace_primary(&mut self) {
        let holder = RoleHolder {
            slot: slot("db/0"),
            token: self.state.current_token(),
            restart: 0,
            node: node("n2"),
            address: (String::new(), 0),
            duty: MemberDuty::Lead,
        };
        self.state.primaries.update(&service("db"), |record| record.holder = Some(holder));
    }

    /// Reports each duty as done, and returns their tasks.
    fn do_duties(&mut self) -> Vec<DatabaseTask> {
        let mut tasks = Vec::new();
        while let Some(duty) = self.state.list_database_duties(&node("n2")).into_iter().next() {
            let sealed =
                SealedPassword { key: Digest([1; 32]), bytes: self.state.revision.to_string().into() };
            let is_generation = matches!(duty.task, DatabaseTask::GeneratePassword(_));
            self.ok(duty.report(if is_generation {
                DutyOutcome::Generated(sealed)
            } else {
                DutyOutcome::Done
            }));
            tasks.push(duty.task);
        }
        tasks
    }

    fn fail_duty(&mut self, fault: DatabaseFault) {
        let duty = self.state.list_database_duties(&node("n2")).remove(0);
        let outcome = DutyOutcome::Failed(fault);
        assert!(self.state.is_database_news(&duty, &outcome));
        self.ok(duty.report(outcome.clone()));
        assert!(!self.state.is_database_news(&duty, &outcome));
    }

    fn step_release(&mut self, project: &str, step: ReleaseStep) {
        let number = self.state.candidates.get(&group(project)).unwrap().number;
        self.ok(Command::AdvanceRelease { project: group(project), number, step });
    }

    fn complete_release(&mut self, project: &str) {
        while let Some(candidate) = self.state.candidates.get(&group(project)).cloned() {
            let begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
            let through = ReleaseStep::Through(begun.map(|(name, _)| name.clone()).collect());
            self.step_release(project, if candidate.is_prepared { through } else { ReleaseStep::Prepared });
        }
    }

    fn find_web_wait(&self) -> Option<DatabaseWait> {
        self.state.find_database_wait(&self.state.services.get(&service("shop-web")).unwrap().spec)
    }

    fn end_instance(&mut self, at: &str) {
        let token: Token = self.claims(at)[0].token;
        self.stop(at, token);
        self.acknowledge(at, token);
    }

    fn find_tenure(&self) -> DatabaseTenure {
        self.state.project_databases.get(&group("shop")).unwrap().tenure
    }

    fn delete_shop(&mut self) {
        for name in ["shop-web", "shop.stack"] {
            self.ok(Command::DeleteService { service: service(name) });
            self.end_instance(&format!("{name}/0"));
        }
    }
}

fn provide(origin: DatabaseOrigin) -> DatabaseTask {
    DatabaseTask::Provide { origin, extensions: [].into() }
}

#[test]
fn a_container_starts_only_once_its_database_is_there_and_a_failover_does_not_hold_it_back() {
    let mut cluster = Cluster::with_server();
    cluster.ok(shop(1, database("shop")));
    cluster.grant("shop.stack/0", "n1");
    assert!(cluster.refused(cluster.grant_of("shop-web/0", "n1", None)).contains("preparing"));
    assert_eq!(cluster.state.list_database_duties(&node("n1")), []);
    let tasks = cluster.do_duties();
    assert_eq!(tasks[..2], [provide(DatabaseOrigin::New), DatabaseTask::GeneratePassword(DatabaseLogin::A)]);
    cluster.grant("shop-web/0", "n1");

    cluster.replace_primary();
    assert_eq!(cluster.find_web_wait(), None);
    let outdated = cluster.state.list_database_duties(&node("n2")).remove(0);
    assert_eq!(cluster.do_duties(), [provide(DatabaseOrigin::Kept), tasks[2].clone()]);
    cluster.refused(outdated.report(DutyOutcome::Failed(DatabaseFault::Missing)));

    let source = PartSource::new(Arc::new(cluster.state.clone()));
    let part = source.cut_part(&node("n1"), &Arc::new(PartScope::default()));
    assert_eq!(part.project_databases, cluster.state.project_databases);
    assert!(part.find_writable_primary(&service("db")).is_some() && part.is_database(&service("db")));
}

#[test]
fn a_missing_database_is_replaced_by_an_empty_one_only_on_request() {
    let mut cluster = Cluster::with_shop(database("shop"));
    cluster.refused(steer(DatabaseAction::CreateEmpty));
    let rebuilt = cluster.state.without_hosts("/b", false, WallMs(0));
    assert!(!rebuilt.project_databases.get(&group("shop")).unwrap().is_usable());

    cluster.replace_primary();
    cluster.fail_duty(DatabaseFault::Missing);
    assert!(matches!(cluster.find_web_wait(), Some(DatabaseWait::Missing { .. })));
    let tasks = Vec::from_iter(cluster.state.list_database_duties(&node("n2")).into_iter().map(|it| it.task));
    assert!(matches!(
        tasks[..],
        [DatabaseTask::Provide { origin: DatabaseOrigin::Kept, .. }, DatabaseTask::OpenLogin(..)]
    ));
    let stack = service("shop.stack");
    let empty = Act::SteerDatabase(group("shop"), DatabaseAction::CreateEmpty);
    assert_eq!(cluster.find_web_wait().unwrap().list_acts(), [empty]);
    let mut versions = DatabaseVersions::default();
    versions.begin_period(
        cluster.state.current_token(),
        DatabaseVersion::Restored(cluster.state.current_token()),
        WallMs(0),
    );
    cluster.state.database_versions.insert(stack.clone(), versions);
    cluster.refused(steer(DatabaseAction::CreateEmpty));
    let ways =
        [Act::UseDatabase(stack.first_slot(), DatabaseVersion::First), Act::KeepData(stack.first_slot())];
    assert_eq!(cluster.find_web_wait().unwrap().list_acts(), ways);
    cluster.state.database_versions.update(&stack, |versions| versions.replaced.clear());
    cluster.ok(steer(DatabaseAction::CreateEmpty));
    assert_eq!(cluster.do_duties()[0], provide(DatabaseOrigin::New));
    assert_eq!(cluster.find_web_wait(), None);
}

#[test]
fn a_database_that_a_rebuild_will_restore_is_not_called_lost() {
    let mut cluster = Cluster::with_shop(database("shop"));
    cluster.replace_primary();
    cluster.fail_duty(DatabaseFault::Missing);
    cluster.state.lost_data.insert(slot("shop.stack/0"), node("n1"));
    assert!(matches!(cluster.find_web_wait(), Some(DatabaseWait::Restoring { .. })));
}

#[test]
fn a_missing_extension_takes_its_release_back_and_holds_no_restart_back() {
    let mut cluster = Cluster::with_shop(database("shop"));
    let running = cluster.state.services.get(&service("shop-web")).unwrap().spec.clone();
    cluster.ok(shop(2, ProjectDatabase { extensions: ["postgis".to_owned()].into(), ..database("shop") }));
    assert!(cluster.find_web_wait().is_some() && cluster.state.find_database_wait(&running).is_none());
    cluster.fail_duty(DatabaseFault::MissingExtension("postgis".to_owned()));
    cluster.step_release("shop", ReleaseStep::Conclude);
    assert_eq!(cluster.state.find_release(&group("shop"), 2).unwrap().fate, ReleaseFate::TakenBack);
    let record = cluster.state.project_databases.get(&group("shop")).unwrap();
    assert_eq!((&record.wanted, &record.fault), (&database("shop"), &None));
}

#[test]
fn a_first_release_whose_name_is_taken_can_be_corrected() {
    let mut cluster = Cluster::with_server();
    cluster.ok(shop(1, database("legacy")));
    cluster.fail_duty(DatabaseFault::Taken(None));
    cluster.step_release("shop", ReleaseStep::Conclude);
    cluster.ok(shop(1, ProjectDatabase { adopts: true, ..database("other") }));
    assert_eq!(cluster.do_duties()[0], provide(DatabaseOrigin::Adopted));
    assert_eq!(cluster.find_web_wait(), None);
}

#[test]
fn a_database_has_one_owner_and_is_shared_only_if_both_files_say_so() {
    let mut cluster = Cluster::with_shop(database("shop"));
    let taking = ProjectDatabase { adopts: true, ..database("shop") };
    assert!(
        cluster
            .refused(release("copy", 1, Some(taking), Some("copy")))
            .contains("belongs to the project shop")
    );
    assert!(cluster.refused(release("reports", 1, None, Some("shop"))).contains("shared_with"));
    cluster.ok(shop(1, ProjectDatabase { shared_with: [group("reports")].into(), ..database("shop") }));
    cluster.complete_release("shop");
    cluster.ok(release("reports", 1, None, Some("shop")));

    cluster.ok(Command::DeleteService { service: service("shop-web") });
    assert!(
        cluster.refused(Command::DeleteService { service: service("shop.stack") }).contains("reports uses")
    );
    cluster.end_instance("shop-web/0");
    assert!(cluster.refused(shop(1, database("shop"))).contains("reports uses"));
    assert!(cluster.refused(release("shop", 1, None, None)).contains("reports uses"));
    assert!(cluster.refused(Command::DeleteService { service: service("db") }).contains("project shop"));
}

#[test]
fn a_project_keeps_its_database_through_a_file_without_the_key_until_it_disowns_that() {
    let mut cluster = Cluster::with_shop(database("shop"));
    let foresee = |command| cluster.state.foresee_databases(&[command], WallMs(0));
    let unnamed = foresee(release("shop", 2, None, None));
    assert_eq!((unnamed.warnings.len(), unnamed.checks.len()), (1, 0));
    assert!(foresee(shop(2, database("shop"))).checks.is_empty(), "a release needs nothing of the server");
    assert_eq!(foresee(release("blog", 1, Some(database("blog")), Some("blog"))).checks.len(), 1);
    assert!(cluster.refused(shop(1, database("other"))).contains("would start without them"));
    cluster.refused(steer(DatabaseAction::Disown));
    cluster.ok(release("shop", 2, None, None));
    cluster.end_instance("shop-web/0");
    cluster.complete_release("shop");
    cluster.refused(shop(1, database("other")));
    cluster.ok(Command::DeleteService { service: service("shop-web") });
    cluster.ok(steer(DatabaseAction::Disown));
    cluster.refused(shop(1, database("shop")));
    assert_eq!(cluster.do_duties(), [DatabaseTask::Disown]);
    cluster.ok(shop(1, database("other")));
}

#[test]
fn a_deleted_project_gets_its_database_back_until_that_is_purged() {
    let mut cluster = Cluster::with_shop(database("shop"));
    cluster.delete_shop();
    assert_eq!(cluster.do_duties(), []);
    cluster.refused(Command::PurgeService { service: service("db") });
    let deleted = cluster.state.clone();
    cluster.ok(shop(1, database("shop")));
    assert_eq!(cluster.do_duties()[0], provide(DatabaseOrigin::Kept));
    cluster.refused(Command::ExpireDatabase(group("shop"), WallMs(1_000)));

    cluster.state = deleted;
    let list_expiries = |volumes: &[&str], is_complete, now| {
        let reported =
            ReportedData { services: volumes.iter().map(|name| service(name)).collect(), is_complete };
        cluster.state.list_expiries_by(&reported, Some(Millis(500)), WallMs(now))
    };
    assert_eq!(list_expiries(&["shop.stack"], true, 9_000), []);
    assert_eq!(list_expiries(&[], false, 9_000), []);
    assert_eq!(list_expiries(&[], true, 1_499), []);
    let expiry = list_expiries(&[], true, 1_500).remove(0);
    cluster.ok(expiry);
    assert_eq!(cluster.find_tenure(), DatabaseTenure::Purging);
    cluster.ok(shop(1, database("shop")));
    assert!(matches!(cluster.find_web_wait(), Some(DatabaseWait::Purging { .. })));
    assert_eq!(cluster.do_duties()[..2], [DatabaseTask::Purge, provide(DatabaseOrigin::New)]);
}

#[test]
fn a_project_that_returns_without_a_stack_keeps_its_database_until_it_is_deleted_again() {
    let mut cluster = Cluster::with_shop(database("shop"));
    cluster.delete_shop();
    cluster.deploy("shop-web", "group: shop");
    cluster.ok(Command::PurgeService { service: service("shop.stack") });
    assert_eq!(cluster.find_tenure(), DatabaseTenure::Owned);
    cluster.ok(Command::DeleteService { service: service("shop-web") });
    assert!(matches!(cluster.find_tenure(), DatabaseTenure::Deleted(_)));
}

#[test]
fn a_recovery_calls_an_unfinished_purge_off() {
    let mut cluster = Cluster::with_shop(database("shop"));
    cluster.delete_shop();
    cluster.ok(Command::PurgeService { service: service("shop.stack") });
    assert_eq!(cluster.find_tenure(), DatabaseTenure::Purging);
    cluster.ok(forced(&["n2"]));
    assert!(matches!(cluster.find_tenure(), DatabaseTenure::Deleted(_)));
}

#[test]
fn the_old_login_is_closed_only_after_the_last_instance_that_has_its_password() {
    let mut cluster = Cluster::with_shop(database("shop"));
    let version = |cluster: &Cluster| cluster.state.services.get(&service("shop-web")).unwrap().version;
    let before = version(&cluster);
    cluster.ok(steer(DatabaseAction::RotatePassword));
    assert_eq!(version(&cluster), before);
    let tasks = cluster.do_duties();
    assert!(matches!(
        tasks[..],
        [DatabaseTask::GeneratePassword(DatabaseLogin::B), DatabaseTask::OpenLogin(DatabaseLogin::B, _)]
    ));
    assert!(version(&cluster) > before);
    assert_eq!(cluster.state.list_old_password_users(&group("shop")), [&slot("shop-web/0")]);
    cluster.refused(steer(DatabaseAction::RotatePassword));

    cluster.stop("shop-web/0", cluster.claims("shop-web/0")[0].token);
    assert_eq!(cluster.do_duties(), []);
    cluster.acknowledge("shop-web/0", cluster.claims("shop-web/0")[0].token);
    assert_eq!(cluster.do_duties(), [DatabaseTask::CloseLogin(DatabaseLogin::A)]);
    cluster.replace_primary();
    assert_eq!(cluster.do_duties()[1..], [tasks[1].clone(), DatabaseTask::CloseLogin(DatabaseLogin::A)]);
}
