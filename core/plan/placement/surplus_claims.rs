//! Stops instances whose claims should not exist: slots that are no longer wanted, claims from a replaced disk, and
//! duplicates after a node came back. This only orders the stop; the claim ends by acknowledgement or other evidence.

use quorate_model::ids::SlotId;
use quorate_model::job::ShardStatus;
use quorate_state::command::Command;
use quorate_state::{Claim, ServiceRecord, SlotRecord};

use crate::context::PlanContext;
use crate::relations::stop_order::stop_in_order;

pub(crate) fn stop_surplus_claims(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        let is_wanted = ctx.is_wanted(slot);
        // Also during a migration, which would otherwise wait for a start that never happens.
        if is_wanted {
            stop_replaced_disks(ctx, slot, record);
            stop_void_claims(ctx, slot, record);
        }
        // A migration past its switchover must end first. It notices by itself if the slot is no longer wanted.
        if ctx.migration_since_switchover(slot).is_some() {
            continue;
        }
        if is_wanted {
            stop_duplicates(ctx, slot, record);
        } else if !ctx.state.awaits_its_node(service, slot) {
            stop_unwanted(ctx, slot, record, service);
        }
    }
}

pub(crate) fn stop_claim(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim, because: String) {
    if ctx.is_ending(slot, claim) || !ctx.reserve_token(slot) {
        return;
    }
    ctx.interrupted.insert(slot.clone());
    let command = Command::StopClaim { slot: slot.clone(), token: claim.token, because, operation: None };
    ctx.push_command(command);
}

fn stop_unwanted(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord, service: &ServiceRecord) {
    let name = &slot.service;
    let because = if let Some((key, run, shard)) = ctx.state.run_in_slot(slot)
        && let ShardStatus::Stopping(result) = &run.shards[shard].status
    {
        format!("{key} {result}")
    } else if ctx.is_finished(slot) || service.is_job() {
        "its work has ended".to_owned()
    } else if service.deleting {
        format!("{name} is deleted")
    } else if service.stopped {
        format!("{name} is stopped")
    } else if ctx.state.lone_restores.contains_key(name) {
        format!("{name} is restored with one member")
    } else if service.spec.is_on_every_node() {
        format!("{name} runs once on each node that meets its constraints")
    } else if service.swaps_slots() && service.spec.replicas == 1 {
        format!("{} serves in its place", ctx.state.first_replica(service))
    } else if ctx.state.spare_slot(service).as_ref() == Some(slot) {
        format!("{name} has replicas: {}, and needs no spare instance now", service.spec.replicas)
    } else {
        format!("{name} is scaled to {}", ctx.state.size_of(&service.spec))
    };
    for claim in record.claims.iter().filter(|claim| claim.stop.is_none()) {
        stop_in_order(ctx, slot, claim, because.clone());
    }
}

/// A wiped disk is a new node, even under its old name.
fn stop_replaced_disks(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord) {
    for claim in record.claims.iter().filter(|claim| claim.stop.is_none()) {
        let node = &claim.node;
        // After a recovery the node first reports what it runs, and those claims pass to the new disk.
        if ctx.node_record(node).is_some_and(|record| record.is_settled() && record.raft_id != claim.raft_id)
        {
            stop_claim(ctx, slot, claim, format!("{node} came with another disk"));
        }
    }
}

/// Stops claims under which nothing will ever run, such as those that a recovery brings back. A node refuses a token
/// below the highest one it has accepted for the slot. While a recovery is open, a node also does not restart an
/// exclusive instance that it stopped when its lease expired.
fn stop_void_claims(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord) {
    for claim in record.claims.iter().filter(|claim| claim.stop.is_none()) {
        let received = ctx.last_contact(&claim.node).filter(|received| received.report.boot == claim.boot);
        let is_void = received.and_then(|received| received.report.slots.get(slot)).is_some_and(|report| {
            let runs = report.instance.as_ref().is_some_and(|instance| instance.phase.may_run());
            report.highest_token > claim.token && !runs
        });
        let is_late = ctx
            .service_record(&slot.service)
            .is_some_and(|service| service.exclusive || service.spec_of(claim.version).holds_addresses())
            && ctx
                .reported_instance(slot, claim)
                .is_some_and(|instance| ctx.state.may_run_elsewhere_after(&instance.phase));
        if is_void && is_node_settled(ctx, claim) {
            stop_claim(ctx, slot, claim, format!("{} has had a later order for it", claim.node));
        } else if is_late && is_node_settled(ctx, claim) {
            let because =
                format!("{} ended it with its lease, and it may have started elsewhere since", claim.node);
            stop_claim(ctx, slot, claim, because);
        }
    }
}

/// True if the claim's node is not lost, and its inventory is known.
fn is_node_settled(ctx: &PlanContext<'_>, claim: &Claim) -> bool {
    ctx.node_record(&claim.node).is_some_and(|record| !record.is_lost() && record.is_settled())
}

/// An instance that was replaced while its node was lost is a duplicate when the node is back.
fn stop_duplicates(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord) {
    let mut active_claims: Vec<&Claim> =
        record.claims.iter().filter(|claim| claim.stop.is_none() && is_node_settled(ctx, claim)).collect();
    let stays = |node| ctx.node_record(node).is_some_and(|record| !record.cordoned);
    // An instance that served throughout the cut keeps its clients and its place, and its replacement stops.
    let first = active_claims.first().filter(|claim| ctx.state.find_keep_reason(slot, claim).is_some());
    let survivor = first.map(|claim| claim.token).filter(|_| !ctx.state.data.contains_key(slot));
    active_claims.sort_by_key(|claim| {
        // Its node has only just rejoined, and may not have reported its new lease yet.
        let has_survived = survivor == Some(claim.token)
            && ctx.reported_instance(slot, claim).is_some_and(|instance| instance.is_healthy());
        (
            has_survived || ctx.is_healthy(slot, claim),
            stays(&claim.node),
            claim.version,
            has_survived,
            claim.token,
        )
    });
    let Some(keep) = active_claims.pop() else { return };
    for claim in active_claims {
        stop_claim(ctx, slot, claim, format!("{slot} runs on {} too", keep.node));
    }
}
