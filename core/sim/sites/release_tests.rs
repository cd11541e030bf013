//! Tests the sites that deploy by releases, and shows each checker of releases a history that it has to reject.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, Revision};
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{ReleaseFate, State};

use super::compose::{ComposeProject, STEP};
use super::release_faults::STAGES;
use super::releases::{DeployFlags, build_deploy, find_newest_fate};
use super::tests::{build_world, name};
use super::{FIRST_CONSOLE_SEED, FIRST_RELEASE_SEED, FIRST_REPOSITORY_SEED};
use crate::host::images::ImageFlaw;
use crate::host::process::ServiceBehaviour;
use crate::invariants::release_steps::StepChecker;
use crate::invariants::{release_outcomes, release_pairs, release_steps};
use crate::operator::newest_state;
use crate::random::SimRandom;
use crate::report::SeedsReport;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, PlantedBugs, SimOptions, run};

/// A project with a step and an overlapping application, whose first release is done.
struct Shop {
    world: SimWorld,
    project: ComposeProject,
    group: GroupName,
}

impl Shop {
    fn new() -> Self {
        let mut world = build_world(Script::new(ClusterShape::default(), &[]), PlantedBugs::default());
        world.ctx.has_releases = true;
        let step = ServiceBehaviour { work_ms: 400, ..ServiceBehaviour::default() };
        world.ctx.behaviours.insert(name("shop-migrate"), step);
        let mut project = ComposeProject::new("shop");
        project.shipping.has_step = true;
        project.shipping.starts_first = true;
        let mut shop = Self { world, project, group: "shop".parse().unwrap() };
        shop.run_until(|shop| shop.world.ctx.now_us > 2_500_000);
        shop.begin_release(None);
        shop.await_fate(ReleaseFate::Done);
        shop
    }

    fn state(&self) -> &State {
        newest_state(&self.world.hosts, &self.world.ctx).unwrap()
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> State {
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
        let mut shop = Shop::new();
        let running = shop.begin_release(Some(flaw));
        shop.await_fate(ReleaseFate::TakenBack);
        for fate in [ReleaseFate::Done, ReleaseFate::TakenBack] {
            let mut forged = running.clone();
            forged.candidates.remove(&shop.group);
            forged.releases.update(&(shop.group.clone(), 2), |release| release.fate = fate);
            assert!(
                release_outcomes::check_fate(&running, &forged, (&shop.group, 2), &BTreeSet::new()).is_err()
            );
        }
    }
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
