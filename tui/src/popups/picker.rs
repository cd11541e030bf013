//! A list to pick from: the node, instance or version that a command is about, a column to sort by, an alert to look at.
//! What changes anything asks for confirmation afterwards.

use quorate_core::ids::{NodeId, ServiceName, SlotId};
use quorate_core::view::{
    ClusterView, NodeState, NodeView, ServiceView, Severity, VersionView, operator_name,
};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions;
use crate::app::App;
use crate::canvas::{Canvas, centered_area};
use crate::commands::{self, UiCommand};
use crate::format;
use crate::keymap::Chord;
use crate::mouse::ClickTarget;
use crate::msg::CockpitRequest;
use crate::popups::Popup;
use crate::rows::{RowSubject, TableRow, instances, level_role, nodes, operations};
use crate::table_model::TableId;
use crate::target;
use crate::theme::TextRole;
use crate::update;

/// What a choice leads to.
#[derive(Debug, Clone)]
enum PickedAction {
    /// This instance moves: where to is asked next.
    PickTarget(SlotId, Option<NodeId>),
    /// Asks whether to move it there; without a node the planner chooses.
    Migrate(SlotId, Option<NodeId>, Option<NodeId>),
    /// Asks whether to fence or attest this node.
    AskAboutNode(UiCommand, NodeId),
    Run(UiCommand, RowSubject),
    RollBack(ServiceName, VersionView),
    AskAboutData(actions::DataDecision),
    Sort(TableId, Option<usize>),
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
    pub selected: usize,
}

/// All that a command would do something to.
pub(crate) fn list_subjects(app: &App, cmd: UiCommand) -> Vec<RowSubject> {
    let (entry, Some(view)) = (commands::entry_of(cmd), &app.view) else { return Vec::new() };
    let takes = |kind: u16| entry.any_of & kind != 0 && entry.is_available_in(app.command_context() | kind);
    let mut subjects = Vec::new();
    if takes(commands::SERVICE) {
        subjects.extend(view.services.keys().cloned().map(RowSubject::Service));
    }
    if takes(commands::NODE) {
        subjects.extend(view.nodes.keys().cloned().map(RowSubject::Node));
    }
    if takes(commands::OPERATION) {
        subjects.extend(view.operations.keys().copied().map(RowSubject::Operation));
    }
    subjects.retain(|subject| app.can_run_on(cmd, subject));
    subjects
}

/// Asks what a command is about, unless only one thing can be meant. On a link that is one of its ends.
pub(crate) fn ask_for_subject(app: &mut App, cmd: UiCommand) -> Vec<CockpitRequest> {
    let mut subjects = list_subjects(app, cmd);
    if let Some(TableRow::Link(link)) = app.current_row() {
        subjects.retain(
            |subject| !matches!(subject, RowSubject::Node(node) if *node != link.from && *node != link.to),
        );
    }
    let entry = commands::entry_of(cmd);
    let verb = entry.typed_name().trim_start_matches("demo-");
    let kind = if entry.needs_node() { "node" } else { "one" };
    let is_repair = matches!(cmd, UiCommand::DemoRestart | UiCommand::DemoThaw | UiCommand::DemoHeal);
    let column = app.board.cursor.node.as_ref().filter(|_| app.is_on_board() && !app.board.is_on_group());
    let is_likely = |subject: &RowSubject| match subject {
        RowSubject::Node(name) if is_repair => app.find_node(name).is_some_and(|node| {
            node.state != NodeState::Alive || !node.observed || (node.isolated && cmd == UiCommand::DemoHeal)
        }),
        RowSubject::Node(name) => Some(name) == column,
        _ => false,
    };
    if subjects.iter().any(is_likely) {
        subjects.retain(is_likely);
    }
    if let [only] = &subjects[..] {
        return update::run_on_subject(app, cmd, only.clone());
    }
    let has_quorum = app.view.as_ref().is_some_and(|view| view.standing.quorum);
    let if_none =
        if has_quorum { format!("{verb} fits no {kind} now") } else { format!("cannot {verb}: no quorum") };
    Picker::of_subjects(app, format!("{} which {kind}", verb.to_uppercase()), cmd, &subjects)
        .open_or_say(app, &if_none);
    Vec::new()
}

/// Its name, how bad it is, and its state in a few words.
pub(crate) fn describe_subject(app: &App, subject: &RowSubject) -> Option<(String, Severity, String)> {
    Some(match subject {
        RowSubject::Node(name) => {
            let node = app.find_node(name)?;
            let (count, leads) = (
                format::count_noun(node.instances as usize, "instance"),
                if node.leader { ", leader" } else { "" },
            );
            (
                name.to_string(),
                nodes::alert_level(node),
                format!("{}, {count}{leads}", nodes::state_name(node)),
            )
        }
        RowSubject::Job(name, _) => {
            app.find_job(name).map(|it| (name.to_string(), it.verdict.level, it.verdict.sentence.clone()))?
        }
        RowSubject::Service(name) => app
            .find_service(name)
            .map(|it| (name.to_string(), it.verdict.level, it.verdict.sentence.clone()))?,
        RowSubject::Instance(key) => app
            .find_instance(key)
            .map(|it| (it.slot.clone(), instances::alert_level(it), it.why.verdict.clone()))?,
        RowSubject::Operation(id) => {
            let operation = app.find_operation(*id)?;
            (
                id.to_string(),
                Severity::Notice,
                format!("{} of {}", operations::kind_name(operation.kind), operation.target),
            )
        }
        RowSubject::Nothing => return None,
    })
}

impl Picker {
    pub fn open_or_say(self, app: &mut App, if_empty: &str) {
        if self.choices.is_empty() {
            return app.show_notice(Severity::Notice, if_empty);
        }
        app.popups.push(Popup::Picker(self));
    }

    fn of_subjects(app: &App, title: String, cmd: UiCommand, subjects: &[RowSubject]) -> Picker {
        let choices = subjects.iter().filter_map(|subject| {
            let (name, level, text) = describe_subject(app, subject)?;
            Some(PickerChoice { name, level, text, action: PickedAction::Run(cmd, subject.clone()) })
        });
        Picker { title, choices: choices.collect(), selected: 0 }
    }

    pub fn of_alerts(app: &App) -> Picker {
        Picker::of_subjects(app, "ALERTS".to_owned(), UiCommand::Why, &app.alerts)
    }

    pub fn of_columns(app: &App) -> Picker {
        let choice = |table: TableId, name: &str, column| PickerChoice {
            name: name.to_lowercase(),
            level: Severity::Ok,
            text: String::new(),
            action: PickedAction::Sort(table, column),
        };
        let choices = app.focused_table().into_iter().flat_map(|table| {
            let heads = table.id.row_kind().column_headers().into_iter().enumerate();
            heads.map(|(column, head)| choice(table.id, head.title, Some(column))).chain([choice(
                table.id,
                "default order",
                None,
            )])
        });
        Picker { title: "SORT by".to_owned(), choices: choices.collect(), selected: 0 }
    }

    pub fn of_versions(service: &ServiceView) -> Picker {
        let choices = actions::earlier_versions(service).map(|version| {
            let changes: Vec<String> =
                actions::describe_rollback(service, version).into_iter().map(|(text, _)| text).collect();
            PickerChoice {
                name: format!("version {}", version.version),
                level: Severity::Notice,
                text: format!(
                    "{} {}: {}",
                    format::date_time(version.at),
                    operator_name(&version.by),
                    changes.join(", ")
                ),
                action: PickedAction::RollBack(service.name.clone(), version.clone()),
            }
        });
        Picker { title: format!("ROLL BACK {} to", service.name), choices: choices.collect(), selected: 0 }
    }

    /// Which data an instance is to have.
    pub fn of_data(decisions: Vec<actions::DataDecision>) -> Picker {
        let choices = decisions.into_iter().map(|decision| PickerChoice {
            name: decision.instance.clone(),
            level: decision.level,
            text: decision.label.clone(),
            action: PickedAction::AskAboutData(decision),
        });
        Picker { title: "WHICH DATA".to_owned(), choices: choices.collect(), selected: 0 }
    }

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
    pub fn of_blocking_nodes(cmd: UiCommand, names: &[NodeId], view: &ClusterView) -> Picker {
        let known = names.iter().filter_map(|name| view.nodes.get(name));
        let choices = known.map(|n| PickerChoice {
            name: n.name.to_string(),
            level: Severity::Notice,
            text: n.why.verdict.clone(),
            action: PickedAction::AskAboutNode(cmd, n.name.clone()),
        });
        let verb = commands::entry_of(cmd).name.to_uppercase();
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
    let numbered = chord.line_number().filter(|at| *at < picker.choices.len());
    picker.selected = numbered.unwrap_or(picker.selected);
    if chord.is_key("enter") || numbered.is_some() {
        match picker.choices.get(picker.selected) {
            Some(choice)
                if choice.level < Severity::Critical
                    || !matches!(choice.action, PickedAction::Migrate(..)) =>
            {
                return run_picked(app, choice.action.clone());
            }
            Some(choice) => {
                let text = format!("{} cannot be chosen: {}", choice.name, choice.text);
                app.show_notice(Severity::Warning, text);
            }
            None => return Vec::new(),
        }
    } else if let Some(at) = super::scroll_by_key(picker.selected, chord, 20, picker.choices.len() + 19) {
        picker.selected = at;
    }
    app.popups.push(Popup::Picker(picker));
    Vec::new()
}

fn run_picked(app: &mut App, next: PickedAction) -> Vec<CockpitRequest> {
    match next {
        PickedAction::PickTarget(slot, from) => actions::choose_target(app, slot, from),
        PickedAction::Migrate(slot, from, to) => actions::ask_migrate(app, slot, from, to, Chord::ENTER),
        PickedAction::AskAboutNode(cmd, node) => {
            return actions::ask_about_node(app, cmd, &node, Chord::ENTER);
        }
        PickedAction::AskAboutData(decision) => actions::ask_about_data(app, decision),
        PickedAction::Run(cmd, subject) => return update::run_on_subject(app, cmd, subject),
        PickedAction::Sort(table, column) => {
            app.table_mut(table).sort_by_column(column);
            app.refresh_tables();
        }
        PickedAction::RollBack(name, version) => {
            if let Some(service) = app.find_service(&name).cloned() {
                actions::ask_rollback(app, &service, &version, Chord::ENTER);
            }
        }
    }
    Vec::new()
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, picker: &Picker) {
    let rows = picker.choices.len().min(usize::from(area.height.saturating_sub(4))).max(1);
    let shown =
        || picker.choices.iter().enumerate().skip(picker.selected.saturating_sub(rows - 1)).take(rows);
    let names = shown().map(|(_, choice)| choice.name.len()).max().unwrap_or(0);
    let width = shown().map(|(_, choice)| names + choice.text.len() + 9).max().unwrap_or(0).clamp(72, 120);
    let title = format!("{}   enter or a number picks, esc cancels", picker.title);
    let inner = canvas.draw_box(centered_area(area, width as u16, rows as u16 + 2), &title, TextRole::Accent);
    for (row, (at, choice)) in inner.rows().zip(shown()) {
        let line = Line::from(vec![
            canvas
                .styled_span(if at < 9 { format!("{}  ", at + 1) } else { "   ".to_owned() }, TextRole::Key),
            canvas.styled_span(format!("{:<names$}  ", choice.name), TextRole::Title),
            canvas.styled_span(format::clean(&choice.text), level_role(choice.level)),
        ]);
        canvas.draw_line(row, 0, &line);
        canvas.on_click(row, ClickTarget::Choice(at));
        if at == picker.selected {
            canvas.restyle_area(row, TextRole::Selected);
        }
    }
}
