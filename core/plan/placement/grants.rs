//! Grants each wanted slot that no claim blocks to the best node, in priority order. These are new slots, slots whose
//! claim was ended by evidence, and non-exclusive slots whose node is lost.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::SPARE_INSTANCE;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_model::observation::KeptFolder;
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{RelationWait, Subject, Throttle, WaitCause, WaitReason};
use quorate_state::{Claim, EndedClaim, OperationKind, ServiceRecord, slot_range};

use crate::addresses::handover::explain_taken_address;
use crate::context::PlanContext;
use crate::data::data_placement;
use crate::data::joint_standbys::rejoin_companions;
use crate::nodes::recovery;
use crate::placement::host_units::explain_unit_wait;
use crate::placement::node_choice::{PlacementChoice, PlacementRequest, choose_node};
use crate::placement::preemption;
use crate::placement::surplus_claims::stop_claim;
use crate::relations::node_filter::list_companions;
use crate::relations::start_order::{explain_unmet, explain_unplaced};
use crate::relations::wait_for;
use crate::releases::waits::explain_release_wait;

/// The folders of deleted services that nodes still keep, by slot.
type KeptFolders<'a> = BTreeMap<&'a SlotId, Vec<(&'a NodeId, &'a KeptFolder)>>;

/// Grants every slot that can be granted now.
pub(crate) fn grant_free_slots(ctx: &mut PlanContext<'_>) {
    let open: Vec<&SlotId> = ctx.open_slots().iter().collect();
    let mut services: Vec<(&ServiceName, &ServiceRecord, &[&SlotId])> = open
        .chunk_by(|one, next| one.service == next.service)
        .filter_map(|slots| Some((&slots[0].service, ctx.service_record(&slots[0].service)?, slots)))
        .collect();
    if services.is_empty() {
        return;
    }
    // At equal priority, services with a running rollout come first, so that other services do not take the capacity of
    // the instances that the rollout has just stopped.
    let rolling_services: BTreeSet<&ServiceName> = ctx
        .running_operations()
        .filter_map(|(_, operation)| match &operation.kind {
            OperationKind::Rollout(rollout) => Some(&rollout.service),
            _ => None,
        })
        .collect();
    // Services with data come even before those, because their slots fit on only one node.
    services.sort_by_cached_key(|(name, service, slots)| {
        let mut free = slots.iter().filter(|slot| can_grant_slot(ctx, slot, service));
        let has_data = free.any(|slot| ctx.state.find_data_node(slot).is_some());
        (Reverse(service.spec.priority), !has_data, !rolling_services.contains(name), *name)
    });
    let mut kept_folders = KeptFolders::new();
    for (node, data) in &ctx.observed.deleted_data {
        data.folders
            .iter()
            .for_each(|folder| kept_folders.entry(&folder.slot).or_default().push((node, folder)));
    }
    let mut handled = BTreeSet::new();
    for (_, service, _) in services {
        grant_together(ctx, service, &kept_folders, &mut handled);
    }
}

/// Places a service after the one that it runs with, and right before its companions, so that no other takes their room.
fn grant_together<'a>(
    ctx: &mut PlanContext<'a>,
    service: &'a ServiceRecord,
    kept_folders: &KeptFolders<'a>,
    handled: &mut BTreeSet<&'a ServiceName>,
) {
    let name = &service.spec.name;
    let host = service.spec.relations().with.as_ref().and_then(|host| ctx.service_record(host));
    let has_free_slot = |ctx: &PlanContext<'_>| {
        ctx.open_slots().range(slot_range(name)).any(|slot| can_grant_slot(ctx, slot, service))
    };
    if let Some(host) = host.filter(|_| !service.is_job() && has_free_slot(ctx)) {
        grant_together(ctx, host, kept_folders, handled);
    }
    let is_related = host.is_some() || ctx.state.referrers.contains_key(name);
    if is_related && !handled.insert(name) {
        return;
    }
    let granted = ctx.grants.len();
    grant_service(ctx, service, kept_folders);
    if is_related && ctx.grants.len() > granted {
        for companion in list_companions(ctx.state, name) {
            grant_together(ctx, companion, kept_folders, handled);
        }
    }
}

fn grant_service<'a>(ctx: &mut PlanContext<'a>, service: &'a ServiceRecord, kept_folders: &KeptFolders<'a>) {
    let name = &service.spec.name;
    let mut obstacle = None;
    let duplicates = explain_duplicate_claims(ctx, name, service);
    // Slots that are tied to no node are interchangeable, so the next slot can reuse the refusals of the last.
    let mut last_refusals = None;
    for slot in ctx.open_slots().range(slot_range(name)) {
        if !can_grant_slot(ctx, slot, service) {
            continue;
        }
        if is_spare_of_ending_rollout(ctx, slot) {
            ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Other(WaitReason::PlacedNext), None);
        } else if let Some(reason) = duplicates.clone() {
            ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Other(reason), None);
        } else if let Some(cause) = explain_early_start(ctx, slot, service) {
            ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
        } else if let Some(cause) = obstacle.get_or_insert_with(|| explain_unplaced(ctx, service)).clone() {
            ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
        } else if let Some(cause) = await_rival_writer(ctx, slot, service) {
            ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
        } else if ctx.migration_since_switchover(slot).is_none() && !report_recovery_wait(ctx, slot, service)
        {
            let is_interchangeable = !ctx.is_full_pass()
                && ctx.slot_claims(slot).is_empty()
                && !ctx.is_moving(slot)
                && !service.spec.is_on_every_node()
                && !ctx.state.slot_pairs.contains_key(name)
                && !service.versions.iter().any(|known| known.spec.state.dir.is_some())
                && ctx.state.kept_version(slot).is_none();
            match last_refusals.filter(|_| is_interchangeable) {
                Some(refusals) => drop(ctx.refusals.insert(slot.clone(), refusals)),
                None => place_slot(ctx, slot, &choose_version(ctx, slot, service), kept_folders),
            }
            last_refusals = ctx.refusals.get(slot).filter(|_| is_interchangeable).cloned();
        }
    }
}

fn explain_early_start(ctx: &PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) -> Option<WaitCause> {
    let cause = explain_release_wait(ctx, &slot.service)?;
    ctx.state.is_start_early(&slot.service, choose_version(ctx, slot, service).version).then_some(cause)
}

/// Why the slot waits for another service to let go of its data. An outdated instance is stopped here, because its own
/// rollout may be waiting for this slot, as after a release was taken back.
fn await_rival_writer(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
) -> Option<WaitCause> {
    let state = ctx.state;
    state.project_of(&slot.service)?;
    let rival = state.find_rival_writer(service, choose_version(ctx, slot, service).version)?;
    let Some((writer, claim)) = rival.instance else {
        let (number, _) = state.releases_of(state.project_of(rival.service)?).next()?;
        return Some(WaitCause::Throttled(Throttle::ReleaseOrder(rival.service.clone(), number)));
    };
    if rival.is_outdated
        && state.is_claim_active(claim)
        && !ctx.is_stopping(writer, claim)
        && !ctx.is_moving(writer)
    {
        stop_claim(ctx, writer, claim, format!("{} takes over its data", slot.service));
    }
    let detail = RelationWait::EarlierWriter {
        writer: writer.clone(),
        service: slot.service.clone(),
        node: claim.node.clone(),
    };
    Some(wait_for(rival.service, detail))
}

/// True if this pass may complete the slot's rollout, after which a grant of its spare would be refused. So would
/// a grant of the slot whose place the spare takes.
fn is_spare_of_ending_rollout(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    (ctx.state.is_wanted_spare(slot) || ctx.state.slot_pairs.contains_key(&slot.service))
        && ctx.plan.commands.iter().any(|command| {
            matches!(command, Command::Advance { operation, step: OperationStep::Finish | OperationStep::Promote | OperationStep::Fail { .. }, .. }
                if Some(*operation) == ctx.state.running_rollout(&slot.service))
        })
}

/// True if the slot may get a new claim now. An exclusive slot must have no claim at all, because any claim may have a
/// running instance. For other slots, claims on lost nodes are ignored.
pub(crate) fn can_grant_slot(ctx: &PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) -> bool {
    let claims = ctx.slot_claims(slot);
    if !ctx.is_wanted(slot) {
        return false;
    }
    if service.exclusive { claims.is_empty() } else { claims.iter().all(|claim| ctx.is_gone(&claim.node)) }
}

/// The claim that prevents a new claim on this node, if any.
pub(crate) fn blocking_claim<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    service: &ServiceRecord,
    node: &NodeId,
) -> Option<&'a Claim> {
    let blocks = |claim: &&Claim| {
        service.exclusive || claim.node == *node || (claim.stop.is_none() && !ctx.is_gone(&claim.node))
    };
    ctx.slot_claims(slot).iter().find(blocks)
}

/// A service that became exclusive waits until no slot has two claims.
pub(crate) fn explain_duplicate_claims(
    ctx: &PlanContext<'_>,
    name: &ServiceName,
    service: &ServiceRecord,
) -> Option<WaitReason> {
    let slot = ctx.state.slots.find_doubled(name).filter(|_| service.exclusive)?;
    Some(WaitReason::BecameExclusive { slot: slot.clone(), instances: ctx.slot_claims(slot).len() })
}

/// No exclusive slot is granted while a recovery is open. If this slot must wait, reports the cause and returns true.
fn report_recovery_wait(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) -> bool {
    let Some(cause) = recovery::recovery_wait_cause(ctx).filter(|_| service.exclusive) else { return false };
    ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
    true
}

/// A version that is not promoted yet starts only as a canary, or where the slot would otherwise stay down.
fn choose_version<'a, 's: 'a>(
    ctx: &PlanContext<'s>,
    slot: &SlotId,
    newest: &'a ServiceRecord,
) -> Cow<'a, ServiceRecord> {
    let can_place =
        |service: &ServiceRecord| choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec)).is_ok();
    let kept_version = ctx.state.kept_version(slot).and_then(|_| ctx.state.service_to_start(slot));
    kept_version
        .filter(|kept_version| explain_taken_address(ctx, slot, kept_version.version).is_none())
        .filter(|kept_version| {
            newest.is_job()
                || ctx.state.awaits_release_turn(&slot.service)
                || can_place(kept_version)
                || !can_place(newest)
        })
        .unwrap_or(Cow::Borrowed(newest))
}

fn place_slot<'a>(
    ctx: &mut PlanContext<'a>,
    slot: &SlotId,
    service: &ServiceRecord,
    kept_folders: &KeptFolders<'a>,
) {
    if data_placement::place_by_data(ctx, slot, service)
        || data_placement::place_by_former_data(ctx, slot, service)
    {
        return;
    }
    let same_raft_id =
        |end: &&EndedClaim| ctx.node_record(&end.node).is_some_and(|record| record.raft_id == end.raft_id);
    let last_ended = ctx.state.slots.get(slot).and_then(|record| record.last_ended.as_ref());
    // Where State knows of former data, whatever else the nodes have kept is older.
    let may_have_earlier = last_ended.is_none() && ctx.state.find_former_home(slot).is_none();
    let earlier = if may_have_earlier { find_earlier_data(ctx, slot, kept_folders) } else { None };
    let request = PlacementRequest {
        previous_node: ctx
            .state
            .data_home(slot)
            .map(|home| &home.node)
            .or(last_ended.filter(same_raft_id).map(|end| &end.node))
            .or(earlier.as_ref().map(|data| data.node)),
        has_kept_data: earlier.as_ref().is_some_and(|data| data.folder.is_some()),
        ..PlacementRequest::anywhere(slot, &service.spec)
    };
    // In a parallel rollout, instances stay on their nodes, so that placement does not depend on which stops first.
    let is_parallel = service.spec.update.is_some_and(|policy| policy.parallel > 1)
        && ctx.state.running_rollout(&slot.service).is_some();
    let in_place =
        request.previous_node.filter(|node| is_parallel && !ctx.is_avoided(slot, node)).and_then(|node| {
            choose_node(ctx, &PlacementRequest { required_node: Some(node), ..request }).ok()?;
            Some(PlacementChoice { node: node.clone(), because: format!("{node} ran it before") })
        });
    let in_place = in_place.or_else(|| service.is_job().then(|| avoid_unheard_node(ctx, &request))?);
    let in_place = in_place.or_else(|| rejoin_companions(ctx, &request));
    match in_place.map_or_else(|| choose_node(ctx, &request), Ok) {
        Ok(PlacementChoice { node, because }) => {
            let data_node =
                request.previous_node.filter(|data_node| **data_node != node && request.keeps_data());
            if data_node
                .is_some_and(|data_node| data_placement::adopt_earlier_data(ctx, slot, service, data_node))
            {
                return;
            }
            let because = match (data_node, earlier.and_then(|data| data.folder)) {
                (None, _) => because,
                (Some(data_node), None) => format!("{because}; the data it had on {data_node} stay there"),
                (Some(data_node), Some(folder)) => {
                    format!("{because}; the data it had on {data_node} stay there, in {folder}")
                }
            };
            let because =
                if ctx.state.is_wanted_spare(slot) { format!("{because}{SPARE_INSTANCE}") } else { because };
            try_grant_slot(ctx, slot, service, &node, None, because);
        }
        // No other service is stopped for the sake of a spare instance.
        Err(refusals) if ctx.state.is_wanted_spare(slot) => {
            drop(ctx.refusals.insert(slot.clone(), refusals.into()));
        }
        Err(refusals) => match preemption::make_room(ctx, slot, service, &refusals) {
            Some(reason) => {
                ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Other(reason), None);
            }
            None => drop(ctx.refusals.insert(slot.clone(), refusals.into())),
        },
    }
}

/// Prefers a node that this leader has heard. A previous leader that died still looks alive for a while, and a run
/// granted to that node would have to wait for evidence.
fn avoid_unheard_node(ctx: &PlanContext<'_>, request: &PlacementRequest<'_>) -> Option<PlacementChoice> {
    let best = choose_node(ctx, request).ok()?;
    if !ctx.is_yet_to_be_heard(&best.node) || request.keeps_data() {
        return Some(best);
    }
    let heard = ctx.state.nodes.keys().filter(|node| !ctx.is_yet_to_be_heard(node));
    let fitting = heard
        .filter(|node| choose_node(ctx, &PlacementRequest { required_node: Some(node), ..*request }).is_ok());
    let node = fitting.min_by_key(|node| ctx.reserved.reserved_on(node).instances)?;
    Some(PlacementChoice {
        node: node.clone(),
        because: format!("the new leader has not heard {} yet", best.node),
    })
}

/// Data that a slot left on a node when its service was deleted.
struct EarlierData<'a> {
    node: &'a NodeId,
    /// The path, once the node has moved the data aside.
    folder: Option<&'a str>,
}

/// For a slot that State has never seen granted, finds the newest data that any node still has.
fn find_earlier_data<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    kept: &KeptFolders<'a>,
) -> Option<EarlierData<'a>> {
    let kept = kept.get(slot).into_iter().flatten();
    let kept = kept.map(|(node, folder)| (folder.token, *node, Some(folder.path.as_str())));
    // A node that has not moved the data aside yet still reports the slot itself.
    let reported = ctx.possible_reporters(slot).into_iter().filter_map(|node| {
        let report = ctx.last_contact(node)?.report.slots.get(slot)?;
        Some((report.highest_token, node, None))
    });
    let newest = kept
        .chain(reported)
        .filter(|(token, node, _)| ctx.node_record(node).is_some() && !ctx.state.is_purged(slot, *token));
    newest.max_by_key(|(token, ..)| *token).map(|(_, node, folder)| EarlierData { node, folder })
}

/// Grants a slot to a node, in the boot and lease epoch that State records. Does nothing if the slot is exclusive and a
/// recovery is open, if State does not know the node, or if the slot's token is already used in this pass.
pub(crate) fn try_grant_slot(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    node: &NodeId,
    operation: Option<OperationId>,
    because: String,
) {
    if report_recovery_wait(ctx, slot, service) {
        return;
    }
    if let Some(cause) =
        explain_taken_address(ctx, slot, service.version).or_else(|| explain_unit_wait(ctx, service))
    {
        return ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
    }
    // A migration has checked this before it stopped its source.
    if operation.is_none()
        && let Some(cause) = explain_unmet(ctx, &service.spec, node)
    {
        ctx.reserved.reserve_instance(slot, node, &service.spec);
        return ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
    }
    let Some(record) = ctx.node_record(node) else { return };
    if !ctx.reserve_token(slot) {
        // A claim or a grant explains itself. A member that is being rebuilt has neither.
        if ctx.slot_claims(slot).is_empty() && !ctx.grants.contains_key(slot) {
            ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Other(WaitReason::PlacedNext), None);
        }
        return;
    }
    if operation.is_none() {
        ctx.reserved.reserve_instance(slot, node, &service.spec);
    }
    ctx.grants.insert(slot.clone(), node.clone());
    ctx.push_command(Command::Grant {
        slot: slot.clone(),
        node: node.clone(),
        boot: record.boot.clone(),
        lease_epoch: record.lease_epoch,
        version: service.version,
        operation,
        because,
    });
}
