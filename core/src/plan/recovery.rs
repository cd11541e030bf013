//! After a recovery: takes the inventory that each node reports, and explains what exclusive slots wait for. It lets
//! nobody back in itself.

use crate::command::{Command, FoundSlot};
use crate::ids::{NodeId, Revision, SlotId, Token};
use crate::observation::{InstancePhase, NodeReport};
use crate::plan::context::PlanContext;
use crate::plan_report::{Subject, WaitCause};
use crate::state::{InventoryStatus, NodeRecord, REJOIN_REMEDY, RecoveryRecord, State, describe_left_behind};

/// Makes the claims of this node again from its report, before it is let back in. True while that is still to come.
pub(super) fn take_inventory(
    ctx: &mut PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
    report: &NodeReport,
) -> bool {
    let Some(recovery) = ctx.state.open_recovery() else { return false };
    if record.inventory != InventoryStatus::Unheard {
        return false;
    }
    let doubt = if !report.guard.answering {
        Some("its guard does not tell what runs there, or holds a longer lease from before the recovery")
    } else {
        // Its deadlines may have been lifted in what is gone.
        (record.facts.armed && !report.guard.armed).then_some("it has yet to tell that it is not armed")
    };
    if let Some(doubt) = doubt {
        let detail = format!("{node} is heard, but {doubt}");
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Other { detail }, None);
        return true;
    }
    ctx.push_command(inventory_command(ctx.state, recovery.begun, node, report));
    true
}

fn inventory_command(state: &State, recovery: Revision, node: &NodeId, report: &NodeReport) -> Command {
    let claimed = |slot: &SlotId| {
        let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        claims.into_iter().any(|claim| claim.node == *node)
    };
    let found = report.slots.iter().filter_map(|(slot, known)| {
        // What has yet to start may come too late for its lease. The claim would have it tried again, although the slot
        // may run elsewhere by now.
        let instance = known.instance.as_ref().filter(|instance| instance.phase.may_run());
        let instance = instance.filter(|instance| instance.phase != InstancePhase::Starting);
        let runs = instance.map(|instance| (instance.id.token, instance.spec));
        (runs.is_some() || claimed(slot)).then(|| FoundSlot {
            slot: slot.clone(),
            highest_token: known.highest_token,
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

/// What an exclusive slot waits for while some node was not heard since the recovery.
pub(super) fn recovery_wait_cause(ctx: &PlanContext<'_>) -> Option<WaitCause> {
    let recovery = ctx.state.open_recovery()?;
    let unheard: Vec<(NodeId, String)> = ctx
        .state
        .unsettled_nodes()
        .map(|(node, record)| (node.clone(), describe_missing_step(ctx, node, record)))
        .collect();
    (!unheard.is_empty()).then(|| WaitCause::Recovery { detail: describe_recovery(recovery), unheard })
}

/// Why a node is no longer a member, and what to do, if the cluster continued without it.
pub(super) fn explain_left_behind(
    ctx: &PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
) -> Option<String> {
    let state = ctx.state;
    let why = || {
        format!(
            "{}: {REJOIN_REMEDY}",
            describe_left_behind(node, record.recovery_epoch, state.recovery_epoch())
        )
    };
    state.is_left_behind(record).then(why)
}

/// A recovery in words.
pub(super) fn describe_recovery(recovery: &RecoveryRecord) -> String {
    format!(
        "the cluster was {} at revision {} and goes on in epoch {}",
        recovery.describe_cause(),
        recovery.kept,
        recovery.epoch
    )
}

fn describe_missing_step(ctx: &PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> String {
    match record.inventory {
        InventoryStatus::Unheard if ctx.state.is_left_behind(record) => {
            "has to join anew, be fenced or attested dead".to_owned()
        }
        InventoryStatus::Unheard if ctx.heard_recently(node) => {
            "heard, its inventory is taken next".to_owned()
        }
        InventoryStatus::Unheard => "not heard since".to_owned(),
        InventoryStatus::Taken => "heard, and let back in once it stopped what is not its own".to_owned(),
        InventoryStatus::Settled => "settled".to_owned(),
    }
}
