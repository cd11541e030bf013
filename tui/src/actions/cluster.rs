//! Dialogs about the cluster's own work: cancelling an operation, silencing alerts, stopping this node.

use quorate_model::ids::{GroupName, NodeId};
use quorate_model::units::Millis;
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::command::Command;
use quorate_view::{OperationKindView, Severity};

use crate::actions::confirm::{ask_confirmation, command_action};
use crate::actions::nodes::instances_on;
use crate::app::App;
use crate::commands::Confirmation;
use crate::msg::CockpitRequest;
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::rows::RowSubject;
use crate::spec_changes::describe_cancelled_rollout;
use crate::subjects::{selected_nodes, selected_services};

pub(crate) fn ask_cancel(app: &mut App, by: Chord) {
    let RowSubject::Operation(id) = app.current_subject() else { return };
    let Some(o) = app.find_operation(id) else { return };
    if !o.cancellable {
        let why = o.result.clone().unwrap_or_else(|| format!("it has already reached phase {}", o.phase));
        app.show_notice(Severity::Notice, format!("operation {id} cannot be cancelled: {why}"));
        return;
    }
    let what = format!("cancel {} of {}", crate::rows::operations::kind_name(o.kind), o.target);
    let about = vec![o.target.clone()];
    let service = o
        .target
        .parse()
        .ok()
        .and_then(|name| app.find_service(&name))
        .filter(|_| o.kind == OperationKindView::Rollout);
    let back = service.map(describe_cancelled_rollout).unwrap_or_default();
    let dialog = Dialog::new(
        format!("CANCEL operation {id}"),
        Confirmation::PressY,
        by,
        vec![command_action(what, Command::CancelOperation { operation: id })],
    );
    ask_confirmation(app, dialog.with_section("WHAT COMES BACK", back), &about, "begin it again");
}

const HOUR: Millis = Millis(3_600_000);
const SILENCE_SPANS: [Millis; 5] =
    [Millis(HOUR.0 / 4), HOUR, Millis(4 * HOUR.0), Millis(24 * HOUR.0), Millis(7 * 24 * HOUR.0)];

pub(crate) fn ask_silence(app: &mut App, by: Chord) {
    let Some(view) = &app.view else { return };
    let nodes = selected_nodes(app).into_iter().map(|node| format!("node/{node}"));
    let mut keys: Vec<String> =
        nodes
            .chain(selected_services(app).iter().map(|name| {
                format!("{}/{name}", if view.jobs.contains_key(name) { "job" } else { "service" })
            }))
            .collect();
    if keys.is_empty() {
        // The row of a project without volumes stands for no service.
        keys.extend(app.selected_group().and_then(|name| name.parse::<GroupName>().ok()?.silence_key()));
    }
    let is_ending = keys.iter().all(|key| view.cluster.silences.contains_key(key));
    ask_silence_for(app, keys, if is_ending { Millis(0) } else { HOUR }, by);
}

/// A span of zero ends the silences.
fn ask_silence_for(app: &mut App, keys: Vec<String>, span: Millis, by: Chord) {
    let is_ending = span == Millis(0);
    let toggle = |key: String| {
        let what = if is_ending {
            format!("end the silence of {key}")
        } else {
            format!("silence {key} for {}", span.format_rounded())
        };
        command_action(what, Command::Silence { key, span, reason: String::new() })
    };
    let mut dialog = Dialog::new("SILENCE", Confirmation::PressY, by, keys.into_iter().map(toggle).collect());
    if !is_ending {
        let hint = "press left for a shorter time, or right for a longer one".to_owned();
        dialog = dialog.with_section("HOW LONG", vec![(hint, TextRole::Dim)]);
    }
    ask_confirmation(app, dialog, &[], "{silence} again");
}

/// Asks again with the next shorter or longer time. Returns false if the dialog begins no silence.
pub(crate) fn change_silence_span(app: &mut App, dialog: &Dialog, step: isize) -> bool {
    let mut keys = Vec::new();
    let mut position = None;
    for action in &dialog.actions {
        if let ConfirmedAction::Command { command, .. } = action
            && let Command::Silence { key, span, .. } = &**command
        {
            keys.push(key.clone());
            position = SILENCE_SPANS.iter().position(|offered| offered == span);
        }
    }
    let Some(position) = position else { return false };
    let next = position.saturating_add_signed(step).min(SILENCE_SPANS.len() - 1);
    ask_silence_for(app, keys, SILENCE_SPANS[next], dialog.opened_by);
    true
}

pub(crate) fn ask_quit(app: &mut App, by: Chord) {
    let here = match &app.view {
        Some(view) => instances_on(view, app.first_node.as_ref().unwrap_or(&view.me)).len(),
        None => 0,
    };
    let all = app.settings.leaving_ends_all;
    let action = if all { ConfirmedAction::Leave } else { ConfirmedAction::StopNode };
    let note = if all {
        "all nodes and services of the demo end, nothing is left".to_owned()
    } else {
        format!(
            "on {}: {} will keep running, some only until the lease expires; to move them, drain the node first",
            app.first_node.as_ref().map_or("this node", NodeId::as_str),
            format::count_noun(here, "instance")
        )
    };
    let dialog = Dialog::new(
        if all { "END THE DEMO" } else { "STOP THIS NODE" },
        Confirmation::PressY,
        by,
        vec![action],
    );
    let undo = if all { "none" } else { "start the node again" };
    ask_confirmation(app, dialog.with_section("", vec![(note, TextRole::Warning)]), &[], undo);
}

/// Leaves the cockpit. In a demo this ends all nodes, so it asks for confirmation first.
pub(crate) fn leave_cockpit(app: &mut App, by: Chord) -> Vec<CockpitRequest> {
    if app.stay_for_deploy() {
        return Vec::new();
    }
    if app.settings.leaving_ends_all {
        ask_quit(app, by);
        return Vec::new();
    }
    vec![CockpitRequest::Leave]
}
