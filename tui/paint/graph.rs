//! Draws load over time as bars that fill their area from the left, so that a new sample repaints only one column. Bars
//! are used because more fonts have them than have braille.

use quorate_view::{ClusterKind, ClusterView, LoadSample, NodeView, Outlook};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::format;
use crate::ink::CellInk;
use crate::surface::{Surface, split_left, split_top};
use crate::theme::{FADED_DEPTH, TextRole};

/// What a graph shows of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadKind {
    Cpu,
    Memory,
    Network,
}

impl LoadKind {
    pub fn label_text(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Network => "network",
        }
    }

    /// Half a core, 64 MiB, or 256 KiB a second.
    fn min_scale(self) -> u64 {
        match self {
            Self::Cpu => 500,
            Self::Memory => 64,
            Self::Network => 256,
        }
    }

    fn value_in(self, sample: LoadSample) -> u64 {
        u64::from(match self {
            Self::Cpu => sample.cpu,
            Self::Memory => sample.memory,
            Self::Network => sample.network,
        })
    }

    fn format_value(self, value: u64) -> String {
        match self {
            Self::Cpu => format!("{:.2}", value as f64 / 1_000.0),
            Self::Memory => format::byte_size(value.saturating_mul(1 << 20)),
            Self::Network => format!("{}/s", format::byte_size(value.saturating_mul(1 << 10))),
        }
    }
}

/// One load over time.
pub struct LoadGraph {
    pub kind: LoadKind,
    values: Vec<Option<u64>>,
    /// The number of values that the full width represents.
    room: usize,
    /// The capacity or the requested amount; 0 if there is no limit.
    limit: u64,
    /// True for the CPU graph of a demo's node, whose small load would be invisible on the scale of the whole host.
    is_magnified: bool,
}

/// The top of a magnified graph, in thousandths of a core.
const MAGNIFIED_TOP: u64 = 200;

/// The width of the scale left of a tall graph, such as `256K/s` and a space.
const SCALE_WIDTH: u16 = 7;
/// The least width and height of a graph that gets a scale.
const MIN_SCALED_SIZE: (u16, u16) = (24, 3);

/// The role of a load in percent.
pub fn share_role(share: u64) -> TextRole {
    match share {
        0..80 => TextRole::Base,
        80..95 => TextRole::Warning,
        _ => TextRole::Critical,
    }
}

pub(crate) fn find_highest(values: &[Option<u64>]) -> Option<u64> {
    let mut highest = None;
    for value in values {
        match (*value, highest) {
            (Some(new), Some(old)) if new <= old => {}
            (Some(_), _) => highest = *value,
            (None, _) => {}
        }
    }
    highest
}

/// Describes the time span of a graph's width, such as `10 min`.
pub fn describe_span(outlook: &Outlook) -> String {
    match (outlook.graph_samples as u64).saturating_mul(outlook.sample_ms) / 60_000 {
        0 => "now".to_owned(),
        minutes => format!("{minutes} min"),
    }
}

impl LoadGraph {
    /// The sum of several series.
    pub fn of_series(
        outlook: &Outlook,
        kind: LoadKind,
        series: &[&Vec<Option<LoadSample>>],
        limit: u64,
    ) -> LoadGraph {
        let length = series.iter().map(|one| one.len()).max().unwrap_or(0);
        let mut values: Vec<Option<u64>> = vec![None; length];
        for one in series {
            for (sum, sample) in values.iter_mut().zip(one.iter()) {
                if let Some(sample) = sample {
                    *sum = Some(sum.unwrap_or(0).saturating_add(kind.value_in(*sample)));
                }
            }
        }
        LoadGraph { kind, values, room: outlook.graph_samples.max(1), limit, is_magnified: false }
    }

    /// Creates the graph of one host, or of several combined. Without a history, the graph shows only the current load.
    pub fn of_nodes(
        view: Option<&ClusterView>,
        outlook: &Outlook,
        kind: LoadKind,
        nodes: &[&NodeView],
    ) -> LoadGraph {
        let is_magnified = kind == LoadKind::Cpu
            && view.is_some_and(|view| {
                view.cluster.kind == ClusterKind::Demo
                    && view
                        .nodes
                        .values()
                        .all(|node| u64::from(node.resources.usage.cpu_used.0) < 2 * MAGNIFIED_TOP)
            });
        let mut now = 0;
        let mut limit = 0;
        for node in nodes {
            if !node.observed && nodes.len() > 1 {
                continue;
            }
            let usage = &node.resources.usage;
            let (used, total) = match kind {
                LoadKind::Cpu => (u64::from(usage.cpu_used.0), u64::from(usage.cpu_total.0)),
                LoadKind::Memory => (usage.memory_used.0, usage.memory_total.0),
                LoadKind::Network => (usage.network_in_bps.saturating_add(usage.network_out_bps) >> 10, 0),
            };
            now += used;
            limit += total;
        }
        match nodes.first().filter(|_| nodes.len() == 1).and_then(|node| outlook.node_loads.get(&node.name)) {
            Some(series) => {
                LoadGraph { is_magnified, ..LoadGraph::of_series(outlook, kind, &[series], limit) }
            }
            None => LoadGraph {
                kind,
                values: vec![nodes.iter().any(|node| node.observed).then_some(now)],
                room: 1,
                limit,
                is_magnified,
            },
        }
    }

    /// Ends the graph with a gap, so that its last sample does not pass for the current load.
    pub fn end_samples(&mut self) {
        self.values.push(None);
    }

    fn newest_value(&self) -> Option<u64> {
        self.values.last().copied().flatten()
    }

    pub fn percent_used(&self) -> Option<u64> {
        self.newest_value().filter(|_| self.limit > 0).map(|now| format::percent_of(now, self.limit))
    }

    /// Such as `212M of 512M`.
    pub fn describe_newest(&self) -> String {
        match (self.newest_value().map(|now| self.kind.format_value(now)), self.limit) {
            (None, _) => "-".to_owned(),
            (Some(now), 0) => now,
            (Some(now), limit) => format!("{now} of {}", self.kind.format_value(limit)),
        }
    }

    /// The highest load in percent, rounded up; 0 if there is no limit.
    pub fn peak_percent(&self) -> u64 {
        if self.limit == 0 { 0 } else { self.peak().saturating_mul(100).div_ceil(self.limit) }
    }

    fn peak(&self) -> u64 {
        find_highest(&self.values).unwrap_or(0)
    }

    /// Spreads the values over the whole width. A graph of a few columns has no room for the time that is yet to come.
    pub fn stretch(self) -> LoadGraph {
        LoadGraph { room: self.values.len().max(1), ..self }
    }

    fn calm_role(&self) -> TextRole {
        if self.kind == LoadKind::Cpu { TextRole::Ok } else { TextRole::Notice }
    }

    /// The role of the newest value as a figure.
    pub fn figure_role(&self) -> TextRole {
        match self.percent_used().map(share_role) {
            None | Some(TextRole::Base) => self.calm_role(),
            Some(role) => role,
        }
    }

    /// Draws the graph without a scale, so that its top is the limit wherever there is one.
    pub fn draw<T>(&self, canvas: &mut Surface<'_, T>, area: Rect) {
        let highest = self.peak();
        // The scale grows in powers of two, so that a new peak seldom repaints the whole graph.
        let top = match self.limit {
            _ if self.is_magnified => highest.max(MAGNIFIED_TOP),
            // Without a limit, a tiny load must not look like a full one.
            0 => highest.saturating_mul(2).next_power_of_two().max(self.kind.min_scale()),
            limit if highest <= limit => limit,
            _ => highest.next_power_of_two(),
        };
        self.draw_bars(canvas, area, top);
    }

    /// Draws the graph with its top at a share of the limit.
    pub fn draw_percent<T>(&self, canvas: &mut Surface<'_, T>, area: Rect, top_percent: u64) {
        self.draw_bars(canvas, area, self.limit.saturating_mul(top_percent) / 100);
    }

    /// Draws the graph right of a scale. The scale shrinks to as little as a tenth of the limit, so that a small load
    /// has a shape.
    fn draw_with_scale<T>(&self, canvas: &mut Surface<'_, T>, area: Rect) {
        let highest = self.peak();
        let wanted = highest.saturating_add(highest / 4).max(self.limit / 10);
        let round = match self.kind {
            LoadKind::Cpu => {
                let mut steps = (1..10).flat_map(|power| [2, 4, 10].map(|step| step * 10_u64.pow(power)));
                steps.find(|top| *top >= wanted).unwrap_or(wanted)
            }
            LoadKind::Memory | LoadKind::Network => wanted.next_power_of_two().max(16),
        };
        let top = if self.limit > 0 && highest <= self.limit { round.min(self.limit) } else { round };
        let (scale, bars) = split_left(area, SCALE_WIDTH - 1, 1);
        let mut marks =
            vec![(0, self.kind.format_value(top)), (area.height.saturating_sub(1), "0".to_owned())];
        if area.height >= 6 {
            marks.push((area.height / 2, self.kind.format_value(top / 2)));
        }
        for (row, text) in marks {
            canvas.draw_text(scale, row, &format!("{text:>6}"), TextRole::Dim);
        }
        self.draw_bars(canvas, bars, top);
    }

    /// Draws the bars, each cell in the colour of the load at its height.
    fn draw_bars<T>(&self, canvas: &mut Surface<'_, T>, area: Rect, top: u64) {
        let area = area.intersection(canvas.buf.area);
        if area.is_empty() {
            return;
        }
        let top = top.max(1);
        let height = u64::from(area.height);
        let glyphs = canvas.glyphs();
        let theme = canvas.theme;
        let unknown = CellInk::new(canvas.style_for(TextRole::Rule));
        let width = usize::from(area.width);
        let stride = usize::from(canvas.buf.area.width);
        let corner = canvas.buf.index_of(area.x, area.bottom() - 1);
        let cells = canvas.buf.content.as_mut_slice();
        // A cell mostly has the shade of its left neighbour, so each row keeps its last one with its load and depth.
        let mut shades: Vec<Option<(u64, usize, CellInk)>> = vec![None; usize::from(area.height)];
        for at in 0..width {
            let from = at * self.room / width;
            let to = ((at + 1) * self.room / width).max(from + 1).min(self.values.len());
            let Some(value) = self.values.get(from..to).and_then(find_highest) else {
                unknown.apply(cells[corner + at].set_symbol(glyphs.dot));
                continue;
            };
            let eighths = (value.min(top) * 8 * height).div_ceil(top).max(1) as usize;
            for (row, shade) in shades[..eighths.div_ceil(8)].iter_mut().enumerate() {
                let depth = (eighths - 8 * row).min(FADED_DEPTH);
                let load = value.min(top * (row as u64 + 1) / height);
                let percent = format::percent_of(load, self.limit).min(100);
                let ink = match *shade {
                    Some((last_percent, last_depth, ink))
                        if last_percent == percent && last_depth == depth =>
                    {
                        ink
                    }
                    _ => {
                        let style = theme.graph_style(self.calm_role(), percent as u32);
                        CellInk::new(if height > 1 { theme.fade_bar(style, depth) } else { style })
                    }
                };
                *shade = Some((percent, depth, ink));
                ink.apply(cells[corner + at - row * stride].set_char(glyphs.levels[depth.min(8)]));
            }
        }
    }
}

/// Graphs side by side, each below its name and newest value.
pub fn draw_labelled<T>(canvas: &mut Surface<'_, T>, mut area: Rect, graphs: &[LoadGraph]) {
    let width = ((area.width + 2) / graphs.len().max(1) as u16).saturating_sub(2).min(120);
    for graph in graphs {
        let here;
        (here, area) = split_left(area, width, 2);
        let label = graph.kind.label_text();
        let (value, role) = match graph.newest_value() {
            Some(_) => (graph.describe_newest(), graph.figure_role()),
            None => ("not measured".to_owned(), TextRole::Dim),
        };
        let label = if label.len() + 1 + value.len() > usize::from(width) { &label[..3] } else { label };
        let texts = [value.clone(), value.replace(" of ", "/")];
        let value = format::first_fitting(&texts, width.saturating_sub(label.len() as u16 + 1));
        let spans =
            vec![canvas.styled_span(format!("{label} "), TextRole::Dim), canvas.styled_span(value, role)];
        canvas.draw_line(here, 0, &Line::from(spans));
        let bars = split_top(here, 1).1;
        if bars.width >= MIN_SCALED_SIZE.0 && bars.height >= MIN_SCALED_SIZE.1 {
            graph.draw_with_scale(canvas, bars);
        } else {
            graph.draw(canvas, bars);
        }
    }
}
