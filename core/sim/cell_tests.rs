//! Tests agents and cells in the simulator: each of their rules is needed, and a cell that is cut off keeps its
//! guarantees.

use std::sync::Arc;

use quorate_model::ids::SlotId;
use quorate_model::observation::RunEnd;
use quorate_model::settings::SettingChange;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;
use quorate_state::{DelegatedEnd, PartScope, PartSource, PartUpdate, State, codec, delegated_name};

use crate::cells::{CELL_NAME, CellPair};
use crate::faults::SimFault;
use crate::host::messages::SimEvent;
use crate::planted_bugs::{BugKind, SafetyRule};
use crate::script::StepAction;
use crate::tests::{finds_in, without_disasters};
use crate::world::SimWorld;
use crate::{Invariant, PlantedBugs, SimOptions, run_cell};

const SECOND_US: u64 = 1_000_000;

pub(crate) fn find_misleading_part(invariant: Invariant) {
    let broken = [
        PlantedBugs::with_bug(BugKind::PartWithoutOperations),
        PlantedBugs::without_rules(&[SafetyRule::PartSaysWhatItCovers]),
    ];
    for bugs in broken {
        finds_in(&SimOptions { agents: true, ..without_disasters(bugs) }, 200, &[invariant]);
    }
}

#[test]
fn the_updates_of_a_stream_make_each_part_and_a_cell_s_state_is_stored_whole() {
    let mut pair = CellPair::new(2, &SimOptions { faults: 0, ..SimOptions::default() });
    let mut sent = State::empty();
    let mut received = State::empty();
    let mut delegations = 0;
    for step in 10..200 {
        pair.run_until(step * SECOND_US / 10);
        let Some(node) = &pair.cell.hosts[0].node else { continue };
        assert_eq!(codec::decode_state(&codec::encode_state(&node.state)).unwrap().hash(), node.state.hash());
        delegations += node.state.delegated.len();
        // The part is cut for a different node every few steps, so that rows appear and disappear.
        let name = &pair.cell.hosts[step as usize / 7 % pair.cell.hosts.len()].name;
        let scope = PartScope {
            slots: node.state.slots.keys().take(step as usize % 3).cloned().collect(),
            ..PartScope::default()
        };
        let part = PartSource::new(Arc::new(node.state.clone())).cut_part(name, &Arc::new(scope));
        let bytes = postcard::to_vec(&PartUpdate::between(&sent, &part)).unwrap();
        postcard::from_bytes::<PartUpdate>(&bytes).unwrap().apply_to(&mut received);
        assert_eq!(received, part);
        sent = part;
    }
    assert!(delegations > 0);
}

#[test]
fn a_few_cells_and_their_parents_break_no_invariant() {
    for seed in 0..2 {
        assert_eq!(
            run_cell(seed, &SimOptions { faults_ms: 10_000, faults: 6, ..SimOptions::default() }).violations,
            []
        );
    }
}

#[test]
fn a_cell_calls_nothing_healthy_by_an_outdated_report() {
    assert_eq!(run_cell(100_060, &SimOptions::default()).violations, []);
}

fn run_step(world: &mut SimWorld, step: StepAction) {
    world.ctx.schedule_after(1, SimEvent::RunStep(step));
}

fn change_setting(world: &mut SimWorld, name: &str, value: &str) {
    let change = SettingChange { name: name.to_owned(), value: value.to_owned() };
    run_step(world, StepAction::Ask(Box::new(Command::ChangeSettings(vec![change]))));
}

/// Returns a pair that has run for 8 s without faults. The cell runs one exclusive service of the parent for each of
/// these priorities. The cell's lease is four times as long as the parent's.
fn begin_pair<const N: usize>(bugs: PlantedBugs, priorities: [&str; N]) -> (CellPair, [SlotId; N]) {
    let mut pair = CellPair::new(
        1,
        &SimOptions { faults: 0, faults_ms: 60_000, operators: false, ..without_disasters(bugs) },
    );
    (pair.parent.ctx.no_random_faults, pair.cell.ctx.no_random_faults) = (true, true);
    pair.cell.arm_all_hosts();
    pair.run_until(2 * SECOND_US);
    for world in [&mut pair.parent, &mut pair.cell] {
        change_setting(world, "split_brain.autonomous_shutdown", "on");
        change_setting(world, "timing.profile", "lan");
    }
    pair.run_until(3 * SECOND_US);
    change_setting(&mut pair.cell, "heartbeat.timeout", "4s");
    pair.run_until(4 * SECOND_US);
    let slots = priorities.map(|priority| {
        let text = format!(
            "name: far-{priority}\npriority: {priority}\nexclusive: true\nstop: {{grace: 200ms}}\nspec: {{command: [run]}}\n\
             restart: {{backoff: 1s..1s}}\nplacement: {{affinity: [{{constraint: 'node == {CELL_NAME}', weight: 100}}]}}\n"
        );
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        let slot = SlotId { service: spec.name.clone(), ordinal: 0 };
        run_step(&mut pair.parent, StepAction::Ask(Box::new(Command::Deploy { spec })));
        slot
    });
    pair.run_until(8 * SECOND_US);
    assert_eq!(count_places(&pair, &slots), [(1, 0); N]);
    (pair, slots)
}

/// Returns the number of instances of each slot that run in the cell and in the parent.
fn count_places<const N: usize>(pair: &CellPair, slots: &[SlotId; N]) -> [(usize, usize); N] {
    slots.each_ref().map(|slot| {
        let in_parent =
            pair.parent.hosts.iter().flat_map(|host| &host.processes).filter(|it| it.slot == *slot);
        (pair.list_delegated().filter(|(_, _, other, _)| other == slot).count(), in_parent.count())
    })
}

/// Cuts the cell off, and injects this fault into its hosts in turn, `gap_us` apart. Returns the invariant that
/// this breaks.
fn cut_cell_off(bugs: PlantedBugs, fault: fn(usize) -> SimFault, gap_us: u64) -> Option<Invariant> {
    let (mut pair, _) = begin_pair(bugs, ["normal"]);
    pair.cuts.push((8 * SECOND_US, 25 * SECOND_US, [true, true]));
    for turn in 0..60 {
        let step = StepAction::Fault(fault(turn % pair.cell.hosts.len()));
        pair.cell.ctx.schedule_after(1 + turn as u64 * gap_us, SimEvent::RunStep(step));
    }
    pair.run_until(22 * SECOND_US);
    pair.into_outcome().violations.first().map(|found| found.invariant)
}

pub(crate) fn find_parent_that_does_not_wait(invariant: Invariant) {
    let fault = |host| SimFault::Isolate { host, ms: 20_000 };
    assert_eq!(cut_cell_off(PlantedBugs::default(), fault, 0), None);
    let bugs = PlantedBugs::without_rules(&[SafetyRule::ParentWaitsForCell]);
    assert_eq!(cut_cell_off(bugs, fault, 0), Some(invariant));
}

/// The leaders of the cell change too fast to order a stop.
pub(crate) fn find_cell_that_renews_its_leases(invariant: Invariant) {
    let fault = |to| SimFault::Transfer { to };
    assert_eq!(cut_cell_off(PlantedBugs::default(), fault, 200_000), None);
    let bugs = PlantedBugs::without_rules(&[SafetyRule::CellWithholdsLeases]);
    assert_eq!(cut_cell_off(bugs, fault, 200_000), Some(invariant));
}

#[test]
fn a_cell_that_is_cut_off_keeps_what_is_critical_and_gives_up_the_rest() {
    let (mut pair, slots) = begin_pair(PlantedBugs::default(), ["critical", "high", "normal", "low"]);
    pair.cuts.push((8 * SECOND_US, 25 * SECOND_US, [true, true]));
    for until_s in [25, 30] {
        pair.run_until(until_s * SECOND_US);
        assert_eq!(count_places(&pair, &slots), [(1, 0), (0, 1), (0, 1), (0, 1)]);
    }
    assert_eq!(pair.into_outcome().violations, []);
}

#[test]
fn what_no_host_of_a_cell_takes_is_told_to_the_parent_at_once_and_then_runs_there() {
    let (mut pair, slots) = begin_pair(PlantedBugs::default(), ["normal"]);
    let hosts = Vec::from_iter(pair.cell.hosts.iter().map(|host| host.name.clone()));
    for node in hosts {
        run_step(&mut pair.cell, StepAction::Ask(Box::new(Command::Cordon { node, on: true })));
    }
    pair.run_until(9 * SECOND_US);
    let service = delegated_name(&slots[0]).parse().unwrap();
    run_step(&mut pair.cell, StepAction::Ask(Box::new(Command::StopService { service })));
    let state_of = |world: &SimWorld| world.hosts[0].node.as_ref().unwrap().state.clone();
    let mut tenths_given_back = 0;
    for tenth in 90..250 {
        pair.run_until(tenth * SECOND_US / 10);
        let run = state_of(&pair.cell).delegated.get(&slots[0]).and_then(|record| record.run.clone());
        tenths_given_back +=
            u32::from(run.is_some_and(|it| matches!(it.end, Some(DelegatedEnd::Refused(_)))));
    }
    assert!(tenths_given_back >= 9, "started again after {tenths_given_back} tenths of a second");
    let known = state_of(&pair.parent).runs.get(&slots[0]).map(|runs| runs.end.clone());
    assert!(matches!(known, Some(RunEnd::StartFailed(_))), "{known:?}");
    // With a shorter lease, the instance fails five times before the simulator heals the cell.
    change_setting(&mut pair.cell, "heartbeat.timeout", "1s");
    pair.run_until(59 * SECOND_US);
    assert_eq!(count_places(&pair, &slots), [(0, 1)]);
}
