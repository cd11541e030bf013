//! After a recovery, takes each node's inventory and explains what exclusive slots wait for. The rejoin itself is
//! proposed by `nodes`.
//!
//! The lost part of the log may have held grants, so the recovered State does not know what runs where. No exclusive
//! slot is granted until every node has reported its instances, or was fenced or attested dead. An inventory is
//! accepted only if the node's guard answers, and State does not count the node as armed while the node is not.
//! Otherwise the report could miss an instance, or silence could later end a claim whose instance still runs.
//!
//! The recovered State may have a shorter lease than a guard still holds, so its wait for silence would be too short. A
//! node's guard therefore counts as answering only once its remaining lease fits the recovered terms.

use quorate_model::ids::{NodeId, Revision, SlotId, Token};
use quorate_model::observation::{InstancePhase, InstanceReport, NodeReport};
use quorate_state::command::{Command, FoundSlot};
use quorate_state::plan_report::{MissingStep, RecoverySummary, Subject, WaitCause, WaitReason};
use quorate_state::{InventoryStatus, NodeRecord, State};

use crate::context::PlanContext;
use crate::data::records::displace_overtaken_data;
use crate::placement::surplus_claims::stop_claim;

/// Rebuilds the node's claims from its report, which must precede its rejoin. Returns true until the inventory is
/// committed.
pub(crate) fn take_inventory(
    ctx: &mut PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
    report: &NodeReport,
) -> bool {
    let Some(recovery) = ctx.state.open_recovery() else { return false };
    if record.inventory != InventoryStatus::Unheard {
        return false;
    }
    let running_with_data = list_running_with_data(ctx.state, node, report);
    let doubt = if !report.guard.answering {
        Some(WaitReason::GuardUnheard(node.clone()))
    } else if !running_with_data.is_empty() && ctx.data_report(node).is_none() {
        Some(WaitReason::FoldersUnreported(node.clone()))
    } else {
        // The lost part of the log may have lifted the node's deadlines.
        (record.facts.armed && !report.guard.armed).then(|| WaitReason::DisarmingUnreported(node.clone()))
    };
    if let Some(doubt) = doubt {
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Other(doubt), None);
        return true;
    }
    // The data of an instance that is found running become the newest of its slot.
    for (slot, token) in running_with_data {
        if ctx.data_report(node).is_some_and(|folders| folders.find_prepared(slot, token).is_some()) {
            displace_overtaken_data(ctx, slot, token);
            // A discovery of the same data in this pass would be refused.
            if ctx.state.is_unrecorded_generation(slot, token) {
                ctx.reserve_token(slot);
            }
        }
    }
    ctx.push_command(inventory_command(ctx.state, recovery.begun, node, report));
    true
}

/// A fence or an attestation settles a node without an inventory, and ends none of its claims if the node is heard again
/// in the same boot. A claim from before the recovery may have ended in the lost part of the log, so the node must not
/// start it again. Stops such claims that have no instance, and returns true until the stops are committed.
///
/// The proof itself can close the recovery, so the rule holds for as long as such a claim exists. If the claim was
/// sound after all, the only cost is a new grant.
pub(crate) fn stop_idle_claims(
    ctx: &mut PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
    report: &NodeReport,
) -> bool {
    let state = ctx.state;
    let Some(recovery) = state.cluster.recovery.as_ref().filter(|_| record.proof().is_some()) else {
        return false;
    };
    let mut has_idle = false;
    for (slot, claim) in state.claims_on_node(node) {
        let runs = ctx.reported_instance(slot, claim).is_some_and(has_started);
        if claim.since < recovery.begun && claim.boot == report.boot && claim.stop.is_none() && !runs {
            stop_claim(
                ctx,
                slot,
                claim,
                "it was placed before the last recovery, and its node was declared dead since".to_owned(),
            );
            has_idle = true;
        }
    }
    has_idle
}

/// An instance that is still starting does not count: its lease may expire first. A claim would make the node retry the
/// start, although the slot may run elsewhere by then.
fn has_started(instance: &InstanceReport) -> bool {
    instance.phase.may_run() && instance.phase != InstancePhase::Starting
}

/// The instances on a node whose data the cluster keeps track of.
fn list_running_with_data<'a>(
    state: &State,
    node: &NodeId,
    report: &'a NodeReport,
) -> Vec<(&'a SlotId, Token)> {
    let running = report.slots.iter().filter_map(|(slot, known)| {
        let instance = known.instance.as_ref().filter(|instance| instance.phase.may_run())?;
        state.tracked_state_dir(slot, state.services.get(&slot.service)?.version, node)?;
        Some((slot, instance.id.token))
    });
    running.collect()
}

fn inventory_command(state: &State, recovery: Revision, node: &NodeId, report: &NodeReport) -> Command {
    let claimed = |slot: &SlotId| {
        let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        claims.into_iter().any(|claim| claim.node == *node)
    };
    let found = report.slots.iter().filter_map(|(slot, slot_report)| {
        let instance = slot_report.instance.as_ref().filter(|instance| has_started(instance));
        let runs = instance.map(|instance| (instance.id.token, instance.spec));
        (runs.is_some() || claimed(slot)).then(|| FoundSlot {
            slot: slot.clone(),
            highest_token: slot_report.highest_token,
            running: runs,
        })
    });
    Command::TakeInventory {
        node: node.clone(),
        boot: report.boot.clone(),
        recovery_revision: recovery,
        highest_token: report
            .slots
            .values()
            .map(|slot| slot.highest_token)
            .max()
            .unwrap_or_else(Token::default),
        slots: found.collect(),
    }
}

/// The waiting cause of exclusive slots while any node is unsettled after a recovery.
pub(crate) fn recovery_wait_cause(ctx: &PlanContext<'_>) -> Option<WaitCause> {
    let recovery = ctx.state.open_recovery()?;
    let unheard: Vec<(NodeId, MissingStep)> = ctx
        .state
        .unsettled_nodes()
        .map(|(node, record)| (node.clone(), find_missing_step(ctx, node, record)))
        .collect();
    let detail = RecoverySummary::Recovered {
        cause: recovery.cause.clone(),
        kept: recovery.kept,
        epoch: recovery.epoch,
    };
    (!unheard.is_empty()).then_some(WaitCause::Recovery { detail, unheard })
}

/// If a recovery left the node behind, explains why it is no longer a member and what to do.
pub(crate) fn explain_left_behind(
    ctx: &PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
) -> Option<WaitReason> {
    let state = ctx.state;
    if state.is_rejoin_in_doubt(node) {
        return Some(WaitReason::ClonedLeftBehind(node.clone()));
    }
    let why = || WaitReason::LeftBehind {
        node: node.clone(),
        data: record.recovery_epoch,
        cluster: state.recovery_epoch(),
    };
    state.is_left_behind(record).then(why)
}

fn find_missing_step(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> MissingStep {
    match record.inventory {
        InventoryStatus::Unheard if ctx.state.is_left_behind(record) => MissingStep::JoinAnew,
        InventoryStatus::Unheard if ctx.heard_recently(node) => MissingStep::Inventory,
        InventoryStatus::Unheard => MissingStep::Report,
        InventoryStatus::Taken => MissingStep::Rejoin,
        InventoryStatus::Settled => MissingStep::Nothing,
    }
}
