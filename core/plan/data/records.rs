//! Keeps the record of data in step with what nodes report: confirms prepared folders, finds newer data after a recovery,
//! and stops instances whose data are no longer the slot's.
//!
//! Every grant begins a generation, and tokens rise across recoveries. So the highest mark on any node names the newest
//! data. Nodes report their folders when the folders change, and not with each heartbeat.

use std::collections::BTreeMap;

use quorate_model::data::{DataMark, DataReport, DataSource};
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::observation::InstancePhase;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::WaitReason;
use quorate_state::{Claim, DataReadiness, PendingData, State};

use crate::context::PlanContext;
use crate::relations::stop_order::stop_in_order;

impl<'a> PlanContext<'a> {
    /// What a node has reported of its state folders.
    pub fn data_report(&self, node: &NodeId) -> Option<&'a DataReport> {
        self.observed.deleted_data.get(node)?.state_folders.as_ref()
    }

    /// The generation of the slot that a node is preparing.
    pub fn pending_data(&self, slot: &SlotId) -> Option<&'a PendingData> {
        self.state.data.get(slot)?.pending.as_ref()
    }

    /// Why the node cannot prepare the slot's folder, if it has tried and failed.
    pub fn find_data_failure(&self, slot: &SlotId) -> Option<(&'a NodeId, &'a str)> {
        let pending = self.pending_data(slot)?;
        if self.state.would_start_on_reverted_data(slot) {
            return Some((&pending.node, "its data went back to an earlier state"));
        }
        Some((&pending.node, self.data_report(&pending.node)?.find_failure(slot, pending.generation)?))
    }
}

/// Does a healthy instance of this slot have to stop because of its data?
pub(crate) fn has_outdated_claim(state: &State, slot: &SlotId) -> bool {
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    claims.any(|claim| explain_outdated_claim(state, slot, claim).is_some())
}

fn explain_outdated_claim(state: &State, slot: &SlotId, claim: &Claim) -> Option<String> {
    let data = state.data.get(slot).filter(|_| claim.stop.is_none())?;
    let readiness = state.data_readiness(slot, claim);
    if readiness == DataReadiness::Superseded {
        if state.find_reverted_home(slot).is_some_and(|home| home.generation == claim.token) {
            return Some("its data went back to an earlier state".to_owned());
        }
        if state.find_wanted_database(slot).is_some() {
            return Some("its database is exchanged".to_owned());
        }
        return Some(format!("the data that it was to use are no longer those of {slot}"));
    }
    let choice = data.choice.as_ref().filter(|choice| claim.token <= choice.token)?;
    if choice.by == quorate_state::primaries::BY_REBUILD {
        return Some("it is rebuilt from the primary".to_owned());
    }
    if choice.by == quorate_state::BY_RESTORE {
        return Some("its database is restored from a backup".to_owned());
    }
    // A job's run ends first, and the choice holds for the next one.
    let is_running_job = state.jobs.contains_key(&slot.service) && readiness != DataReadiness::Pending;
    state.tracked_state_dir(slot, claim.version, &claim.node)?;
    (!is_running_job).then(|| "an operator chose other data for it".to_owned())
}

/// A failover to a copy that turns out to be unusable is given up once the newest data are back. Nothing has run on that
/// copy, because its generation was never confirmed.
fn explain_failed_takeover(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    let pending = ctx.pending_data(slot).filter(|it| it.generation == claim.token && claim.stop.is_none())?;
    let home = ctx.state.data_home(slot).filter(|home| home.node != claim.node)?;
    let is_takeover = pending.chosen_by.is_none() && matches!(pending.source, DataSource::Generation(_));
    let folders = ctx.data_report(&home.node)?.folders_of(slot);
    let is_back = ctx.check_usable(&home.node).is_ok()
        && folders.iter().any(|folder| folder.mark.holds(home.marked_generation()));
    (is_takeover && is_back && ctx.find_data_failure(slot).is_some())
        .then(|| format!("its standby copy cannot be used, and {} is back with the newest data", home.node))
}

/// A recovery adopts what runs, even on a node that has lost its disk under the instance. Restarts in place would fail for
/// ever, whereas a new grant finds the data missing, and offers the operator other data.
fn explain_adopted_without_data(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    if claim.token.epoch == ctx.state.cluster.epoch || claim.stop.is_some() {
        return None;
    }
    let has_failed = matches!(ctx.reported_instance(slot, claim)?.phase, InstancePhase::StartFailed(_));
    let folders = ctx.data_report(&claim.node)?.folders_of(slot);
    let is_missing = ctx.state.data_readiness(slot, claim) == DataReadiness::Confirmed
        && folders.iter().all(|folder| !folder.mark.holds(claim.token));
    (has_failed && is_missing).then(|| format!("its data are no longer on {}", claim.node))
}

/// Stops outdated claims, and confirms the folders of the others.
pub(crate) fn follow_data(ctx: &mut PlanContext<'_>) {
    if ctx.state.data.is_empty() {
        return;
    }
    for (slot, record) in ctx.open_records() {
        for claim in &record.claims {
            if ctx.is_ending(slot, claim) || ctx.is_lost(&claim.node) || ctx.has_used_token(slot) {
                continue;
            }
            let outdated = explain_outdated_claim(ctx.state, slot, claim)
                .or_else(|| explain_failed_takeover(ctx, slot, claim))
                .or_else(|| explain_adopted_without_data(ctx, slot, claim));
            if let Some(because) = outdated {
                // A service that is being stopped anyway has no reason to overtake its dependants.
                if !ctx.is_wanted(slot) {
                    stop_in_order(ctx, slot, claim, because);
                    continue;
                }
                ctx.reserve_token(slot);
                ctx.interrupted.insert(slot.clone());
                ctx.push_command(Command::StopClaim {
                    slot: slot.clone(),
                    token: claim.token,
                    because,
                    operation: None,
                });
            } else if claim.stop.is_none() && ctx.state.data_readiness(slot, claim) == DataReadiness::Pending
            {
                confirm_if_prepared(ctx, slot);
            }
        }
    }
}

/// Confirms the slot's pending generation once its node reports the marked folder.
pub(crate) fn confirm_if_prepared(ctx: &mut PlanContext<'_>, slot: &SlotId) {
    // Confirming a node that is in doubt would tie the slot to it for nothing.
    let Some(pending) = ctx.pending_data(slot).filter(|it| ctx.check_usable(&it.node).is_ok()) else {
        return;
    };
    if ctx.state.would_start_on_reverted_data(slot) {
        return;
    }
    let report = ctx.data_report(&pending.node);
    if let Some(mark) = report.and_then(|report| report.find_prepared(slot, pending.generation)) {
        let change = DataChange::Confirm { generation: mark.generation, base: mark.base };
        ctx.push_command(Command::ChangeData(slot.clone(), change));
    }
}

/// After a recovery, nodes may have generations that State has never heard of. The highest one is the newest, unless the
/// slot has started again before its node returned: then those data are displaced.
pub(crate) fn discover_data(ctx: &mut PlanContext<'_>) {
    if !ctx.state.records_data() || ctx.state.cluster.recovery.is_none() {
        return;
    }
    let mut newest: BTreeMap<&SlotId, (Token, &NodeId)> = BTreeMap::new();
    let mut missed = Vec::new();
    for node in ctx.observed.deleted_data.keys().filter(|node| ctx.node_record(node).is_some()) {
        let folders = ctx.data_report(node).into_iter().flat_map(|report| &report.folders);
        for folder in folders.filter(|folder| !folder.is_aside) {
            let found = (folder.mark.generation, node);
            if ctx.state.is_unrecorded_generation(&folder.slot, found.0) {
                newest.entry(&folder.slot).and_modify(|known| *known = found.max(*known)).or_insert(found);
            } else if ctx.state.is_missed_generation(&folder.slot, found.0) {
                missed.push((found, &folder.slot));
            }
        }
    }
    missed.sort();
    for ((generation, node), slot) in missed {
        let change = DataChange::Displace { node: node.clone(), generation };
        ctx.push_command(Command::ChangeData(slot.clone(), change));
    }
    for (slot, (generation, node)) in newest {
        // A claim may have been adopted with data of its own. Once it has ended, the record is looked at again.
        let runs_elsewhere =
            |claim: &Claim| claim.node != *node && claim.stop.is_none() && !ctx.is_lost(&claim.node);
        if !ctx.slot_claims(slot).iter().any(runs_elsewhere) && ctx.reserve_token(slot) {
            displace_overtaken_data(ctx, slot, generation);
            let change = DataChange::Discover { node: node.clone(), generation };
            ctx.push_command(Command::ChangeData(slot.clone(), change));
            ctx.discovered.insert(slot.clone());
        }
    }
}

/// Comes before the command that makes a generation from the lost part of the log the slot's newest. The slot may have
/// gone on without its earlier data there, and the record of that is lost too. So earlier data count as displaced unless
/// the mark of another folder shows that it began with them.
pub(crate) fn displace_overtaken_data(ctx: &mut PlanContext<'_>, slot: &SlotId, newest: Token) {
    let state = ctx.state;
    let home = state.data_home(slot);
    if home.is_some_and(|home| home.generation >= newest) {
        return;
    }
    let is_unrecorded = |mark: DataMark| state.is_unrecorded_generation(slot, mark.generation);
    let mut unrecorded: Vec<(&NodeId, DataMark)> = Vec::new();
    for node in ctx.observed.deleted_data.keys().filter(|node| state.nodes.contains_key(*node)) {
        let folders = ctx.data_report(node).into_iter().flat_map(|report| report.folders_of(slot));
        unrecorded.extend(folders.filter(|it| is_unrecorded(it.mark)).map(|it| (node, it.mark)));
    }
    let is_continued = |generation: Token| unrecorded.iter().any(|(_, mark)| mark.base == Some(generation));
    // A node that has not reported yet may still have the recorded data.
    let recorded = home.filter(|home| {
        let generation = home.marked_generation();
        let has_them =
            |report: &DataReport| report.folders_of(slot).iter().any(|it| it.mark.holds(generation));
        state.nodes.contains_key(&home.node)
            && !is_continued(generation)
            && ctx.data_report(&home.node).is_none_or(has_them)
    });
    let mut left: Vec<(Token, NodeId)> = unrecorded
        .iter()
        .filter(|(_, mark)| mark.generation < newest && !is_continued(mark.generation))
        .map(|(node, mark)| (mark.generation, (*node).clone()))
        .chain(recorded.map(|home| (home.generation, home.node.clone())))
        .collect();
    left.sort();
    for (generation, node) in left {
        ctx.push_command(Command::ChangeData(slot.clone(), DataChange::Displace { node, generation }));
    }
}

/// Since a recovery, the record of this slot's data may be outdated. What is still needed to know that it is not?
pub(crate) fn explain_unchecked_data(ctx: &PlanContext<'_>, slot: &SlotId) -> Option<WaitReason> {
    let recovery = ctx.state.cluster.recovery.as_ref().filter(|_| ctx.state.records_data())?;
    if ctx.discovered.contains(slot) {
        return Some(WaitReason::DataJustFound);
    }
    if ctx.state.data_home(slot).is_some_and(|home| home.generation.epoch >= recovery.epoch) {
        return None;
    }
    let (node, _) = ctx.state.nodes.iter().find(|(node, record)| {
        let may_have_data = !record.witness && !record.facts.is_cell();
        let is_awaited = !record.is_lost() && ctx.data_report(node).is_none();
        may_have_data && (is_awaited || !record.is_settled())
    })?;
    Some(WaitReason::DataUnchecked(node.clone(), slot.clone()))
}
