//! Places a slot that has data. It starts where its data are; if that node is alive and cannot take it, the data move
//! first; if that node is gone, it waits, unless `state.max_loss` or an operator says otherwise.

use quorate_model::data::MaxLoss;
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, SlotId};
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{
    DataRemedy, DataWait, NodeDoubt, Refusal, Subject, UnreachableData, UnusedStandby, WaitCause, WaitReason,
};
use quorate_state::{OperationKind, ServiceRecord};

use crate::context::PlanContext;
use crate::data::copy_trust::explain_revert;
use crate::data::records::explain_unchecked_data;
use crate::data::standby_failover::{explain_unused_standbys, fail_over_to_standby, find_expected_standby};
use crate::data::stuck_data::explain_stuck_data;
use crate::holds::explain_held_data;
use crate::moves::place_faults::{DUE, MoveTime, PlaceFault, find_outage};
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::placement::{grants, preemption};
use crate::releases::supply_reports::KeyedPrerequisites;

/// Grants the slot, begins to move its data, or reports why it waits. False if its data do not tie it to a node.
pub(crate) fn place_by_data(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) -> bool {
    if service.spec.state.dir.is_none() {
        return false;
    }
    if let Some(reason) = explain_unchecked_data(ctx, slot) {
        return wait(ctx, slot, WaitCause::Other(reason));
    }
    if ctx.state.records_data() && ctx.is_moving(slot) && ctx.slot_claims(slot).is_empty() {
        return wait(ctx, slot, WaitCause::Other(WaitReason::MoveUnfinished));
    }
    let state = ctx.state;
    let choice = state.data.get(slot).and_then(|data| data.choice.as_ref());
    let chosen = choice.map(|choice| choice.copy.as_ref().map(|(node, _)| node));
    let gathering = state.find_gathering_node(slot).or(state.find_restore_home(slot));
    // Any other node would have to download the backup again, while the instance is down.
    if let Some(node) = state.find_download_node(slot) {
        match check_fits(ctx, slot, service, node) {
            Ok(()) => {
                let because = format!("{node} has prepared its restore");
                grants::try_grant_slot(ctx, slot, service, node, None, because);
                return true;
            }
            Err(refusal) if is_briefly_away(ctx, node) => {
                return wait(ctx, slot, WaitCause::Other(WaitReason::HomeNotReady(node.clone(), refusal)));
            }
            Err(_) => {}
        }
    }
    let Some(node) = gathering.or(chosen.unwrap_or_else(|| state.find_data_node(slot))) else { return false };
    let refusal = match check_fits(ctx, slot, service, node) {
        Ok(()) => {
            let because = match choice {
                Some(_) if state.find_restore_home(slot).is_some() => {
                    format!("it stays on {node} through a restore")
                }
                Some(_) => format!("an operator chose the copy of its data on {node}"),
                None => format!("{node} holds its state"),
            };
            grants::try_grant_slot(ctx, slot, service, node, None, because);
            return true;
        }
        Err(refusal) => refusal,
    };
    if gathering.is_some() && ctx.is_lost(node) {
        return wait(ctx, slot, explain_unreachable_data(ctx, slot, node));
    }
    if is_briefly_away(ctx, node) || gathering.is_some() {
        let reason = WaitReason::HomeNotReady(node.clone(), refusal);
        return wait(ctx, slot, WaitCause::Other(reason));
    }
    // All that follows, except making room at home, would move the data or give them up.
    if let Some(hold) = explain_held_data(state, &slot.service).filter(|_| choice.is_none()) {
        let room = preemption::make_room(ctx, slot, service, &[(node.clone(), refusal)]);
        return wait(ctx, slot, room.map_or(hold, WaitCause::Other));
    }
    if let Some(cause) = explain_revert(ctx, slot).filter(|_| choice.is_none() && !ctx.is_lost(node)) {
        return wait(ctx, slot, cause);
    }
    if let Some(cause) = explain_shutdown_wait(ctx, slot, service, node).filter(|_| choice.is_none()) {
        return wait(ctx, slot, cause);
    }
    if choice.is_none() && ctx.is_lost(node) && fail_over_to_standby(ctx, slot, service) {
        return true;
    }
    let may_lose = choice.is_none() && state.max_loss_of(&slot.service) == MaxLoss::All;
    if !state.records_data() || (may_lose && ctx.is_lost(node)) {
        return false;
    }
    if let Some(reason) = preemption::make_room(ctx, slot, service, &[(node.clone(), refusal.clone())]) {
        return wait(ctx, slot, WaitCause::Other(reason));
    }
    if choice.is_some() {
        let detail = DataWait::ChosenCopyRefused { slot: slot.clone(), node: node.clone(), refusal };
        return wait(ctx, slot, WaitCause::Data { node: node.clone(), detail: detail.into() });
    }
    if ctx.is_lost(node) {
        return wait(ctx, slot, explain_unreachable_data(ctx, slot, node));
    }
    wait_for_outage(ctx, slot, service, node, &refusal) || move_data_away(ctx, slot, service, node, &refusal)
}

/// Gives an engine or a link of the data's node the time that a running instance would, before the data are copied away.
fn wait_for_outage(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    home: &NodeId,
    refusal: &Refusal,
) -> bool {
    let outage = find_outage(ctx, &service.spec, home).filter(|_| matches!(refusal, Refusal::Executor(_)));
    let Some(PlaceFault { cause, time }) = outage.filter(|fault| fault.time != DUE) else { return false };
    let fault = cause.describe(home);
    let (reason, left) = match time {
        MoveTime::After(left) => (WaitReason::HomeOutage { fault }, Some(left)),
        MoveTime::Never
            if choose_node(ctx, &PlacementRequest::moving(ctx.state, slot, &service.spec)).is_err() =>
        {
            (WaitReason::HomeNotReady(home.clone(), refusal.clone()), None)
        }
        MoveTime::Never => (WaitReason::LastingHomeOutage { fault, slot: slot.clone() }, None),
    };
    ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Other(reason), left);
    true
}

/// Explains why the slot waits for a host that shuts down with its data. A reboot must lose no write, so the slot waits
/// even where `state.max_loss` would allow a start on older data.
fn explain_shutdown_wait(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    node: &NodeId,
) -> Option<WaitCause> {
    let is_going = ctx.is_shutting_down(node) && !ctx.is_lost(node);
    if !is_going && !ctx.is_expected_back(node) {
        return None;
    }
    // The other members of a service with a primary already have its data.
    let can_move = ctx.is_handing_over(node)
        && ctx.state.records_data()
        && !service.spec.has_primary()
        && explain_stuck_data(ctx, slot, None).is_none()
        && choose_node(ctx, &PlacementRequest::moving(ctx.state, slot, &service.spec)).is_ok();
    let home = if is_going || ctx.state.has_shut_down(node) {
        UnreachableData::Shutdown { node: node.clone(), is_over: !is_going }
    } else {
        UnreachableData::SilentInShutdown(node.clone())
    };
    (!can_move).then(|| offer_other_data(ctx, slot, node, home, Vec::new()))
}

/// Places a slot whose service was deleted and deployed again. State remembers where the newest data were, because the
/// reports alone would offer an older folder whenever the newest is erased, or its node is down. False if there are no
/// such data any more.
pub(crate) fn place_by_former_data(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
) -> bool {
    let Some(home) = ctx.state.find_former_home(slot) else { return false };
    let (node, generation) = (&home.node, home.marked_generation());
    if ctx.node_record(node).is_none_or(|record| record.disk != home.disk) {
        return false;
    }
    let is_lost = ctx.is_lost(node);
    let report = ctx.data_report(node).filter(|_| is_lost || ctx.has_current_report(node));
    if report.is_some_and(|report| !report.folders_of(slot).iter().any(|it| it.mark.holds(generation))) {
        return false;
    }
    if check_fits(ctx, slot, service, node).is_ok() {
        grants::try_grant_slot(ctx, slot, service, node, None, format!("{node} holds its state"));
        return true;
    }
    if is_briefly_away(ctx, node) || (!is_lost && report.is_none()) {
        let reason = WaitReason::LeftDataUnreported(node.clone());
        return wait(ctx, slot, WaitCause::Other(reason));
    }
    ctx.push_command(Command::ChangeData(
        slot.clone(),
        DataChange::Discover { node: node.clone(), generation },
    ));
    wait(ctx, slot, WaitCause::Other(WaitReason::ContinuesWithLeftData(node.clone())))
}

/// A service that was deleted and deployed again would start away from the data that it left on this node. If it may lose
/// nothing, those data are recorded as its own, so that they move to it or are waited for.
pub(crate) fn adopt_earlier_data(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    node: &NodeId,
) -> bool {
    let is_remembered = ctx.state.find_former_home(slot).is_some();
    if is_remembered || !ctx.state.may_adopt_data(slot) || service.spec.state.dir.is_none() {
        return false;
    }
    // A folder that is still in place on a node that is alive may be empty, and about to be removed.
    let folders = ctx.data_report(node).into_iter().flat_map(|report| report.folders_of(slot));
    let kept =
        folders.filter(|folder| folder.is_aside || ctx.is_lost(node)).map(|folder| folder.mark.generation);
    let kept = kept.filter(|generation| !is_emptied_copy(*generation));
    let Some(generation) = kept.filter(|generation| !ctx.state.is_purged(slot, *generation)).max() else {
        return false;
    };
    ctx.push_command(Command::ChangeData(
        slot.clone(),
        DataChange::Discover { node: node.clone(), generation },
    ));
    wait(ctx, slot, WaitCause::Other(WaitReason::ContinuesWithLeftData(node.clone())))
}

/// The node with the data is alive and refuses the slot, so the data go to a node that takes it.
fn move_data_away(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    home: &NodeId,
    refusal: &Refusal,
) -> bool {
    let may_lose = ctx.state.max_loss_of(&slot.service) == MaxLoss::All;
    // A node that lacks a prerequisite could not start the slot either, so its data would be given up for nothing.
    let fits_without_data = || {
        let prerequisites = KeyedPrerequisites::new(&ctx.state.list_prerequisites(&service.spec));
        choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec))
            .is_ok_and(|choice| prerequisites.check_node(ctx.observed, &choice.node).is_ok())
    };
    let target = match choose_node(ctx, &PlacementRequest::moving(ctx.state, slot, &service.spec)) {
        Ok(choice) => choice.node,
        // A cache starts without its data rather than not at all, and is marked for that.
        Err(_) if may_lose && fits_without_data() => return false,
        Err(refusals) => {
            match preemption::make_room(ctx, slot, service, &refusals) {
                Some(reason) => drop(wait(ctx, slot, WaitCause::Other(reason))),
                None => drop(ctx.refusals.insert(slot.clone(), refusals.into())),
            }
            return true;
        }
    };
    if let Some(why) = explain_stuck_data(ctx, slot, None) {
        let detail = DataWait::MoveFailed {
            slot: slot.clone(),
            home: home.clone(),
            refusal: refusal.clone(),
            why: why.to_owned(),
        };
        return !may_lose && wait(ctx, slot, WaitCause::Data { node: home.clone(), detail: detail.into() });
    }
    let is_drained = ctx.running_operations().any(|(_, operation)| {
        matches!(&operation.kind, OperationKind::Drain(drain) if drain.node == *home && !operation.cancelling)
    });
    // A drain moves data itself, so that it can limit and count the moves.
    if !is_drained && !ctx.is_moving(slot) && !ctx.state.is_data_in_use(slot) {
        ctx.reserve_target(slot, &target, &service.spec);
        ctx.planned_moves.insert(slot.clone());
        ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: None });
    }
    let reason = WaitReason::DataMoveFirst(home.clone(), refusal.clone());
    wait(ctx, slot, WaitCause::Other(reason))
}

pub(crate) fn check_fits(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    node: &NodeId,
) -> Result<(), Refusal> {
    let request =
        PlacementRequest { required_node: Some(node), ..PlacementRequest::anywhere(slot, &service.spec) };
    let Err(refusals) = choose_node(ctx, &request) else { return Ok(()) };
    let own = refusals.into_iter().find(|(other, _)| other == node).map(|(_, refusal)| refusal);
    Err(own.unwrap_or(Refusal::NotAlive(NodeDoubt::Removed)))
}

/// Is the node in doubt, or on its way back? It will soon be either usable or lost, which is worth waiting for.
pub(crate) fn is_briefly_away(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    (!ctx.is_lost(node) || ctx.rejoining.contains(node)) && ctx.check_usable(node).is_err()
}

pub(crate) fn wait(ctx: &mut PlanContext<'_>, slot: &SlotId, cause: WaitCause) -> bool {
    ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
    true
}

/// Why the slot will not start elsewhere when its claim on this lost node ends, if its data keep it there.
pub(crate) fn explain_tie_to(ctx: &PlanContext<'_>, slot: &SlotId, node: &NodeId) -> Option<WaitCause> {
    let data = ctx.state.data.get(slot).filter(|data| data.choice.is_none())?;
    ctx.service_record(&slot.service)?.spec.state.dir.as_ref()?;
    let is_tied = data.home.as_ref()?.node == *node
        && ctx.state.max_loss_of(&slot.service) == MaxLoss::Nothing
        && find_expected_standby(ctx, slot).is_none();
    is_tied.then(|| explain_unreachable_data(ctx, slot, node))
}

fn explain_unreachable_data(ctx: &PlanContext<'_>, slot: &SlotId, node: &NodeId) -> WaitCause {
    // The return of that node would start nothing. If it is gone for good, nobody can choose its reverted data either.
    if let Some(cause) = explain_revert(ctx, slot).filter(|_| !ctx.state.is_gone_for_good(node)) {
        return cause;
    }
    let home = match (ctx.node_record(node), ctx.observed.disks.get(node).filter(|it| it.is_unwritable())) {
        _ if ctx.state.is_rejoin_in_doubt(node) => UnreachableData::ClonedLeftBehind(node.clone()),
        _ if ctx.state.awaits_rejoin(node) => UnreachableData::LeftBehind(node.clone()),
        (Some(_), Some(trouble)) => UnreachableData::CannotWrite(node.clone(), trouble.clone()),
        (Some(_), None) => UnreachableData::Lost(node.clone()),
        (None, _) => UnreachableData::Left(node.clone()),
    };
    offer_other_data(ctx, slot, node, home, explain_unused_standbys(ctx, slot))
}

/// Why the node of a claim cannot prepare its folder, if it has tried and failed.
pub(crate) fn explain_failed_preparation(ctx: &PlanContext<'_>, slot: &SlotId) -> Option<WaitCause> {
    if ctx.state.would_start_on_reverted_data(slot) {
        return explain_revert(ctx, slot);
    }
    let (node, why) = ctx.find_data_failure(slot)?;
    let home = ctx.state.data_home(slot).filter(|home| home.node == *node);
    let has_new_disk = home.zip(ctx.node_record(node)).is_some_and(|(home, record)| home.disk != record.disk);
    let failure = UnreachableData::NotPrepared { node: node.clone(), why: why.to_owned(), has_new_disk };
    Some(offer_other_data(ctx, slot, node, failure, Vec::new()))
}

/// The wait for data that are out of reach on this node, with the command that starts the slot without them.
fn offer_other_data(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    node: &NodeId,
    home: UnreachableData,
    standbys: Vec<UnusedStandby>,
) -> WaitCause {
    let primary = ctx.state.primaries.get(&slot.service).and_then(|role| role.serving());
    let chosen = ctx.state.data.get(slot).and_then(|data| data.choice.as_ref()?.copy.as_ref());
    let has_data_elsewhere = ctx.state.data_home(slot).is_some_and(|newest| newest.node != *node)
        && !ctx.state.is_data_home_lost(slot);
    let remedy = if primary.is_some_and(|primary| primary.slot != *slot) {
        DataRemedy::Rebuild(slot.clone())
    } else if has_data_elsewhere && chosen.is_some_and(|(holder, _)| holder == node) {
        DataRemedy::Withdraw(slot.clone())
    } else if ctx.state.is_gone_for_good(node)
        && standbys.is_empty()
        && ctx.state.backup_policy(slot).is_some()
        // A clone only reads its original's backups, and refuses a restore.
        && ctx.state.find_clone_of(&slot.service).is_none()
    {
        DataRemedy::Restore(slot.clone())
    } else {
        DataRemedy::ChooseData(slot.clone())
    };
    WaitCause::Data { node: node.clone(), detail: DataWait::Unreachable { home, standbys, remedy }.into() }
}
