//! The command palette: an input line, and below it the matching commands.

use crossterm::event::{KeyCode, KeyEvent};
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::input::TextInput;
use quorate_paint::placement::place_box;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions::deploy::ask_to_deploy_path;
use crate::actions::logs::show_group_logs;
use crate::actions::places::{run_line, run_own_command};
use crate::actions::services::{ask_migrate, ask_scale};
use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::dispatch::{ask_for_subject, run_command, run_on_subject};
use crate::msg::CockpitRequest;
use crate::popup_state::{Offer, OfferedAction, Output, Palette, Popup};
use crate::typed_command::build_palette;
use crate::{commands, navigation, summary};

const VISIBLE_OFFERS: u16 = 12;
const MAX_HISTORY: usize = 50;
const EXAMPLES: &str = "drain NODE, scale SERVICE 5, move SERVICE NODE, instances, configs, attach NODE";

/// Recomputes the palette's offers after its text has changed.
pub(crate) fn refresh_lines(app: &mut App) {
    if let Some(Popup::Palette(palette)) = app.popups.pop_if(|popup| matches!(popup, Popup::Palette(_))) {
        app.popups.push(Popup::Palette(build_palette(app, palette.input)));
    }
}

pub(crate) fn on_key(app: &mut App, mut palette: Palette, key: KeyEvent) -> Vec<CockpitRequest> {
    match (key.code, palette.offers.get(palette.selected)) {
        (KeyCode::Esc, _) => return Vec::new(),
        (KeyCode::Enter, Some(offer)) => {
            app.typed_commands.retain(|earlier| *earlier != offer.text);
            app.typed_commands.insert(0, offer.text.clone());
            app.typed_commands.truncate(MAX_HISTORY);
            return run_offer(app, offer.clone());
        }
        (KeyCode::Up, _)
            if palette.selected == 0 && (palette.recalled > 0 || palette.input.text().is_empty()) =>
        {
            palette = recall_command(app, (palette.recalled + 1).min(app.typed_commands.len()));
        }
        (KeyCode::Down, _) if palette.recalled > 0 => palette = recall_command(app, palette.recalled - 1),
        (KeyCode::Tab, Some(offer)) => {
            // A path continues after a folder.
            let space = if offer.text.ends_with('/') { "" } else { " " };
            palette = build_palette(app, TextInput::with_text(&format!("{}{space}", offer.text)));
        }
        (KeyCode::Down, Some(_)) => palette.selected = (palette.selected + 1).min(palette.offers.len() - 1),
        (KeyCode::Up | KeyCode::BackTab, _) => palette.selected = palette.selected.saturating_sub(1),
        _ if palette.input.type_key(key) => palette = build_palette(app, palette.input),
        _ => {}
    }
    app.popups.push(Popup::Palette(palette));
    Vec::new()
}

fn recall_command(app: &App, recalled: usize) -> Palette {
    let text = app.typed_commands[..recalled].last().map_or("", String::as_str);
    Palette { recalled, ..build_palette(app, TextInput::with_text(text)) }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, palette: &Palette) {
    let title = "COMMANDS   enter runs, tab completes, up recalls, esc closes";
    let inner = canvas.draw_box(place_box(area, 100, VISIBLE_OFFERS + 3), title, TextRole::Accent);
    let typed = match palette.input.text() {
        "" => canvas.styled_span(EXAMPLES, TextRole::Inferred),
        text => canvas.styled_span(text, TextRole::Title),
    };
    canvas.draw_line(inner, 0, &Line::from(vec![canvas.styled_span(": ", TextRole::Key), typed]));
    canvas.place_cursor(inner, 0, palette.input.cursor_column() + 2);
    if palette.offers.is_empty() {
        canvas.draw_text(inner, 1, "no such command or name here; try", TextRole::Warning);
        canvas.draw_text(inner, 2, EXAMPLES, TextRole::Dim);
    }
    let skip = palette.selected.saturating_sub(usize::from(inner.height.saturating_sub(2)));
    for (row, (at, offer)) in inner.rows().skip(1).zip(palette.offers.iter().enumerate().skip(skip)) {
        let role =
            if matches!(offer.action, OfferedAction::Refused) { TextRole::Dim } else { TextRole::Title };
        let line = Line::from(vec![
            canvas.styled_span(
                format!("{:<16} ", canvas.labels.fit_text(&offer.text, usize::from(row.width * 3 / 4))),
                role,
            ),
            canvas.styled_span(format!("{:<7} ", offer.key), TextRole::Key),
            canvas.styled_span(format::clean(&offer.help), TextRole::Dim),
        ]);
        canvas.draw_line(row, 0, &line);
        canvas.on_click(row, ClickTarget::Choice(at));
        if at == palette.selected {
            canvas.restyle_area(row, TextRole::Selected);
        }
    }
}

/// Runs an offer, which opens the same dialog as the command's key.
fn run_offer(app: &mut App, offer: Offer) -> Vec<CockpitRequest> {
    match offer.action {
        OfferedAction::Run(cmd) if commands::entry_of(cmd).is_available_in(app.command_context()) => {
            return run_command(app, cmd, Chord::ENTER);
        }
        OfferedAction::Run(cmd) => return ask_for_subject(app, cmd),
        OfferedAction::RunOn(cmd, subject) => return run_on_subject(app, cmd, subject),
        OfferedAction::GoTo(screen) => navigation::go_to_screen(app, screen),
        OfferedAction::ShowGroupLogs(group) => return show_group_logs(app, &group),
        OfferedAction::Scale(service, replicas) => ask_scale(app, &[service], replicas, Chord::ENTER),
        OfferedAction::Move(slot, from, to) => ask_migrate(app, slot, from, Some(to), Chord::ENTER),
        OfferedAction::RunLine(line) => return run_line(app, &line),
        OfferedAction::RunOwn(command) if app.typing.has_stray_letters() => {
            let text =
                format!("{} was not run: that looked like typing; press esc, and ask again", command.name);
            app.show_notice(Severity::Warning, text);
        }
        OfferedAction::RunOwn(command) => return run_own_command(app, &command),
        OfferedAction::GoToTime(at) => return app.go_to_time(at),
        OfferedAction::Attach(node) => return look_from(app, CockpitRequest::Attach(node)),
        OfferedAction::SwitchCluster(name) => return look_from(app, CockpitRequest::SwitchCluster(name)),
        OfferedAction::ExplainCluster => explain_cluster(app),
        OfferedAction::Complete => {
            let input = TextInput::with_text(&format!("{} ", offer.text));
            app.popups.push(Popup::Palette(build_palette(app, input)));
        }
        OfferedAction::Deploy(input) => ask_to_deploy_path(app, input),
        OfferedAction::UseFolder(folder) => app.deploys.folder = folder,
        OfferedAction::Theme(name) => app.choose_theme(name),
        OfferedAction::Refused => {
            app.show_notice(Severity::Warning, format!("{}: {}", offer.text, offer.help));
        }
    }
    Vec::new()
}

/// Asks for the views of another node or cluster, and returns to the present to show them.
fn look_from(app: &mut App, request: CockpitRequest) -> Vec<CockpitRequest> {
    let ends_demo = app.settings.leaving_ends_all && matches!(request, CockpitRequest::SwitchCluster(_));
    let denial =
        ends_demo.then(|| "this cockpit runs a demo; open another with quorate --context NAME".to_owned());
    let hides_deploy = app.deploys.running.is_some() && matches!(request, CockpitRequest::SwitchCluster(_));
    let denial = denial.or_else(|| hides_deploy.then(|| "a deploy is in progress".to_owned()));
    if let Some(why) = app.explain_detached().or(denial) {
        app.show_notice(Severity::Warning, format!("cannot switch: {why}"));
        return Vec::new();
    }
    if app.frozen {
        app.leave_past();
        app.frozen = false;
    }
    if let CockpitRequest::Attach(node) = &request {
        app.show_notice(Severity::Notice, format!("attaching to {node}"));
        app.wanted_node = Some(node.clone());
    }
    vec![request]
}

pub(super) fn explain_cluster(app: &mut App) {
    let answer = summary::explain_cluster(app).map(Ok);
    app.popups.push(Popup::Output(Output { title: "WHY cluster".to_owned(), request: 0, answer, scroll: 0 }));
}
