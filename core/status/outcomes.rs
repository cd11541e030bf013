//! Words what a choice leads to as a clause of a status line, from the same values as the table of choices.

use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, DownCause, WriteLoss};

use crate::choice_table::{AgedLoss, age_loss, find_lead_outcome, find_worst_loss};
use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;
use crate::phrases::{format_rough_countdown, format_span};

/// Words a loss as what an instance does, in three lengths. Returns `None` if nothing is lost.
pub(crate) fn word_loss(narrator: &Narrator<'_>, loss: AgedLoss) -> Option<[String; 3]> {
    Some(match loss.bound {
        WriteLoss::Nothing => return None,
        WriteLoss::UpTo { ms } => {
            let span = format_span(loss.expected.unwrap_or(ms));
            let qualifier = if loss.expected.is_some() { "about" } else { "up to" };
            [
                format!("loses {qualifier} {span} of writes"),
                format!("may lose {span} of writes"),
                format!("risks {span} of data"),
            ]
        }
        WriteLoss::Since { at } => {
            let time = narrator.voice.format_clock(at);
            [
                format!("loses all writes since {time}"),
                format!("loses writes since {time}"),
                "loses writes".to_owned(),
            ]
        }
        WriteLoss::Unknown => {
            ["may lose writes, with no known limit", "may lose writes", "may lose writes"].map(str::to_owned)
        }
        WriteLoss::Everything => {
            ["loses all its data", "loses its data", "loses its data"].map(str::to_owned)
        }
    })
}

/// Words the worst loss of a choice, to follow a clause about its lead instance: ` and loses up to 9 s of writes`.
pub(crate) fn word_choice_loss(narrator: &Narrator<'_>, choice: &Choice, lead: usize) -> [String; 3] {
    let Some(worst) = find_worst_loss(choice, lead) else { return Default::default() };
    let link = if choice.outcomes.get(lead) == Some(worst) {
        " and".to_owned()
    } else {
        format!(", and {}", narrator.name_slot(&worst.slot))
    };
    let loss = word_loss(narrator, age_loss(choice, worst, narrator.age_ms));
    loss.map(|forms| forms.map(|loss| format!("{link} {loss}"))).unwrap_or_default()
}

/// Such as `db is back on n3 in 9:57 and loses up to 10 min of writes`. Every form names the instance and the loss, so
/// the caller needs a shorter one of its own. It is empty if the decision has no such choice.
pub(crate) fn word_outcome(
    narrator: &Narrator<'_>,
    decision: &Decision,
    action: &ChoiceAction,
) -> FittedText {
    let lead = find_lead_outcome(decision);
    let Some(choice) = decision.find_choice(action) else { return FittedText::default() };
    let Some(outcome) = choice.outcomes.get(lead) else { return FittedText::default() };
    let name = narrator.name_slot(&outcome.slot);
    let [loss, shorter_loss, shortest_loss] = word_choice_loss(narrator, choice, lead);
    let (rich, brief) = match &outcome.comeback {
        Comeback::Restarts { in_ms, .. } if decision.is_inferred => {
            let when = format_rough_countdown(in_ms.0, narrator.age_ms);
            (format!("restarts on the other side {when}"), format!("is back {when}"))
        }
        Comeback::Restarts { node, in_ms } if *action == ChoiceAction::Wait => {
            let when = narrator.count_down(in_ms.0);
            (format!("restarts on {node} {when}"), format!("is back {when}"))
        }
        Comeback::Restarts { node, in_ms } => {
            let span = format_span(*in_ms);
            (format!("restarts on {node} in about {span}"), format!("is back in {span}"))
        }
        Comeback::Stays { node } => (format!("keeps running on {node}"), "keeps running".to_owned()),
        Comeback::Down { until } => {
            let state = match until {
                DownCause::Proof => "stays down until its node is proven off",
                DownCause::Data => "stays down until its data are back",
                DownCause::Placement => "stays down: no other node fits it",
                DownCause::Service | DownCause::Other => "stays down",
            };
            (state.to_owned(), "stays down".to_owned())
        }
    };
    forms![
        "{name} {rich}{loss}",
        "{name} {brief}{loss}",
        "{name} {brief}{shorter_loss}",
        "{name} {brief}{shortest_loss}",
    ]
    .or(word_loss_alone(narrator, choice, lead))
}

/// The last resort of a narrow screen, where the amount of a loss matters more than the time of the restart.
fn word_loss_alone(narrator: &Narrator<'_>, choice: &Choice, lead: usize) -> FittedText {
    FittedText::new(find_worst_loss(choice, lead).and_then(|worst| {
        let loss = age_loss(choice, worst, narrator.age_ms);
        let [_, words, _] =
            word_loss(narrator, loss).filter(|_| matches!(loss.bound, WriteLoss::UpTo { .. }))?;
        Some(format!("{} {words}", narrator.name_slot(&worst.slot)))
    }))
}

/// The instance that the wording of a decision is about.
pub(crate) fn find_lead_slot(decision: &Decision) -> Option<&str> {
    let outcome = decision.choices.first()?.outcomes.get(find_lead_outcome(decision))?;
    Some(&outcome.slot)
}
