//! Runs a command inside a Podman container by calling the container's OCI runtime directly, as the container's monitor
//! does. Podman's own exec API leaves a process behind for five minutes on each call.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_host::subprocess::{GroupEnd, ProgramCall, ProgramError, run_program};
use quorate_host::system::{ProcessStat, process_users, read_text, with_original_umask};
use rustix::fs::{Gid, Uid};

use crate::container::engine_access::EngineAccount;
use crate::container::exec::ExecResult;

/// A container's OCI runtime, and how it is called for that container.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OciRuntime {
    program: OsString,
    options: Vec<OsString>,
    container_id: OsString,
    monitor_pid: u32,
    /// The account to run as, if it differs from the node's.
    account: Option<EngineAccount>,
}

impl OciRuntime {
    /// Finds the OCI runtime of the container with this main process. Returns `None` if this process lacks the rights
    /// to act as the monitor, or if the monitor does not belong to the engine's account. Programs that the monitor
    /// names must run only under that account.
    pub(super) fn for_main_process(main: u32, rootless: Option<EngineAccount>) -> Option<Self> {
        let monitor_pid = ProcessStat::read(main)?.parent;
        let own_uid = rustix::process::geteuid().as_raw();
        let uid = rootless.map_or(0, |owner| owner.uid);
        if process_users(monitor_pid)?.iter().any(|user| *user != uid) {
            return None;
        }
        let found = Self::parse_monitor_args(read_proc_strings(monitor_pid, "cmdline")?, monitor_pid)?;
        read_proc_strings(monitor_pid, "environ")?;
        Some(Self { account: rootless.filter(|owner| owner.uid != own_uid), ..found })
    }

    /// True if the process was orphaned: its parent can be examined, and is no monitor.
    pub(super) fn has_lost_monitor(main: u32) -> bool {
        let Some(stat) = ProcessStat::read(main) else { return false };
        read_proc_strings(stat.parent, "cmdline")
            .is_some_and(|args| Self::parse_monitor_args(args, stat.parent).is_none())
    }

    fn parse_monitor_args(args: Vec<OsString>, monitor_pid: u32) -> Option<Self> {
        let mut found = Self { monitor_pid, ..Self::default() };
        let mut args = args.into_iter().skip(1);
        while let Some(arg) = args.next() {
            match arg.as_bytes() {
                b"-r" => found.program = args.next()?,
                b"-c" => found.container_id = args.next()?,
                b"--runtime-arg" => found.options.push(args.next()?),
                other => {
                    let option = other.strip_prefix(b"--runtime-arg=");
                    found.options.extend(option.map(|option| OsString::from_vec(option.to_vec())));
                }
            }
        }
        // Drop the log options, so that the runtime's errors come here instead of going to Podman's log file.
        let mut after_log = false;
        found.options.retain(|option| {
            let is_log_path = std::mem::replace(&mut after_log, option == "--log");
            !is_log_path && !option.to_string_lossy().starts_with("--log")
        });
        (!found.program.is_empty() && !found.container_id.is_empty()).then_some(found)
    }

    /// Runs the command to completion. If the future is dropped, the command and its children are killed.
    pub(super) async fn exec_command(&self, command: &[String]) -> std::io::Result<ExecResult> {
        let call = ProgramCall::from(self.build_command())
            .args([OsStr::new("exec"), self.container_id.as_ref()])
            .args(command);
        let call = ProgramCall { merges_output: true, group_end: GroupEnd::Never, ..call };
        let ran = run_program(call, Duration::MAX).await.map_err(ProgramError::into_cause)?;
        Ok(ExecResult { code: ran.status.code().map(i64::from), output: ran.stdout.into_bytes() })
    }

    /// Builds the runtime command, to run in the monitor's namespaces and under its account. That account controls the
    /// program, options and environment, so they must not run with any other account's rights.
    fn build_command(&self) -> Command {
        let user_namespace = |who: &str| std::fs::read_link(format!("/proc/{who}/ns/user")).ok();
        let needs_nsenter = user_namespace("self") != user_namespace(&self.monitor_pid.to_string());
        let mut args: Vec<OsString> = Vec::new();
        if needs_nsenter {
            let monitor_pid = self.monitor_pid.to_string();
            args.extend(["nsenter", "-t", &monitor_pid, "-U", "-m"].map(OsString::from));
        }
        args.push(self.program.clone());
        args.extend(self.options.iter().cloned());
        let mut call = Command::new(&args[0]);
        call.args(&args[1..]).env_clear().current_dir("/");
        for variable in read_proc_strings(self.monitor_pid, "environ").unwrap_or_default() {
            let mut parts = variable.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
            if let (Some(name), Some(value)) = (parts.next(), parts.next()) {
                call.env(name, value);
            }
        }
        with_original_umask(&mut call);
        let ids = self.account.map(|owner| (Uid::from_raw(owner.uid), Gid::from_raw(owner.gid)));
        // A process in another account's control group may not move into the groups of a rootless engine.
        enter_group_as(&mut call, self.open_procs_file().filter(|_| needs_nsenter), ids);
        call
    }

    /// Opens `cgroup.procs` of the monitor's control group, so that the command can join that group. Works only on
    /// hosts with cgroup v2 alone.
    fn open_procs_file(&self) -> Option<File> {
        let groups = read_text(format!("/proc/{}/cgroup", self.monitor_pid)).ok()?;
        let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let procs_path = Path::new("/sys/fs/cgroup").join(group).join("cgroup.procs");
        File::options().write(true).open(procs_path).ok()
    }
}

/// Makes a child join a control group and then switch to another account, before it executes anything.
#[expect(unsafe_code, reason = "a group is entered with this account's rights, between fork and exec")]
fn enter_group_as(command: &mut Command, procs_file: Option<File>, ids: Option<(Uid, Gid)>) {
    let hook = move || {
        if let Some(procs_file) = &procs_file {
            // If this fails, the command stays in the node's group, and the runtime reports any resulting error.
            let _ = rustix::io::write(procs_file, b"0");
        }
        if let Some((uid, gid)) = ids {
            rustix::thread::set_thread_groups(&[gid])?;
            rustix::thread::set_thread_res_gid(gid, gid, gid)?;
            rustix::thread::set_thread_res_uid(uid, uid, uid)?;
        }
        Ok(())
    };
    // SAFETY: the hook makes system calls on values prepared before the fork and allocates nothing.
    unsafe { command.pre_exec(hook) };
}

/// Reads the NUL-terminated strings of a file in /proc.
fn read_proc_strings(pid: u32, file: &str) -> Option<Vec<OsString>> {
    let bytes = std::fs::read(format!("/proc/{pid}/{file}")).ok()?;
    let words = bytes.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    Some(words.map(|word| OsString::from_vec(word.to_vec())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchers_words_say_how_the_runtime_is_called() {
        let line = "/usr/bin/conmon --api-version 1 -c af0e -u af0e -r /usr/bin/runc -b /b -n web --runtime-arg \
                     --root --runtime-arg=/here --runtime-arg --log-format=json --runtime-arg --log \
                     --runtime-arg=/oci-log --exit-command-arg cleanup";
        let words = |text: &str| text.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        let found = OciRuntime::parse_monitor_args(words(line), 7);
        let wanted = OciRuntime {
            program: "/usr/bin/runc".into(),
            options: vec!["--root".into(), "/here".into()],
            container_id: "af0e".into(),
            monitor_pid: 7,
            account: None,
        };
        assert_eq!(found, Some(wanted));
        assert_eq!(OciRuntime::parse_monitor_args(words("/sbin/init"), 1), None);
    }
}
