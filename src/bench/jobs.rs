//! Measures how late job runs start: one at a time, under load, and when the leader is killed at the scheduled time.
//!
//! Each run is a process that prints the time. The baseline is the same process started without a cluster.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use quorate_host::progress::print_progress;
use quorate_host::system::wall_now;
use quorate_model::job::format_utc;
use quorate_model::units::{Millis, WallMs};
use quorate_proto::{DeployServiceRequest, LogsRequest};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use super::failover::wait_for_agreement;
use super::quorate_cluster::{ClusterProgram, QuorateCluster};
use super::report::percentiles;

const JOBS_PER_FILE: usize = 500;
const PRINT_TIME: [&str; 2] = ["date", "+%s%3N"];

/// Arguments of `quorate bench jobs`.
#[derive(Debug, Args)]
pub struct BenchJobsArgs {
    /// Timing profile of the nodes: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// Total number of jobs
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=19_000))]
    jobs: u64,
    /// Number of jobs that become due, evenly spread over --time
    #[arg(long, default_value_t = 6_000, value_parser = clap::value_parser!(u64).range(1..=19_000))]
    due: u64,
    /// The period over which the jobs become due
    #[arg(long, default_value = "1m", value_name = "TIME")]
    time: Millis,
    /// How many times to kill the leader just as a job becomes due
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    kills: u64,
}

/// Times of one kind, in milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct LatencyRow {
    what: &'static str,
    count: usize,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

impl LatencyRow {
    pub(super) fn of_times(what: &'static str, times: Vec<f64>) -> Self {
        let count = times.len();
        let max_ms = times.iter().copied().fold(0.0, f64::max);
        let [p50_ms, p99_ms] = percentiles(times);
        Self { what, count, p50_ms, p99_ms, max_ms }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct LatencyReport {
    pub(super) rows: Vec<LatencyRow>,
}

impl LatencyReport {
    pub(super) fn format_text(&self) -> String {
        let rows = self.rows.iter().map(|it| {
            format!(
                "{:<36}{:>8}{:>10.0}{:>10.0}{:>10.0}\n",
                it.what, it.count, it.p50_ms, it.p99_ms, it.max_ms
            )
        });
        rows.fold(
            format!("{:<36}{:>8}{:>10}{:>10}{:>10}\n", "", "COUNT", "P50 MS", "P99 MS", "MAX MS"),
            |text, row| text + &row,
        )
    }
}

pub(super) async fn measure_jobs(args: &BenchJobsArgs) -> anyhow::Result<LatencyReport> {
    let cluster = QuorateCluster::start(&args.profile, ClusterProgram::This).await?;
    let floor = (0..50).map(|_| {
        let began = wall_now();
        read_lateness(&std::process::Command::new(PRINT_TIME[0]).arg(PRINT_TIME[1]).output()?.stdout, began)
    });
    let mut rows = vec![LatencyRow::of_times("without a cluster", floor.collect::<anyhow::Result<_>>()?)];
    print_progress(&format!("{} jobs, {} of them due within {}", args.jobs, args.due, args.time));
    deploy_jobs(&cluster, "idle", args.jobs.saturating_sub(args.due), Millis(86_400_000), Millis(0)).await?;
    for (what, prefix, count, span) in
        [("under load", "busy", args.due, args.time), ("one at a time", "lone", 20, Millis(4_000))]
    {
        let jobs = deploy_jobs(&cluster, prefix, count, Millis(3_000 + count * 2), span).await?;
        rows.push(LatencyRow::of_times(what, collect_lateness(&cluster, &jobs).await?));
    }
    let mut after_kills = Vec::new();
    for round in 0..args.kills {
        after_kills.extend(kill_leader_at_tick(&cluster, round).await?);
    }
    rows.push(LatencyRow::of_times("leader killed at the tick", after_kills));
    Ok(LatencyReport { rows })
}

/// Deploys `count` jobs that become due after `delay`, spread over `span`. Returns each job's name and due time.
async fn deploy_jobs(
    cluster: &QuorateCluster,
    prefix: &str,
    count: u64,
    delay: Millis,
    span: Millis,
) -> anyhow::Result<Vec<(String, WallMs)>> {
    let first = wall_now() + delay;
    let jobs: Vec<_> =
        (0..count).map(|at| (format!("{prefix}-{at}"), first + Millis(span.0 * at / count))).collect();
    let mut client = cluster.connect_services(&cluster.api_endpoints()[0]).await?;
    for file in jobs.chunks(JOBS_PER_FILE) {
        let texts = file.iter().map(|(name, at)| {
            format!("---\njob: {name}\nschedule: at {}\nspec: {{command: {PRINT_TIME:?}}}\n", format_utc(*at))
        });
        client
            .deploy_service(DeployServiceRequest { spec: texts.collect(), ..DeployServiceRequest::default() })
            .await?;
    }
    Ok(jobs)
}

async fn sleep_until_wall(at: WallMs) {
    tokio::time::sleep(Duration::from_millis(at.duration_since(wall_now()).0)).await;
}

fn read_lateness(output: &[u8], due: WallMs) -> anyhow::Result<f64> {
    let started: u64 = String::from_utf8_lossy(output).trim().parse().context("it did not print one time")?;
    Ok(started as f64 - due.0 as f64)
}

async fn collect_lateness(cluster: &QuorateCluster, jobs: &[(String, WallMs)]) -> anyhow::Result<Vec<f64>> {
    sleep_until_wall(jobs.last().context("there is no job")?.1 + Millis(1_000)).await;
    let mut client = cluster.connect_services(&cluster.api_endpoints()[0]).await?;
    let mut all = Vec::new();
    for (name, due) in jobs {
        let mut parts = client
            .logs(LogsRequest { slot: format!("{name}#1"), follow: true, ..LogsRequest::default() })
            .await?
            .into_inner();
        let mut output = Vec::new();
        while let Some(part) = parts.message().await? {
            output.extend(part.chunk);
        }
        all.push(read_lateness(&output, *due).with_context(|| format!("{name} did not run once"))?);
    }
    Ok(all)
}

async fn kill_leader_at_tick(cluster: &QuorateCluster, round: u64) -> anyhow::Result<Vec<f64>> {
    let leader = wait_for_agreement(cluster).await?;
    let node = cluster
        .read_nodes()?
        .into_iter()
        .find(|node| node.name == leader)
        .context("the leader is not known")?;
    let jobs = deploy_jobs(cluster, &format!("kill{round}"), 1, Millis(4_000), Millis(0)).await?;
    sleep_until_wall(jobs[0].1 - Millis(5)).await;
    kill_process(Pid::from_raw(node.pid.try_into()?).context("the leader has no process")?, Signal::KILL)?;
    // Keep the node down for longer than the run may be late, so that its return cannot improve the result.
    sleep_until_wall(jobs[0].1 + Millis(2_000)).await;
    cluster.restart_node(&leader).await?;
    wait_for_agreement(cluster).await?;
    collect_lateness(cluster, &jobs).await
}
