//! Ends of runs: what finished is not run again, and people see what fails.

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{Command, RunVerdict};
use crate::event::Event;
use crate::ids::{NodeId, SlotId};
use crate::observation::RunEnd;
use crate::state::runs::SlotRuns;
use crate::state::{Reply, ServiceRecord};
use crate::units::{Millis, WallMs};

/// Runs that end further apart are told of one by one.
const ALIKE_WITHIN: Millis = Millis(10 * 60_000);

impl EntryApplier<'_> {
    pub(super) fn record_run_end(&mut self, command: &Command) -> CommandResult {
        let Command::RecordRunEnd { slot, token, run, end, at, failures, verdict, output } = command else {
            return Err(refused("this is no end of a run", "report this as a defect"));
        };
        let claim = self.require_claim(slot, *token)?;
        let (node, version) = (claim.node.clone(), claim.version);
        let old = self.state.runs.get(slot).filter(|old| old.version == version).cloned();
        let known = |old: &SlotRuns| (old.token, old.run) == (*token, *run) && old.verdict == *verdict;
        if old.as_ref().is_some_and(known) {
            return Ok(Reply::Unchanged);
        }
        let end = truncate_end(end);
        let (alike, alike_since) = count_alike(old.as_ref(), command, &node);
        let mut failing_nodes = old.as_ref().map(|old| old.failing_nodes.clone()).unwrap_or_default();
        failing_nodes.retain(|(failing, _)| *failing != node);
        if *verdict == RunVerdict::LeavesNode {
            failing_nodes.push((node.clone(), self.at));
            failing_nodes.drain(..failing_nodes.len().saturating_sub(limits::FAILING_NODES));
        }
        let lines = output.iter().take(limits::OUTPUT_LINES);
        let record = SlotRuns {
            version,
            node: node.clone(),
            token: *token,
            run: *run,
            end: end.clone(),
            at: *at,
            output: lines.map(|line| truncate_text(line, limits::TEXT_BYTES)).collect(),
            verdict: *verdict,
            failures: *failures,
            alike,
            alike_since,
            failing_nodes,
        };
        self.state.runs.insert(slot.clone(), record);
        let told = old.is_some_and(|old| (old.token, old.run) == (*token, *run));
        if !told {
            let since = alike_since;
            self.emit_event(Event::RunEnded { slot: slot.clone(), node, end, times: alike, since });
        }
        Ok(Reply::Accepted)
    }

    /// Forgets the runs of slots that are gone, so that what gets their name begins anew.
    pub(super) fn forget_runs(&mut self, slots: impl IntoIterator<Item = SlotId>) {
        for slot in slots {
            self.state.runs.remove(&slot);
        }
    }

    /// What finished is finished in the new version too, if that runs the same.
    pub(super) fn keep_finished_run(
        &mut self,
        slot: &SlotId,
        service: &ServiceRecord,
        is_unchanged: impl Fn(crate::ids::Version) -> bool,
    ) {
        let finished = self.state.runs.get(slot).is_some_and(|run| {
            run.verdict == RunVerdict::Finished && run.version != service.version && is_unchanged(run.version)
        });
        if finished {
            self.state.runs.update(slot, |run| run.version = service.version);
        }
    }
}

/// How many runs ended like this one, and since when.
fn count_alike(old: Option<&SlotRuns>, command: &Command, node: &NodeId) -> (u32, WallMs) {
    let Command::RecordRunEnd { token, run, end, at, .. } = command else { return (1, WallMs(0)) };
    let alike = |old: &&SlotRuns| {
        old.node == *node && old.end == truncate_end(end) && at.0.abs_diff(old.at.0) < ALIKE_WITHIN.0
    };
    match old.filter(alike) {
        Some(old) if old.token == *token => {
            (old.alike.saturating_add(run.saturating_sub(old.run)), old.alike_since)
        }
        Some(old) => (old.alike.saturating_add(run.saturating_add(1)), old.alike_since),
        None => (1, *at),
    }
}

fn truncate_end(end: &RunEnd) -> RunEnd {
    match end {
        RunEnd::Exited(reason) => RunEnd::Exited(reason.clone()),
        RunEnd::StartFailed(why) => RunEnd::StartFailed(truncate_text(why, limits::TEXT_BYTES)),
    }
}
