//! The commands that list, run, pause, resume and cancel jobs, and show their upcoming runs.

use clap::{Args, Subcommand};
use quorate_host::system::wall_now;
use quorate_model::ids::ServiceName;
use quorate_model::job::{
    CrontabLine, Timetable, check_schedule, describe_next_times, explain_ignored_zone, format_in_zone,
    notes_on_schedule, parse_time_zone,
};
use quorate_model::spec::JobPolicy;
use quorate_proto::error::ApiError;
use quorate_proto::job_service_client::JobServiceClient;
use quorate_proto::{
    CancelRunsRequest, JobRequest, ResumeJobRequest, RunLogsRequest, ViewSelection, ViewTable,
};
use quorate_view::ClusterView;
use quorate_view::table_cells::job_cells;
use serde_json::json;

use crate::args::read_moment;
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_any_selection;
use crate::list::{ListArgs, ListFormat, print_list};
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::report::report_write;
use crate::runs;
use crate::table::TextTable;

pub(super) const EXAMPLES: &str = "Examples:
  quorate deploy -f backup.yaml          create or update a job; `quorate delete` removes it
  quorate job run backup --wait          show the output, and fail if the run fails
  quorate job logs backup 12
  quorate why backup                     explain the job's state and why it is waiting
  quorate job next '30 2 * * *' --zone Europe/Berlin";

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Run a job now, even if it is paused
    #[command(alias = "trigger")]
    Run {
        /// Name of the job
        job: String,
        /// Show the run's output until it ends; exit with 1 unless it succeeds
        #[arg(long)]
        wait: bool,
    },
    /// Pause the schedule; active runs continue
    #[command(alias = "suspend")]
    Pause {
        /// Name of the job
        job: String,
    },
    /// Resume the schedule from now on
    Resume {
        /// Name of the job
        job: String,
        /// Schedule from the current time after a clock has jumped ahead; runs that started early may run again
        #[arg(long)]
        rewind: bool,
    },
    /// Stop a job's runs without retrying them
    Cancel {
        /// Name of the job
        job: String,
        /// Cancel only this run
        run: Option<u64>,
    },
    /// Print the output of a run
    Logs {
        /// Name of the job
        job: String,
        /// Number of the run; by default the newest that has started
        run: Option<u64>,
        /// Print only this shard
        #[arg(long)]
        shard: Option<u32>,
        /// Keep printing until the run ends
        #[arg(short, long)]
        follow: bool,
    },
    /// Show the upcoming run times of a job or a schedule
    Next(NextTimesArgs),
    /// List jobs, like `quorate jobs`
    #[command(alias = "ls")]
    List(ListArgs),
}

#[derive(Debug, Args)]
pub struct NextTimesArgs {
    /// A job's name, or a schedule in quotes; a schedule works without a cluster
    what: String,
    /// Time zone of the schedule
    #[arg(long, default_value = "UTC", value_parser = parse_time_zone)]
    zone: String,
    /// Number of times to show
    #[arg(short = 'n', long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    count: u16,
    /// Start from this time instead of now
    #[arg(long, value_name = "TIME")]
    after: Option<String>,
}

pub(super) async fn run_job_command(client: &mut ApiClient, command: JobCommand) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let (what, answer) = match command {
        JobCommand::Run { job, wait } => {
            let answer =
                write_call!(client, JobServiceClient::run_job, JobRequest { job: job.clone(), options })?;
            let run = answer.run;
            return match client.output {
                _ if wait => runs::follow_run(client, job, run).await,
                OutputFormat::Json => {
                    print_json(&json!({"revision": answer.revision, "job": job, "run": run}))
                }
                OutputFormat::Table => print(&format!(
                    "run {run} of {job} was requested; to follow it: quorate job logs {job} {run} -f\n"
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
            return runs::print_run_logs(client, RunLogsRequest { job, run, shard, follow }).await;
        }
        JobCommand::Next(args) => return show_next_times(client, args).await,
        JobCommand::List(args) => return list_jobs(client, &args).await,
    };
    report_write(client, &what, answer, None).await
}

impl NextTimesArgs {
    /// True if the argument cannot be a job's name, so that no cluster is needed.
    pub(super) fn is_schedule(&self) -> bool {
        self.what.parse::<ServiceName>().is_err()
    }
}

pub(super) fn show_schedule_times(output: OutputFormat, args: &NextTimesArgs) -> Result<(), ApiError> {
    let line = CrontabLine::parse(&args.what);
    let schedule = line.map_or(args.what.as_str(), |line| line.schedule);
    check_schedule(schedule, &args.zone)
        .and_then(|()| explain_ignored_zone(schedule, &args.zone).map_or(Ok(()), Err))
        .map_err(|why| ApiError::usage(why, ""))?;
    if let Some(line) = line {
        print_note(&match line.to_command() {
            Ok(_) => format!("note: this line of a crontab means {}", line.describe_as_keys()),
            Err(why) => format!("note: {why}"),
        });
    }
    let policy = JobPolicy {
        schedules: vec![schedule.to_owned()],
        time_zone: args.zone.clone(),
        ..JobPolicy::default()
    };
    print_next_times(output, &"schedule".parse()?, &policy, args)
}

async fn show_next_times(client: &mut ApiClient, args: NextTimesArgs) -> Result<(), ApiError> {
    let name: ServiceName = args.what.parse()?;
    let view = fetch_any_selection(client, false, ViewSelection::of_services(&[&name])).await?.view;
    let job = view.jobs.get(&name);
    if job.is_some_and(|job| job.paused) {
        print_note(&format!(
            "{name} is paused, so these times pass without a run: quorate job resume {name}"
        ));
    }
    let policy = job
        .and_then(|job| job.spec.job.as_ref())
        .ok_or_else(|| ApiError::not_found(format!("no job {:?}", args.what), "see `quorate jobs`"))?;
    print_next_times(client.output, &name, policy, &args)
}

fn print_next_times(
    output: OutputFormat,
    name: &ServiceName,
    policy: &JobPolicy,
    args: &NextTimesArgs,
) -> Result<(), ApiError> {
    let after = args.after.as_ref().map_or(Ok(wall_now()), |text| read_moment(text, wall_now()));
    let after = after.map_err(|why| ApiError::usage(why, ""))?;
    for note in policy.schedules.iter().flat_map(|text| notes_on_schedule(text, &policy.time_zone)) {
        print_note(&format!("note: {note}"));
    }
    if output == OutputFormat::Json {
        let table = Timetable::of_job(name, policy);
        let times = table
            .times_after(after)
            .take(args.count.into())
            .map(|at| json!({"at": at, "local": format_in_zone(at, &policy.time_zone)}));
        return print_json(&json!({"items": Vec::from_iter(times)}));
    }
    let lines = describe_next_times(name, policy, after, args.count.into());
    print(&if lines.is_empty() {
        "no future runs are scheduled\n".to_owned()
    } else {
        lines.join("\n") + "\n"
    })
}

pub(super) async fn list_jobs(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Jobs],
        rows: |view| view.jobs.values().map(|row| json!(row)).collect(),
        table: jobs_table,
    };
    print_list(client, args, list).await
}

fn jobs_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["JOB", "STATE", "SCHEDULE", "NEXT", "LAST", "TAKES", "SUCCEEDED", "WHY"]);
    for job in view.jobs.values() {
        table.add_match(filter, job, job_cells(job));
    }
    table.render_matches(filter, "no jobs: deploy a file with `job: NAME` in place of `name:`")
}
