//! Suspends the cockpit as a job of its shell. A terminal in raw mode sends no signal for ctrl-z, so the cockpit has to
//! send it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_host::system::ProcessStat;
use rustix::process::{Signal, kill_current_process_group};
use signal_hook::consts::SIGCONT;

/// How long to wait for the signal to take effect. It has none if the process was started with it ignored.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the function that suspends this process, or `None` if no shell could continue it. A shell with job control
/// leads the session, and gives each job a process group of its own.
pub(super) fn find_suspender() -> Option<fn()> {
    // After nsenter both ids are 0, which rustix's `getsid` and `getpgrp` take to be impossible.
    let is_job = ProcessStat::read(std::process::id()).is_some_and(|own| own.session != own.group);
    is_job.then_some(suspend_until_continued as fn())
}

/// Stops the whole process group, so that a script that started the cockpit returns to the shell too.
fn suspend_until_continued() {
    let is_continued = Arc::new(AtomicBool::new(false));
    let Ok(handler) = signal_hook::flag::register(SIGCONT, is_continued.clone()) else { return };
    if kill_current_process_group(Signal::TSTP).is_ok() {
        // Another thread may receive the signal. Without this wait, the cockpit could take the terminal again first.
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !is_continued.load(Ordering::Relaxed) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    signal_hook::low_level::unregister(handler);
}
