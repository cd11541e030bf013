//! What the judging of choices returns: the finds, and how often each kind of choice was judged or skipped.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use quorate_state::plan_report::{ChoiceAction, Decision, Question};
use serde::{Serialize, Serializer};

use crate::Violation;

/// The most finds that a report on several seeds prints with their logs.
const MAX_DETAILED_FINDS: usize = 3;

/// The kinds of [`Question`], and the forecast of a node's death in a calm cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JudgedQuestion {
    NodeDeath,
    LostNode,
    MissingData,
    DisplacedData,
    StuckDrain,
    FailedRollout,
    Election,
}

/// The kinds of [`ChoiceAction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JudgedAction {
    Wait,
    BringBack,
    Fence,
    Attest,
    UseCopy,
    StartEmpty,
    KeepData,
    Uncordon,
    StopService,
    RollBack,
    ForcePrimary,
}

/// Why a forecast was not compared with the truth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SkipReason {
    /// No side has a quorum, which a minority cannot know.
    NoMajority,
    /// A host has failed or come back, and the viewer cannot know that yet.
    UnseenTrouble,
    /// The viewer does not know yet whether its side has a quorum.
    UnseenSide,
    /// A migration or a rollout that the decision is not about is in progress.
    OtherWork,
    /// The cluster acts by itself at about the moment of the choice.
    Race,
    /// The same choice was taken at an earlier moment of this world.
    TakenBefore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JudgingResult {
    Judged,
    /// The forecast was judged, but no fork can confirm its gain over waiting.
    JudgedExceptGain,
    Skipped(SkipReason),
}

/// One row of the coverage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JudgedCase {
    pub(crate) question: JudgedQuestion,
    pub(crate) is_inferred: bool,
    pub(crate) action: JudgedAction,
    pub(crate) result: JudgingResult,
}

impl JudgedCase {
    pub(crate) const NODE_DEATH: Self = Self {
        question: JudgedQuestion::NodeDeath,
        is_inferred: false,
        action: JudgedAction::Wait,
        result: JudgingResult::Judged,
    };

    pub(crate) fn new(decision: &Decision, action: &ChoiceAction, result: JudgingResult) -> Self {
        let question = match decision.question {
            Question::LostNode { .. } => JudgedQuestion::LostNode,
            Question::MissingData { .. } => JudgedQuestion::MissingData,
            Question::DisplacedData { .. } => JudgedQuestion::DisplacedData,
            Question::StuckDrain { .. } => JudgedQuestion::StuckDrain,
            Question::FailedRollout { .. } => JudgedQuestion::FailedRollout,
            Question::Election { .. } => JudgedQuestion::Election,
        };
        let action = match action {
            ChoiceAction::Wait => JudgedAction::Wait,
            ChoiceAction::BringBack { .. } => JudgedAction::BringBack,
            ChoiceAction::Fence { .. } => JudgedAction::Fence,
            ChoiceAction::Attest { .. } => JudgedAction::Attest,
            ChoiceAction::UseCopy { .. } | ChoiceAction::RestoreBackup { .. } => JudgedAction::UseCopy,
            ChoiceAction::StartEmpty { .. } => JudgedAction::StartEmpty,
            ChoiceAction::KeepData { .. } => JudgedAction::KeepData,
            ChoiceAction::Uncordon { .. } => JudgedAction::Uncordon,
            ChoiceAction::StopService { .. } => JudgedAction::StopService,
            ChoiceAction::RollBack { .. } => JudgedAction::RollBack,
            ChoiceAction::ForcePrimary { .. } => JudgedAction::ForcePrimary,
        };
        Self { question, is_inferred: decision.is_inferred, action, result }
    }
}

impl fmt::Display for JudgedCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { question, is_inferred, action, result } = self;
        let side = if *is_inferred { " (inferred)" } else { "" };
        f.pad(&format!("{question:?}{side}, {action:?}: {result:?}"))
    }
}

// The keys of a JSON object are strings.
impl Serialize for JudgedCase {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The result of one seed, or the sum of many.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ChoicesReport {
    pub seeds: u64,
    /// The true time of all worlds and forks, in milliseconds.
    pub virtual_ms: u64,
    /// The first line of each `detail` is a summary, and `last` is the log of the fork.
    pub violations: Vec<Violation>,
    pub(crate) coverage: BTreeMap<JudgedCase, u64>,
}

impl ChoicesReport {
    pub fn add_report(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.virtual_ms += other.virtual_ms;
        self.violations.extend(other.violations);
        for (case, count) in other.coverage {
            *self.coverage.entry(case).or_insert(0) += count;
        }
    }

    /// The first finds in full, then one line for each find, then the coverage. A report on one seed has all its finds
    /// in full.
    pub fn format_text(&self) -> String {
        let Self { seeds, virtual_ms, violations, coverage } = self;
        let detailed = if *seeds == 1 { usize::MAX } else { MAX_DETAILED_FINDS };
        let mut text = String::new();
        // Writing to a string cannot fail.
        for Violation { seed, invariant, at_ms, detail, last, .. } in violations.iter().take(detailed) {
            let _ = writeln!(text, "VIOLATION of {invariant} in seed {seed} at {at_ms} ms: {detail}");
            for line in last {
                let _ = writeln!(text, "    {line}");
            }
            let _ = writeln!(text, "  again: quorate sim --choices --seed {seed}\n");
        }
        for Violation { seed, invariant, at_ms, detail, .. } in violations {
            let summary = detail.lines().next().unwrap_or_default();
            let _ = writeln!(text, "seed {seed} at {at_ms} ms: {invariant}: {summary}");
        }
        let seconds = virtual_ms / 1_000;
        let _ = writeln!(text, "{seeds} seeds, {seconds} s of virtual time, {} violations", violations.len());
        for (case, count) in coverage {
            let _ = writeln!(text, "  {case:<64}{count:>8}");
        }
        text
    }
}
