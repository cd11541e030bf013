//! Preempts lower-priority instances when a slot fits on no node. Instances are stopped on the one node where that
//! costs least, and only if stopping them frees enough capacity. `grants` grants the slot once they have stopped.

use std::cmp::Reverse;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::{Priority, Resources};
use quorate_state::command::Command;
use quorate_state::plan_report::{Refusal, WaitReason};
use quorate_state::{Claim, ServiceRecord};

use crate::context::PlanContext;
use crate::placement::capacity::resources_of;

/// A node, and the instances to stop there to make room.
struct PreemptionPlan<'a> {
    node: NodeId,
    victims: Vec<Victim<'a>>,
}

struct Victim<'a> {
    slot: &'a SlotId,
    claim: &'a Claim,
    priority: Priority,
    resources: Resources,
}

impl PreemptionPlan<'_> {
    /// Orders plans by the highest priority among the victims, then by their number. A plan without victims is best.
    fn preemption_cost(&self) -> (Option<Priority>, usize, &NodeId) {
        (self.victims.iter().map(|victim| victim.priority).max(), self.victims.len(), &self.node)
    }
}

/// Stops instances to make room for a slot that every node refused, or waits for instances that are already stopping.
/// Returns the reason to wait, or `None` if preemption would not help.
pub(crate) fn make_room(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    refusals: &[(NodeId, Refusal)],
) -> Option<WaitReason> {
    if !ctx.is_full_pass() && !has_room_to_gain(ctx, service.spec.priority) {
        return None;
    }
    // Capacity is checked last, so a node that refuses for capacity passes every other filter. Nothing is preempted to
    // free a port or a systemd unit: the refusal names the instance that holds it, and an operator decides.
    let full = refusals.iter().filter(|(_, why)| matches!(why, Refusal::Cpu(..) | Refusal::Memory(..)));
    let plans = full.filter_map(|(node, _)| plan_preemption(ctx, service, node));
    let PreemptionPlan { node, victims } =
        plans.min_by(|a, b| a.preemption_cost().cmp(&b.preemption_cost()))?;
    let stopping: Vec<SlotId> = match victims.as_slice() {
        [] => claims_freeing_room(ctx, &node, service.spec.priority).map(|(slot, _)| slot.clone()).collect(),
        some => some.iter().map(|victim| victim.slot.clone()).collect(),
    };
    for victim in victims {
        if ctx.reserve_token(victim.slot) {
            ctx.interrupted.insert(victim.slot.clone());
            ctx.push_command(Command::StopClaim {
                slot: victim.slot.clone(),
                token: victim.claim.token,
                because: format!("{slot} ({}) needs its room on {node}", service.spec.priority),
                operation: None,
            });
        }
    }
    // Keep lower-priority slots from taking the capacity in the meantime.
    ctx.reserved.reserve_instance(slot, &node, &service.spec);
    Some(WaitReason::MakingRoom(node, stopping))
}

/// True if any service has a lower priority, or any unwanted slot still has a claim. In a full cluster this check
/// avoids scanning every claim in every pass.
fn has_room_to_gain(ctx: &PlanContext<'_>, priority: Priority) -> bool {
    ctx.state.services.values().any(|service| service.spec.priority < priority)
        || ctx.open_records().any(|(slot, record)| !record.claims.is_empty() && !ctx.is_wanted(slot))
}

fn plan_preemption<'a>(
    ctx: &PlanContext<'a>,
    service: &ServiceRecord,
    node: &NodeId,
) -> Option<PreemptionPlan<'a>> {
    let record = ctx.node_record(node)?;
    let being_freed = claims_freeing_room(ctx, node, service.spec.priority)
        .map(|(slot, claim)| resources_of(ctx.state, slot, claim));
    let needed = ctx.reserved.reserved_on(node).resources.saturating_add(service.spec.resources);
    let lacking = needed.saturating_sub(record.facts.capacity);
    let lacking = being_freed.fold(lacking, Resources::saturating_sub);
    let mut victims: Vec<Victim<'a>> = ctx
        .state
        .claims_on_node(node)
        .filter(|(slot, claim)| ctx.can_be_preempted(slot, claim) && claim.boot == record.boot)
        .filter_map(|(slot, claim)| {
            let priority = ctx.service_record(&slot.service)?.spec.priority;
            let resources = resources_of(ctx.state, slot, claim);
            (priority < service.spec.priority).then_some(Victim { slot, claim, priority, resources })
        })
        .collect();
    // Lowest priority first, then the largest, so that few instances stop.
    victims.sort_by_key(|v| (v.priority, Reverse((v.resources.cpu, v.resources.memory)), v.slot));
    let mut left = lacking;
    let enough = (0..=victims.len()).find(|&count| {
        left = victims[..count].last().map_or(left, |victim| left.saturating_sub(victim.resources));
        left == Resources::default()
    })?;
    victims.truncate(enough);
    // Spare the instances that need not stop, starting with the highest priority.
    for at in (0..victims.len()).rev() {
        let others = victims.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, v)| v.resources);
        if others.fold(lacking, Resources::saturating_sub) == Resources::default() {
            victims.remove(at);
        }
    }
    Some(PreemptionPlan { node: node.clone(), victims })
}

/// The claims on a node that are freeing capacity for a slot of this priority: they are stopping, and their own slot
/// will not take the capacity back at an equal or higher priority.
fn claims_freeing_room<'a>(
    ctx: &PlanContext<'a>,
    node: &NodeId,
    priority: Priority,
) -> impl Iterator<Item = (&'a SlotId, &'a Claim)> {
    let returns = move |slot: &SlotId| {
        ctx.is_wanted(slot) && ctx.service_record(&slot.service).is_some_and(|s| s.spec.priority >= priority)
    };
    ctx.state.claims_on_node(node).filter(move |(slot, claim)| ctx.is_stopping(slot, claim) && !returns(slot))
}
