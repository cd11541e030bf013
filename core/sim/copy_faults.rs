//! Faults that set standby copies and their source apart: the source goes back to a snapshot, or the copies miss a write.

use quorate_model::ids::{SlotId, Token};

use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::random::SimRandom;
use crate::recovery::is_current_member;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7265_7665_7274_7321;
/// Lower seeds have none of these faults, so that the seeds which tests name keep their worlds.
pub(super) const FIRST_SEED: u64 = 300_000_000;

/// Draws from a separate stream. A revert of a host without copied data does nothing, so there are several.
pub(super) fn draw_copy_faults(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    let mut steps = Vec::new();
    for _ in 0..random.draw_between(0, 6) {
        let at_us = random.draw_between(3_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let ms = random.draw_between(100, 6_000);
        let fault = if random.has_chance(60) {
            SimFault::RevertData { host, ms }
        } else {
            SimFault::MissWrite { host }
        };
        steps.push(ScriptStep { at_us, deed: StepAction::Fault(fault) });
    }
    steps
}

pub(super) fn is_copy_fault(step: &ScriptStep) -> bool {
    matches!(step.deed, StepAction::Fault(SimFault::RevertData { .. } | SimFault::MissWrite { .. }))
}

/// The slots whose data on this host have been copied, with their generations. Nothing could notice a revert of others.
pub(super) fn list_counted_slots(host: &SimHost, ctx: &SimContext) -> Vec<(SlotId, Token)> {
    let Some(node) = host.node.as_ref().filter(|_| is_current_member(host, ctx)) else { return Vec::new() };
    let is_counted = |(slot, generation): &(SlotId, Token)| {
        node.state.find_copy_source(slot, *generation).is_some() && node.state.copy_count(slot).expected > 0
    };
    let in_place = host.disk.folders.in_place.iter();
    in_place.map(|(slot, folder)| (slot.clone(), folder.mark.generation)).filter(is_counted).collect()
}

/// Remembers the newest copy of each slot that is about to be reverted. The host must be off by now, because the writes
/// of a process reach its folder when it ends.
pub(super) fn note_undone_writes(
    hosts: &[SimHost],
    ctx: &mut SimContext,
    source: usize,
    slots: &[(SlotId, Token)],
) {
    // A folder that is reverted again, before anything was written to it, loses nothing more.
    let has_writes = |slot: &SlotId| hosts[source].disk.folders.writes_in_place(slot).last > 1;
    for (slot, generation) in slots.iter().filter(|(slot, _)| has_writes(slot)) {
        let copies = hosts.iter().filter_map(|host| host.disk.folders.standbys.get(slot));
        let copies =
            copies.filter(|copy| copy.record.generation == *generation).filter_map(|copy| copy.halves[0]);
        let newest =
            copies.map(|copy| copy.writes).filter(|writes| writes.last > 1).max_by_key(|writes| writes.last);
        ctx.copy_truth.undone.extend(newest.map(|writes| (slot.clone(), writes)));
    }
}

/// Leaves each folder with its mark, one write, and no counted copy.
pub(super) fn revert_folders(host: &mut SimHost, ctx: &mut SimContext, slots: Vec<(SlotId, Token)>) {
    for (slot, generation) in slots {
        let Some(folder) = host.disk.folders.in_place.get_mut(&slot).filter(|folder| folder.writes.last > 1)
        else {
            continue;
        };
        folder.writes.last = 1;
        host.disk.folders.copy_numbers.insert(slot.clone(), (generation, 0));
        ctx.count_event(CoverageEvent::FoldersReverted);
        ctx.log_event(&host.name, format_args!("has the data of {slot} reverted"));
        ctx.copy_truth.reverted.insert((slot.clone(), generation), folder.writes);
        // The host's own State may be from before an operator gave up the standby copies, and with them their count.
        if !ctx.copy_truth.given_up_counts.contains(&slot) {
            ctx.copy_truth.undecided.insert(slot, folder.writes);
        }
    }
}

pub(super) fn miss_write(hosts: &mut [SimHost], ctx: &mut SimContext, source: usize) {
    let serial = ctx.next_serial();
    for (slot, generation) in list_counted_slots(&hosts[source], ctx) {
        hosts[source].disk.folders.missed_write = Some(serial);
        let copies = hosts.iter_mut().filter_map(|host| host.disk.folders.standbys.get_mut(&slot));
        for copy in copies.filter(|copy| copy.record.generation == generation) {
            copy.damage = Some(serial);
            ctx.count_event(CoverageEvent::CopiesDamaged);
        }
    }
}
