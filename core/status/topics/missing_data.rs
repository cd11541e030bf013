//! Words the wait of an instance whose newest data are on a silent node, and what else it could start on.

use quorate_model::ids::NodeId;
use quorate_state::plan_report::{ChoiceAction, Question};

use crate::damage::{may_still_serve, word_down};
use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;

/// Says on what else than an empty folder the instance could start.
pub(super) fn word_other_data(narrator: &Narrator<'_>, slot: &str, node: &NodeId) -> Option<&'static str> {
    if has_other_copy(narrator, slot, node) {
        return Some("on an older copy");
    }
    narrator.view.data.get(slot)?.list_backups().first().map(|_| "on a backup")
}

fn has_other_copy(narrator: &Narrator<'_>, slot: &str, node: &NodeId) -> bool {
    match narrator.find_decision(&Question::MissingData { slot: slot.to_owned(), node: node.clone() }) {
        Some(decision) => decision.choices.iter().any(|it| matches!(it.action, ChoiceAction::UseCopy { .. })),
        None => {
            narrator.view.data.get(slot).is_some_and(|data| data.other_copies().any(|copy| copy.reachable))
        }
    }
}

pub(super) fn word_data_wait(narrator: &Narrator<'_>, slot: &str, node: &NodeId) -> FittedText {
    let name = narrator.name_slot(slot);
    let which = if word_other_data(narrator, slot, node).is_some() { "newest" } else { "only" };
    let down =
        word_down(narrator.find_owner(slot).is_some_and(|it| may_still_serve(narrator.view, &it.name)));
    forms![
        "{name} is {down}: its {which} data are on {node}.",
        "{name} is {down}: its {which} data are there.",
        "An instance is {down}: its {which} data are out of reach.",
    ]
}
