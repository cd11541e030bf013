//! Jobs: their list, their next times, and what operators do with them.

use clap::{Args, Subcommand};
use quorate_core::job::{Timetable, check_schedule, describe_next_times, format_in_zone, parse_time_zone};
use quorate_core::spec::JobPolicy;
use quorate_core::view::{ClusterView, Severity};
use serde_json::json;

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::runs;
use super::show::{ListArgs, ListFormat, fetch_any_view, print_list};
use super::table::{TextTable, format_duration, format_time};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::job_service_client::JobServiceClient;
use crate::api::proto::{CancelRunsRequest, JobRequest, ResumeJobRequest, RunLogsRequest};
use crate::host::wall_now;
use crate::output_format::{OutputFormat, print, print_json, print_note};

pub(super) const EXAMPLES: &str = "Examples:
  quorate deploy -f backup.yaml          makes or changes a job; `quorate delete` forgets it
  quorate job run backup --wait          shows its output, and fails if the run does
  quorate job logs backup 12
  quorate why backup                     how it is, and what it waits for
  quorate job next '30 2 * * *' --zone Europe/Berlin";

#[derive(Debug, Subcommand)]
pub(super) enum JobCommand {
    /// Run a job now, paused or not
    #[command(alias = "trigger")]
    Run {
        /// Its name
        job: String,
        /// Show its output until it has ended; exit with 1 unless it has succeeded
        #[arg(long)]
        wait: bool,
    },
    /// Leave its ticks out; what is under way goes on
    #[command(alias = "suspend")]
    Pause {
        /// Its name
        job: String,
    },
    /// Let its ticks come again, from now on
    Resume {
        /// Its name
        job: String,
        /// Even if later times were fired already, by clocks that were wrong
        #[arg(long)]
        rewind: bool,
    },
    /// Stop its runs; they are not tried again
    Cancel {
        /// Its name
        job: String,
        /// Only this run
        run: Option<u64>,
    },
    /// The output of a run
    Logs {
        /// The job's name
        job: String,
        /// By default the newest that has started
        run: Option<u64>,
        /// Only this shard
        #[arg(long)]
        shard: Option<u32>,
        /// Go on until the run has ended
        #[arg(short, long)]
        follow: bool,
    },
    /// The next times of a job, or of a schedule
    Next(NextTimesArgs),
    /// As `quorate jobs`
    #[command(alias = "ls")]
    List(ListArgs),
}

#[derive(Debug, Args)]
pub(super) struct NextTimesArgs {
    /// A job's name, or a schedule in quotes, which needs no cluster
    what: String,
    /// The time zone of that schedule
    #[arg(long, default_value = "UTC", value_parser = parse_time_zone)]
    zone: String,
    /// How many
    #[arg(short = 'n', long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    count: u16,
    /// After this time, in place of now
    #[arg(long, value_name = "TIME")]
    after: Option<String>,
}

pub(super) async fn run_job_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: JobCommand,
) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let (what, answer) = match command {
        JobCommand::Run { job, wait } => {
            let answer =
                write_call!(client, JobServiceClient::run_job, JobRequest { job: job.clone(), options })?;
            let run = answer.run;
            return match output {
                _ if wait => runs::follow_run(client, output, job, run).await,
                OutputFormat::Json => {
                    print_json(&json!({"revision": answer.revision, "job": job, "run": run}))
                }
                OutputFormat::Table => print(&format!(
                    "run {run} of {job} is asked for; to follow it: quorate job logs {job} {run} -f\n"
                )),
            };
        }
        JobCommand::Pause { job } => (
            format!("paused {job}"),
            write_call!(client, JobServiceClient::pause_job, JobRequest { job, options })?,
        ),
        JobCommand::Resume { job, rewind } => (
            format!("resumed {job}"),
            write_call!(client, JobServiceClient::resume_job, ResumeJobRequest { job, options, rewind })?,
        ),
        JobCommand::Cancel { job, run } => {
            let what = run.map_or_else(
                || format!("cancelled the runs of {job}"),
                |run| format!("cancelled run {run} of {job}"),
            );
            (
                what,
                write_call!(client, JobServiceClient::cancel_runs, CancelRunsRequest { job, options, run })?,
            )
        }
        JobCommand::Logs { job, run, shard, follow } => {
            return runs::print_run_logs(client, output, RunLogsRequest { job, run, shard, follow }).await;
        }
        JobCommand::Next(args) => return show_next_times(client, output, args).await,
        JobCommand::List(args) => return list_jobs(client, output, &args).await,
    };
    report_write(client, output, &what, answer, None).await
}

async fn show_next_times(
    client: &mut ApiClient,
    output: OutputFormat,
    args: NextTimesArgs,
) -> Result<(), ApiError> {
    let usage = |why| ApiError::new(ErrorCode::Usage, why, "");
    let after = args
        .after
        .map_or(Ok(wall_now()), |text| super::moment::parse_moment(&text, wall_now()))
        .map_err(usage)?;
    let (name, policy) = if let Ok(name) = args.what.parse() {
        let view = fetch_any_view(client, false).await?.view;
        let job = view.jobs.get(&name);
        if job.is_some_and(|job| job.paused) {
            print_note(&format!(
                "{name} is paused, so these times pass without a run: quorate job resume {name}"
            ));
        }
        let policy = job.and_then(|job| job.spec.job.clone());
        (
            name,
            policy.ok_or_else(|| {
                ApiError::new(ErrorCode::NotFound, format!("no job {:?}", args.what), "see `quorate jobs`")
            })?,
        )
    } else {
        check_schedule(&args.what, &args.zone).map_err(usage)?;
        (
            "schedule".parse()?,
            JobPolicy { schedules: vec![args.what], time_zone: args.zone, ..JobPolicy::default() }.into(),
        )
    };
    if output == OutputFormat::Json {
        let table = Timetable::of_job(&name, &policy);
        let times = table
            .times_after(after)
            .take(args.count.into())
            .map(|at| json!({"at": at, "local": format_in_zone(at, &policy.time_zone)}));
        return print_json(&json!({"items": Vec::from_iter(times)}));
    }
    let lines = describe_next_times(&name, &policy, after, args.count.into());
    print(&if lines.is_empty() { "no time is to come\n".to_owned() } else { lines.join("\n") + "\n" })
}

pub(super) async fn list_jobs(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| view.jobs.values().map(|row| json!(row)).collect(), table: jobs_table },
    )
    .await
}

fn jobs_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["JOB", "STATE", "SCHEDULE", "NEXT", "LAST", "TAKES", "SUCCEEDED", "WHY"]);
    for job in view.jobs.values().filter(|job| filter.is_empty() || json!(job).to_string().contains(filter)) {
        let has_news =
            job.verdict.level > Severity::Ok || job.runs.first().is_some_and(|run| run.outcome.is_none());
        table.add_row([
            job.name.to_string(),
            job.verdict.word.clone(),
            job.triggers.clone(),
            job.next.map(|at| format_time(at.0)).unwrap_or_default(),
            job.runs.iter().find_map(|run| run.outcome).map(|it| it.name().to_owned()).unwrap_or_default(),
            job.usual_ms.map(format_duration).unwrap_or_default(),
            job.describe_success_rate(),
            if has_news { job.verdict.sentence.clone() } else { String::new() },
        ]);
    }
    table.render("no jobs: deploy a file with `job: NAME` in place of `name:`")
}
