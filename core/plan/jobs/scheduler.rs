//! Schedules jobs: ticks, deadlines, timeouts, retries, and the order in which waiting runs start. The planner then
//! finds nodes for the slots that have become wanted.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId};
use quorate_model::job::{
    AgreedTime, DueTimes, JobRun, RunCause, RunKey, RunOutcome, Runner, ShardStatus, Timetable, WallClocks,
};
use quorate_model::observation::Observed;
use quorate_model::session::SessionId;
use quorate_model::spec::JobPolicy;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::{AttemptId, Command, RunStep, Tick};
use quorate_state::plan_report::{Plan, Subject, WaitCause, WaitReason, Waiting};
use quorate_state::{JobRecord, RecordTable, State};

/// Limits the ticks of one pass, so that they fit into one log entry with their grants.
const MAX_TICKS_PER_PASS: usize = 128;
/// With `missed: skip`, a tick that is at most this late still runs, so that an election does not skip it.
const ON_TIME: Millis = Millis(60_000);
/// A new schedule does not start while the time is less certain than this: it might fire for the past, or not for
/// years.
const MAX_CLOCK_DOUBT: Millis = Millis(60_000);
/// A clock that is off by more than this is reported.
const NOTABLE_SKEW: Millis = Millis(2_000);

/// The leader's in-memory timers for jobs. A new leader restarts back-offs, so they can get longer but never shorter.
#[derive(Debug, Clone, Default)]
pub struct Scheduler {
    seen_jobs: RecordTable<ServiceName, JobRecord>,
    by_next_time: BTreeSet<(WallMs, ServiceName)>,
    /// Jobs whose schedule has yet to begin.
    restarted: BTreeSet<ServiceName>,
    /// When this leader first saw each timer of an attempt.
    first_seen: BTreeMap<(AttemptId, Timer), BootMs>,
    next_wakeup: Option<BootMs>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Stops a running attempt.
    Timeout,
    /// Retries after an attempt has ended.
    Backoff,
}

#[derive(Debug, Clone)]
pub struct ScheduledSteps {
    /// The State after these steps, for the planner to work on.
    pub state: State,
    commands: Vec<Command>,
    wrong_clocks: Vec<(NodeId, String)>,
}

impl ScheduledSteps {
    fn take_steps(&mut self, steps: impl IntoIterator<Item = RunStep>, at: WallMs) {
        let commands: Vec<Command> = steps.into_iter().map(Command::AdvanceRun).collect();
        self.state.assume_applied(&commands, at);
        self.commands.extend(commands);
    }

    /// Puts the steps before the commands of a plan that was made from `self.state`.
    pub fn prepend_to(self, plan: &mut Plan) {
        plan.commands.splice(0..0, self.commands);
        for (node, detail) in self.wrong_clocks {
            plan.waiting
                .entry(Subject::Node(node))
                .or_default()
                .push(Waiting { cause: WaitCause::Operator(WaitReason::WrongClock(detail)), left: None });
        }
    }
}

impl Scheduler {
    /// When the next tick or timer is due.
    pub fn next_wakeup(&self) -> Option<BootMs> {
        self.next_wakeup
    }

    /// Returns the steps that are due now.
    pub fn next_steps(&mut self, state: &State, observed: &Observed, clocks: &WallClocks) -> ScheduledSteps {
        self.next_wakeup = None;
        let mut steps =
            ScheduledSteps { state: state.clone(), commands: Vec::new(), wrong_clocks: Vec::new() };
        if state.jobs.is_empty() {
            return steps;
        }
        let voters: Vec<&NodeId> =
            observed.raft.voters.iter().filter_map(|id| Some(state.node_by_raft_id(*id)?.0)).collect();
        let Some(time) = clocks.agreed_time(&observed.me, &voters, observed.now) else { return steps };
        self.index_jobs(state);
        steps.take_steps(self.plan_ticks(state, time, observed.now), time.earliest);
        steps.take_steps(self.plan_timers(&steps.state, observed, time.earliest), time.earliest);
        begin_runs(&mut steps, time.earliest);
        steps.commands.extend(assign_workers(&steps.state).into_iter().map(Command::AdvanceRun));
        let describe = |node: &NodeId| {
            Some((node.clone(), describe_skew(node, clocks.time_of(node, observed.now)?, time.earliest)?))
        };
        steps.wrong_clocks = state.nodes.keys().filter_map(describe).collect();
        steps
    }

    fn index_jobs(&mut self, state: &State) {
        let before = std::mem::replace(&mut self.seen_jobs, state.jobs.clone());
        for name in state.jobs.changed_keys(&before) {
            if let Some(next) = before.get(name).and_then(|job| job.next) {
                self.by_next_time.remove(&(next, name.clone()));
            }
            self.restarted.remove(name);
            let Some(job) = state.jobs.get(name).filter(|job| job.paused_by.is_none()) else { continue };
            self.by_next_time.extend(job.next.map(|next| (next, name.clone())));
            self.restarted.extend(job.through.is_none().then(|| name.clone()));
        }
    }

    /// True if no time is left. Otherwise schedules a wakeup for the moment when the time runs out.
    fn is_over(&mut self, left: Millis, now: BootMs) -> bool {
        if left > Millis(0) {
            self.next_wakeup = Some(self.next_wakeup.map_or(now + left, |other| other.min(now + left)));
        }
        left == Millis(0)
    }

    fn plan_ticks(&mut self, state: &State, time: AgreedTime, now: BootMs) -> Vec<RunStep> {
        let next = self.by_next_time.iter().find(|(at, _)| *at > time.earliest);
        self.next_wakeup = next.map(|(at, _)| now + at.duration_since(time.earliest));
        let due = self.by_next_time.iter().take_while(|(at, _)| *at <= time.earliest).map(|(_, name)| name);
        let restarted = self
            .restarted
            .iter()
            .take_while(|_| time.latest.duration_since(time.earliest) <= MAX_CLOCK_DOUBT);
        due.chain(restarted)
            .filter_map(|name| build_tick(state, name, time))
            .take(MAX_TICKS_PER_PASS)
            .map(RunStep::Tick)
            .collect()
    }

    fn plan_timers(&mut self, state: &State, observed: &Observed, time: WallMs) -> Vec<RunStep> {
        let known = std::mem::take(&mut self.first_seen);
        let now = observed.now;
        let mut steps = Vec::new();
        for (key, run) in state.open_runs.iter() {
            let Some(policy) = state.job_policy(&key.job) else { continue };
            let deadline = policy
                .start_within
                .filter(|_| run.cause == RunCause::Schedule && run.all_attempts().next().is_none());
            if deadline
                .is_some_and(|within| self.is_over((run.scheduled_at + within).duration_since(time), now))
            {
                steps.push(RunStep::Miss(key.clone()));
            }
            for (id, timer, span) in list_timers(key, run, policy) {
                let since = known.get(&(id.clone(), timer)).copied().unwrap_or(now);
                self.first_seen.insert((id.clone(), timer), since);
                let age = now.duration_since(since).max(reported_age(observed, &id, run).unwrap_or_default());
                if self.is_over(span - age, now) {
                    let timed_out =
                        RunOutcome::TimedOut.with_detail(format!("it had not ended after {span}"));
                    steps.push(match timer {
                        Timer::Backoff => RunStep::Retry(id),
                        Timer::Timeout => RunStep::Stop(id, timed_out),
                    });
                }
            }
        }
        steps
    }
}

fn build_tick(state: &State, name: &ServiceName, time: AgreedTime) -> Option<Tick> {
    let job = state.jobs.get(name)?;
    let policy = state.services.get(name).filter(|it| !it.deleting)?.spec.job.as_ref()?;
    let timetable = Timetable::of_job(name, policy);
    let (through, DueTimes { newest: mut due, older: mut missed }) = match job.through {
        None => (time.latest.max(job.last_tick), DueTimes::default()),
        Some(from) => {
            (time.earliest, timetable.times_between(from, time.earliest, policy.catch_up.max(1) as usize))
        }
    };
    if let Some(late) = due.pop_if(|at| {
        policy.catch_up == 0 && through.duration_since(*at) > policy.start_within.unwrap_or(ON_TIME)
    }) {
        missed = Some((missed.map_or(late, |(first, _)| first), late));
    }
    Some(Tick {
        job: name.clone(),
        schedule_revision: job.schedule_revision,
        from: job.through,
        through,
        missed,
        due,
        next: timetable.next_after(through),
    })
}

/// The active timers of a run's attempts, each with its duration.
fn list_timers(
    key: &RunKey,
    run: &JobRun,
    policy: &JobPolicy,
) -> impl Iterator<Item = (AttemptId, Timer, Millis)> {
    run.shards.iter().enumerate().filter_map(|(at, shard)| {
        let (timer, span) = match shard.status {
            ShardStatus::Running => (Timer::Timeout, policy.timeout?),
            ShardStatus::BackingOff => (Timer::Backoff, shard.retry_delay(policy)),
            ShardStatus::Ready | ShardStatus::Stopping(_) | ShardStatus::Done => return None,
        };
        Some((AttemptId { run: key.clone(), shard: at, token: shard.attempts.last()?.token }, timer, span))
    })
}

/// How long the attempt has run according to its node, so that a change of leader does not delay the timeout.
fn reported_age(observed: &Observed, id: &AttemptId, run: &JobRun) -> Option<Millis> {
    let Runner::Node(node) = &run.shards[id.shard].open_attempt()?.runner else { return None };
    let slot = SlotId { service: id.run.job.clone(), ordinal: run.first_slot + id.shard as u32 };
    let instance = observed.nodes.get(node)?.report.slots.get(&slot)?.instance.as_ref()?;
    (instance.id.token == id.token && instance.phase.may_run()).then_some(instance.phase_age)
}

/// Begins waiting runs, longest wait first, within the limits of their job and group.
fn begin_runs(steps: &mut ScheduledSteps, at: WallMs) {
    let state = steps.state.clone();
    let mut waiting: Vec<_> = state.open_runs.iter().filter(|(_, run)| !run.has_begun()).collect();
    waiting.sort_by_key(|(key, run)| waiting_since(&state, key, run));
    let mut begun: BTreeMap<&GroupName, u32> = BTreeMap::new();
    for (key, _) in waiting {
        let limit = state
            .run_limit_of(&key.job)
            .map(|(group, most)| (begun.entry(group).or_insert_with(|| state.count_begun_runs(group)), most));
        if limit.as_ref().is_some_and(|(count, most)| **count >= *most)
            || steps.state.find_free_slots(&key.job).is_none()
        {
            continue;
        }
        if let Some((count, _)) = limit {
            *count += 1;
        }
        steps.take_steps([RunStep::Begin(key.clone())], at);
    }
}

/// Assigns each ready shard to the least busy worker of its group, oldest runs first.
fn assign_workers(state: &State) -> Vec<RunStep> {
    let mut busy: BTreeMap<&SessionId, u32> = BTreeMap::new();
    state.worker_attempts().for_each(|(session, ..)| *busy.entry(session).or_default() += 1);
    let mut runs: Vec<_> = state
        .open_runs
        .iter()
        .filter_map(|(key, run)| Some((key, run, state.job_policy(&key.job)?.workers.as_ref()?)))
        .collect();
    runs.sort_by_key(|(key, run, _)| waiting_since(state, key, run));
    let mut steps = Vec::new();
    let mut full_groups = BTreeSet::new();
    for (key, run, group) in runs {
        for (at, shard) in
            run.shards.iter().enumerate().filter(|(_, shard)| shard.status == ShardStatus::Ready)
        {
            let load = |id: &SessionId| busy.get(id).copied().unwrap_or(0);
            let has_tried = |id: &SessionId| {
                shard.attempts.iter().any(|it| matches!(&it.runner, Runner::Worker(other, _) if other == id))
            };
            let free = state
                .sessions_of(group)
                .take_while(|_| !full_groups.contains(group))
                .filter(|(id, it)| !it.is_evicted && load(id) < it.spec.max_runs);
            let Some((worker, _)) = free.min_by_key(|(id, it)| (has_tried(id), load(id), it.position)) else {
                full_groups.insert(group);
                break;
            };
            *busy.entry(worker).or_default() += 1;
            steps.push(RunStep::Assign(key.clone(), at, worker.clone()));
        }
    }
    steps
}

fn describe_skew(node: &NodeId, own: WallMs, agreed: WallMs) -> Option<String> {
    let skew = Millis((own.0.abs_diff(agreed.0) + 500) / 1_000 * 1_000);
    let direction = if own > agreed { "ahead of" } else { "behind" };
    (skew > NOTABLE_SKEW).then(|| {
        format!(
            "the clock of {node} is {} {direction} the time that jobs go by; check its time service",
            skew.format_rounded()
        )
    })
}

/// When the run began to wait. A run that replaced a waiting run inherits that run's waiting time.
fn waiting_since(state: &State, key: &RunKey, run: &JobRun) -> WallMs {
    state
        .jobs
        .get(&key.job)
        .and_then(|job| job.unserved_since)
        .unwrap_or(run.scheduled_at)
        .min(run.scheduled_at)
}
