//! The guard: a small separate process that is the parent of native processes, stores the highest token of each slot,
//! and enforces the lease's deadlines. It does not decide what runs where.
//!
//! # Why there is a guard
//!
//! When a node stays silent past its deadline, the cluster may start its exclusive instances elsewhere. By then the old
//! instances must be dead, whatever happened to the node process. Yet restarting the node must not stop them.
//! - The node freezes or dies: renewals stop, and the guard stops or kills the instances when the lease expires.
//!   The leader may give an instance a patience that postpones its deadline, or lifts it.
//! - The node restarts: the instances do not belong to it, so they keep running while the lease lasts.
//! - The guard freezes or dies: its twin, a second process, reads the same stored deadlines and kills on its own. Each
//!   starts the other when it is missing.
//! - Every process is signalled, as at the end of a shutdown: guard and twin stay for as long as an instance lives.
//! - Guard and twin both die: a watchdog device resets the host, if one is configured.
//! - A stale start or stop arrives: the guard refuses any token below the highest one stored for the slot.
//! - A kill cannot be guaranteed, for example without control groups: the guard reports that the node is not armed, and
//!   the cluster then does not accept the node's silence as evidence.
//!
//! The guard cannot help if the whole host is paused. Only fencing, or storage that checks tokens, covers that case.
//!
//! # Modules
//!
//! ```text
//! node: client -- protocol --> server -> supervisor (checks) -> start_stop -> launch, run, instance_cgroup (act)
//!                                |         | lifecycle (time, exits)  adopt (an earlier guard's runs)  report
//!                                |         +-> records, background_io, guard_log (what outlives it)
//!                                +-> twin_monitor (what it knows of its twin) -- protocol --> twin (another process)
//! ```
//!
//! A third process, the log writer, collects the output of native processes: see `output_pipe` and `log_writer`.
//!
//! The guard stores the lease and each run before the run starts. If a twin is connected, the start waits until the
//! twin confirms that it has read them. Without a twin the start proceeds, and the node is reported as not armed.

mod addresses;
mod adopt;
mod background_io;
mod cgroup_trees;
mod client;
mod connection;
mod cpu_counter;
mod cpu_weight;
pub mod data_modes;
mod exit_watch;
mod freezes;
mod guard_log;
mod handshake;
mod hooks;
mod instance_cgroup;
mod joint_freeze;
mod launch;
mod launch_errors;
mod left_data;
mod lifecycle;
mod log_writer;
mod member_call;
mod members;
mod output_pipe;
mod patience;
mod protocol;
mod quiet_logs;
mod records;
#[cfg(test)]
mod released_tests;
mod removal;
mod report;
mod reset;
mod run;
mod server;
mod signals;
mod socket_path;
mod start_stop;
mod supervisor;
mod twin;
mod twin_monitor;
mod watchdog;
mod watchdog_device;

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
pub use client::{GuardClient, GuardOptions, GuardStatus};
pub use handshake::dismiss_guard;
pub use joint_freeze::JointFreeze;
pub use left_data::take_up;
use quorate_host::file_modes::{PASS_THROUGH, make_folder};

pub use crate::cgroup_trees::ProcessTracking;
use crate::signals::ExitSignals;

/// Arguments of `quorate guard`.
#[derive(Debug, Clone, clap::Args)]
pub struct GuardArgs {
    /// The node's data directory
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Listen on this socket [default: DATA_DIR/guard/socket]
    #[arg(long)]
    pub socket: Option<PathBuf>,
    /// Kill all instances and exit when the other end of this inherited pipe is closed
    #[arg(long, value_name = "FD")]
    pub hold: Option<i32>,
    /// Start the guard in its own session, and return once it is ready
    #[arg(long)]
    pub detach: bool,
    /// How to find and kill an instance's processes
    #[arg(long, value_enum, default_value_t)]
    pub track: ProcessTracking,
    /// Rotate an instance's output beyond this size
    #[arg(long, default_value_t = 4096, value_name = "KIB")]
    pub log_size: u64,
    /// Rotated files kept for each instance
    #[arg(long, default_value_t = 4, value_name = "COUNT")]
    pub log_keep: usize,
    /// Exit after this long without a connected node or a running instance
    #[arg(long, default_value_t = 30_000, value_name = "MS")]
    pub idle_exit: u64,
    /// Run without a twin, the second process that enforces the deadlines
    #[arg(long)]
    pub alone: bool,
    /// Reset the host when a kill takes longer than half its margin (needs root and the kernel's sysrq)
    #[arg(long)]
    pub reset_host: bool,
    /// Use this watchdog to reset the host if guard and twin are both dead at a deadline
    #[arg(long, value_name = "DEVICE")]
    pub watchdog: Option<PathBuf>,
    /// Run as the twin of this data directory's guard
    #[arg(long, hide = true)]
    pub twin: bool,
    /// Run as the log writer of this data directory's guard
    #[arg(long, hide = true, conflicts_with = "twin")]
    pub log_writer: bool,
    /// Use this protocol version (for upgrade tests only)
    #[arg(long, hide = true, default_value_t = protocol::PROTOCOL_VERSION)]
    pub protocol: u16,
}

impl GuardArgs {
    /// Rebuilds the command line for a child, which inherits the hold pipe as its standard input.
    fn to_arguments(&self) -> Vec<OsString> {
        let mut all: Vec<OsString> = vec!["guard".into(), "--data-dir".into(), self.data_dir.clone().into()];
        if let Some(socket) = &self.socket {
            all.extend(["--socket".into(), socket.clone().into()]);
        }
        if self.hold.is_some() {
            all.extend(["--hold".into(), "0".into()]);
        }
        let track = clap::ValueEnum::to_possible_value(&self.track).map(|value| value.get_name().to_owned());
        all.extend(["--track".into(), track.unwrap_or_default().into()]);
        for (name, value) in [
            ("--log-size", self.log_size.to_string()),
            ("--log-keep", self.log_keep.to_string()),
            ("--idle-exit", self.idle_exit.to_string()),
            ("--protocol", self.protocol.to_string()),
        ] {
            all.extend([name.into(), value.into()]);
        }
        if let Some(device) = &self.watchdog {
            all.extend(["--watchdog".into(), device.into()]);
        }
        all.extend(self.alone.then(|| "--alone".into()));
        all.extend(self.reset_host.then(|| "--reset-host".into()));
        all
    }
}

/// What a guard prints once it listens.
const READY: &str = "ready";

/// Runs a guard until it is no longer needed.
pub fn run(mut args: GuardArgs) -> anyhow::Result<()> {
    make_folder(&args.data_dir, PASS_THROUGH)
        .with_context(|| format!("cannot make the data directory {}", args.data_dir.display()))?;
    args.data_dir = args.data_dir.canonicalize()?;
    if args.detach {
        return start_detached(&args);
    }
    let signals = ExitSignals::block_all().context("cannot block signals")?;
    match args {
        GuardArgs { twin: true, .. } => twin::run_twin(&args, signals),
        GuardArgs { log_writer: true, .. } => log_writer::run_log_writer(&args, signals),
        _ => server::serve(&args, signals),
    }
}

/// The role of a process that `spawn_beside` starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GuardRole {
    Guard,
    Twin,
    LogWriter,
}

/// Starts a guard in the background and returns once it listens. The guard outlives the process that started it.
fn start_detached(args: &GuardArgs) -> anyhow::Result<()> {
    if args.hold.is_some_and(|fd| fd != 0) {
        bail!("--hold with --detach takes the standard input only: pass --hold 0");
    }
    let mut command = Command::new("/proc/self/exe");
    command
        .args(args.to_arguments())
        .stdin(if args.hold.is_some() { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start the guard")?;
    let output = child.stdout.take().context("the guard has no output")?;
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line)?;
    if line.trim() == READY {
        println!("{READY} {}", child.id());
        return Ok(());
    }
    let status = child.wait()?;
    bail!("the guard did not start ({status}); see what it said above")
}

/// Starts a companion process that outlives its parent, and returns its process id. The guard starts the twin and the
/// log writer; the twin starts a guard.
fn spawn_beside(args: &GuardArgs, hold: Option<BorrowedFd<'static>>, role: GuardRole) -> anyhow::Result<u32> {
    let stdin = match hold {
        Some(hold) => Stdio::from(hold.try_clone_to_owned()?),
        None => Stdio::null(),
    };
    let mut command = Command::new("/proc/self/exe");
    command.args(args.to_arguments()).stdin(stdin).stdout(Stdio::null()).stderr(Stdio::null());
    match role {
        GuardRole::Guard => {}
        GuardRole::Twin => drop(command.arg("--twin")),
        GuardRole::LogWriter => drop(command.arg("--log-writer")),
    }
    // The caller's loop reaps the child. Dropping the handle neither waits nor kills.
    command.spawn().map(|child| child.id()).context("cannot start it")
}

/// Prints that the guard is ready, then redirects standard output and error to /dev/null.
fn announce_ready() -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{READY}")?;
    out.flush()?;
    let nothing = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdout(&nothing)?;
    rustix::stdio::dup2_stderr(&nothing)?;
    Ok(())
}

/// How long a new connection may take to introduce itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
