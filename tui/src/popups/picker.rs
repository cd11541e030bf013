//! Picks a node or an instance: where an instance moves to, which instance moves, or which of several blocking nodes is
//! meant. The dialog that asks for confirmation comes after it.

use quorate_core::ids::{NodeId, SlotId};
use quorate_core::view::{ClusterView, NodeState, NodeView, ServiceView, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions;
use crate::app::App;
use crate::canvas::{Canvas, centered_area};
use crate::commands::UiCommand;
use crate::format;
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::popups::Popup;
use crate::rows::{instances, level_role, nodes};
use crate::target;
use crate::theme::TextRole;

/// What a choice leads to.
#[derive(Debug, Clone)]
enum PickedAction {
    /// This instance moves: where to is asked next.
    PickTarget(SlotId, Option<NodeId>),
    /// Asks whether to move it there; without a node the planner chooses.
    Migrate(SlotId, Option<NodeId>, Option<NodeId>),
    /// Asks whether to fence or attest this node.
    AskAboutNode(UiCommand, NodeId),
}

/// One of the choices.
#[derive(Debug, Clone)]
struct PickerChoice {
    name: String,
    level: Severity,
    text: String,
    action: PickedAction,
}

/// A choice being made.
#[derive(Debug)]
pub(crate) struct Picker {
    title: String,
    choices: Vec<PickerChoice>,
    selected: usize,
}

impl Picker {
    /// Where to move an instance: the nodes with what speaks for and against each.
    pub fn of_targets(slot: SlotId, from: Option<NodeId>, view: &ClusterView) -> Picker {
        let to = |node: Option<NodeId>| PickedAction::Migrate(slot.clone(), from.clone(), node);
        let mut choices = vec![PickerChoice {
            name: "*".to_owned(),
            level: Severity::Ok,
            text: "let the planner choose the best node".into(),
            action: to(None),
        }];
        let need = view.services.get(&slot.service).map(|s| s.spec.resources).unwrap_or_default();
        let others = view.nodes.values().filter(|n| Some(&n.name) != from.as_ref());
        let mut listed: Vec<PickerChoice> = others
            .map(|n| {
                let (level, text) = assess_target(n, need.cpu.0, need.memory.0);
                PickerChoice { name: n.name.to_string(), level, text, action: to(Some(n.name.clone())) }
            })
            .collect();
        listed.sort_by_key(|choice| (choice.level, choice.name.clone()));
        choices.extend(listed);
        let source = from.as_ref().map_or_else(String::new, |n| format!(" from {n}"));
        Picker { title: format!("MOVE {slot}{source} TO"), choices, selected: 0 }
    }

    /// Which instance of a service to move.
    pub fn of_instances(service: &ServiceView, view: &ClusterView) -> Picker {
        let placed = target::service_instances(view, service.name.as_str()).filter(|i| target::is_placed(i));
        let choices = placed.filter_map(|i| {
            let node = i.node.clone()?;
            Some(PickerChoice {
                name: i.slot.clone(),
                level: instances::alert_level(i),
                text: format!("on {node}, {}", instances::state_name(i.state)),
                action: PickedAction::PickTarget(i.slot.parse().ok()?, Some(node)),
            })
        });
        Picker {
            title: format!("MOVE which instance of {}", service.name),
            choices: choices.collect(),
            selected: 0,
        }
    }

    /// Which of several nodes is meant.
    pub fn of_nodes(cmd: UiCommand, names: &[NodeId], view: &ClusterView) -> Picker {
        let known = names.iter().filter_map(|name| view.nodes.get(name));
        let choices = known.map(|n| PickerChoice {
            name: n.name.to_string(),
            level: Severity::Notice,
            text: n.why.verdict.clone(),
            action: PickedAction::AskAboutNode(cmd, n.name.clone()),
        });
        let verb = crate::commands::entry_of(cmd).name.to_uppercase();
        Picker { title: format!("{verb} which node"), choices: choices.collect(), selected: 0 }
    }
}

/// What speaks against a node. The planner decides; this only says what is plain to see.
fn assess_target(n: &NodeView, cpu: u32, memory: u64) -> (Severity, String) {
    let r = &n.resources;
    let free_cpu = r.capacity.cpu.0.saturating_sub(r.reserved.cpu.0);
    let free_memory = r.capacity.memory.0.saturating_sub(r.reserved.memory.0);
    let free = format!(
        "free {} cores, {}",
        format::cpu_cores(quorate_core::units::CpuMillis(free_cpu)),
        format::memory_size(quorate_core::units::MemoryMib(free_memory))
    );
    if n.state != NodeState::Alive {
        (Severity::Critical, format!("it is {}", nodes::state_name(n)))
    } else if n.witness {
        (Severity::Critical, "a witness hosts nothing".into())
    } else if !n.schedulable {
        (Severity::Warning, "nothing new is placed there (cordoned)".into())
    } else if free_cpu < cpu || free_memory < memory {
        (Severity::Warning, format!("does not fit: {free}"))
    } else {
        (Severity::Ok, format!("{free}, {}", format::count_noun(n.instances as usize, "instance")))
    }
}

pub(crate) fn on_key(app: &mut App, mut picker: Picker, chord: Chord) -> Vec<CockpitRequest> {
    if chord.is_key("esc") || chord.is_key("q") {
        return Vec::new();
    }
    if chord.is_key("enter") {
        match picker.choices.get(picker.selected) {
            Some(choice)
                if choice.level < Severity::Critical
                    || !matches!(choice.action, PickedAction::Migrate(..)) =>
            {
                return run_picked(app, choice.action.clone(), chord);
            }
            Some(choice) => {
                let text = format!("{} cannot be chosen: {}", choice.name, choice.text);
                app.show_notice(Severity::Warning, text);
            }
            None => return Vec::new(),
        }
    } else if chord.is_key("j") || chord.is_key("down") {
        picker.selected = (picker.selected + 1).min(picker.choices.len().saturating_sub(1));
    } else if chord.is_key("k") || chord.is_key("up") {
        picker.selected = picker.selected.saturating_sub(1);
    }
    app.popups.push(Popup::Picker(picker));
    Vec::new()
}

fn run_picked(app: &mut App, next: PickedAction, chord: Chord) -> Vec<CockpitRequest> {
    match next {
        PickedAction::PickTarget(slot, from) => {
            if let Some(view) = app.view.clone() {
                app.popups.push(Popup::Picker(Picker::of_targets(slot, from, &view)));
            }
            Vec::new()
        }
        PickedAction::Migrate(slot, from, to) => {
            actions::ask_migrate(app, slot, from, to, chord);
            Vec::new()
        }
        PickedAction::AskAboutNode(cmd, node) => actions::ask_about_node(app, cmd, &node, chord),
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, picker: &Picker) {
    let height = (picker.choices.len() as u16).saturating_add(2).min(area.height.saturating_sub(2)).max(3);
    let title = format!("{}   enter picks, esc cancels", picker.title);
    let inner = canvas.draw_box(centered_area(area, 72, height), &title, TextRole::Accent);
    let rows = usize::from(inner.height);
    let skip = picker.selected.saturating_sub(rows.saturating_sub(1));
    for (row, choice) in picker.choices.iter().skip(skip).take(rows).enumerate() {
        let line = Line::from(vec![
            canvas.styled_span(format!("{:<14} ", choice.name), TextRole::Title),
            canvas.styled_span(choice.text.clone(), level_role(choice.level)),
        ]);
        canvas.draw_line(inner, row as u16, &line);
        if skip + row == picker.selected {
            canvas.restyle_area(Rect { y: inner.y + row as u16, height: 1, ..inner }, TextRole::Selected);
        }
    }
}
