//! Moves instances to better nodes, one at a time, by ordinary migrations.
//!
//! A move has to spread the service over more nodes or zones, or else raise its affinity. Load alone is no reason. These
//! three depend only on the service's own instances, so no move undoes another, and rebalancing comes to rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, OperationId, Revision, ServiceName, SlotId};
use quorate_model::observation::{Observed, Verdicts};
use quorate_model::units::{BootMs, Millis};
use quorate_state::command::{Command, RebalanceStep};
use quorate_state::plan_report::Refusal;
use quorate_state::{MigrationPhase, OperationKind, OperationResult, ServiceRecord, State};

use crate::Planner;
use crate::context::{PlanContext, PlanScope};
use crate::holds::explain_held_move;
use crate::placement::node_choice::{PlacementRequest, choose_node, find_best_score, sum_affinity};
use crate::placement::siblings::{SiblingInstances, zone_of};
use crate::relations::node_filter::NodeFilter;
use crate::relations::start_order::explain_unmet;

/// How long a node has to be healthy before an instance moves to it automatically.
const HEALTHY_FOR: Millis = Millis(5 * 60_000);
/// The pause between two searches for an automatic move, each of which reads every service.
const SEARCH_INTERVAL: Millis = Millis(10_000);
/// Bounds the length of a pass and the size of its log entry.
const MAX_SERVICES_PER_PASS: usize = 500;
/// A service is left as it is once its data could not be copied this many times.
const MAX_FAILED_COPIES: usize = 3;

/// The leader's memory for `placement.rebalance: auto`.
#[derive(Debug, Clone, Default)]
pub(crate) struct RebalanceClock {
    healthy_since: BTreeMap<NodeId, BootMs>,
    next_search: BootMs,
}

impl Planner {
    /// The next automatic move, if one is due. Call this after each [`Self::next_plan`], with the same input. It is no part
    /// of the plan, because it depends on how long this leader has seen each node healthy.
    pub fn next_automatic_move(
        &mut self,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
    ) -> Option<Command> {
        let clock = &mut self.rebalance_clock;
        let now = observed.now;
        clock.healthy_since.extend(self.tracker.unsteady_nodes().iter().map(|node| (node.clone(), now)));
        if now < clock.next_search {
            return None;
        }
        clock.next_search = now + SEARCH_INTERVAL;
        let elected = observed.raft.leading_since.unwrap_or(now);
        let since = |node: &NodeId| clock.healthy_since.get(node).map_or(now, |since| elected.max(*since));
        clock.healthy_since = state.nodes.keys().map(|node| (node.clone(), since(node))).collect();
        let ctx =
            PlanContext::new(state, observed, verdicts, PlanScope::Unsteady(&self.tracker), &self.claimed);
        if !state.rebalancing.is_empty() || !is_calm(&ctx) {
            return None;
        }
        state.services.values().filter(|service| service.spec.relations().auto_rebalance).find_map(
            |service| {
                let (slot, to) = find_move(&ctx, service)?;
                let is_due = now.duration_since(*clock.healthy_since.get(&to)?) >= HEALTHY_FOR
                    && explain_obstacle(&ctx, service, &slot, &to, service.changed).is_none();
                is_due.then_some(Command::Migrate { slot, to: Some(to), parent: None })
            },
        )
    }
}

/// Begins the next move that an operator's request calls for, and ends the request for services that have none.
pub(crate) fn drive_rebalancing(ctx: &mut PlanContext<'_>) {
    if ctx.state.rebalancing.is_empty() || !is_calm(ctx) {
        return;
    }
    let mut balanced = Vec::new();
    for (name, since) in ctx.state.rebalancing.iter().take(MAX_SERVICES_PER_PASS) {
        let Some((service, (slot, to))) =
            ctx.service_record(name).and_then(|it| Some((it, find_move(ctx, it)?)))
        else {
            balanced.push(name.clone());
            continue;
        };
        if let Some(because) = explain_obstacle(ctx, service, &slot, &to, *since) {
            ctx.push_command(Command::Rebalance(RebalanceStep::Skip(name.clone(), because)));
        } else {
            ctx.push_command(Command::Migrate { slot, to: Some(to), parent: None });
            break;
        }
    }
    if !balanced.is_empty() {
        ctx.push_command(Command::Rebalance(RebalanceStep::Finish(balanced)));
    }
}

/// Moves a stack off a node that the constraints of a waiting member rule out. An ordinary service is placed again at its
/// next start, but a stack's owner never restarts, so that member would stay down.
pub(crate) fn move_excluded_stack(ctx: &mut PlanContext<'_>) {
    let found = ctx.refusals.iter().find_map(|(waiting, refusals)| {
        let member = ctx.service_record(&waiting.service)?;
        let owner = ctx.service_record(member.spec.stack_owner()?)?;
        let (slot, claim) = ctx.state.claims_of(&owner.spec.name).next()?;
        let is_excluded =
            refusals.iter().any(|(node, why)| *node == claim.node && matches!(why, Refusal::Constraint(..)));
        if !is_excluded || !is_calm(ctx) || !ctx.is_staying(slot, claim) {
            return None;
        }
        let request = PlacementRequest {
            excluded_node: Some(&claim.node),
            ..PlacementRequest::moving(ctx.state, slot, &owner.spec)
        };
        let to = choose_node(ctx, &request).ok()?.node;
        let may_move = explain_obstacle(ctx, owner, slot, &to, member.changed).is_none();
        may_move.then(|| (slot.clone(), to))
    });
    if let Some((slot, to)) = found {
        ctx.planned_moves.insert(slot.clone());
        ctx.push_command(Command::Migrate { slot, to: Some(to), parent: None });
    }
}

/// True if nothing else is moving, and the leader knows what runs where.
fn is_calm(ctx: &PlanContext<'_>) -> bool {
    ctx.migrations.is_empty()
        && ctx.planned_moves.is_empty()
        && ctx.state.open_recovery().is_none()
        && !ctx.state.nodes.keys().any(|node| ctx.is_yet_to_be_heard(node))
}

/// The worst placed instance that has a better node, and that node. If every better node lacks the room or has failed to
/// take the data, one of those is returned, so that [`explain_obstacle`] can say so.
fn find_move(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<(SlotId, NodeId)> {
    let spec = &*service.spec;
    if spec.is_on_every_node() {
        return None;
    }
    let siblings = SiblingInstances::new(ctx, &spec.name);
    let staying = ctx.state.claims_of(&spec.name).filter(|(slot, claim)| ctx.is_staying(slot, claim));
    let rated = staying.filter_map(|(slot, claim)| {
        let record = ctx.node_record(&claim.node)?;
        let on_node = siblings.count_others_on(&claim.node, slot.ordinal);
        let in_zone = siblings.count_others_in(zone_of(record), slot.ordinal);
        Some((
            ((Reverse(on_node), Reverse(in_zone), sum_affinity(spec, &claim.node, record)), &claim.node),
            slot,
        ))
    });
    // One instance of each node is enough: the one with the highest ordinal.
    rated.collect::<BTreeMap<_, _>>().into_iter().find_map(|((current, _), slot)| {
        let find_better = |request: &PlacementRequest<'_>| {
            let (best, _) = find_best_score(ctx, request, &NodeFilter::new(ctx, request)).ok()?;
            let is_better = (best.instances, best.instances_in_zone, best.affinity) > current;
            (is_better && best.has_room && !best.is_avoided.0).then(|| (slot.clone(), best.id.0.clone()))
        };
        let request = PlacementRequest::moving(ctx.state, slot, spec);
        match find_better(&request) {
            None if request.copies_data => find_better(&PlacementRequest::anywhere(slot, spec)),
            found => found,
        }
    })
}

/// Why the service is left as it is.
fn explain_obstacle(
    ctx: &PlanContext<'_>,
    service: &ServiceRecord,
    slot: &SlotId,
    to: &NodeId,
    since: Revision,
) -> Option<String> {
    let name = &service.spec.name;
    if let Some(cause) = explain_held_move(ctx.state, name).or_else(|| explain_unmet(ctx, &service.spec, to))
    {
        return Some(cause.to_string());
    }
    let cargo = ctx.room.find_cargo(slot);
    if let Some(why) = cargo.explain_obstacles() {
        return Some(why);
    }
    if let Err(shortage) = ctx.room.check_move(&cargo, to) {
        return Some(format!("{to} has no room for the data of {slot}: {shortage}"));
    }
    if let Some(id) = find_final_failure(ctx.state, name, to, since) {
        return Some(format!("its last move did not succeed; see quorate why operation/{id}"));
    }
    let is_outdated = ctx
        .state
        .claims_of(name)
        .any(|(slot, claim)| claim.version != service.version && !ctx.state.is_written_off(slot, claim));
    if is_outdated || ctx.state.running_rollout(name).is_some() {
        return Some("its rollout has not finished".to_owned());
    }
    let unhealthy = ctx.state.replica_slots(service).find(|slot| !ctx.is_available(slot))?;
    Some(format!("{unhealthy} is not healthy"))
}

/// The service's last move, if it failed after the revision `since` and rules out a move to the node `to`. A copy that
/// failed has interrupted nothing, so another node may be tried after it. Any other failure is not risked again.
fn find_final_failure(
    state: &State,
    name: &ServiceName,
    to: &NodeId,
    since: Revision,
) -> Option<OperationId> {
    let mut failures = Vec::new();
    for (id, operation) in state.operations.iter().rev() {
        let OperationKind::Migration(migration) = &operation.kind else { continue };
        if migration.slot.service != *name {
            continue;
        }
        let Some(end) = &operation.ended else { break };
        if operation.changed <= since || end.result == OperationResult::Done {
            break;
        }
        let is_copy_to_other_node = matches!(end.result, OperationResult::Failed(_))
            && migration.phase == MigrationPhase::Copying
            && migration.target.as_ref() != Some(to);
        failures.push((*id, is_copy_to_other_node));
    }
    let (last, _) = failures.first()?;
    let may_try = failures.len() < MAX_FAILED_COPIES && failures.iter().all(|(_, is_harmless)| *is_harmless);
    (!may_try).then_some(*last)
}
