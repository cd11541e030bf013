//! Tests how a node follows the cluster's orders to stop an instance and to fence another node.

use std::sync::Arc;

use quorate_model::effect::Effect;
use quorate_model::fencing::FenceMethod;
use quorate_model::ids::{LeaseEpoch, OperationId, Revision};
use quorate_model::observation::{ExitKind, FenceAttemptReport, Health, InstancePhase, SlotReport};
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::{FencePhase, FenceRecord, MigrationPhase, OperationKind, SlotRecord};

use super::{Case, exit, node, service_record, slot, token};

#[test]
fn a_stop_order_is_repeated_until_token_and_emptiness_acknowledge_it() {
    let case = Case::new("stop: {grace: 3s}").claimed().stop_ordered().instance(10, InstancePhase::Running);
    let stop = case.stop().unwrap();
    assert_eq!((stop.token, stop.grace, stop.signal), (token(12), Millis(3_000), 15));
    // An instance that ended by itself does not acknowledge the stop: the slot's token must be raised too.
    let case = case.instance(10, exit(ExitKind::Completed));
    assert_eq!(case.stop().unwrap().token, token(12));
    let mut case = case;
    case.own.slots.insert(slot(), SlotReport { highest_token: token(12), instance: None });
    assert_eq!(case.effects(), []);
}

#[test]
fn an_order_to_stop_an_older_claim_leaves_the_newer_instance_alone() {
    let mut case = Case::new("").claimed().stop_ordered().instance(14, InstancePhase::Running);
    case.claim(|claim| claim.token = token(14));
    assert_eq!(case.stop(), None);
}

#[test]
fn only_a_planned_stop_gives_a_machine_two_minutes() {
    let machine = |more: &str| {
        let text =
            format!("name: db\nexecutor: libvirt\nspec: {{vm_image: /a.qcow2, vm_memory: 64}}\n{more}");
        let spec = parse_service(&text, &SpecDefaults::default()).unwrap();
        assert_eq!(spec.claim_grace(), spec.stop.grace, "a failover waits no longer");
        let mut case = Case::new("").claimed().stop_ordered().instance(10, InstancePhase::Running);
        case.state.services.insert(slot().service, service_record(Arc::new(spec)));
        case
    };
    let seconds = |case: Case| case.stop().unwrap().grace.0 / 1_000;
    assert_eq!(seconds(machine("")), 120);
    assert_eq!(seconds(machine("stop: {grace: 3s}")), 3);
    let unhealthy =
        |phase| machine("").instance(10, phase).with(|instance| instance.health = Health::Unhealthy);
    assert_eq!(seconds(unhealthy(InstancePhase::Running)), 10);
    assert_eq!(seconds(unhealthy(InstancePhase::Stopping)), 120, "a guest that shuts down fails its checks");
    assert_eq!(seconds(machine("").instance(8, InstancePhase::Running)), 10, "it has no claim");
    let mut rejoining = machine("");
    rejoining.own.wants_rejoin = true;
    assert_eq!(seconds(rejoining), 10);
    let mut limited = machine("");
    limited.state.cluster.settings.max_grace = Millis(30_000);
    assert_eq!(seconds(limited), 30);
}

#[test]
fn stopping_needs_no_lease() {
    let mut case = Case::new("").claimed().stop_ordered().instance(10, InstancePhase::Running);
    case.lease = None;
    assert!(case.stop().is_some());
}

#[test]
fn an_instance_that_no_claim_covers_is_stopped_with_a_token_that_voids_no_later_grant() {
    let mut case = Case::new("").instance(8, InstancePhase::Running);
    case.state.slots.insert(slot(), SlotRecord { changed: Revision(12), ..SlotRecord::default() });
    assert_eq!(case.stop().unwrap().token, token(12));
    // The slot was granted to this node again. The old instance stops first, and the new claim's token stays usable.
    let mut case = Case::new("").claimed().instance(8, InstancePhase::Running);
    assert_eq!((case.stop().unwrap().token, case.start()), (token(8), None));
    assert!(Case::new("").claimed().instance(8, exit(ExitKind::Stopped)).start().is_some());
    // The instance is also stopped if State has no record of the slot at all.
    case.state.slots.remove(&slot());
    assert_eq!(case.stop().unwrap().token, token(20));
}

#[test]
fn a_fencing_attempt_is_made_once_and_never_by_its_target() {
    let attempt = |target: &str, begun: bool| {
        let mut case = Case::new("");
        let method = FenceMethod::for_program("off");
        case.state.nodes.update(&node(target), |record| record.facts.fencing = vec![vec![method]]);
        let fence = FenceRecord {
            node: node(target),
            lease_epoch: LeaseEpoch(3),
            forced: true,
            phase: FencePhase::Running,
            by_node: Some(node("n1")),
            attempt: 2,
            level: 0,
            method: 0,
            output: String::new(),
        };
        case = case.migrating(MigrationPhase::Planned, 0, "n1");
        case.state
            .operations
            .update(&OperationId(4), |operation| operation.kind = OperationKind::Fence(fence));
        let made = FenceAttemptReport { operation: OperationId(4), attempt: 2, outcome: None };
        case.own.fencing.attempts = if begun { vec![made] } else { Vec::new() };
        case.effects().iter().any(|effect| matches!(effect, Effect::Fence(_)))
    };
    assert!(attempt("n2", false));
    assert!(!attempt("n2", true) && !attempt("n1", false));
}
