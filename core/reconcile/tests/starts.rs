//! Tests the contents of start and stop effects, rather than when they are due.

use quorate_model::ids::{Endpoint, Segment};

use super::*;

fn with_exit(mut case: Case) -> Case {
    let last = ExitReason { kind: ExitKind::Failed, code: Some(1), signal: None };
    case = case.with(|instance| (instance.restarts, instance.last_exit) = (1, Some(last)));
    case
}

#[test]
fn a_start_names_the_address_by_which_others_reach_the_node() {
    let mut case = Case::new("").claimed();
    assert_eq!(case.start().unwrap().host, "");
    let endpoint =
        Endpoint { segment: Segment::new("main").unwrap(), host: "10.0.0.1".to_owned(), port: 7000 };
    case.state.nodes.update(&node("n1"), |record| record.facts.endpoints = vec![endpoint]);
    assert_eq!(case.start().unwrap().host, "10.0.0.1");
}

#[test]
fn copied_state_is_put_in_place_until_an_instance_has_run_from_it() {
    let failed = || InstancePhase::StartFailed("no such file".to_owned());
    let moved = |case: Case| {
        let mut case = case.migrating(MigrationPhase::Switchover, 2, "n1");
        case.claim(|claim| claim.operation = Some(OperationId(4)));
        case
    };
    let never_ran = moved(Case::new("").instance(10, failed()));
    assert_eq!(never_ran.start().unwrap().state_from, Some(OperationId(4)));
    let ran_before = with_exit(moved(Case::new("").instance(10, failed())));
    assert_eq!(ran_before.start().unwrap().state_from, None);
    let crashed = moved(Case::new("").instance(10, exit(ExitKind::Failed)));
    assert_eq!(crashed.start().unwrap().state_from, None);
}

#[test]
fn what_ran_before_and_fails_to_start_again_is_critical_still() {
    let failed = InstancePhase::StartFailed("no such file".to_owned());
    let mut case = with_exit(Case::new("priority: critical").claimed().instance(10, failed));
    case.lease = case.lease.map(|lease| Lease { expired: true, ..lease });
    assert_eq!(case.start().unwrap().restart, 2);
}

#[test]
fn only_a_machine_that_comes_back_to_its_source_keeps_its_disk() {
    let started = |mut case: Case| {
        case.claim(|claim| claim.operation = Some(OperationId(4)));
        case.start().unwrap().keeps_disk
    };
    // The last argument is the target, so n1 is the source in the first case.
    assert!(started(live(MigrationPhase::RollingBack, 1, "n2")));
    assert!(!started(live(MigrationPhase::Switchover, 1, "n1")));
    assert!(!started(Case::new("").migrating(MigrationPhase::RollingBack, 2, "n2")));
}

#[test]
fn a_machine_that_was_lost_starts_again_while_another_moves() {
    let mut case = live(MigrationPhase::Copying, 0, "n2").claimed().instance(10, exit(ExitKind::Lost));
    assert_eq!(case.start(), None);
    case.state.operations.update(&OperationId(4), |operation| {
        let OperationKind::Migration(migration) = &mut operation.kind else { unreachable!() };
        migration.slot = "db/1".parse().unwrap();
    });
    assert_eq!(case.start().unwrap().restart, 1);
}

#[test]
fn what_no_claim_covers_is_stopped_by_a_later_token_than_its_own() {
    let mut case = Case::new("").claimed().instance(12, InstancePhase::Running);
    // The slot's last change is the same entry that started the instance.
    case.state.slots.update(&slot(), |record| record.claims.clear());
    assert_eq!(case.stop().unwrap().token, token(20));
}

#[test]
fn an_unhealthy_instance_is_not_restarted_while_it_is_paused() {
    let unhealthy = Case::new("").claimed().instance(10, InstancePhase::Running).with(|instance| {
        instance.health = Health::Unhealthy;
        instance.phase_age = Millis(600_000);
    });
    assert!(unhealthy.start().is_some());
    let note = quorate_model::observation::InstanceNote::Paused("the disk is full".to_owned());
    assert!(unhealthy.with(|instance| instance.notes.push(note.clone())).start().is_none());
}
