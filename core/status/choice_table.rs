//! A decision as a table of text: one row for each choice, with when the instance is back and which writes are lost.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::units::Millis;
use quorate_state::Act;
use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DownCause, Question, WriteLoss,
};
use quorate_view::{ClusterView, LinkVerdictKind, RecoveryView};

use crate::fitted_text::{FittedText, forms};
use crate::phrases::{count_noun, format_countdown, format_rough_countdown, format_span, name_some, pick};
use crate::remedy::{Remedy, RemedyInput, Voice};

/// An instance that is back within this time, whatever is chosen, has no bearing on the choice.
const BRIEF_OUTAGE: Millis = Millis(30_000);
const REPAIR_NETWORK: &str = "repair the network";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChoiceTable {
    /// What the decision is about. It has no full stop.
    pub title: FittedText,
    /// The head of the column of comebacks, such as `db/0 is back`.
    pub comeback_head: String,
    /// The service that this column describes.
    pub service: Option<ServiceName>,
    pub loss_head: &'static str,
    pub rows: Vec<ChoiceRow>,
    /// Names the affected instances that the column of comebacks does not describe.
    pub others: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChoiceRow {
    pub choice: ChoiceAction,
    /// `None` for waiting, and for what is done outside Quorate.
    pub remedy: Option<Remedy>,
    /// The key or the command of the remedy.
    pub input: Option<RemedyInput>,
    /// What to run on another host, for a choice that has no key or command here.
    pub on_host: Option<String>,
    /// Such as `fence n1 now`.
    pub action: String,
    /// Such as `in about 5 s, on n3`.
    pub comeback: String,
    /// The worst loss of any affected instance, such as `up to 9 s`.
    pub loss: String,
    pub loses_writes: bool,
    /// True for the best row, which may be one without a key. A table may have none.
    pub is_advised: bool,
}

impl ChoiceTable {
    /// `age_ms` is the age of the view that carries the decision.
    pub fn of(decision: &Decision, age_ms: u64, voice: &dyn Voice) -> Self {
        Self::of_subject(decision, |_| true, age_ms, voice)
    }

    /// Like [`Self::of`], but describes an instance that was asked about, if the decision affects one.
    pub fn of_subject(
        decision: &Decision,
        is_asked: impl Fn(&SlotId) -> bool,
        age_ms: u64,
        voice: &dyn Voice,
    ) -> Self {
        let first = decision.choices.first();
        let outcomes = first.map_or(&[][..], |choice| &choice.outcomes[..]);
        let is_subject =
            |outcome: &ChoiceOutcome| outcome.slot.parse::<SlotId>().is_ok_and(|slot| is_asked(&slot));
        let usual = find_lead_outcome(decision);
        let lead = if outcomes.get(usual).is_some_and(is_subject) {
            usual
        } else {
            outcomes.iter().position(is_subject).unwrap_or(usual)
        };
        let slot = outcomes.get(lead).map(|outcome| outcome.slot.as_str());
        let comeback_head = match (&decision.question, slot) {
            (Question::Election { service }, _) => format!("{service} takes writes"),
            (Question::LostNode { .. } | Question::MissingData { .. }, Some(slot)) => {
                format!("{slot} is back")
            }
            (_, Some(slot)) => format!("{slot} runs"),
            (_, None) => "instances run".to_owned(),
        };
        let rows = decision.choices.iter().map(|choice| build_row(decision, choice, lead, age_ms, voice));
        Self {
            title: word_title(decision, lead, slot),
            comeback_head,
            service: slot.and_then(|slot| slot.parse::<SlotId>().ok()).map(|slot| slot.service),
            loss_head: "writes that are lost",
            rows: rows.collect(),
            others: name_others(decision, lead),
        }
    }

    /// Adds the worst case to each expected loss. Only explanations show it, so that one loss has one figure elsewhere.
    #[must_use]
    pub fn with_worst_cases(mut self, decision: &Decision, age_ms: u64) -> Self {
        for (row, choice) in self.rows.iter_mut().zip(&decision.choices) {
            let loss = find_worst_loss(choice, 0).map(|worst| age_loss(choice, worst, age_ms));
            if let Some(AgedLoss { bound: WriteLoss::UpTo { ms }, expected: Some(_) }) = loss {
                row.loss = format!("{}, at most {}", row.loss, format_span(ms));
            }
        }
        self
    }

    /// Says how to end the hold of the table's service, if it has one. Every forecast assumes that the hold lasts.
    pub fn describe_hold(&self, view: &ClusterView) -> Option<String> {
        let name = self.service.as_ref()?;
        let is_held = view.services.get(name)?.relations.hold.is_some();
        is_held.then(|| {
            format!(
                "{name} is held, and neither restarts nor fails over until the hold ends: {}",
                Act::Unhold(name.clone())
            )
        })
    }

    /// Words the return of a node as a repair of the network, if the view shows that the node is cut off, and as a
    /// rejoin after a recovery.
    #[must_use]
    pub fn reword_return(mut self, view: &ClusterView) -> Self {
        let cuts = view.links.verdicts.iter().filter(|it| it.kind == LinkVerdictKind::CleanPartition);
        let far_sides = cuts.flat_map(|cut| &cut.sides).filter(|side| !side.contains(&view.me));
        for row in &mut self.rows {
            if let ChoiceAction::BringBack { node } = &row.choice
                && far_sides.clone().any(|side| side.contains(node))
            {
                REPAIR_NETWORK.clone_into(&mut row.action);
            }
        }
        self.reword_for_recovery(view.cluster.recovery.as_ref())
    }

    /// Words the return of a node as a rejoin, if a recovery has left the node behind. The forecast is that of one
    /// node's return, but an instance waits until all of them are accounted for.
    #[must_use]
    pub fn reword_for_recovery(mut self, recovery: Option<&RecoveryView>) -> Self {
        let Some(recovery) = recovery else { return self };
        let left_behind = recovery.list_awaiting_rejoin();
        let is_offered = |node: &&NodeId| {
            self.rows
                .iter()
                .any(|row| matches!(&row.choice, ChoiceAction::BringBack { node: own } if own == *node))
        };
        let mut awaited = if recovery.open {
            recovery.unheard.clone()
        } else {
            left_behind.iter().filter(is_offered).cloned().collect()
        };
        let members = self.service.as_ref().and_then(|name| recovery.awaited_members.get(name));
        awaited.extend(members.into_iter().flatten().cloned());
        awaited.sort();
        awaited.dedup();
        for row in &mut self.rows {
            if let ChoiceAction::BringBack { node } = &row.choice
                && left_behind.contains(node)
            {
                let are = pick(awaited.len(), "is", "are");
                row.action = format!("rejoin {node}");
                row.comeback = format!("once {} {are} back", name_some(&awaited, "and"));
                row.on_host = Some(format!("on {node}: {}", Act::Rejoin(node.clone())));
            }
        }
        self
    }
}

/// The planner advises only what a key can do. Where it advises waiting, the return of a node may still be better, and
/// waiting is no advice if it leaves something down, stuck or undecided.
fn find_best_action(decision: &Decision) -> Option<&ChoiceAction> {
    let wait = decision.find_choice(&ChoiceAction::Wait).filter(|wait| wait.action == decision.advised);
    let Some(wait) = wait else { return Some(&decision.advised) };
    let is_stuck = matches!(decision.question, Question::StuckDrain { .. } | Question::DisplacedData { .. })
        || wait.outcomes.iter().any(|outcome| matches!(outcome.comeback, Comeback::Down { .. }));
    let is_costly = is_stuck || wait.powered_off_in_ms.is_some() || find_worst_loss(wait, 0).is_some();
    let mut actions = decision.choices.iter().map(|choice| &choice.action);
    let repair = actions.find(|action| is_costly && matches!(action, ChoiceAction::BringBack { .. }));
    repair.or_else(|| (!is_stuck).then_some(&wait.action))
}

/// True if this instance of a decision starts nowhere else until its node is proven off.
fn waits_for_proof(decision: &Decision, index: usize) -> bool {
    let wait = decision.find_choice(&ChoiceAction::Wait).and_then(|wait| wait.outcomes.get(index));
    let Some(waiting) = wait else { return false };
    let is_freed_by = |choice: &Choice| {
        matches!(choice.action, ChoiceAction::Fence { .. } | ChoiceAction::Attest { .. })
            && choice.outcomes.get(index).is_some_and(|outcome| outcome.comeback != waiting.comeback)
    };
    matches!(waiting.comeback, Comeback::Down { until: DownCause::Proof })
        || decision.choices.iter().any(is_freed_by)
}

/// Returns the index of the instance that shows best what is at stake: the first for which the advised choice, or else
/// any choice from the keyboard, differs from waiting.
pub(crate) fn find_lead_outcome(decision: &Decision) -> usize {
    let Some(wait) = decision.find_choice(&ChoiceAction::Wait) else { return 0 };
    let advised = decision.find_choice(&decision.advised);
    let from_keyboard = decision.choices.iter().filter(|choice| Remedy::of_choice(&choice.action).is_some());
    let first_difference =
        |choice: &Choice| choice.outcomes.iter().zip(&wait.outcomes).position(|(one, other)| one != other);
    advised.into_iter().chain(from_keyboard).find_map(first_difference).unwrap_or(0)
}

/// Returns the instance whose state the title of a decision's table describes.
pub fn find_titled_slot(decision: &Decision) -> Option<&str> {
    match &decision.question {
        Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } => Some(slot.as_str()),
        _ => None,
    }
}

fn word_title(decision: &Decision, lead: usize, lead_slot: Option<&str>) -> FittedText {
    match &decision.question {
        Question::LostNode { node } if decision.is_inferred => {
            forms!["What the other side probably does about {node}", "What the other side probably does"]
        }
        Question::LostNode { node } if !waits_for_proof(decision, lead) => {
            forms!["{node} does not answer", "A node does not answer"]
        }
        Question::LostNode { node } => {
            let slot = lead_slot.unwrap_or("an instance");
            forms![
                "{node} does not answer, and {slot} may still be running there",
                "{node} does not answer",
                "A node does not answer",
            ]
        }
        Question::MissingData { slot, node } => {
            forms!["{slot} waits for its data, which are on {node}", "An instance waits for its data"]
        }
        Question::DisplacedData { slot, node } => {
            forms!["{slot} may lack writes that it made on {node}", "An instance may lack some of its writes",]
        }
        Question::StuckDrain { node, .. } => {
            forms!["The drain of {node} cannot finish", "A drain cannot finish"]
        }
        Question::FailedRollout { service } => {
            forms!["The new version of {service} has failed", "A new version has failed"]
        }
        Question::Election { service } => forms!["{service} has no primary", "A service has no primary"],
    }
}

fn name_others(decision: &Decision, lead: usize) -> Option<String> {
    let choice = decision.choices.first()?;
    let is_harmed = |outcome: &ChoiceOutcome| {
        outcome.loss != WriteLoss::Nothing
            || match &outcome.comeback {
                Comeback::Stays { .. } => matches!(decision.question, Question::StuckDrain { .. }),
                Comeback::Restarts { in_ms, .. } => *in_ms > BRIEF_OUTAGE,
                Comeback::Down { .. } => true,
            }
    };
    let is_at_stake =
        |index: usize| decision.choices.iter().filter_map(|it| it.outcomes.get(index)).any(is_harmed);
    let others =
        choice.outcomes.iter().enumerate().filter(|(index, _)| *index != lead && is_at_stake(*index));
    let slots: Vec<&str> = others.map(|(_, outcome)| outcome.slot.as_str()).collect();
    let names = match choice.unlisted as usize {
        0 if slots.is_empty() => return None,
        0 => name_some(&slots, "and"),
        unlisted => count_noun(slots.len() + unlisted, "other instance"),
    };
    Some(format!("Also affected: {names}"))
}

fn build_row(decision: &Decision, choice: &Choice, lead: usize, age_ms: u64, voice: &dyn Voice) -> ChoiceRow {
    let remedy = Remedy::of_choice(&choice.action);
    let outcome = choice.outcomes.get(lead);
    let worst = find_worst_loss(choice, lead);
    let mut loss = match worst.map(|worst| age_loss(choice, worst, age_ms)) {
        Some(AgedLoss { expected: Some(span), .. }) => format!("about {}", format_span(span)),
        aged => describe_loss(aged.map_or(WriteLoss::Nothing, |aged| aged.bound), voice),
    };
    if let Some(other) = worst.filter(|worst| Some(*worst) != outcome) {
        loss = format!("{loss} ({})", other.slot);
    }
    ChoiceRow {
        on_host: None,
        choice: choice.action.clone(),
        input: remedy.as_ref().and_then(|remedy| voice.find_input(remedy)),
        remedy,
        action: match &choice.action {
            ChoiceAction::BringBack { .. } if decision.is_inferred => REPAIR_NETWORK.to_owned(),
            action => describe_action(action),
        },
        comeback: match outcome.map(|outcome| &outcome.comeback) {
            // The other side has newer facts, and may well choose another node.
            Some(Comeback::Restarts { in_ms, .. })
                if decision.is_inferred && choice.action == ChoiceAction::Wait =>
            {
                format!("{}, on the other side", format_rough_countdown(in_ms.0, age_ms))
            }
            Some(Comeback::Restarts { in_ms, .. }) if decision.is_inferred => {
                format!("in about {}", format_span(Millis(in_ms.0.max(1))))
            }
            Some(comeback) => describe_comeback(comeback, &choice.action, age_ms),
            None => String::new(),
        },
        loss,
        loses_writes: worst.is_some(),
        is_advised: find_best_action(decision) == Some(&choice.action),
    }
}

/// Returns the instance that loses most by a choice, if any loses something. Among equals, the lead instance wins.
pub(crate) fn find_worst_loss(choice: &Choice, lead: usize) -> Option<&ChoiceOutcome> {
    let rank = |loss: WriteLoss| match loss {
        WriteLoss::Nothing => (0, 0),
        WriteLoss::UpTo { ms } => (1, ms.0),
        WriteLoss::Since { at } => (2, u64::MAX - at.0),
        WriteLoss::Unknown => (3, 0),
        WriteLoss::Everything => (4, 0),
    };
    let losing = choice.outcomes.iter().enumerate().filter(|(_, it)| it.loss != WriteLoss::Nothing);
    losing.max_by_key(|(index, it)| (rank(it.loss), *index == lead)).map(|(_, outcome)| outcome)
}

/// The loss of an outcome at the moment at which it is shown.
#[derive(Clone, Copy)]
pub(crate) struct AgedLoss {
    pub bound: WriteLoss,
    pub expected: Option<Millis>,
}

/// An instance that is cut off keeps writing until its node is off, so the loss of acting now grows as the view ages.
pub(crate) fn age_loss(choice: &Choice, outcome: &ChoiceOutcome, age_ms: u64) -> AgedLoss {
    let WriteLoss::UpTo { ms } = outcome.loss else {
        return AgedLoss { bound: outcome.loss, expected: None };
    };
    let grows = matches!(choice.action, ChoiceAction::Fence { .. } | ChoiceAction::Attest { .. });
    let growth = Millis(if grows { age_ms } else { 0 });
    AgedLoss {
        bound: WriteLoss::UpTo { ms: ms + growth },
        expected: outcome.expected_loss_ms.map(|span| span + growth),
    }
}

fn describe_action(action: &ChoiceAction) -> String {
    match action {
        ChoiceAction::Wait => "do nothing".to_owned(),
        ChoiceAction::BringBack { node } => format!("bring {node} back"),
        ChoiceAction::Fence { node } => format!("fence {node} now"),
        ChoiceAction::Attest { node } => format!("power {node} off, and attest"),
        ChoiceAction::UseCopy { node, .. } => format!("use the copy on {node}"),
        ChoiceAction::RestoreBackup { .. } => "restore the newest backup".to_owned(),
        ChoiceAction::StartEmpty { .. } => "start empty".to_owned(),
        ChoiceAction::KeepData { .. } => "keep the current data".to_owned(),
        ChoiceAction::Uncordon { node } => format!("end the drain of {node}"),
        ChoiceAction::StopService { service } => format!("stop {service}"),
        ChoiceAction::RollBack { service } => format!("roll {service} back"),
        ChoiceAction::ForcePrimary { slot } => format!("promote {slot} now"),
    }
}

/// Says when and where an instance runs again after `action`. Only waiting counts down as the view ages; every other
/// time begins when the operator acts.
pub fn describe_comeback(comeback: &Comeback, action: &ChoiceAction, age_ms: u64) -> String {
    match (comeback, action) {
        (Comeback::Stays { node }, ChoiceAction::BringBack { .. }) => format!("at once, on {node}"),
        (Comeback::Stays { node }, _) => format!("stays on {node}"),
        (Comeback::Restarts { node, in_ms }, ChoiceAction::Wait) => {
            format!("{}, on {node}", format_countdown(in_ms.0, age_ms))
        }
        (Comeback::Restarts { node, .. }, ChoiceAction::RestoreBackup { .. }) => {
            format!("once restored, on {node}")
        }
        (Comeback::Restarts { node, in_ms: Millis(0) }, _) => format!("at once, on {node}"),
        (Comeback::Restarts { node, in_ms }, _) => format!("in about {}, on {node}", format_span(*in_ms)),
        (Comeback::Down { .. }, ChoiceAction::ForcePrimary { .. }) => "with a replica, or sync: 0".to_owned(),
        (Comeback::Down { until }, _) => match until {
            DownCause::Proof => "not without proof",
            DownCause::Data => "not without its data",
            DownCause::Placement => "no node fits it",
            DownCause::Service | DownCause::Other => "stays down",
        }
        .to_owned(),
    }
}

/// Says which writes are lost, such as `none` or `up to 9 s`.
pub fn describe_loss(loss: WriteLoss, voice: &dyn Voice) -> String {
    match loss {
        WriteLoss::Nothing => "none".to_owned(),
        WriteLoss::UpTo { ms } => format!("up to {}", format_span(ms)),
        WriteLoss::Since { at } => format!("all since {}", voice.format_clock(at)),
        WriteLoss::Unknown => "some, with no known limit".to_owned(),
        WriteLoss::Everything => "all: it starts empty".to_owned(),
    }
}
