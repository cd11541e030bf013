//! Stops instances whose claims should not be there: slots no longer wanted, disks that were replaced, and duplicates
//! after a node came back. Each is told to stop; only its acknowledgement or other evidence ends the claim.

use crate::command::Command;
use crate::ids::SlotId;
use crate::job::ShardStatus;
use crate::plan::context::PlanContext;
use crate::state::{Claim, ServiceRecord, SlotRecord};

pub(super) fn stop_surplus_claims(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        let is_wanted = ctx.is_wanted(slot);
        // A migration would wait for a start that never comes there.
        if is_wanted {
            stop_replaced_disks(ctx, slot, record);
            stop_void_claims(ctx, slot, record);
        }
        // A migration past its switchover ends first; it learns that the slot is no longer wanted.
        if ctx.migration_since_switchover(slot).is_some() {
            continue;
        }
        if is_wanted {
            stop_duplicates(ctx, slot, record);
        } else {
            stop_unwanted(ctx, slot, record, service);
        }
    }
}

fn stop_claim(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim, because: String) {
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
    } else {
        format!("{name} is scaled to {}", service.spec.replicas)
    };
    for claim in record.claims.iter().filter(|claim| claim.stop.is_none()) {
        stop_claim(ctx, slot, claim, because.clone());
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

/// A node starts nothing by a token below one that it has accepted for the slot, nor what it ended for want of a lease
/// while a recovery is open. A recovery may find such a claim again, and nothing would ever run under it.
fn stop_void_claims(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord) {
    for claim in record.claims.iter().filter(|claim| claim.stop.is_none()) {
        let heard = ctx.last_contact(&claim.node).filter(|heard| heard.report.boot == claim.boot);
        let is_void = heard.and_then(|heard| heard.report.slots.get(slot)).is_some_and(|known| {
            let runs = known.instance.as_ref().is_some_and(|instance| instance.phase.may_run());
            known.highest_token > claim.token && !runs
        });
        let is_late = ctx.service_record(&slot.service).is_some_and(|service| service.exclusive)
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

/// Is its node alive, and is it known what runs there?
fn is_node_settled(ctx: &PlanContext<'_>, claim: &Claim) -> bool {
    ctx.node_record(&claim.node).is_some_and(|record| !record.is_lost() && record.is_settled())
}

/// An instance that was replaced while its node was lost is a duplicate when the node is back.
fn stop_duplicates(ctx: &mut PlanContext<'_>, slot: &SlotId, record: &SlotRecord) {
    let mut standing: Vec<&Claim> =
        record.claims.iter().filter(|claim| claim.stop.is_none() && is_node_settled(ctx, claim)).collect();
    let stays = |node| ctx.node_record(node).is_some_and(|record| !record.cordoned);
    standing
        .sort_by_key(|claim| (ctx.is_healthy(slot, claim), stays(&claim.node), claim.version, claim.token));
    let Some(keep) = standing.pop() else { return };
    for claim in standing {
        stop_claim(ctx, slot, claim, format!("{slot} runs on {} too", keep.node));
    }
}
