//! What the parent of any database server does: it waits for the server and for the stop signal, and keeps writing to the
//! disk. A server whose disk hangs still answers every query that writes nothing, so only a write can tell.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitCode, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::aside::keep_erasing;
use crate::member::{CURRENT_PARENT, DatabaseMember, read_uptime};
use crate::reached::keep_saving;

/// The file in the state folder that holds the host's uptime, in seconds, when the newest write began.
const PROBE: &str = "probe";
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROBE_AGE_S: u64 = 7;

pub struct Parent {
    is_stopping: Arc<AtomicBool>,
}

impl Parent {
    pub fn begin(member: &DatabaseMember) -> anyhow::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, is_stopping.clone())?;
        }
        member.run.write_text(CURRENT_PARENT, "")?;
        let path = member.state.path(PROBE);
        std::thread::Builder::new().name("disk-probe".to_owned()).spawn(move || {
            // On a full disk there may be no room for the file. The server will then say more than a probe could.
            let Ok(file) = File::create(path) else { return };
            loop {
                // A write that fails leaves the earlier time in the file, and is noticed like one that hangs.
                let _ = file.write_all_at(format!("{:020}", read_uptime().as_secs()).as_bytes(), 0);
                while file.sync_data().is_err() {
                    std::thread::sleep(PROBE_INTERVAL);
                }
                std::thread::sleep(PROBE_INTERVAL);
            }
        })?;
        let own = member.clone();
        std::thread::Builder::new().name("reached".to_owned()).spawn(move || keep_saving(&own))?;
        let own = member.clone();
        std::thread::Builder::new().name("aside".to_owned()).spawn(move || keep_erasing(&own))?;
        Ok(Self { is_stopping })
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

/// Removes the time that an earlier run has written.
pub fn forget_disk_probe(member: &DatabaseMember) -> anyhow::Result<()> {
    member.state.remove(PROBE)
}

/// Fails if the disk has not completed a write for several seconds. Writes nothing itself.
pub fn check_disk(member: &DatabaseMember) -> anyhow::Result<()> {
    let began = member.state.read_text(PROBE)?.and_then(|text| text.parse::<u64>().ok());
    let age = began.map_or(0, |began| read_uptime().as_secs().saturating_sub(began));
    ensure!(
        age <= MAX_PROBE_AGE_S,
        "the disk of its data has completed no write for over {MAX_PROBE_AGE_S} s"
    );
    Ok(())
}

/// Waits until the child exits, a signal arrives or the time is over.
pub fn await_exit(child: &mut Child, time: Duration) -> anyhow::Result<Option<ExitStatus>> {
    if let Some(status) = child.try_wait()? {
        return Ok(Some(status));
    }
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let _interrupted_by_a_signal =
        poll(&mut [PollFd::new(&process, PollFlags::IN)], Timespec::try_from(time).ok().as_ref());
    Ok(child.try_wait()?)
}

/// Sends a signal to a child that has not been waited for, so that its process id is still its own.
pub fn signal_child(child: &Child, signal: Signal) {
    let _already_gone = kill_process(Pid::from_child(child), signal);
}

/// The exit code that a shell would give for this end of the server.
pub fn pass_on_exit(status: ExitStatus) -> ExitCode {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}
