//! Opens the log of an instance, of services, of a stack or of an incident, and searches and saves it.

use quorate_model::ids::ServiceName;
use quorate_model::routes::list_routes;
use quorate_model::text::clean_lines;
use quorate_model::units::WallMs;
use quorate_paint::format;
use quorate_view::Severity;
use quorate_view::incidents::{AffectedSubject, IncidentReport};

use crate::app::{App, RequestKind};
use crate::location::ScreenId;
use crate::log_lines::{LogPage, SearchDirection};
use crate::log_pane::SearchGoal;
use crate::logs::levels::LineLevel;
use crate::msg::{CockpitRequest, LogRequest};
use crate::navigation::go_to_screen;
use crate::rows::RowSubject;
use crate::rows::instances::is_failing;
use crate::subjects::selected_services;
use crate::target::name_run_output;
use crate::timeline::parse_time;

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

/// Opens a project's log. That of an earlier release is limited to its time, and that of a failed one begins at its start.
pub(crate) fn show_release_logs(app: &mut App, project: &str) -> Vec<CockpitRequest> {
    let browser = &app.queries.releases;
    let next = browser.cursor_row().checked_sub(1).and_then(|row| browser.items().get(row));
    let is_past = |failed: bool| failed || next.is_some();
    let selected = browser.selected().filter(|release| is_past(release.failure.is_some()));
    // A release that has failed leaves its predecessor running, which writes on until one succeeds.
    let later = browser.items()[..browser.cursor_row()].iter().rev();
    let has_failed = selected.is_some_and(|release| release.failure.is_some());
    let mut ends = later.filter(|release| has_failed || release.failure.is_none()).map(|release| release.at);
    let span = selected.map(|release| (release.at, ends.next()));
    let requests = show_group_logs(app, project);
    if let Some((since, until)) = span.filter(|_| !requests.is_empty()) {
        app.logs.is_of_release = true;
        app.logs.set_span(since, until);
    }
    requests
}

impl App {
    /// The services that the fronts route to, among these services and slots.
    fn list_routed(&self, targets: &[String]) -> Vec<String> {
        let services = self.view.iter().flat_map(|view| view.services.values());
        let is_named = |name: &str| targets.iter().any(|target| target.split('/').next() == Some(name));
        let routed =
            services.filter(|it| is_named(it.name.as_str()) && !list_routes(&it.spec.labels).is_empty());
        routed.map(|service| service.name.to_string()).collect()
    }

    pub(crate) fn has_selected_site(&self) -> bool {
        find_selected_project(self).is_some_and(|(_, writers)| !self.list_routed(&writers).is_empty())
    }

    pub(crate) fn list_sites_of_log(&self) -> Vec<String> {
        self.list_routed(&self.logs.sources)
    }
}

/// Merges the requests of the log's services in, or takes them out again.
pub(crate) fn toggle_requests(app: &mut App) -> Vec<CockpitRequest> {
    let sites = app.list_sites_of_log();
    if sites.is_empty() {
        if app.logs.behind_failures.is_none() {
            app.show_notice(
                Severity::Notice,
                "no service of this log has a site, so no front logs its requests",
            );
        }
        return Vec::new();
    }
    app.logs.requests_of = if app.logs.requests_of.is_empty() { sites } else { Vec::new() };
    reopen_stream(app)
}

/// The name of the selection's project, or of a service outside any, and the services that write its output.
fn find_selected_project(app: &App) -> Option<(String, Vec<String>)> {
    let service = app.service_under(&app.current_subject());
    match app.selected_group().or_else(|| Some(service?.group.as_ref()?.as_str())) {
        Some(group) => Some((group.to_owned(), list_writers(app, group))),
        None => service.map(|service| (service.name.to_string(), vec![service.name.to_string()])),
    }
}

/// Shows the requests that the selected project or service has answered with a server error.
pub(crate) fn show_failures(app: &mut App) -> Vec<CockpitRequest> {
    let Some((title, writers)) = find_selected_project(app) else { return Vec::new() };
    let sites = app.list_routed(&writers);
    let obstacle = app.explain_detached().map(|why| why.to_string());
    if let Some(why) = obstacle.or_else(|| sites.is_empty().then(|| format!("{title} has no site"))) {
        app.show_notice(Severity::Notice, format!("no requests can be shown: {why}"));
        return Vec::new();
    }
    let mut requests = open_logs(app, &title, writers.clone());
    requests.retain(|request| !matches!(request, CockpitRequest::Logs(LogRequest::Open { .. })));
    app.logs.sources.clear();
    app.logs.requests_of = sites;
    app.logs.behind_failures = Some(writers);
    app.logs.filter.level = LineLevel::Error;
    requests.extend(reopen_stream(app));
    app.logs.read_newest();
    requests
}

/// Shows what the application wrote around the failing request at the cursor.
pub(crate) fn show_lines_of_moment(app: &mut App) -> Vec<CockpitRequest> {
    let log = &mut app.logs;
    let Some(writers) = log.behind_failures.take() else { return Vec::new() };
    let at = log.lines.get(log.cursor()).and_then(|line| line.at);
    log.sources = writers;
    log.filter = crate::LogFilter::default();
    let requests = reopen_stream(app);
    at.into_iter().for_each(|at| app.logs.jump_to(at));
    requests
}

fn reopen_stream(app: &mut App) -> Vec<CockpitRequest> {
    let close = app.logs.stream.map(|stream| LogRequest::Close { stream });
    let stream = app.next_request_id();
    let log = &mut app.logs;
    log.replace_stream(stream);
    let (targets, requests_of) = (log.sources.clone(), log.requests_of.clone());
    let tail = choose_tail(targets.len() + requests_of.len());
    let open = LogRequest::Open { stream, targets, requests_of, tail, follow: true };
    close.into_iter().chain([open]).map(CockpitRequest::Logs).collect()
}

fn choose_tail(sources: usize) -> u32 {
    (TAIL_LINES / sources.max(1)).max(MIN_TAIL_LINES) as u32
}

/// Goes to a time such as `14:30` or `10m`, or shows only a span such as `14:30..14:45` or `1h..`. Returns false for any
/// other text.
pub(crate) fn choose_time(app: &mut App, text: &str) -> bool {
    let now = app.present_view().map_or(WallMs(0), |view| view.at);
    let parse = |text: &str| {
        let text = text.trim();
        parse_time(text, now, &app.clock).or_else(|| parse_time(&format!("-{text}"), now, &app.clock))
    };
    let Some((from, to)) = text.split_once("..") else {
        let Some(at) = parse(text) else { return false };
        (app.logs.filter.since, app.logs.filter.until) = (None, None);
        app.logs.jump_to(at);
        return true;
    };
    let (Some(since), until) = (parse(from), parse(to)) else { return false };
    if !to.trim().is_empty() && until < Some(since) {
        return false;
    }
    app.logs.is_of_release = false;
    app.logs.set_span(since, until);
    true
}

/// The marked entries, or else the one at the cursor, with words for them.
pub(crate) fn describe_chosen_lines(app: &App) -> (String, String) {
    let texts = app.logs.list_chosen_texts();
    let what =
        if texts.len() > 1 { format::count_noun(texts.len(), "marked line") } else { "line".to_owned() };
    (what, clean_lines(&texts.join("\n")))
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
    let tail = choose_tail(targets.len());
    let open = LogRequest::Open { stream, targets, requests_of: Vec::new(), tail, follow: true };
    close.into_iter().chain([open]).map(CockpitRequest::Logs).collect()
}

pub(crate) fn search_logs(app: &mut App, goal: SearchGoal, direction: SearchDirection) {
    if goal == SearchGoal::Pattern && app.logs.search.is_empty() {
        app.show_notice(Severity::Notice, "no search yet; / starts one");
    } else if !app.logs.search_next(goal, direction) {
        report_no_match(app, goal, direction);
    }
}

pub(crate) fn receive_page(app: &mut App, id: u64, page: LogPage) {
    if let Some((goal, direction)) = app.logs.receive_page(id, page) {
        report_no_match(app, goal, direction);
    }
}

fn report_no_match(app: &mut App, goal: SearchGoal, direction: SearchDirection) {
    let log = &app.logs;
    let age = match direction {
        SearchDirection::Older => "older",
        SearchDirection::Newer => "newer",
    };
    let has_newer = log.lines.iter().skip(log.cursor() + 1).any(|line| log.is_search_match(line));
    let other_way = if direction == SearchDirection::Older && has_newer {
        "; {search-previous} goes to newer ones"
    } else {
        ""
    };
    let scope = if !log.unread.is_empty() {
        "in the output that could be read"
    } else if !log.filter.is_empty() {
        "that passes the filter"
    } else if !log.has_pages() {
        "among the loaded lines"
    } else {
        "in all that the nodes have kept"
    };
    let text = match goal {
        SearchGoal::Pattern => {
            let remark = if log.search.is_no_regex() { "; that is no regular expression" } else { other_way };
            format!("no {age} line with \"{}\" {scope}{}", log.search.as_str(), app.keymap.fill_keys(remark))
        }
        SearchGoal::Error => format!("no {age} error {scope}"),
    };
    app.show_notice(Severity::Notice, text);
}

pub(crate) fn save_log(app: &mut App) -> Vec<CockpitRequest> {
    let time =
        app.view.as_ref().map(|view| format::date_time(view.at)).unwrap_or_default().replace(['-', ':'], "");
    let name =
        format!("{} {time}", app.logs.target).replace(|c: char| !c.is_ascii_alphanumeric(), "-") + ".log";
    let lines = app.logs.list_file_lines();
    let part = if app.logs.marked.is_empty() && app.logs.has_pages() {
        " of the loaded part of the log"
    } else {
        ""
    };
    let what = format!("save {}{part}", format::count_noun(lines.len(), "line"));
    let names =
        if app.logs.sources.is_empty() { app.logs.target.clone() } else { app.logs.sources.join(" ") };
    let id = app.register_request(RequestKind::Other, what, format!("quorate logs {names}"));
    vec![CockpitRequest::SaveFile { id, name, text: lines.concat() }]
}
