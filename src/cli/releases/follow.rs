//! `--wait` for one release: reports its own fate, whatever is deployed after it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_cockpit::change_words::shorten_member;
use quorate_model::ids::{Revision, ServiceName};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ListReleasesResponse, ProjectRelease, ReleaseFate, ReleaseTurn, ViewSelection};
use quorate_view::{ClusterView, FollowedRun, InstanceState, ServiceFollower, ServiceProgress};

use super::failure::explain_failure;
use super::fetch::{fetch_releases, find_newest_number, is_first_release, is_passing};
use super::interrupt::explain_interrupt;
use super::step_output::StepOutput;
use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::output_format::OutputFormat;
use crate::progress_line::ProgressLine;
use crate::wait::{WaitArgs, WaitGoal, advise_on_unplaced, fetch_output, report_runs, timeout_error};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a healthy first release may take to be recorded as done. Until then, the next deploy has no way back.
const RECORD_WAIT: Duration = Duration::from_secs(3);
/// An instance often fits nowhere for a moment, until its predecessor has freed a port or its stack has a node.
const PLACEMENT_WAIT: Duration = Duration::from_secs(3);

/// A release that the cluster has accepted.
pub(crate) struct BegunRelease<'a> {
    pub project: &'a str,
    pub number: u64,
    pub revision: u64,
    pub services: Vec<String>,
}

struct ReleaseFollower<'a> {
    begun: BegunRelease<'a>,
    services: ServiceFollower,
    steps: StepOutput,
    line: ProgressLine,
    /// For each service, an instance of its new version. It is remembered because the way back removes the instance.
    tried: BTreeMap<String, TriedInstance>,
    /// True if the release was done before the latest view was fetched.
    was_done: bool,
    healthy_since: Option<Instant>,
    unplaced_since: Option<Instant>,
    has_advised: bool,
    has_named_backup: bool,
    /// True while the project is a clone whose data are being copied.
    awaits_data: bool,
}

struct TriedInstance {
    slot: String,
    last_lines: Vec<String>,
}

pub(crate) async fn wait_for_release(
    client: &mut ApiClient,
    args: &WaitArgs,
    begun: BegunRelease<'_>,
) -> Result<(), ApiError> {
    let began = Instant::now();
    let until = began + Duration::from_millis(args.timeout.0);
    let _while_waiting = explain_interrupt(client.output, begun.project, begun.number);
    let mut follower = ReleaseFollower {
        services: ServiceFollower::new(begun.services.clone(), Revision(begun.revision)),
        begun,
        steps: StepOutput::default(),
        line: ProgressLine::new(client.output),
        tried: BTreeMap::new(),
        was_done: false,
        healthy_since: None,
        unplaced_since: None,
        has_advised: false,
        has_named_backup: false,
        awaits_data: false,
    };
    loop {
        let pending = match follower.poll(client, args, until).await {
            Ok(ServiceProgress::Done(text)) => {
                follower.line.print_lasting(&text);
                return Ok(());
            }
            Ok(ServiceProgress::Failed { because, remedy }) => return Err(ApiError::failed(because, remedy)),
            Ok(ServiceProgress::Doing(text)) => text,
            Err(error) if is_passing(&error) => {
                let text = error.message_for_read();
                follower.line.show(&text, &text);
                text
            }
            Err(error) if error.code == ErrorCode::NotFound => {
                let message = format!("{} was deleted meanwhile", follower.begun.project);
                return Err(ApiError::failed(message, "deploy it again if it is to run"));
            }
            Err(error) => return Err(error),
        };
        if Instant::now() >= until {
            return Err(timeout_error(args, &pending));
        }
        let pause = if follower.awaits_data { choose_copy_pause(began) } else { POLL_INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// How long to wait before the next look at a clone that gets its data. Each look makes the node build a view, and takes
/// processor time from the copy and from the original.
pub(crate) fn choose_copy_pause(began: Instant) -> Duration {
    (began.elapsed() / 5).clamp(POLL_INTERVAL, Duration::from_secs(1))
}

/// False for a clone whose stack has yet to get its first data.
pub(crate) fn has_clone_data(view: &ClusterView, clone: &str) -> bool {
    let Ok(stack) = ServiceName::of_stack(clone) else { return true };
    let data = view.data.get(&stack.first_slot().to_string());
    !view.services.contains_key(&stack) || data.is_some_and(|data| data.node.is_some())
}

impl ReleaseFollower<'_> {
    async fn poll(
        &mut self,
        client: &mut ApiClient,
        args: &WaitArgs,
        until: Instant,
    ) -> Result<ServiceProgress, ApiError> {
        let (project, number) = (self.begun.project, self.begun.number);
        // The view comes first, so that it shows nothing of a later release which the list does not have.
        let view =
            fetch_selection(client, false, ViewSelection::of_services(&self.begun.services)).await?.view;
        if let Some(why) = view.find_clone(project).and_then(|clone| clone.failure.as_ref()) {
            let remedy = "remove the cause, and deploy it again with --refresh".to_owned();
            return Ok(ServiceProgress::Failed {
                because: format!("{project} cannot get its data: {why}"),
                remedy,
            });
        }
        self.awaits_data = view.find_clone(project).is_some() && !has_clone_data(&view, project);
        let list = fetch_releases(client, project).await?;
        let Some(release) = list.items.iter().find(|release| release.number == number) else {
            return Err(ApiError::new(
                ErrorCode::Unknown,
                format!("release {number} of {project} is no longer remembered"),
                format!("see `quorate versions {}`", list.name),
            ));
        };
        if let Some(backup) = release.backup.as_ref().filter(|_| !self.has_named_backup) {
            self.has_named_backup = true;
            self.line.print_lasting(&format!("release {number} has taken the backup {backup}"));
        }
        self.steps.print_news(client, &mut self.line, &list, release).await;
        let is_done = release.fate() == ReleaseFate::Done;
        let done = format!("release {number} of {project} is done");
        if is_done && find_newest_number(&list) > number {
            return Ok(ServiceProgress::Done(done));
        }
        let (runs, progress) = self.services.follow(&view);
        let is_settled = is_done && (self.was_done || matches!(progress, ServiceProgress::Done(_)));
        self.was_done = is_done;
        let pending = if is_settled || is_first_release(&list, number) {
            match self.report_services(client, runs, progress).await {
                ServiceProgress::Doing(text) => Some(text),
                ServiceProgress::Done(text) if is_done => {
                    return Ok(ServiceProgress::Done(format!("{done}: {text}")));
                }
                ServiceProgress::Done(_) if release.fate() == ReleaseFate::Replaced => {
                    return Ok(self.report_failure(client, &list, release, until).await);
                }
                ServiceProgress::Done(_)
                    if self.healthy_since.get_or_insert_with(Instant::now).elapsed() < RECORD_WAIT =>
                {
                    None
                }
                ended => return Ok(ended),
            }
        } else {
            self.remember_instances(&view, &list, runs);
            self.fetch_last_lines(client, release).await;
            if !is_done && release.fate() != ReleaseFate::Running {
                return Ok(self.report_failure(client, &list, release, until).await);
            }
            if let ServiceProgress::Doing(text) = progress { Some(text) } else { None }
        };
        let pending = pending.unwrap_or_else(|| format!("release {number} of {project} is in progress"));
        let goal = WaitGoal::Services(self.begun.services.clone());
        let advice = advise_on_unplaced(&view, &goal, args.timeout);
        let is_making_room =
            view.instances.values().any(|instance| instance.state == InstanceState::Stopping);
        let earlier = self.unplaced_since.filter(|_| !is_making_room);
        self.unplaced_since = advice.is_some().then(|| earlier.unwrap_or_else(Instant::now));
        if self
            .unplaced_since
            .is_some_and(|since| since.elapsed() < PLACEMENT_WAIT && since + PLACEMENT_WAIT < until)
        {
            self.line.show("placing the new instances", &pending);
            return Ok(ServiceProgress::Doing(pending));
        }
        self.show_stage(&view, &list, &pending);
        if let Some(advice) = advice.filter(|_| !self.has_advised) {
            self.has_advised = true;
            self.line.print_lasting(&advice);
        }
        Ok(ServiceProgress::Doing(pending))
    }

    fn show_stage(&mut self, view: &ClusterView, list: &ListReleasesResponse, pending: &str) {
        let candidate = list.candidate.as_ref();
        let mut waits =
            view.instances.values().flat_map(|it| it.waiting.iter().map(move |wait| (&it.slot, wait)));
        if let Some((slot, wait)) = waits.find(|(_, wait)| wait.awaits_engine()) {
            let text = format!("{slot}: {}", wait.reason);
            self.line.show(&text, &text);
        } else if let Some(step) = candidate.and_then(|it| it.running_step.as_ref()) {
            let text = format!("the step {} is running", shorten_member(&list.project, step));
            self.line.show(&text, &text);
        } else if candidate.is_some_and(|it| it.awaits_backup) {
            let text = format!("backing {} up before anything changes", list.project);
            self.line.show(&text, &text);
        } else if candidate.is_some_and(|it| !it.is_prepared) {
            self.line.show("preparing the release", pending);
        } else if let Some(stage) = self.services.stage() {
            self.line.show(&stage.line, &stage.reason);
        }
    }

    /// Reports failed runs as any other wait does, but does not repeat the output of a step.
    async fn report_services(
        &mut self,
        client: &mut ApiClient,
        runs: Vec<FollowedRun>,
        progress: ServiceProgress,
    ) -> ServiceProgress {
        let (printed, others): (Vec<_>, Vec<_>) =
            runs.into_iter().partition(|run| self.steps.has_printed(service_of(run)));
        for run in printed {
            self.line.print_lasting(&run.sentence);
        }
        report_runs(client, &mut self.line, others, progress).await
    }

    fn remember_instances(
        &mut self,
        view: &ClusterView,
        list: &ListReleasesResponse,
        runs: Vec<FollowedRun>,
    ) {
        let candidate = list.candidate.as_ref().filter(|it| it.number == self.begun.number);
        let members = candidate.into_iter().flat_map(|it| &it.members);
        for member in members.filter(|member| member.turn() == ReleaseTurn::Begun) {
            let own = view
                .instances
                .values()
                .filter(|it| it.service.as_str() == member.service && it.node.is_some());
            let new = own.filter(|it| {
                view.services.get(&it.service).is_some_and(|service| service.version == it.version)
            });
            let has_lines = self.tried.get(&member.service).is_some_and(|tried| !tried.last_lines.is_empty());
            if let Some(worst) = new.min_by_key(|it| it.health.is_good()).filter(|_| !has_lines) {
                let tried = TriedInstance { slot: worst.slot.clone(), last_lines: Vec::new() };
                self.tried.insert(member.service.clone(), tried);
            }
        }
        for run in runs {
            self.line.print_lasting(&run.sentence);
            let service = service_of(&run).to_owned();
            self.tried.insert(service, TriedInstance { slot: run.slot, last_lines: run.output });
        }
    }

    /// This cannot wait for the way back, after which the earlier version may write to the same log.
    async fn fetch_last_lines(&mut self, client: &mut ApiClient, release: &ProjectRelease) {
        let tried = release.failed_service.as_ref().and_then(|service| self.tried.get_mut(service));
        if let Some(tried) = tried.filter(|tried| tried.last_lines.is_empty()) {
            tried.last_lines = fetch_output(client, &tried.slot).await;
        }
    }

    async fn report_failure(
        &mut self,
        client: &mut ApiClient,
        list: &ListReleasesResponse,
        release: &ProjectRelease,
        until: Instant,
    ) -> ServiceProgress {
        let service = release.failed_service.as_deref().unwrap_or_default();
        let tried = self.tried.get(service);
        let last_lines = tried.into_iter().flat_map(|tried| &tried.last_lines);
        let lines: String = last_lines.map(|line| format!("\n    | {line}")).collect();
        if !lines.is_empty() && !self.steps.has_printed(service) {
            self.line.print_lasting(&format!(
                "the last lines of {}:{lines}",
                shorten_member(&list.project, service)
            ));
        }
        let slot = tried.map(|tried| tried.slot.as_str());
        let (mut because, remedy) = explain_failure(client, &mut self.line, list, release, slot, until).await;
        if client.output == OutputFormat::Json {
            because.push_str(&lines);
        }
        ServiceProgress::Failed { because, remedy }
    }
}

fn service_of(run: &FollowedRun) -> &str {
    run.slot.split('/').next().unwrap_or_default()
}
