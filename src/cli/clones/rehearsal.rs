//! `quorate deploy --rehearse`: gives a fresh clone the present release, then the new one, and then the present one again.
//!
//! Each of the three is an ordinary release of the clone. The first shows how the pages answer on these data, so that a page
//! which is broken already, or which needs what the seal refuses, is not held against the new release.

use std::time::{Duration, Instant};

use quorate_cockpit::change_words::shorten_member;
use quorate_host::system::wall_now;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_clone::ClonePurpose;
use quorate_model::project_clone::findings::CloneFindings;
use quorate_model::project_clone::pages::{PageAnswers, PageRequest};
use quorate_model::project_clone::rehearsal::{Rehearsal, WayBack, describe_span};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    DeployCloneRequest, DeployServiceRequest, RecordRehearsalRequest, RollBackServiceRequest, WriteResponse,
};
use serde_json::{Value, json};

use super::pages::{choose_pages, request_pages};
use super::{
    POLL_INTERVAL, await_erasure, await_release, empty_clone, fetch_project, prepare_files, submit_clone,
};
use crate::batch::BatchVerb;
use crate::client::{ApiClient, write_call};
use crate::deploy::{FileArgs, check_import};
use crate::import::GivenFiles;
use crate::import::deploy::WantedNotes;
use crate::import::existing_data::IntakeMode;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::releases::fetch::find_releases;
use crate::releases::follow::{choose_copy_pause, has_clone_data};
use crate::wait::WaitArgs;

/// The first release also waits for the copy of the data, which no `--timeout` was chosen for.
const DATA_PATIENCE: Millis = Millis(6 * 3_600_000);
/// The times of the steps come with the next heartbeats of the clone's node.
const FINDINGS_PATIENCE: Duration = Duration::from_secs(5);
const MAX_REASON_CHARS: usize = 600;

/// A rehearsal and its clone.
pub(crate) struct RehearsalRun {
    project: GroupName,
    clone: DeployCloneRequest,
    /// The services of the new release. The clone has steps of its own beside them.
    services: Vec<ServiceName>,
    result: Rehearsal,
    wait: WaitArgs,
}

/// Returns the rehearsal that the files have passed, or `None` if they need none.
pub(crate) async fn rehearse_if_wanted(
    client: &mut ApiClient,
    given: &mut GivenFiles,
    args: &FileArgs,
    services: &[ServiceSpec],
    wait: &WaitArgs,
) -> Result<Option<RehearsalRun>, ApiError> {
    if !args.clone.wants_rehearsal(services) {
        return Ok(None);
    }
    // What production would refuse needs no rehearsal to find.
    let mut has_changes = true;
    if let GivenFiles::Foreign(files) = given {
        let (checked, _) = check_import(client, files, args, IntakeMode::Plan, WantedNotes::None).await?;
        has_changes = checked.has_changes(client).await?;
    }
    let Some(project) = ServiceSpec::find_shared_project(services) else {
        return Err(ApiError::usage(
            "only a project can be rehearsed, and these files describe none",
            "remove --rehearse",
        ));
    };
    let present = find_releases(client, project.as_str()).await?.map_or(0, |list| list.current);
    if present == 0 {
        print_note(&format!("note: {project} has no release yet, so there are no data to rehearse on"));
    }
    if present == 0 || (!has_changes && !args.clone.rehearse) {
        return Ok(None);
    }
    let name = ClonePurpose::Rehearsal.name_clone(project)?.to_string();
    let view = fetch_project(client, &name).await?;
    if view.find_clone(&name).is_some_and(|clone| clone.purpose != ClonePurpose::Rehearsal) {
        let because = format!("a rehearsal needs the name {name}, which another clone has");
        return Err(ApiError::rejected_because(because, format!("delete it: quorate delete {name}")));
    }
    let mut run = RehearsalRun {
        project: project.clone(),
        clone: DeployCloneRequest {
            name,
            original: project.to_string(),
            is_rehearsal: true,
            is_refresh: true,
            ..Default::default()
        },
        services: services.iter().map(|spec| spec.name.clone()).collect(),
        result: Rehearsal { at: wall_now(), present, ..Rehearsal::default() },
        wait: WaitArgs { wait: true, timeout: wait.timeout },
    };
    // The digest is that of production's plan.
    let expected_plan = std::mem::take(&mut client.expected_plan);
    run.rehearse(client, given, args).await?;
    client.expected_plan = expected_plan;
    Ok(Some(run))
}

fn shorten_reason(text: &str) -> String {
    text.chars().take(MAX_REASON_CHARS).collect()
}

impl RehearsalRun {
    pub(crate) fn name_clone(&self) -> &str {
        &self.clone.name
    }

    async fn rehearse(
        &mut self,
        client: &mut ApiClient,
        given: &mut GivenFiles,
        args: &FileArgs,
    ) -> Result<(), ApiError> {
        await_erasure(client, &self.clone.name, &self.wait, 0).await?;
        let files = prepare_files(client, Some(given), args, &self.clone).await?;
        empty_clone(client, &self.clone.name, &self.wait).await?;
        let (project, name) = (self.project.clone(), self.clone.name.clone());
        self.announce(
            client,
            &format!("rehearsing in {name}, a sealed clone with the present data of {project}"),
        );
        self.result.failure = self.try_releases(client, files).await?.map(|why| shorten_reason(&why));
        self.result.took = wall_now().duration_since(self.result.at);
        let verdict = if self.result.failure.is_some() { "failed" } else { "passed" };
        if client.output == OutputFormat::Table {
            let lines = String::from_iter(
                self.result.list_findings(&project).iter().map(|line| format!("  {line}\n")),
            );
            print(&format!("the rehearsal has {verdict}, in {}\n{lines}", describe_span(self.result.took)))?;
        }
        let Some(why) = &self.result.failure else { return Ok(()) };
        self.record(client, 0).await;
        if client.output == OutputFormat::Json {
            print_json(&json!({"changed": false, "rehearsal": self.to_json()}))?;
        }
        Err(ApiError::failed(
            format!("nothing was deployed to {project}, because the rehearsal has failed: {why}"),
            format!("the clone stays for a day: see `quorate why {name}`, or `quorate logs --group {name}`"),
        ))
    }

    fn announce(&self, client: &ApiClient, text: &str) {
        if client.output == OutputFormat::Table {
            print_note(text);
        }
    }

    /// The inner error is the release's own failure. The outer one says why its outcome is not known.
    async fn await_outcome(
        &self,
        client: &mut ApiClient,
        answer: &WriteResponse,
        timeout: Millis,
    ) -> Result<Result<(), String>, ApiError> {
        match await_release(client, &self.clone.name, answer, &WaitArgs { wait: true, timeout }).await {
            Ok(()) => Ok(Ok(())),
            Err(error) if matches!(error.code, ErrorCode::NoQuorum | ErrorCode::Unreachable) => Err(error),
            Err(error) => {
                // The error also tells what serves in the clone now, which concerns nobody here.
                let list = find_releases(client, &self.clone.name).await?;
                let own = list.into_iter().flat_map(|list| list.items).find(|it| it.number == answer.release);
                Ok(Err(shorten_reason(&own.and_then(|release| release.failure).unwrap_or(error.message))))
            }
        }
    }

    /// Returns why the new release must not be deployed.
    async fn try_releases(
        &mut self,
        client: &mut ApiClient,
        files: DeployServiceRequest,
    ) -> Result<Option<String>, ApiError> {
        let pages = choose_pages(client, self.project.as_str()).await?;
        let first = submit_clone(client, &self.clone, DeployServiceRequest::default())
            .await?
            .write
            .unwrap_or_default();
        self.clone.made_by = first.revision;
        if let Some(why) = self.await_data(client).await? {
            return Ok(Some(why));
        }
        let before = match self.await_outcome(client, &first, self.wait.timeout).await? {
            Ok(()) => Some(request_pages(client, &self.clone, &pages).await?),
            // The new release may be the repair.
            Err(why) => {
                self.result.way_back = WayBack::Unknown(why);
                None
            }
        };
        self.announce(client, "deploying the new release to the clone");
        let second = submit_clone(client, &self.clone, files).await?.write.unwrap_or_default();
        let outcome = self.await_outcome(client, &second, self.wait.timeout).await?;
        let after = match outcome {
            Ok(()) => {
                let kept = self.list_kept_services(client).await?;
                let served = Vec::from_iter(pages.iter().filter(|it| kept.contains(&it.service)).cloned());
                request_pages(client, &self.clone, &served).await?
            }
            Err(_) => PageAnswers::new(),
        };
        self.collect_findings(client, second.release).await?;
        let (Ok(()), Some(before)) = (&outcome, before) else { return Ok(outcome.err()) };
        if let Some(why) = self.result.judge_pages(&before, &after) {
            return Ok(Some(why));
        }
        if second.release > 0 {
            self.result.way_back = self.try_way_back(client, first.release, &pages, &before).await?;
        }
        Ok(None)
    }

    /// Returns why the clone gets no data.
    async fn await_data(&self, client: &mut ApiClient) -> Result<Option<String>, ApiError> {
        let name = &self.clone.name;
        let stack = ServiceName::of_stack(name)?;
        let began = Instant::now();
        let until = began + Duration::from_millis(DATA_PATIENCE.0);
        let mut line = crate::progress_line::ProgressLine::new(client.output);
        while Instant::now() < until {
            let selection = quorate_proto::ViewSelection::of_services(&[stack.as_str()]);
            let view = crate::fetch::fetch_selection(client, false, selection).await?.view;
            let Some(clone) = view.find_clone(name) else {
                return Ok(Some(format!("{name} was deleted; `quorate events {name}` says why")));
            };
            if let Some(why) = &clone.failure {
                return Ok(Some(format!("{name} cannot get its data: {why}")));
            }
            if has_clone_data(&view, name) {
                return Ok(None);
            }
            let data = view.data.get(&stack.first_slot().to_string());
            let text = format!("copying the data of {}", self.project);
            line.show(&text, data.and_then(|data| data.wait_reason.as_deref()).unwrap_or(&text));
            tokio::time::sleep(choose_copy_pause(began)).await;
        }
        Ok(Some(format!("{name} has not got its data within {DATA_PATIENCE}")))
    }

    /// The names within the project of the services that the clone's present release runs.
    async fn list_kept_services(&self, client: &mut ApiClient) -> Result<Vec<String>, ApiError> {
        let list = crate::releases::fetch::fetch_releases(client, &self.clone.name).await?;
        let shorten = |name: &String| shorten_member(&list.project, name).to_owned();
        Ok(list.services.iter().map(shorten).collect())
    }

    async fn collect_findings(&mut self, client: &mut ApiClient, release: u64) -> Result<(), ApiError> {
        let name = self.clone.name.clone();
        let until = Instant::now() + FINDINGS_PATIENCE;
        loop {
            let view = fetch_project(client, &name).await?;
            let Some(clone) = view.find_clone(&name) else { return Ok(()) };
            let is_complete = clone.release == release && clone.steps.iter().all(|step| step.has_ended);
            if is_complete || release == 0 || Instant::now() >= until {
                let findings = CloneFindings { refused: clone.refused.clone(), ..CloneFindings::default() };
                self.result.refused = findings.describe_refusals();
                let mut steps =
                    Vec::from_iter(clone.steps.iter().filter(|_| clone.release == release).cloned());
                steps.retain_mut(|step| {
                    let own = shorten_member(&name, step.step.as_str());
                    let original = self
                        .services
                        .iter()
                        .find(|it| shorten_member(self.project.as_str(), it.as_str()) == own);
                    original.map(|original| step.step = original.clone()).is_some()
                });
                self.result.steps = steps;
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_way_back(
        &self,
        client: &mut ApiClient,
        release: u64,
        pages: &[PageRequest],
        before: &PageAnswers,
    ) -> Result<WayBack, ApiError> {
        self.announce(
            client,
            &format!(
                "trying release {} of {} on the data that the new one leaves",
                self.result.present, self.project
            ),
        );
        let service = ServiceName::of_stack(&self.clone.name)?.to_string();
        let request =
            RollBackServiceRequest { service, to: Some(release), with_values: true, ..Default::default() };
        let answer = match client.submit(Change::RollBack(request)).await {
            Ok(answer) => answer,
            Err(error) if error.code == ErrorCode::Rejected => {
                return Ok(WayBack::DoesNotStart(shorten_reason(&error.message)));
            }
            Err(error) => return Err(error),
        };
        if let Err(why) = self.await_outcome(client, &answer, self.wait.timeout).await? {
            return Ok(WayBack::DoesNotStart(why));
        }
        Ok(WayBack::of_pages(before, &request_pages(client, &self.clone, pages).await?))
    }

    fn to_json(&self) -> Value {
        let mut object = json!(self.result);
        object["clone"] = json!(self.clone.name);
        object["findings"] = json!(self.result.list_findings(&self.project));
        object
    }

    /// The deploy's outcome does not depend on this record.
    async fn record(&self, client: &mut ApiClient, release: u64) {
        let request = RecordRehearsalRequest {
            project: self.project.to_string(),
            release,
            rehearsal_json: serde_json::to_vec(&self.result).unwrap_or_default().into(),
            options: Some(client.write_options()),
        };
        if let Err(error) = write_call!(client, ServiceServiceClient::record_rehearsal, request) {
            print_note(&format!("note: the rehearsal was not recorded: {}", error.message));
        }
    }

    /// Records the rehearsal with the release that has followed it, and deletes the clone. Returns the result as JSON.
    pub(crate) async fn conclude(self, client: &mut ApiClient, release: u64) -> Value {
        let expected_plan = std::mem::take(&mut client.expected_plan);
        self.record(client, release).await;
        if let Err(error) = client.submit(BatchVerb::Delete.to_change(&self.clone.name)).await {
            print_note(&format!("note: {} stays until it expires: {}", self.clone.name, error.message));
        }
        client.expected_plan = expected_plan;
        self.to_json()
    }
}
