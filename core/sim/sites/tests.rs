//! Tests that sites have what they claim, and the rules about members and holds in written worlds.

use std::sync::Arc;

use quorate_model::ids::{Revision, ServiceName};
use quorate_model::observation::{ExecutorFact, Observed};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use quorate_state::command::{Actor, Command, HoldChange, Proposal};
use quorate_state::plan_report::{DataFate, Plan, Subject, WaitCause, WaitReason};

use super::commands::WEIGHTS;
use super::compose::ComposeProject;
use crate::faults::SimFault;
use crate::ground_truth::TrueEvent;
use crate::operator::newest_state;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::recovery::force_quorum;
use crate::report::SeedsReport;
use crate::script::{ClusterShape, Script};
use crate::tests::finds_in;
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

pub(super) fn name(text: &str) -> ServiceName {
    text.parse().unwrap()
}

fn deploy(project: &ComposeProject) -> Command {
    Command::DeployServices { specs: project.import(&State::default()).unwrap() }
}

/// Three hosts, of which the first gets the stack.
fn with_shop() -> Script {
    let cordon = |node: &str, on| Command::Cordon { node: node.parse().unwrap(), on };
    let script =
        Script::new(ClusterShape::default(), &[]).with_request(2_500, deploy(&ComposeProject::new("shop")));
    ["n2", "n3"].into_iter().fold(script, |script, node| {
        script.with_request(500, cordon(node, true)).with_request(3_500, cordon(node, false))
    })
}

fn with_held_database() -> Script {
    let hold = HoldChange::Begin { span: Millis(3_600_000), reason: String::new() };
    with_shop().with_request(7_000, Command::ChangeHold(name("shop-db"), hold))
}

pub(super) fn build_world(script: Script, planted_bugs: PlantedBugs) -> SimWorld {
    let mut world = SimWorld::new(
        1,
        &SimOptions { script: Some(Arc::new(script)), planted_bugs, ..SimOptions::default() },
    );
    for host in &mut world.hosts {
        host.facts.executors.push(ExecutorFact::new(ExecutorKind::Docker, "6"));
    }
    world
}

/// Forces the quorum with all hosts as survivors, and runs until the cluster is whole again.
pub(super) fn recover_cluster(world: &mut SimWorld) {
    let survivors = Vec::from_iter(0..world.hosts.len());
    force_quorum(&mut world.hosts, &mut world.ctx, &survivors, 500, false);
    let until_us = world.ctx.now_us + 8_000_000;
    while world.ctx.now_us < until_us {
        world.run_next_event();
    }
    assert_eq!(world.violation(), None);
    let recovery = &newest_state(&world.hosts, &world.ctx).unwrap().cluster.recovery;
    assert!(recovery.as_ref().is_some_and(|recovery| !recovery.open), "{recovery:?}");
}

/// Returns the leader's last plan, with what it was made from.
fn run_until(world: &mut SimWorld, ms: u64) -> (State, Observed, Plan) {
    let mut last = None;
    while world.ctx.now_us < ms * 1_000 {
        world.run_observed_event(|event, _| {
            if let TrueEvent::Planned(planned) = event {
                last = Some(planned.clone());
            }
        });
    }
    assert_eq!(world.violation(), None);
    *last.unwrap()
}

fn is_accepted(state: &State, command: Command) -> bool {
    let proposal = Proposal::new(Actor::Planner, WallMs(0), command);
    state.clone().apply(Revision(state.revision.0 + 1), &[proposal]).answers[0].result.is_ok()
}

fn is_granted(state: &State, service: &str, node: &str) -> bool {
    let (node, record) = state.nodes.iter().find(|(id, _)| id.as_str() == node).unwrap();
    let grant = Command::Grant {
        slot: name(service).first_slot(),
        node: node.clone(),
        boot: record.boot.clone(),
        lease_epoch: record.lease_epoch,
        version: state.services.get(&name(service)).unwrap().version,
        operation: None,
        because: String::new(),
    };
    is_accepted(state, grant)
}

fn find_wait(plan: &Plan, service: &str) -> WaitCause {
    plan.waiting.get(&Subject::Slot(name(service).first_slot())).unwrap()[0].cause.clone()
}

#[test]
fn sites_have_stacks_and_every_command() {
    let mut report = SeedsReport::default();
    for seed in 0..24 {
        report.add_outcome(run(seed, &SimOptions { site: true, ..SimOptions::default() }));
    }
    assert_eq!(report.violations.first(), None);
    let unsent = Vec::from_iter(WEIGHTS.iter().filter(|(kind, _)| !report.commands.contains_key(kind)));
    assert!(unsent.is_empty(), "never sent: {unsent:?}");
    for event in [
        CoverageEvent::SitesOfOneHost,
        CoverageEvent::SitesOfTwoHosts,
        CoverageEvent::SitesOfThreeHosts,
        CoverageEvent::StackUpgrades,
        CoverageEvent::StackMembersRenamed,
        CoverageEvent::StackMembersAdded,
        CoverageEvent::StackMembersRemoved,
        CoverageEvent::StandbysTaken,
        CoverageEvent::BackupsFetched,
        CoverageEvent::MigrationsDone,
    ] {
        assert!(report.counts.contains_key(&event), "{event} never happened");
    }
}

/// In this world, a held member outlives the stop of its stack, and the cluster is then restored.
#[test]
fn a_recovery_keeps_the_claim_of_a_stack_whose_member_still_writes() {
    assert_eq!(run(5_002_301, &SimOptions { site: true, ..SimOptions::default() }).violations.first(), None);
}

/// The data are reverted, a restore of the cluster forgets their newest standby, and the operator takes an earlier one.
#[test]
fn the_copy_of_a_standby_that_a_recovery_forgot_is_kept() {
    assert_eq!(run(5_002_977, &SimOptions { site: true, ..SimOptions::default() }).violations.first(), None);
}

/// A live node has lost the folder of `ledger/0`, of which no backup is known, and `why` advises the latest one.
#[test]
fn the_advised_restore_of_a_folder_that_its_node_has_lost_is_accepted() {
    let outcome = run(8_000_000_266, &SimOptions { site: true, ..SimOptions::default() });
    assert_eq!(outcome.violations.first(), None);
}

#[test]
fn operators_spare_needed_voters_and_stop_whole_projects() {
    // A voter is to be removed, the only voter is taken for a clone (twice), and a stack blocks a drain.
    for seed in [5_002_408, 5_002_455, 5_002_883, 5_002_943] {
        let outcome = run(seed, &SimOptions { site: true, ..SimOptions::default() });
        assert_eq!(outcome.violations.first(), None, "seed {seed}");
    }
}

#[test]
fn every_drawn_file_becomes_a_stack() {
    let mut random = SimRandom::new(1);
    for _ in 0..40 {
        let mut project = ComposeProject::draw("shop", &mut random);
        project.draw_edit(&mut random);
        let specs = project.import(&State::default()).unwrap_or_else(|| panic!("{project:?}"));
        assert!(specs.iter().all(|spec| spec.stack.is_some() || spec.stack_owner().is_some()));
    }
}

#[test]
fn a_renamed_member_gets_no_grant_however_it_came_to_be_wanted() {
    let mut renamed = ComposeProject::new("shop");
    renamed.rename_database();
    let mut world = build_world(with_shop().with_request(6_000, deploy(&renamed)), PlantedBugs::default());
    let (mut state, observed, _) = run_until(&mut world, 10_000);
    assert!(!is_accepted(&state, Command::Restart { service: name("shop-db") }));
    assert!(!is_accepted(&state, Command::Scale { service: name("shop-db"), replicas: 2 }));
    state.services.update(&name("shop-db"), |service| service.stopped = false);
    assert!(!is_granted(&state, "shop-db", "n1"));
    let plan = quorate_plan::plan(&state, &observed, &quorate_detect::detect(&observed, &state));
    assert!(matches!(find_wait(&plan, "shop-db"), WaitCause::Operator(WaitReason::ReplacedMember { .. })));
    state.stacks.update(&name("shop.stack"), |stack| stack.ledger.services.insert("db".to_owned()));
    assert!(is_granted(&state, "shop-db", "n1"));
}

pub(crate) fn find_member_under_two_names(invariant: Invariant) {
    let planted_bugs = PlantedBugs::with_bug(BugKind::ForgetWhoLeftStack).judged_only_by(invariant);
    finds_in(&SimOptions { site: true, planted_bugs, ..SimOptions::default() }, 40, &[invariant]);
}

fn lose_host_of_held_database() -> Script {
    with_held_database().with_fault(9_000, SimFault::Reboot { host: 0, ms: 60_000 })
}

#[test]
fn a_stack_with_a_held_member_waits_for_its_host_as_foretold() {
    let mut world = build_world(lose_host_of_held_database(), PlantedBugs::default());
    let (state, observed, _) = run_until(&mut world, 8_900);
    let verdicts = quorate_detect::detect(&observed, &state);
    let loss =
        quorate_plan::Planner::default().forecast_loss(&state, &observed, &verdicts, &world.hosts[0].name);
    let instances = loss.unwrap().instances;
    assert!(instances.iter().all(|instance| instance.to.is_none()));
    assert!(instances.iter().any(|instance| instance.data == Some(DataFate::Waits)));

    let (_, _, plan) = run_until(&mut world, 20_000);
    assert!(matches!(find_wait(&plan, "shop.stack"), WaitCause::Operator(WaitReason::Held { .. })));
    world.operator.add_request(
        &mut world.ctx,
        Command::ChangeHold(name("shop-db"), HoldChange::Release),
        None,
    );
    let (state, ..) = run_until(&mut world, 23_000);
    assert_ne!(state.find_data_node(&name("shop.stack").first_slot()), Some(&world.hosts[0].name));
}

pub(crate) fn find_failover_of_held_data(invariant: Invariant) {
    let bug = PlantedBugs::with_bug(BugKind::HoldLeavesDataFree).judged_only_by(invariant);
    assert_eq!(build_world(lose_host_of_held_database(), bug).run().violations[0].invariant, invariant);
}

#[test]
fn the_hold_of_a_stopped_member_keeps_the_data_through_a_drain_and_a_shutdown() {
    let script = with_held_database()
        .with_request(7_500, Command::StopService { service: name("shop-db") })
        .with_request(9_000, Command::Drain { node: "n1".parse().unwrap(), max_in_flight: 2 })
        .with_fault(12_000, SimFault::ShutDown { host: 0, ms: 3_000 });
    let mut world = build_world(script, PlantedBugs::default());
    let (state, ..) = run_until(&mut world, 23_000);
    let slot = name("shop.stack").first_slot();
    assert_eq!(state.find_data_node(&slot), Some(&world.hosts[0].name));
    assert!(!is_accepted(&state, Command::Migrate { slot, to: None, parent: None }));
}
