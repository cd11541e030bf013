//! Simulated jobs: operators' requests for them, and faults aimed at them.
//!
//! About half of the worlds have jobs. They use a separate random stream, so that the other worlds stay the same.

use quorate_model::ids::ServiceName;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::command::{Command, JobAction, RunStep};
use quorate_state::plan_report::Plan;

use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::StepAction;
use crate::{CoverageEvent, SimOptions};

const STREAM: u64 = 0x6a6f_6273_5f63_726f;

/// Each job's name, its limit on concurrent runs, and the keys that no edit changes.
pub(super) const JOBS: [(&str, usize, &str); 4] = [
    ("backup", 1, "group: nightly\nstate: {dir: data}"),
    ("report", 1, "group: nightly\nafter: backup"),
    ("poll", 1, "overlap: replace"),
    ("scan", 2, "overlap: {allow: 2}"),
];

/// Decides whether a world has jobs and, if so, sets up their behaviour and random stream.
pub(super) fn set_up_jobs(seed: u64, options: &SimOptions, hosts: &mut [SimHost], ctx: &mut SimContext) {
    let mut random = SimRandom::new(seed.rotate_left(24) ^ STREAM);
    let share = if options.site { 10 } else { 50 };
    let is_drawn =
        options.script.is_none() && options.operators && !ctx.has_planted_bugs() && random.has_chance(share);
    if !is_drawn && !BugKind::OF_JOBS.iter().any(|bug| ctx.has_bug(*bug)) {
        return;
    }
    // Only with synchronised clocks can the checker tell to the millisecond which ticks preceded an edit.
    if random.has_chance(50) {
        hosts.iter_mut().for_each(|host| host.wall_offset_ms = 0);
    }
    for name in JOBS.iter().filter_map(|(name, ..)| name.parse().ok()) {
        let work_ms = random.draw_between(20, 2_000);
        let behaviour = ServiceBehaviour {
            work_ms,
            crash_ms: work_ms * random.draw_below(3),
            stop_ms: 100,
            start_ms: 40,
            ignores_stop: random.has_chance(20),
            ..ServiceBehaviour::default()
        };
        ctx.behaviours.insert(name, behaviour);
    }
    ctx.job_random = Some(random);
}

fn draw_deploy(random: &mut SimRandom, name: &str, fixed_keys: &str) -> Option<Command> {
    let choices: [&[&str]; 8] = [
        &["schedule: every 1s", "schedule: '*/2 * * * * *'", "schedule: every 3s\nspread: 2s"],
        &["missed: last", "missed: skip", "missed: all 3"],
        &["", "", "shards: 2"],
        &["", "retries: {max: 2, backoff: 100ms..1s}"],
        &["", "", "timeout: 1s"],
        &["", "", "start_within: 2s"],
        &["", "", "on_lost: fail"],
        &["", "priority: low", "priority: critical"],
    ];
    let drawn = choices.map(|lines| lines[random.draw_index(lines.len())]).join("\n");
    let text = format!(
        "job: {name}\n{fixed_keys}\n{drawn}\nspec: {{command: [run]}}\nstop: {{grace: 400ms}}\nresources: {{cpu: 0.1}}"
    );
    Some(Command::Deploy { spec: parse_service(&text, &SpecDefaults::default()).ok()?.into() })
}

/// Draws an operator's request about a job. Sometimes makes wall clocks jump instead.
pub(super) fn draw_command(ctx: &mut SimContext, hosts: usize, state: &State) -> Option<Command> {
    let random = ctx.job_random.as_mut()?;
    let (name, _, fixed_keys) = JOBS[random.draw_index(JOBS.len())];
    let job: ServiceName = name.parse().ok()?;
    let Some(record) = state.jobs.get(&job) else { return draw_deploy(random, name, fixed_keys) };
    Some(match random.draw_below(20) {
        _ if record.paused_by.is_some() => Command::SteerJob(job, JobAction::Resume),
        0..4 => return draw_deploy(random, name, fixed_keys),
        4 | 5 => Command::SteerJob(job, JobAction::Run),
        6 | 7 => Command::SteerJob(job, JobAction::Pause),
        8 => Command::SteerJob(job, JobAction::Cancel(None)),
        9 => Command::DeleteService { service: job },
        10 => Command::SetGroupLimits("nightly".parse().ok()?, Default::default(), Some(1)),
        11 => {
            let by_ms = [-5_000, 5_000, -1_800_000, 5 * 3_600_000][random.draw_index(4)];
            for host in random.draw_index(hosts)..hosts {
                ctx.schedule_after(
                    0,
                    SimEvent::RunStep(StepAction::Fault(SimFault::WallJump { host, by_ms })),
                );
            }
            return None;
        }
        _ => return None,
    })
}

/// Occasionally crashes a leader after it has proposed a tick but before it proposes the grant.
pub(super) fn cut_off_after_tick(ctx: &mut SimContext, host: usize, plan: &mut Plan) {
    let is_firing = |command: &Command| matches!(command, Command::AdvanceRun(RunStep::Tick(tick)) if !tick.due.is_empty());
    let Some(at) = plan.commands.iter().position(is_firing).filter(|_| ctx.may_fail_randomly()) else {
        return;
    };
    let Some(delay_us) =
        ctx.job_random.as_mut().and_then(|random| random.has_chance(4).then(|| random.draw_below(30_000)))
    else {
        return;
    };
    plan.commands.truncate(at + 1);
    ctx.count_event(CoverageEvent::LeadersKilledAtTick);
    ctx.schedule_after(delay_us, SimEvent::RunStep(StepAction::Fault(SimFault::Crash { host, ms: 500 })));
}

/// After the heal, pauses each job whose schedule has caught up and runs it once more, so that the world can settle.
pub(super) fn list_last_requests(state: &State, hosts: &[SimHost], now_us: u64) -> Vec<Command> {
    let slowest = hosts.iter().map(|host| host.wall_clock_at(now_us) - Millis(1_000)).min();
    let caught_up = state.jobs.iter().filter(|(_, job)| job.paused_by.is_none() && job.next > slowest);
    caught_up
        .flat_map(|(name, _)| {
            [JobAction::Pause, JobAction::Run].map(|action| Command::SteerJob(name.clone(), action))
        })
        .collect()
}

/// The planted bugs that change State.
pub(super) fn corrupt_jobs(ctx: &SimContext, state: &mut State) {
    let forgets = ctx.has_bug(BugKind::ForgetTicks) && state.revision.0.is_multiple_of(10);
    if !forgets && !ctx.has_bug(BugKind::ResumeInThePast) && !ctx.has_bug(BugKind::IgnoreOverlap) {
        return;
    }
    for name in state.jobs.keys().cloned().collect::<Vec<_>>() {
        state.jobs.update(&name, |job| {
            if forgets || (ctx.has_bug(BugKind::ResumeInThePast) && job.through.is_none()) {
                job.last_tick = job.last_tick - Millis(forgets.into());
                (job.through, job.next) = (Some(job.last_tick), Some(job.last_tick));
            }
        });
        if ctx.has_bug(BugKind::IgnoreOverlap) {
            state.services.update(&name, |service| {
                std::sync::Arc::make_mut(&mut service.spec)
                    .job
                    .as_mut()
                    .map(|policy| std::sync::Arc::make_mut(policy).max_running = 3)
            });
            let second = quorate_model::ids::SlotId { service: name, ordinal: 1 };
            if !state.slots.contains_key(&second) {
                state.slots.insert(second, Default::default());
            }
        }
    }
}

/// The planted bug that changes a plan.
pub(super) fn drop_ticks(ctx: &SimContext, plan: &mut Plan) {
    for command in plan.commands.iter_mut().filter(|_| ctx.has_bug(BugKind::DropTicks)) {
        if let Command::AdvanceRun(RunStep::Tick(tick)) = command {
            tick.due.clear();
        }
    }
}
