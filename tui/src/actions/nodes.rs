//! Dialogs about nodes: drain, cordon, fence, attest, and in a demo kill, freeze, thaw and restart.

use quorate_model::ids::NodeId;
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::command::{Command, DEFAULT_IN_FLIGHT};
use quorate_state::plan_report::ChoiceAction;
use quorate_view::{ClusterView, InstanceView, NodeView, OperationKindView, Severity};

use crate::actions::confirm::{ask_confirmation, ask_confirmation_with, command_action, run_confirmed};
use crate::app::{App, RequestKind};
use crate::commands::{Confirmation, UiCommand};
use crate::msg::{CockpitRequest, DemoAction};
use crate::popup_state::Popup;
use crate::popup_state::dialog::{ConfirmedAction, Dialog, FenceQuestion};
use crate::popup_state::picker::Picker;
use crate::rows::RowSubject;
use crate::subjects::selected_nodes;
use crate::widgets::node_evidence::{describe_remaining_voters, evidence_lines, reason_lines};

pub(crate) fn instances_on<'a>(view: &'a ClusterView, node: &NodeId) -> Vec<&'a InstanceView> {
    view.instances.values().filter(|i| i.node.as_ref() == Some(node)).map(|i| &**i).collect()
}

pub(crate) fn ask_drain(app: &mut App, by: Chord) {
    let Some(view) = app.view.clone() else { return };
    let nodes = selected_nodes(app);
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
    notes.push((
        format!("at most {DEFAULT_IN_FLIGHT} at a time; nothing new is placed there"),
        TextRole::Base,
    ));
    notes.push((
        "each stops before it starts elsewhere, and its state goes with it".to_owned(),
        TextRole::Base,
    ));
    let one = |node: &NodeId| {
        let command = Command::Drain { node: node.clone(), max_in_flight: DEFAULT_IN_FLIGHT };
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
        "{undo} ends the drain and the cordon; what has moved stays",
    );
}

pub(crate) fn ask_cordon(app: &mut App, on: bool, by: Chord) {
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
        drains.then(|| ("moves in progress are cancelled; what has moved stays".to_owned(), TextRole::Base));
    let effect =
        on.then(|| ("what runs there stays, and nothing new is placed there".to_owned(), TextRole::Base));
    let is_open = |node: &NodeView| node.schedulable && !nodes.contains(&node.name);
    let closes_all =
        on && app.view.as_ref().is_some_and(|view| !view.nodes.values().any(|node| is_open(node)));
    let stall = closes_all.then(|| {
        ("deploys fail until you uncordon: no node takes new instances".to_owned(), TextRole::Warning)
    });
    let mut dialog = Dialog::new(title, Confirmation::PressY, by, actions)
        .with_section("", moves.into_iter().chain(effect).chain(stall).collect());
    if let (false, [node]) = (on, &nodes[..]) {
        dialog.choice = Some(ChoiceAction::Uncordon { node: node.clone() });
    }
    let about: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let undo = if on { "{undo} uncordons" } else { "{cordon} cordons again, {drain} drains again" };
    ask_confirmation(app, dialog, &about, undo);
}

fn is_draining(app: &App, node: &NodeId) -> bool {
    app.view.as_ref().is_some_and(|view| {
        view.operations
            .values()
            .any(|o| o.kind == OperationKindView::Drain && o.result.is_none() && o.target == node.as_str())
    })
}

/// Describes the impact of losing a node on its instances and on the quorum.
fn impact_lines(view: &ClusterView, node: &NodeView) -> Vec<(String, TextRole)> {
    let here = instances_on(view, &node.name);
    let exclusive =
        |i: &&&InstanceView| view.services.get(&i.service).is_some_and(|service| service.exclusive);
    let mut out =
        vec![(format!("{} on {}", format::count_noun(here.len(), "instance"), node.name), TextRole::Base)];
    for i in here.iter().filter(exclusive).take(6) {
        out.push((format!("exclusive: {} ({}): {}", i.slot, i.priority, i.why.verdict), TextRole::Warning));
    }
    if node.voter && view.standing.quorum {
        out.push(describe_remaining_voters(view, node));
    }
    if node.leader {
        out.push(("it is the leader: another node will be elected".into(), TextRole::Warning));
    }
    out
}

/// Opens the dialog for the target node: the selected node, or the node that blocks the selected subject.
pub(crate) fn ask_about_target(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    let chosen = app.selected_subjects();
    let mut nodes: Vec<NodeId> = chosen.iter().flat_map(|subject| app.target_nodes(subject)).collect();
    nodes.sort();
    nodes.dedup();
    match (nodes.as_slice(), app.view.clone()) {
        ([node], _) => return ask_about_node(app, cmd, node, by),
        ([_, ..], Some(view)) if chosen.len() == 1 => {
            app.popups.push(Popup::Picker(Picker::of_blocking_nodes(cmd, &nodes, &view)));
        }
        _ => app.show_notice(
            Severity::Warning,
            app.keymap.fill_keys("one node at a time: unmark the others ({unmark})"),
        ),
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

/// Names what the node blocks if the node was not selected directly, so that nobody fences the wrong node.
fn describe_blocked(app: &App) -> String {
    match app.current_subject() {
        RowSubject::Service(name) | RowSubject::Job(name, _) => format!(", which blocks {name}"),
        RowSubject::Instance(key) => app
            .find_instance(&key)
            .map_or_else(String::new, |instance| format!(", which blocks {}", instance.slot)),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => String::new(),
    }
}

/// Opens the fence dialog, and requests the forecast that it shows from the planner.
fn ask_fence(app: &mut App, node: &NodeView, named: &str, by: Chord) -> Vec<CockpitRequest> {
    let mut dialog = Dialog::new(
        format!("FENCE {named}"),
        Confirmation::TypeNameAndReason,
        by,
        vec![ConfirmedAction::Fence(node.name.clone())],
    );
    let id = app.next_request_id();
    let name = node.name.clone();
    let asked_ms = app.now_ms;
    dialog.fence =
        Some(FenceQuestion { node: name, open_request: Some(id), asked_ms, answer: None, answered_ms: 0 });
    dialog.name_to_type = node.name.to_string();
    dialog.choice = Some(ChoiceAction::Fence { node: node.name.clone() });
    app.popups.push(Popup::Dialog(Box::new(dialog)));
    vec![CockpitRequest::ForecastFence { id, node: node.name.clone() }]
}

fn ask_attest(app: &mut App, view: &ClusterView, node: &NodeView, named: &str, by: Chord) {
    let name = &node.name;
    let because = reason_lines(&quorate_view::fence_terms(view, node));
    let title = format!("ATTEST {named}: declare it dead");
    let undo = "none: if the node is still running, its exclusive services will run twice";
    let mut dialog =
        Dialog::new(title, Confirmation::TypeNameAndReason, by, vec![ConfirmedAction::Attest(name.clone())])
            .with_section("BLAST RADIUS", impact_lines(view, node));
    dialog.name_to_type = name.to_string();
    dialog.choice = Some(ChoiceAction::Attest { node: name.clone() });
    let after = vec![("EVIDENCE", evidence_lines(view, node, app.view_age_ms())), ("BECAUSE", because)];
    ask_confirmation_with(app, dialog, &[name.to_string()], undo, after);
}

/// Reads the power state from the selected node's fence devices, without switching anything.
pub(crate) fn test_fence(app: &mut App) -> Vec<CockpitRequest> {
    let Ok([node]) = <[NodeId; 1]>::try_from(selected_nodes(app)) else {
        app.show_notice(
            Severity::Warning,
            app.keymap.fill_keys("one node at a time: unmark the others ({unmark})"),
        );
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

pub(crate) fn control_demo_nodes(app: &mut App, action: DemoAction, by: Chord) -> Vec<CockpitRequest> {
    let Some(view) = app.view.clone() else { return Vec::new() };
    let nodes = selected_nodes(app);
    let actions: Vec<ConfirmedAction> =
        nodes.iter().map(|node| ConfirmedAction::Demo(action, node.clone())).collect();
    let confirmation = match action {
        DemoAction::Kill | DemoAction::Freeze | DemoAction::Cut => Confirmation::PressY,
        DemoAction::Thaw | DemoAction::Heal | DemoAction::Revive => Confirmation::Immediate,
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
        DemoAction::Kill | DemoAction::Freeze | DemoAction::Cut => "{demo-restart} brings it back",
        DemoAction::Thaw | DemoAction::Heal | DemoAction::Revive => "none is needed",
    };
    ask_confirmation(app, dialog, &about, undo);
    Vec::new()
}
