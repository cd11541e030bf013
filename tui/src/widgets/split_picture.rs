//! Draws a split: a box for each side with its nodes and services, the broken links between them, and one countdown.

use quorate_view::{ClusterView, Countdown, InstanceState, InstanceView, NodeState, ServiceView, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::{Canvas, centered_area, split_bottom, split_left, split_top};
use crate::format;
use crate::rows::instances::{alert_level, service_instances, state_name};
use crate::rows::{TableRow, level_glyph, level_role, nodes, services};
use crate::split::{Side, describe_next_event, list_sides};
use crate::table_model::TableId;
use crate::theme::TextRole;
use crate::widgets::table::pad_text;

/// The most services that are examined, worst first. The boxes only count the instances of the others.
const MAX_SERVICES: usize = 64;
/// The most instances of one service that are examined.
const MAX_INSTANCES: usize = 256;
const MIN_BOX_WIDTH: u16 = 44;
const MAX_BOX_WIDTH: u16 = 78;
/// A box's border, its quorum line and its nodes, and the countdown below.
const FIXED_ROWS: u16 = 5;

/// The instances of one service on one side.
struct Resident<'a> {
    service: &'a ServiceView,
    instances: Vec<&'a InstanceView>,
}

/// The picture of one frame.
pub(crate) struct SplitPicture<'a> {
    app: &'a App,
    view: &'a ClusterView,
    sides: Vec<(Side<'a>, Vec<Resident<'a>>)>,
}

impl<'a> SplitPicture<'a> {
    pub fn new(app: &'a App, view: &'a ClusterView, width: u16) -> Self {
        let rows = app.tables.get(&TableId::TopServices).into_iter().flat_map(|table| &table.rows);
        let mut listed: Vec<&ServiceView> = rows
            .take(MAX_SERVICES)
            .filter_map(|row| if let TableRow::Service(service) = row { Some(&**service) } else { None })
            .collect();
        listed.sort_by_key(|service| (std::cmp::Reverse(service.priority), &service.name));
        let with_residents = |side: Side<'a>| {
            let names: std::collections::BTreeSet<_> = side.nodes.iter().map(|node| &node.name).collect();
            let residents = listed.iter().filter_map(|&service| {
                let instances: Vec<_> = service_instances(view, service.name.as_str())
                    .take(MAX_INSTANCES)
                    .filter(|it| it.node.as_ref().is_some_and(|node| names.contains(node)))
                    .collect();
                (!instances.is_empty()).then_some(Resident { service, instances })
            });
            let residents = residents.collect();
            (side, residents)
        };
        let sides = list_sides(view, usize::from(width / MIN_BOX_WIDTH).max(2));
        Self { app, view, sides: sides.into_iter().map(with_residents).collect() }
    }

    /// Returns the height at which every service is listed.
    pub fn full_height(&self) -> u16 {
        let longest = self.sides.iter().map(|(_, residents)| residents.len()).max().unwrap_or(0);
        FIXED_ROWS + 1 + longest.max(1) as u16
    }

    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect) {
        let count = self.sides.len().max(1) as u16;
        let gap = (area.width / 12).clamp(4, 16) | 1;
        let width = (area.width.saturating_sub(gap * (count - 1) + u16::from(area.width > 100) * 2) / count)
            .min(MAX_BOX_WIDTH);
        let (boxes, below) =
            split_bottom(centered_area(area, width * count + gap * (count - 1), area.height), 1);
        let has_rule = area.height >= self.full_height();
        let mut rest = boxes;
        for (at, (side, residents)) in self.sides.iter().enumerate() {
            if at > 0 {
                let between;
                (between, rest) = split_left(rest, gap, 0);
                draw_broken_links(canvas, between);
            }
            let here;
            (here, rest) = split_left(rest, width, 0);
            self.draw_side(canvas, here, side, residents, has_rule);
        }
        let (text, role) = describe_next_event(self.view, self.app.view_age_ms(), below.width);
        let text = format::clean(&text);
        let place = centered_area(below, text.width().min(1_000) as u16 + 4, 1);
        if canvas.theme.has_shades() && role != TextRole::Dim {
            canvas.restyle_area(place, TextRole::Input);
        }
        canvas.draw_text(centered_area(place, text.width().min(1_000) as u16, 1), 0, &text, role);
    }

    fn draw_side(
        &self,
        canvas: &mut Canvas<'_>,
        area: Rect,
        side: &Side<'_>,
        residents: &[Resident<'_>],
        has_rule: bool,
    ) {
        let name = match (side.voters * 2).cmp(&side.voters_total) {
            _ if side.is_scattered || (!side.is_mine && side.nodes.len() == 1) => "UNREACHABLE",
            std::cmp::Ordering::Greater => "MAJORITY",
            std::cmp::Ordering::Equal => "HALF",
            std::cmp::Ordering::Less => "MINORITY",
        };
        let border = match (side.has_quorum, side.is_mine) {
            (true, true) => TextRole::Ok,
            (true, false) => TextRole::Dim,
            (false, _) => TextRole::Critical,
        };
        let inner = canvas.draw_box(area, name, border);
        if side.is_mine {
            let label = " YOU ARE HERE ";
            let place = split_left(
                area,
                area.width.saturating_sub(label.len() as u16 + 2).max(name.len() as u16 + 4),
                0,
            )
            .1;
            canvas.draw_text(place, 0, label, TextRole::Selected);
        }
        canvas.draw_line(inner, 0, &self.quorum_line(canvas, side, inner.width));
        canvas.draw_line(inner, 1, &self.nodes_line(canvas, side, inner.width));
        if has_rule {
            canvas.draw_text(
                inner,
                2,
                &canvas.glyphs().horizontal.repeat(usize::from(inner.width)),
                TextRole::Rule,
            );
        }
        let list = split_top(inner, 2 + u16::from(has_rule)).1;
        let room = usize::from(list.height);
        let shown =
            &residents[..if residents.len() > room { room.saturating_sub(1) } else { residents.len() }];
        let name_width = shown.iter().map(|it| label_of(it).width()).max().unwrap_or(0);
        for (row, resident) in list.rows().zip(shown) {
            let name_width = (name_width as u16).min((row.width / 3).max(13));
            canvas.draw_line(row, 0, &self.resident_line(canvas, side, resident, name_width, row.width));
            canvas.rows_built += 1;
        }
        let all: usize = side.nodes.iter().map(|node| node.instances as usize).sum();
        let unlisted = all.saturating_sub(shown.iter().map(|it| it.instances.len()).sum());
        let note = match unlisted {
            0 if shown.is_empty() => "no instances".to_owned(),
            0 => return,
            more => format!("and {}", format::count_noun(more, "more instance")),
        };
        canvas.draw_text(list, shown.len() as u16, &note, TextRole::Dim);
    }

    fn quorum_line(&self, canvas: &Canvas<'_>, side: &Side<'_>, width: u16) -> Line<'static> {
        let is_large = side.voters * 2 > side.voters_total;
        let (level, state) = match (side.has_quorum, side.is_mine) {
            (true, true) => (Severity::Ok, "has quorum"),
            (true, false) => (Severity::Notice, "probably has quorum"),
            (false, true) if self.view.standing.quorum && !is_large => (Severity::Critical, "losing quorum"),
            (false, false) if is_large || side.is_scattered || side.nodes.len() == 1 => {
                (Severity::Warning, "no answer")
            }
            (false, _) => (Severity::Critical, "no quorum"),
        };
        let state = format!("{} {state}", level_glyph(level, canvas.glyphs()));
        let heard = side.heard_ms.filter(|_| !side.is_mine).map(|ms| ms + self.app.view_age_ms());
        let heard = heard.map(|ms| format!(", heard {} ago", format::time_span(ms))).unwrap_or_default();
        let has = side.voters;
        let of = side.voters_total;
        let texts = [
            format!("  {has} of {of} voters{heard}"),
            format!("  {has} of {of} voters"),
            format!(" {has}/{of} voters"),
        ];
        let voters = format::first_fitting(&texts, width.saturating_sub(state.width() as u16));
        Line::from(vec![
            canvas.styled_span(state, level_role(level)),
            canvas.styled_span(voters, TextRole::Dim),
        ])
    }

    fn nodes_line(&self, canvas: &Canvas<'_>, side: &Side<'_>, width: u16) -> Line<'static> {
        let mut line = Line::default();
        for (at, node) in side.nodes.iter().enumerate() {
            let leads = side.has_quorum && side.leader == Some(&node.name);
            let note = match node.state {
                _ if node.name == self.view.me => if leads { " (you, leader)" } else { " (you)" }.to_owned(),
                _ if leads => if side.is_mine { " (leader)" } else { " (leader?)" }.to_owned(),
                NodeState::Lost | NodeState::Fenced => format!(" ({})", nodes::state_name(node)),
                NodeState::Alive | NodeState::Suspect => String::new(),
            };
            let reserved = if at + 1 < side.nodes.len() { 6 } else { 0 };
            if at > 0 && line.width() + node.name.as_str().len() + note.len() + reserved > usize::from(width)
            {
                line.push_span(canvas.styled_span(format!("+{}", side.nodes.len() - at), TextRole::Dim));
                break;
            }
            line.push_span(canvas.styled_span(node.name.as_str(), TextRole::Title));
            line.push_span(canvas.styled_span(format!("{note}  "), TextRole::Dim));
        }
        line
    }

    fn resident_line(
        &self,
        canvas: &Canvas<'_>,
        side: &Side<'_>,
        resident: &Resident<'_>,
        name_width: u16,
        width: u16,
    ) -> Line<'static> {
        let cut = canvas.glyphs().cut;
        let priority = services::priority_cell(resident.service.priority);
        let priority_text = match width {
            ..44 => format!(" {:<5}", services::short_priority(resident.service.priority)),
            _ => format!("  {:<10}", priority.text),
        };
        let mut line = Line::from(vec![
            canvas.styled_span(pad_text(&label_of(resident), name_width, false, cut), TextRole::Title),
            canvas.styled_span(priority_text, priority.role),
        ]);
        if width >= 48 {
            let mut hosts: Vec<&str> =
                resident.instances.iter().filter_map(|it| Some(it.node.as_ref()?.as_str())).collect();
            hosts.sort_unstable();
            hosts.dedup();
            line.push_span(
                canvas.styled_span(pad_text(&hosts.join(" "), width / 6, false, cut) + " ", TextRole::Dim),
            );
        }
        let (texts, role) = self.describe_fate(side, resident);
        let fate = format::first_fitting(&texts, width.saturating_sub(line.width() as u16));
        line.push_span(canvas.styled_span(format::clean(fate), role));
        line
    }

    /// Says what a service does on a side, or will do, in several lengths.
    fn describe_fate(&self, side: &Side<'_>, resident: &Resident<'_>) -> (Vec<String>, TextRole) {
        let service = resident.service;
        let is_about = |it: &&Countdown| {
            // With a quorum, a countdown without a time is about the replacement, not about the distant instance.
            (side.is_mine || it.in_ms.is_some() || !self.view.standing.quorum)
                && it.subject.split('/').next() == Some(service.name.as_str())
                && it.here.split([' ', '(', ')', ',']).any(|word| side.contains(word))
        };
        if let Some(it) = self.view.countdowns.iter().filter(is_about).min_by_key(|it| it.done) {
            let action = format!("{}{}", it.action.to_lowercase(), if it.observed { "" } else { "?" });
            let left = it.in_ms.filter(|_| !it.done).map(|ms| ms.saturating_sub(self.app.view_age_ms()));
            let in_words =
                format!("{}{}", if it.observed { "" } else { "probably " }, it.action.to_lowercase());
            return match left.filter(|ms| *ms > 0).map(format::time_left) {
                Some(left) => (
                    vec![format!("{in_words} ({left} left)"), format!("{action} {left}"), action],
                    TextRole::Warning,
                ),
                None if it.done => (vec![in_words, action], TextRole::Critical),
                None => {
                    (vec![in_words, action], if side.is_mine { TextRole::Notice } else { TextRole::Warning })
                }
            };
        }
        let words = |texts: &[&str], role| (texts.iter().map(|text| (*text).to_owned()).collect(), role);
        let Some(worst) = resident.instances.iter().max_by_key(|it| alert_level(it)) else {
            return words(&[], TextRole::Dim);
        };
        let may_run = matches!(
            worst.state,
            InstanceState::Running | InstanceState::RunningUnconfirmed | InstanceState::Unknown
        );
        let is_guarded = |it: &&InstanceView| {
            it.node.as_ref().and_then(|name| self.app.find_node(name)).is_some_and(|node| node.armed)
        };
        let level = alert_level(worst);
        match (side.is_mine, side.has_quorum) {
            (true, true) if worst.observed && level == Severity::Ok => {
                words(&[state_name(worst.state)], TextRole::Ok)
            }
            (true, _) if worst.observed && worst.displaced && worst.state == InstanceState::Running => {
                words(&["running without its data", "runs without data", "lacks data"], TextRole::Warning)
            }
            (true, _) if worst.observed => {
                words(&[state_name(worst.state)], level_role(level.max(Severity::Notice)))
            }
            (true, _) => (vec![format!("{}?", state_name(worst.state))], TextRole::Inferred),
            (false, _) if !may_run => (vec![format!("{}?", state_name(worst.state))], TextRole::Inferred),
            (false, true) => words(&["probably running", "running?"], TextRole::Inferred),
            (false, false) if side.voters * 2 > side.voters_total && self.view.standing.others_may_decide => {
                words(&["may still run"], TextRole::Inferred)
            }
            (false, false)
                if service.spec.may_run_without_lease() || !resident.instances.iter().all(is_guarded) =>
            {
                words(&["may still run"], TextRole::Warning)
            }
            (false, false) => words(&["stops without a lease", "stops itself"], TextRole::Inferred),
        }
    }
}

/// Returns an instance's name, or the service's name with a count. Exclusive ones are in brackets, as on the board.
fn label_of(resident: &Resident<'_>) -> String {
    let (name, count) = match &resident.instances[..] {
        [one] => (one.slot.as_str(), String::new()),
        several => (resident.service.name.as_str(), format!(" x{}", several.len())),
    };
    if resident.service.exclusive { format!("[{name}]{count}") } else { format!("{name}{count}") }
}

/// Draws a crack from top to bottom, and links that end at it.
fn draw_broken_links(canvas: &mut Canvas<'_>, area: Rect) {
    let glyphs = canvas.glyphs();
    let half = usize::from(area.width / 2);
    let wire = glyphs.horizontal.repeat(half.saturating_sub(1));
    for row in 0..area.height {
        let is_link = row % 2 == 1 && row + 1 < area.height;
        let line = match is_link {
            true => vec![
                canvas.styled_span(format!("{wire} "), TextRole::Dim),
                canvas.styled_span(glyphs.critical, TextRole::Critical),
                canvas.styled_span(format!(" {wire}"), TextRole::Dim),
            ],
            false => vec![canvas.styled_span(format!("{:half$}{}", "", glyphs.crack), TextRole::Critical)],
        };
        canvas.draw_line(area, row, &Line::from(line));
    }
}
