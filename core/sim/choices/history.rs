//! Records what truly ran in a world, and works out from that which writes an instance has lost.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{SlotId, Token};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, DataChange};
use quorate_state::{Evidence, State};

use crate::choices::forecast::{NOISE_MS, TIME_TOLERANCE_MS, ViewerHorizon};
use crate::ground_truth::TrueEvent;
use crate::host::folders::Writes;
use crate::host::members::SimMembers;
use crate::host::process::SimProcess;

const MS_PER_WRITE: u64 = 10;

/// A process that runs or ran. Its times are true microseconds.
#[derive(Clone)]
pub(crate) struct PastRun {
    pub(crate) host: usize,
    pub(crate) process: SimProcess,
    pub(crate) ended_us: Option<u64>,
    /// When the process became the primary of its service.
    pub(crate) promoted_us: Option<u64>,
    /// Each length of the log that the process has acknowledged as a primary, and when it first did.
    pub(crate) acknowledged: BTreeMap<usize, u64>,
    /// True if its folder continues earlier data.
    has_base: bool,
}

/// The writes that a process lacks, although an earlier one made them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrueLoss {
    Nothing,
    /// The writes of this span of time, of which the first was made at `since`.
    Span {
        ms: Millis,
        since: WallMs,
    },
    /// A primary lacks the writes that earlier primaries acknowledged in this span of time.
    Acknowledged {
        ms: Millis,
        since: WallMs,
    },
    Everything,
}

impl TrueLoss {
    /// The size of the loss in milliseconds of writes, for comparisons.
    pub(crate) fn weigh(self) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Span { ms, .. } => ms.0,
            Self::Acknowledged { .. } => u64::MAX / 4,
            Self::Everything => u64::MAX / 2,
        }
    }
}

/// What let an instance start elsewhere. Instances with the same cause are placed in an order that a viewer can know.
/// Between different causes, the speed of a fence device or the phase of a heartbeat decides.
#[derive(PartialEq, Eq)]
struct FailoverCause {
    host: usize,
    is_fenced: bool,
    /// The end of the instance's grace period, if that is so near to the fence that either could have come first.
    close_silence_us: Option<u64>,
}

/// A decision for a standby copy.
#[derive(Clone)]
struct PastTakeover {
    slot: SlotId,
    decided: Token,
    at_us: u64,
    /// True if the slot had several standbys to choose from.
    had_rivals: bool,
}

#[derive(Clone, Default)]
pub(crate) struct RunHistory {
    /// By the serial of the process.
    pub(crate) runs: BTreeMap<u64, PastRun>,
    /// When a fence device first switched each host off, since the host last came back.
    pub(crate) power_cuts: BTreeMap<usize, u64>,
    /// The claims that a fence has ended.
    fenced: BTreeSet<(SlotId, Token)>,
    /// When the grace period ends for each claim on a lost node, if silence can end that claim.
    graces_end_us: BTreeMap<(SlotId, Token), u64>,
    takeovers: Vec<PastTakeover>,
    /// The generation that each slot's newest folder was made from.
    bases: BTreeMap<SlotId, Option<Token>>,
}

impl RunHistory {
    pub(crate) fn observe_event(&mut self, event: &TrueEvent, now_us: u64) {
        match event {
            TrueEvent::Spawned { host, process } => {
                let run = PastRun {
                    host: *host,
                    process: process.clone(),
                    ended_us: None,
                    promoted_us: None,
                    acknowledged: BTreeMap::new(),
                    has_base: self.bases.get(&process.slot).is_some_and(Option::is_some),
                };
                self.runs.insert(process.serial, run);
            }
            TrueEvent::Ended { process, .. } => {
                self.runs
                    .entry(process.serial)
                    .and_modify(|run| run.ended_us = run.ended_us.or(Some(now_us)));
            }
            TrueEvent::MemberPromoted { serial, .. } => {
                self.runs.entry(*serial).and_modify(|run| run.promoted_us = run.promoted_us.or(Some(now_us)));
            }
            TrueEvent::WritesAcknowledged { serial, length } => {
                if let Some(run) = self.runs.get_mut(serial) {
                    run.acknowledged.entry(*length).or_insert(now_us);
                }
            }
            TrueEvent::PowerCut { host } => {
                self.power_cuts.entry(*host).or_insert(now_us);
            }
            TrueEvent::Committed { state, entry, .. } => {
                for proposal in entry.proposals() {
                    self.observe_command(state, &proposal.command, now_us);
                }
            }
            _ => {}
        }
    }

    fn observe_command(&mut self, state: &State, command: &Command, now_us: u64) {
        match command {
            Command::MarkLost { node, .. }
                if state.nodes.get(node).is_some_and(|record| record.facts.silence_counts) =>
            {
                for (slot, claim) in state.claims_on_node(node).filter(|(_, claim)| !claim.critical) {
                    self.graces_end_us.insert((slot.clone(), claim.token), now_us + claim.grace.0 * 1_000);
                }
            }
            Command::EndClaim { slot, token, evidence: Evidence::Fenced { .. } } => {
                self.fenced.insert((slot.clone(), *token));
            }
            Command::ChangeData(slot, DataChange::TakeStandby(_)) => {
                self.takeovers.push(PastTakeover {
                    slot: slot.clone(),
                    decided: state.current_token(),
                    at_us: now_us,
                    had_rivals: state.standby_nodes(slot).len() > 1,
                });
            }
            Command::ChangeData(slot, DataChange::Confirm { base, .. }) => {
                self.bases.insert(slot.clone(), *base);
            }
            _ => {}
        }
    }

    /// True if chance decided whether this instance or another was placed first, and so took the emptiest node. Only what
    /// came after the last entry that the viewer had counts.
    pub(crate) fn has_raced(&self, run: &PastRun, viewer: ViewerHorizon) -> bool {
        let SimProcess { slot, token, started_us, .. } = &run.process;
        let known = viewer.known;
        let Some(cause) = self.find_failover_cause(run) else { return false };
        let mut earlier =
            self.takeovers.iter().filter(|it| it.slot != *slot && known < it.decided && it.decided <= *token);
        // A standby usually reports its final lag after the pass that places the other instances, but it may be faster.
        // And a minority cannot know which of several standbys has the newest copy.
        let is_overtaken = earlier
            .any(|it| *started_us <= it.at_us + NOISE_MS * 1_000 || (it.had_rivals && viewer.is_in_minority));
        is_overtaken
            || self.runs.values().any(|other| {
                other.process.token > known
                    && other.process.slot != *slot
                    && other.process.started_us.abs_diff(*started_us) <= TIME_TOLERANCE_MS * 1_000
                    && self.find_failover_cause(other).is_some_and(|other| other != cause)
            })
    }

    /// `None` for the first instance of a slot.
    fn find_failover_cause(&self, run: &PastRun) -> Option<FailoverCause> {
        let SimProcess { serial, slot, token, .. } = &run.process;
        let mut earlier = self.runs.range(..*serial).map(|(_, run)| run);
        let predecessor = earlier.rfind(|it| it.process.slot == *slot && it.process.token != *token)?;
        let claim = (slot.clone(), predecessor.process.token);
        let cut_us = self.power_cuts.get(&predecessor.host);
        let is_near_fence =
            |at_us: &u64| cut_us.is_some_and(|cut| cut.abs_diff(*at_us) <= TIME_TOLERANCE_MS * 1_000);
        Some(FailoverCause {
            host: predecessor.host,
            is_fenced: self.fenced.contains(&claim),
            close_silence_us: self.graces_end_us.get(&claim).copied().filter(is_near_fence),
        })
    }

    /// Compares the folder on which a process started with all that its predecessor has written by now.
    pub(crate) fn find_folder_loss(&self, run: &PastRun, now_us: u64) -> TrueLoss {
        let process = &run.process;
        let mut earlier = self.runs.range(..process.serial).map(|(_, run)| run);
        let predecessor = earlier.rfind(|run| run.process.slot == process.slot);
        let Some(predecessor) = predecessor.filter(|_| process.spec.state.dir.is_some()) else {
            return TrueLoss::Nothing;
        };
        // A copy that was made before the first write is empty too, but lacks only the span of writes since then.
        if process.found_writes == Writes::default() && !run.has_base {
            return TrueLoss::Everything;
        }
        let kept: BTreeMap<u64, u64> =
            self.trace_writers(process.found_writes).map(|(writer, last)| (writer.serial, last)).collect();
        let newest = Writes::of_process(&predecessor.process, predecessor.ended_us.unwrap_or(now_us));
        let mut lost_ms = 0;
        let mut since_us = now_us;
        for (writer, last) in self.trace_writers(newest) {
            let found = writer.found_writes.last;
            let last_kept = kept.get(&writer.serial).copied().unwrap_or(found);
            if last > last_kept {
                lost_ms += (last - last_kept) * MS_PER_WRITE;
                since_us = writer.started_us + last_kept.saturating_sub(found) * MS_PER_WRITE * 1_000;
            }
        }
        if lost_ms == 0 {
            return TrueLoss::Nothing;
        }
        TrueLoss::Span { ms: Millis(lost_ms), since: crate::host::true_wall_clock(since_us) }
    }

    /// The processes that wrote a folder, the newest first, each with the last of its writes that the folder holds.
    fn trace_writers(&self, writes: Writes) -> impl Iterator<Item = (&SimProcess, u64)> {
        let find = move |writes: Writes| Some((&self.runs.get(&writes.writer)?.process, writes.last));
        std::iter::successors(find(writes), move |(writer, _)| find(writer.found_writes))
    }

    /// Compares the log of a primary with all that earlier primaries have acknowledged.
    pub(crate) fn find_role_loss(&self, primary: &PastRun, members: &SimMembers) -> TrueLoss {
        let read_write = |run: &PastRun, length: usize| {
            members.get(&run.process.serial).and_then(|member| member.log.get(length - 1)).copied()
        };
        let earlier = self.runs.values().filter(|run| run.promoted_us < primary.promoted_us);
        let lost_us = Vec::from_iter(earlier.flat_map(|run| {
            let newest_first = run.acknowledged.iter().rev();
            let lost = newest_first
                .take_while(move |(length, _)| read_write(run, **length) != read_write(primary, **length));
            lost.map(|(_, at_us)| *at_us)
        }));
        lost_us.iter().min().zip(lost_us.iter().max()).map_or(TrueLoss::Nothing, |(first_us, last_us)| {
            TrueLoss::Acknowledged {
                ms: Millis((last_us - first_us) / 1_000),
                since: crate::host::true_wall_clock(*first_us),
            }
        })
    }
}
