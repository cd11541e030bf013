//! The reaper: a process that cleans up after a demo, even if the demo was killed.
//!
//! It waits for the demo's pipe to close. Nodes and guards watch the same pipe, so the reaper gives them a moment to
//! exit, and then kills whatever is left, including frozen processes.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::join_all;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tokio::process::{Child, Command};

use crate::cleanup::{NodeProcessTree, kill_all_nodes};
use crate::demo_dir::DemoDir;
use crate::docker_leftovers::remove_docker_leftovers;

/// How long nodes and guards may take to exit on their own. All processes should be gone within 5 s of the demo's end.
const SELF_EXIT_TIMEOUT: Duration = Duration::from_millis(1_500);
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The pipe that ends everything when it is closed, and the reaper that waits for it.
#[derive(Debug)]
pub(super) struct ReaperPipe {
    /// Never written to; closing it is the signal.
    writer: std::io::PipeWriter,
    reader: std::io::PipeReader,
    reaper: Child,
}

impl ReaperPipe {
    /// Makes the pipe and starts the reaper.
    pub(super) fn new(demo_dir: &DemoDir) -> anyhow::Result<Self> {
        let (reader, writer) = std::io::pipe().context("cannot make a pipe")?;
        let reaper = Command::new(std::env::current_exe()?)
            .args(["demo", "keeper", "--dir"])
            .arg(demo_dir.path())
            .stdin(reader.try_clone()?)
            // The reaper holds a copy of the lock, so no other demo starts here until this one's processes are gone.
            .stdout(Stdio::from(demo_dir.clone_lock()?))
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start the keeper")?;
        Ok(Self { writer, reader, reaper })
    }

    /// A copy of the pipe's read end, for a child's standard input.
    pub(super) fn child_stdin(&self) -> std::io::Result<Stdio> {
        Ok(Stdio::from(self.reader.try_clone()?))
    }

    /// Closes the pipe, and waits until the reaper has removed all processes.
    pub(super) async fn close_and_wait(self) -> anyhow::Result<()> {
        let Self { writer, reader, mut reaper } = self;
        drop((writer, reader));
        let status = reaper.wait().await.context("cannot wait for the keeper")?;
        anyhow::ensure!(status.success(), "not everything could be ended ({status}); see `ps`");
        Ok(())
    }
}

pub(super) fn run_reaper(dir: &Path) -> anyhow::Result<()> {
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"quorate-keeper");
    wait_for_close(std::io::stdin());
    let deadline = Instant::now() + SELF_EXIT_TIMEOUT;
    while Instant::now() < deadline
        && node_process_trees(dir).iter().any(|target| !target.live_processes().is_empty())
    {
        std::thread::sleep(Duration::from_millis(20));
    }
    kill_all_nodes(dir, KILL_TIMEOUT).map_err(anyhow::Error::msg)?;
    // A killed demo cannot remove these files itself.
    let _ = std::fs::remove_file(crate::demo_dir::demo_file(dir));
    let _ = std::fs::remove_file(crate::demo_dir::socket_file(dir));
    let nodes = node_process_trees(dir);
    let removals = nodes.iter().map(|node| remove_docker_leftovers(node.data_dir()));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(join_all(removals));
    Ok(())
}

/// Returns once every writer has closed the pipe. Others share this end and may have made it non-blocking.
fn wait_for_close(pipe: impl AsFd) {
    let mut nothing = [0_u8; 16];
    loop {
        let mut fds = [PollFd::new(&pipe, PollFlags::IN)];
        match poll(&mut fds, None).and_then(|_| rustix::io::read(&pipe, &mut nothing)) {
            Ok(1..) | Err(Errno::AGAIN | Errno::INTR) => {}
            Ok(0) | Err(_) => return,
        }
    }
}

fn node_process_trees(dir: &Path) -> Vec<NodeProcessTree> {
    let nodes: Vec<PathBuf> = std::fs::read_dir(dir.join("nodes"))
        .map(|entries| entries.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default();
    nodes
        .iter()
        .filter_map(|path| path.file_name()?.to_str())
        .map(|name| NodeProcessTree::new(dir, name))
        .collect()
}
