//! Tests the sites that deploy by releases, and shows each checker of releases a history that it has to reject.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{GroupName, Revision};
use quorate_model::spec::{OnFailure, ServiceRole};
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, DataChange, Proposal};
use quorate_state::{ReleaseFate, State};
use quorate_view::way_back::plan_data_choice;

use super::compose::{ComposeProject, STEP};
use super::loose_services::LooseServices;
use super::release_faults::STAGES;
use super::releases::{DeployFlags, build_deploy, find_newest_fate};
use super::tests::{build_world, name};
use super::{FIRST_CONSOLE_SEED, FIRST_LOOSE_SEED, FIRST_RELEASE_SEED, FIRST_REPOSITORY_SEED};
use crate::host::images::ImageFlaw;
use crate::host::process::{ServiceBehaviour, SimProcess};
use crate::invariants::release_roles::{ServerChecker, check_roles};
use crate::invariants::release_steps::StepChecker;
use crate::invariants::stack_members::StackFiles;
use crate::invariants::{release_outcomes, release_pairs, release_steps, release_trials};
use crate::operator::newest_state;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::report::SeedsReport;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

/// A project with a step and an overlapping application, whose first release is done.
pub(super) struct Shop {
    pub(super) world: SimWorld,
    pub(super) project: ComposeProject,
    group: GroupName,
}

impl Shop {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(edit: impl FnOnce(&mut ComposeProject)) -> Self {
        Self::with_bugs(PlantedBugs::default(), edit)
    }

    pub(super) fn with_bugs(bugs: PlantedBugs, edit: impl FnOnce(&mut ComposeProject)) -> Self {
        let mut world = build_world(Script::new(ClusterShape::default(), &[]), bugs);
        world.ctx.has_releases = true;
        let step = ServiceBehaviour { work_ms: 400, ..ServiceBehaviour::default() };
        world.ctx.behaviours.extend(["shop-migrate", "shop-seed"].map(|it| (name(it), step)));
        let mut project = ComposeProject::new("shop");
        project.shipping.has_step = true;
        project.shipping.starts_first = true;
        edit(&mut project);
        let mut shop = Self { world, project, group: "shop".parse().unwrap() };
        shop.run_until(|shop| shop.world.ctx.now_us > 2_500_000);
        shop.begin_release(None);
        shop.await_fate(ReleaseFate::Done);
        shop
    }

    fn state(&self) -> &State {
        newest_state(&self.world.hosts, &self.world.ctx).unwrap()
    }

    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> State {
        while !is_done(self) {
            assert!(self.world.is_running(), "{:?}", self.world.violation());
            self.world.run_next_event();
        }
        assert_eq!(self.world.violation(), None);
        self.state().clone()
    }

    fn await_fate(&mut self, fate: ReleaseFate) -> State {
        self.run_until(|shop| find_newest_fate(&shop.project, shop.state()) == Some(fate))
    }

    fn begin_release(&mut self, flaw: Option<(&'static str, ImageFlaw)>) -> State {
        self.project.upgrade(flaw);
        let deploy = build_deploy(&self.project, self.state(), DeployFlags::default()).unwrap();
        self.world.operator.add_request(&mut self.world.ctx, deploy, None);
        self.await_fate(ReleaseFate::Running)
    }

    /// Sends a request, and waits for the release that it begins.
    fn request(&mut self, command: Command) -> State {
        let newest = |shop: &Self| shop.state().releases_of(&shop.group).next().map(|(number, _)| number);
        let known = newest(self);
        self.world.operator.add_request(&mut self.world.ctx, command, None);
        self.run_until(|shop| newest(shop) != known)
    }

    pub(super) fn deploy(&mut self, flags: DeployFlags) -> State {
        self.request(build_deploy(&self.project, self.state(), flags).unwrap())
    }

    pub(super) fn find_process(&self, service: &str) -> Option<(usize, &SimProcess)> {
        let hosts = self.world.hosts.iter();
        let mut all = hosts.flat_map(|host| host.processes.iter().map(|process| (host.index, process)));
        all.find(|(_, process)| process.slot.service == name(service))
    }

    pub(super) fn loose(&mut self) -> &mut LooseServices {
        self.project.loose.as_mut().unwrap()
    }
}

fn apply(state: &State, command: Command) -> State {
    let mut after = state.clone();
    let proposal = Proposal::new(Actor::Planner, WallMs(0), command);
    after.apply(Revision(state.revision.0 + 1), &[proposal]).answers.remove(0).result.unwrap();
    after
}

#[test]
fn sites_with_one_off_containers_break_no_invariant() {
    for seed in FIRST_CONSOLE_SEED..FIRST_CONSOLE_SEED + 6 {
        let outcome = run(seed, &SimOptions { site: true, ..SimOptions::default() });
        assert_eq!(outcome.violations.first(), None, "seed {seed}");
    }
}

#[test]
fn sites_with_a_repository_of_the_cluster_break_no_invariant() {
    let mut report = SeedsReport::default();
    for seed in FIRST_REPOSITORY_SEED..FIRST_REPOSITORY_SEED + 8 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    let broken =
        Vec::from_iter(report.violations.iter().map(|found| (found.seed, &found.invariant, &found.detail)));
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn sites_with_releases_break_no_invariant() {
    let mut report = SeedsReport::default();
    for seed in FIRST_RELEASE_SEED..FIRST_RELEASE_SEED + 20 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    let broken = Vec::from_iter(report.violations.iter().map(|it| (it.seed, &it.invariant, &it.detail)));
    assert!(broken.is_empty(), "{broken:#?}");
    let events = [
        CoverageEvent::ReleasesDone,
        CoverageEvent::ReleasesHeld,
        CoverageEvent::ReleasesTakenBack,
        CoverageEvent::ReleasesReplaced,
        CoverageEvent::ReleasesRestored,
        CoverageEvent::RivalRequests,
        CoverageEvent::PairsSwapped,
        CoverageEvent::HostsKilledInRelease,
        CoverageEvent::LeadersKilledInRelease,
    ];
    for event in events.into_iter().chain(STAGES) {
        assert!(report.counts.contains_key(&event), "{event} never happened");
    }
}

#[test]
fn every_drawn_release_is_imported_with_its_keys() {
    let mut random = SimRandom::new(1);
    for _ in 0..40 {
        let mut project = ComposeProject::draw("shop", &mut random);
        project.draw_shipping(&mut random);
        project.draw_upgrade(&mut random);
        let specs = project.import(&State::default()).unwrap_or_else(|| panic!("{project:?}"));
        assert_eq!(specs.iter().any(|spec| spec.overlaps), project.shipping.starts_first);
        assert_eq!(specs.iter().any(|spec| spec.job.is_some()), project.shipping.has_job);
        assert_eq!(specs.iter().all(|spec| spec.stack.is_none()), project.shipping.is_stateless);
    }
}

#[test]
fn each_bad_release_is_taken_back_and_a_false_fate_is_found() {
    for flaw in ImageFlaw::ALL.map(|flaw| ("app", flaw)).into_iter().chain([(STEP, ImageFlaw::Crashes)]) {
        let mut shop = Shop::with(|project| project.shipping.is_routed = true);
        let running = shop.begin_release(Some(flaw));
        shop.await_fate(ReleaseFate::TakenBack);
        for fate in [ReleaseFate::Done, ReleaseFate::TakenBack] {
            let mut forged = running.clone();
            forged.candidates.remove(&shop.group);
            forged.releases.update(&(shop.group.clone(), 2), |release| release.fate = fate);
            let verdict = release_outcomes::check_fate(&running, &forged, (&shop.group, 2), &BTreeSet::new());
            // Such a release may be done if the one before it failed too, which another checker judges.
            assert_eq!(verdict.is_ok(), (flaw.1, fate) == (ImageFlaw::AnswersErrors, ReleaseFate::Done));
        }
    }
}

#[test]
fn a_version_that_stops_first_goes_back_unless_it_has_written_and_a_false_verdict_is_found() {
    use ReleaseFate::{Done, Held, TakenBack};
    for (flaw, fate, wrong) in [
        (ImageFlaw::Crashes, TakenBack, None),
        (ImageFlaw::AnswersErrors, TakenBack, Some(Done)),
        (ImageFlaw::WritesAndCrashes, Held, Some(TakenBack)),
    ] {
        let mut shop = Shop::with(|it| (it.shipping.starts_first, it.shipping.is_routed) = (false, true));
        let setting = Command::SetOnFailure(OnFailure::RollBack);
        shop.world.operator.add_request(&mut shop.world.ctx, setting, None);
        shop.begin_release(Some(("app", flaw)));
        let failed =
            shop.run_until(|shop| shop.state().find_release(&shop.group, 2).unwrap().failure.is_some());
        assert!(
            wrong.is_none_or(|wrong| release_trials::check_verdict(&failed, &shop.group, wrong).is_err())
        );
        shop.await_fate(fate);
        shop.run_until(|shop| {
            shop.state().claims_of(&name("shop-app")).any(|(_, claim)| claim.stop.is_none())
        });
    }
}

/// Starts the stack of a finished release with an empty folder.
fn start_empty(bugs: PlantedBugs) -> Shop {
    let mut shop = Shop::with_bugs(bugs, |_| {});
    let empty = Command::ChangeData(name("shop.stack").first_slot(), DataChange::StartEmpty);
    shop.world.operator.add_request(&mut shop.world.ctx, empty, None);
    shop
}

#[test]
fn data_from_before_a_step_are_a_mismatch_until_the_same_file_has_run_it() {
    let mut shop = start_empty(PlantedBugs::default());
    let before = shop.state().clone();
    let empty = Command::ChangeData(name("shop.stack").first_slot(), DataChange::StartEmpty);
    let plan =
        plan_data_choice((&before, &apply(&before, empty.clone())), &empty, None, None, WallMs(0)).unwrap();
    let emptied = shop.run_until(|shop| !shop.state().list_step_mismatches().is_empty());
    assert_eq!(emptied.list_step_mismatches(), plan.step_mismatches);
    let until_us = shop.world.ctx.now_us + 8_000_000;
    assert_eq!(shop.run_until(|shop| shop.world.ctx.now_us > until_us).list_step_mismatches().len(), 1);
    shop.deploy(DeployFlags::default());
    shop.run_until(|shop| shop.find_process("shop-migrate").is_some());
    assert_eq!(shop.await_fate(ReleaseFate::Done).list_step_mismatches(), []);
}

pub(crate) fn find_healthy_verdict_on_data_from_before_a_step(invariant: Invariant) {
    let mut shop = start_empty(PlantedBugs::with_bug(BugKind::StepsStayFinished).judged_only_by(invariant));
    while shop.world.is_running() {
        shop.world.run_next_event();
    }
    assert_eq!(shop.world.violation().map(|found| found.invariant), Some(invariant));
}

#[test]
fn a_step_that_stops_unasked_is_found() {
    let mut shop = Shop::new();
    shop.begin_release(None);
    let step = name("shop-migrate");
    let before = shop.run_until(|shop| {
        shop.world.hosts.iter().flat_map(|host| &host.processes).any(|process| process.slot.service == step)
    });
    let stop = Command::StopService { service: step };
    let after = apply(&before, stop.clone());
    assert_eq!(StepChecker::default().check_change(&before, &after, Some(&stop), &shop.world.hosts), Ok(()));
    assert!(StepChecker::default().check_change(&before, &after, None, &shop.world.hosts).is_err());
}

#[test]
fn a_rollback_that_runs_a_step_or_departs_from_its_plan_is_found() {
    let mut shop = Shop::new();
    shop.begin_release(None);
    let before = shop.await_fate(ReleaseFate::Done);
    let mut after = apply(&before, Command::RollBack { service: name("shop"), to: None });
    assert_eq!(release_steps::check_rollback(&before, &after, &shop.group), Ok(()));
    assert_eq!(release_outcomes::check_rollback(&before, &after, &shop.group, None), Ok(()));
    after.runs.remove(&name("shop-migrate").first_slot());
    assert!(release_steps::check_rollback(&before, &after, &shop.group).is_err());
    after.services.remove(&name("shop-db"));
    assert!(release_outcomes::check_rollback(&before, &after, &shop.group, None).is_err());
}

#[test]
fn an_old_instance_that_outlives_its_release_or_runs_elsewhere_is_found() {
    let mut shop = Shop::new();
    let app = name("shop-app");
    let mut processes =
        shop.world.hosts.iter().flat_map(|host| host.processes.iter().map(|it| (host.index, it.clone())));
    let (home, old) = processes.find(|(_, process)| process.slot.service == app).unwrap();
    shop.begin_release(None);
    shop.await_fate(ReleaseFate::Done);
    let state = shop.run_until(|shop| shop.state().running_rollout(&app).is_none());
    let hosts = &mut shop.world.hosts;
    assert_eq!(release_pairs::check_start(home, &old, hosts, |_, _| false), Ok(()));
    assert!(release_pairs::check_start((home + 1) % hosts.len(), &old, hosts, |_, _| false).is_err());
    assert_eq!(release_outcomes::check_settled(&state, hosts, &BTreeSet::new()), Ok(()));
    hosts[home].processes.push(old);
    assert!(release_outcomes::check_settled(&state, hosts, &BTreeSet::new()).is_err());
}

#[test]
fn the_files_of_a_site_with_a_front_are_accepted() {
    use quorate_model::spec::{SpecDefaults, parse_services};

    assert_eq!(parse_services(super::FRONT_FILE, &SpecDefaults::default()).unwrap().len(), 2);
    let mut project = ComposeProject::new("shop");
    project.shipping.is_routed = true;
    let specs = project.import(&State::default()).unwrap();
    assert!(specs.iter().any(|spec| spec.labels.contains_key(quorate_model::routes::HOST_LABEL)));
}

#[test]
fn sites_whose_services_are_edited_break_no_invariant() {
    let mut report = SeedsReport::default();
    for seed in FIRST_LOOSE_SEED..FIRST_LOOSE_SEED + 20 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    let broken = Vec::from_iter(report.violations.iter().map(|it| (it.seed, &it.invariant, &it.detail)));
    assert!(broken.is_empty(), "{broken:#?}");
    for event in
        [CoverageEvent::LooseServicesEdited, CoverageEvent::MountsPassedOn, CoverageEvent::ReleasesRestored]
    {
        assert!(report.counts.contains_key(&event), "{event} never happened");
    }
}

/// A project without volumes, whose server `cache` has no `restart` and writes to a folder of the host.
fn build_shop_with_cache() -> Shop {
    Shop::with(add_cache)
}

pub(super) fn add_cache(project: &mut ComposeProject) {
    let mut loose = LooseServices { is_spool_on_host: true, ..LooseServices::default() };
    (loose.server.is_present, loose.server.has_mount) = (true, true);
    project.shipping.is_stateless = true;
    project.loose = Some(loose);
}

#[test]
fn a_server_outlives_the_rollback_of_its_dependant_and_a_wrong_stop_or_role_is_found() {
    let mut shop = build_shop_with_cache();
    let token = shop.find_process("shop-cache").unwrap().1.token;
    shop.loose().server.has_dependant = true;
    shop.deploy(DeployFlags::default());
    let before = shop.await_fate(ReleaseFate::Done);
    shop.request(Command::RollBack { service: name("shop"), to: None });
    let mut after = shop.run_until(|shop| shop.find_process("shop-mail").is_none());
    assert_eq!(shop.find_process("shop-cache").unwrap().1.token, token);

    let ctx = &shop.world.ctx;
    assert_eq!(ServerChecker::default().check_change(&before, &after, None, ctx), Ok(()));
    assert_eq!(check_roles(&after, ctx), Ok(()));
    after.services.update(&name("shop-cache"), |cache| {
        cache.stopped = true;
        Arc::make_mut(&mut cache.spec).recorded_role = Some(ServiceRole::Step);
    });
    assert!(ServerChecker::default().check_change(&before, &after, None, ctx).is_err());
    assert!(check_roles(&after, ctx).is_err());
}

#[test]
fn an_operator_excuses_only_the_servers_that_were_stopped_and_only_until_they_run_again() {
    let mut shop = Shop::new();
    let running = shop.begin_release(None);
    let done = shop.await_fate(ReleaseFate::Done);
    let service = name("shop-db");
    let mut stopped = done.clone();
    stopped.services.update(&service, |service| service.stopped = true);
    let ctx = &shop.world.ctx;

    let stack = Command::Deploy { spec: done.services.get(&name("shop.stack")).unwrap().spec.clone() };
    assert!(ServerChecker::default().check_change(&running, &stopped, Some(&stack), ctx).is_err());

    let mut checker = ServerChecker::default();
    assert_eq!(
        checker.check_change(&running, &stopped, Some(&Command::StopService { service }), ctx),
        Ok(())
    );
    assert_eq!(checker.check_change(&stopped, &done, None, ctx), Ok(()));
    assert!(checker.check_change(&running, &stopped, None, ctx).is_err());
}

#[test]
fn a_renamed_server_takes_a_folder_of_the_host_alone_and_a_second_writer_is_found() {
    let mut shop = build_shop_with_cache();
    let former = shop.find_process("shop-cache").unwrap().1.clone();
    shop.loose().rename_server();
    shop.deploy(DeployFlags::default());
    shop.await_fate(ReleaseFate::Done);
    assert!(shop.find_process("shop-cache").is_none());
    let (host, _) = shop.find_process("shop-redis").unwrap();
    assert!(StackFiles::default().check_writers(&shop.world.hosts[host], &former).is_err());
}

#[test]
fn a_folder_passes_to_a_running_server_and_back() {
    let mut shop = build_shop_with_cache();
    shop.world.operator.add_request(&mut shop.world.ctx, Command::SetOnFailure(OnFailure::RollBack), None);
    (shop.loose().server.has_mount, shop.loose().has_app_mount) = (false, true);
    shop.project.upgrade(Some(("app", ImageFlaw::FailsCheck)));
    shop.deploy(DeployFlags::default());
    shop.await_fate(ReleaseFate::TakenBack);
    shop.run_until(|shop| {
        shop.find_process("shop-cache").is_some_and(|(_, it)| it.spec.writes_shareable_data())
    });
}

#[test]
fn a_failed_server_that_has_left_the_file_is_no_part_of_a_later_release() {
    let mut shop = Shop::with(|project| project.shipping.is_stateless = true);
    shop.project.upgrade_database(ImageFlaw::Crashes);
    shop.deploy(DeployFlags::default());
    shop.project.rename_database();
    shop.project.upgrade(None);
    shop.deploy(DeployFlags { prunes: true, replaces: true, data: None });
    shop.project.upgrade(None);
    shop.deploy(DeployFlags { prunes: false, replaces: true, data: None });
    let done = shop.await_fate(ReleaseFate::Done);
    let (number, release) = done.current_release(&shop.group).unwrap();
    assert_eq!((number, release.members.contains_key(&name("shop-db"))), (4, false));
}
