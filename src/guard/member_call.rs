//! One call of a member's hook: starts it like the instance's program, reads its answer, and kills what it leaves behind.
//! This blocks, so it runs on a thread of its own.

use std::io::{PipeReader, Write};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_host::layout::{DataLayout, process_environment};
use quorate_host::signal;
use quorate_host::subprocess::BlockingRun;
use quorate_model::database::{REPEAT_VARIABLE, STATUS_PAUSE};
use quorate_model::effect::StartInstance;
use quorate_model::ids::NodeId;
use quorate_model::primary::{HookAnswer, MemberDuty, MemberOrder, PRIMARY_VARIABLES};

use crate::instance_cgroup::InstanceCgroup;
use crate::launch::{InstanceProgram, look_up_account};
use crate::output_pipe::reopen_output_pipe;

const ACTION_VARIABLE: &str = "QUORATE_HOOK";
/// How much of the end of each stream is kept.
const TAIL_BYTES: usize = 8_192;
const MAX_LINE_CHARS: usize = 300;
const MAX_PROBLEMS: usize = 8;
const WAIT_STEP: Duration = Duration::from_secs(2);

/// The last argument of a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookAction {
    Position,
    Init,
    Promote,
    Follow,
    Status,
}

impl HookAction {
    pub fn name(self) -> &'static str {
        match self {
            Self::Position => "position",
            Self::Init => "init",
            Self::Promote => "promote",
            Self::Follow => "follow",
            Self::Status => "status",
        }
    }
}

#[derive(Debug)]
pub struct HookCall {
    pub action: HookAction,
    pub order: MemberOrder,
    pub node: NodeId,
    pub start: StartInstance,
    pub group: Option<InstanceCgroup>,
    /// Processes of the run that may belong to a call of an earlier guard.
    pub suspects: Vec<u32>,
    /// True if the hook may answer many times before it exits.
    pub may_repeat: bool,
}

#[derive(Debug)]
pub struct CallFailure {
    pub code: Option<i32>,
    /// True if the hook was cut short.
    pub was_killed: bool,
    /// True if a `follow` has no exit code, so that it may still take effect.
    pub may_follow_late: bool,
    /// What happened, as a sentence without its subject.
    pub text: String,
}

impl From<String> for CallFailure {
    fn from(text: String) -> Self {
        Self { code: None, was_killed: false, may_follow_late: false, text }
    }
}

fn find_last_line(tail: &[u8]) -> String {
    String::from_utf8_lossy(tail).trim().lines().next_back().unwrap_or_default().to_owned()
}

/// Makes a text of the service fit for reports and terminals.
fn clean_line(line: &str) -> String {
    line.chars().take(MAX_LINE_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Reads the answer of a built-in database. Its hooks run under the service's account, so the texts are not trusted.
fn parse_database_answer(line: &str) -> Result<HookAnswer, String> {
    let mut answer: HookAnswer = serde_json::from_str(line).map_err(|_| "printed no answer".to_owned())?;
    let condition = &mut answer.condition;
    condition.problems.truncate(MAX_PROBLEMS);
    let texts = condition.problems.iter_mut().map(|problem| &mut problem.text);
    texts.chain(&mut condition.stage).for_each(|text| *text = clean_line(text));
    Ok(answer)
}

impl HookCall {
    /// Runs the hook until it exits, its timeout expires, or the other end of `keep_alive` is closed. The answers of a hook
    /// that repeats go to `pass_on`, and each has the whole timeout.
    pub fn run(
        &self,
        layout: &DataLayout,
        keep_alive: &PipeReader,
        pass_on: impl Fn(HookAnswer),
    ) -> Result<HookAnswer, CallFailure> {
        self.end_strays()?;
        let mut log = reopen_output_pipe(layout, &self.start.id, self.start.restart);
        let mut run = self.spawn(layout).map_err(|error| format!("could not start: {error:#}"))?;
        let mut logged = 0;
        let mut keep_tails = |output: &mut [Vec<u8>; 2]| {
            if let Some(log) = &mut log {
                // A full log must not hold up an election.
                let _ = log.write_all(&output[1][logged..]);
            }
            for stream in output.iter_mut() {
                stream.drain(..stream.len().saturating_sub(TAIL_BYTES));
            }
            logged = output[1].len();
        };
        let mut limit = Duration::from_millis(self.order.timeout.0);
        let mut seen = 0;
        let mut woken = Instant::now();
        let mut passed_on: Option<Instant> = None;
        while run.wait_up_to(WAIT_STEP, limit, Some(keep_alive)) {
            // The service's account can write to this pipe, and must not be able to flood the guard's loop.
            let is_due = passed_on.is_none_or(|at| at.elapsed() >= Duration::from_millis(STATUS_PAUSE.0 / 4));
            if self.may_repeat
                && is_due
                && run.output[0][seen..].ends_with(b"\n")
                && let Ok(answer) = parse_database_answer(&find_last_line(&run.output[0]))
            {
                pass_on(answer);
                passed_on = Some(Instant::now());
                limit = Duration::from_millis(self.order.timeout.0 + STATUS_PAUSE.0);
                run.restart_clock();
            } else if self.may_repeat && woken.elapsed() > WAIT_STEP * 2 {
                // The host was paused, which is no fault of the database.
                run.restart_clock();
            }
            woken = Instant::now();
            keep_tails(&mut run.output);
            seen = run.output[0].len();
        }
        let code = run.finish().ok().and_then(|status| status.code());
        keep_tails(&mut run.output);
        let [answer, message] = run.output.each_ref().map(|tail| find_last_line(tail));
        let message = clean_line(&message);
        let how = match code {
            Some(0) if self.start.spec.database.is_some() => {
                return Ok(parse_database_answer(&answer)?);
            }
            Some(0) if matches!(self.action, HookAction::Position | HookAction::Status) => {
                return Ok(HookAnswer { data: Some(clean_line(&answer).parse()?), ..HookAnswer::default() });
            }
            Some(0) => return Ok(HookAnswer::default()),
            Some(code) => format!("ended with code {code}"),
            None if run.has_exited => "was killed by a signal".to_owned(),
            None => format!("did not end within {} (primary.timeout)", self.order.timeout),
        };
        let text = if message.is_empty() { how } else { format!("{how}: {message}") };
        let was_killed = code.is_none();
        let may_follow_late = was_killed && self.action == HookAction::Follow;
        Err(CallFailure { code, was_killed, may_follow_late, text })
    }

    /// Kills the hooks that an earlier guard has left running. Fails if a replica has a `follow` among them.
    fn end_strays(&self) -> Result<(), CallFailure> {
        for pid in &self.suspects {
            let Some(action) = read_hook_action(*pid) else { continue };
            // A kill would not take back what a `follow` has sent to the server, so the whole run has to end. Until then
            // the hook stays, so that the next guard finds it too if this one dies first.
            if self.is_for_replica() && action == HookAction::Follow.name() {
                let text = "was not called, because a follow of an earlier guard is still running".to_owned();
                return Err(CallFailure { may_follow_late: true, ..CallFailure::from(text) });
            }
            signal::send(*pid, libc::SIGKILL);
        }
        Ok(())
    }

    fn is_for_replica(&self) -> bool {
        matches!(self.order.duty, MemberDuty::Position | MemberDuty::Follow)
    }

    fn spawn(&self, layout: &DataLayout) -> anyhow::Result<BlockingRun> {
        let start = &self.start;
        let words = start.spec.primary.as_ref().and_then(|policy| policy.hooks.split_first());
        let (program, arguments) = words.context("primary.hooks: names no program")?;
        let prepared = look_up_account(start)?;
        let role = if self.is_for_replica() { "replica" } else { "primary" };
        let mut environment = process_environment(layout, &self.node, start, &prepared.account);
        environment.retain(|name, _| !name.starts_with(PRIMARY_VARIABLES));
        environment.extend(self.order.variables.iter().cloned());
        environment.insert(ACTION_VARIABLE.to_owned(), self.action.name().to_owned());
        environment.insert("QUORATE_ROLE".to_owned(), role.to_owned());
        if self.may_repeat {
            environment.insert(REPEAT_VARIABLE.to_owned(), "1".to_owned());
        }
        let mut command = Command::new(program);
        command.args(arguments).arg(self.action.name());
        BlockingRun::start(command, |command| {
            let hook = InstanceProgram { key: "primary.hooks", program, command, environment };
            hook.spawn(layout, start, self.group.as_ref(), &prepared)
        })
    }
}

/// The action of the hook to which a process belongs, if there is one.
fn read_hook_action(pid: u32) -> Option<String> {
    let prefix = format!("{ACTION_VARIABLE}=");
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut variables = environment.split(|byte| *byte == 0);
    let action = variables.find_map(|variable| variable.strip_prefix(prefix.as_bytes()))?;
    Some(String::from_utf8_lossy(action).into_owned())
}
