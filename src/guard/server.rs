//! The guard's only loop: waits for its socket, its children, the clock and the disk, and passes each event to the
//! supervisor. Serves one node at a time and refuses others. Checks no request itself.

use std::fs::{self, File, OpenOptions, Permissions};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;

use anyhow::{Context, bail};
use quorate_host::file_modes::open_private;
use quorate_host::instance_logs::LogRetention;
use quorate_host::layout::DataLayout;
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::units::{BootMs, Millis};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use super::adopt::GuardSettings;
use super::connection::{GuardConnection, PeerKind};
use super::protocol::{
    DeadlineHolders, GuardCaller, GuardMessage, NumberedRequest, TwinRequest, Welcome, decode_body,
    encode_frame, encode_other_version, is_twin_hello, parse_hello,
};
use super::records::make_private_folder;
use super::{GuardArgs, GuardRole, HELLO_TIMEOUT, output_pipe, reset};
use crate::exit_watch::ExitWatch;
use crate::guard_log::GuardLog;
use crate::run::InstanceRun;
use crate::signals::{ExitRequest, ExitSignals};
use crate::socket_path::SocketPath;
use crate::supervisor::{ReplyTo, Supervisor};
use crate::twin_monitor::TwinAction;

/// Connections beyond this are closed at once.
const MOST_CONNECTIONS: usize = 16;

/// How long the final kills may take after the hold pipe closes.
const FINAL_KILL_TIMEOUT: Millis = Millis(5_000);

/// Replaces the idle timeout once the guard was asked to exit. It lets the twin release its watchdog, and the last exit
/// reasons reach the disk.
const REQUESTED_EXIT_DELAY: Millis = Millis(200);

/// The interval between checks that a log writer is running.
const WRITER_CHECK_INTERVAL: Millis = Millis(500);
/// How long the start of the log writer is delayed so that the twin can connect first.
const TWIN_HEAD_START: Millis = Millis(2_000);

struct GuardServer {
    args: GuardArgs,
    layout: DataLayout,
    /// Held as long as this guard runs.
    lock: File,
    supervisor: Supervisor,
    exit_watch: ExitWatch,
    /// A pidfd of the newest twin, which stays valid even if the process id is reused.
    twin_process: Option<OwnedFd>,
    /// The deadline holders as last reported to the node.
    announced_holders: Option<DeadlineHolders>,
    listener: UnixListener,
    connections: Vec<GuardConnection>,
    next_connection: u64,
    next_writer_check: BootMs,
    writer_waits_until: Option<BootMs>,
    hold_pipe: Option<BorrowedFd<'static>>,
    timer: OwnedFd,
    log: GuardLog,
    idle_since: Option<BootMs>,
    signals: ExitSignals,
    /// Stands until a node connects.
    exit_request: Option<ExitRequest>,
}

/// Runs the guard until the hold pipe closes or the idle timeout expires.
pub fn serve(args: &GuardArgs, signals: ExitSignals) -> anyhow::Result<()> {
    let layout = DataLayout::new(&args.data_dir);
    make_private_folder(&layout.guard_dir())?;
    let lock = take_lock(&layout, GUARD_LOCK)?;
    detach_from_node();
    let hold = args.hold.map(take_hold_pipe).transpose()?;
    let log = GuardLog::open(layout.guard_dir().join("guard.log"));
    let log_retention = LogRetention {
        max_bytes: args.log_size.saturating_mul(1_024),
        kept_files: args.log_keep.clamp(1, 1_000),
    };
    let settings = GuardSettings {
        track: args.track,
        log_retention,
        reset_host: args.reset_host,
        without_twin: args.alone,
    };
    let supervisor = Supervisor::open(layout.clone(), settings, log.clone())?;
    if args.reset_host && !reset::is_possible() {
        log.write_line(
            "the host could not be reset from here: guard.reset needs root and the kernel's sysrq",
        );
    }
    let path = args.socket.clone().unwrap_or_else(|| layout.guard_socket());
    let listener = bind_socket(&path)?;
    super::announce_ready()?;
    log.write_line(&format!(
        "guard {} listens, {}",
        std::process::id(),
        supervisor.cgroups.list_capabilities().join(" ")
    ));
    let mut server = GuardServer {
        args: args.clone(),
        layout,
        lock,
        supervisor,
        exit_watch: ExitWatch::default(),
        twin_process: None,
        announced_holders: None,
        listener,
        connections: Vec::new(),
        next_connection: 0,
        next_writer_check: BootMs(0),
        writer_waits_until: None,
        hold_pipe: hold,
        timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?,
        log,
        idle_since: None,
        signals,
        exit_request: None,
    };
    server.run()?;
    if !server.is_folder_replaced() {
        let _ = fs::remove_file(&path);
    }
    Ok(())
}

/// The lock files that allow only one guard and one twin per data directory.
pub const GUARD_LOCK: &str = "lock";
pub const TWIN_LOCK: &str = "twin.lock";

/// Takes an exclusive lock, which is held until the returned file is dropped.
pub fn take_lock(layout: &DataLayout, name: &str) -> anyhow::Result<File> {
    let path = layout.guard_dir().join(name);
    let file = open_private(&path, OpenOptions::new().create(true).truncate(false).read(true).write(true))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!("another guard holds {}; one data directory has one guard", path.display());
    }
    Ok(file)
}

/// Gives the guard its own session and name, makes it the reaper of orphaned descendants, and protects it from the OOM
/// killer.
fn detach_from_node() {
    // Fails only if this process is already a session leader, which is the goal.
    let _ = rustix::process::setsid();
    // A renewal that the guard reads too late costs the lease.
    quorate_host::system::raise_priority();
    quorate_host::system::restore_descriptor_limit();
    let _ = rustix::process::set_child_subreaper(Pid::from_raw(1));
    let _ = rustix::thread::set_name(c"quorate-guard");
    let _ = fs::write("/proc/self/oom_score_adj", "-900");
    let _ = std::env::set_current_dir("/");
}

/// Takes the hold pipe, an inherited pipe whose closing ends this process. Children do not inherit the descriptor.
#[expect(unsafe_code, reason = "an inherited descriptor is known by its number only")]
pub fn take_hold_pipe(fd: i32) -> anyhow::Result<BorrowedFd<'static>> {
    // SAFETY: the descriptor is checked right below and nothing here ever closes it.
    let pipe = unsafe { BorrowedFd::borrow_raw(fd) };
    let flags = rustix::io::fcntl_getfd(pipe).with_context(|| format!("--hold {fd}: no such descriptor"))?;
    rustix::io::fcntl_setfd(pipe, flags | rustix::io::FdFlags::CLOEXEC)?;
    Ok(pipe)
}

/// Sets the timer to fire at `due`, or disarms it for `None`. Like the deadlines, the timer counts time in suspend.
pub fn set_timer(timer: &OwnedFd, due: Option<BootMs>) -> anyhow::Result<()> {
    // A value of 0 disarms the timer, so a real time must be at least 1.
    let due = due.map_or(0, |due| due.0.max(1));
    let due = Timespec { tv_sec: (due / 1_000) as i64, tv_nsec: (due % 1_000 * 1_000_000) as _ };
    let never = Timespec { tv_sec: 0, tv_nsec: 0 };
    let value = Itimerspec { it_interval: never, it_value: due };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &value)?;
    Ok(())
}

fn bind_socket(path: &std::path::Path) -> anyhow::Result<UnixListener> {
    // This process holds the lock, so any existing socket was left by a dead guard.
    let _ = fs::remove_file(path);
    let address = SocketPath::new(path)?;
    let listener = UnixListener::bind(address.as_path())
        .with_context(|| format!("cannot listen on {}", path.display()))?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn open_process(pid: u32) -> Option<OwnedFd> {
    Pid::from_raw(pid.cast_signed()).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
}

fn kill_process(process: &OwnedFd) {
    let _ = pidfd_send_signal(process, Signal::KILL);
}

impl GuardServer {
    fn run(&mut self) -> anyhow::Result<()> {
        loop {
            self.supervisor.node_connected =
                self.connections.iter().any(|one| matches!(one.peer, PeerKind::Node(_)));
            self.follow_exit_request();
            self.supervisor.tick();
            self.supervisor.continue_actions();
            let now = boot_now();
            let idle = self.is_idle_too_long(now);
            self.supervise_twin(now);
            self.supervise_log_writer(now);
            self.send_updates(now);
            if idle {
                self.log.write_line("nothing runs and no node is there; the guard ends");
                self.end_twin_and_clean_up();
                return Ok(());
            }
            self.set_wakeup(now)?;
            if self.wait_and_read()? {
                return self.end_everything();
            }
        }
    }

    /// Stops all instances if the host is shutting down and no node is there to do that. Otherwise those without a
    /// deadline would run until the init system kills them.
    fn follow_exit_request(&mut self) {
        if let Some(request) = self.signals.take_request() {
            self.log.write_line(
                "the guard was asked to exit, and will once no instance runs and no node is connected",
            );
            self.exit_request = self.exit_request.max(Some(request));
        }
        if self.exit_request == Some(ExitRequest::ByInit) && !self.supervisor.node_connected {
            self.supervisor.stop_all_for_shutdown();
        }
    }

    fn idle_timeout(&self) -> Millis {
        if self.exit_request.is_some() { REQUESTED_EXIT_DELAY } else { Millis(self.args.idle_exit) }
    }

    /// True if no instance has run and no node has been connected for the idle timeout.
    fn is_idle_too_long(&mut self, now: BootMs) -> bool {
        let is_client = |one: &GuardConnection| one.peer != PeerKind::Twin;
        // Only a node can learn how an engine's run ended, and none will return before the host is off.
        let is_over = |run: &InstanceRun| {
            self.exit_request == Some(ExitRequest::ByInit)
                && run.has_engine()
                && run.list_processes().is_empty()
        };
        let needed = !self.supervisor.list_runs().all(is_over) || self.connections.iter().any(is_client);
        if needed {
            self.idle_since = None;
            return false;
        }
        let since = *self.idle_since.get_or_insert(now);
        now.duration_since(since) >= self.idle_timeout()
    }

    /// Sets the timer to the next time at which something is due.
    fn set_wakeup(&self, now: BootMs) -> anyhow::Result<()> {
        let hello_deadlines = self.connections.iter().filter_map(|connection| match connection.peer {
            PeerKind::Unauthenticated { hello_deadline: until } => Some(until),
            PeerKind::Node(_) | PeerKind::Twin | PeerKind::Closing => None,
        });
        let due = hello_deadlines
            .chain(self.supervisor.next_tick())
            .chain(self.idle_since.map(|since| since + self.idle_timeout()))
            .chain(self.writer_waits_until.filter(|until| now < *until))
            .min()
            .map(|due| due.max(now + Millis(1)));
        set_timer(&self.timer, due)
    }

    /// Waits for any event, then reads from the connections. Returns true if the hold pipe has closed.
    fn wait_and_read(&mut self) -> anyhow::Result<bool> {
        let mut fds = vec![
            PollFd::new(&self.listener, PollFlags::IN),
            PollFd::from_borrowed_fd(self.timer.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.supervisor.background_io.wake_fd(), PollFlags::IN),
        ];
        fds.extend(self.connections.iter().map(|one| PollFd::from_borrowed_fd(one.fd(), one.poll_flags())));
        let hold_at = fds.len();
        fds.extend(self.hold_pipe.iter().map(|hold| PollFd::from_borrowed_fd(*hold, PollFlags::empty())));
        let watched = self.supervisor.list_runs().filter(|run| run.exit.is_none());
        let processes: Vec<_> =
            watched.filter_map(|run| Some((run.record.pid?, run.pidfd.as_ref()?.as_fd()))).collect();
        let exits = self.exit_watch.combine(&processes);
        fds.extend(exits.into_iter().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        fds.push(PollFd::new(&self.signals, PollFlags::IN));
        match poll(&mut fds, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for anything"),
        }
        let hold_closed = self.hold_pipe.is_some()
            && fds[hold_at].revents().intersects(PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL);
        let has_new_connections = !fds[0].revents().is_empty();
        let ready: Vec<u64> = self
            .connections
            .iter()
            .zip(&fds[3..])
            .filter(|(_, fd)| !fd.revents().is_empty())
            .map(|(connection, _)| connection.id)
            .collect();
        drop(fds);
        if has_new_connections {
            self.accept_connections();
        }
        let now = boot_now();
        for number in ready {
            self.read_connection(number);
        }
        self.drop_connections(
            |one| matches!(one.peer, PeerKind::Unauthenticated { hello_deadline: until } if until <= now),
        );
        Ok(hold_closed)
    }

    fn accept_connections(&mut self) {
        let own = rustix::process::getuid();
        while let Ok((stream, _)) = self.listener.accept() {
            let Ok(peer) = rustix::net::sockopt::socket_peercred(&stream) else { continue };
            let allowed = peer.uid == own || peer.uid.is_root();
            if !allowed || self.connections.len() >= MOST_CONNECTIONS {
                continue;
            }
            self.next_connection += 1;
            let until = boot_now() + Millis(HELLO_TIMEOUT.as_millis() as u64);
            let pid = peer.pid.as_raw_nonzero().get().unsigned_abs();
            self.connections.extend(GuardConnection::new(self.next_connection, stream, pid, until));
        }
    }

    fn read_connection(&mut self, number: u64) {
        let Some(at) = self.connections.iter().position(|one| one.id == number) else { return };
        let connection = &mut self.connections[at];
        let frames = connection.flush().and_then(|()| connection.receive_frames());
        let outcome = frames.and_then(|frames| {
            for frame in frames {
                self.process_frame(at, &frame)?;
            }
            Ok(())
        });
        if outcome.is_err() {
            self.drop_connections(|one| one.id == number);
        }
    }

    fn drop_connections(&mut self, should_drop: impl Fn(&GuardConnection) -> bool) {
        let is_twin = |one: &GuardConnection| one.peer == PeerKind::Twin;
        let had_twin = self.connections.iter().any(is_twin);
        self.connections.retain(|one| !should_drop(one));
        if had_twin && !self.connections.iter().any(is_twin) {
            self.supervisor.twin.note_disconnected(boot_now());
        }
    }

    fn process_frame(&mut self, at: usize, frame: &[u8]) -> anyhow::Result<()> {
        let connection = &mut self.connections[at];
        match &connection.peer {
            PeerKind::Closing => Ok(()),
            PeerKind::Twin => {
                self.supervisor.twin.note_reply(decode_body(frame)?, boot_now());
                Ok(())
            }
            PeerKind::Node(node) => {
                let numbered: NumberedRequest = decode_body(frame)?;
                let to = ReplyTo { connection: connection.id, request_number: numbered.number };
                let node = node.clone();
                self.supervisor.process_request(&node, to, numbered.request);
                Ok(())
            }
            PeerKind::Unauthenticated { .. } => {
                let version = self.args.protocol;
                let reply = match parse_hello(frame, version).and_then(|caller| self.admit_caller(at, caller))
                {
                    Ok(GuardCaller::Twin) => return Ok(()),
                    Err(_) | Ok(GuardCaller::OtherVersion) if is_twin_hello(frame) => {
                        self.connections[at].peer = PeerKind::Closing;
                        return self.connections[at].send_frame(&encode_frame(&TwinRequest::End)?);
                    }
                    Ok(GuardCaller::OtherVersion) => {
                        self.connections[at].peer = PeerKind::Closing;
                        return self.connections[at].send_frame(&encode_other_version(version));
                    }
                    Ok(GuardCaller::Node(_)) => {
                        let held = self.supervisor.lease;
                        let renewal = held.map_or(0, |lease| lease.renewal);
                        let valid_until = held.map_or(BootMs(0), |lease| lease.valid_until);
                        let deadlines_lifted = held.is_some_and(|lease| lease.are_deadlines_lifted());
                        GuardMessage::Welcome(Welcome {
                            pid: std::process::id(),
                            renewal,
                            valid_until,
                            deadlines_lifted,
                            has_patience: !self.supervisor.patience.0.is_empty(),
                        })
                    }
                    Err(error) => {
                        self.connections[at].peer = PeerKind::Closing;
                        GuardMessage::Rejected(format!("{error:#}"))
                    }
                };
                self.connections[at].send_frame(&encode_frame(&reply)?)
            }
        }
    }

    /// Admits one node and one twin at a time. A connection whose process has died is replaced.
    fn admit_caller(&mut self, at: usize, caller: GuardCaller) -> anyhow::Result<GuardCaller> {
        let pid = self.connections[at].pid;
        let has_same_role = |peer: &PeerKind| match &caller {
            GuardCaller::Node(_) => matches!(peer, PeerKind::Node(_)),
            GuardCaller::Twin => *peer == PeerKind::Twin,
            GuardCaller::OtherVersion => false,
        };
        if let Some(other) = self.connections.iter_mut().find(|one| has_same_role(&one.peer)) {
            if ProcessStat::read(other.pid).is_some_and(|stat| !stat.is_dead()) {
                bail!("process {} has the session; one data directory has one node", other.pid);
            }
            other.peer = PeerKind::Closing;
        }
        self.connections[at].peer = match &caller {
            GuardCaller::Node(node) => {
                self.log.write_line(&format!("node {node} is here, pid {pid}"));
                // Makes the next update report the deadline holders to the new node.
                self.announced_holders = None;
                self.exit_request = None;
                PeerKind::Node(node.clone())
            }
            GuardCaller::Twin => {
                self.log.write_line(&format!("the twin is here, pid {pid}"));
                self.twin_process = open_process(pid);
                self.supervisor.note_twin_connected(pid, boot_now());
                PeerKind::Twin
            }
            GuardCaller::OtherVersion => return Ok(caller),
        };
        Ok(caller)
    }

    /// Starts the twin, replaces one that does not answer, and sends it what the supervisor queued.
    fn supervise_twin(&mut self, now: BootMs) {
        // An idle guard has no node to be armed for and no deadline to hold.
        self.supervisor.twin.needed = self.idle_since.is_none();
        match self.supervisor.twin.take_due_action(now) {
            // If the lock is taken, a twin is already running and will connect by itself.
            Some(TwinAction::Start) if take_lock(&self.layout, TWIN_LOCK).is_ok() => {
                match super::spawn_beside(&self.args, self.hold_pipe, GuardRole::Twin) {
                    // Remember the twin before it connects, so that a guard that exits early can still kill it.
                    Ok(pid) => self.twin_process = open_process(pid),
                    Err(error) => self.log.write_line(&format!("the twin cannot be started: {error:#}")),
                }
            }
            Some(TwinAction::End(pid)) => {
                self.log.write_line(&format!("the twin {pid} does not answer and is ended"));
                self.twin_process.iter().for_each(kill_process);
            }
            Some(TwinAction::Start) | None => {}
        }
        let messages = std::mem::take(&mut self.supervisor.twin.outgoing);
        let Some(twin) = self.connections.iter_mut().find(|one| one.peer == PeerKind::Twin) else { return };
        let sent = messages.iter().try_for_each(|message| twin.send_frame(&encode_frame(message)?));
        if sent.is_err() {
            self.drop_connections(|one| one.peer == PeerKind::Twin);
        }
    }

    /// Starts the log writer if native processes are running without one, because nothing else drains their pipes.
    fn supervise_log_writer(&mut self, now: BootMs) {
        if now < self.next_writer_check || !self.supervisor.list_runs().any(|run| !run.has_engine()) {
            return;
        }
        // On a slow host, let the twin start first: an instance's start may wait for the twin, while output can wait in
        // its pipe.
        let latest = *self.writer_waits_until.get_or_insert(now + TWIN_HEAD_START);
        let has_twin = self.connections.iter().any(|one| one.peer == PeerKind::Twin);
        if now < latest && !has_twin && self.supervisor.twin.is_possible() {
            return;
        }
        self.next_writer_check = now + WRITER_CHECK_INTERVAL;
        if output_pipe::has_log_writer(&self.layout) {
            return;
        }
        match super::spawn_beside(&self.args, self.hold_pipe, GuardRole::LogWriter) {
            // Guard and twin remove their groups when they exit, and the log writer may outlive both.
            Ok(pid) => self.supervisor.cgroups.move_out(pid),
            Err(error) => self.log.write_line(&format!("the log writer cannot be started: {error:#}")),
        }
    }

    /// Kills the twin, even a frozen one, and removes the control groups of guard and twin. Called only when the guard
    /// exits, idle or after killing all instances.
    fn end_twin_and_clean_up(&mut self) {
        if let Some(twin) = &self.twin_process {
            kill_process(twin);
            let within = Timespec { tv_sec: (FINAL_KILL_TIMEOUT.0 / 1_000) as i64, tv_nsec: 0 };
            let _ = poll(&mut [PollFd::new(twin, PollFlags::IN)], Some(&within));
        }
        if !self.is_folder_replaced() {
            output_pipe::end_log_writer(&self.layout);
            self.supervisor.clean_up();
        }
    }

    /// True if the data directory was replaced by another one at the same path. The files there then belong to another
    /// guard.
    fn is_folder_replaced(&self) -> bool {
        let on_disk = fs::metadata(self.layout.guard_dir().join(GUARD_LOCK));
        match (on_disk, self.lock.metadata()) {
            (Ok(on_disk), Ok(own)) => (on_disk.dev(), on_disk.ino()) != (own.dev(), own.ino()),
            _ => false,
        }
    }

    /// Sends the replies that are ready, and notifies the node of changes.
    fn send_updates(&mut self, now: BootMs) {
        let mut broken = Vec::new();
        let holders = self.supervisor.twin.deadline_holders(now);
        if self.announced_holders.as_ref() != Some(&holders) {
            match &holders.unarmed {
                Some(why) => self.log.write_line(&format!("not armed: {}", why.why)),
                None => self.log.write_line(&format!("armed, the twin is {}", holders.twin_pid)),
            }
            for node in self.connections.iter_mut().filter(|one| matches!(one.peer, PeerKind::Node(_))) {
                let message = GuardMessage::Holders(holders.clone());
                if encode_frame(&message).and_then(|frame| node.send_frame(&frame)).is_err() {
                    broken.push(node.id);
                }
            }
            self.announced_holders = Some(holders);
        }
        for (to, answer) in std::mem::take(&mut self.supervisor.replies) {
            let reply_message = GuardMessage::Reply { number: to.request_number, reply: Box::new(answer) };
            if let Some(connection) = self.connections.iter_mut().find(|one| one.id == to.connection)
                && encode_frame(&reply_message).and_then(|frame| connection.send_frame(&frame)).is_err()
            {
                broken.push(to.connection);
            }
        }
        if std::mem::take(&mut self.supervisor.changed) {
            for connection in self.connections.iter_mut().filter(|one| matches!(one.peer, PeerKind::Node(_)))
            {
                if encode_frame(&GuardMessage::Changed)
                    .and_then(|frame| connection.send_frame(&frame))
                    .is_err()
                {
                    broken.push(connection.id);
                }
            }
        }
        self.drop_connections(|one| broken.contains(&one.id));
    }

    /// Kills all instances and cleans up before the guard exits. Called when the hold pipe closes.
    fn end_everything(&mut self) -> anyhow::Result<()> {
        self.log.write_line("no longer held: everything ends");
        self.connections.retain(|one| one.peer == PeerKind::Twin);
        self.supervisor.kill_all();
        let until = boot_now() + FINAL_KILL_TIMEOUT;
        while self.supervisor.list_runs().next().is_some() && boot_now() < until {
            self.supervisor.tick();
            self.supervisor.continue_actions();
            let round = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
            let _ = poll(&mut [], Some(&round));
        }
        self.end_twin_and_clean_up();
        Ok(())
    }
}
