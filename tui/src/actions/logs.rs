//! Opens the log of an instance, of services, of a stack or of an incident, and searches and saves it.

use quorate_model::ids::ServiceName;
use quorate_paint::format;
use quorate_view::Severity;
use quorate_view::incidents::{AffectedSubject, IncidentReport};

use crate::app::{App, RequestKind};
use crate::location::ScreenId;
use crate::log_lines::{LogPage, SearchDirection};
use crate::msg::{CockpitRequest, LogRequest};
use crate::navigation::go_to_screen;
use crate::rows::RowSubject;
use crate::rows::instances::is_failing;
use crate::subjects::selected_services;
use crate::target::name_run_output;

/// The number of existing lines requested when a log is opened, shared among its services.
const TAIL_LINES: usize = 1_000;
/// Enough for one service to fill a screen.
const MIN_TAIL_LINES: usize = 100;
/// The most services whose output the graphs of hosts open together.
const MAX_HOST_SERVICES: usize = 64;

/// Opens the log of the selection.
pub(crate) fn show_logs(app: &mut App) -> Vec<CockpitRequest> {
    if let Some(report) = app.selected_incident().filter(|_| app.named_subject.is_none()).cloned() {
        return show_incident_logs(app, &report);
    }
    if app.has_marked_selection() && selected_services(app).len() > 1 {
        let marked = selected_services(app);
        return show_services(app, &marked);
    }
    let slot = match app.current_subject() {
        RowSubject::Instance(key) => app.find_instance(&key).map(|instance| instance.slot.clone()),
        RowSubject::Service(name) => find_sole_failure(app).or_else(|| Some(name.to_string())),
        RowSubject::Job(name, run) => name_run_output(app, &name, run),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => None,
    };
    let owner = app.service_under(&app.current_subject()).filter(|service| service.spec.stack.is_some());
    match (owner.map(|owner| owner.name.stack_name().to_owned()), slot) {
        (Some(stack), _) => show_group_logs(app, &stack),
        (None, Some(slot)) => open_logs(app, &slot, vec![slot.clone()]),
        (None, None) => match app.selected_group().map(str::to_owned) {
            Some(group) => show_group_logs(app, &group),
            None => Vec::new(),
        },
    }
}

/// Lists the services of a group or stack that write output.
fn list_writers(app: &App, group: &str) -> Vec<String> {
    let services = app.view.iter().flat_map(|view| view.services.values());
    let members = services.filter(|it| it.group.as_ref().is_some_and(|name| name.as_str() == group));
    members.filter(|it| it.spec.stack.is_none()).map(|it| it.name.to_string()).collect()
}

pub(crate) fn show_group_logs(app: &mut App, group: &str) -> Vec<CockpitRequest> {
    let writers = list_writers(app, group);
    open_logs(app, group, writers)
}

/// Opens one log for several services. A helper writes nothing, and stands for the services that it helps.
fn show_services(app: &mut App, names: &[ServiceName]) -> Vec<CockpitRequest> {
    let mut targets: Vec<String> = Vec::new();
    for service in names.iter().filter_map(|name| app.find_service(name)) {
        let mut writers = match &service.spec.origin.address_of {
            _ if service.spec.stack.is_some() => list_writers(app, service.name.stack_name()),
            Some(helped) => vec![helped.to_string()],
            None => vec![service.name.to_string()],
        };
        writers.retain(|name| !targets.contains(name));
        targets.extend(writers);
    }
    let title = match &targets[..] {
        [one] => one.clone(),
        several => format::count_noun(several.len(), "service"),
    };
    open_logs(app, &title, targets)
}

/// Opens the log of the services that an incident affected, at its start.
fn show_incident_logs(app: &mut App, report: &IncidentReport) -> Vec<CockpitRequest> {
    let affected: Vec<ServiceName> =
        report.affected.iter().filter_map(AffectedSubject::service).cloned().collect();
    if affected.is_empty() {
        app.show_notice(Severity::Notice, "this incident affected no service");
        return Vec::new();
    }
    let requests = show_services(app, &affected);
    if !requests.is_empty() {
        app.logs.jump_to(report.span.from);
    }
    requests
}

/// Opens the log of the graphs' subject at the time of their cursor. A host stands for the services that it runs now.
pub(crate) fn show_moment_logs(app: &mut App) -> Vec<CockpitRequest> {
    let page = app.graphs.page.clone();
    let services = app.view.iter().flat_map(|view| view.services.values());
    let writers = services.filter(|service| page.includes(service) && !service.is_helper());
    let targets: Vec<String> = writers.map(|service| service.name.to_string()).collect();
    if page.is_about_hosts() && targets.len() > MAX_HOST_SERVICES {
        app.show_notice(Severity::Notice, "too many services run here for one log; go to a project first");
        return Vec::new();
    }
    let prefix = if page.is_about_hosts() { "the services of " } else { "" };
    let requests = open_logs(app, &format!("{prefix}{}", page.name()), targets);
    if let Some(at) = app.graphs.cursor.filter(|_| !requests.is_empty()) {
        app.logs.jump_to(at);
    }
    requests
}

/// Returns the one failing instance of the service under the board's cursor, whose output the others would bury. A
/// service that the operator has named is meant as a whole.
fn find_sole_failure(app: &App) -> Option<String> {
    let instances = app.instances_under(&app.current_subject());
    let failing: Vec<_> = instances.iter().filter(|instance| is_failing(instance)).collect();
    let is_narrowed = app.is_on_board() && app.named_subject.is_none() && instances.len() > 1;
    (is_narrowed && failing.len() == 1).then(|| failing[0].slot.clone())
}

/// Returns the requests that close the current log and open another.
fn open_logs(app: &mut App, title: &str, targets: Vec<String>) -> Vec<CockpitRequest> {
    if targets.is_empty() {
        app.show_notice(Severity::Notice, "no service is left whose log could be read");
        return Vec::new();
    }
    let close = app.logs.stream.map(|stream| LogRequest::Close { stream });
    let stream = app.next_request_id();
    app.popups.clear();
    go_to_screen(app, ScreenId::Logs);
    app.logs.open_stream(stream, title);
    // A node sends the output of a job's run only as a whole.
    if app.explain_detached().is_none() && !title.contains('#') {
        app.logs.sources.clone_from(&targets);
    }
    let tail = (TAIL_LINES / targets.len()).max(MIN_TAIL_LINES) as u32;
    let open = LogRequest::Open { stream, targets, tail, follow: true };
    close.into_iter().chain([open]).map(CockpitRequest::Logs).collect()
}

pub(crate) fn search_logs(app: &mut App, direction: SearchDirection) {
    if app.logs.search.is_empty() {
        app.show_notice(Severity::Notice, "no search yet; / starts one");
    } else if !app.logs.search_next(direction) {
        report_no_match(app, direction);
    }
}

pub(crate) fn receive_page(app: &mut App, id: u64, page: LogPage) {
    if let Some(direction) = app.logs.receive_page(id, page) {
        report_no_match(app, direction);
    }
}

fn report_no_match(app: &mut App, direction: SearchDirection) {
    let log = &app.logs;
    let age = match direction {
        SearchDirection::Older => "older",
        SearchDirection::Newer => "newer",
    };
    let scope = if !log.unread.is_empty() {
        "in the output that could be read"
    } else if !log.filter.is_empty() {
        "that passes the filter"
    } else if log.sources.is_empty() {
        "among the loaded lines"
    } else {
        "in all that the nodes have kept"
    };
    let text = format!("no {age} line with {:?} {scope}", log.search);
    app.show_notice(Severity::Notice, text);
}

pub(crate) fn save_log(app: &mut App) -> Vec<CockpitRequest> {
    let time =
        app.view.as_ref().map(|view| format::date_time(view.at)).unwrap_or_default().replace(['-', ':'], "");
    let name =
        format!("{} {time}", app.logs.target).replace(|c: char| !c.is_ascii_alphanumeric(), "-") + ".log";
    let what = format!("save {}", format::count_noun(app.logs.lines.len(), "line"));
    let names =
        if app.logs.sources.is_empty() { app.logs.target.clone() } else { app.logs.sources.join(" ") };
    let id = app.register_request(RequestKind::Other, what, format!("quorate logs {names}"));
    vec![CockpitRequest::SaveFile { id, name, text: app.logs.to_file_text() }]
}
