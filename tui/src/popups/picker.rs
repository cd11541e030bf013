//! A list to pick from: the node, instance or version for a command, a column to sort by, or an alert to inspect. A
//! choice that changes the cluster is confirmed afterwards.

use crossterm::event::KeyEvent;
use quorate_paint::chord::{Chord, scroll_by_key};
use quorate_paint::format;
use quorate_paint::placement::{largest_area, place_box, text_box_width};
use quorate_paint::surface::split_top;
use quorate_paint::theme::TextRole;
use quorate_state::plan_report::ChoiceAction;
use quorate_status::RemedyInput;
use quorate_status::decisions::{find_for_action, find_offered};
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions::backups::ask_restore;
use crate::actions::configs::open_config_editor;
use crate::actions::data::ask_about_data;
use crate::actions::nodes::ask_about_node;
use crate::actions::places::{prompt_argument, run_line};
use crate::actions::primaries::ask_switchover;
use crate::actions::services::{ask_migrate, choose_target};
use crate::actions::versions::ask_rollback;
use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::commands::UiCommand;
use crate::dispatch::run_on_subject;
use crate::location::ScreenId;
use crate::msg::CockpitRequest;
use crate::navigation::go_to_screen;
use crate::popup_state::Popup;
use crate::popup_state::picker::{PickedAction, Picker};
use crate::popups::choices::{titled_lines, word_table};
use crate::releases::actions::ask_release_rollback;
use crate::rows::level_role;
use crate::subjects::subject_picker;
use crate::table_model::TableId;
use crate::typing::KeyKind;

/// The lines that are searched for a decision, which bounds the work for a long list.
const MAX_SEARCHED_LINES: usize = 9;
/// A table of choices is left out if it would leave the list fewer lines than this.
const MIN_LISTED_LINES: usize = 3;

pub(crate) fn on_key(app: &mut App, mut picker: Picker, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    if chord.is_key("esc") || chord.is_key("q") {
        return Vec::new();
    }
    let numbered = chord
        .line_number()
        .and_then(|line| (0..picker.choices.len()).find(|at| picker.digit_of(*at) == Some(line + 1)));
    picker.selected = numbered.unwrap_or(picker.selected);
    // A few choices act at once, such as an editor or a test message to everybody on call.
    if app.typing.has_stray_letters() {
        app.show_notice(
            Severity::Warning,
            "nothing was chosen: that looked like typing; press esc, and ask again",
        );
        return Vec::new();
    }
    if chord.is_key("enter") || numbered.is_some() {
        match picker.choices.get(picker.selected) {
            Some(choice)
                if choice.level < Severity::Critical
                    || !matches!(choice.action, PickedAction::Migrate(..) | PickedAction::SwitchOver(..)) =>
            {
                return run_picked(app, choice.action.clone());
            }
            Some(choice) => {
                let text = format!("{} cannot be chosen: {}", choice.name, choice.text);
                app.show_notice(Severity::Warning, text);
            }
            None => app.show_notice(Severity::Notice, "nothing is selected; choose with the arrows"),
        }
    } else if let Some(at) = scroll_by_key(picker.selected, chord, 20, picker.choices.len() + 19) {
        picker.selected = at;
    } else if matches!(KeyKind::of(key), KeyKind::Character(character) if !character.is_ascii_digit()) {
        return Vec::new();
    }
    app.popups.push(Popup::Picker(picker));
    Vec::new()
}

fn run_picked(app: &mut App, next: PickedAction) -> Vec<CockpitRequest> {
    match next {
        PickedAction::PickTarget(slot, from) => choose_target(app, slot, from),
        PickedAction::Migrate(slot, from, to) => ask_migrate(app, slot, from, to, Chord::ENTER),
        PickedAction::SwitchOver(service, member) => ask_switchover(app, &service, &member, Chord::ENTER),
        PickedAction::AskAboutNode(cmd, node) => {
            return ask_about_node(app, cmd, &node, Chord::ENTER);
        }
        PickedAction::AskAboutData(decision) => ask_about_data(app, decision),
        PickedAction::Restore(instance, backup) => ask_restore(app, &instance, &backup),
        PickedAction::Run(cmd, subject) => return run_on_subject(app, cmd, subject),
        PickedAction::ListAlerts(subjects) => {
            let picker = subject_picker(app, "ALERTS".to_owned(), UiCommand::Why, &subjects);
            app.open_picker(picker, "nothing needs attention");
        }
        PickedAction::ExplainCluster => super::palette::explain_cluster(app),
        PickedAction::RunLine(line) => return run_line(app, &line),
        PickedAction::CompleteLine(line) => prompt_argument(app, line),
        PickedAction::EditConfig(edit) => return open_config_editor(app, edit),
        PickedAction::ShowGroup(group) => {
            app.table_mut(TableId::Services).set_filter(&format!("group:{group}"));
            go_to_screen(app, ScreenId::Services);
        }
        PickedAction::Sort(table, column) => {
            app.table_mut(table).sort_by_column(column);
            app.refresh_tables();
        }
        PickedAction::RollBackProject(project, to, backup) => {
            ask_release_rollback(app, &project, to, backup.as_deref(), Chord::ENTER);
        }
        PickedAction::RollBack(name, version) => {
            if let Some(service) = app.find_service(&name).cloned() {
                ask_rollback(app, &service, &version, Chord::ENTER);
            }
        }
    }
    Vec::new()
}

/// Renders the decision that the selected line is about. Each row has the digit of its line as its key.
fn decision_lines(app: &App, picker: &Picker, width: usize) -> Vec<Line<'static>> {
    let chosen = picker.choices.get(picker.selected).and_then(|line| line.action.to_choice());
    let find_decision = |choice: &ChoiceAction| find_for_action(app.view.as_deref()?, choice);
    let decision = chosen.as_ref().and_then(find_decision).or_else(|| {
        picker
            .choices
            .iter()
            .take(MAX_SEARCHED_LINES)
            .find_map(|line| find_decision(&line.action.to_choice()?))
    });
    let Some(decision) = decision else { return Vec::new() };
    let mut table = word_table(app, decision);
    for row in &mut table.rows {
        let digit = picker.find_line(&row.choice).and_then(|at| picker.digit_of(at));
        row.input = digit.map(|digit| RemedyInput::Key(digit.to_string()));
    }
    let mut lines = titled_lines(app, &table, chosen.as_ref(), width);
    lines.push(Line::default());
    lines
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, picker: &Picker) {
    let table_width = text_box_width(area.width);
    let room = usize::from(largest_area(area).height.saturating_sub(2));
    let mut table = decision_lines(app, picker, usize::from(table_width.saturating_sub(4)));
    if table.len() + picker.choices.len().min(MIN_LISTED_LINES) > room {
        table.clear();
    }
    // The list tells the size and age of each copy. Of an empty folder it says no more than the table.
    let sole_choice = picker.choices.first().filter(|_| picker.choices.len() == 1);
    let is_table_enough = !table.is_empty()
        && sole_choice.and_then(|line| line.action.to_choice()).is_some_and(|choice| {
            matches!(choice, ChoiceAction::StartEmpty { .. })
                && app.view.as_deref().is_some_and(|view| find_offered(view, &choice).is_some())
        });
    let rows = if is_table_enough {
        table.pop();
        0
    } else {
        picker.choices.len().min(room - table.len()).max(1)
    };
    let skip =
        if picker.selected < picker.choices.len() { (picker.selected + 1).saturating_sub(rows) } else { 0 };
    let shown = || picker.choices.iter().enumerate().skip(skip).take(rows);
    let labels = canvas.labels;
    let label_of = |name: &str| labels.fit_text(name, usize::from(area.width / 2));
    let names = shown().map(|(_, choice)| label_of(&choice.name).chars().count()).max().unwrap_or(0);
    let width =
        shown().map(|(_, choice)| names + choice.text.len() + 9).max().unwrap_or(0).clamp(72, 120) as u16;
    let width = if table.is_empty() { width } else { width.max(table_width) };
    let keys = if picker.selected < picker.choices.len() { "enter or a number" } else { "a number" };
    let title = format!("{}   {keys} picks, esc cancels", picker.title);
    let height = (table.len() + rows + 2) as u16;
    let inner = canvas.draw_box(place_box(area, width, height), &title, TextRole::Accent);
    let (top, list) = split_top(inner, table.len() as u16);
    canvas.draw_lines(top, &table, 0);
    if is_table_enough {
        // The second span of a choice is its key, and only the one line of the picker has a key.
        let has_key = |line: &Line<'_>| line.spans.get(1).is_some_and(|key| key.content.trim() == "1");
        for (row, _) in top.rows().zip(&table).filter(|(_, line)| has_key(line)) {
            canvas.on_click(row, ClickTarget::Choice(0));
        }
    }
    for (row, (at, choice)) in list.rows().zip(shown()) {
        let line = Line::from(vec![
            canvas.styled_span(
                picker.digit_of(at).map_or_else(|| "   ".to_owned(), |digit| format!("{digit}  ")),
                TextRole::Key,
            ),
            canvas.styled_span(format!("{:<names$}  ", label_of(&choice.name)), TextRole::Title),
            canvas.styled_span(format::clean(&choice.text), level_role(choice.level)),
        ]);
        canvas.draw_line(row, 0, &line);
        canvas.on_click(row, ClickTarget::Choice(at));
        if at == picker.selected {
            canvas.restyle_area(row, TextRole::Selected);
        }
    }
}
