//! The table of choices at the top of a popup. It is worded from the newest view for each frame, so its times count down.

use quorate_model::ids::NodeId;
use quorate_paint::choice_table::{fit_names, table_lines};
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::plan_report::{ChoiceAction, Decision};
use quorate_status::ChoiceTable;
use quorate_status::decisions::{find_for_action, list_data_waits};
use quorate_view::ClusterView;
use ratatui::text::Line;

use crate::app::App;
use crate::widgets::explanation::push_wrapped;

pub(super) fn word_table(app: &App, decision: &Decision) -> ChoiceTable {
    let table = ChoiceTable::of(decision, app.view_age_ms(), &app.voice());
    match app.view.as_deref() {
        Some(view) => table.reword_return(view),
        None => table,
    }
}

/// Renders a table below its title.
pub(super) fn titled_lines(
    app: &App,
    table: &ChoiceTable,
    chosen: Option<&ChoiceAction>,
    width: usize,
) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let labels = app.names.labels(app.theme.glyphs);
    push_wrapped(&mut lines, &app.theme, width, &labels.fit_sentence(&table.title, width), TextRole::Accent);
    lines.extend(table_lines(&fit_names(table, labels, width), chosen, &app.theme, width));
    lines
}

/// Renders the decision that a dialog's choice is about, followed by an empty line. Without one, there are no lines.
pub(super) fn dialog_choice_lines(app: &App, chosen: &ChoiceAction, width: usize) -> Vec<Line<'static>> {
    let Some(view) = app.view.as_deref() else { return Vec::new() };
    let Some(decision) = find_for_action(view, chosen) else { return Vec::new() };
    let mut lines = titled_lines(app, &word_table(app, decision), Some(chosen), width);
    let mut warnings = Vec::new();
    // A side without a quorum cannot act, and its dialog says so.
    if !decision.is_inferred {
        warnings.extend(explain_unoffered(app, decision, chosen));
        if let ChoiceAction::Fence { node } = chosen {
            warnings.extend(describe_data_on(view, node));
        }
    }
    if !warnings.is_empty() {
        push_wrapped(&mut lines, &app.theme, width, &warnings.join(" "), TextRole::Warning);
    }
    lines.push(Line::default());
    lines
}

/// Explains why a fence or an attestation is not in the table. The operator may still go ahead.
fn explain_unoffered(app: &App, decision: &Decision, chosen: &ChoiceAction) -> Option<String> {
    let is_offered = |action: &ChoiceAction| decision.find_choice(action).is_some();
    let text = match chosen {
        _ if is_offered(chosen) => return None,
        ChoiceAction::Fence { node } if app.find_node(node)?.fencing.operation.is_some() => return None,
        ChoiceAction::Fence { node } if is_offered(&ChoiceAction::Attest { node: node.clone() }) => {
            format!("No fence device is expected to work. Power {node} off by hand, and attest ({{attest}}).")
        }
        ChoiceAction::Attest { node } if is_offered(&ChoiceAction::Fence { node: node.clone() }) => {
            format!("Fencing ({{fence}}) is safer, because it proves that {node} is off.")
        }
        ChoiceAction::Fence { .. } => "Fencing brings nothing back sooner.".to_owned(),
        ChoiceAction::Attest { .. } => "Attesting brings nothing back sooner.".to_owned(),
        _ => return None,
    };
    Some(app.keymap.fill_keys(&text))
}

/// Names the instances that cannot run again without this node.
fn describe_data_on(view: &ClusterView, node: &NodeId) -> Option<String> {
    let instances = list_data_waits(view, node);
    let has_copy =
        |instance: &&str| view.data.get(*instance).is_some_and(|data| data.other_copies().next().is_some());
    let which = if instances.iter().any(has_copy) { "newest" } else { "only" };
    (!instances.is_empty())
        .then(|| format!("{node} has the {which} data of {}.", format::name_some(&instances)))
}
