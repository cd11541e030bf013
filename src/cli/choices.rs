//! Prints the tables of choices that `why` and the dry runs of an incident's commands show.

use std::sync::Arc;

use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::SlotId;
use quorate_proto::ViewSelection;
use quorate_status::{ChoiceTable, ShellVoice};
use quorate_view::{Decision, Question, RecoveryView};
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
    fetch_decisions_and_recovery(client, is_wanted).await.0
}

/// Like [`fetch_decisions`], but also returns the last recovery, on which the words of a choice depend.
pub(super) async fn fetch_decisions_and_recovery(
    client: &mut ApiClient,
    is_wanted: impl Fn(&Decision) -> bool,
) -> (Vec<Arc<Decision>>, Option<RecoveryView>) {
    let Ok(fetched) = fetch_selection(client, true, ViewSelection::default()).await else {
        return (Vec::new(), None);
    };
    let mut decisions = fetched.view.decisions;
    decisions.retain(|decision| is_wanted(decision));
    (decisions, fetched.view.cluster.recovery)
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
    let outcomes = decision.choices.iter().take(1).flat_map(|choice| &choice.outcomes);
    let mut slots = outcomes.filter_map(|outcome| outcome.slot.parse::<SlotId>().ok());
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
        (EventSubject::Service(name), _) => slots.any(|slot| slot.service == *name),
        (EventSubject::Slot(wanted), _) => slots.any(|slot| slot == *wanted),
        // A job.
        (EventSubject::Other { name, .. }, _) => slots.any(|slot| slot.service.as_str() == name),
        _ => false,
    }
}

/// Adds the field `decisions` to a JSON object, if there are any.
pub(super) fn add_decisions(object: &mut Value, decisions: &[Arc<Decision>]) {
    if !decisions.is_empty() {
        object["decisions"] = json!(decisions);
    }
}

/// Formats each decision as a table, with an empty line after it.
pub(super) fn format_decisions(decisions: &[Arc<Decision>], recovery: Option<&RecoveryView>) -> String {
    let tables: String =
        decisions.iter().take(MAX_TABLES).map(|decision| format_decision(decision, recovery)).collect();
    match decisions.len().saturating_sub(MAX_TABLES) {
        0 => tables,
        more => format!("{tables}and {more} more, which -o json lists\n\n"),
    }
}

fn format_decision(decision: &Decision, recovery: Option<&RecoveryView>) -> String {
    let table = ChoiceTable::of(decision, 0, &ShellVoice).reword_for_recovery(recovery);
    let heading = ["choice", table.comeback_head.as_str(), table.loss_head, "command"];
    let mut grid = Grid::new(heading.map(str::to_owned).to_vec());
    for row in table.rows {
        let action = if row.is_advised { format!("{} (advised)", row.action) } else { row.action };
        let command = row.input.map(|input| input.as_str().to_owned()).or(row.on_host).unwrap_or_default();
        grid.add_row(vec![action, row.comeback, row.loss, command]);
    }
    let mut text = format!("{}:\n", table.title.richest());
    for line in grid.render().lines().chain(table.others.as_deref()) {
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
    fn wording_the_advised_choice_is_marked_and_has_its_command() {
        let text = format_decisions(&[Arc::new(lost_node())], None);
        let advised: Vec<&str> = text.lines().filter(|line| line.contains("(advised)")).collect();
        assert!(matches!(advised[..], [line] if line.contains("quorate fence n1")), "{text}");
        assert!(text.contains("do nothing"), "{text}");
    }
}
