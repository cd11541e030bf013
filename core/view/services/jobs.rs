//! Builds the rows of jobs: active runs, the next run, past results, and problems that deserve an alert.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::job::{JobRun, RunKey, RunOutcome};
use quorate_model::spec::{JobPolicy, ServiceSpec};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::JobAction;
use quorate_state::event::Severity;
use quorate_state::{Act, JobRecord, RecordTable, State, TIMELINE_STEP, advise};

use crate::DataView;
use crate::context::ViewContext;
use crate::data::advice as data_advice;
use crate::model::cluster::{Explanation, Headline, InstanceState, InstanceView, NextStepView};
use crate::model::jobs::JobView;
use crate::releases::rollouts::version_views;
use crate::services::job_runs::{RUN_WAITING, RunView, measure_run, run_view};
use crate::wording::phrases::format_job_time;
use crate::wording::words::VerdictWord;

/// The grace period before a run that has not started counts as late, unless `start_within` sets another.
const LATE_AFTER: Millis = Millis(60_000);
/// The number of ended runs in a job's row; `ListRuns` returns all that State retains.
const SHOWN_PAST_RUNS: usize = 5;

/// Tracks which job rows are invalidated by a change or by time, and which jobs need attention.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobRowTracker {
    seen_jobs: RecordTable<ServiceName, JobRecord>,
    seen_runs: RecordTable<RunKey, JobRun>,
    seen_limits: [u64; 2],
    seen_at: WallMs,
    /// The times at which a row changes without any change to State.
    turns: BTreeSet<(WallMs, ServiceName)>,
    turns_by_job: BTreeMap<ServiceName, Vec<WallMs>>,
    pub troubled: BTreeSet<ServiceName>,
}

impl JobRowTracker {
    pub fn add_outdated(&mut self, state: &State, at: WallMs, outdated: &mut BTreeSet<ServiceName>) {
        let limits = [state.sessions.hash(), state.run_limits.hash()];
        if limits != self.seen_limits {
            outdated.extend(state.open_runs.keys().map(|key| key.job.clone()));
        }
        for job in state.jobs.changed_keys(&self.seen_jobs) {
            outdated.extend(state.followers.get(job).into_iter().flatten().chain([job]).cloned());
        }
        outdated.extend(state.open_runs.changed_keys(&self.seen_runs).map(|key| key.job.clone()));
        let from = at.min(self.seen_at);
        let until = at.max(self.seen_at);
        let passed = self
            .turns
            .iter()
            .take_while(|(change_time, _)| *change_time <= until)
            .filter(|(change_time, _)| *change_time > from);
        outdated.extend(passed.map(|(_, name)| name.clone()));
        (self.seen_jobs, self.seen_runs) = (state.jobs.clone(), state.open_runs.clone());
        (self.seen_limits, self.seen_at) = (limits, at);
    }

    /// Builds a job's row. Returns `None` if there is no such job.
    pub fn build_row(
        &mut self,
        ctx: &ViewContext<'_>,
        name: &ServiceName,
        instances: &[Arc<InstanceView>],
        data: &[Arc<DataView>],
    ) -> Option<JobView> {
        for change_time in self.turns_by_job.remove(name).unwrap_or_default() {
            self.turns.remove(&(change_time, name.clone()));
        }
        self.troubled.remove(name);
        let mut change_times = Vec::new();
        let row = job_view(ctx, name, instances, data, &mut |change_time| {
            change_times.push(change_time);
            change_time <= ctx.input.at
        })?;
        self.turns.extend(change_times.iter().map(|change_time| (*change_time, name.clone())));
        self.turns_by_job.insert(name.clone(), change_times);
        self.troubled.extend((row.verdict.level >= Severity::Warning).then(|| name.clone()));
        Some(row)
    }
}

fn is_held_up(instance: &InstanceView) -> bool {
    matches!(
        instance.state,
        InstanceState::Waiting | InstanceState::RunningUnconfirmed | InstanceState::Unknown
    )
}

/// Builds a job's row. The current time is read only through `has_come`, so the caller learns when the row will change.
fn job_view(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    instances: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
    has_come: &mut impl FnMut(WallMs) -> bool,
) -> Option<JobView> {
    let state = ctx.state;
    let job = state.jobs.get(name)?;
    let service = state.services.get(name)?;
    let policy = state.job_policy(name)?;
    let open = state.open_runs_of(name).rev().map(|(key, run)| {
        let belongs_to_run = |slot: SlotId| run.slot_ordinals().contains(&slot.ordinal);
        let held_up = instances.iter().find(|it| is_held_up(it) && it.slot.parse().is_ok_and(belongs_to_run));
        let row = run_view(state, key, run);
        RunView { detail: held_up.map_or(row.detail, |it| it.why.verdict.clone()), ..row }
    });
    let past = || state.past_runs.range(RunKey::range_of(name)).rev();
    let is_shown = |at: usize, key: &RunKey| {
        at < SHOWN_PAST_RUNS || job.last_failure.as_ref().is_some_and(|(number, _)| *number == key.number)
    };
    let shown = past().enumerate().filter(|(at, (key, _))| is_shown(*at, key));
    let runs: Vec<RunView> = open.chain(shown.map(|(_, (key, run))| run_view(state, key, run))).collect();
    let good =
        past().filter(|(_, run)| run.result.as_ref().is_some_and(|it| it.outcome == RunOutcome::Succeeded));
    let mut lengths: Vec<Millis> = good.filter_map(|(_, run)| measure_run(run)).collect();
    lengths.sort_unstable();
    let unconfirmed = instances.iter().find(|it| it.state == InstanceState::RunningUnconfirmed);
    let trouble = unconfirmed.map(|it| (VerdictWord::Blocked, it.why.verdict.clone()));
    let trouble = trouble.or_else(|| {
        find_trouble(state, name, &runs, lengths.last().copied().unwrap_or_default(), has_come)
            .filter(|_| job.paused_by.is_none())
    });
    let (level, (word, sentence)) = match trouble {
        _ if service.deleting => (
            Severity::Notice,
            (VerdictWord::Deleting, "it will be deleted once its runs have stopped".to_owned()),
        ),
        Some(trouble) => (Severity::Warning, trouble),
        None => {
            let (word, sentence) = describe_job(job, policy, &runs);
            match describe_pending_retry(&runs).filter(|_| job.paused_by.is_none()) {
                Some(failure) => (Severity::Notice, (word, format!("{failure}; {sentence}"))),
                None => {
                    (if job.paused_by.is_some() { Severity::Notice } else { Severity::Ok }, (word, sentence))
                }
            }
        }
    };
    let mut verdict = Headline { level, word, sentence };
    if !service.deleting {
        data_advice::judge_data(&mut verdict, data, |_| false);
    }
    let mut why = explain_job(job, &service.spec, &verdict, &runs, instances);
    why.because.extend(state.describe_held_job(name));
    why.because.extend(state.rollouts.get(name).and_then(|it| it.rollback.clone()).map(|(_, reason)| reason));
    data_advice::add_to_service(ctx, &mut why, data);
    Some(JobView {
        name: name.clone(),
        group: service.spec.group.clone(),
        triggers: policy.describe_triggers(),
        paused: job.paused_by.is_some(),
        next: job.next,
        succeeded: job.succeeded,
        failed: job.failed,
        usual_ms: lengths.get(lengths.len() / 2).map(|length| length.0),
        timeline: job.timeline.iter().map(|(step, worst)| (WallMs(step * TIMELINE_STEP.0), *worst)).collect(),
        version: service.version,
        versions: version_views(service),
        declared_data: Vec::new(),
        why: why.into(),
        spec: service.spec.clone(),
        verdict,
        runs,
    })
}

fn find_trouble(
    state: &State,
    name: &ServiceName,
    runs: &[RunView],
    longest_run: Millis,
    has_come: &mut impl FnMut(WallMs) -> bool,
) -> Option<(VerdictWord, String)> {
    let job = state.jobs.get(name)?;
    let policy = state.job_policy(name)?;
    let format_time = |at| format_job_time(at, &policy.time_zone);
    if let Some(next) = job.next.filter(|next| has_come(*next + LATE_AFTER)) {
        return Some((
            VerdictWord::Overdue,
            format!(
                "the run due at {} was not started; scheduling needs a leader, and most voters must agree on the time",
                format_time(next)
            ),
        ));
    }
    if let Some(ahead) =
        job.through.filter(|through| !policy.schedules.is_empty() && !has_come(*through - LATE_AFTER))
    {
        return Some((
            VerdictWord::Ahead,
            format!(
                "clocks showed {} already, and no time is fired twice; if they were wrong: quorate job resume {name} --rewind",
                format_time(ahead)
            ),
        ));
    }
    // A run that is queued by its group's limit is waiting by design, and is not late.
    let is_queued =
        state.run_limit_of(name).is_some() && state.open_runs_of(name).all(|(_, run)| !run.has_begun());
    let mut open = runs.iter().rev().filter(|run| run.outcome.is_none());
    // Allow for the longest run, so that a job that usually outlasts its interval does not count as late.
    let max_delay = policy.start_within.unwrap_or(LATE_AFTER + longest_run + longest_run);
    if let Some((since, run)) =
        job.unserved_since.filter(|at| has_come(*at + max_delay)).zip(open.clone().next())
    {
        return Some((
            VerdictWord::Late,
            format!("scheduled runs have been skipped since {}; {}", format_time(since), describe_run(run)),
        ));
    }
    if let Some(run) = open
        .clone()
        .find(|run| run.started_at.is_none())
        .filter(|run| !is_queued && has_come(run.scheduled_at + max_delay))
    {
        return Some((
            VerdictWord::Late,
            format!("run {} was due {}: {}", run.run, format_time(run.scheduled_at), run.detail),
        ));
    }
    let mut is_overrun = |run: &RunView| {
        run.attempts.iter().any(|it| {
            it.outcome.is_none()
                && it.worker.is_some()
                && policy.timeout.is_some_and(|timeout| has_come(it.started_at + timeout + LATE_AFTER))
        })
    };
    if let Some(run) = open.find(|run| is_overrun(run)) {
        return Some((VerdictWord::Blocked, describe_run(run)));
    }
    if let Some(first) = policy.after.as_ref().filter(|first| !state.jobs.contains_key(first)) {
        return Some((VerdictWord::Blocked, format!("it is to run after {first}, and there is no such job")));
    }
    job.last_failure.as_ref().map(|(number, result)| (VerdictWord::Failed, format!("run {number} {result}")))
}

fn describe_job(job: &JobRecord, policy: &JobPolicy, runs: &[RunView]) -> (VerdictWord, String) {
    let oldest_open = runs.iter().rfind(|run| run.outcome.is_none());
    match (&job.paused_by, oldest_open, job.next) {
        (Some(by), ..) => (VerdictWord::Paused, format!("{by} has paused it")),
        (_, Some(run), _) if run.state == RUN_WAITING => (VerdictWord::Waiting, describe_run(run)),
        (_, Some(run), _) => (VerdictWord::Running, describe_run(run)),
        (.., Some(next)) => (
            VerdictWord::Scheduled,
            format!("its next run is at {}", format_job_time(next, &policy.time_zone)),
        ),
        _ if policy.schedules.is_empty() => {
            (VerdictWord::Idle, format!("it runs {}", policy.describe_triggers()))
        }
        _ if job.through.is_none() => (
            VerdictWord::Waiting,
            "its schedule begins once the leader knows the time, by the clocks of most voters".to_owned(),
        ),
        _ => (VerdictWord::Finished, "all times of its schedule are past".to_owned()),
    }
}

fn describe_run(run: &RunView) -> String {
    match run.outcome {
        Some(outcome) => format!("run {} {}", run.run, outcome.with_detail(&run.detail)),
        None => format!("run {} is {}: {}", run.run, run.state, run.detail),
    }
}

/// Describes the failed attempt of an open run that has not been tried again yet.
fn describe_pending_retry(runs: &[RunView]) -> Option<String> {
    runs.iter().filter(|run| run.outcome.is_none()).find_map(|run| {
        let mut shards = run.attempts.chunk_by(|one, next| one.shard == next.shard).filter_map(<[_]>::last);
        let failed = shards.find(|attempt| attempt.outcome.is_some_and(RunOutcome::is_bad))?;
        Some(format!("attempt {} on {} failed", failed.attempt, failed.runner_name()))
    })
}

/// Describes how the last few retried attempts ended.
fn describe_retries(run: &RunView) -> impl Iterator<Item = String> {
    let retried = run.attempts.windows(2).filter(|pair| pair[0].shard == pair[1].shard).map(|pair| &pair[0]);
    retried.rev().take(SHOWN_PAST_RUNS).filter_map(|it| {
        let end = it.outcome?.with_detail(&it.detail);
        Some(format!("attempt {} of run {} on {} {end}", it.attempt, run.run, it.runner_name()))
    })
}

fn explain_job(
    job: &JobRecord,
    spec: &ServiceSpec,
    verdict: &Headline,
    runs: &[RunView],
    instances: &[Arc<InstanceView>],
) -> Explanation {
    let name = &spec.name;
    let failed =
        runs.iter().filter(|run| job.last_failure.as_ref().is_some_and(|(number, _)| *number == run.run));
    let output = failed.flat_map(|run| &run.attempts).rfind(|it| it.outcome.is_some_and(RunOutcome::is_bad));
    let output = output.into_iter().flat_map(|it| it.output.lines()).map(|line| format!("it wrote: {line}"));
    // A successful run does not explain why a job is paused or idle. But a failure that is listed without the later
    // successes would look like the job's present state.
    let is_notable = |run: &RunView| run.outcome != Some(RunOutcome::Succeeded) || !run.detail.is_empty();
    let oldest_notable = runs.iter().take(SHOWN_PAST_RUNS).rfind(|run| is_notable(run));
    let is_reason = |run: &&RunView| {
        oldest_notable.is_some_and(|oldest| run.run >= oldest.run)
            || !matches!(verdict.word, VerdictWord::Paused | VerdictWord::Idle)
    };
    let others = runs.iter().take(SHOWN_PAST_RUNS).filter(is_reason).map(describe_run);
    let others =
        others.filter(|line| *line != verdict.sentence).chain(runs.iter().take(1).flat_map(describe_retries));
    let held_up = instances.iter().find(|it| is_held_up(it)).map(|it| &it.why);
    let step = |what: String, condition| NextStepView { what, when_ms: None, condition };
    let mut next = held_up.map(|why| why.next.clone()).unwrap_or_default();
    let tick = job.next.zip(spec.job.as_ref()).filter(|_| verdict.word != VerdictWord::Scheduled);
    next.extend(tick.map(|(at, policy)| {
        step(format!("its next run is at {}", format_job_time(at, &policy.time_zone)), None)
    }));
    next.extend(job.paused_by.as_ref().map(|_| {
        step(
            "the schedule resumes".to_owned(),
            Some(advise!("you resume it: {resume}", resume = Act::SteerJob(name.clone(), JobAction::Resume))),
        )
    }));
    next.extend(job.last_failure.as_ref().map(|_| {
        step(
            "it runs again".to_owned(),
            Some(advise!("you run it: {run}", run = Act::SteerJob(name.clone(), JobAction::Run))),
        )
    }));
    next.extend(
        spec.runbook
            .as_ref()
            .filter(|_| verdict.level >= Severity::Warning)
            .map(|text| step(format!("its runbook says: {text}"), None)),
    );
    let (subject, verdict) = quorate_formats::verdicts::write_job_verdict(name, &verdict.sentence);
    Explanation {
        subject,
        verdict,
        because: output.chain(others).collect(),
        evidence: held_up.map(|why| why.evidence.clone()).unwrap_or_default(),
        next,
    }
}
