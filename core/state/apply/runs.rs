//! Records how runs ended, so that finished work does not run again and operators can see failures.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::RunEnd;
use quorate_model::units::{Millis, WallMs};

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{Command, RunVerdict};
use crate::event::Event;
use crate::{Reply, ServiceRecord, SlotRuns};

/// Identical ends are counted together if they are less than this far apart.
const ALIKE_WITHIN: Millis = Millis(10 * 60_000);
/// The end of a step is dated at most this long before its entry. That date decides which copies and backups have the
/// step's work, so a node whose clock is far behind must not move it to before a copy that lacks the step.
const LONGEST_REPORT_OF_STEP: Millis = Millis(30_000);

impl EntryApplier<'_> {
    pub(super) fn record_run_end(&mut self, command: &Command) -> CommandResult {
        let Command::RecordRunEnd { slot, token, run, end, at, failures, verdict, output } = command else {
            return Err(refused("this is no end of a run", "report this as a defect"));
        };
        let claim = self.require_claim(slot, *token)?;
        if self.state.is_run_taken_back(slot, claim) {
            return Ok(Reply::Unchanged);
        }
        let node = claim.node.clone();
        let version = claim.version;
        let old = self.state.runs.get(slot).filter(|old| old.version == version).cloned();
        let is_duplicate = |old: &SlotRuns| (old.token, old.run) == (*token, *run) && old.verdict == *verdict;
        if old.as_ref().is_some_and(is_duplicate) {
            // The same end without failures says that the instance has recovered since.
            if *failures == 0
                && self.state.level >= FeatureLevel::V0_12
                && old.as_ref().is_some_and(|old| old.failures > 0)
            {
                self.state.runs.update(slot, |runs| runs.failures = 0);
                return Ok(Reply::Accepted);
            }
            return Ok(Reply::Unchanged);
        }
        let end = truncate_end(end);
        let (alike, alike_since) = count_alike(old.as_ref(), command, &node);
        let mut failing_nodes = old.as_ref().map(|old| old.failing_nodes.clone()).unwrap_or_default();
        // A failover may bring the slot back to a node that it has left. If failing there again cleared that node, it would
        // be tried once more as a fresh one.
        if *verdict == RunVerdict::LeavesNode || self.state.level < FeatureLevel::V0_14 {
            failing_nodes.retain(|(failing, _)| *failing != node);
        }
        if *verdict == RunVerdict::LeavesNode {
            failing_nodes.push((node.clone(), self.at));
            failing_nodes.drain(..failing_nodes.len().saturating_sub(limits::FAILING_NODES));
        }
        let lines = output.iter().take(limits::OUTPUT_LINES);
        let has_succeeded = *verdict == RunVerdict::Finished && end.is_success();
        let is_project_work = has_succeeded
            && self.state.level >= FeatureLevel::V0_14
            && self.state.project_of(&slot.service).is_some();
        let record = SlotRuns {
            version,
            node: node.clone(),
            token: *token,
            run: *run,
            end: end.clone(),
            at: if is_project_work { (*at).max(self.at - LONGEST_REPORT_OF_STEP) } else { *at },
            output: lines.map(|line| truncate_text(line, limits::TEXT_BYTES)).collect(),
            verdict: *verdict,
            failures: *failures,
            alike,
            alike_since,
            failing_nodes,
        };
        self.state.runs.insert(slot.clone(), record);
        if has_succeeded {
            self.mark_data_of_step(&slot.service, *token);
        }
        let was_recorded = old.is_some_and(|old| (old.token, old.run) == (*token, *run));
        if !was_recorded {
            let since = alike_since;
            self.emit_event(Event::RunEnded { slot: slot.clone(), node, end, times: alike, since });
        }
        Ok(Reply::Accepted)
    }

    /// Forgets the runs of removed slots, so that a new slot of the same name starts without a history.
    pub(super) fn forget_runs(&mut self, slots: impl IntoIterator<Item = SlotId>) {
        for slot in slots {
            self.state.runs.remove(&slot);
        }
    }

    /// Carries a finished run over to the new version if both versions run the same instance spec.
    pub(super) fn keep_finished_run(
        &mut self,
        slot: &SlotId,
        service: &ServiceRecord,
        is_unchanged: impl Fn(quorate_model::ids::Version) -> bool,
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
