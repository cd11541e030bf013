//! The rows of job runs. Scripts rely on the field names.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::job::{Attempt, JobRun, RunCause, RunKey, RunOutcome, Runner, Shard, ShardStatus};
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::phrases::join_with_and;

/// One run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunView {
    /// Its job.
    pub job: ServiceName,
    /// Counted from 1 for each job.
    pub run: u64,
    /// The scheduled time, or the time at which the run was requested.
    pub scheduled_at: WallMs,
    /// `schedule`, `by_hand` or `after`.
    pub trigger: String,
    /// The operator or the run that caused it.
    pub by: Option<String>,
    /// `waiting`, `running`, `stopping`, or its outcome.
    pub state: String,
    /// The outcome, once the run has ended.
    pub outcome: Option<RunOutcome>,
    /// What the run is waiting for, or the reason for its outcome.
    pub detail: String,
    /// When the first attempt started.
    pub started_at: Option<WallMs>,
    /// The time from the start of the first attempt to the end of the last.
    pub took_ms: Option<u64>,
    /// The attempts, by shard and then oldest first.
    pub attempts: Vec<AttemptView>,
}

/// One start of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttemptView {
    /// The shard's index, counted from 0.
    pub shard: u32,
    /// The attempt's number, counted from 1.
    pub attempt: u32,
    /// Its fencing token.
    pub token: String,
    /// The node that ran the attempt, unless a worker ran it.
    pub node: Option<NodeId>,
    /// The identifier of the worker that ran the attempt.
    pub worker: Option<String>,
    /// When it started.
    pub started_at: WallMs,
    /// The duration, once the attempt has ended.
    pub took_ms: Option<u64>,
    /// The outcome, once the attempt has ended.
    pub outcome: Option<RunOutcome>,
    /// Its exit code.
    pub code: Option<i32>,
    /// The reason for the outcome.
    pub detail: String,
    /// The last output lines of a failed attempt, or the worker's report.
    pub output: String,
}

impl AttemptView {
    /// Returns the name of the node or worker that ran the attempt.
    pub fn runner_name(&self) -> &str {
        self.node.as_ref().map(NodeId::as_str).or(self.worker.as_deref()).unwrap_or_default()
    }
}

impl RunView {
    /// Lists the nodes and workers that ran an attempt of this run.
    pub fn describe_runners(&self) -> String {
        let names: std::collections::BTreeSet<&str> =
            self.attempts.iter().map(AttemptView::runner_name).collect();
        Vec::from_iter(names).join(" ")
    }
}

#[derive(Debug, Clone, Default)]
pub struct RunFilter {
    pub job: Option<ServiceName>,
    pub number: Option<u64>,
    /// Only runs in one of these states; empty for all states.
    pub states: Vec<String>,
    /// Only runs with an attempt on this node or worker.
    pub runner: Option<String>,
    /// Only runs due at or after this time.
    pub since: WallMs,
}

pub(crate) const RUN_WAITING: &str = "waiting";

/// The states of a run that has not ended.
pub const OPEN_RUN_STATES: [&str; 3] = [RUN_WAITING, "running", "stopping"];

/// Lists the runs that match a filter, newest first.
pub fn list_runs<'a>(state: &'a State, filter: &'a RunFilter) -> impl Iterator<Item = RunView> + 'a {
    let tables = [&state.open_runs, &state.past_runs].into_iter();
    let mut runs: Vec<_> = match &filter.job {
        Some(job) => tables.flat_map(|table| table.range(RunKey::range_of(job))).collect(),
        None => tables.flat_map(|table| table.iter()).collect(),
    };
    runs.retain(|(key, run)| {
        run.scheduled_at >= filter.since && filter.number.is_none_or(|it| it == key.number)
    });
    runs.sort_by_key(|(key, run)| (filter.job.is_none().then_some(run.scheduled_at), *key));
    runs.into_iter().rev().map(|(key, run)| run_view(state, key, run)).filter(|run| {
        (filter.states.is_empty() || filter.states.contains(&run.state))
            && filter
                .runner
                .as_ref()
                .is_none_or(|name| run.attempts.iter().any(|it| it.runner_name() == name))
    })
}

/// Returns the time from the start of a run's first attempt to the end of its last.
pub(crate) fn measure_run(run: &JobRun) -> Option<Millis> {
    let end = run.all_attempts().filter_map(|it| Some(it.started_at + it.end.as_ref()?.took)).max()?;
    Some(end.duration_since(run.all_attempts().map(|it| it.started_at).min()?))
}

pub(crate) fn run_view(state: &State, key: &RunKey, run: &JobRun) -> RunView {
    let result = run.result.as_ref().filter(|_| !state.open_runs.contains_key(key));
    let (word, detail) = result
        .map_or_else(|| describe_progress(state, key, run), |it| (it.outcome.name(), it.detail.clone()));
    // A successful attempt has a detail only if there is something to warn of.
    let ends = run.all_attempts().filter_map(|it| Some(&it.end.as_ref()?.result));
    let warning = ends.filter(|it| it.outcome == RunOutcome::Succeeded).find(|it| !it.detail.is_empty());
    let detail = warning.filter(|_| detail.is_empty()).map_or(detail, |it| it.detail.clone());
    let shards = (0..).zip(&run.shards);
    RunView {
        job: key.job.clone(),
        run: key.number,
        scheduled_at: run.scheduled_at,
        trigger: run.cause.name().to_owned(),
        by: match &run.cause {
            RunCause::Schedule => None,
            RunCause::ByHand(by) => Some(by.clone()),
            RunCause::After(run) => Some(run.to_string()),
        },
        state: word.to_owned(),
        outcome: result.map(|it| it.outcome),
        detail,
        started_at: run.all_attempts().map(|it| it.started_at).min(),
        took_ms: result.and(measure_run(run)).map(|took| took.0),
        attempts: shards
            .flat_map(|(at, shard)| {
                (1..).zip(&shard.attempts).map(move |(number, it)| attempt_view(at, number, it))
            })
            .collect(),
    }
}

fn attempt_view(shard: u32, number: u32, attempt: &Attempt) -> AttemptView {
    let end = attempt.end.as_ref();
    AttemptView {
        shard,
        attempt: number,
        token: attempt.token.to_string(),
        node: attempt.runner.as_node().cloned(),
        worker: if let Runner::Worker(_, identifier) = &attempt.runner {
            Some(identifier.clone())
        } else {
            None
        },
        started_at: attempt.started_at,
        took_ms: end.map(|it| it.took.0),
        outcome: end.map(|it| it.result.outcome),
        code: end.and_then(|it| it.code),
        detail: end.map(|it| it.result.detail.clone()).unwrap_or_default(),
        output: end.map(|it| it.output.clone()).unwrap_or_default(),
    }
}

fn describe_progress(state: &State, key: &RunKey, run: &JobRun) -> (&'static str, String) {
    let [waiting, running, stopping] = OPEN_RUN_STATES;
    let mut open = run.shards.iter().filter(|shard| shard.status != ShardStatus::Done);
    let done = run.shards.len() - open.clone().count();
    let share = if run.shards.len() > 1 {
        format!("; {done} of {} shards have ended", run.shards.len())
    } else {
        String::new()
    };
    let Some(shard) = open.clone().find(|shard| shard.open_attempt().is_some()).or(open.next()) else {
        return (waiting, describe_turn(state, key));
    };
    match (&shard.status, shard.open_attempt()) {
        (ShardStatus::Stopping(result), attempt) => match attempt.map(|it| &it.runner) {
            Some(Runner::Worker(session, name)) => (
                stopping,
                format!("it {result}; if its worker does not stop: quorate evict {} {name}", session.group),
            ),
            _ => (stopping, format!("it {result}")),
        },
        (_, Some(attempt)) => {
            (running, format!("{} has attempt {}{share}", attempt.runner, shard.attempts.len()))
        }
        (_, None) => (
            waiting,
            describe_wait(state, key, shard).unwrap_or_else(|| "no node has taken it yet".to_owned())
                + &share,
        ),
    }
}

fn describe_turn(state: &State, key: &RunKey) -> String {
    if state.find_free_slots(&key.job).is_none() {
        let begun = state.open_runs_of(&key.job).filter(|(_, run)| run.has_begun());
        return format!(
            "runs may not overlap, and run {} is still active",
            join_with_and(begun.map(|(key, _)| key.number))
        );
    }
    state.run_limit_of(&key.job).map_or_else(
        || "the leader has not scheduled it yet".to_owned(),
        |(group, most)| format!("group {group} is at its max_running of {most}"),
    )
}

fn describe_wait(state: &State, key: &RunKey, shard: &Shard) -> Option<String> {
    let policy = state.job_policy(&key.job)?;
    if shard.status == ShardStatus::BackingOff {
        let last = shard.attempts.last()?;
        let at = last.started_at + last.end.as_ref()?.took + shard.retry_delay(policy);
        return Some(format!(
            "attempt {} {}; the next is at {}",
            shard.attempts.len(),
            shard.last_result()?,
            crate::wording::phrases::format_job_time(at, "UTC")
        ));
    }
    let group = policy.workers.as_ref()?;
    let has_workers = state.sessions_of(group).any(|(_, it)| it.spec.max_runs > 0);
    Some(if has_workers {
        format!("all workers of {group} are busy")
    } else {
        format!("no worker of {group} is registered")
    })
}
