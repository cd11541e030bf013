//! The two rows at the top of every screen: the title with the drawn quorum, and the tabs.

use quorate_model::access::Role;
use quorate_paint::format;
use quorate_paint::surface::split_left;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterKind, ClusterView, VerdictWord};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::commands::UiCommand;
use crate::location::ScreenId;
use crate::one_host::is_one_host;
use crate::places::Place;
use crate::{commands, split, summary};

/// More voters than this are only counted.
const MAX_DOTS: u32 = 9;

/// The room for the cluster, and for the node, in a narrow title.
const SHORT_NAME_WIDTH: usize = 16;

const TABS: [UiCommand; 12] = [
    UiCommand::Overview,
    UiCommand::Nodes,
    UiCommand::Services,
    UiCommand::Operations,
    UiCommand::Events,
    UiCommand::Logs,
    UiCommand::Links,
    UiCommand::Fencing,
    UiCommand::Raft,
    UiCommand::Incidents,
    UiCommand::Backups,
    UiCommand::Jobs,
];

/// The tabs that are drawn only while their screen is open.
const RARE_TABS: [UiCommand; 3] = [UiCommand::Links, UiCommand::Fencing, UiCommand::Raft];
/// Below this width, a rare tab takes the room of the two names after it.
const ALL_NAMES_WIDTH: u16 = 105;
/// From this width, the key of a tab is in brackets.
const BRACKETS_WIDTH: u16 = 120;

/// The quorum as the title shows it.
struct QuorumGauge {
    word: &'static str,
    /// The style of the whole title.
    role: TextRole,
    heard: u32,
    voters: u32,
    /// True if a leader is known to have a quorum now.
    has_leader: bool,
}

fn read_quorum(app: &App, view: &ClusterView) -> QuorumGauge {
    let status = &view.standing;
    let losing = split::find_losing_side(view);
    let is_certain = app.is_certain(view) && view.verdict.word != VerdictWord::Checking;
    let (word, role) = match &view.verdict.word {
        VerdictWord::NoCluster | VerdictWord::Left => ("NOT A MEMBER", TextRole::Alert),
        _ if losing.is_some() => ("LOSING QUORUM", TextRole::Alert),
        _ if status.quorum && status.leader.is_none() => ("ELECTING", TextRole::Header),
        _ if status.quorum && is_certain => ("quorum", TextRole::Header),
        _ if status.quorum => ("quorum?", TextRole::Header),
        VerdictWord::CannotWrite if status.is_electing() => ("CANNOT WRITE", TextRole::Alert),
        _ if status.is_electing() => ("ELECTING", TextRole::Header),
        _ => ("NO QUORUM", TextRole::Alert),
    };
    QuorumGauge {
        word,
        role,
        heard: losing.map_or(status.voters_heard, |side| side.voters),
        voters: losing.map_or(status.voters, |side| side.voters_total),
        has_leader: losing.is_none() && status.leader.is_some() && is_certain,
    }
}

/// Returns a dot for each voter. The voters that are heard come first, so they have a majority if they reach the bar.
fn quorum_dots(canvas: &Canvas<'_>, gauge: &QuorumGauge) -> Vec<Span<'static>> {
    if gauge.voters > MAX_DOTS {
        return Vec::new();
    }
    let glyphs = canvas.glyphs();
    // With few colours, or on the colour of an alarm, green and red cannot be read on the title's background.
    let has_colours = gauge.role == TextRole::Header && canvas.theme.has_shades();
    let majority = gauge.voters / 2 + 1;
    let mut spans = Vec::new();
    for at in 0..gauge.voters {
        if at == majority {
            spans.push(canvas.styled_span(glyphs.separator, gauge.role));
        }
        let (glyph, role) = match (at < gauge.heard, gauge.has_leader) {
            (false, _) => (glyphs.lost, TextRole::Critical),
            (true, false) => (glyphs.voter, gauge.role),
            (true, true) if at == 0 => (glyphs.leader, TextRole::Ok),
            (true, true) => (glyphs.voter, TextRole::Ok),
        };
        spans.push(canvas.styled_span(glyph, if has_colours { role } else { gauge.role }));
    }
    spans
}

fn describe_leader(app: &App, view: &ClusterView) -> String {
    let status = &view.standing;
    let Some(leader) = &status.leader else { return "no leader".to_owned() };
    let ack_age_ms = status.quorum_ack_age_ms.map(|ms| ms.saturating_add(app.view_age_ms()));
    match (*leader == view.me, ack_age_ms) {
        (true, Some(ms)) if status.quorum && ms < format::FRESH_MS => format!("leader {leader}"),
        (true, Some(ms)) => format!("leader {leader}? (quorum ack {} ago)", format::time_span(ms)),
        (true, None) => format!("leader {leader}? (no quorum ack)"),
        (false, _) if status.quorum => format!("leader {leader}"),
        (false, _) => format!("leader {leader}? (not heard)"),
    }
}

pub(crate) fn draw_title(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let gauge = read_quorum(app, view);
    canvas.fill_area(area, gauge.role);
    let kind = match view.cluster.kind {
        _ if app.past.is_some() => "PAST ",
        ClusterKind::Real => "",
        ClusterKind::Demo => "DEMO ",
        ClusterKind::Sim => "SIM ",
    };
    let cluster = match summary::name_cluster(app, view) {
        "demo" if kind == "DEMO " => "DEMO".to_owned(),
        name => format!("{kind}{}", format::clean(name)),
    };
    let sep = canvas.glyphs().separator;
    let count = format!("{} of {}", gauge.heard, gauge.voters);
    // The vote of a lost node may have moved to another, which leaves every dot green.
    let lost = app.board.lost_non_voters.len();
    let others = match view.nodes.len().saturating_sub(gauge.voters as usize) {
        0 => String::new(),
        _ if lost > 0 => format!(" + {lost} lost"),
        others => format!(" + {}", format::count_noun(others, "non-voter")),
    };
    let long = format!(" {cluster} {sep} on {} {sep} {} ", view.me, gauge.word);
    let short = format!(" {kind}{} ", gauge.word);
    let me = canvas.labels.shorten_names(view.me.as_str(), SHORT_NAME_WIDTH);
    let named = format!(
        " {} {sep} {} ",
        format::fit_width(&cluster, SHORT_NAME_WIDTH, canvas.glyphs().cut),
        gauge.word
    );
    let forms = [
        (&long, format!("  {count} voters{others} {sep} {}", describe_leader(app, view))),
        (&long, format!("  {count} voters{others}")),
        (&long, format!("  {count}{others}")),
        (&long, format!("  {count}")),
        (&named, format!(" {count} on {me}")),
        (&named, format!(" on {me}")),
        (&short, format!(" {count} on {me}")),
    ];
    let right = list_notes(app, view, area.width);
    let room = usize::from(area.width).saturating_sub(right.iter().map(|(text, _)| text.width() + 2).sum());
    // The quorum of a single host is worth a word only while it is missing.
    let is_alone = is_one_host(view) && gauge.role == TextRole::Header && view.standing.leader.is_some();
    let places = [format!(" {cluster} {sep} on {}", view.me), format!(" {kind}on {me}")];
    let lone_forms = places.each_ref().map(|place| (place, String::new()));
    let (forms, dots) =
        if is_alone { (&lone_forms[..], Vec::new()) } else { (&forms[..], quorum_dots(canvas, &gauge)) };
    let fitting = forms.iter().find(|(before, after)| before.width() + dots.len() + after.width() < room);
    let (before, after) = fitting.unwrap_or(&forms[forms.len() - 1]);
    let mut spans = vec![canvas.styled_span(before.as_str(), gauge.role)];
    spans.extend(dots);
    spans.push(canvas.styled_span(after.as_str(), gauge.role));
    let left = Line::from(spans);
    canvas.draw_line(area, 0, &left);
    let buttons = right.into_iter().map(|(text, cmd)| {
        let role = if cmd.is_some() { TextRole::Alert } else { gauge.role };
        (Line::from(canvas.styled_span(format!(" {text} "), role)), cmd.map(ClickTarget::Command))
    });
    let buttons: Vec<_> = buttons.collect();
    canvas.draw_buttons(split_left(area, room.max(left.width()) as u16, 0).1, buttons);
}

/// Lists the notes at the right of the title, each with the command that a click runs.
fn list_notes(app: &App, view: &ClusterView, width: u16) -> Vec<(String, Option<UiCommand>)> {
    let button = |text: &str, cmd| (format!("{text} ({})", app.keymap.name_key(cmd)), Some(cmd));
    let mut notes = Vec::new();
    if app.past.is_some() {
        let time = if width >= 100 { app.clock.date_time(view.at) } else { app.clock.clock_time(view.at) };
        return vec![(format!("PAST {time}"), Some(UiCommand::Present))];
    }
    if view.cluster.backups.values().any(|backup| backup.describe_trouble(view.at).is_some()) {
        notes.push(button("BACKUP", UiCommand::Backups));
    }
    if view.cluster.incident.as_ref().is_some_and(|it| it.list_failures().next().is_some()) {
        notes.push(("NOT NOTIFIED".to_owned(), None));
    }
    if !view.cluster.silences.is_empty() {
        notes.push((format!("SILENCED {}", view.cluster.silences.len()), None));
    }
    if app.alert_count > 0 {
        notes.push(button(&format::count_noun(app.alert_count, "alert"), UiCommand::Alerts));
    }
    let role = if app.settings.is_read_only {
        Some("READ-ONLY".to_owned())
    } else {
        // A narrow screen names only a role that restricts the operator.
        app.role.filter(|role| width >= 100 || *role != Role::Admin).map(|role| role.to_string())
    };
    notes.extend(role.map(|role| (role, None)));
    // Outside incidents, plain lists have no clock, so that they cause no output while nothing changes.
    let is_list = matches!(app.location.screen, ScreenId::Services | ScreenId::Events | ScreenId::Place(_));
    if (app.has_outage || !is_list) && width >= 80 && view.cluster.kind != ClusterKind::Sim {
        let has_seconds = app.has_outage && width >= 100;
        let time = if has_seconds { app.clock.clock_time(view.at) } else { app.clock.hour_minute(view.at) };
        notes.push((time, None));
    }
    notes.push(match app.data_age_ms(view) {
        _ if app.frozen => button("PICTURE HELD", UiCommand::FreezeView),
        age if age < format::FRESH_MS || (age < 2 * format::FRESH_MS && app.is_certain(view)) => {
            ("live".to_owned(), None)
        }
        age => (format!("data {} old", format::time_span(age)), None),
    });
    notes
}

/// Returns the tab that a screen belongs to, and the name of a list that has no tab of its own.
fn find_tab(screen: &ScreenId) -> (UiCommand, Option<&'static str>) {
    let tab = match screen {
        ScreenId::Overview => UiCommand::Overview,
        ScreenId::Nodes | ScreenId::Node(_) => UiCommand::Nodes,
        ScreenId::Services | ScreenId::Service(_) => UiCommand::Services,
        ScreenId::Releases(_) => return (UiCommand::Palette, Some("releases")),
        ScreenId::Operations => UiCommand::Operations,
        ScreenId::Events => UiCommand::Events,
        ScreenId::Logs => UiCommand::Logs,
        ScreenId::Graphs => return (UiCommand::Palette, Some("graphs")),
        ScreenId::Links => UiCommand::Links,
        ScreenId::Place(Place::Incidents) => UiCommand::Incidents,
        ScreenId::Place(Place::Backups) => UiCommand::Backups,
        ScreenId::Fencing => UiCommand::Fencing,
        ScreenId::Raft => UiCommand::Raft,
        ScreenId::Jobs | ScreenId::Job(_) => UiCommand::Jobs,
        ScreenId::Instances => return (UiCommand::Palette, Some("instances")),
        ScreenId::Agents => return (UiCommand::Palette, Some("agents")),
        ScreenId::Place(place) => return (UiCommand::Palette, Some(place.entry().names[0])),
    };
    (tab, None)
}

/// Draws the tabs with their keys. An open list gets a tab at the end, which replaces the last ones on a narrow screen.
pub(crate) fn draw_tabs(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let (current, list) = find_tab(&app.location.screen);
    // A bare digit before a name would read as a count. The brackets take the gaps until there is room for both.
    let has_brackets = area.width >= BRACKETS_WIDTH;
    let gap = if area.width < 90 || (has_brackets && area.width < BRACKETS_WIDTH + 10) { "" } else { " " };
    let is_crowded = RARE_TABS.contains(&current) && area.width < ALL_NAMES_WIDTH;
    let is_simulated = app.view.as_ref().is_some_and(|view| view.cluster.kind == ClusterKind::Sim);
    let shown = TABS.into_iter().filter(|cmd| match cmd {
        UiCommand::Incidents => !is_simulated,
        _ => *cmd == current || !RARE_TABS.contains(cmd),
    });
    let mut tabs = Vec::from_iter(shown.map(|cmd| {
        let is_current = cmd == current;
        let name = match cmd {
            _ if area.width < 80 && !is_current => String::new(),
            UiCommand::Incidents | UiCommand::Backups if is_crowded => String::new(),
            UiCommand::Operations if area.width < 100 => "ops".to_owned(),
            _ => commands::entry_of(cmd).typed_name().to_owned(),
        };
        let role = |usual| if is_current { TextRole::Selected } else { usual };
        let (open, close) = match (has_brackets, name.is_empty()) {
            (true, _) => (" [", "] "),
            (false, true) => (" ", ""),
            (false, false) => (" ", ":"),
        };
        let spans = vec![
            canvas.styled_span(open, role(TextRole::Dim)),
            canvas.styled_span(app.keymap.name_key(cmd), role(TextRole::Key)),
            canvas.styled_span(format!("{close}{name}{gap}"), role(TextRole::Dim)),
        ];
        (Line::from(spans), Some(ClickTarget::Command(cmd)))
    }));
    if let Some(name) = list {
        let tab =
            Line::from(vec![Span::raw(" "), canvas.styled_span(format!(" :{name} "), TextRole::Selected)]);
        let mut used = tab.width();
        tabs.retain(|(line, _)| {
            used += line.width();
            used <= usize::from(area.width)
        });
        tabs.push((tab, Some(ClickTarget::Command(current))));
    }
    canvas.draw_buttons(area, tabs);
}
