//! Decides what time brings for jobs: ticks, deadlines, time-outs and retries, and whose turn it is. The planner then
//! finds nodes for the slots that have become wanted.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::{AttemptId, Command, RunStep, Tick};
use crate::ids::{GroupName, NodeId, ServiceName, SlotId};
use crate::job::{
    AgreedTime, DueTimes, JobRun, RunCause, RunKey, RunOutcome, Runner, ShardStatus, Timetable, WallClocks,
};
use crate::observation::Observed;
use crate::plan_report::{Plan, Subject, WaitCause, Waiting};
use crate::session::SessionId;
use crate::spec::JobPolicy;
use crate::state::{JobRecord, RecordTable, State};
use crate::units::{BootMs, Millis, WallMs};

/// So that they fit into one log entry with their grants.
const MAX_TICKS_PER_PASS: usize = 128;
/// `missed: skip` still runs a time that is noticed so late: an election is no reason to leave it out.
const ON_TIME: Millis = Millis(60_000);
/// While the time is less certain, a new schedule does not begin: it might fire for the past, or not for years.
const MAX_CLOCK_DOUBT: Millis = Millis(60_000);
/// A clock that is further off is named.
const NOTABLE_SKEW: Millis = Millis(2_000);

/// The leader's memory of what is due when. A new leader counts back-offs anew, so they get longer, never shorter.
#[derive(Debug, Clone, Default)]
pub struct Scheduler {
    seen_jobs: RecordTable<ServiceName, JobRecord>,
    by_next_time: BTreeSet<(WallMs, ServiceName)>,
    /// Jobs whose schedule has yet to begin.
    restarted: BTreeSet<ServiceName>,
    /// When each attempt was first seen running (false), and backing off (true).
    first_seen: BTreeMap<(AttemptId, bool), BootMs>,
    next_wakeup: Option<BootMs>,
}

/// What the scheduler proposes.
#[derive(Debug, Clone)]
pub struct ScheduledSteps {
    /// As it will be after them, for the planner.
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

    /// Puts them before the commands that were planned on their State.
    pub fn prepend_to(self, plan: &mut Plan) {
        plan.commands.splice(0..0, self.commands);
        for (node, detail) in self.wrong_clocks {
            plan.waiting
                .entry(Subject::Node(node))
                .or_default()
                .push(Waiting { cause: WaitCause::Operator { detail }, left: None });
        }
    }
}

impl Scheduler {
    /// When something will be due.
    pub fn next_wakeup(&self) -> Option<BootMs> {
        self.next_wakeup
    }

    /// What is due now.
    pub fn next_steps(&mut self, state: &State, observed: &Observed, clocks: &WallClocks) -> ScheduledSteps {
        self.next_wakeup = None;
        let mut out = ScheduledSteps { state: state.clone(), commands: Vec::new(), wrong_clocks: Vec::new() };
        if state.jobs.is_empty() {
            return out;
        }
        let voters: Vec<&NodeId> =
            observed.raft.voters.iter().filter_map(|id| Some(state.node_by_raft_id(*id)?.0)).collect();
        let Some(time) = clocks.agreed_time(&observed.me, &voters, observed.now) else { return out };
        self.index_jobs(state);
        out.take_steps(self.plan_ticks(state, time, observed.now), time.earliest);
        out.take_steps(self.plan_timers(&out.state, observed, time.earliest), time.earliest);
        begin_runs(&mut out, time.earliest);
        out.commands.extend(assign_workers(&out.state).into_iter().map(Command::AdvanceRun));
        let describe = |node: &NodeId| {
            Some((node.clone(), describe_skew(node, clocks.time_of(node, observed.now)?, time.earliest)?))
        };
        out.wrong_clocks = state.nodes.keys().filter_map(describe).collect();
        out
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

    /// Is this time over? If not, the scheduler is to be asked again then.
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
        let (known, now, mut steps) = (std::mem::take(&mut self.first_seen), observed.now, Vec::new());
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
            for (id, is_backing_off, span) in list_timers(key, run, policy) {
                let since = known.get(&(id.clone(), is_backing_off)).copied().unwrap_or(now);
                self.first_seen.insert((id.clone(), is_backing_off), since);
                let age = now.duration_since(since).max(reported_age(observed, &id, run).unwrap_or_default());
                if self.is_over(span - age, now) {
                    let timed_out =
                        RunOutcome::TimedOut.with_detail(format!("it had not ended after {span}"));
                    steps.push(if is_backing_off {
                        RunStep::Retry(id)
                    } else {
                        RunStep::Stop(id, timed_out)
                    });
                }
            }
        }
        steps
    }
}

fn build_tick(state: &State, name: &ServiceName, time: AgreedTime) -> Option<Tick> {
    let (job, policy) =
        (state.jobs.get(name)?, state.services.get(name).filter(|it| !it.deleting)?.spec.job.as_ref()?);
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

/// The attempts that something follows after a time: a retry (true) or their stop.
fn list_timers(
    key: &RunKey,
    run: &JobRun,
    policy: &JobPolicy,
) -> impl Iterator<Item = (AttemptId, bool, Millis)> {
    run.shards.iter().enumerate().filter_map(|(at, shard)| {
        let span = match shard.status {
            ShardStatus::Running => policy.timeout?,
            ShardStatus::BackingOff => shard.retry_delay(policy),
            ShardStatus::Ready | ShardStatus::Stopping(_) | ShardStatus::Done => return None,
        };
        Some((
            AttemptId { run: key.clone(), shard: at, token: shard.attempts.last()?.token },
            shard.status == ShardStatus::BackingOff,
            span,
        ))
    })
}

/// For how long its node says that it runs. So a change of leader does not put a time-out off.
fn reported_age(observed: &Observed, id: &AttemptId, run: &JobRun) -> Option<Millis> {
    let Runner::Node(node) = &run.shards[id.shard].open_attempt()?.runner else { return None };
    let slot = SlotId { service: id.run.job.clone(), ordinal: run.first_slot + id.shard as u32 };
    let instance = observed.nodes.get(node)?.report.slots.get(&slot)?.instance.as_ref()?;
    (instance.id.token == id.token && instance.phase.may_run()).then_some(instance.phase_age)
}

/// The runs that have waited longest get the free places of their job and group.
fn begin_runs(out: &mut ScheduledSteps, at: WallMs) {
    let state = out.state.clone();
    let mut waiting: Vec<_> = state.open_runs.iter().filter(|(_, run)| !run.has_begun()).collect();
    waiting.sort_by_key(|(key, run)| waiting_since(&state, key, run));
    let mut begun: BTreeMap<&GroupName, u32> = BTreeMap::new();
    for (key, _) in waiting {
        let limit = state
            .run_limit_of(&key.job)
            .map(|(group, most)| (begun.entry(group).or_insert_with(|| state.count_begun_runs(group)), most));
        if limit.as_ref().is_some_and(|(count, most)| **count >= *most)
            || out.state.find_free_slots(&key.job).is_none()
        {
            continue;
        }
        if let Some((count, _)) = limit {
            *count += 1;
        }
        out.take_steps([RunStep::Begin(key.clone())], at);
    }
}

/// Gives each ready shard to the least busy worker of its group, the oldest runs first.
fn assign_workers(state: &State) -> Vec<RunStep> {
    let mut busy: BTreeMap<&SessionId, u32> = BTreeMap::new();
    state.worker_attempts().for_each(|(session, ..)| *busy.entry(session).or_default() += 1);
    let mut runs: Vec<_> = state
        .open_runs
        .iter()
        .filter_map(|(key, run)| Some((key, run, state.job_policy(&key.job)?.workers.as_ref()?)))
        .collect();
    runs.sort_by_key(|(key, run, _)| waiting_since(state, key, run));
    let (mut steps, mut full_groups) = (Vec::new(), BTreeSet::new());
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
    let way = if own > agreed { "ahead of" } else { "behind" };
    (skew > NOTABLE_SKEW).then(|| {
        format!(
            "the clock of {node} is {} {way} the time that jobs go by; check its time service",
            skew.format_rounded()
        )
    })
}

/// A run that took the place of a waiting one has waited as long as that.
fn waiting_since(state: &State, key: &RunKey, run: &JobRun) -> WallMs {
    state
        .jobs
        .get(&key.job)
        .and_then(|job| job.unserved_since)
        .unwrap_or(run.scheduled_at)
        .min(run.scheduled_at)
}
