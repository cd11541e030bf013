//! Restarts a node within its process, by executing the same program again. To the log store this is a crash, which it
//! is made to survive. The process id stays, so systemd, a demo or a shell notice nothing, and the guard keeps the
//! instances running.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use quorate_host::standard_streams::is_standard_stream;
use quorate_host::system;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};

use crate::RunNodeArgs;

/// What the next run of this process needs in order to be the same node.
pub(crate) struct Restart<'a> {
    args: &'a RunNodeArgs,
    /// The config file as it was at the first start. An edit since then must neither take effect nor prevent a restart.
    config: Vec<u8>,
    rereads_config: bool,
    /// The data directory, if a command has paused the node.
    paused_dir: Option<PathBuf>,
}

impl<'a> Restart<'a> {
    /// Remembers the node's config file, and restores the process name after a restart.
    pub(crate) fn prepare(args: &'a RunNodeArgs, config: Vec<u8>) -> Self {
        if args.restarted_config.is_some() {
            // The kernel has named this process after /proc/self/exe.
            let _ = rustix::thread::set_name(c"quorate");
        }
        Self { args, config, rereads_config: false, paused_dir: None }
    }

    /// Makes the next run wait for the command that has paused the node, and then read the config file, which that
    /// command may change. A config that came from standard input or a pipe cannot be read again, so it is kept.
    pub(crate) fn after_pause(self, data_dir: &Path) -> Self {
        let is_file = !is_standard_stream(&self.args.config) && self.args.config.is_file();
        Self { rereads_config: is_file, paused_dir: Some(data_dir.to_owned()), ..self }
    }

    /// Executes the program again. Returns only if that fails.
    pub(crate) fn execute(&self, hold: Option<&OwnedFd>) -> anyhow::Result<()> {
        let args = self.args;
        // Not a path on disk: an upgrade may have replaced or removed the binary there.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(std::env::args_os().next().unwrap_or_else(|| "quorate".into()));
        // The original arguments cannot be reused: a token in them was overwritten, and a member needs none.
        command.arg("node").arg("--config").arg(&args.config);
        command.args(args.join.iter().map(|address| format!("--join={address}")));
        command.args(args.log_json.then_some("--log-json")).args(args.demo.then_some("--demo"));
        if let Some(detours) = &args.detours {
            command.arg("--detours").arg(detours);
        }
        if let Some(dir) = &self.paused_dir {
            command.arg("--paused-dir").arg(dir);
        }
        if let Some(hold) = hold {
            command.arg("--hold").arg(pass_on(hold)?.to_string());
        }
        let mut copy = File::from(memfd_create("config", MemfdFlags::CLOEXEC)?);
        let config_path = if self.rereads_config {
            args.config.clone()
        } else {
            copy.write_all(&self.config)?;
            PathBuf::from(format!("/proc/self/fd/{}", pass_on(&copy)?))
        };
        command.arg("--restarted-config").arg(config_path);
        system::lower_descriptor_limit();
        Err(system::with_original_umask(&mut command).exec()).context("the node cannot restart itself")
    }
}

/// Keeps a descriptor open in the next run of the process, and returns its number.
fn pass_on(descriptor: &impl AsFd) -> anyhow::Result<i32> {
    fcntl_setfd(descriptor, FdFlags::empty())?;
    Ok(descriptor.as_fd().as_raw_fd())
}
