//! Actions on the rows of places, commands of the command line, and the operator's own commands.

use quorate_model::ids::NodeId;
use quorate_paint::chord::Chord;
use quorate_paint::input::TextInput;
use quorate_view::Severity;

use crate::actions::backups::pick_backup;
use crate::actions::configs::list_edit_choices;
use crate::actions::confirm::ask_confirmation;
use crate::actions::primaries::describe_way_back;
use crate::app::App;
use crate::commands::Confirmation;
use crate::hidden_input::HiddenInput;
use crate::msg::{CockpitRequest, Program};
use crate::places::command_lines::{CommandLine, Impact, SET_VARIABLE, find_form};
use crate::places::{Place, PlaceRow};
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popup_state::picker::{PickedAction, Picker, PickerChoice};
use crate::popup_state::{Output, Popup, Prompt, PromptKind};
use crate::preferences::OwnCommand;
use crate::rows::RowSubject;

/// Marks the argument of an action whose end the operator types.
const ASKED: &str = "...";

/// Opens the menu of a row's actions, or shows the row in full if it has none.
pub(crate) fn open_row(app: &mut App, place: Place, row: &PlaceRow) {
    if place == Place::Backups && app.can_restore(&RowSubject::Nothing) {
        return pick_backup(app);
    }
    let choices =
        place.entry().actions.iter().filter(|_| row.has_actions()).filter_map(|(label, template)| {
            let words: Vec<&str> = template.split(' ').collect();
            let form = find_form(&words)?;
            // A value is filled in after splitting, and never searched for placeholders, so it stays one argument.
            let fill = |word: &&str| {
                let parts = word.trim_end_matches(ASKED).split(['{', '}']).enumerate();
                parts
                    .map(|(at, part)| match part.parse() {
                        Ok(column) if at % 2 == 1 => row.text_at(column),
                        _ => part.to_owned(),
                    })
                    .collect()
            };
            let arguments = words[form.words.split(' ').count()..].iter().map(fill).collect();
            let line = CommandLine { form, arguments, is_literal: true };
            let is_open = template.ends_with(ASKED);
            let text = format!(
                "{}{}",
                line.to_shell_line().trim_end_matches("''"),
                if is_open { ASKED } else { "" }
            );
            let level = if form.impact == Impact::Final { Severity::Warning } else { Severity::Notice };
            let action = if is_open { PickedAction::CompleteLine(line) } else { PickedAction::RunLine(line) };
            Some(PickerChoice { name: (*label).to_owned(), level, text, action })
        });
    let mut choices: Vec<_> = choices.collect();
    choices.extend(list_edit_choices(app, place, row));
    if place == Place::Groups {
        let name = "list its services".to_owned();
        let text = String::new();
        choices.insert(
            0,
            PickerChoice {
                name,
                level: Severity::Notice,
                text,
                action: PickedAction::ShowGroup(row.text_at(0)),
            },
        );
    }
    if choices.is_empty() {
        let fields = place.entry().columns.iter().enumerate();
        let text = fields
            .map(|(at, (title, _))| format!("{title:<13}{}\n", row.shown_text(at, &app.clock)))
            .collect();
        let title = place.entry().names[0].to_uppercase();
        return app.popups.push(Popup::Output(Output {
            title,
            request: 0,
            answer: Some(Ok(text)),
            scroll: 0,
        }));
    }
    app.popups.push(Popup::Picker(Picker {
        title: quorate_paint::format::clean(&row.id()),
        choices,
        selected: 0,
    }));
}

/// Asks for the end of a command's last argument.
pub(crate) fn prompt_argument(app: &mut App, line: CommandLine) {
    match app.explain_missing_right(line.form.act) {
        Some(why) => app.show_notice(Severity::Warning, format!("cannot {}: {why}", line.form.help)),
        None => app
            .popups
            .push(Popup::Prompt(Prompt { kind: PromptKind::Argument(line), input: TextInput::default() })),
    }
}

/// Runs a command that only reads, or asks for confirmation of one that changes the cluster.
pub(crate) fn run_line(app: &mut App, line: &CommandLine) -> Vec<CockpitRequest> {
    let form = line.form;
    let denial =
        app.explain_missing_right(form.act).or(app.past.as_ref().map(|_| "this is the past".to_owned()));
    if let Some(why) = denial.or_else(|| app.explain_detached()) {
        app.show_notice(Severity::Warning, format!("cannot {}: {why}", form.help));
        return Vec::new();
    }
    if form.impact == Impact::Read {
        return show_output(app, line.to_shell_line(), Program::Quorate(line.to_words()));
    }
    if form.words == SET_VARIABLE {
        let kind = PromptKind::Value(line.clone(), HiddenInput::default());
        app.popups.push(Popup::Prompt(Prompt { kind, input: TextInput::default() }));
    } else {
        confirm_line(app, line, None);
    }
    Vec::new()
}

pub(crate) fn confirm_line(app: &mut App, line: &CommandLine, input: Option<HiddenInput>) {
    let form = line.form;
    let action = ConfirmedAction::Program {
        what: format!("{}: {}", form.help, line.arguments.join(" ")),
        shell_line: line.to_shell_line(),
        words: line.to_words(),
        has_plan: form.impact == Impact::Planned || form.words == "leave",
    };
    let impact =
        if line.arguments.iter().any(|word| word == "--accept-loss") { Impact::Final } else { form.impact };
    let confirmation = if impact == Impact::Final { Confirmation::TypeName } else { Confirmation::PressY };
    let mut dialog = Dialog::new(form.words.to_uppercase(), confirmation, Chord::ENTER, vec![action]);
    let is_typable = |name: &&String| name.len() <= 40 && name.chars().all(|c| c.is_ascii_graphic());
    dialog.name_to_type = line.arguments.first().filter(is_typable).map_or("yes", String::as_str).to_owned();
    let switched =
        line.arguments.first().filter(|_| form.words == "switchover").and_then(|name| name.parse().ok());
    let undo = match (impact, switched) {
        (Impact::Final, _) => "none".to_owned(),
        (_, Some(service)) => describe_way_back(app, &service),
        (Impact::Planned, None) => "change it back in the same way".to_owned(),
        (Impact::Change | Impact::Read, None) => "none is recorded".to_owned(),
    };
    dialog.input = input;
    ask_confirmation(app, dialog, &line.arguments, &undo);
}

/// Runs one of the operator's own commands, with the selection in its environment.
pub(crate) fn run_own_command(app: &mut App, command: &OwnCommand) -> Vec<CockpitRequest> {
    // The cockpit cannot tell whether such a command changes anything.
    let denial = app.settings.is_read_only.then(|| "this cockpit is read-only".to_owned());
    // The selection of a past view may name a process that is now another one.
    let denial = denial.or_else(|| app.past.as_ref().map(|_| "this is the past".to_owned()));
    if let Some(why) = denial.or_else(|| app.explain_detached()) {
        app.show_notice(Severity::Warning, format!("cannot run {}: {why}", command.name));
        return Vec::new();
    }
    let subject = app.current_subject();
    let instances = app.instances_under(&subject);
    let instance = instances.first().filter(|_| instances.len() == 1);
    let node = match &subject {
        RowSubject::Node(node) => Some(node),
        _ => instance.and_then(|it| it.node.as_ref()),
    };
    let service = match &subject {
        RowSubject::Job(name, _) => Some(name),
        _ => app.service_under(&subject).map(|it| &it.name),
    };
    let host = node.and_then(|name| app.find_node(name)?.segments.first()).map(|it| it.host.to_string());
    let selection = [
        ("SELECTED_NODE", node.map(NodeId::to_string)),
        ("SELECTED_HOST", host),
        ("SELECTED_SERVICE", service.map(ToString::to_string)),
        ("SELECTED_INSTANCE", instance.map(|it| it.slot.clone())),
        ("SELECTED_PID", instance.and_then(|it| it.pid).map(|pid| pid.to_string())),
    ];
    if let Some((name, _)) =
        selection.iter().find(|(name, value)| value.is_none() && command.run.contains(name))
    {
        app.show_notice(
            Severity::Warning,
            format!("{} needs ${name}, which the selected row does not have", command.name),
        );
        return Vec::new();
    }
    let variables =
        selection.into_iter().map(|(name, value)| (name.to_owned(), value.unwrap_or_default())).collect();
    let program = Program::Shell { script: command.run.clone(), variables };
    if command.is_interactive {
        return vec![CockpitRequest::LendTerminal(program)];
    }
    show_output(app, command.name.clone(), program)
}

fn show_output(app: &mut App, title: String, program: Program) -> Vec<CockpitRequest> {
    let id = app.next_request_id();
    app.popups.push(Popup::Output(Output { title, request: id, answer: None, scroll: 0 }));
    vec![CockpitRequest::Run { id, program }]
}
