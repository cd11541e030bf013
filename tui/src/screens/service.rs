//! One service: the reasons for its state, its instances, its spec, its versions, its events.

use quorate_model::ids::ServiceName;
use quorate_paint::format;
use quorate_paint::surface::{split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_status::rollouts::explain_failure;
use quorate_view::{ClusterView, ServiceView};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::Canvas;
use crate::location::Pane;
use crate::rows::{CellContext, level_role, services};
use crate::screens::{draw_table_pane, draw_table_with_details};
use crate::spec_changes::describe_rollback;
use crate::table_model::TableId;
use crate::widgets::details::draw_spec;
use crate::widgets::explanation::{next_step_lines, push_section};

/// The screen width from which the spec is shown beside the instances.
const TWO_COLUMN_WIDTH: u16 = 150;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, name: &ServiceName) {
    let Some(s) = view.services.get(name) else {
        canvas.draw_text(
            area,
            0,
            &format!("  service {name} is not there any more; esc goes back"),
            TextRole::Dim,
        );
        return;
    };
    let ctx = app.cell_context(view);
    let mut head = summary_lines(canvas, s, &ctx, usize::from(area.width));
    head.splice(1..1, registry_lines(canvas, view, s));
    if let Some(text) = app.describe_availability(name) {
        head.push(Line::from(canvas.styled_span(format!("  {text}"), TextRole::Dim)));
    }
    let (top, rest) = split_top(area, (head.len() as u16 + 1).min(area.height / 2));
    let inner =
        canvas.draw_rule(top, &format!("3 SERVICE {name}"), "tab: instances, spec, versions, events", false);
    canvas.draw_lines(inner, &head, 0);
    let wide = area.width >= TWO_COLUMN_WIDTH && app.focused_pane() != Pane::Spec;
    let (rest, side) = if wide { split_left(rest, area.width * 2 / 3, 2) } else { (rest, Rect::default()) };
    if wide {
        draw_spec(canvas, side, s, 0, false);
    }
    match app.focused_pane() {
        Pane::Spec => draw_spec(canvas, rest, s, app.location.scroll, true),
        Pane::Versions => draw_versions(canvas, rest, app, view, s),
        Pane::Table(TableId::ServiceEvents) => {
            draw_table_pane(
                canvas,
                rest,
                app,
                &ctx,
                TableId::ServiceEvents,
                "EVENTS",
                "nothing recorded about it",
            );
        }
        _ => {
            let empty = if s.stopped {
                "it is stopped: {start} starts it"
            } else {
                "it wants no instance ({scale} scales it)"
            };
            draw_table_with_details(canvas, rest, app, &ctx, TableId::ServiceInstances, "INSTANCES", empty);
        }
    }
}

fn summary_lines(
    canvas: &Canvas<'_>,
    s: &ServiceView,
    ctx: &CellContext<'_>,
    width: usize,
) -> Vec<Line<'static>> {
    let level = services::alert_level(s);
    let state = services::state_cell(s, ctx);
    let priority = services::priority_cell(s.priority);
    let once = if s.exclusive { "exclusive" } else { "not exclusive" };
    let mut out = vec![Line::from(vec![
        Span::raw("  "),
        canvas.styled_span(state.text, state.role),
        canvas.styled_span("   instances ", TextRole::Dim),
        canvas.styled_span(
            format!(
                "{} of {} healthy, {} running",
                s.replicas.healthy, s.replicas.wanted, s.replicas.running
            ),
            TextRole::Base,
        ),
        canvas.styled_span("   priority ", TextRole::Dim),
        canvas.styled_span(priority.text, priority.role),
        canvas.styled_span(format!("   version {}   {once}", s.version), TextRole::Dim),
    ])];
    let mut lines = Vec::new();
    let verdict = if s.why.verdict.is_empty() { &s.verdict.sentence } else { &s.why.verdict };
    push_section(&mut lines, canvas.theme, width, "", &[(format!("why: {verdict}"), level_role(level))]);
    let because: Vec<_> = s.why.because.iter().take(2).map(|b| (format!("- {b}"), TextRole::Base)).collect();
    push_section(&mut lines, canvas.theme, width, "", &because);
    push_section(&mut lines, canvas.theme, width, "", &next_step_lines(&s.why, ctx.age_ms));
    out.extend(lines.into_iter().take(6));
    out
}

/// Renders a service's relations, session leader, endpoints and assets.
fn registry_lines(canvas: &Canvas<'_>, view: &ClusterView, s: &ServiceView) -> Vec<Line<'static>> {
    let pair = |label: &str, text: &str| {
        vec![
            canvas.styled_span(format!("  {label} "), TextRole::Dim),
            canvas.styled_span(format!("{} ", format::clean(text)), TextRole::Base),
        ]
    };
    let mut offers = Vec::new();
    let mut assets = Vec::new();
    if let Some(leader) = view.sessions.get(&s.name).and_then(|group| group.find_leader()) {
        offers.extend(pair("leader", &leader.identifier));
    }
    if let Some(primary) = s.primary.as_ref().filter(|_| view.standing.quorum) {
        let holder = primary.instance.as_ref().zip(primary.node.as_ref());
        let text = holder.map(|(instance, node)| format!("{instance} on {node}, term {}", primary.term));
        offers.extend(pair("primary", text.as_deref().unwrap_or("none")));
    }
    for address in &s.addresses {
        offers.extend(pair("address", &address.describe()));
    }
    if !s.endpoints.is_empty() {
        offers.extend(pair("endpoints", &s.endpoints[..s.endpoints.len().min(20)].join(" ")));
    }
    for asset in &s.assets {
        assets.extend(pair(&asset.kind, &format!("{}@{}", asset.name, asset.version)));
        if asset.newest != asset.version {
            assets.push(
                canvas.styled_span(format!("(newest: {}) ", format::clean(&asset.newest)), TextRole::Warning),
            );
        }
    }
    let relations = quorate_status::relation_text::list_relations(&s.relations);
    let relations = relations.iter().flat_map(|(label, names)| pair(label, names)).collect();
    [relations, offers, assets].into_iter().filter(|spans| !spans.is_empty()).map(Line::from).collect()
}

fn draw_versions(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, s: &ServiceView) {
    let selected = app.location.scroll;
    let inner = canvas.draw_rule(area, "VERSIONS, newest first", "", true);
    let (list, below) = split_top(inner, (s.versions.len() as u16 + 1).min(inner.height * 2 / 3));
    let skip = (selected + 1).saturating_sub(usize::from(list.height));
    for (row, (at, v)) in list.rows().zip(s.versions.iter().enumerate().skip(skip)) {
        let cursor = if at == selected { canvas.glyphs().cursor } else { " " };
        let failure = explain_failure(view, s, v).map(|why| format!("  FAILED: {why}")).unwrap_or_default();
        let text = format!(
            "{cursor} {:<5}{}  {:<9}by {}{failure}",
            v.version.0,
            app.clock.date_time(v.at),
            v.cause,
            v.by
        );
        canvas.draw_text(
            row,
            0,
            &format::clean(&text),
            if at == selected { TextRole::Selected } else { TextRole::Base },
        );
    }
    let mut lines = Vec::new();
    let changes = s.versions.get(selected).map(|version| describe_rollback(s, version)).unwrap_or_default();
    push_section(
        &mut lines,
        canvas.theme,
        usize::from(area.width),
        " GOING BACK TO IT (enter) WOULD CHANGE",
        &changes,
    );
    canvas.draw_lines(below, &lines, 0);
}
