//! The help popup. Its first page has the keys for the selection, the screens and the signs. The second lists all commands of the
//! registry by topic, and those that do not apply to the selection are dim.

use quorate_paint::chord::{Chord, scroll_by_key};
use quorate_paint::format;
use quorate_paint::surface::centered_area;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::Canvas;
use crate::command_table::ALL;
use crate::commands;
use crate::commands::{
    ANY, CommandEntry, Confirmation, DEMO, INSTANCE, JOB, LIST, LOG, NODE, PAST, SERVICE, SIM, UiCommand,
};
use crate::dispatch::run_command;
use crate::msg::CockpitRequest;
use crate::popup_state::{Help, Popup};
use crate::typed_places::list_named_offers;

pub(crate) fn on_key(app: &mut App, mut help: Help, chord: Chord) -> Vec<CockpitRequest> {
    let area = popup_area(app.size);
    let lines = help_lines(app, &help).len();
    if let Some(scroll) = scroll_by_key(help.scroll, chord, usize::from(area.height.saturating_sub(2)), lines)
    {
        help.scroll = scroll;
        app.popups.push(Popup::Help(help));
    } else if !help.lists_all
        && (chord.is_any_of(&["?", "f1"]) || app.keymap.single_key(UiCommand::Help) == Some(chord))
    {
        app.popups.push(Popup::Help(Help { lists_all: true, scroll: 0, ..help }));
    } else if chord.is_any_of(&["/", ":"]) {
        return run_command(app, UiCommand::Palette, chord);
    } else if !chord.is_any_of(&["esc", "q", "?", "f1", "enter"]) {
        app.show_notice(Severity::Notice, "/ searches the commands and runs one; esc closes the help");
        app.popups.push(Popup::Help(help));
    }
    Vec::new()
}

/// Below this width, command names are omitted to leave room for the descriptions.
const NAMES_MIN_WIDTH: u16 = 100;

fn popup_area(size: (u16, u16)) -> Rect {
    centered_area(Rect { x: 0, y: 0, width: size.0, height: size.1 }, 120, size.1.saturating_sub(2))
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, help: &Help) {
    let lines = help_lines(app, help);
    let full = popup_area(app.size).intersection(area);
    let last = lines.len().min(help.scroll + usize::from(full.height.saturating_sub(2)));
    let (title, area) = if help.lists_all {
        let place = format!("lines {} to {last} of {}", help.scroll + 1, lines.len());
        (format!("ALL COMMANDS   / searches, j/k scroll, esc closes   {place}"), full)
    } else {
        let title = "HELP   ? lists all commands, / searches, esc closes".to_owned();
        (title, centered_area(full, OVERVIEW_WIDTH, lines.len() as u16 + 2))
    };
    let inner = canvas.draw_box(area, &title, TextRole::Accent);
    canvas.draw_lines(inner, &lines, help.scroll);
}

const OVERVIEW_WIDTH: u16 = 80;
/// The width of each of the two columns of the first page.
const OVERVIEW_COLUMN: usize = 38;

/// The first page has so many keys, which fill it on a screen of 24 rows.
const MAX_MAIN_KEYS: usize = 16;

/// Keys with their words, the most important first.
type KeyList = &'static [(UiCommand, &'static str)];

const FIRST_KEYS: KeyList = &[
    (UiCommand::Actions, "actions for the selection"),
    (UiCommand::Back, "back; the arrows move"),
    (UiCommand::Why, "why it runs or waits"),
];
const SERVICE_KEYS: KeyList = &[
    (UiCommand::ShowLogs, "follow its log"),
    (UiCommand::Restart, "restart it"),
    (UiCommand::Stop, "stop it"),
    (UiCommand::Shell, "open a shell in it"),
    (UiCommand::Migrate, "move it to another node"),
    (UiCommand::Rollback, "releases; roll back"),
    (UiCommand::BackUp, "back up now"),
];
const NODE_KEYS: KeyList = &[
    (UiCommand::Drain, "move everything off it"),
    (UiCommand::Cordon, "place nothing new on it"),
    (UiCommand::Uncordon, "end a cordon or a drain"),
    (UiCommand::Fence, "power it off"),
    (UiCommand::WhatIf, "what follows if it dies"),
];
const JOB_KEYS: KeyList = &[
    (UiCommand::ShowLogs, "follow its log"),
    (UiCommand::RunJob, "run it now"),
    (UiCommand::PauseJob, "pause its schedule"),
    (UiCommand::CancelRun, "cancel its run"),
];
const GENERAL_KEYS: KeyList = &[
    (UiCommand::Alerts, "what needs attention"),
    (UiCommand::Graphs, "graphs of the last week"),
    (UiCommand::Deploy, "deploy a service"),
    (UiCommand::Backups, "backups; restore one"),
    (UiCommand::Incidents, "past incidents"),
    (UiCommand::Silence, "silence its alerts"),
    (UiCommand::Filter, "filter the list"),
    (UiCommand::PastBack, "go back in time"),
];
const LAST_KEYS: KeyList = &[(UiCommand::Palette, "type a command or a list"), (UiCommand::Leave, "leave")];

/// Lists the keys of the first page: those of the selection, and then the general ones that have room.
fn list_main_keys(app: &App, help: &Help) -> Vec<(UiCommand, &'static str)> {
    let is_one_host = app.has_one_host();
    let of_selection = match help.context {
        context if context & JOB != 0 => JOB_KEYS,
        context if context & (SERVICE | INSTANCE | commands::GROUP) != 0 => SERVICE_KEYS,
        context if context & NODE != 0 && !is_one_host => NODE_KEYS,
        _ => &[],
    };
    let applies = |(cmd, _): &(UiCommand, &str)| {
        commands::entry_of(*cmd).none_of & help.context & SIM == 0
            && app.explain_missing_right(cmd.required_act()).is_none()
            && !(is_one_host && *cmd == UiCommand::Migrate)
    };
    let keys = [FIRST_KEYS, of_selection, GENERAL_KEYS].into_iter().flatten().copied().filter(applies);
    keys.take(MAX_MAIN_KEYS - LAST_KEYS.len()).chain(LAST_KEYS.iter().copied()).collect()
}

/// The first page in a log has the log's own keys, because some of them mean something else on other screens.
fn log_key_lines(app: &App, help: &Help) -> Vec<Line<'static>> {
    let of_log = ALL.iter().filter(|entry| entry.any_of == LOG && entry.is_available_in(help.context));
    let keys = of_log.map(|entry| (entry.cmd, entry.help)).chain([
        (UiCommand::Top, "go to the oldest line; the arrows scroll"),
        (UiCommand::Bottom, "go to the newest line"),
        (UiCommand::Back, "return to the previous screen"),
    ]);
    let room = usize::from(OVERVIEW_WIDTH.min(app.size.0)).saturating_sub(11).max(1);
    let mut out = vec![heading_line(app, "KEYS OF THE LOG")];
    for (cmd, words) in keys {
        let mut key = app.keymap.name_key(cmd);
        for text in format::wrap_text(words, room) {
            out.push(Line::from(vec![
                Span::styled(format!("{:<6} ", std::mem::take(&mut key)), app.theme.style_for(TextRole::Key)),
                Span::styled(text, app.theme.style_for(TextRole::Base)),
            ]));
        }
    }
    out
}

fn help_lines(app: &App, help: &Help) -> Vec<Line<'static>> {
    if help.lists_all {
        full_list_lines(app, help)
    } else if help.context & LOG != 0 {
        log_key_lines(app, help)
    } else {
        overview_lines(app, help)
    }
}

fn overview_lines(app: &App, help: &Help) -> Vec<Line<'static>> {
    let key_of = |cmd| app.keymap.name_key(cmd);
    let mut out = vec![heading_line(app, "KEYS")];
    let keys = list_main_keys(app, help).into_iter().map(|(cmd, words)| (key_of(cmd), TextRole::Key, words));
    out.extend(column_lines(app, 2, 7, keys.collect()));
    // With 24 rows, the page fits only without empty lines.
    let gap = || (app.size.1 >= 26).then(Line::default);
    out.extend(gap());
    out.push(heading_line(app, "SCREENS"));
    let is_of_cluster = |cmd| matches!(cmd, UiCommand::Links | UiCommand::Fencing | UiCommand::Raft);
    let screens = ALL[..=UiCommand::Jobs as usize].iter();
    let screens = screens.filter(|entry| !(app.has_one_host() && is_of_cluster(entry.cmd)));
    let screens = screens.map(|entry| (key_of(entry.cmd), TextRole::Key, entry.typed_name()));
    out.extend(column_lines(app, 5, 2, screens.collect()));
    out.extend(gap());
    out.push(heading_line(app, "SIGNS"));
    let g = app.theme.glyphs;
    let mut signs = vec![
        (format!("{} {}", g.ok, g.notice), TextRole::Ok, "healthy; worth noting"),
        (format!("{} {}", g.warning, g.critical), TextRole::Warning, "waiting or degraded; down"),
    ];
    let of_cluster = [
        (format!("{} {}", g.leader, g.voter), TextRole::Ok, "the leader; another voter"),
        (format!("{} {}", g.lost, g.non_voter), TextRole::Title, "a lost node; one without a vote"),
        (format!("{0}{0}{1}{2}", g.voter, g.separator, g.lost), TextRole::Title, "a quorum reaches the bar"),
        ("?".to_owned(), TextRole::Inferred, "inferred, not seen from here"),
        (g.primary.to_owned(), TextRole::Title, "the primary"),
        (g.address.to_owned(), TextRole::Title, "holds the service's address"),
        (g.newest_data.to_owned(), TextRole::Title, "the newest data"),
        (g.copy.to_owned(), TextRole::Title, "a copy, with its age"),
        ("+".to_owned(), TextRole::Title, "several services in one row"),
        ("(a/0)".to_owned(), TextRole::Title, "ran on this lost node"),
        (g.left_arrow.to_owned(), TextRole::Title, "just came from a lost node"),
    ];
    if app.has_one_host() {
        signs.push((format!("{} {}", g.closed, g.opened), TextRole::Accent, "a project, closed or open"));
        signs.push(("#41".to_owned(), TextRole::Title, "the number of a release"));
        signs.push(("2/3".to_owned(), TextRole::Title, "healthy of wanted instances"));
    } else {
        signs.extend(of_cluster);
    }
    signs.push((format!("{} ~", g.steady), TextRole::Title, "last hour: well; planned work"));
    out.extend(column_lines(app, 2, 7, signs));
    out
}

/// Arranges signs with their words in columns. A narrow screen gets fewer columns, and scrolls.
fn column_lines(
    app: &App,
    columns: usize,
    sign_width: usize,
    items: Vec<(String, TextRole, &'static str)>,
) -> Vec<Line<'static>> {
    let column_width = 2 * OVERVIEW_COLUMN / columns;
    let fitting = (usize::from(app.size.0).saturating_sub(4) / column_width).clamp(1, columns);
    let spans_of = |(sign, role, words): &(String, TextRole, &'static str)| {
        let sign = format!("{:<sign_width$}", format!("{sign} "));
        let room = column_width.saturating_sub(sign.chars().count());
        [
            Span::styled(sign, app.theme.style_for(*role)),
            Span::styled(format!("{words:<room$}"), app.theme.style_for(TextRole::Base)),
        ]
    };
    items.chunks(fitting).map(|row| Line::from(row.iter().flat_map(spans_of).collect::<Vec<_>>())).collect()
}

/// The headings of the full list, each with the context flags that stand for it.
const TOPICS: [(&str, u16); 11] = [
    ("LOGS", LOG),
    ("SIMULATION", SIM),
    ("SERVICES AND INSTANCES", SERVICE | INSTANCE),
    ("NODES", NODE),
    ("JOBS", JOB),
    ("GRAPHS", commands::CHARTS),
    ("SCREENS", 0),
    ("THE PAST", PAST),
    ("MOVING AROUND AND LISTS", LIST),
    ("FAULTS IN THE DEMO", DEMO),
    ("GENERAL", ANY),
];

fn topic_of(entry: &CommandEntry) -> u16 {
    use UiCommand as C;
    match entry.cmd {
        _ if entry.all_of != 0 => entry.all_of,
        C::PastBack | C::PastJumpBack | C::PastIncident => PAST,
        cmd if cmd == C::Graphs || entry.any_of == commands::CHARTS => commands::CHARTS,
        C::Down
        | C::Up
        | C::PageDown
        | C::PageUp
        | C::Top
        | C::Bottom
        | C::Actions
        | C::Back
        | C::NextPane
        | C::PreviousPane => LIST,
        C::Deploy | C::Cancel => SERVICE | INSTANCE,
        cmd if cmd as usize <= C::Alerts as usize => 0,
        _ if entry.any_of & SERVICE != 0 => SERVICE | INSTANCE,
        _ => [LOG, NODE, JOB, LIST].into_iter().find(|flag| entry.any_of & flag != 0).unwrap_or(ANY),
    }
}

fn full_list_lines(app: &App, help: &Help) -> Vec<Line<'static>> {
    // A simulation lists playback commands and no changes; any other cluster lists no playback commands.
    let sim = help.context & SIM != 0;
    let known =
        ALL.iter().filter(|entry| entry.all_of & !help.context == 0 && !(sim && entry.none_of & SIM != 0));
    let is_here = |entry: &&CommandEntry| {
        help.available.contains(&entry.cmd)
            || (entry.any_of == ANY && entry.confirmation == Confirmation::ReadOnly)
    };
    let mut out = Vec::new();
    let entries: Vec<&CommandEntry> = known.collect();
    let mut topics = TOPICS;
    // The keys for the selection come first.
    topics.sort_by_key(|(_, flag)| {
        help.context & flag & (LOG | NODE | SERVICE | INSTANCE | JOB | PAST | SIM) == 0
    });
    for (topic, flag) in topics {
        let mut listed: Vec<_> = entries.iter().filter(|entry| topic_of(entry) == flag).collect();
        listed.sort_by_key(|entry| !is_here(entry));
        out.extend((!listed.is_empty()).then(|| heading_line(app, topic)));
        out.extend(listed.iter().flat_map(|entry| command_lines(app, entry, is_here(entry))));
        out.extend((!listed.is_empty()).then(Line::default));
    }
    out.push(heading_line(app, "MORE LISTS AND COMMANDS (type : and the name)"));
    let room = usize::from(popup_area(app.size).width).saturating_sub(27);
    for (_, offer) in list_named_offers(app) {
        for (at, text) in format::wrap_text(&format::clean(&offer.help), room).into_iter().enumerate() {
            let name =
                if at == 0 { format::clean(&format!("{} {}", offer.text, offer.key)) } else { String::new() };
            out.push(Line::from(vec![
                Span::styled(format!("  {name:<20} "), app.theme.style_for(TextRole::Key)),
                Span::styled(text, app.theme.style_for(TextRole::Base)),
            ]));
        }
    }
    out.push(Line::default());
    out.push(heading_line(app, "SETTINGS"));
    for text in [
        format!("theme, mouse, keys and own commands: {}", format::clean(&app.settings.preferences_path)),
        format!("theme {}; NO_COLOR and QUORATE_ASCII are obeyed", app.theme.name()),
    ] {
        let parts =
            if text.chars().count() > room + 20 { format::wrap_text(&text, room + 20) } else { vec![text] };
        out.extend(
            parts.iter().map(|part| Line::styled(format!("  {part}"), app.theme.style_for(TextRole::Base))),
        );
    }
    out
}

fn heading_line(app: &App, text: &str) -> Line<'static> {
    Line::styled(text.to_owned(), app.theme.style_for(TextRole::Title))
}

fn command_lines(app: &App, entry: &CommandEntry, is_here: bool) -> Vec<Line<'static>> {
    let keys = format::fit_width(&app.keymap.keys_for(entry.cmd).join(", "), 17, app.theme.glyphs.cut);
    let risk = app.explain_denial(entry.cmd).unwrap_or_else(|| entry.confirmation.help_text());
    let risk = if risk.is_empty() { String::new() } else { format!(" ({risk})") };
    let wide = app.size.0 >= NAMES_MIN_WIDTH;
    let name = if wide { format!("{:<17} ", entry.typed_name()) } else { String::new() };
    let room = usize::from(popup_area(app.size).width).saturating_sub(24 + name.len());
    let mut out = Vec::new();
    for (at, text) in format::wrap_text(&format!("{}{risk}", entry.help), room).into_iter().enumerate() {
        let keys = if at == 0 { keys.as_str() } else { "" };
        let shown = if at == 0 { name.clone() } else { " ".repeat(name.len()) };
        out.push(Line::from(vec![
            Span::styled(format!("  {keys:<18}"), app.theme.style_for(TextRole::Key)),
            Span::styled(shown, app.theme.style_for(TextRole::Title)),
            Span::styled(text, app.theme.style_for(if is_here { TextRole::Base } else { TextRole::Dim })),
        ]));
    }
    out
}
