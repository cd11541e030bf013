//! Draws a split: a box for each side with its nodes and services, and the broken links between them. Services that do
//! not fit are counted by priority and fate.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::spec::Priority;
use quorate_paint::format;
use quorate_paint::surface::{centered_area, split_left, split_top};
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_view::{ClusterView, Countdown, InstanceView, NodeState, ServiceView, Severity};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::Canvas;
use crate::rows::instances::{is_quiet_helper, service_instances};
use crate::rows::{TableRow, level_glyph, level_role, nodes, services};
use crate::side_fates::{FateCounts, SideFate};
use crate::split::{Side, list_sides};
use crate::table_model::TableId;
use crate::widgets::board_cells::is_primary;
use crate::widgets::table::pad_text;

/// The most services that are examined, worst first. The boxes only count the instances of the others.
const MAX_SERVICES: usize = 64;
/// The most instances of one service that are examined.
const MAX_INSTANCES: usize = 256;
const MAX_BOX_WIDTH: u16 = 78;
/// The width of `150 more`.
const MIN_NAME_WIDTH: u16 = 8;
/// A box's border, its quorum line and its nodes.
const FIXED_ROWS: u16 = 4;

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
        let services = rows.flat_map(|row| match row {
            TableRow::Service(service) => std::slice::from_ref(service),
            TableRow::Fold(fold) => fold.services.as_slice(),
            _ => &[],
        });
        let mut listed: Vec<&ServiceView> = services.take(MAX_SERVICES).map(AsRef::as_ref).collect();
        listed.sort_by_key(|service| (std::cmp::Reverse(service.priority), &service.name));
        // The services of an open fold are in the table twice.
        listed.dedup_by(|one, other| one.name == other.name);
        let with_residents = |side: Side<'a>| {
            let names: BTreeSet<_> = side.nodes.iter().map(|node| &node.name).collect();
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
        let sides = list_sides(view, width);
        Self { app, view, sides: sides.into_iter().map(with_residents).collect() }
    }

    /// Returns the height at which every service is listed.
    pub fn full_height(&self) -> u16 {
        let rows_of = |(at, (side, residents)): (usize, &(Side<'_>, Vec<Resident<'_>>))| {
            residents.len()
                + self.count_unlisted(at, side, residents).map_or(1, |it| list_priorities(&it).len())
        };
        let longest = self.sides.iter().enumerate().map(rows_of).max().unwrap_or(0);
        FIXED_ROWS + 1 + longest.max(1) as u16
    }

    /// Counts the instances of a side that are not among the shown ones. `None` if the side has too many to count.
    fn count_unlisted(&self, at: usize, side: &Side<'_>, shown: &[Resident<'_>]) -> Option<FateCounts> {
        let mut counts = self.app.side_fates.get(at)?.clone()?;
        for resident in shown {
            self.uncount(&mut counts, side, resident);
        }
        Some(counts)
    }

    fn uncount(&self, counts: &mut FateCounts, side: &Side<'_>, resident: &Resident<'_>) {
        for instance in resident.instances.iter().filter(|it| !is_quiet_helper(it, self.view)) {
            if let Some(count) = counts.get_mut(&(instance.priority, SideFate::of(self.view, side, instance)))
            {
                *count = count.saturating_sub(1);
            }
        }
        counts.retain(|_, count| *count > 0);
    }

    /// Returns how many services are named in `room` rows, so that each priority of the others keeps a row too.
    fn count_named(&self, at: usize, side: &Side<'_>, residents: &[Resident<'_>], room: usize) -> usize {
        let Some(mut counts) = self.count_unlisted(at, side, &[]) else {
            return residents.len().min(room.saturating_sub(1));
        };
        let mut named = 0;
        for (count, resident) in (1..=room).zip(residents) {
            self.uncount(&mut counts, side, resident);
            if count + list_priorities(&counts).len() <= room {
                named = count;
            }
        }
        named
    }

    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect) {
        let count = self.sides.len().max(1) as u16;
        let gap = (area.width / 12).clamp(4, 16) | 1;
        let width = (area.width.saturating_sub(gap * (count - 1) + u16::from(area.width > 100) * 2) / count)
            .min(MAX_BOX_WIDTH);
        let has_rule = area.height >= self.full_height();
        let mut rest = centered_area(area, width * count + gap * (count - 1), area.height);
        for (at, (side, residents)) in self.sides.iter().enumerate() {
            if at > 0 {
                let between;
                (between, rest) = split_left(rest, gap, 0);
                draw_broken_links(canvas, between);
            }
            let here;
            (here, rest) = split_left(rest, width, 0);
            let list = self.draw_side(canvas, here, side, has_rule);
            self.draw_residents(canvas, list, at, side, residents);
        }
    }

    /// Draws the box of a side with its quorum and its nodes, and returns the area for its services.
    fn draw_side(&self, canvas: &mut Canvas<'_>, area: Rect, side: &Side<'_>, has_rule: bool) -> Rect {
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
        split_top(inner, 2 + u16::from(has_rule)).1
    }

    fn draw_residents(
        &self,
        canvas: &mut Canvas<'_>,
        list: Rect,
        at: usize,
        side: &Side<'_>,
        residents: &[Resident<'_>],
    ) {
        let glyphs = canvas.glyphs();
        let shown = &residents[..self.count_named(at, side, residents, usize::from(list.height))];
        let name_width = shown.iter().map(|it| label_of(it, glyphs).width()).max().unwrap_or(0);
        let share = if self.app.names.has_long_services() { list.width * 4 / 9 } else { list.width / 3 };
        let name_width = (name_width as u16).clamp(MIN_NAME_WIDTH, share.max(13));
        for (row, resident) in (0..).zip(shown) {
            canvas.draw_line(list, row, &self.resident_line(canvas, side, resident, name_width, list.width));
            canvas.rows_built += 1;
        }
        let rest = split_top(list, shown.len() as u16).1;
        let Some(counts) = self.count_unlisted(at, side, shown) else {
            let all: usize = side.nodes.iter().map(|node| node.instances as usize).sum();
            let more = all.saturating_sub(shown.iter().map(|it| it.instances.len()).sum());
            return canvas.draw_text(
                rest,
                0,
                &format!("and {}", format::count_noun(more, "more instance")),
                TextRole::Dim,
            );
        };
        if counts.is_empty() && shown.is_empty() {
            canvas.draw_text(rest, 0, "no instances", TextRole::Dim);
        }
        let priorities = list_priorities(&counts);
        let room = usize::from(rest.height);
        for (row, priority) in priorities.iter().enumerate().take(room) {
            // The last row also stands for the priorities that have no room.
            let merged = if row + 1 == room { &priorities[row..] } else { std::slice::from_ref(priority) };
            canvas.draw_line(
                rest,
                row as u16,
                &count_line(canvas, &counts, merged, !shown.is_empty(), name_width, rest.width),
            );
        }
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
            let name = canvas.labels.shorten_names(node.name.as_str(), usize::from(width / 2));
            let reserved = if at + 1 < side.nodes.len() { 6 } else { 0 };
            if at > 0 && line.width() + name.width() + note.len() + reserved > usize::from(width) {
                line.push_span(canvas.styled_span(format!("+{}", side.nodes.len() - at), TextRole::Dim));
                break;
            }
            line.push_span(canvas.styled_span(name, TextRole::Title));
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
        let whole = label_of(resident, canvas.glyphs());
        let name = resident.service.name.as_str();
        let room = (usize::from(name_width) + name.len()).saturating_sub(whole.width());
        let label = if name.len() > room { canvas.labels.limit_names(&whole, room) } else { whole };
        let label = pad_text(&label, name_width, false, cut);
        let is_selected = self.app.is_compact_split()
            && matches!(self.app.current_row(), Some(TableRow::Service(it)) if it.name == resident.service.name);
        let mut line = Line::from(vec![
            canvas.styled_span(label, if is_selected { TextRole::Selected } else { TextRole::Title }),
            priority_span(canvas, Some(resident.service.priority), width),
        ]);
        // Long names of nodes would leave a narrow box no room for the fate.
        let has_long_nodes = self.app.names.has_long_nodes();
        let least_width = if has_long_nodes { 70 } else { 48 };
        if width >= least_width {
            let hosts_width = width / if has_long_nodes { 5 } else { 6 };
            let mut hosts: Vec<&str> =
                resident.instances.iter().filter_map(|it| Some(it.node.as_ref()?.as_str())).collect();
            hosts.sort_unstable();
            hosts.dedup();
            let hosts = canvas.labels.fit_node_list(&hosts.join(" "), usize::from(hosts_width));
            line.push_span(
                canvas.styled_span(pad_text(&hosts, hosts_width, false, cut) + " ", TextRole::Dim),
            );
        }
        let (texts, role) = self.describe_fate(side, resident);
        let room = width.saturating_sub(line.width() as u16);
        let texts: Vec<String> =
            texts.iter().map(|text| canvas.labels.fit_text(text, usize::from(room))).collect();
        let fate = format::first_fitting(&texts, room);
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
        let worst = resident.instances.iter().map(|instance| SideFate::of(self.view, side, instance)).min();
        worst.map_or_else(|| (Vec::new(), TextRole::Dim), |fate| (fate.describe(), fate.role()))
    }
}

/// Returns an instance's name, or the service's name with a count. It has the sign of the primary if that is among them.
fn label_of(resident: &Resident<'_>, glyphs: Glyphs) -> String {
    let name = match &resident.instances[..] {
        [one] => one.slot.clone(),
        several => format!("{} x{}", resident.service.name, several.len()),
    };
    let has_primary = resident.instances.iter().any(|instance| is_primary(resident.service, instance));
    if has_primary { format!("{} {name}", glyphs.primary) } else { name }
}

/// The column of priorities in a box of this width. `None` stands for several priorities.
fn priority_span(canvas: &Canvas<'_>, priority: Option<Priority>, width: u16) -> Span<'static> {
    let text = match width {
        ..44 => format!(" {:<5}", priority.map_or("mix", services::short_priority)),
        _ => {
            format!("  {:<10}", priority.map_or_else(|| "mixed".to_owned(), |priority| priority.to_string()))
        }
    };
    canvas.styled_span(text, priority.map_or(TextRole::Dim, TextRole::for_priority))
}

/// Lists the priorities that occur in the counts, the highest first.
fn list_priorities(counts: &FateCounts) -> Vec<Priority> {
    let mut priorities: Vec<Priority> = counts.keys().rev().map(|(priority, _)| *priority).collect();
    priorities.dedup();
    priorities
}

/// Counts the instances of some priorities by their fate, such as `40 more  HIGH 3 may still run, 37 will stop`.
fn count_line(
    canvas: &Canvas<'_>,
    counts: &FateCounts,
    priorities: &[Priority],
    follows_names: bool,
    name_width: u16,
    width: u16,
) -> Line<'static> {
    let mut by_fate: BTreeMap<SideFate, usize> = BTreeMap::new();
    for ((_, fate), count) in counts.iter().filter(|((priority, _), _)| priorities.contains(priority)) {
        *by_fate.entry(*fate).or_default() += count;
    }
    let total: usize = by_fate.values().sum();
    let columns = usize::from(name_width);
    let label = if follows_names { format!("{total} more") } else { total.to_string() };
    let mut line = Line::from(vec![
        canvas.styled_span(format!("{label:<columns$}"), TextRole::Title),
        priority_span(canvas, priorities.first().copied().filter(|_| priorities.len() == 1), width),
    ]);
    for (at, (fate, count)) in by_fate.iter().enumerate() {
        let text = match at {
            _ if by_fate.len() == 1 => fate.name(),
            0 => format!("{count} {}", fate.name()),
            _ => format!(", {count} {}", fate.name()),
        };
        // The most worrying fate comes first, and the total stands for those that do not fit.
        if at > 0 && line.width() + text.len() > usize::from(width) {
            break;
        }
        line.push_span(canvas.styled_span(text, fate.role()));
    }
    line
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
