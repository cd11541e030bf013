//! Lists the runs of jobs, prints their output, and waits for a run to end.

use std::time::Duration;

use clap::Args;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::job_service_client::JobServiceClient;
use quorate_proto::log_lines::LineCutter;
use quorate_proto::{ListRunsRequest, Origin, RunLogsRequest};
use quorate_view::{RunOutcome, RunView};
use serde_json::json;

use crate::args::read_moment;
use crate::client::{ApiClient, write_call};
use crate::fetch::ReadSource;
use crate::log_printer::{LineFormat, LogPrinter};
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::{TextTable, format_duration, format_time};

const MAX_LINE_BYTES: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate runs backup
  quorate runs backup 12                     show the attempts of run 12 for each shard
  quorate runs --state failed,lost --since 24h")]
pub struct RunsArgs {
    /// Show only the runs of this job
    job: Option<String>,
    /// Show only this run, with its attempts
    run: Option<u64>,
    /// Show only runs in these states: waiting, running, stopping, succeeded, failed, timed_out, lost, missed, skipped
    /// or cancelled
    #[arg(long, value_delimiter = ',')]
    state: Vec<String>,
    /// Show only runs with an attempt on this node or worker
    #[arg(long, value_name = "NAME", alias = "node")]
    on: Option<String>,
    /// Show only runs that were due since this time: 2h, 14:30, 2026-02-28
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show at most this many runs
    #[arg(short = 'n', long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    /// Read the node's local state, which works without a quorum
    #[arg(long)]
    local: bool,
}

async fn fetch_runs(
    client: &mut ApiClient,
    request: &ListRunsRequest,
) -> Result<(Origin, Vec<RunView>), ApiError> {
    let answer = client
        .call(|connection| async {
            JobServiceClient::new(connection)
                .max_decoding_message_size(usize::MAX)
                .list_runs(request.clone())
                .await
        })
        .await?;
    let runs: Result<_, _> =
        answer.records.iter().map(|text| crate::fetch::parse_answer(text.as_bytes())).collect();
    Ok((answer.origin.unwrap_or_default(), runs?))
}

pub(super) async fn list_runs(client: &mut ApiClient, args: RunsArgs) -> Result<(), ApiError> {
    let RunsArgs { job, run, state, on, since, limit, local } = args;
    let since = since.map(|text| read_moment(&text, quorate_host::system::wall_now())).transpose();
    let since_ms =
        since.map_err(|why| ApiError::usage("--since is not a valid time", why))?.unwrap_or_default().0;
    let states = state.iter().map(|word| word.trim().to_lowercase().replace(['-', ' '], "_")).collect();
    let request = ListRunsRequest {
        job: job.unwrap_or_default(),
        run,
        states,
        runner: on.unwrap_or_default(),
        since_ms,
        limit,
        local,
    };
    let (origin, runs) = fetch_runs(client, &request).await?;
    if client.output == OutputFormat::Json {
        return print_json(
            &json!({"revision": origin.revision, "source": ReadSource::new(local), "age_ms": origin.age_ms, "items": runs}),
        );
    }
    print(&runs_table(&runs))?;
    if run.is_none() && runs.len() == limit as usize {
        print_note("there may be older runs; raise --limit to see them");
    }
    run.and(runs.first()).map_or(Ok(()), |run| print(&format!("\n{}", attempts_table(run))))
}

fn runs_table(runs: &[RunView]) -> String {
    let mut table =
        TextTable::new(["JOB", "RUN", "STATE", "DUE", "LATE", "TOOK", "ON", "ATTEMPTS", "BY", "WHY"]);
    for run in runs {
        table.add_row([
            run.job.to_string(),
            run.run.to_string(),
            run.state.clone(),
            format_time(run.scheduled_at.0),
            run.started_at
                .map(|at| format_duration(at.duration_since(run.scheduled_at).0))
                .unwrap_or_default(),
            run.took_ms.map(format_duration).unwrap_or_default(),
            run.describe_runners(),
            run.attempts.len().to_string(),
            run.by.clone().unwrap_or_else(|| run.trigger.clone()),
            run.detail.clone(),
        ]);
    }
    table.render("no matching runs in the history")
}

fn attempts_table(run: &RunView) -> String {
    let mut table = TextTable::new(["SHARD", "ATTEMPT", "STATE", "STARTED", "TOOK", "ON", "TOKEN", "WHY"]);
    for it in &run.attempts {
        table.add_row([
            it.shard.to_string(),
            it.attempt.to_string(),
            it.outcome.map_or("running", RunOutcome::name).to_owned(),
            format_time(it.started_at.0),
            it.took_ms.map(format_duration).unwrap_or_default(),
            it.runner_name().to_owned(),
            it.token.clone(),
            it.detail.clone(),
        ]);
    }
    table.render("it has made no attempt")
}

pub(super) async fn print_run_logs(client: &mut ApiClient, request: RunLogsRequest) -> Result<(), ApiError> {
    let output = client.output;
    let mut parts = write_call!(client, JobServiceClient::run_logs, request)?;
    let mut printer = LogPrinter::new(LineFormat {
        is_json: output == OutputFormat::Json,
        timestamps: false,
        name_width: 0,
    });
    let mut cutter = LineCutter::new(MAX_LINE_BYTES);
    let mut shard = String::new();
    let mut follows = false;
    while let Some(part) = parts.message().await.map_err(|status| ApiError::from_status(&status))? {
        for record in cutter.cut(&part) {
            printer.print_record(0, &part.slot, &record, std::mem::replace(&mut follows, true))?;
        }
        shard = part.slot;
    }
    cutter.finish().map_or(Ok(()), |record| printer.print_record(0, &shard, &record, follows))?;
    printer.finish()
}

/// Follows a run: reports why it is waiting, prints its output, and fails unless the run succeeds.
pub(super) async fn follow_run(client: &mut ApiClient, job: String, number: u64) -> Result<(), ApiError> {
    let output = client.output;
    let request = ListRunsRequest { job: job.clone(), run: Some(number), ..ListRunsRequest::default() };
    let mut needs_output = output == OutputFormat::Table;
    let mut polls = 0;
    let (run, outcome) = loop {
        let run = fetch_runs(client, &request).await?.1.pop();
        let run = run.ok_or_else(|| {
            ApiError::new(
                ErrorCode::Unknown,
                format!("run {number} of {job} is not remembered any more"),
                "raise its history",
            )
        })?;
        polls += 1;
        if needs_output && run.started_at.is_some() {
            needs_output = false;
            let logs = RunLogsRequest { job: job.clone(), run: Some(number), shard: None, follow: true };
            print_run_logs(client, logs).await.unwrap_or_else(|error| print_note(&error.message));
        } else if let Some(outcome) = run.outcome {
            break (run, outcome);
        } else if needs_output && polls == 10 {
            print_note(&format!("run {number} waits: {}; see `quorate why {job}`", run.detail));
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let sentence = format!("run {number} of {job} {}", outcome.with_detail(&run.detail));
    match output {
        OutputFormat::Json => print_json(&run)?,
        OutputFormat::Table if outcome == RunOutcome::Succeeded => {
            let took = format_duration(run.took_ms.unwrap_or(0));
            let separator = if run.detail.is_empty() { "" } else { "; " };
            print_note(&format!("run {number} of {job} succeeded in {took}{separator}{}", run.detail));
        }
        OutputFormat::Table => {}
    }
    if outcome == RunOutcome::Succeeded { Ok(()) } else { Err(ApiError::failed(sentence, "")) }
}
