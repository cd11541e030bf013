//! Compares the numbers of standby copies with those of their sources. `core/state/copy_history.rs` has the argument.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::standby::CopyNumber;
use quorate_state::command::{Command, DataChange};
use quorate_state::{CopyFinding, DataHome};

use crate::context::PlanContext;
use crate::data::records::explain_unchecked_data;

impl PlanContext<'_> {
    pub fn find_copy_number(&self, node: &NodeId, slot: &SlotId) -> Option<CopyNumber> {
        self.data_report(node)?.numbers.copies.get(slot).copied()
    }

    /// The last copy that was read from these data, if their node has them in place and has reported the number.
    pub fn find_source_number(&self, slot: &SlotId, home: &DataHome) -> Option<CopyNumber> {
        let report = self.data_report(&home.node)?;
        let in_place = report.folders_of(slot).iter().find(|folder| !folder.is_aside)?;
        let found = report.numbers.sources.get(slot).filter(|found| found.generation <= home.generation)?;
        let number = if found.generation == home.generation { found.number } else { 0 };
        in_place
            .mark
            .holds(home.marked_generation())
            .then_some(CopyNumber { generation: home.generation, number })
    }
}

pub(crate) fn compare_copies(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    let observed = ctx.observed;
    if !state.numbers_copies() {
        return;
    }
    let mut slots: BTreeMap<&SlotId, Vec<(CopyNumber, &NodeId)>> = BTreeMap::new();
    for node in observed.deleted_data.keys().filter(|node| state.nodes.contains_key(*node)) {
        let Some(report) = ctx.data_report(node).filter(|_| !ctx.is_lost(node)) else { continue };
        for slot in report.numbers.sources.keys() {
            slots.entry(slot).or_default();
        }
        for (slot, copy) in &report.numbers.copies {
            slots.entry(slot).or_default().push((*copy, node));
        }
    }
    for (slot, mut copies) in slots {
        // The newest copy comes first, because recording it accounts for the older ones.
        copies.sort_by(|one, other| other.cmp(one));
        for finding in list_findings(ctx, slot, &copies) {
            ctx.push_command(Command::ChangeData(slot.clone(), DataChange::CompareCopies(finding)));
        }
    }
}

fn list_findings(ctx: &PlanContext<'_>, slot: &SlotId, copies: &[(CopyNumber, &NodeId)]) -> Vec<CopyFinding> {
    let state = ctx.state;
    let known = state.data_home(slot).zip(state.find_last_copy(slot));
    let Some((home, last)) = known.filter(|_| !ctx.discovered.contains(slot)) else { return Vec::new() };
    let source = ctx.find_source_number(slot, home).filter(|_| !ctx.is_lost(&home.node));
    // The disk is also one ahead of the log while a copy is being counted, but no standby has that copy yet.
    let is_forgotten = |found: &CopyNumber| {
        *found > last
            && (found.epoch() < state.cluster.epoch
                || copies.iter().any(|(copy, _)| *copy > last && copy <= found))
    };
    let raised = source.filter(is_forgotten);
    let mut findings = Vec::from_iter(raised.map(CopyFinding::SourceNumber));
    for &(copy, node) in copies {
        let is_ahead = state.is_copy_ahead(slot, copy)
            && !raised.is_some_and(|found| copy <= found && copy.shares_count_with(found));
        // A node that is still to report may have the later generation itself.
        let is_certain = || {
            (copy < last || source.is_some())
                && (copy.generation <= home.generation || explain_unchecked_data(ctx, slot).is_none())
        };
        if is_ahead && is_certain() {
            findings.push(CopyFinding::Ahead { node: node.clone(), copy });
        } else if (is_ahead || state.may_undo_revert(slot, copy)) && !state.standby_nodes(slot).contains(node)
        {
            findings.push(CopyFinding::ForgottenStandby(node.clone()));
        }
    }
    findings
}

/// True if a standby has a copy that cannot be compared yet. It stays a standby, so that operators see the copy.
pub(crate) fn has_uncompared_copy(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    let nodes = ctx.state.standby_nodes(slot).iter().filter(|node| !ctx.is_lost(node));
    nodes.filter_map(|node| ctx.find_copy_number(node, slot)).any(|copy| ctx.state.is_copy_ahead(slot, copy))
}

/// True if this pass has a finding about the slot, which may change its standbys.
pub(crate) fn has_new_finding(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    let mut commands = ctx.plan.commands.iter();
    commands
        .any(|command| matches!(command, Command::ChangeData(of, DataChange::CompareCopies(_)) if of == slot))
}
