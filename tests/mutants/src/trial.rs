//! Switches faults on, one after another, and runs core's tests with each until one notices it.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::bail;

use crate::build::TestProgram;
use crate::plant::Fault;

/// Tests of random commands and worlds: they come last, since they take longer than all others.
const SLOW_TESTS: [&str; 3] =
    ["any_commands_in_any_order", "whatever_happens", "a_few_worlds_break_no_invariant"];
/// The simulator's other tests play seeds and scenarios and look for planted bugs, which takes too long for each fault.
const SIMULATOR: &str = "quorate_sim";
const SCENARIOS: &str = "scenarios";

/// A fault may have a test go on for ever: so many times the usual processor time is enough. By the clock, a busy
/// machine would count as a test that noticed.
const PATIENCE: u32 = 5;
const LEAST_PATIENCE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One call of a test program.
struct Round<'a> {
    program: &'a TestProgram,
    arguments: Vec<&'static str>,
    longest: Duration,
}

/// The faults that no test notices.
pub fn try_faults<'a>(programs: &[TestProgram], faults: &[&'a Fault]) -> anyhow::Result<Vec<&'a Fault>> {
    let skip_slow: Vec<&str> = SLOW_TESTS.into_iter().flat_map(|test| ["--skip", test]).collect();
    let quick = programs.iter().filter(|program| ![SIMULATOR, SCENARIOS].contains(&program.name.as_str()));
    let mut rounds: Vec<(&TestProgram, Vec<&str>)> =
        quick.map(|program| (program, skip_slow.clone())).collect();
    rounds.extend(programs.iter().map(|program| (program, SLOW_TESTS.to_vec())));
    let mut timed = Vec::new();
    for (program, arguments) in rounds {
        let round = Round { program, arguments, longest: Duration::MAX };
        let Some(took) = run_round(&round, None)? else {
            bail!("{} fails without any fault: {:?}", program.name, round.arguments);
        };
        timed.push(Round { longest: (took * PATIENCE).max(LEAST_PATIENCE), ..round });
    }

    let next = AtomicUsize::new(0);
    let unnoticed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let workers = thread::available_parallelism().map_or(1, usize::from);
        let work = || -> anyhow::Result<()> {
            while let Some(fault) = faults.get(next.fetch_add(1, Ordering::Relaxed)) {
                let mut noticed = false;
                for round in &timed {
                    noticed = noticed || run_round(round, Some(fault.id))?.is_none();
                }
                if !noticed {
                    println!("not noticed: {}", fault.name);
                    unnoticed.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(*fault);
                }
            }
            Ok(())
        };
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| match worker.join() {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    })?;
    Ok(unnoticed.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner()))
}

/// The processor time that a round took, if all its tests pass, and in time.
fn run_round(round: &Round<'_>, fault: Option<usize>) -> anyhow::Result<Option<Duration>> {
    let mut command = Command::new(&round.program.path);
    command
        .args(&round.arguments)
        .args(["--test-threads", "1"])
        .env("CARGO_MANIFEST_DIR", &round.program.folder)
        .env("INSTA_UPDATE", "no")
        .current_dir(&round.program.folder)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    if let Some(fault) = fault {
        command.env("PLANTED_FAULT", fault.to_string());
    }
    wait(command.spawn()?, round.longest)
}

fn wait(mut tests: Child, longest: Duration) -> anyhow::Result<Option<Duration>> {
    let lines = tests.stdout.take().map(|out| BufReader::new(out).lines().map_while(Result::ok));
    // The pipe closes after the first failure, which ends the tests.
    thread::spawn(move || lines.into_iter().flatten().any(|line| line.ends_with("FAILED")));
    loop {
        let took = processor_time(tests.id())?;
        if let Some(status) = tests.try_wait()? {
            return Ok(status.success().then_some(took));
        }
        if took > longest {
            tests.kill()?;
            tests.wait()?;
            return Ok(None);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Fields 14 and 15 of proc_pid_stat(5), in hundredths of a second.
fn processor_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<_, _>>()?;
    Ok(Duration::from_millis(10 * ticks))
}
