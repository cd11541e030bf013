//! The columns of instances and of slots that wait for one.

use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_status::rollouts::is_new_version;
use quorate_view::{ClusterView, Health, InstanceState, InstanceView, Severity};

use crate::rows::cells::{
    Cell, CellContext, Column, SortKey, ascending_key, descending_key, level_cell, number_column,
    text_column, text_key,
};

pub(crate) const COLUMNS: &[Column<InstanceView>] = &[
    text_column("STATE", 14, 0, state_cell, |i| descending_key(alert_level(i) as u64)),
    text_column("INSTANCE", 16, 0, |i, _| Cell::new(&*i.slot, TextRole::Title), |i| text_key(&i.slot)),
    text_column("NODE", 8, 0, node_cell, |i| text_key(i.node.as_ref().map_or("", |n| n.as_str()))),
    text_column(
        "PRIORITY",
        8,
        0,
        |i, _| super::services::priority_cell(i.priority),
        |i| descending_key(i.priority as u64),
    ),
    text_column("HEALTH", 9, 1, health_cell, |i| ascending_key(u64::from(i.health.is_good()))),
    number_column("CPU", 5, 5, cpu_cell, |i| descending_key(u64::from(i.usage.cpu.0))),
    number_column("MEM", 5, 5, memory_cell, |i| descending_key(i.usage.memory.0)),
    number_column("RESTARTS", 8, 3, restarts_cell, |i| descending_key(u64::from(i.restarts))),
    number_column("VER", 4, 1, version_cell, |i| descending_key(i.version.0)),
    text_column("WHY", 0, 0, why_cell, |i| text_key(&i.why.verdict)),
];

pub(crate) fn state_name(state: InstanceState) -> &'static str {
    match state {
        InstanceState::Waiting => "waiting",
        InstanceState::Starting => "starting",
        InstanceState::Running => "running",
        InstanceState::RunningUnconfirmed => "unconfirmed",
        InstanceState::Stopping => "stopping",
        InstanceState::Stopped => "stopped",
        InstanceState::Failed => "failed",
        InstanceState::Unknown => "unknown",
    }
}

/// True if the instance has finished its work successfully.
fn is_finished(i: &InstanceView) -> bool {
    i.finished.as_ref().is_some_and(|finished| finished.well)
}

/// True if the instance has failed, or is unhealthy, or is starting again after a run that left its last output.
pub(crate) fn is_failing(i: &InstanceView) -> bool {
    let is_restarting = i.state == InstanceState::Starting && !i.output.is_empty();
    i.observed && (i.state == InstanceState::Failed || i.health == Health::Unhealthy || is_restarting)
}

pub(crate) fn alert_level(i: &InstanceView) -> Severity {
    match i.state {
        InstanceState::Stopped if is_finished(i) => Severity::Ok,
        InstanceState::Running if i.health == Health::Unhealthy || i.displaced => Severity::Warning,
        InstanceState::Running => Severity::Ok,
        InstanceState::Starting | InstanceState::Stopping | InstanceState::Stopped => Severity::Notice,
        InstanceState::Waiting | InstanceState::RunningUnconfirmed | InstanceState::Unknown => {
            Severity::Warning
        }
        InstanceState::Failed => Severity::Critical,
    }
}

/// Sorts by severity, then by priority. Among equals, the instances that a rollout has replaced come first.
pub(crate) fn default_order(i: &InstanceView, view: &ClusterView) -> (SortKey, SortKey) {
    (
        descending_key(
            100 * alert_level(i) as u64 + 10 * i.priority as u64 + u64::from(is_new_version(view, i)),
        ),
        text_key(&i.slot),
    )
}

fn state_cell(i: &InstanceView, ctx: &CellContext<'_>) -> Cell {
    let observed = i.observed && i.state != InstanceState::RunningUnconfirmed;
    let name = if is_finished(i) { "finished" } else { state_name(i.state) };
    level_cell(name, alert_level(i), observed, ctx)
}

fn version_cell(i: &InstanceView, ctx: &CellContext<'_>) -> Cell {
    Cell::new(
        i.version.to_string(),
        if is_new_version(ctx.view, i) { TextRole::Accent } else { TextRole::Base },
    )
}

fn node_cell(i: &InstanceView, _: &CellContext<'_>) -> Cell {
    i.node.as_ref().map_or_else(|| Cell::new("-", TextRole::Dim), |n| Cell::plain(n.to_string()))
}

fn health_cell(i: &InstanceView, _: &CellContext<'_>) -> Cell {
    let runs = matches!(i.state, InstanceState::Running | InstanceState::Starting);
    match i.health {
        _ if !runs => Cell::new("-", TextRole::Dim),
        Health::Healthy if !i.observed => Cell::new("healthy?", TextRole::Inferred),
        Health::Healthy => Cell::new("healthy", TextRole::Ok),
        Health::Unhealthy => Cell::new("unhealthy", TextRole::Critical),
        Health::Unchecked => Cell::new("-", TextRole::Dim),
        Health::Starting => Cell::new("starting", TextRole::Dim),
    }
}

fn cpu_cell(i: &InstanceView, _: &CellContext<'_>) -> Cell {
    if i.pid.is_none() { Cell::new("-", TextRole::Dim) } else { Cell::plain(format::cpu_cores(i.usage.cpu)) }
}

fn memory_cell(i: &InstanceView, _: &CellContext<'_>) -> Cell {
    if i.pid.is_none() {
        Cell::new("-", TextRole::Dim)
    } else {
        Cell::plain(format::memory_size(i.usage.memory))
    }
}

fn restarts_cell(i: &InstanceView, _: &CellContext<'_>) -> Cell {
    Cell::new(i.restarts.to_string(), if i.restarts > 0 { TextRole::Warning } else { TextRole::Dim })
}

fn why_cell(i: &InstanceView, ctx: &CellContext<'_>) -> Cell {
    let primary = ctx.view.services.get(&i.service).and_then(|service| service.primary.as_ref());
    let member = primary.and_then(|primary| primary.members.iter().find(|member| member.instance == i.slot));
    if let Some(member) = member.filter(|_| ctx.certain && i.observed && alert_level(i) == Severity::Ok) {
        return match (member.ready, member.lag) {
            (true, Some(lag)) => Cell::plain(format!("{}, lag {lag}", member.role)),
            (true, None) => Cell::plain(member.role.clone()),
            (false, _) => Cell::new(&*member.detail, TextRole::Notice),
        };
    }
    // For a healthy instance, the other columns already say everything.
    let healthy = i.state == InstanceState::Running && i.health == Health::Healthy;
    if healthy && i.observed && i.waiting.is_empty() && !i.displaced {
        return Cell::new("", TextRole::Dim);
    }
    let text = match i.waiting.first() {
        None => i.why.verdict.clone(),
        Some(w) => match w.until_ms {
            Some(ms) => format!("{} ({})", w.reason, format::time_left(ms.saturating_sub(ctx.age_ms))),
            None => w.reason.clone(),
        },
    };
    Cell::new(text, if alert_level(i) > Severity::Notice { TextRole::Base } else { TextRole::Dim })
}

/// Returns a service's instances. Keys begin with the slot, so they form one range.
pub(crate) fn service_instances<'a>(
    view: &'a ClusterView,
    service: &str,
) -> impl Iterator<Item = &'a InstanceView> {
    let prefix = format!("{service}/");
    let rest = view.instances.range(prefix.clone()..);
    rest.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, instance)| &**instance)
}

/// True if the instance is on a node and can be moved.
pub(crate) fn is_placed(instance: &InstanceView) -> bool {
    use InstanceState::{Failed, Running, Starting, Unknown};
    instance.node.is_some() && matches!(instance.state, Running | Starting | Failed | Unknown)
}

/// True for the instance of a helper that is in no trouble.
pub(crate) fn is_quiet_helper(instance: &InstanceView, view: &ClusterView) -> bool {
    // The name of a helper has a dot, which spares a long list most lookups.
    instance.service.as_str().contains('.')
        && alert_level(instance) < Severity::Warning
        && view.services.get(&instance.service).is_some_and(|it| super::services::is_quiet_helper(it))
}
