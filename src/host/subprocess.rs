//! Runs one program to its end, with a timeout, and kills what it leaves in its process group. [`run_program`] is for
//! async code, and [`BlockingRun`] for processes without a runtime. Does not know what the program is for.
//!
//! Both need this process to be alive. A program that must also die with its caller runs under a
//! [`Tether`](crate::tether::Tether).

use std::ffi::OsStr;
use std::io::{self, PipeReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use futures::future::maybe_done;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions, pidfd_open, waitid};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::Receiver;
use tokio::process::ChildStdin;
use tokio::time::timeout;

use crate::descendants::kill_tree;
use crate::signal;

/// How long to wait for the remaining output after a program's group has been killed.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(100);
const BLOCKING_STEP: Duration = Duration::from_millis(50);
/// The largest size that a program can give its pipe.
const MAX_PIPE_BYTES: u64 = 1 << 20;
/// Folders searched after `PATH`, which often lacks them in an unprivileged shell.
const EXTRA_PATH: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

/// When the rest of a program's process group is killed, if the program ends in time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum GroupEnd {
    AtExit,
    /// Once the output has ended too.
    AfterOutput,
    Never,
}

/// One call of a program. Arguments and variables must not contain secrets, because `ps` shows them.
pub struct ProgramCall {
    pub command: Command,
    pub input: String,
    /// The limit for stdout and for stderr, each. Further output is dropped.
    pub max_output_bytes: usize,
    /// After this many bytes a stream is closed, which ends most programs.
    pub max_read_bytes: u64,
    /// True if stderr goes to stdout.
    pub merges_output: bool,
    pub group_end: GroupEnd,
}

impl From<Command> for ProgramCall {
    fn from(command: Command) -> Self {
        Self {
            command,
            input: String::new(),
            max_output_bytes: Self::MAX_MESSAGE_BYTES,
            max_read_bytes: u64::MAX,
            merges_output: false,
            group_end: GroupEnd::AfterOutput,
        }
    }
}

impl ProgramCall {
    /// The output limit for messages that people read.
    pub const MAX_MESSAGE_BYTES: usize = 4 * 1024;
    /// The longest description of an agent that is read.
    pub const MAX_METADATA_BYTES: usize = 1024 * 1024;

    /// Calls a tool of the host. The locale is fixed, so that its output is the same everywhere and can be parsed.
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        let mut command = Command::new(program);
        crate::system::with_original_umask(command.env("LC_ALL", "C").env("PYTHONWARNINGS", "ignore"));
        command.into()
    }

    pub fn args(mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(arguments);
        self
    }

    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }
}

pub struct ProgramOutput {
    pub status: ExitStatus,
    /// The beginning of stdout, up to the output limit.
    pub stdout: String,
    /// The beginning of stderr, up to the output limit.
    pub stderr: String,
}

/// Why a program has no output to read.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The named program could not be started or waited for.
    #[error("{0} cannot be started: {1}")]
    NotStarted(String, io::Error),
    /// The named program was killed after this many milliseconds.
    #[error("{0} did not end within {1} ms and was killed")]
    TimedOut(String, u128),
}

impl ProgramError {
    /// For callers that name the program themselves.
    pub fn into_cause(self) -> io::Error {
        match self {
            Self::NotStarted(_, error) => error,
            Self::TimedOut(..) => io::ErrorKind::TimedOut.into(),
        }
    }
}

impl ProgramOutput {
    /// Returns the output as one line for people, stderr first.
    pub fn describe_output(&self) -> String {
        let lines = self.stderr.lines().chain(self.stdout.lines());
        let text = lines.map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ");
        if text.is_empty() { "no output".to_owned() } else { text }
    }

    /// Returns the last non-blank line of stdout.
    pub fn last_line(&self) -> &str {
        self.stdout.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default()
    }
}

/// Finds an executable. A name with a slash is used as is; a bare name is searched in `PATH` and the sbin folders.
pub fn find_program(program: &str) -> Option<PathBuf> {
    use std::os::unix::fs::PermissionsExt;
    let is_executable = |path: &Path| {
        path.metadata().is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return Some(PathBuf::from(program)).filter(|path| is_executable(path));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(EXTRA_PATH.map(PathBuf::from));
    folders.map(|folder| folder.join(program)).find(|path| is_executable(path))
}

/// Gives a command its stdout and stderr. They can end only after the command has been dropped.
fn open_output(command: &mut Command, merges: bool) -> io::Result<[PipeReader; 2]> {
    let (stdout, stdout_writer) = io::pipe()?;
    let (stderr, stderr_writer) = io::pipe()?;
    for pipe in [&stdout, &stderr] {
        rustix::io::ioctl_fionbio(pipe, true)?;
        // A program under another account may then reopen the pipe as /dev/stderr.
        let _ = rustix::fs::fchmod(pipe, rustix::fs::Mode::from_raw_mode(0o622));
    }
    command.stderr(if merges { stdout_writer.try_clone()? } else { stderr_writer }).stdout(stdout_writer);
    Ok([stdout, stderr])
}

/// Kills when it is dropped. A cancelled call is only dropped, and what its program started must not go on: a fence
/// agent's tool must not power a host off after the fencing was called off.
struct ChildGroup {
    child: tokio::process::Child,
    group: Option<u32>,
}

impl ChildGroup {
    fn kill(&mut self) {
        match (self.group.take(), self.child.id()) {
            (Some(_), Some(unreaped)) => kill_tree(unreaped),
            (Some(group), None) => signal::send_to_group(group, libc::SIGKILL),
            (None, _) => {}
        }
    }
}

impl Drop for ChildGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a program to its end. At the limit, or if the call is cancelled, it is killed with its descendants.
pub async fn run_program(call: ProgramCall, limit: Duration) -> Result<ProgramOutput, ProgramError> {
    let name = Path::new(call.command.get_program()).file_name().unwrap_or_default().display().to_string();
    match run_within(call, limit).await {
        Ok(output) => output.ok_or(ProgramError::TimedOut(name, limit.as_millis())),
        Err(error) => Err(ProgramError::NotStarted(name, error)),
    }
}

async fn run_within(mut call: ProgramCall, limit: Duration) -> io::Result<Option<ProgramOutput>> {
    let open =
        |pipe: PipeReader| Receiver::from_owned_fd(pipe.into()).map(|pipe| pipe.take(call.max_read_bytes));
    let [stdout_pipe, stderr_pipe] = open_output(&mut call.command, call.merges_output)?;
    let (stdout_pipe, stderr_pipe) = (open(stdout_pipe)?, open(stderr_pipe)?);
    let ProgramCall { mut command, input, max_output_bytes, group_end, .. } = call;
    command.process_group(0).stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let stdin = child.stdin.take();
    let mut running = ChildGroup { group: child.id(), child };
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let ended = timeout(limit, async {
        let mut streams = pin!(maybe_done(async {
            tokio::join!(
                write_input(stdin, input.as_bytes()),
                read_beginning(Some(stdout_pipe), &mut stdout, max_output_bytes),
                read_beginning(Some(stderr_pipe), &mut stderr, max_output_bytes)
            );
        }));
        let status = tokio::select! {
            status = running.child.wait() => status,
            () = &mut streams => running.child.wait().await,
        };
        if group_end == GroupEnd::AtExit {
            running.kill();
            // A process outside the group may hold a pipe open.
            let _ = timeout(LAST_OUTPUT_TIMEOUT, streams).await;
        } else {
            streams.await;
        }
        status
    })
    .await;
    let Ok(status) = ended else {
        running.kill();
        let _ = running.child.kill().await;
        return Ok(None);
    };
    if group_end == GroupEnd::Never {
        running.group = None;
    }
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(Some(ProgramOutput { status: status?, stdout, stderr }))
}

/// Writes a program's input and closes it. A program need not read it, so errors are ignored.
pub async fn write_input(stdin: Option<ChildStdin>, input: &[u8]) {
    if let Some(mut stdin) = stdin {
        let _ = stdin.write_all(input).await;
    }
}

/// Reads to the end but keeps only the beginning, so that a verbose program never blocks on a full pipe. What was read
/// stays in `head` if the call is cancelled.
pub async fn read_beginning(from: Option<impl AsyncRead + Unpin>, head: &mut Vec<u8>, max_bytes: usize) {
    let Some(mut from) = from else { return };
    let mut piece = [0_u8; 1_024];
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        let room = max_bytes.saturating_sub(head.len()).min(count);
        head.extend_from_slice(&piece[..room]);
    }
}

/// A program that its caller watches: it calls `wait_briefly` while that returns true, and then `finish`.
pub struct BlockingRun {
    pub child: Child,
    /// What has been read from stdout and from stderr. The caller keeps them bounded.
    pub output: [Vec<u8>; 2],
    /// True if the program has ended without being killed by `finish`.
    pub has_exited: bool,
    pipes: [Option<PipeReader>; 2],
    pidfd: Option<OwnedFd>,
    began: Instant,
}

impl BlockingRun {
    /// `spawn` has to make the program the leader of a process group.
    pub fn start(
        mut command: Command,
        spawn: impl FnOnce(Command) -> anyhow::Result<Child>,
    ) -> anyhow::Result<Self> {
        let pipes = open_output(&mut command, false)?.map(Some);
        let child = spawn(command)?;
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).ok();
        Ok(Self { child, output: Default::default(), has_exited: false, pipes, pidfd, began: Instant::now() })
    }

    /// Returns false once the program has exited, it has run for `limit`, or the other end of `keep_alive` is closed.
    pub fn wait_briefly(&mut self, limit: Duration, keep_alive: Option<&PipeReader>) -> bool {
        self.wait_up_to(BLOCKING_STEP, limit, keep_alive)
    }

    /// Counts the limit of the waits from now.
    pub fn restart_clock(&mut self) {
        self.began = Instant::now();
    }

    /// Like `wait_briefly`, for a caller that has nothing to do for `step` unless the program writes.
    pub fn wait_up_to(&mut self, step: Duration, limit: Duration, keep_alive: Option<&PipeReader>) -> bool {
        // Without this descriptor, the exit would wake nobody.
        let step = if self.pidfd.is_some() { step } else { BLOCKING_STEP };
        let Some(left) = limit.checked_sub(self.began.elapsed()) else { return false };
        let pipes = keep_alive.into_iter().chain(self.pipes.iter().flatten()).map(AsFd::as_fd);
        let watched = pipes.chain(self.pidfd.as_ref().map(AsFd::as_fd));
        let mut fds: Vec<_> = watched.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let _interrupted_by_a_signal = poll(&mut fds, Timespec::try_from(left.min(step)).ok().as_ref());
        let is_cancelled = keep_alive.is_some() && !fds[0].revents().is_empty();
        self.read_available();
        // The child stays unreaped, so that its id still names its process group in `finish`.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        self.has_exited = !matches!(waitid(WaitId::Pid(Pid::from_child(&self.child)), options), Ok(None));
        !self.has_exited && !is_cancelled
    }

    /// Kills the process group, reaps the program, and reads the rest of its output.
    pub fn finish(&mut self) -> io::Result<ExitStatus> {
        signal::send_to_group(self.child.id(), libc::SIGKILL);
        // The program may have moved to another group.
        let _ = self.child.kill();
        let status = self.child.wait();
        self.read_available();
        status
    }

    fn read_available(&mut self) {
        for (pipe, bytes) in self.pipes.iter_mut().zip(&mut self.output) {
            pipe.take_if(|pipe| matches!(Read::take(pipe, MAX_PIPE_BYTES).read_to_end(bytes), Ok(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(body: &str) -> ProgramCall {
        ProgramCall { input: "word".to_owned(), ..ProgramCall::new("/bin/sh").args(["-c", body]) }
    }

    #[test]
    fn a_blocking_run_ends_by_exit_timeout_or_cancellation() {
        let (closed, _) = io::pipe().unwrap();
        for (body, seconds, keep_alive, code) in [
            ("sleep 300 & echo out; echo err >&2; exit 3", 60, None, Some(3)),
            ("sleep 300", 0, None, None),
            ("sleep 300", 300, Some(&closed), None),
        ] {
            let spawn = |mut command: Command| anyhow::Ok(command.process_group(0).spawn()?);
            let mut run = BlockingRun::start(script(body).command, spawn).unwrap();
            while run.wait_briefly(Duration::from_secs(seconds), keep_alive) {}
            assert_eq!((run.finish().unwrap().code(), run.has_exited), (code, code.is_some()));
            assert_eq!(run.output.concat(), if code.is_some() { &b"out\nerr\n"[..] } else { &b""[..] });
        }
    }

    #[tokio::test]
    async fn a_program_that_hangs_is_killed_with_everything_it_started() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("child");
        let children = "sleep 300 & echo $!; setsid sleep 300 & echo $!; (setsid sleep 300 & echo $!)";
        let mut call = script(&format!("exec > '{}'; {children}; wait", file.display()));
        crate::descendants::adopt_orphans(&mut call.command);
        let ended = run_program(call, Duration::from_millis(500)).await;
        assert!(ended.err().unwrap().to_string().contains("did not end within 500 ms"));
        let children = std::fs::read_to_string(&file).unwrap();
        assert_eq!(children.lines().count(), 3);
        for child in children.lines() {
            assert_ends(child.parse().unwrap()).await;
        }
    }

    #[tokio::test]
    async fn a_cancelled_call_kills_everything_that_the_program_started() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("child");
        let call = script(&format!("sleep 300 & echo $! > '{}'; wait", file.display()));
        let started = async {
            loop {
                if let Ok(child) = std::fs::read_to_string(&file).unwrap_or_default().trim().parse::<i32>() {
                    return child;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let child = tokio::select! {
            _ = run_program(call, Duration::from_secs(60)) => panic!("the program started no child"),
            child = started => child,
        };
        assert_ends(child).await;
    }

    async fn assert_ends(child: i32) {
        let pid = Pid::from_raw(child).unwrap();
        let deadline = Instant::now() + Duration::from_secs(5);
        let gone = || {
            rustix::process::test_kill_process(pid).is_err()
                || std::fs::read_to_string(format!("/proc/{child}/stat")).is_ok_and(|s| s.contains(") Z "))
        };
        while !gone() {
            assert!(Instant::now() < deadline, "the child of the program still runs");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn endless_output_is_bounded_and_input_is_given_once() {
        let limit = Duration::from_secs(10);
        let ran = run_program(script("head -c 1000000 /dev/zero | tr '\\0' x"), limit).await.ok().unwrap();
        assert_eq!(ran.stdout.len(), ProgramCall::MAX_MESSAGE_BYTES);
        let ran = run_program(script("cat; echo oops >&2; exit 3"), limit).await.ok().unwrap();
        assert_eq!(
            (ran.status.code(), ran.last_line(), ran.describe_output().as_str()),
            (Some(3), "word", "oops; word")
        );
    }

    #[test]
    fn programs_are_found_by_name_or_by_path() {
        assert!(find_program("sh").is_some_and(|path| path.is_absolute()));
        assert_eq!(find_program("/bin/sh"), Some(PathBuf::from("/bin/sh")));
        let text = tempfile::NamedTempFile::new().unwrap();
        let path = text.path().to_str().unwrap();
        assert_eq!(
            (find_program(path), find_program("no-such-program-anywhere")),
            (None, None),
            "it cannot be executed"
        );
    }
}
