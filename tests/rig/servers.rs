//! Other makers' servers that a test starts. If one of them crashes or refuses to start, the test's next wait fails with the
//! server's last lines, instead of running into its timeout.

use std::cell::RefCell;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command};

use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, waitid};

const SHOWN_BYTES: u64 = 3_000;

struct WatchedServer {
    name: String,
    process: OwnedFd,
    log: File,
}

thread_local! {
    /// Tests may share a process, but each has its own thread.
    static WATCHED: RefCell<Vec<WatchedServer>> = const { RefCell::new(Vec::new()) };
}

/// Starts a server whose output the test does not read, and watches it.
pub fn spawn_server(name: &str, command: &mut Command) -> Child {
    spawn_server_by(name, command, Command::spawn)
}

/// The same for a server that `spawn` starts, such as in another namespace.
pub fn spawn_server_by(
    name: &str,
    command: &mut Command,
    spawn: impl FnOnce(&mut Command) -> std::io::Result<Child>,
) -> Child {
    let log = tempfile::tempfile().unwrap();
    command.stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
    let child = spawn(command).unwrap_or_else(|error| panic!("{name} cannot be started: {error}"));
    add_server(name, &child, log);
    child
}

/// Watches a server that writes to this file.
pub fn watch_server(name: &str, child: Child, log: &Path) -> Child {
    add_server(name, &child, File::open(log).unwrap());
    child
}

fn add_server(name: &str, child: &Child, log: File) {
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).unwrap();
    WATCHED.with_borrow_mut(|all| all.push(WatchedServer { name: name.to_owned(), process, log }));
}

/// Fails the test if a server has ended by itself. Tests end theirs with SIGTERM or SIGKILL.
#[track_caller]
pub fn check_servers(awaited: &str) {
    if let Some(failure) = WATCHED.with_borrow(|all| all.iter().find_map(WatchedServer::describe_failure)) {
        panic!("while waiting until {awaited}: {failure}");
    }
}

impl WatchedServer {
    fn describe_failure(&self) -> Option<String> {
        // The child's owner collects the status. Once it has, this call fails.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::PidFd(self.process.as_fd()), options).ok()??;
        let how = match status.terminating_signal() {
            Some(signal) if [Signal::TERM, Signal::KILL].iter().any(|own| own.as_raw() == signal) => {
                return None;
            }
            Some(signal) => format!("has died of the signal {signal}"),
            None => format!("has exited with {}", status.exit_status().filter(|code| *code != 0)?),
        };
        let mut tail = vec![0; SHOWN_BYTES as usize];
        let from = self.log.metadata().unwrap().len().saturating_sub(SHOWN_BYTES);
        let length = self.log.read_at(&mut tail, from).unwrap();
        Some(format!("{} {how}; its last lines:\n{}", self.name, String::from_utf8_lossy(&tail[..length])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::await_some;

    #[test]
    #[should_panic(expected = "the engine has exited with 125; its last lines:\nnetavark is missing")]
    fn a_wait_fails_with_the_last_lines_of_a_server_that_has_exited() {
        let script = "echo netavark is missing >&2; exit 125";
        let mut server = spawn_server("the engine", Command::new("sh").args(["-c", script]));
        await_some("it answers", || Err::<(), _>("no answer".to_owned()));
        server.wait().unwrap();
    }

    #[test]
    fn a_server_that_the_test_has_killed_fails_no_wait() {
        let mut server = spawn_server("the engine", Command::new("sleep").arg("600"));
        server.kill().unwrap();
        waitid(WaitId::Pid(Pid::from_child(&server)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        check_servers("it is dead");
        assert!(!server.wait().unwrap().success());
        check_servers("it is gone");
    }
}
