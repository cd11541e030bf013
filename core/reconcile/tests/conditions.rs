//! Tests the preconditions of a copy, a fencing attempt, a start, a stop and a clean-up, by removing one at a time.

use quorate_model::effect::PowerAction;
use quorate_model::fencing::FenceMethod;
use quorate_model::observation::FenceAttemptReport;
use quorate_state::MigrationPhase::{Copying, RollingBack, Switchover, Verifying};
use quorate_state::{FencePhase, FenceRecord, PurgeRecord};

use super::*;

const OPERATION: OperationId = OperationId(4);

impl Case {
    fn change_migration(&mut self, change: impl FnOnce(&mut MigrationRecord)) {
        self.state.operations.update(&OPERATION, |operation| {
            let OperationKind::Migration(migration) = &mut operation.kind else { unreachable!() };
            change(migration);
        });
    }
}

/// Returns a case in which the slot has no claim, and the last claim to end was the one granted to the migration's
/// target.
fn at_rest(phase: MigrationPhase, passes: u32, target: &str) -> Case {
    let mut case = Case::new("").migrating(phase, passes, target);
    let evidence = Evidence::StopAcknowledged { stop: token(15) };
    let ended = EndedClaim {
        token: token(14),
        node: node(target),
        raft_id: RaftId(2),
        evidence,
        revision: Revision(16),
    };
    case.state.slots.insert(slot(), SlotRecord { last_ended: Some(ended), ..SlotRecord::default() });
    case.change_migration(|migration| migration.granted = Some(token(14)));
    case
}

#[test]
fn each_pass_has_one_phase_and_one_node_and_follows_the_pass_before() {
    let mut due = Vec::new();
    for phase in [Copying, Switchover, Verifying, RollingBack] {
        for (passes, target) in (0..4).flat_map(|passes| [(passes, "n1"), (passes, "n2")]) {
            let mut case = at_rest(phase, passes, target);
            let fetch = case.fetch();
            due.extend(fetch.as_ref().map(|(pass, _)| (phase, passes, target, *pass)));
            case.change_migration(|migration| migration.live = Some(Version(1)));
            assert_eq!(case.fetch(), fetch.filter(|_| phase == Copying), "a machine has one pass");
        }
    }
    assert_eq!(due, [(Copying, 0, "n1", 1), (Switchover, 1, "n1", 2), (RollingBack, 2, "n2", 3)]);
}

#[test]
fn state_is_copied_back_only_after_the_targets_own_claim_and_under_a_live_lease() {
    let changes: [fn(&mut Case); 4] = [
        |case| case.change_migration(|migration| migration.granted = Some(token(13))),
        |case| case.change_migration(|migration| migration.target = Some(node("n3"))),
        |case| case.claim(|claim| claim.node = node("n2")),
        |case| case.lease.as_mut().unwrap().expired = true,
    ];
    for (row, change) in changes.into_iter().enumerate() {
        let mut case = at_rest(RollingBack, 2, "n2");
        change(&mut case);
        assert_eq!(case.fetch(), None, "row {row}");
    }
}

#[test]
fn a_pass_is_held_back_only_by_its_own_transfer() {
    for (operation, pass, is_due) in [(4, 2, false), (4, 1, true), (5, 2, true)] {
        let mut case = at_rest(Switchover, 1, "n1");
        case.own.transfers = vec![TransferReport { pass, ..transfer(operation) }];
        assert_eq!(case.fetch().is_some(), is_due, "pass {pass} of operation {operation}");
    }
}

#[test]
fn cancelling_calls_off_only_a_machine_that_has_not_arrived() {
    let outcome = Some(TransferOutcome::Complete { digest: String::new() });
    let arrived = TransferReport { outcome, ..transfer(4) };
    for (cancelling, is_live) in [(true, true), (true, false), (false, true), (false, false)] {
        let is_off = cancelling && is_live;
        let mut case = at_rest(Copying, 0, "n1");
        case.change_migration(|migration| migration.live = is_live.then_some(Version(1)));
        case.state.operations.update(&OPERATION, |operation| operation.cancelling = cancelling);
        assert_eq!(case.fetch().is_none(), is_off);
        for (report, is_cancelled) in [(transfer(4), is_off), (transfer(5), false), (arrived.clone(), false)]
        {
            case.own.transfers = vec![report];
            assert_eq!(
                case.effects().contains(&Effect::CancelTransfer { operation: OPERATION }),
                is_cancelled
            );
        }
    }
}

#[test]
fn the_chosen_node_switches_the_power_whatever_other_attempts_it_made() {
    for (phase, by, (operation, attempt), power) in [
        (FencePhase::Running, "n1", (4, 1), Some(PowerAction::Off)),
        (FencePhase::Proven, "n1", (3, 2), Some(PowerAction::On)),
        (FencePhase::Running, "n3", (4, 1), None),
        (FencePhase::Requested, "n1", (4, 1), None),
    ] {
        let mut case = Case::new("").migrating(Copying, 0, "n1");
        let method = FenceMethod::for_program("off");
        case.state.nodes.update(&node("n2"), |record| record.facts.fencing = vec![vec![method]]);
        let fence = FenceRecord {
            node: node("n2"),
            lease_epoch: LeaseEpoch(3),
            forced: true,
            phase,
            by_node: Some(node(by)),
            attempt: 2,
            level: 0,
            method: 0,
            output: String::new(),
        };
        case.state.operations.update(&OPERATION, |operation| operation.kind = OperationKind::Fence(fence));
        case.own.fencing.attempts =
            vec![FenceAttemptReport { operation: OperationId(operation), attempt, outcome: None }];
        let switched = case.effects().into_iter().find_map(|effect| match effect {
            Effect::Fence(fence) => Some(fence.power),
            _ => None,
        });
        assert_eq!(switched, power, "{phase:?} by {by}");
    }
}

#[test]
fn a_folder_stays_while_its_slot_is_claimed_or_runs() {
    let is_deleted = |mut case: Case| {
        case.state.services.remove(&slot().service);
        case.effects().contains(&Effect::DeleteFolder { slot: slot() })
    };
    assert!(is_deleted(Case::new("").instance(20, exit(ExitKind::Stopped))));
    assert!(!is_deleted(Case::new("").instance(10, exit(ExitKind::Stopped)).claimed()));
    assert!(!is_deleted(Case::new("").instance(10, InstancePhase::Running)));
}

#[test]
fn the_guard_hears_of_a_purged_folder_unless_it_knows_the_slot_or_will_get_a_start() {
    let find_token = |mut case: Case, until: u64| {
        let purge = PurgeRecord { ordered: Revision(12), until: Some(token(until)) };
        case.state.purges.insert(slot().service, purge);
        crate::announce_purged_folder(&case.state, &case.own, &slot(), token(10)).map(|stop| stop.token)
    };
    assert_eq!(find_token(Case::new(""), 14), Some(token(10)));
    assert_eq!(find_token(Case::new(""), 9), None, "the folder belongs to a later service");
    assert_eq!(find_token(Case::new("").claimed(), 14), None);
    assert_eq!(find_token(Case::new("").instance(10, exit(ExitKind::Stopped)), 14), None);
}

#[test]
fn nothing_starts_unless_state_has_the_node_alive_and_settled_in_this_boot_and_epoch() {
    let changes: [fn(&mut NodeRecord); 4] = [
        |record| record.lease_epoch = LeaseEpoch(4),
        |record| record.boot = BootId("older".to_owned()),
        |record| record.inventory = InventoryStatus::Taken,
        |record| {
            record.standing =
                NodeStanding::Lost { revision: Revision(19), at: WallMs(0), because: Vec::new(), proof: None }
        },
    ];
    for (row, change) in changes.into_iter().enumerate() {
        let mut case = Case::new("").claimed();
        case.state.nodes.update(&node("n1"), change);
        assert_eq!(case.effects(), [], "row {row}");
    }
}

#[test]
fn a_grant_waits_for_the_instance_of_an_old_disk_and_then_starts_afresh() {
    let mut case = Case::new("").instance(8, InstancePhase::Running);
    case.claim(|claim| (claim.token, claim.raft_id) = (token(8), RaftId(9)));
    let case = case.claimed();
    assert_eq!(case.effects(), []);
    assert_eq!(case.instance(8, exit(ExitKind::Failed)).start().unwrap().restart, 0);
}

#[test]
fn a_stop_is_repeated_while_anything_runs_that_is_not_newer_than_it() {
    let mut case = Case::new("").claimed().stop_ordered().instance(12, InstancePhase::Running);
    case.claim(|claim| claim.token = token(12));
    assert_eq!(case.stop().unwrap().token, token(12));
}

#[test]
fn only_the_live_move_of_its_own_claim_keeps_a_lost_instance_from_restarting() {
    for (kind, version, moved, starts) in [
        (ExitKind::Lost, Some(Version(1)), 10, false),
        (ExitKind::Failed, Some(Version(1)), 10, true),
        (ExitKind::Lost, None, 10, true),
        (ExitKind::Lost, Some(Version(1)), 9, true),
    ] {
        let mut case = Case::new("").migrating(Copying, 0, "n2").claimed().instance(10, exit(kind));
        case.change_migration(|migration| (migration.live, migration.source_token) = (version, token(moved)));
        assert_eq!(case.start().is_some(), starts, "{kind:?}, {version:?}, {moved}");
    }
}
