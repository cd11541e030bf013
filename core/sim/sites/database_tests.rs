//! Tests the sites whose projects have their own databases, takes a rollback with data through deaths at each of its
//! stages, and shows each checker of databases a planted bug.

use std::sync::Arc;

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, Token};
use quorate_model::moment::DataMoment;
use quorate_model::observation::{ExecutorFact, ExitKind};
use quorate_model::project_database::orders::DatabaseOrder;
use quorate_model::project_database::{BeforeRelease, DatabaseVersion};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::WallMs;
use quorate_state::command::{Command, DataChange, DatabaseAction, DatabaseChange};
use quorate_state::{FoundBackup, ReleaseFate, State};
use quorate_view::way_back::plan_rebuild;

use super::FIRST_DATABASE_SEED;
use super::compose::ComposeProject;
use super::database_faults::{DatabaseStage, Victim};
use super::databases::build_server;
use super::operator::{put_config, set_repository};
use super::releases::{DeployFlags, build_deploy};
use super::tests::{name, recover_cluster};
use crate::faults::SimFault;
use crate::host::database_server::DatabaseContents;
use crate::host::images::image_of;
use crate::host::messages::SimEvent;
use crate::host::process::ServiceBehaviour;
use crate::host::true_wall_clock;
use crate::inject_fault::inject_fault;
use crate::operator::newest_state;
use crate::planted_bugs::BugKind;
use crate::recovery::force_quorum;
use crate::report::SeedsReport;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

/// Three hosts with a server and two projects. `shop` runs neither beside the primary nor beside the leader.
#[derive(Clone)]
struct Site {
    world: SimWorld,
    shop: ComposeProject,
    group: GroupName,
}

fn build_project(name: &'static str) -> ComposeProject {
    let mut project = ComposeProject::new(name);
    project.shipping.has_step = true;
    project.own_database = Some(BeforeRelease::Backup);
    project
}

impl Site {
    fn new(planted_bugs: PlantedBugs) -> Result<Self, Invariant> {
        let script = Script::new(ClusterShape::default(), &[])
            .with_request(500, put_config("backup").unwrap())
            .with_request(1_500, set_repository(Some("/site")))
            .with_request(1_500, Command::Deploy { spec: build_server(3).unwrap() });
        let script = Some(Arc::new(script));
        let mut world = SimWorld::new(
            1,
            &SimOptions { script, planted_bugs, faults_ms: 90_000, ..SimOptions::default() },
        );
        for host in &mut world.hosts {
            host.facts.executors.push(ExecutorFact::new(ExecutorKind::Docker, "6"));
        }
        (world.ctx.is_site, world.ctx.has_releases) = (true, true);
        let step = ServiceBehaviour { work_ms: 400, ..ServiceBehaviour::default() };
        world.ctx.behaviours.extend(["shop-migrate", "blog-migrate"].map(|it| (name(it), step)));
        let mut site = Self { world, shop: build_project("shop"), group: "shop".parse().unwrap() };
        site.run_until(|site| site.find_host(Victim::Primary).is_some())?;
        let spared = [Victim::Primary, Victim::Leader].map(|victim| site.find_host(victim).unwrap());
        let nodes = spared.map(|host| site.world.hosts[host].name.clone());
        for node in nodes.clone() {
            site.ask(Command::Cordon { node, on: true });
        }
        site.wait(500)?;
        site.release(&site.shop.clone())?;
        for node in nodes {
            site.ask(Command::Uncordon { node });
        }
        site.release(&build_project("blog"))?;
        Ok(site)
    }

    fn state(&self) -> &State {
        newest_state(&self.world.hosts, &self.world.ctx).unwrap()
    }

    fn find_host(&self, victim: Victim) -> Option<usize> {
        victim.find_host(self.state(), &self.group, &self.world.hosts, &self.world.ctx)
    }

    fn ask(&mut self, command: Command) {
        self.world.operator.add_request(&mut self.world.ctx, command, None);
    }

    #[track_caller]
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Invariant> {
        while !is_done(self) {
            assert!(self.world.is_running(), "{:#?}", self.world.ctx.last_lines);
            self.world.run_next_event();
            if let Some(found) = self.world.violation() {
                println!("{}\n{}", found.last.join("\n"), found.detail);
                return Err(found.invariant);
            }
        }
        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Result<(), Invariant> {
        let until_us = self.world.ctx.now_us + ms * 1_000;
        self.run_until(|site| site.world.ctx.now_us >= until_us)
    }

    fn release(&mut self, project: &ComposeProject) -> Result<(), Invariant> {
        let group = project.group().unwrap();
        let next = self.state().releases_of(&group).count() as u64 + 1;
        self.ask(build_deploy(project, self.state(), DeployFlags::default()).unwrap());
        self.run_until(|site| {
            site.state().find_release(&group, next).is_some_and(|it| it.fate == ReleaseFate::Done)
        })
    }

    fn read_database(&self, project: &str) -> DatabaseContents {
        self.world.ctx.database_server.find_live(&project.parse().unwrap()).unwrap().contents.clone()
    }

    fn runs_image(&self, image: &str) -> bool {
        let mut processes = self.world.hosts.iter().flat_map(|host| &host.processes);
        processes.any(|it| {
            it.slot.service == name("shop-app") && image_of(&it.spec).is_some_and(|own| own.ends_with(image))
        })
    }

    /// Releases a migration, and asks for the way back.
    fn migrate_and_regret(&mut self) -> Result<(), Invariant> {
        self.shop.upgrade(None);
        self.release(&self.shop.clone())?;
        assert_eq!(self.read_database("shop").migrations.len(), 2);
        let order = self.state().plan_data_rollback(&self.group, None, None).unwrap();
        self.ask(Command::RollBackWithData(Box::new(order)));
        Ok(())
    }

    fn await_earlier_code(&mut self) -> Result<(), Invariant> {
        self.run_until(|site| site.runs_image("app:1"))?;
        self.wait(2_000)
    }
}

fn kill_at_each_stage(victim: Victim) {
    let mut site = Site::new(PlantedBugs::default()).unwrap();
    let (shop, blog) = (site.read_database("shop"), site.read_database("blog"));
    site.migrate_and_regret().unwrap();
    for stage in DatabaseStage::OF_ROLLBACK {
        site.run_until(|site| DatabaseStage::find(site.state(), &site.group) == Some(stage)).unwrap();
        let mut struck = site.clone();
        let host = struck.find_host(victim).unwrap();
        assert_ne!(struck.find_host(Victim::StackNode), Some(host));
        inject_fault(&mut struck.world.hosts, &mut struck.world.ctx, SimFault::Reboot { host, ms: 15_000 });
        assert_eq!(struck.await_earlier_code(), Ok(()), "{stage:?}");
        let restored = struck.read_database("shop");
        assert_eq!(restored.migrations, shop.migrations, "{stage:?}");
        assert!(restored.rows.starts_with(&shop.rows), "{stage:?}");
        assert!(struck.read_database("blog").rows.starts_with(&blog.rows), "{stage:?}");
        assert!(struck.world.ctx.coverage.contains_key(&CoverageEvent::StartsAfterDataRollback));
    }
}

#[test]
fn a_rollback_with_data_survives_the_death_of_the_primary_at_each_stage() {
    kill_at_each_stage(Victim::Primary);
}

#[test]
fn a_rollback_with_data_survives_the_death_of_the_leader_at_each_stage() {
    kill_at_each_stage(Victim::Leader);
}

/// A rotation, a rollback with data, an order from before it that arrives late, and the way forward again.
fn live_through_all(planted_bugs: PlantedBugs) -> Result<Site, Invariant> {
    let mut site = Site::new(planted_bugs)?;
    site.ask(Command::SteerDatabase(site.group.clone(), DatabaseAction::RotatePassword));
    site.run_until(|site| site.world.ctx.coverage.contains_key(&CoverageEvent::LoginsClosed))?;
    site.wait(2_000)?;
    site.migrate_and_regret()?;
    site.await_earlier_code()?;

    let slot = name("shop.stack").first_slot();
    let order = DatabaseOrder::MakeLive { version: DatabaseVersion::First, token: Token::default() };
    let (_, late) = site.state().address_database_order(&slot, order).unwrap();
    site.world.ctx.schedule_after(0, SimEvent::LateDatabaseOrder(Box::new(late)));
    site.wait(500)?;

    let left = site.state().data.get(&slot).unwrap().displaced[0].home.clone();
    let undo = DataChange::UseCopy { node: left.node.clone(), generation: left.marked_generation() };
    let order = site.state().plan_data_with_release(&slot, undo).unwrap();
    site.ask(Command::RollBackWithData(Box::new(order)));
    site.run_until(|site| site.runs_image("app:2"))?;
    site.ask(Command::ChangeData(slot, DataChange::KeepCurrent));
    site.wait(2_000)?;
    Ok(site)
}

#[test]
fn an_undone_rollback_has_the_migrated_database_again_and_keep_erases_the_other() {
    let site = live_through_all(PlantedBugs::default()).unwrap();
    assert_eq!(site.read_database("shop").migrations.len(), 2);
    let own = &site.world.ctx.database_server.projects[&site.group];
    assert_eq!(Vec::from_iter(own.versions.keys()), [&DatabaseVersion::First]);
    assert_eq!(site.world.ctx.coverage[&CoverageEvent::LateExchangesRefused], 1);
}

#[test]
fn a_way_back_after_a_recovery_is_judged() {
    let mut site = Site::new(PlantedBugs::default()).unwrap();
    recover_cluster(&mut site.world);
    let go_back = |bugs| {
        let mut site = site.clone();
        site.world.ctx.planted_bugs = bugs;
        site.migrate_and_regret().and_then(|()| site.await_earlier_code()).err()
    };
    assert_eq!(go_back(PlantedBugs::default()), None);
    for (bug, invariant) in [
        (BugKind::RestoreKeepsDatabase, Invariant::FilesAndDatabaseBelongToOneChoice),
        (BugKind::LoadCopiesLiveDatabase, Invariant::ARollbackWithDataUndoesTheMigration),
    ] {
        assert_eq!(go_back(PlantedBugs::with_bug(bug)), Some(invariant), "{bug:?}");
    }
}

#[test]
fn a_restart_without_its_database_is_excused_only_if_the_server_has_lost_its_data() {
    let site = Site::new(PlantedBugs::default()).unwrap();
    let crash_application = |mut site: Site| {
        let host = site.find_host(Victim::StackNode).unwrap();
        let find_application = |site: &Site| {
            let mut processes = site.world.hosts[host].processes.iter();
            processes.find(|it| it.slot.service == name("shop-app")).map(|it| (it.serial, it.restart))
        };
        let (serial, _) = find_application(&site).unwrap();
        site.world.ctx.schedule_after(0, SimEvent::EndProcess { host, serial, kind: ExitKind::Failed });
        site.run_until(|site| find_application(site).is_some_and(|(_, restart)| restart > 0))
    };
    let mut emptied = site.clone();
    emptied.world.ctx.database_server.initialize(&build_server(3).unwrap());
    assert_eq!(crash_application(emptied), Ok(()));
    let mut dropped = site;
    dropped.world.ctx.database_server.projects.remove(&dropped.group);
    assert_eq!(crash_application(dropped), Err(Invariant::NoContainerIsWithoutItsDatabaseOrLogin));
}

pub(crate) fn find_with_database(invariant: Invariant, bug: BugKind) {
    let breach = live_through_all(PlantedBugs::with_bug(bug).judged_only_by(invariant)).err();
    assert_eq!(breach, Some(invariant), "{bug:?}");
}

#[test]
fn a_stack_stops_for_the_replaced_database_that_an_operator_has_chosen() {
    let mut site = Site::new(PlantedBugs::default()).unwrap();
    site.migrate_and_regret().unwrap();
    site.await_earlier_code().unwrap();
    let change = DataChange::ChangeDatabase(DatabaseChange::Use(DatabaseVersion::First));
    site.ask(Command::ChangeData(name("shop.stack").first_slot(), change));
    site.wait(4_000).unwrap();
    assert_eq!(site.read_database("shop").migrations.len(), 2);
}

#[test]
fn a_recovery_that_may_have_forgotten_a_rotation_waits_for_the_login() {
    let mut site = Site::new(PlantedBugs::default()).unwrap();
    let is_usable = |site: &Site| {
        let state = newest_state(&site.world.hosts, &site.world.ctx);
        state.and_then(|state| state.project_databases.get(&site.group)).is_some_and(|it| it.is_usable())
    };
    let survivor = site.find_host(Victim::Leader).unwrap();
    force_quorum(&mut site.world.hosts, &mut site.world.ctx, &[survivor], 3_000, false);
    site.run_until(|site| {
        newest_state(&site.world.hosts, &site.world.ctx).is_some_and(|it| it.cluster.recovery.is_some())
    })
    .unwrap();
    assert!(!is_usable(&site));
    site.run_until(is_usable).unwrap();
}

/// A project is deleted and deployed again, runs its steps, and is then given a database from before its deletion.
#[test]
fn a_database_that_was_only_found_on_its_server_may_lack_any_step() {
    let outcome = run(FIRST_DATABASE_SEED + 95, &SimOptions { site: true, ..SimOptions::default() });
    assert_eq!(outcome.violations.first(), None);
}

#[test]
fn a_rebuild_judges_the_steps_of_a_project_by_its_own_dump_and_not_by_the_backup_of_its_server() {
    let site = Site::new(PlantedBugs::default()).unwrap();
    let (lost, now) = (site.state(), true_wall_clock(site.world.ctx.now_us));
    let new = lost.without_hosts("/site", false, now);
    let server = lost.project_databases.get(&site.group).unwrap().wanted.server.first_slot();
    let count_mismatches = |database_bytes| {
        let find = |at, database_bytes| FoundBackup {
            id: BackupId(1),
            moment: DataMoment::between(at, at),
            lacking_folders: Vec::new(),
            steps: None,
            database_bytes,
        };
        let found = [
            (server.clone(), Ok(find(WallMs(1), None))),
            (name("shop.stack").first_slot(), Ok(find(now, database_bytes))),
        ];
        let mismatches = plan_rebuild(lost, &new, &found.into()).step_mismatches;
        mismatches.iter().filter(|it| it.project == site.group && it.instance == server.to_string()).count()
    };
    assert_eq!([None, Some(1)].map(count_mismatches), [1, 0]);
}

#[test]
fn sites_with_databases_break_no_invariant() {
    let mut report = SeedsReport::default();
    for seed in FIRST_DATABASE_SEED..FIRST_DATABASE_SEED + 12 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    let broken = Vec::from_iter(report.violations.iter().map(|it| (it.seed, &it.invariant, &it.detail)));
    assert!(broken.is_empty(), "{broken:#?}");
    for event in [
        CoverageEvent::DatabasesExchanged,
        CoverageEvent::DatabasesErased,
        CoverageEvent::LoginsClosed,
        CoverageEvent::DatabaseAnswersLost,
        CoverageEvent::LateDatabaseOrders,
        CoverageEvent::StartsAfterDataRollback,
    ] {
        assert!(report.counts.contains_key(&event), "{event} never happened");
    }
}
