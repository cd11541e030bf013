//! Keeps the screen of releases up to date: the list, the comparison that is shown, and the output of a step.

use std::collections::VecDeque;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_state::{ReleaseFate, ReleaseTurn};

use super::answers::{ReleaseAnswer, ReleaseQuery};
use super::stages::order_members;
use super::state::{AskedComparison, MAX_OUTPUT_LINES, ReleaseBrowser, ReleaseOutput};
use crate::app::App;
use crate::msg::{CockpitRequest, LogRequest};

/// The interval while a release is running, or events arrive.
const BUSY_INTERVAL_MS: u64 = 500;
const CALM_INTERVAL_MS: u64 = 10_000;
const ANSWER_TIMEOUT_MS: u64 = 20_000;

impl App {
    pub(crate) fn ask_for_releases(&mut self) -> Vec<CockpitRequest> {
        let mut due = Vec::new();
        let shown = self.shown_project().filter(|_| self.explain_missing_releases().is_none()).cloned();
        if shown != self.queries.releases.project {
            due.extend(self.close_release_output());
        }
        let Some(project) = shown else { return due };
        if self.queries.releases.project.as_ref() != Some(&project) {
            self.queries.releases = ReleaseBrowser { project: Some(project.clone()), ..Default::default() };
        }
        if !self.frozen {
            due.extend(self.ask_for_release_list(&project));
            due.extend(self.follow_release_output(&project));
        }
        due.extend(self.ask_for_comparison(project));
        due
    }

    fn ask_for_release_list(&mut self, project: &GroupName) -> Option<CockpitRequest> {
        let revision = self.view.as_ref()?.events.last().map(|event| event.revision).unwrap_or_default();
        let browser = &self.queries.releases;
        if let Some((asked_ms, asked_revision)) = browser.asked {
            let is_running = browser.items().first().is_some_and(|it| it.fate == Some(ReleaseFate::Running));
            let interval = if browser.awaited_list.is_some() {
                ANSWER_TIMEOUT_MS
            } else if browser.error.is_none() && (is_running || revision != asked_revision) {
                BUSY_INTERVAL_MS
            } else {
                CALM_INTERVAL_MS
            };
            if self.now_ms < asked_ms + interval {
                return None;
            }
        }
        let id = self.next_request_id();
        self.queries.releases.asked = Some((self.now_ms, revision));
        self.queries.releases.awaited_list = Some(id);
        Some(CockpitRequest::Releases { id, query: ReleaseQuery { project: project.clone(), pair: None } })
    }

    /// Only one request is open at a time, however fast the cursor moves.
    fn ask_for_comparison(&mut self, project: GroupName) -> Option<CockpitRequest> {
        let pair = self.queries.releases.compared_pair()?;
        let is_due = self.queries.releases.comparison.as_ref().is_none_or(|asked| {
            let is_old = self.now_ms >= asked.asked_ms + ANSWER_TIMEOUT_MS;
            asked.answer.as_ref().map_or(is_old, |answer| asked.pair != pair || (answer.is_err() && is_old))
        });
        if !is_due {
            return None;
        }
        let id = self.next_request_id();
        self.queries.releases.comparison =
            Some(AskedComparison { pair, request: id, asked_ms: self.now_ms, answer: None });
        Some(CockpitRequest::Releases { id, query: ReleaseQuery { project, pair: Some(pair) } })
    }

    pub(crate) fn receive_releases(&mut self, id: u64, outcome: Result<ReleaseAnswer, String>) {
        let browser = &mut self.queries.releases;
        let is_list = browser.awaited_list.take_if(|awaited| *awaited == id).is_some();
        match (outcome, browser.comparison.as_mut().filter(|asked| asked.request == id)) {
            (Ok(ReleaseAnswer::Comparison(found)), Some(asked)) => asked.answer = Some(Ok(found)),
            (Err(why), Some(asked)) => asked.answer = Some(Err(why)),
            (Err(why), None) if is_list => browser.error = Some(why),
            (Ok(ReleaseAnswer::List(mut list)), None) if is_list => {
                if let Some((newest, view)) = list.items.first_mut().zip(self.view.as_deref()) {
                    order_members(&mut newest.members, view);
                    // The log of a step that had not started is opened again.
                    let is_running = newest.fate == Some(ReleaseFate::Running);
                    browser.output.take_if(|it| is_running && it.end_reason.is_some() && it.lines.is_empty());
                }
                browser.marked.retain(|number| list.items.iter().any(|release| release.number == *number));
                browser.list = Some(list);
                browser.error = None;
            }
            _ => {}
        }
    }

    fn close_release_output(&mut self) -> Option<CockpitRequest> {
        let output = self.queries.releases.output.take()?;
        Some(CockpitRequest::Logs(LogRequest::Close { stream: output.stream }))
    }

    fn follow_release_output(&mut self, project: &GroupName) -> Vec<CockpitRequest> {
        let Some(newest) = self.queries.releases.items().first() else { return Vec::new() };
        let number = newest.number;
        let since = newest.at;
        let follow = newest.is_unfinished();
        let told = self.view.as_ref().and_then(|view| view.find_project_release(project));
        let failure = told.filter(|it| it.number == number).and_then(|it| it.failure.as_ref());
        let until = failure.and_then(|it| it.taken_back_at).filter(|at| *at > since);
        let wanted = find_telling_service(&self.queries.releases).cloned();
        // The output of the last step stays on the screen when the release is done.
        if let Some(output) = &mut self.queries.releases.output
            && output.number == number
            && wanted.as_ref().is_none_or(|service| *service == output.service)
        {
            output.until = until;
            output.lines.retain(|line| until.is_none() || line.at <= until);
            return Vec::new();
        }
        let mut due = Vec::from_iter(self.close_release_output());
        if let Some(service) = wanted {
            let stream = self.next_request_id();
            let targets = vec![service.to_string()];
            due.push(CockpitRequest::Logs(LogRequest::Open {
                stream,
                targets,
                requests_of: Vec::new(),
                tail: MAX_OUTPUT_LINES,
                follow,
            }));
            let lines = VecDeque::new();
            self.queries.releases.output =
                Some(ReleaseOutput { stream, number, service, since, until, lines, end_reason: None });
        }
        due
    }
}

/// Returns the service of the newest release that has failed, or else the step that runs or ran last.
fn find_telling_service(browser: &ReleaseBrowser) -> Option<&ServiceName> {
    let newest = browser.items().first()?;
    let find_step = |turn| newest.members.iter().rfind(|member| member.is_step && member.turn == Some(turn));
    let step = find_step(ReleaseTurn::Begun).or_else(|| find_step(ReleaseTurn::Through));
    newest.failed_service.as_ref().or(step.map(|member| &member.service))
}
