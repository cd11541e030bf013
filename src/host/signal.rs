//! Sending signals by number, real-time ones included. Knows nothing of what is signalled.

/// Signals one process. A process that has already exited is ignored.
pub fn send(pid: u32, signal: i32) {
    raw_kill(libc::pid_t::try_from(pid).unwrap_or(0), signal);
}

pub fn send_to_group(group: u32, signal: i32) {
    raw_kill(-libc::pid_t::try_from(group).unwrap_or(0), signal);
}

/// True if this process ignores the signal, as it does with SIGHUP under `nohup`.
pub fn is_ignored(signal: i32) -> bool {
    let status = crate::system::read_text("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

/// Ends this process as if it had not handled the signal, so that a script which has called it stops too.
#[expect(unsafe_code, reason = "the runtime cannot remove its handler")]
pub fn end_by_signal(signal: i32) -> ! {
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
    send(std::process::id(), signal);
    // The first process of a container is not signalled.
    std::process::exit(128 + signal)
}

/// Keeps a signal from ending this process. Unlike ignoring the signal, this is not inherited by children.
#[expect(unsafe_code, reason = "the caller has no runtime that would handle signals")]
pub(crate) fn survive(signal: i32) {
    extern "C" fn do_nothing(_: libc::c_int) {}
    if !is_ignored(signal) {
        // SAFETY: the handler does nothing.
        unsafe { libc::signal(signal, do_nothing as *const () as libc::sighandler_t) };
    }
}

#[expect(unsafe_code, reason = "the wrapped call takes named signals only, and a spec may name any number")]
fn raw_kill(pid: libc::pid_t, signal: i32) {
    // Never signal 0 (the caller's own group), -1 (every process) or 1 (init).
    if pid.unsigned_abs() > 1 {
        // SAFETY: takes two integers and touches no memory.
        unsafe { libc::kill(pid, signal) };
    }
}
