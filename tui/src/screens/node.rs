//! The screen of one node: its status and resources, its instances, and its events.

use quorate_formats::report::list_capabilities;
use quorate_model::ids::{Endpoint, NodeId};
use quorate_model::reach::is_beyond_loopback;
use quorate_paint::format;
use quorate_paint::graph::share_role;
use quorate_paint::surface::split_top;
use quorate_paint::theme::{TextRole, Theme};
use quorate_view::{ClusterView, NodeView, encrypts};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::Canvas;
use crate::location::Pane;
use crate::rows::{CellContext, level_role, nodes};
use crate::screens::{draw_table_pane, draw_table_with_details};
use crate::table_model::TableId;
use crate::widgets::explanation::{next_step_lines, push_section};

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, name: &NodeId) {
    let Some(n) = view.nodes.get(name) else {
        canvas.draw_text(
            area,
            0,
            &format!("  node {name} is not part of the cluster any more; esc goes back"),
            TextRole::Dim,
        );
        return;
    };
    let ctx = app.cell_context(view);
    let head = summary_lines(canvas, n, &ctx, usize::from(area.width));
    let (top, rest) = split_top(area, (head.len() as u16 + 1).min(area.height / 2));
    let inner = canvas.draw_rule(top, &format!("2 NODE {name}"), "tab: instances, facts, events", false);
    canvas.draw_lines(inner, &head, 0);
    match app.focused_pane() {
        Pane::Table(TableId::NodeEvents) => {
            draw_table_pane(
                canvas,
                rest,
                app,
                &ctx,
                TableId::NodeEvents,
                "EVENTS",
                "nothing recorded about it",
            );
        }
        Pane::Facts => {
            let inner = canvas.draw_rule(rest, "FACTS", "", true);
            let lines = fact_lines(canvas.theme, n, usize::from(area.width));
            canvas.draw_lines(inner, &lines, app.location.scroll);
        }
        _ => {
            let empty = match (n.witness, n.schedulable) {
                (true, _) => "a witness votes and hosts nothing",
                (false, false) => "nothing runs there; nothing new is placed there either (u uncordons)",
                (false, true) => "nothing runs there yet",
            };
            draw_table_with_details(canvas, rest, app, &ctx, TableId::NodeInstances, "INSTANCES", empty);
        }
    }
}

fn summary_lines(
    canvas: &Canvas<'_>,
    n: &NodeView,
    ctx: &CellContext<'_>,
    width: usize,
) -> Vec<Line<'static>> {
    let level = nodes::alert_level(n);
    let state = nodes::state_cell(n, ctx);
    let raft = nodes::raft_cell(n, ctx);
    let places = nodes::schedulable_cell(n, ctx);
    let heard = n.heard_ms.map_or_else(|| "never".into(), |ms| format::time_ago(ms + ctx.age_ms));
    let mut out = vec![Line::from(vec![
        Span::raw("  "),
        canvas.styled_span(state.text, state.role),
        canvas.styled_span("   raft ", TextRole::Dim),
        canvas.styled_span(raft.text, raft.role),
        canvas.styled_span("   last seen ", TextRole::Dim),
        canvas.styled_span(heard, TextRole::Base),
        canvas.styled_span("   schedulable ", TextRole::Dim),
        canvas.styled_span(places.text, places.role),
        canvas.styled_span("   lease epoch ", TextRole::Dim),
        canvas.styled_span(n.lease_epoch.to_string(), TextRole::Base),
    ])];
    let u = &n.resources.usage;
    let bar = |label: &str, share: u64, text: String| {
        vec![
            canvas.styled_span(format!("  {label} "), TextRole::Dim),
            canvas.styled_span(nodes::format_gauge(share, 12, ctx.glyphs), share_role(share)),
            canvas.styled_span(format!(" {text}"), TextRole::Dim),
        ]
    };
    let of = |a: String, b: String| format!("{a} of {b}");
    let mut bars =
        bar("cpu", nodes::cpu_percent(n), of(format::cpu_cores(u.cpu_used), format::cpu_cores(u.cpu_total)));
    bars.extend(bar(
        "memory",
        nodes::memory_percent(n),
        of(format::memory_size(u.memory_used), format::memory_size(u.memory_total)),
    ));
    if width >= 110 {
        bars.extend(bar(
            "disk",
            nodes::disk_percent(n),
            match quorate_view::find_tightest_disk(&n.file_systems) {
                Some(disk) => format!("{} free", format::memory_size(disk.free_mib)),
                None => of(format::memory_size(u.disk_used), format::memory_size(u.disk_total)),
            },
        ));
    }
    out.push(Line::from(bars));
    let mut lines = Vec::new();
    push_section(
        &mut lines,
        canvas.theme,
        width,
        "",
        &[(format!("why: {}", n.why.verdict), level_role(level))],
    );
    push_section(&mut lines, canvas.theme, width, "", &next_step_lines(&n.why, ctx.age_ms));
    out.extend(lines.into_iter().take(4));
    out
}

pub(crate) fn fact_lines(theme: &Theme, n: &NodeView, width: usize) -> Vec<Line<'static>> {
    let mut out = Vec::new();
    let pid = |pid: Option<u32>| pid.map_or_else(|| "unknown".into(), |pid| pid.to_string());
    let base = |text: String| (text, TextRole::Base);
    let mut process = vec![
        base(format!("node pid {}, guard pid {}, release {}", pid(n.pid), pid(n.guard_pid), n.release)),
        base(format!("boot {}, raft id {}, weight {}", n.boot_id, n.raft_id, n.weight)),
        base(format!("reserved {}", nodes::format_reserved(n))),
    ];
    process.extend(n.endpoints.iter().map(|(name, at)| base(format!("{name} at {at}"))));
    push_section(&mut out, theme, width, "PROCESS", &process);
    let segment = |s: &Endpoint| match !encrypts(n) && is_beyond_loopback(&s.host) {
        true => base(format!("{s}, not encrypted")),
        false => base(s.to_string()),
    };
    let segments: Vec<_> = n.segments.iter().map(segment).collect();
    push_section(&mut out, theme, width, "SEGMENTS", &segments);
    let executors: Vec<_> = n
        .executors
        .iter()
        .map(|e| match &e.unavailable {
            None => base(format!("{} {}: {}", e.kind, e.version, list_capabilities(e).join(", "))),
            Some(u) => (format!("{} cannot be used: {}; {}", e.kind, u.why, u.remedy), TextRole::Warning),
        })
        .collect();
    push_section(&mut out, theme, width, "EXECUTORS", &executors);
    let mut fence: Vec<_> = n.fence_methods.iter().map(|method| base(method.clone())).collect();
    if fence.is_empty() {
        fence.push((
            "none: if it is lost, its exclusive services wait for it or for your attestation".into(),
            TextRole::Warning,
        ));
    }
    push_section(&mut out, theme, width, "FENCING", &fence);
    let labels: Vec<_> = n.labels.iter().map(|(key, value)| base(format!("{key} = {value}"))).collect();
    push_section(&mut out, theme, width, "LABELS", &labels);
    let because: Vec<_> = n.why.because.iter().map(|b| base(format!("- {b}"))).collect();
    push_section(&mut out, theme, width, "BECAUSE", &because);
    out
}
