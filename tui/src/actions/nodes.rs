//! Dialogs about nodes: drain, cordon, fence, attest, and in a demo kill, freeze, thaw and restart.

use quorate_core::command::Command;
use quorate_core::ids::NodeId;
use quorate_core::view::{ClusterView, InstanceView, NodeState, NodeView, OperationKindView, Severity};

use crate::actions::{
    ask_confirmation, ask_confirmation_with, command_action, run_confirmed, selected_nodes,
};
use crate::app::{App, RequestKind};
use crate::commands::{Confirmation, UiCommand};
use crate::format;
use crate::keymap::Chord;
use crate::msg::{CockpitRequest, DemoAction};
use crate::popups::Popup;
use crate::popups::dialog::{ConfirmedAction, Dialog};
use crate::popups::picker::Picker;
use crate::popups::why;
use crate::rows::RowSubject;
use crate::theme::TextRole;

/// Moves of one drain at a time.
const DRAIN_AT_ONCE: u32 = 2;

pub(super) fn instances_on<'a>(view: &'a ClusterView, node: &NodeId) -> Vec<&'a InstanceView> {
    view.instances.values().filter(|i| i.node.as_ref() == Some(node)).map(|i| &**i).collect()
}

pub(super) fn ask_drain(app: &mut App, by: Chord) {
    let (nodes, Some(view)) = (selected_nodes(app), app.view.clone()) else { return };
    if nodes.is_empty() {
        return;
    }
    let mut notes = Vec::new();
    for node in &nodes {
        let here = instances_on(&view, node);
        let exclusive =
            here.iter().filter(|i| view.services.get(&i.service).is_some_and(|s| s.exclusive)).count();
        notes.push((
            format!("{node} has {}, {exclusive} exclusive", format::count_noun(here.len(), "instance")),
            TextRole::Base,
        ));
    }
    notes.push((format!("at most {DRAIN_AT_ONCE} at a time; nothing new is placed there"), TextRole::Base));
    notes.push((
        "each stops before it starts elsewhere, and its state goes with it".to_owned(),
        TextRole::Base,
    ));
    let one = |node: &NodeId| {
        let command = Command::Drain { node: node.clone(), max_in_flight: DRAIN_AT_ONCE };
        command_action(format!("drain node {node}"), command)
    };
    let about: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let dialog = Dialog::new(
        format!("DRAIN {}", about.join(" ")),
        Confirmation::PressY,
        by,
        nodes.iter().map(one).collect(),
    );
    ask_confirmation(
        app,
        dialog.with_section("BLAST RADIUS", notes),
        &about,
        "u ends the drain and the cordon; what has moved stays",
    );
}

/// Cordoning is harmless and easy to undo, so its key cordons one node at once. Enter and a click never do.
pub(super) fn set_cordon(app: &mut App, on: bool, by: Chord) -> Vec<CockpitRequest> {
    let nodes = selected_nodes(app);
    let one = |node: &NodeId| {
        if on {
            command_action(format!("cordon node {node}"), Command::Cordon { node: node.clone(), on: true })
        } else {
            command_action(
                format!("uncordon node {node}, end its drain"),
                Command::Uncordon { node: node.clone() },
            )
        }
    };
    let actions: Vec<ConfirmedAction> = nodes.iter().map(one).collect();
    let drains = !on && nodes.iter().any(|node| is_draining(app, node));
    let title = if on { "CORDON" } else { "UNCORDON" };
    let moves =
        drains.then(|| ("moves under way are cancelled; what has moved stays".to_owned(), TextRole::Base));
    let dialog =
        Dialog::new(title, Confirmation::PressY, by, actions).with_section("", moves.into_iter().collect());
    // The top row of events and changes is another one at any moment.
    let is_plain = app.focused_table().is_none_or(|table| !table.id.is_newest_first());
    if nodes.len() > 1 || drains || by == Chord::ENTER || !is_plain {
        let about: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        ask_confirmation(
            app,
            dialog,
            &about,
            if on { "u uncordons" } else { "c cordons again, D drains again" },
        );
        return Vec::new();
    }
    run_confirmed(app, dialog)
}

fn is_draining(app: &App, node: &NodeId) -> bool {
    app.view.as_ref().is_some_and(|view| {
        view.operations.values().any(|o| {
            o.kind == OperationKindView::Drain
                && o.result.is_none()
                && o.target.rsplit(' ').next() == Some(node.as_str())
        })
    })
}

/// What a node's end means: for its instances, and for quorum.
fn impact_lines(view: &ClusterView, node: &NodeView) -> Vec<(String, TextRole)> {
    let here = instances_on(view, &node.name);
    let exclusive = |i: &&&InstanceView| view.services.get(&i.service).is_some_and(|s| s.exclusive);
    let mut out =
        vec![(format!("{} on {}", format::count_noun(here.len(), "instance"), node.name), TextRole::Base)];
    for i in here.iter().filter(exclusive).take(6) {
        out.push((format!("exclusive: {} ({}): {}", i.slot, i.priority, i.why.verdict), TextRole::Warning));
    }
    let s = &view.standing;
    if node.voter && s.voters_heard > 0 {
        let counted = node.observed && node.state == NodeState::Alive;
        let left = if counted { s.voters_heard - 1 } else { s.voters_heard };
        let (text, role) = if left < s.voters_needed {
            (
                format!(
                    "QUORUM WOULD BE LOST: {left} of {} voters left, {} needed",
                    s.voters, s.voters_needed
                ),
                TextRole::Critical,
            )
        } else {
            let spare = left - s.voters_needed;
            (format!("voters left {left} of {}: quorum stays, {spare} to spare", s.voters), TextRole::Base)
        };
        out.push((text, role));
    }
    if node.leader {
        out.push(("it leads: another will be elected".into(), TextRole::Warning));
    }
    out
}

/// Asks about the one node that is meant: the chosen one, or the one that blocks what is chosen.
pub(super) fn ask_about_target(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    let chosen = app.selected_subjects();
    let mut nodes: Vec<NodeId> = chosen.iter().flat_map(|subject| app.target_nodes(subject)).collect();
    nodes.sort();
    nodes.dedup();
    match (nodes.as_slice(), app.view.clone()) {
        ([node], _) => return ask_about_node(app, cmd, node, by),
        ([_, ..], Some(view)) if chosen.len() == 1 => {
            app.popups.push(Popup::Picker(Picker::of_blocking_nodes(cmd, &nodes, &view)));
        }
        _ => app.show_notice(Severity::Warning, "one node at a time: unmark the others (U)"),
    }
    Vec::new()
}

/// Opens the dialog to fence this node, or to attest that it is dead.
pub(crate) fn ask_about_node(app: &mut App, cmd: UiCommand, name: &NodeId, by: Chord) -> Vec<CockpitRequest> {
    let Some(view) = app.view.clone() else { return Vec::new() };
    let Some(node) = view.nodes.get(name) else { return Vec::new() };
    let named = format!("{name}{}", describe_blocked(app));
    if cmd == UiCommand::Attest {
        ask_attest(app, &view, node, &named, by);
        return Vec::new();
    }
    ask_fence(app, node, &named, by)
}

/// What the node blocks, if it was not selected itself: nobody should fence another node than they think.
fn describe_blocked(app: &App) -> String {
    match app.current_subject() {
        RowSubject::Service(name) | RowSubject::Job(name, _) => format!(", which blocks {name}"),
        RowSubject::Instance(key) => app
            .find_instance(&key)
            .map_or_else(String::new, |instance| format!(", which blocks {}", instance.slot)),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => String::new(),
    }
}

/// Asks the planner for a forecast, which the dialog then shows.
fn ask_fence(app: &mut App, node: &NodeView, named: &str, by: Chord) -> Vec<CockpitRequest> {
    let title = crate::popups::fence::dialog_title(node, named, &app.theme);
    let mut dialog = Dialog::new(
        title,
        Confirmation::TypeNameAndReason,
        by,
        vec![ConfirmedAction::Fence(node.name.clone())],
    );
    let (question, out) = crate::popups::fence::ask_planner(app, &node.name);
    dialog.fence = Some(question);
    dialog.name_to_type = node.name.to_string();
    app.popups.push(Popup::Dialog(Box::new(dialog)));
    vec![out]
}

fn ask_attest(app: &mut App, view: &ClusterView, node: &NodeView, named: &str, by: Chord) {
    let name = &node.name;
    let because = node.why.because.iter().map(|b| (b.clone(), TextRole::Base)).collect();
    let title = format!("ATTEST {named}: you made sure that it is dead");
    let undo = "none: what starts elsewhere on your word runs twice if you are wrong";
    let mut dialog =
        Dialog::new(title, Confirmation::TypeNameAndReason, by, vec![ConfirmedAction::Attest(name.clone())])
            .with_section("BLAST RADIUS", impact_lines(view, node));
    dialog.name_to_type = name.to_string();
    let after = vec![("EVIDENCE", why::evidence_lines(&node.why, app.view_age_ms())), ("BECAUSE", because)];
    ask_confirmation_with(app, dialog, &[name.to_string()], undo, after);
}

/// Asks its devices for the power state; nothing is switched.
pub(super) fn test_fence(app: &mut App) -> Vec<CockpitRequest> {
    let Ok([node]) = <[NodeId; 1]>::try_from(selected_nodes(app)) else {
        app.show_notice(Severity::Warning, "one node at a time: unmark the others (U)");
        return Vec::new();
    };
    if app.find_node(&node).is_some_and(|n| n.fencing.levels.is_empty()) {
        app.show_notice(Severity::Warning, format!("{node} has no fence method to test"));
        return Vec::new();
    }
    let id = app.register_request(
        RequestKind::Other,
        format!("test the fence devices of {node}"),
        format!("quorate fence {node} --test"),
    );
    app.show_notice(Severity::Notice, format!("asked the fence devices of {node} for its power state"));
    vec![CockpitRequest::TestFence { id, node }]
}

pub(super) fn control_demo_nodes(app: &mut App, action: DemoAction, by: Chord) -> Vec<CockpitRequest> {
    let (nodes, Some(view)) = (selected_nodes(app), app.view.clone()) else { return Vec::new() };
    let actions: Vec<ConfirmedAction> =
        nodes.iter().map(|node| ConfirmedAction::Demo(action, node.clone())).collect();
    let confirmation = match action {
        DemoAction::Kill | DemoAction::Freeze | DemoAction::Cut => Confirmation::PressY,
        DemoAction::Thaw | DemoAction::Heal | DemoAction::Restart => Confirmation::Immediate,
    };
    let mut dialog =
        Dialog::new(format!("DEMO {}", action.control_name().to_uppercase()), confirmation, by, actions);
    if confirmation == Confirmation::Immediate && nodes.len() == 1 && by != Chord::ENTER {
        return run_confirmed(app, dialog);
    }
    dialog.confirmation = Confirmation::PressY;
    for node in
        nodes.iter().filter_map(|name| view.nodes.get(name)).filter(|_| confirmation == Confirmation::PressY)
    {
        dialog = dialog
            .with_section("BLAST RADIUS", impact_lines(&view, node))
            .with_section("THEN", crate::loss_text::describe_loss(&app.outlook, &node.name));
    }
    let about: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let undo = match action {
        DemoAction::Freeze => "K t thaws it; once the cluster has fenced it, K r starts it again",
        DemoAction::Cut => "K h connects it again; once the cluster has fenced it, K r starts it again",
        DemoAction::Kill => "K r starts it again",
        DemoAction::Thaw | DemoAction::Heal | DemoAction::Restart => "none is needed",
    };
    ask_confirmation(app, dialog, &about, undo);
    Vec::new()
}
