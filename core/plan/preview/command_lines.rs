//! Describes the planner's commands as the lines of a preview.

use quorate_formats::events::describe_placement;
use quorate_formats::sentences::list_words;
use quorate_model::evidence::Evidence;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::units::Millis;
use quorate_state::command::{Command, OperationStep, PrimaryChange, PrimaryStep, RebalanceStep, RunVerdict};
use quorate_state::plan_report::{ForecastItem, PreviewStep, StepKind};
use quorate_state::{OperationKind, State};

/// Says why a preview ends before an instance's fate is decided. It is cut short if the planner had not finished.
pub(crate) fn describe_unforeseen(is_cut_short: bool) -> String {
    let why = if is_cut_short { "more follows than a preview looks at" } else { "the next leader decides" };
    format!("not foreseen: {why}")
}

/// One line of a preview, before it is put together as a sentence.
#[derive(Debug)]
pub(crate) struct ForeseenLine {
    pub kind: StepKind,
    /// The instance that is the subject of the sentence, if one is.
    pub slot: Option<SlotId>,
    /// What happens. These words follow the slot's name, if there is a slot.
    pub words: String,
    pub why: Option<String>,
    /// The nodes that the line is about.
    pub nodes: Vec<NodeId>,
}

impl ForeseenLine {
    pub fn new(kind: StepKind, words: String) -> Self {
        Self { kind, slot: None, words, why: None, nodes: Vec::new() }
    }

    pub fn of_slot(kind: StepKind, slot: &SlotId, words: String) -> Self {
        Self { kind, slot: Some(slot.clone()), words, why: None, nodes: Vec::new() }
    }

    fn because(self, why: &str) -> Self {
        Self { why: Some(why.to_owned()), ..self }
    }

    /// What makes two lines the same action, whatever their reasons.
    pub fn identity(&self) -> (Option<&SlotId>, &str) {
        (self.slot.as_ref(), self.words.as_str())
    }

    /// True if the line is about this node, or about an instance that has a claim on it in `state`.
    pub fn concerns(&self, state: &State, node: &NodeId) -> bool {
        let is_there = |slot: &SlotId| {
            state.slots.get(slot).is_some_and(|record| record.claims.iter().any(|claim| claim.node == *node))
        };
        // A command stores its reason as a sentence, such as for which instance another one has to make room.
        let mut reason = list_words(self.why.as_deref().unwrap_or_default());
        self.nodes.contains(node)
            || self.slot.as_ref().is_some_and(is_there)
            || reason
                .any(|word| word == node.as_str() || word.parse::<SlotId>().is_ok_and(|slot| is_there(&slot)))
    }

    /// The sentence, with its reason.
    pub fn describe(&self) -> String {
        let subject = self.slot.as_ref().map(|slot| format!("{slot} ")).unwrap_or_default();
        let reason = self.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        format!("{subject}{}{reason}", self.words)
    }

    /// The line as a step that is taken after a delay.
    pub fn to_step(&self, after: Millis) -> PreviewStep {
        PreviewStep {
            kind: self.kind,
            slot: self.slot.clone(),
            after,
            text: self.to_item(Some(after)).to_string(),
        }
    }

    pub fn to_item(&self, after: Option<Millis>) -> ForecastItem {
        ForecastItem {
            after,
            what: self.describe(),
            kind: self.kind,
            slot: self.slot.clone(),
            is_implied: false,
            concerns_fenced_node: false,
        }
    }
}

/// Describes a planner command. `None` for commands that only record a fact.
pub(crate) fn describe_command(state: &State, command: &Command) -> Option<ForeseenLine> {
    let plain = |words: String| ForeseenLine::new(StepKind::Other, words);
    match command {
        Command::Grant { slot, node, because, .. } => {
            let line = ForeseenLine::of_slot(StepKind::Start, slot, format!("starts on {node}"));
            Some(line.because(&describe_placement(because)))
        }
        Command::StopClaim { slot, token, because, .. } => {
            let claims = &state.slots.get(slot)?.claims;
            let node = &claims.iter().find(|claim| claim.token == *token)?.node;
            Some(ForeseenLine::of_slot(StepKind::Stop, slot, format!("stops on {node}")).because(because))
        }
        Command::EndClaim { evidence: Evidence::StopAcknowledged { .. }, .. } => None,
        Command::EndClaim { slot, evidence, .. } => {
            let line =
                ForeseenLine::of_slot(StepKind::ClaimEnds, slot, "is free to start elsewhere".to_owned());
            Some(line.because(&evidence.describe()))
        }
        Command::MarkLost { node, because, .. } => Some(
            ForeseenLine::new(StepKind::NodeLost, format!("{node} will be declared lost"))
                .because(&because.join("; ")),
        ),
        Command::Rejoin { node, .. } => Some(plain(format!("{node} is let back in"))),
        Command::TakeInventory { node, .. } => Some(plain(format!("what runs on {node} is taken in"))),
        Command::RemoveNode { node } => Some(plain(format!("{node} is forgotten"))),
        Command::Drain { node, .. } => Some(plain(format!("{node} is drained"))),
        Command::Fence { node, reason } => Some(
            ForeseenLine::new(StepKind::FencingBegins, format!("fencing of {node} will begin"))
                .because(reason),
        ),
        Command::Advance { operation, step, .. } => {
            describe_step(&state.operations.get(operation)?.kind, step)
        }
        Command::ChangePrimary(name, PrimaryChange::Step(_, step)) => {
            describe_primary_step(state, name, step)
        }
        Command::Rebalance(RebalanceStep::Skip(name, because)) => {
            Some(plain(format!("{name} is not rebalanced")).because(because))
        }
        Command::RecordRunEnd { slot, verdict: RunVerdict::Finished, .. }
            if state.referrers.contains_key(&slot.service) =>
        {
            Some(ForeseenLine::of_slot(StepKind::Other, slot, "runs to completion".to_owned()))
        }
        // A migration is described by its first step instead. The others only record facts, or are not the planner's.
        other => {
            debug_assert!(!other.needs_preview_line(), "no line of a preview describes {other:?}");
            None
        }
    }
}

fn describe_primary_step(state: &State, name: &ServiceName, step: &PrimaryStep) -> Option<ForeseenLine> {
    match step {
        PrimaryStep::Choose(candidate) => {
            let node = &state.slots.get(&candidate.slot)?.claims.first()?.node;
            let loss = if candidate.may_lose { ", and the writes that it lacks are lost" } else { "" };
            let words = format!("on {node} will probably become the primary{loss}");
            let kind = if candidate.may_lose { StepKind::GivesUpData } else { StepKind::Other };
            Some(ForeseenLine::of_slot(kind, &candidate.slot, words).because(&candidate.because))
        }
        PrimaryStep::Retire(_, why) => {
            let holder = state.primaries.get(name)?.holder.as_ref()?;
            Some(
                ForeseenLine::of_slot(StepKind::Stop, &holder.slot, format!("stops on {}", holder.node))
                    .because(why),
            )
        }
        PrimaryStep::Decline(why) => {
            Some(ForeseenLine::new(StepKind::Other, format!("{name} is not switched over")).because(why))
        }
        PrimaryStep::Rebuild(slot, why) => Some(
            ForeseenLine::of_slot(StepKind::Other, slot, "is rebuilt from the primary".to_owned())
                .because(why),
        ),
        PrimaryStep::Complete(_) | PrimaryStep::Settle => None,
    }
}

fn describe_step(kind: &OperationKind, step: &OperationStep) -> Option<ForeseenLine> {
    match (kind, step) {
        (OperationKind::Migration(migration), OperationStep::Prepare { target, .. })
            if migration.moves_only_data() =>
        {
            let words = format!("the data of {} move from {} to {target}", migration.slot, migration.source);
            Some(ForeseenLine::new(StepKind::Other, words))
        }
        (OperationKind::Migration(migration), OperationStep::Prepare { target, live }) => {
            let how = if *live { ", without a reboot" } else { "" };
            let words = format!("moves from {} to {target}{how}", migration.source);
            Some(ForeseenLine::of_slot(StepKind::Move, &migration.slot, words))
        }
        (OperationKind::Migration(_) | OperationKind::Fence(_), OperationStep::Finish) => None,
        (_, OperationStep::Finish) => {
            Some(ForeseenLine::new(StepKind::OperationDone, format!("{} is done", kind.describe())))
        }
        (_, OperationStep::Fail { because }) => Some(
            ForeseenLine::new(StepKind::OperationFails, format!("{} fails", kind.describe()))
                .because(because),
        ),
        (_, OperationStep::RollBack { because }) => Some(
            ForeseenLine::new(StepKind::OperationUndone, format!("{} is undone", kind.describe()))
                .because(because),
        ),
        (OperationKind::Fence(fence), OperationStep::FenceAttempt { by, .. }) => {
            Some(ForeseenLine::new(StepKind::FenceAttempt, format!("{by} fences {}", fence.node)))
        }
        (OperationKind::Fence(fence), OperationStep::PowerOn { by, .. }) => {
            Some(ForeseenLine::new(StepKind::Other, format!("{by} switches {} on again", fence.node)))
        }
        (
            _,
            OperationStep::Prepare { .. }
            | OperationStep::Copied { .. }
            | OperationStep::Switchover
            | OperationStep::Verify { .. }
            | OperationStep::FenceAttempt { .. }
            | OperationStep::FenceFailed { .. }
            | OperationStep::FenceProven { .. }
            | OperationStep::PowerOn { .. }
            | OperationStep::PoweredOn { .. }
            | OperationStep::Watch(_)
            | OperationStep::Promote
            | OperationStep::Pause
            | OperationStep::Resume,
        ) => None,
    }
}

/// A rollback of files that are rewritten in place starts and stops nothing, so its plan would be empty.
pub(crate) fn describe_rewritten_files(before: &State, after: &State, command: &Command) -> Option<String> {
    let (Command::RollBack { service, .. } | Command::RollBackWithValues { service, .. }) = command else {
        return None;
    };
    let old = before.services.get(service)?;
    let new = after.services.get(service).filter(|new| new.version == old.version)?;
    let changed = new.spec.assets.configs.iter().filter(|config| !old.spec.assets.configs.contains(config));
    let files: Vec<&str> = changed.filter_map(|config| config.path.as_deref()).collect();
    (!files.is_empty()).then(|| {
        format!(
            "the instances of {service} get the earlier {}, and those that have failed start at once",
            files.join(", ")
        )
    })
}

/// `after` is the State that the commands leave.
pub(crate) fn note_release_backup(after: &State, commands: &[Command]) -> Option<String> {
    let [Command::DeployRelease { order, .. }] = commands else { return None };
    after.find_missing_release_backup(&order.project)?;
    Some(format!("the release takes a backup of {} before it changes anything", order.project))
}
