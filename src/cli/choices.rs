//! Prints the tables of choices that `why` and the dry runs of an incident's commands show.

use std::sync::Arc;

use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::SlotId;
use quorate_proto::{ViewSelection, ViewTable};
use quorate_status::{ChoiceTable, ShellVoice};
use quorate_view::{ClusterView, Decision, Question};
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::table::Grid;

/// More decisions than this are only counted.
const MAX_TABLES: usize = 3;

/// Fetches the decisions that `is_wanted` selects. They only add to another answer, so a failure means none.
pub(super) async fn fetch_decisions(
    client: &mut ApiClient,
    is_wanted: impl Fn(&Decision) -> bool,
) -> Vec<Arc<Decision>> {
    let Ok(fetched) = fetch_selection(client, true, ViewSelection::default()).await else {
        return Vec::new();
    };
    let mut decisions = fetched.view.decisions;
    decisions.retain(|decision| is_wanted(decision));
    decisions
}

/// Fetches what the words of these decisions depend on: the last recovery, and the holds of their services.
pub(super) async fn fetch_background(
    client: &mut ApiClient,
    decisions: &[Arc<Decision>],
) -> Option<ClusterView> {
    if decisions.is_empty() {
        return None;
    }
    let services: Vec<String> = decisions
        .iter()
        .take(MAX_TABLES)
        .flat_map(|decision| list_slots(decision))
        .map(|slot| slot.service.to_string())
        .collect();
    let selection = ViewSelection { services, ..ViewSelection::of_tables(&[ViewTable::Services]) };
    Some(fetch_selection(client, true, selection).await.ok()?.view)
}

fn list_slots(decision: &Decision) -> impl Iterator<Item = SlotId> {
    let outcomes = decision.choices.iter().take(1).flat_map(|choice| &choice.outcomes);
    outcomes.filter_map(|outcome| outcome.slot.parse().ok())
}

fn names_slot(subject: &EventSubject, slot: &SlotId) -> bool {
    match subject {
        EventSubject::Service(name) => slot.service == *name,
        EventSubject::Slot(wanted) => slot == wanted,
        // A job.
        EventSubject::Other { name, .. } => slot.service.as_str() == name,
        _ => false,
    }
}

/// True if the decision is about the loss of this node.
pub(super) fn is_about_lost_node(decision: &Decision, name: &str) -> bool {
    matches!(&decision.question, Question::LostNode { node } if node.as_str() == name)
}

/// True if the decision is about the data of this instance, or of an instance of this service.
pub(super) fn is_about_data(decision: &Decision, name: &str) -> bool {
    match &decision.question {
        Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } => {
            slot == name || slot.split('/').next() == Some(name)
        }
        _ => false,
    }
}

/// True if the decision is about this subject, or affects it.
pub(super) fn concerns_subject(decision: &Decision, subject: &EventSubject) -> bool {
    match (subject, &decision.question) {
        (EventSubject::Cluster, _) => true,
        (
            EventSubject::Node(name),
            Question::LostNode { node }
            | Question::MissingData { node, .. }
            | Question::DisplacedData { node, .. }
            | Question::StuckDrain { node, .. },
        ) => node == name,
        (EventSubject::Operation(id), Question::StuckDrain { operation, .. }) => operation == id,
        (
            EventSubject::Service(name) | EventSubject::Slot(SlotId { service: name, .. }),
            Question::FailedRollout { service } | Question::Election { service },
        ) => service == name,
        _ => list_slots(decision).any(|slot| names_slot(subject, &slot)),
    }
}

/// Adds the field `decisions` to a JSON object, if there are any.
pub(super) fn add_decisions(object: &mut Value, decisions: &[Arc<Decision>]) {
    if !decisions.is_empty() {
        object["decisions"] = json!(decisions);
    }
}

/// Formats each decision as a table, with an empty line after it. A table describes one of `subjects`, if it can.
pub(super) fn format_decisions(
    decisions: &[Arc<Decision>],
    subjects: &[EventSubject],
    view: Option<&ClusterView>,
) -> String {
    let tables: String =
        decisions.iter().take(MAX_TABLES).map(|decision| format_decision(decision, subjects, view)).collect();
    match decisions.len().saturating_sub(MAX_TABLES) {
        0 => tables,
        more => format!("{tables}and {more} more, which -o json lists\n\n"),
    }
}

fn format_decision(decision: &Decision, subjects: &[EventSubject], view: Option<&ClusterView>) -> String {
    let is_asked = |slot: &SlotId| subjects.iter().any(|subject| names_slot(subject, slot));
    let recovery = view.and_then(|view| view.cluster.recovery.as_ref());
    let table = ChoiceTable::of_subject(decision, is_asked, 0, &ShellVoice)
        .with_worst_cases(decision, 0)
        .reword_for_recovery(recovery);
    let hold = view.and_then(|view| table.describe_hold(view));
    let heading = ["choice", table.comeback_head.as_str(), table.loss_head, "command"];
    let mut grid = Grid::new(heading.map(str::to_owned).to_vec());
    for row in table.rows {
        let action = if row.is_advised { format!("{} (advised)", row.action) } else { row.action };
        let command = row.input.map(|input| input.as_str().to_owned()).or(row.on_host).unwrap_or_default();
        grid.add_row(vec![action, row.comeback, row.loss, command]);
    }
    let mut text = format!("{}:\n", table.title.richest());
    for line in grid.render().lines().chain(hold.as_deref()).chain(table.others.as_deref()) {
        text.push_str(&format!("  {line}\n"));
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use quorate_formats::events::read_subject;
    use quorate_model::ids::NodeId;
    use quorate_model::spec::Priority;
    use quorate_model::units::Millis;
    use quorate_view::{Choice, ChoiceAction, ChoiceOutcome, Comeback, WriteLoss};

    use super::*;

    fn lost_node() -> Decision {
        let node: NodeId = "n1".parse().unwrap();
        let choice = |action, ms| Choice {
            action,
            outcomes: vec![ChoiceOutcome {
                slot: "db/0".to_owned(),
                priority: Priority::Critical,
                comeback: Comeback::Restarts { node: "n3".parse().unwrap(), in_ms: Millis(ms) },
                loss: WriteLoss::UpTo { ms: Millis(ms) },
                expected_loss_ms: None,
            }],
            unlisted: 0,
            powered_off_in_ms: None,
        };
        let fence = ChoiceAction::Fence { node: node.clone() };
        Decision {
            question: Question::LostNode { node },
            choices: vec![choice(fence.clone(), 5_000), choice(ChoiceAction::Wait, 600_000)],
            advised: fence,
            is_inferred: false,
        }
    }

    #[test]
    fn a_lost_node_concerns_itself_and_what_ran_there() {
        let subjects =
            ["cluster", "node n1", "node n3", "service db", "service web", "db/0", "db/1", "operation 7"];
        let concerned: Vec<&str> =
            subjects.into_iter().filter(|text| concerns_subject(&lost_node(), &read_subject(text))).collect();
        assert_eq!(concerned, ["cluster", "node n1", "service db", "db/0"]);
    }

    #[test]
    fn a_table_describes_the_instance_that_was_asked_about() {
        let mut decision = lost_node();
        for choice in &mut decision.choices {
            let other = ChoiceOutcome { slot: "led/0".to_owned(), ..choice.outcomes[0].clone() };
            choice.outcomes.push(other);
        }
        for (subject, slot) in [("service led", "led/0"), ("led/0", "led/0"), ("node n1", "db/0")] {
            let text = format_decision(&decision, &[read_subject(subject)], None);
            assert!(text.contains(&format!("{slot} is back")), "{text}");
        }
    }

    #[test]
    fn wording_the_advised_choice_is_marked_and_has_its_command() {
        let text = format_decisions(&[Arc::new(lost_node())], &[], None);
        let advised: Vec<&str> = text.lines().filter(|line| line.contains("(advised)")).collect();
        assert!(matches!(advised[..], [line] if line.contains("quorate fence n1")), "{text}");
        assert!(text.contains("do nothing"), "{text}");
    }
}
