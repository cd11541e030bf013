//! The tether's own process: a subreaper between a caller and its command.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};

use super::{TETHER_ARGUMENT, TetherOrder, TetherReport, TetherSettings};
use crate::descendants::{kill_descendants, list_descendants};
use crate::signal;
use crate::subprocess::find_program;
use crate::system::{ProcessStat, boot_now};

/// The deadline is polled, because timers do not advance while the host is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The only argument of the process that leads a command's group on a host without a shell.
const GROUP_LEADER_ARGUMENT: &str = "--as-group-leader";

enum TetherInput {
    Order(TetherOrder),
    Command(TetherReport),
    CallerGone,
}

/// Does the work of a tether if this process was started as one, and returns its exit code.
#[expect(unsafe_code, reason = "an inherited descriptor is known by its number alone")]
pub fn run_if_tether() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    match arguments.next()?.to_str()? {
        TETHER_ARGUMENT => {}
        GROUP_LEADER_ARGUMENT => return Some(lead_group()),
        _ => return None,
    }
    let (socket, settings): (u32, TetherSettings) = serde_json::from_str(arguments.next()?.to_str()?).ok()?;
    let socket = RawFd::try_from(socket).ok()?;
    // SAFETY: the descriptor is borrowed for the one call that copies it, which fails if it is not open.
    let caller = UnixStream::from(unsafe { BorrowedFd::borrow_raw(socket) }.try_clone_to_owned().ok()?);
    let program = arguments.next()?;
    let outcome = watch_command(&caller, settings, &program, &Vec::from_iter(arguments));
    if let Err(error) = &outcome {
        send_report(&caller, &TetherReport::NotStarted(error.to_string()));
    }
    if !matches!(outcome, Ok(Leftovers::Released)) {
        kill_descendants(&[]);
    }
    Some(ExitCode::SUCCESS)
}

enum Leftovers {
    Released,
    ToBeKilled,
}

fn send_report(mut caller: &UnixStream, report: &TetherReport) {
    // A caller that has gone needs no report.
    let _ = caller.write_all(format!("{}\n", serde_json::json!(report)).as_bytes());
}

fn watch_command(
    caller: &UnixStream,
    mut settings: TetherSettings,
    program: &OsString,
    arguments: &[OsString],
) -> io::Result<Leftovers> {
    set_child_subreaper(Some(getpid()))?;
    // A service manager signals every process at once, and the command should still get its time to shut down.
    [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT].into_iter().for_each(signal::survive);
    let has_expired = |settings: &TetherSettings| settings.deadline.is_some_and(|it| boot_now() >= it);
    let mut group = open_group()?;
    if has_expired(&settings) {
        send_report(caller, &TetherReport::Expired);
        return Ok(Leftovers::ToBeKilled);
    }
    let pid = start_command(program, arguments, &settings, group.id())?.id();
    close_standard_streams()?;
    let (sender, inputs) = mpsc::channel();
    let orders = caller.try_clone()?;
    let order_sender = sender.clone();
    std::thread::Builder::new().spawn(move || read_orders(orders, &order_sender))?;
    std::thread::Builder::new().spawn(move || reap_children(pid, &sender))?;
    loop {
        match inputs.recv_timeout(POLL_INTERVAL) {
            Ok(TetherInput::Order(TetherOrder::Extend(deadline))) => settings.deadline = Some(deadline),
            Ok(TetherInput::Order(TetherOrder::SignalCommand(number))) => signal::send(pid, number),
            Ok(TetherInput::Order(TetherOrder::SignalAll(number))) => signal_all_groups(number),
            Ok(TetherInput::Order(TetherOrder::Release)) => {
                drop(group.wait());
                return Ok(Leftovers::Released);
            }
            Ok(TetherInput::Command(report)) => {
                if matches!(report, TetherReport::Exited(_)) {
                    drop(group.stdin.take());
                }
                send_report(caller, &report);
            }
            Ok(TetherInput::CallerGone) => return Ok(Leftovers::ToBeKilled),
            Err(_) => {}
        }
        if has_expired(&settings) {
            send_report(caller, &TetherReport::Expired);
            return Ok(Leftovers::ToBeKilled);
        }
    }
}

/// Starts the first member of the command's process group. It kills the group when its input closes, which also happens
/// if the caller and the tether are killed together.
fn open_group() -> io::Result<Child> {
    let start = |command: &mut Command| {
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()
    };
    // A shell comes first, because it survives when all processes of this program are killed by their name.
    let script = "trap '' HUP INT TERM TTIN TTOU; read -r _; kill -KILL 0";
    start(Command::new("/bin/sh").args(["-c", script])).or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => start(Command::new("/proc/self/exe").arg(GROUP_LEADER_ARGUMENT)),
        _ => Err(error),
    })
}

/// Does what the script in [`open_group`] does.
fn lead_group() -> ExitCode {
    for number in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM, libc::SIGTTIN, libc::SIGTTOU] {
        signal::survive(number);
    }
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    signal::send_to_group(std::process::id(), libc::SIGKILL);
    ExitCode::FAILURE
}

fn start_command(
    program: &OsString,
    arguments: &[OsString],
    settings: &TetherSettings,
    group: u32,
) -> io::Result<Child> {
    let start = |command: &mut Command| {
        if let Some((user, group)) = settings.account {
            command.uid(user).gid(group);
        }
        command.args(arguments).process_group(group.cast_signed()).spawn()
    };
    let is_present = || program.to_str().filter(|path| path.contains('/')).and_then(find_program).is_some();
    start(&mut Command::new(program)).or_else(|error| match error.raw_os_error() {
        // As in a shell, a file without a `#!` line is a shell script.
        Some(libc::ENOEXEC) => start(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).arg(program)),
        Some(libc::ENOENT) if is_present() => Err(io::Error::other(
            "its interpreter was not found; check its #! line, and that its lines do not end with CRLF",
        )),
        _ => Err(error),
    })
}

/// A reader of the command's output must see its end while the tether still runs.
fn close_standard_streams() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    Ok(rustix::stdio::dup2_stderr(&null)?)
}

fn read_orders(caller: UnixStream, inputs: &Sender<TetherInput>) {
    for order in BufReader::new(caller).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
        let _ = inputs.send(TetherInput::Order(order));
    }
    let _ = inputs.send(TetherInput::CallerGone);
}

/// Reaps orphans until the command itself has ended.
fn reap_children(command: u32, inputs: &Sender<TetherInput>) {
    while let Ok(Some((pid, status))) = rustix::io::retry_on_intr(|| wait(WaitOptions::UNTRACED)) {
        if pid.as_raw_nonzero().get() != command.cast_signed() {
            continue;
        }
        let report = match status.stopping_signal() {
            None => TetherReport::Exited(status.as_raw()),
            Some(libc::SIGTTIN | libc::SIGTTOU) => TetherReport::WantsTerminal,
            Some(_) => continue,
        };
        if inputs.send(TetherInput::Command(report)).is_err() || !status.stopped() {
            return;
        }
    }
}

fn signal_all_groups(number: i32) {
    let processes = list_descendants(&[]).into_iter().filter_map(ProcessStat::read);
    for group in BTreeSet::from_iter(processes.map(|process| process.group)) {
        signal::send_to_group(group, number);
        signal::send_to_group(group, libc::SIGCONT);
    }
}
