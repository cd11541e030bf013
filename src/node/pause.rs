//! Lets a command work on the data directory of a running node, whatever started that node.
//!
//! The command locks `pause.lock` and sends SIGHUP. The node shuts down and executes itself again, and waits for that
//! lock before it opens anything. It keeps its process id, so systemd, a container runtime or a terminal notice nothing,
//! and its instances keep running under the guard. The kernel releases the lock however the command ends, so an
//! interrupted command leaves no node paused.

use std::fs::{self, File, OpenOptions};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_host::file_modes::open_private;
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::progress::print_progress;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::background::find_running_node;

const LOCK_FILE: &str = "pause.lock";
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// While this exists, no node runs on a data directory, and none starts there.
#[derive(Debug)]
pub struct Pause {
    dir: PathBuf,
    lock: File,
    /// The node that was running, and that resumes afterwards.
    pid: Option<Pid>,
}

impl Pause {
    /// Pauses the node of this directory, if one runs.
    pub fn begin(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(LOCK_FILE);
        let lock = open_private(&path, OpenOptions::new().write(true).create(true).truncate(false))
            .with_context(|| format!("cannot open {}", path.display()))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            print_progress(&format!("waiting for another command that works on {}", dir.display()));
            flock(&lock, FlockOperation::LockExclusive).context("cannot lock the data directory")?;
        }
        let pid = find_running_node(dir)?.map(|node| pause_node(dir, &node)).transpose()?;
        Ok(Self { dir: dir.to_owned(), lock, pid })
    }

    /// Lets the node resume, and waits until it accepts connections. Returns `None` if no node was running.
    pub fn end(self) -> anyhow::Result<Option<NodeLockFile>> {
        let Self { dir, lock, pid } = self;
        drop(lock);
        let Some(pid) = pid else { return Ok(None) };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // `node.lock` is read without trying its lock, which could keep the node from taking it.
            let node = NodeLockFile::read(&dir).ok().flatten();
            if let Some(node) = node.filter(|node| TcpStream::connect(&node.grpc).is_ok()) {
                return Ok(Some(node));
            }
            ensure!(
                test_kill_process(pid).is_ok() && Instant::now() < deadline,
                "the node did not start again; see its log in {}",
                dir.display()
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn pause_node(dir: &Path, node: &NodeLockFile) -> anyhow::Result<Pid> {
    let stop_it = format!("stop node {} and run this command again", node.node);
    // A node in a container writes a process id that means another process here.
    ensure!(has_lock_open(dir, node.pid), "the node runs in another container or account; {stop_it}");
    let pid = i32::try_from(node.pid).ok().and_then(Pid::from_raw).context("the node has no process id")?;
    kill_process(pid, Signal::HUP).with_context(|| format!("cannot signal the node; {stop_it}"))?;
    let deadline = Instant::now() + TIMEOUT;
    while find_running_node(dir)?.is_some() {
        ensure!(Instant::now() < deadline, "the node (pid {}) does not pause; {stop_it}", node.pid);
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(pid)
}

/// True if this process has the directory's `node.lock` open.
fn has_lock_open(dir: &Path, pid: u32) -> bool {
    let Ok(lock) = dir.join("node.lock").canonicalize() else { return false };
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).any(|target| target == lock)
}

/// True if a command waits for the node of this directory to pause.
pub(crate) fn is_requested(dir: &Path) -> bool {
    let lock = File::open(dir.join(LOCK_FILE));
    lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

/// Waits until no command works on this directory.
pub(crate) fn wait_until_over(dir: &Path) {
    if is_requested(dir) {
        tracing::info!("the node waits for a command that works on its data directory");
    }
    while is_requested(dir) {
        std::thread::sleep(POLL_INTERVAL);
    }
}
