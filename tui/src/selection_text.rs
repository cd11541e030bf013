//! Describes the selected service, instance, node or fold in full sentences.

use std::cmp::Reverse;
use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::spec::ExecutorKind;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::plan_report::Question;
use quorate_status::fates::{forecast_instance, shorten_reasons};
use quorate_status::rollouts::is_new_version;
use quorate_status::{TroubleCause, find_titled_slot, name_engine};
use quorate_view::{
    ClusterView, DataFate, InstanceState, InstanceView, NodeState, NodeView, PrimaryView, ServiceView,
    Severity, VerdictWord,
};

use crate::app::App;
use crate::commands::UiCommand;
use crate::folds::{FoldReason, GroupEntry, ServiceFold};
use crate::groups::is_unlisted;
use crate::loss_text;
use crate::one_host::is_one_host;
use crate::queries::MAX_FORECASTS;
use crate::rows::{CellContext, RowSubject, instances, level_role, nodes};
use crate::widgets::board_cells::find_bringing_release;

/// The most instances that get a sentence of their own.
const MAX_DESCRIBED: usize = 4;
/// The most troubles that are searched for a stopped engine, worst first.
const MAX_SEARCHED: usize = 64;
/// The columns of a program's output that are quoted.
const QUOTE_WIDTH: usize = 54;

pub(crate) type Sentences = Vec<(String, TextRole)>;

/// Such as `orders: PostgreSQL at 10.0.0.50, service version 4`.
pub(crate) fn title_service(service: &ServiceView, subject: &RowSubject, shown: &[&InstanceView]) -> String {
    let name = match (subject, shown) {
        (RowSubject::Instance(_), [one])
            if service.replicas.wanted > 1 || service.spec.stack_owner().is_none() =>
        {
            one.slot.as_str()
        }
        _ => service.name.as_str(),
    };
    if service.spec.stack.is_some() {
        return format!("{}: the volumes", service.name.stack_name());
    }
    let workload = match service.executor {
        ExecutorKind::Process => "process",
        ExecutorKind::Docker | ExecutorKind::Podman => "container",
        ExecutorKind::Systemd => "systemd unit",
        ExecutorKind::Libvirt => "virtual machine",
    };
    let kind = match &service.spec.database {
        Some(database) => database.kind.to_string(),
        None => workload.to_owned(),
    };
    let address = service.addresses.first().map(|it| format!(" at {}", it.ip)).unwrap_or_default();
    // The version of a project's service would be taken for the project's release.
    if service.spec.stack_owner().is_some() {
        return format::clean(&format!("{name}: {kind}{address}"));
    }
    // After the name of a product, a bare version would pass for that product's.
    let noun = if service.spec.database.is_some() { "service version" } else { "version" };
    format::clean(&format!("{name}: {kind}{address}, {noun} {}", service.version))
}

/// Names a service as the board does below its project.
fn name_member(service: &ServiceView) -> &str {
    service.spec.stack_owner().map_or(service.name.as_str(), |owner| service.name.name_within(owner))
}

/// Names an instance. The only instance of a project's service, or of any service on a single host, needs no number.
pub(crate) fn name_instance<'a>(view: &'a ClusterView, instance: &'a InstanceView) -> &'a str {
    let service = view.services.get(&instance.service).filter(|service| {
        (service.spec.stack_owner().is_some() || is_one_host(view))
            && service.replicas.wanted <= 1
            && instances::service_instances(view, service.name.as_str()).nth(1).is_none()
    });
    match service {
        Some(service) if service.spec.stack.is_some() => service.name.stack_name(),
        Some(service) => name_member(service),
        None => &instance.slot,
    }
}

/// Says what is the matter with a project's service, the longest form first.
pub(crate) fn word_ailment(service: &ServiceView) -> [String; 3] {
    let name = name_member(service);
    let (long, short) = match service.verdict.word {
        VerdictWord::Failed => ("has failed", "failed"),
        _ if service.replicas.healthy == 0 => ("is down", "down"),
        _ => ("is degraded", "degraded"),
    };
    [format!("{name} {long}"), format!("{name} {short}"), short.to_owned()]
}

/// Returns what the operator on call should read first, while the service is in trouble.
pub(crate) fn quote_runbook(service: &ServiceView) -> Option<(String, TextRole)> {
    let runbook = service.runbook.as_ref().filter(|_| service.verdict.level >= Severity::Warning)?;
    Some((format!("Runbook: {runbook}"), TextRole::Accent))
}

/// Says where the instances run, and what happens if their node dies. Those that are not in order come first.
pub(crate) fn describe_instances(
    app: &App,
    service: &ServiceView,
    shown: &[&InstanceView],
    ctx: &CellContext<'_>,
) -> Sentences {
    let is_ordinary = |instance: &InstanceView| {
        instances::alert_level(instance) == Severity::Ok
            && instance.finished.is_none()
            && !is_new_version(ctx.view, instance)
    };
    let (ordinary, mut notable): (Vec<&InstanceView>, Vec<&InstanceView>) =
        shown.iter().copied().partition(|instance| is_ordinary(instance));
    notable.sort_by_key(|it| Reverse((is_new_version(ctx.view, it), instances::alert_level(it))));
    let mut sentences = Sentences::new();
    // The home screen shows the table of choices too, whose title is not repeated.
    let decision = app.situation.leading_decision().filter(|_| app.is_home());
    let is_titled = decision.is_some_and(
        |it| matches!(&it.question, Question::Election { service: name } if *name == service.name),
    );
    let titled_slot = decision.and_then(find_titled_slot);
    let has_notable = !notable.is_empty();
    notable.retain(|instance| Some(instance.slot.as_str()) != titled_slot);
    sentences.extend(describe_service_state(service, shown.is_empty(), ctx).filter(|_| !is_titled));
    for (at, instance) in notable.iter().take(MAX_DESCRIBED).enumerate() {
        sentences.push(describe_notable(app, instance, ctx));
        if at == 0 {
            sentences.extend(describe_last_run(instance, ctx));
        }
    }
    let is_lone = is_one_host(ctx.view) && service.replicas.wanted <= 1;
    let primary =
        service.primary.as_ref().filter(|primary| ctx.certain && primary.waiting.is_none() && !is_lone);
    let holder =
        ordinary.iter().copied().find(|it| primary.is_some_and(|p| p.instance.as_ref() == Some(&it.slot)));
    let placement = match (primary, holder, &ordinary[..]) {
        (_, _, []) => None,
        (Some(primary), Some(holder), _) => {
            Some(describe_primary(primary, holder, service.spec.database.is_some()))
        }
        (_, _, [one]) => Some(describe_one(primary, one, ctx)),
        (_, _, several) => Some(describe_several(service, several, shown.len() - several.len(), ctx)),
    };
    sentences
        .extend(placement.map(|text| (text, if ctx.certain { TextRole::Base } else { TextRole::Inferred })));
    let counts = service.replicas;
    let is_each_described = notable.len() <= MAX_DESCRIBED
        && shown.len() >= counts.wanted as usize
        && ordinary.len() == counts.healthy as usize;
    if counts.healthy < counts.wanted && counts.wanted > 1 && !is_each_described {
        let verb = if counts.healthy == 1 { "is" } else { "are" };
        let text = format!("{} of {} instances {verb} healthy.", counts.healthy, counts.wanted);
        sentences.push((text, TextRole::Base));
    } else if !has_notable && service.verdict.level >= Severity::Warning {
        let key = app.keymap.name_key(UiCommand::Why);
        sentences
            .push((format!("Press {key} to see why {} needs attention.", service.name), TextRole::Warning));
    }
    if is_one_host(ctx.view) {
        // While a service is in trouble, its output needs the rows.
        sentences.extend(app.describe_backup(service).filter(|_| service.verdict.level < Severity::Warning));
    } else if ctx.certain {
        let at_risk = holder.map_or_else(|| shown.to_vec(), |holder| vec![holder]);
        sentences.extend(forecast_worst_loss(app, &at_risk, ctx));
    }
    sentences
}

fn name_node(instance: &InstanceView) -> &str {
    instance.node.as_ref().map_or("no node", NodeId::as_str)
}

/// Says what is the matter with a service as a whole, if anything.
fn describe_service_state(
    service: &ServiceView,
    is_empty: bool,
    ctx: &CellContext<'_>,
) -> Option<(String, TextRole)> {
    let state = match service.primary.as_ref().filter(|primary| ctx.certain && primary.waiting.is_some()) {
        _ if service.deleting => "is being deleted",
        _ if service.stopped => "is stopped",
        Some(primary) if primary.instance.is_none() => "has no primary",
        Some(_) => "is not known to take writes",
        None if is_empty => "has no instances",
        None => return None,
    };
    Some((format!("{} {state}.", service.name), level_role(service.verdict.level.max(Severity::Notice))))
}

/// Says what is the matter with an instance, without its name.
fn describe_condition(app: &App, instance: &InstanceView, ctx: &CellContext<'_>) -> String {
    let node = name_node(instance);
    let executor = app.find_service(&instance.service).map(|service| &service.executor);
    let stopped_engine = app.situation.troubles().iter().take(MAX_SEARCHED).find_map(|it| match &it.cause {
        TroubleCause::StoppedEngine(host, engine) if host.as_str() == node && Some(engine) == executor => {
            Some(engine)
        }
        _ => None,
    });
    if let Some(engine) = stopped_engine {
        return format!("is on {node}, where {} is unavailable", name_engine(*engine));
    }
    if let Some(home) =
        ctx.view.data.get(&instance.slot).filter(|it| it.waits).and_then(|it| it.node.as_ref())
    {
        return format!("waits for its data, which are on {home}");
    }
    if let Some(finished) = &instance.finished {
        return format!("has {} on {}", if finished.well { "finished" } else { "failed" }, finished.node);
    }
    match instance.state {
        InstanceState::Waiting => match instance.waiting.first().map(|wait| wait.kind.as_str()) {
            Some("no_node_fits") => "fits on no node",
            Some("evidence" | "fencing") => "waits for proof that its last run has stopped",
            Some("operator") => "waits for an operator",
            Some("relation") => "waits for another service",
            Some("data" | "copying") => "waits for its data",
            _ => "waits to be started",
        }
        .to_owned(),
        InstanceState::RunningUnconfirmed => format!("may still be running on {node}, which does not answer"),
        InstanceState::Unknown => format!("is in an unknown state on {node}"),
        InstanceState::Failed => format!("has failed on {node}"),
        InstanceState::Running if instance.displaced => {
            let data = ctx.view.data.get(&instance.slot);
            if data.and_then(|data| data.find_unaccepted_loss()).is_some_and(|left| left.is_from_recovery()) {
                format!("runs on {node}, and a recovery found other data of it")
            } else {
                format!("runs on {node} without its newest data")
            }
        }
        InstanceState::Running => match &instance.pause_reason {
            Some(why) => format!("is paused on {node}: {why}"),
            None => format!("runs on {node}, but fails its health check"),
        },
        state => format!("is {} on {node}", instances::state_name(state)),
    }
}

/// Says how the last run of an instance that keeps failing ended, and what it wrote last.
fn describe_last_run(instance: &InstanceView, ctx: &CellContext<'_>) -> Sentences {
    let has_failed = instance.state == InstanceState::Failed || !instance.output.is_empty();
    let end = instance.exit.as_ref().filter(|_| has_failed).and_then(|exit| match (exit.code, exit.signal) {
        _ if exit.oom => Some("Its last run ran out of memory.".to_owned()),
        (_, Some(signal)) => Some(format!("Its last run was ended by signal {signal}.")),
        (code, None) => code.map(|code| format!("Its last run ended with exit code {code}.")),
    });
    let output = instance.output.last().map(|line| {
        format!("Its last output: {}", format::fit_width(&format::clean(line), QUOTE_WIDTH, ctx.glyphs.cut))
    });
    end.into_iter().chain(output).map(|text| (text, TextRole::Base)).collect()
}

fn describe_notable(app: &App, instance: &InstanceView, ctx: &CellContext<'_>) -> (String, TextRole) {
    let level = instances::alert_level(instance);
    let name = name_instance(ctx.view, instance);
    if !is_new_version(ctx.view, instance) || instance.node.is_none() {
        return (format!("{name} {}.", describe_condition(app, instance, ctx)), level_role(level));
    }
    let version = find_bringing_release(ctx.view, &instance.service)
        .map_or_else(|| format!("version {}", instance.version), |number| format!("release {number}"));
    let text = format!(
        "{name} is {} on {} in {version}, after {}.",
        instances::state_name(instance.state),
        name_node(instance),
        format::count_noun(instance.restarts as usize, "restart")
    );
    (
        text,
        if level > Severity::Notice || instance.restarts > 0 { TextRole::Warning } else { TextRole::Accent },
    )
}

fn describe_primary(primary: &PrimaryView, holder: &InstanceView, is_database: bool) -> String {
    let replicas: Vec<_> = primary.members.iter().filter(|member| member.instance != holder.slot).collect();
    let following = replicas.iter().filter(|member| member.ready).count();
    let who = match (following, replicas.len()) {
        (_, 0) => "It has no replica".to_owned(),
        (0, _) => "No replica follows".to_owned(),
        (1, 1) => "The replica follows".to_owned(),
        (2, 2) => "Both replicas follow".to_owned(),
        (1, all) => format!("1 of {all} replicas follows"),
        (some, all) => format!("{some} of {all} replicas follow"),
    };
    let lag = describe_lag(replicas.iter().filter_map(|member| member.lag).max(), is_database);
    format!("{} is the primary on {}. {who}{lag}.", holder.slot, name_node(holder))
}

/// The built-in databases count bytes. Another service's hooks choose their own unit.
fn describe_lag(lag: Option<u64>, is_database: bool) -> String {
    match lag {
        None => String::new(),
        Some(0) => ", with no lag".to_owned(),
        Some(lag) if is_database => format!(", with a lag of up to {}", format::byte_size(lag)),
        Some(lag) => format!(", with an offset up to {lag} behind"),
    }
}

fn describe_one(primary: Option<&PrimaryView>, instance: &InstanceView, ctx: &CellContext<'_>) -> String {
    let mut members = primary.into_iter().flat_map(|primary| &primary.members);
    if let Some(member) = members.find(|member| member.instance == instance.slot) {
        return format!("{}.", member.describe());
    }
    let runs = if ctx.certain { "runs" } else { "was last seen running" };
    let restarts = match instance.restarts {
        0 => String::new(),
        count => format!(", after {}", format::count_noun(count as usize, "restart")),
    };
    let start = instance
        .started_at
        .map(|at| format!(" It started at {}{restarts}.", ctx.clock.past_time(at, ctx.view.at)));
    let name = name_instance(ctx.view, instance);
    let start = start.unwrap_or_default();
    if is_one_host(ctx.view) && ctx.certain {
        return format!("{name} is running.{start}");
    }
    format!("{name} {runs} on {}.{start}", name_node(instance))
}

/// `others` is the number of the service's instances that were examined and are not among these.
fn describe_several(
    service: &ServiceView,
    several: &[&InstanceView],
    others: usize,
    ctx: &CellContext<'_>,
) -> String {
    let run = if ctx.certain { "run" } else { "were last seen running" };
    // Only the first instances of a large service are examined.
    if several.len() + others < service.replicas.running as usize {
        return format!(
            "{} instances {run} on {}.",
            service.replicas.running,
            format::name_some(&service.nodes)
        );
    }
    let mut hosts: Vec<&str> = several.iter().map(|instance| name_node(instance)).collect();
    hosts.sort_unstable();
    hosts.dedup();
    let other = if others > 0 { " other" } else { "" };
    format!("{}{other} instances {run} on {}.", several.len(), format::name_some(&hosts))
}

/// Says what happens to the instance that the death of its node would hit hardest.
fn forecast_worst_loss(app: &App, at_risk: &[&InstanceView], ctx: &CellContext<'_>) -> Sentences {
    let mut forecasts = Vec::new();
    for instance in at_risk.iter().take(MAX_FORECASTS) {
        let Some(node) = instance.node.as_ref().and_then(|name| app.find_node(name)) else { continue };
        let is_current = node.state < NodeState::Lost && !loss_text::is_outdated(&app.outlook, &node.name);
        let Some(loss) = app.outlook.losses.get(&node.name).filter(|_| is_current) else { continue };
        if loss.costs_quorum {
            let text = format!("If {} dies, the quorum is lost, and nothing starts elsewhere.", node.name);
            return vec![(text, TextRole::Warning)];
        }
        forecasts
            .extend(loss.instances.iter().find(|lost| lost.slot == instance.slot).map(|lost| (lost, node)));
    }
    let worst = forecasts
        .into_iter()
        .min_by_key(|(lost, _)| (lost.is_replaced(), Reverse((lost.leaves_data, lost.back_in_ms))));
    let Some((lost, node)) = worst else { return Vec::new() };
    let is_on_standby =
        lost.is_replaced() && lost.member.is_none() && matches!(lost.data, Some(DataFate::Standby { .. }));
    let texts = match (&lost.to, lost.back_in_ms, lost.bounded_loss()) {
        // The full forecast of this case would take three rows.
        (Some(to), Some(time), Some(span)) if is_on_standby => vec![
            format!(
                "If {} dies, {} starts on {to} in about {}, on its standby copy.",
                node.name,
                lost.slot,
                loss_text::format_span(time)
            ),
            format!("It may then lose about {} of writes.", loss_text::format_span(span)),
        ],
        _ => vec![forecast_instance(&shorten_reasons(lost, &node.name, ctx.view), &node.name)],
    };
    texts.into_iter().map(|text| (text, loss_text::fate_role(lost))).collect()
}

/// Returns in full those forecasts of a subject's instances that the panes shorten.
pub(crate) fn explain_forecasts(app: &App, subject: &RowSubject) -> Sentences {
    let Some(view) = app.view.as_deref().filter(|view| app.is_certain(view) && !is_one_host(view)) else {
        return Vec::new();
    };
    let explain = |instance: &InstanceView| {
        let node = instance.node.as_ref().filter(|node| !loss_text::is_outdated(&app.outlook, node))?;
        let loss = app.outlook.losses.get(node).filter(|loss| !loss.costs_quorum)?;
        let lost = loss.instances.iter().find(|lost| lost.slot == instance.slot)?;
        (shorten_reasons(lost, node, view) != *lost).then(|| (forecast_instance(lost, node), TextRole::Base))
    };
    app.instances_under(subject).into_iter().take(MAX_FORECASTS).filter_map(explain).collect()
}

/// Says what the death of a node would do to each of its instances.
pub(crate) fn forecast_node(app: &App, node: &NodeView, ctx: &CellContext<'_>) -> Sentences {
    if is_one_host(ctx.view) {
        let (mut texts, role) = app.word_host_loss(ctx.view);
        return vec![(texts.swap_remove(0), role)];
    }
    let mut sentences = Vec::new();
    if ctx.certain && node.state < NodeState::Lost {
        sentences = loss_text::describe_loss_briefly(&app.outlook, &node.name, ctx.view);
    }
    if !sentences.is_empty() {
        sentences.insert(0, (format!("If {} dies:", node.name), TextRole::Dim));
    }
    sentences
}

pub(crate) fn describe_reservations(node: &NodeView) -> (String, TextRole) {
    let reserved = node.resources.reserved;
    let capacity = node.resources.capacity;
    let text = format!(
        "{} of {} cores and {} of {} are reserved. The disk is {} % full.",
        format::cpu_cores(reserved.cpu),
        format::cpu_cores(capacity.cpu),
        format::memory_size(reserved.memory),
        format::memory_size(capacity.memory),
        nodes::disk_percent(node)
    );
    (text, TextRole::Dim)
}

/// Says where a stack runs, and what happens to it and its data if that node dies.
fn describe_stack(app: &App, owner: &ServiceView, ctx: &CellContext<'_>) -> Sentences {
    if is_one_host(ctx.view) && owner.verdict.level == Severity::Ok {
        // The row of the project has its figures, so the pane below it leaves the room to the log.
        if app.is_home() && app.side_pane_width() == 0 {
            return app.describe_backup(owner).into_iter().collect();
        }
        return app.describe_project(ctx.view, owner);
    }
    let shown = app.instances_under(&RowSubject::Service(owner.name.clone()));
    let mut sentences = describe_instances(app, owner, &shown, ctx);
    // The operator knows the stack, and not the helper that holds its data. In trouble, commands need the helper's name.
    if let Some(instance) = shown.first().filter(|_| owner.verdict.level == Severity::Ok) {
        for (text, _) in &mut sentences {
            *text = text.replace(&instance.slot, owner.name.stack_name());
        }
    }
    quote_runbook(owner).into_iter().chain(sentences).collect()
}

/// Returns the title of a fold and what it holds.
pub(crate) fn describe_fold(app: &App, fold: &ServiceFold, ctx: &CellContext<'_>) -> (String, Sentences) {
    let is_counted = |service: &&Arc<ServiceView>| !(app.is_home() && is_unlisted(service));
    let services = format::count_noun(fold.services.iter().filter(is_counted).count(), "service");
    let priorities: Vec<String> =
        fold.priorities.iter().rev().map(|(priority, count)| format!("{count} {priority}")).collect();
    let (healthy, wanted) =
        if app.is_home() { fold.count_listed_instances() } else { (fold.healthy, fold.wanted) };
    let by_priority =
        if is_one_host(ctx.view) { String::new() } else { format!(" Services: {}.", priorities.join(", ")) };
    let mut sentences =
        vec![(format!("{healthy} of {wanted} instances are healthy.{by_priority}"), TextRole::Base)];
    if let Some(clone) = fold.group().and_then(|group| ctx.view.find_clone(group.name.as_str())) {
        let facts = ctx.view.list_clone_facts(clone).join("; ");
        sentences.insert(0, (format!("{facts}."), TextRole::Base));
        return (format!("clone {} of {}: {services}", clone.name, clone.original), sentences);
    }
    let (title, verb) = match &fold.reason {
        FoldReason::Group(GroupEntry { name, owner: Some(owner), .. }) => {
            let ailing = fold.find_ailing_member().filter(|_| ctx.certain);
            let ailment =
                ailing.map(|it| (format!("{}.", word_ailment(it)[0]), level_role(it.verdict.level)));
            let sentences = ailment.into_iter().chain(describe_stack(app, owner, ctx)).collect();
            return (format!("stack {name}: {services}"), sentences);
        }
        FoldReason::Group(GroupEntry { name, is_open, .. }) => {
            (format!("group {name}: {services}"), if *is_open { "fold" } else { "list" })
        }
        FoldReason::Trouble { is_open, .. } => {
            let worst = fold.services.first();
            let runbook =
                worst.and_then(|it| Some(format!("Runbook of {}: {}", it.name, it.runbook.as_ref()?)));
            sentences.extend(runbook.map(|text| (text, TextRole::Accent)));
            (format!("{services} with one cause"), if *is_open { "fold" } else { "list" })
        }
    };
    let mut names: Vec<String> = fold.services.iter().take(3).map(|it| it.name.to_string()).collect();
    if fold.services.len() > names.len() {
        names.push(format!("{} more", fold.services.len() - names.len()));
    }
    let key = app.keymap.name_key(UiCommand::Actions);
    sentences.push((format!("Press {key} to {verb} {}.", format::name_some(&names)), TextRole::Dim));
    (title, sentences)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lag_of_a_database_is_in_bytes() {
        assert_eq!(describe_lag(Some(312), true), ", with a lag of up to 312B");
        assert_eq!(describe_lag(Some(312), false), ", with an offset up to 312 behind");
    }
}
