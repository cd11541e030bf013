//! Runs the command lines that a benchmark measures, and reads the memory use of processes.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use quorate_host::system::read_text;

/// Runs a command, and fails with its error message unless it succeeds.
pub(super) fn run_command(command: &mut Command) -> anyhow::Result<()> {
    let done = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(done.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(())
}

/// Reads a line such as `Pss:` from a file in `/proc/PID`. Returns `None` once the process has ended.
pub(super) fn read_memory_mib(pid: u32, file: &str, label: &str) -> Option<f64> {
    let text = read_text(format!("/proc/{pid}/{file}")).ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(size.trim().strip_suffix(" kB")?.parse::<f64>().ok()? / 1_024.0)
}
