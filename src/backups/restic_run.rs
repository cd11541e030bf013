//! Watches one restic process, and passes on what it complains of. restic retries a storage that fails for up to 15
//! minutes and waits in silence for one that does not answer, so its exit alone would tell an operator too late.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_host::subprocess::{BlockingRun, ProgramOutput};
use quorate_model::text::clean_line;
use rustix::process::{Signal, set_parent_process_death_signal, setsid};

/// Complaints are reported once they have kept coming for this long. A single retry is no trouble.
const RETRY_PATIENCE: Duration = Duration::from_secs(5);
/// restic never waits longer between two tries, so a later complaint is about something new.
const LONGEST_RETRY_DELAY: Duration = Duration::from_secs(90);
const MAX_COMPLAINT_BYTES: usize = 64 << 10;
const MAX_REASON_CHARS: usize = 400;
const RETRY_WORDS: &str = " returned error, retrying after ";
const SILENCE: &str = "the storage probably does not answer";
/// How file systems, SFTP servers and S3 servers say that they are full, in lower case.
const FULL_SIGNS: [&str; 7] = [
    "no space left on device",
    "not enough space",
    "quota exceeded",
    "quotaexceeded",
    "storage cap exceeded",
    "minimum free",
    "insufficient storage",
];

/// A call of restic that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct ResticFailure {
    text: String,
    /// restic's complaints about a lack of room.
    shortages: Vec<String>,
}

impl ResticFailure {
    fn new(text: String, stderr: &str) -> Self {
        let is_shortage = |line: &&str| FULL_SIGNS.iter().any(|sign| line.to_lowercase().contains(sign));
        Self { text, shortages: stderr.lines().filter(is_shortage).map(str::to_owned).collect() }
    }

    pub(crate) fn of_output(output: &ProgramOutput) -> Self {
        Self::new(explain_failure(output), &output.stderr)
    }

    /// True if restic lacked room for a file that is not in its `cache`, which also holds its temporary files.
    pub(crate) fn lacks_room_outside(&self, cache: &Path) -> bool {
        self.shortages.iter().any(|line| !line.contains(&*cache.to_string_lossy()))
    }
}

/// How long a call may take.
#[derive(Clone, Copy)]
pub(crate) struct TimeLimits {
    /// After this time, the call is reported as slow.
    pub(crate) usual: Duration,
    /// After this time, restic is killed.
    pub(crate) longest: Duration,
}

/// The one for whom restic works.
#[derive(Clone, Copy)]
pub(crate) struct ResticCaller<'a> {
    /// A call is killed once this returns false.
    pub(crate) is_wanted: &'a dyn Fn() -> bool,
    /// Gets the reason why a call that is still running makes no progress, and `None` when its complaints have ended.
    pub(crate) report_delay: &'a dyn Fn(Option<String>),
}

/// When restic has retried the storage, since its last long pause.
#[derive(Default)]
struct ComplaintTimes(Option<(Duration, Duration)>);

impl ComplaintTimes {
    fn add(&mut self, at: Duration) {
        let earlier = self.0.filter(|(_, last)| at <= *last + LONGEST_RETRY_DELAY);
        self.0 = Some((earlier.map_or(at, |(first, _)| first), at));
    }

    fn are_lasting(&self, now: Duration) -> bool {
        self.0
            .is_some_and(|(first, last)| first + RETRY_PATIENCE <= last && now <= last + LONGEST_RETRY_DELAY)
    }
}

/// A restic that works while its caller watches another. It is killed if it is dropped.
pub(crate) struct UnwatchedRestic(Option<BlockingRun>);

impl UnwatchedRestic {
    pub(crate) fn start(command: Command) -> anyhow::Result<Self> {
        Ok(Self(Some(start_run(command)?)))
    }

    /// Waits for its end, and discards its stdout. The limits count from now.
    pub(crate) fn finish(
        mut self,
        limits: TimeLimits,
        caller: ResticCaller<'_>,
    ) -> anyhow::Result<ProgramOutput> {
        let mut run = self.0.take().context("restic has ended already")?;
        run.restart_clock();
        watch_run(run, limits, caller, &mut Vec::<u8>::clear, |_| false)
    }
}

impl Drop for UnwatchedRestic {
    fn drop(&mut self) {
        if let Some(run) = &mut self.0 {
            let _nobody_wants_its_result = run.finish();
        }
    }
}

fn start_run(command: Command) -> anyhow::Result<BlockingRun> {
    BlockingRun::start(command, spawn).context("restic cannot be started")
}

/// Runs restic to its end. `read_output` is called whenever stdout may have grown, and has to keep it bounded.
/// restic is ended early if a line of its stderr is one for which `is_answer` returns true.
pub(crate) fn run_watched(
    command: Command,
    limits: TimeLimits,
    caller: ResticCaller<'_>,
    read_output: &mut dyn FnMut(&mut Vec<u8>),
    is_answer: fn(&str) -> bool,
) -> anyhow::Result<ProgramOutput> {
    watch_run(start_run(command)?, limits, caller, read_output, is_answer)
}

/// Like [`run_watched`], for a restic that writes to another program.
pub(crate) fn run_into(
    command: Command,
    stdout: OwnedFd,
    limits: TimeLimits,
    caller: ResticCaller<'_>,
) -> anyhow::Result<ProgramOutput> {
    let run = BlockingRun::start(command, |mut command| {
        command.stdout(stdout);
        spawn(command)
    });
    watch_run(run.context("restic cannot be started")?, limits, caller, &mut Vec::clear, |_| false)
}

fn watch_run(
    mut run: BlockingRun,
    limits: TimeLimits,
    caller: ResticCaller<'_>,
    read_output: &mut dyn FnMut(&mut Vec<u8>),
    is_answer: fn(&str) -> bool,
) -> anyhow::Result<ProgramOutput> {
    let began = Instant::now();
    let mut complaints = ComplaintTimes::default();
    let mut last_retry = None;
    let mut known_bytes = 0;
    let mut is_reported = false;
    let mut has_answer = false;
    while !has_answer && run.wait_briefly(limits.longest, None) && (caller.is_wanted)() {
        let [stdout, stderr] = &mut run.output;
        read_output(stdout);
        if stderr.len() > known_bytes && stderr.ends_with(b"\n") {
            if let Some(retry) = find_last_retry(&String::from_utf8_lossy(&stderr[known_bytes..])) {
                complaints.add(began.elapsed());
                last_retry = Some(retry);
            }
            has_answer = String::from_utf8_lossy(stderr).lines().any(is_answer);
            known_bytes = stderr.len();
        }
        if stderr.len() > MAX_COMPLAINT_BYTES {
            // The first complaint often has the cause, and the last one has the verdict.
            stderr.drain(MAX_COMPLAINT_BYTES / 4..stderr.len() - MAX_COMPLAINT_BYTES / 4);
            known_bytes = stderr.len();
        }
        let is_delayed = complaints.are_lasting(began.elapsed()) || began.elapsed() > limits.usual;
        if is_delayed != is_reported {
            is_reported = is_delayed;
            let cause = last_retry.clone().or_else(|| find_last_complaint(&String::from_utf8_lossy(stderr)));
            (caller.report_delay)(is_delayed.then(|| match cause {
                Some(complaint) => format!("restic is still trying: {complaint}"),
                None => format!("restic is still waiting after {} s; {SILENCE}", limits.usual.as_secs()),
            }));
        }
    }
    // This also ends an ssh that restic has left behind.
    let status = run.finish().context("restic cannot be waited for")?;
    read_output(&mut run.output[0]);
    let [stdout, stderr] = run.output.each_ref().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    if !run.has_exited && !has_answer {
        ensure!((caller.is_wanted)(), "it is no longer wanted");
        let seconds = limits.longest.as_secs();
        match find_last_complaint(&stderr) {
            Some(complaint) => {
                bail!(ResticFailure::new(
                    format!("restic was stopped after {seconds} s: {complaint}"),
                    &stderr
                ))
            }
            None => bail!("restic was stopped after {seconds} s; {SILENCE}"),
        }
    }
    Ok(ProgramOutput { status, stdout, stderr: unwrap_messages(&stderr) })
}

/// With `--json`, restic 0.18 wraps its verdict in JSON too.
fn unwrap_messages(stderr: &str) -> String {
    let lines = stderr.lines().map(|line| {
        let wrapped = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
        format!("{}\n", wrapped["message"].as_str().unwrap_or(line))
    });
    lines.collect::<Vec<_>>().concat()
}

fn spawn(mut command: Command) -> anyhow::Result<std::process::Child> {
    #[expect(unsafe_code, reason = "the settings are made between fork and exec")]
    // SAFETY: the closure makes two system calls, which take no lock and allocate no memory.
    unsafe {
        command.pre_exec(|| {
            // In a session of its own, ssh cannot ask a question on the terminal that the node was started from.
            setsid()?;
            // The next node process reuses the folder. A restic that still read it would store a mixture.
            Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
    Ok(command.spawn()?)
}

fn list_complaints(stderr: &str) -> impl DoubleEndedIterator<Item = &str> {
    stderr.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn find_last_complaint(stderr: &str) -> Option<String> {
    list_complaints(stderr).next_back().map(|line| shorten(&without_retry_delay(line)))
}

/// restic also complains of files that vanish while it reads them, which delays nothing.
fn find_last_retry(stderr: &str) -> Option<String> {
    list_complaints(stderr).rfind(|line| line.contains(RETRY_WORDS)).and_then(find_last_complaint)
}

/// The delay is drawn at random, and would make each report of the same trouble a new one.
fn without_retry_delay(line: &str) -> String {
    let Some((request, rest)) = line.split_once(RETRY_WORDS) else {
        return line.to_owned();
    };
    format!("{request}: {}", rest.split_once(": ").map_or(rest, |(_, cause)| cause))
}

fn shorten(text: &str) -> String {
    clean_line(text).chars().take(MAX_REASON_CHARS).collect()
}

/// True if restic has failed for a lock of another process.
pub(crate) fn is_locked_out(output: &ProgramOutput) -> bool {
    !output.status.success() && output.stderr.contains("already locked")
}

/// restic's own words: its first complaint, which often has the cause, and its verdict.
pub(crate) fn explain_failure(output: &ProgramOutput) -> String {
    let (of_ssh, own): (Vec<&str>, Vec<&str>) =
        list_complaints(&output.stderr).partition(|line| line.starts_with("subprocess ssh:"));
    // ssh prints warnings and the server's banner before its reason.
    let cause = own.first().filter(|line| !line.starts_with("Fatal: ")).or(of_ssh.last()).or(own.first());
    let Some(first) = cause.map(|line| without_retry_delay(line)) else {
        return format!("restic ended with {}", output.status);
    };
    let verdict = own.iter().rev().find_map(|line| line.strip_prefix("Fatal: "));
    let text = match verdict {
        Some(verdict) if first.ends_with(verdict) => verdict.to_owned(),
        Some(verdict) => format!("{verdict} ({first})"),
        None => first,
    };
    // The node runs `restic unlock` whenever it meets a lock, which removes another host's only at that age.
    let outlook = if is_locked_out(output) {
        "; if that host has died, its lock is removed after 30 minutes"
    } else {
        ""
    };
    format!("restic: {}{outlook}", shorten(&text))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Runs a script in restic's place until its time limit. Returns what was reported meanwhile, and the error.
    fn run_until_killed(script: &str) -> (Vec<String>, String) {
        let reports = RefCell::new(Vec::new());
        let caller =
            ResticCaller { is_wanted: &|| true, report_delay: &|why| reports.borrow_mut().extend(why) };
        let limits = TimeLimits { usual: Duration::from_secs(2), longest: Duration::from_secs(4) };
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        let error = run_watched(command, limits, caller, &mut Vec::clear, |_| false).err().unwrap();
        (reports.into_inner(), error.to_string())
    }

    #[test]
    fn a_call_that_does_not_end_is_reported_with_its_complaint_before_and_after_it_is_killed() {
        let complaint = "Stat(<config/>) returned error, retrying after 1.4s: connect: connection refused";
        let (reports, error) = run_until_killed(&format!("echo '{complaint}' >&2; sleep 99"));
        assert_eq!(reports, ["restic is still trying: Stat(<config/>): connect: connection refused"]);
        assert_eq!(error, "restic was stopped after 4 s: Stat(<config/>): connect: connection refused");
    }

    #[test]
    fn a_call_that_hangs_in_silence_is_reported_too() {
        let (reports, error) = run_until_killed("sleep 99");
        assert_eq!(reports, [format!("restic is still waiting after 2 s; {SILENCE}")]);
        assert_eq!(error, format!("restic was stopped after 4 s; {SILENCE}"));
    }

    #[test]
    fn a_full_storage_is_told_from_a_full_disk_of_the_node() {
        let is_full =
            |line: &str| ResticFailure::new(String::new(), line).lacks_room_outside(Path::new("/q/cache"));
        assert!(is_full(
            "Fatal: unable to save snapshot: write /b/data/f0/f0-tmp-23: no space left on device"
        ));
        assert!(is_full(
            "Save(<data/1>) returned error, retrying after 1s: client.PutObject: Bucket quota exceeded"
        ));
        assert!(!is_full("Fatal: write /q/cache/restic-temp-pack-1: no space left on device"));
        assert!(!is_full("Fatal: Access Denied"));
    }

    #[test]
    fn the_failure_for_a_lock_says_when_the_lock_of_a_dead_host_ends() {
        let complaint = "unable to create lock in backend: repository is already locked by PID 7 on n2";
        let stderr = format!("{complaint}\nstorage ID 2d16956c\n");
        let status = std::os::unix::process::ExitStatusExt::from_raw(1 << 8);
        assert_eq!(
            explain_failure(&ProgramOutput { status, stdout: String::new(), stderr }),
            format!("restic: {complaint}; if that host has died, its lock is removed after 30 minutes")
        );
    }

    #[test]
    fn a_verdict_in_json_is_read_as_text() {
        let line =
            r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}"#;
        assert_eq!(
            unwrap_messages(&format!("first\n{line}\n")),
            "first\nFatal: wrong password or no key found\n"
        );
    }

    #[test]
    fn rare_retries_in_a_long_upload_are_no_trouble() {
        let mut times = ComplaintTimes::default();
        for (second, is_lasting) in [(0, false), (1, false), (600, false), (602, false), (607, true)] {
            times.add(Duration::from_secs(second));
            assert_eq!(times.are_lasting(Duration::from_secs(second)), is_lasting, "{second}");
        }
        assert!(!times.are_lasting(Duration::from_secs(700)), "the storage has answered since");
    }

    #[test]
    fn a_file_that_vanishes_is_no_retry() {
        let warning = "Warning: at least one source file could not be read\n";
        assert_eq!(find_last_retry(warning), None);
        let both = format!("Save(<data/1>) returned error, retrying after 1s: timeout\n{warning}");
        assert_eq!(find_last_retry(&both).unwrap(), "Save(<data/1>): timeout");
    }
}
