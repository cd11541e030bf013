//! Tests the sites with clones, takes a clone through the loss of its host at each of its stages, and shows each checker of
//! clones its planted bugs.

use std::sync::Arc;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::observation::ExecutorFact;
use quorate_model::project_clone::{ClonePurpose, WantedCloneData};
use quorate_model::project_database::BeforeRelease;
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;
use quorate_state::command::{CloneAction, CloneResult, Command, DataChange, PrimaryChange, SwitchRequest};
use quorate_state::{CloneRequest, State};

use super::clone_faults::CloneProgress;
use super::compose::ComposeProject;
use super::databases::build_server;
use super::operator::{put_config, set_repository};
use super::releases::{self, DeployFlags};
use super::tests::{name, recover_cluster};
use super::{FIRST_CLONE_SEED, clones};
use crate::faults::SimFault;
use crate::host::messages::SimEvent;
use crate::host::process::ServiceBehaviour;
use crate::inject_fault::inject_fault;
use crate::operator::newest_state;
use crate::planted_bugs::BugKind;
use crate::report::SeedsReport;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

/// The longest time that a test waits for anything.
const PATIENCE_US: u64 = 20_000_000;

/// A project with volumes, a database, a host name, a fixed port and a backup.
#[derive(Clone)]
struct Site {
    world: SimWorld,
    shop: ComposeProject,
}

fn group(text: &str) -> GroupName {
    text.parse().unwrap()
}

fn describe_clone(data: WantedCloneData) -> CloneRequest {
    CloneRequest {
        data: Some(data),
        ..CloneRequest::new(group("shop-pr1"), group("shop"), ClonePurpose::Copy)
    }
}

impl Site {
    fn new(hosts: usize) -> Self {
        let script = Script::new(ClusterShape { hosts, ..ClusterShape::default() }, &[])
            .with_request(500, put_config("backup").unwrap())
            .with_request(1_500, set_repository(Some("/site")))
            .with_request(1_500, Command::Deploy { spec: build_server(hosts).unwrap() });
        let script = Some(Arc::new(script));
        let mut world = SimWorld::new(1, &SimOptions { script, faults_ms: 90_000, ..SimOptions::default() });
        for host in &mut world.hosts {
            host.facts.executors.push(ExecutorFact::new(ExecutorKind::Docker, "6"));
        }
        (world.ctx.is_site, world.ctx.has_releases) = (true, true);
        let mut shop = ComposeProject::new("shop");
        (shop.shipping.has_step, shop.shipping.is_routed) = (true, true);
        shop.own_database = Some(BeforeRelease::Nothing);
        clones::expose_original(&mut shop, 0, false);
        let step = ServiceBehaviour { work_ms: 400, ..ServiceBehaviour::default() };
        world.ctx.behaviours.insert(name("shop-migrate"), step);
        clones::add_behaviours(&mut world.ctx.behaviours, &shop);
        let mut site = Self { world, shop };
        site.release_original().unwrap();
        site
    }

    fn release_original(&mut self) -> Result<(), Invariant> {
        self.run_until(|site| {
            site.world.ctx.database_server.find_primary_host(site.world.ctx.now_us).is_some()
        })?;
        self.ask(clones::list_missing_passwords(self.state()));
        self.ask(releases::build_deploy(&self.shop, self.state(), DeployFlags::default()));
        self.run_until(|site| site.state().current_release(&group("shop")).is_some())?;
        let slot = name("shop.stack").first_slot();
        let count = |site: &Self| site.state().find_backups(&slot).map_or(0, |it| it.backups.len());
        let earlier = count(self);
        self.ask([Command::ChangeData(slot.clone(), DataChange::RequestBackup)]);
        self.run_until(|site| count(site) > earlier)
    }

    fn state(&self) -> &State {
        newest_state(&self.world.hosts, &self.world.ctx).unwrap()
    }

    fn ask(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            self.world.operator.add_request(&mut self.world.ctx, command, None);
        }
    }

    #[track_caller]
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Invariant> {
        let until_us = self.world.ctx.now_us + PATIENCE_US;
        while !is_done(self) {
            if self.world.ctx.now_us >= until_us {
                let answers = Vec::from_iter(self.world.operator.all_requests().iter().map(|it| &it.answer));
                let leaders =
                    self.world.hosts.iter().filter_map(|it| it.node.as_ref()?.leader_memory.as_ref());
                let waits = Vec::from_iter(leaders.map(|memory| &memory.plan.waiting));
                panic!(
                    "{:#?}\n{answers:?}\n{waits:?}\n{:?}",
                    self.world.ctx.last_lines,
                    self.state().project_clones
                );
            }
            self.world.run_next_event();
            if let Some(found) = self.world.violation() {
                println!("{}\n{}", found.last.join("\n"), found.detail);
                return Err(found.invariant);
            }
        }
        Ok(())
    }

    fn deploy_clone(&mut self, request: CloneRequest) -> Result<(), Invariant> {
        self.state().plan_clone(&request, Default::default()).unwrap();
        let next = self.state().releases_of(&request.name).count() + 1;
        for command in clones::build_deploy(self.state(), request, self.world.ctx.now_us) {
            self.ask([command]);
            self.run_until(|site| site.world.operator.all_requests().iter().all(|it| it.answer.is_some()))?;
        }
        self.run_until(|site| site.state().releases_of(&group("shop-pr1")).count() == next)
    }

    #[track_caller]
    fn await_progress(&mut self, wanted: CloneProgress) -> Result<(), Invariant> {
        self.run_until(|site| CloneProgress::find(site.state(), &group("shop-pr1")) == Some(wanted))
    }

    fn has_replaced_data(&self, service: &ServiceName) -> bool {
        self.state().data.get(&service.first_slot()).is_some_and(|data| !data.displaced.is_empty())
    }

    fn count(&self, event: CoverageEvent) -> u64 {
        self.world.ctx.coverage.get(&event).copied().unwrap_or(0)
    }

    /// Heals the world, and gives it so much time to come to rest.
    fn settle(mut self, ms: u64) -> Result<(), Invariant> {
        self.world.end_us = self.world.ctx.now_us + ms * 1_000;
        self.world.ctx.schedule_after(0, SimEvent::Heal);
        self.run_until(|site| !site.world.is_running())
    }
}

#[test]
fn a_clone_is_deployed_to_and_refreshed_and_a_backup_is_proven() {
    for hosts in [1, 3] {
        let mut site = Site::new(hosts);
        site.deploy_clone(describe_clone(WantedCloneData::Present)).unwrap();
        site.await_progress(CloneProgress::Running).unwrap();

        site.shop.upgrade(None);
        let services = site.shop.import(site.state());
        site.deploy_clone(CloneRequest { services, ..describe_clone(WantedCloneData::Present) }).unwrap();
        site.await_progress(CloneProgress::Running).unwrap();
        let count_steps = |project| {
            site.world.ctx.database_server.find_live(&group(project)).unwrap().contents.migrations.len()
        };
        assert_eq!(count_steps("shop"), 1);
        assert!(count_steps("shop-pr1") > 2);

        site.ask([Command::SteerClone(group("shop-pr1"), CloneAction::Empty)]);
        site.run_until(|site| site.state().list_clone_services(&group("shop-pr1")).is_empty()).unwrap();
        site.deploy_clone(describe_clone(WantedCloneData::LatestBackup)).unwrap();
        site.await_progress(CloneProgress::Running).unwrap();
        assert!(site.count(CoverageEvent::StartsOnClonedBackup) > 0);

        site.ask([Command::RecordCloneResult(group("shop"), CloneResult::RequestProof)]);
        site.run_until(|site| site.count(CoverageEvent::ProofsPassed) == 1).unwrap();
        site.settle(10_000).unwrap();
    }
}

#[test]
fn a_clone_whose_services_are_deleted_singly_leaves_no_data() {
    let mut site = Site::new(1);
    site.deploy_clone(describe_clone(WantedCloneData::Present)).unwrap();
    site.await_progress(CloneProgress::Running).unwrap();
    for service in ["-app", "-db", "-on-clone-db", ".stack"].map(|it| name(&format!("shop-pr1{it}"))) {
        site.ask([Command::DeleteService { service }]);
    }
    site.settle(10_000).unwrap();
}

#[test]
fn a_clone_whose_server_loses_its_database_is_erased() {
    let mut site = Site::new(1);
    site.deploy_clone(describe_clone(WantedCloneData::Present)).unwrap();
    site.await_progress(CloneProgress::Running).unwrap();
    let server = name("shop-pr1-clone-db");
    site.ask([Command::ChangeData(server.first_slot(), DataChange::StartEmpty)]);
    site.run_until(|site| site.has_replaced_data(&server)).unwrap();
    let to = site.state().data_home(&server.first_slot()).map(|home| home.node.clone());
    site.ask([Command::ChangePrimary(
        server,
        PrimaryChange::Request(SwitchRequest { to, accepts_loss: true }),
    )]);
    site.run_until(|site| site.state().project_clones.is_empty()).unwrap();
}

#[test]
fn a_proof_whose_files_are_replaced_is_made_again() {
    let mut site = Site::new(1);
    let stack = name("shop-proof.stack");
    site.ask([Command::RecordCloneResult(group("shop"), CloneResult::RequestProof)]);
    site.run_until(|site| site.state().data_home(&stack.first_slot()).is_some()).unwrap();
    site.ask([Command::ChangeData(stack.first_slot(), DataChange::StartEmpty)]);
    site.run_until(|site| site.has_replaced_data(&stack)).unwrap();
    site.run_until(|site| site.count(CoverageEvent::ProofsPassed) == 1).unwrap();
    assert_eq!(site.count(CoverageEvent::ProjectClonesMade), 2);
}

#[test]
fn the_host_of_a_clone_reboots_at_each_stage() {
    let mut site = Site::new(3);
    site.deploy_clone(describe_clone(WantedCloneData::Present)).unwrap();
    let node = site.state().project_clones.get(&group("shop-pr1")).unwrap().order.node.clone();
    for stage in CloneProgress::ALL.into_iter().skip(1) {
        if stage == CloneProgress::Erasing {
            site.ask([Command::SteerClone(group("shop-pr1"), CloneAction::Delete)]);
        }
        site.await_progress(stage).unwrap();
        let mut struck = site.clone();
        let host = struck.world.ctx.host_by_name(&node).unwrap();
        inject_fault(&mut struck.world.hosts, &mut struck.world.ctx, SimFault::Reboot { host, ms: 500 });
        if matches!(stage, CloneProgress::Loading) {
            // The copy is on the disk by now, so it no longer matters where the original runs.
            let starts = struck.count(CoverageEvent::StartsOnClonedDatabase);
            struck.run_until(|site| site.count(CoverageEvent::StartsOnClonedDatabase) > starts).unwrap();
        }
        assert_eq!(struck.settle(18_000), Ok(()), "{stage:?}");
    }
}

/// A clone of a backup that soon expires, a restart of the original beside it, and a proof.
fn live_through_all(mut site: Site, bug: Option<BugKind>) -> Result<(), Invariant> {
    site.world.ctx.planted_bugs = bug.map(PlantedBugs::with_bug).unwrap_or_default();
    let lifetime = (bug != Some(BugKind::ClonesComeFirst)).then_some(Millis(7_000));
    site.deploy_clone(CloneRequest { lifetime, ..describe_clone(WantedCloneData::LatestBackup) })?;
    site.await_progress(CloneProgress::Running)?;
    site.ask([
        Command::Restart { service: name("shop-app") },
        Command::RecordCloneResult(group("shop"), CloneResult::RequestProof),
    ]);
    site.settle(14_000)
}

#[test]
fn a_clone_expires_beside_a_restart_and_a_proof() {
    assert_eq!(live_through_all(Site::new(1), None), Ok(()));
}

#[test]
fn a_clone_that_is_made_after_a_recovery_is_judged() {
    let mut site = Site::new(1);
    recover_cluster(&mut site.world);
    assert_eq!(live_through_all(site.clone(), None), Ok(()));
    assert_eq!(
        live_through_all(site, Some(BugKind::CloneStartsEmpty)),
        Err(Invariant::NoCloneStartsWithoutItsData)
    );
}

pub(crate) fn find_with_clone(invariant: Invariant, bugs: &[BugKind]) {
    let site = Site::new(1);
    for bug in bugs {
        assert_eq!(live_through_all(site.clone(), Some(*bug)), Err(invariant), "{bug:?}");
    }
}

#[test]
fn sites_with_clones_break_no_invariant() {
    let mut report = SeedsReport::default();
    for seed in FIRST_CLONE_SEED..FIRST_CLONE_SEED + 6 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    let broken = Vec::from_iter(report.violations.iter().map(|it| (it.seed, &it.invariant, &it.detail)));
    assert!(broken.is_empty(), "{broken:#?}");
    for event in [
        CoverageEvent::ProjectClonesForgotten,
        CoverageEvent::StartsOnCopiedData,
        CoverageEvent::StartsOnClonedBackup,
        CoverageEvent::StartsOnClonedDatabase,
        CoverageEvent::DeathsAtCloneStage,
    ] {
        assert!(report.counts.contains_key(&event), "{event} never happened");
    }
}
