//! The guard's twin: a separate process, in its own control groups, that enforces the same deadlines as the guard.
//!
//! If only the guard held the deadlines, one frozen or killed process would let instances outlive the lease. So the
//! twin reads the lease and the runs from the guard's files, and kills overdue instances without asking the guard or
//! the node. Each pass of its loop enforces deadlines before anything else. A killed group is left frozen, so that a
//! start that arrives late cannot run. If the twin cannot guarantee a kill, it reports that to the guard, and the node
//! is no longer armed.
//!
//! The twin starts no instances, and does not know about nodes or services.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::Context;
use quorate_host::layout::{DataLayout, guard_name};
use quorate_host::signal;
use quorate_host::system::{boot_id, boot_now, is_process_alive};
use quorate_model::effect::Isolation;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::patience::PatienceTable;
use quorate_model::units::{BootMs, Millis};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

use super::adopt::{OWN_CGROUPS, detect_cgroups, runs_folder};
use super::connection::{GuardConnection, PeerKind};
use super::protocol::{TwinReply, TwinRequest, decode_body, encode_frame, encode_twin_hello};
use super::records::{HeldLease, RunRecord, RunStore, make_private_folder};
use super::server::{GUARD_LOCK, TWIN_LOCK, set_timer, take_hold_pipe, take_lock};
use super::{GuardArgs, GuardRole, reset};
use crate::addresses::{AddressRemover, list_addresses};
use crate::cgroup_trees::CgroupTrees;
use crate::guard_log::GuardLog;
use crate::instance_cgroup::InstanceCgroup;
use crate::signals::ExitSignals;
use crate::socket_path::SocketPath;
use crate::watchdog::Watchdog;
use crate::watchdog_device::DeviceFile;

/// The interval between checks on an instance that is being killed.
const KILL_INTERVAL: Millis = Millis(10);

/// The interval between checks of an empty, frozen group, which a late process may still enter.
const FROZEN_INTERVAL: Millis = Millis(100);

/// The interval between connection attempts. It is short so that a new guard finds its twin at once.
const CONNECT_INTERVAL: Millis = Millis(50);

/// The interval between attempts to start a guard, if the node has not started one.
const GUARD_START_INTERVAL: Millis = Millis(1_000);

/// The interval between checks that every instance can be killed.
const CHECK_INTERVAL: Millis = Millis(1_000);

/// The most unkillable instances listed in one reply.
const MOST_NAMED: usize = 16;

/// How long the final kills may take after the hold pipe closes.
const FINAL_KILL_TIMEOUT: Millis = Millis(5_000);

struct HeldDeadline {
    id: InstanceId,
    group: InstanceCgroup,
    isolation: Isolation,
    addresses: Vec<std::net::IpAddr>,
    /// The id and start time of the main process, once known.
    main_process: Option<(u32, u64)>,
    /// True if the twin left the group frozen, so that a late process cannot run.
    frozen: bool,
    /// True if the guard is stopping the run. The group then stays frozen even if the lease is renewed.
    ending: bool,
    /// True if the main process may be outside the group.
    may_leave_group: bool,
    /// Why a kill cannot be guaranteed, if it cannot.
    unkillable_reason: Option<String>,
}

struct Twin {
    args: GuardArgs,
    cgroups: CgroupTrees,
    runs: RunStore,
    log: GuardLog,
    socket: PathBuf,
    lease: Option<HeldLease>,
    patience: PatienceTable,
    deadlines: BTreeMap<SlotId, HeldDeadline>,
    /// Slots whose record cannot be read, with the error. A deadline that was read earlier is still held.
    unreadable: BTreeMap<SlotId, String>,
    guard_connection: Option<GuardConnection>,
    next_connect: BootMs,
    next_guard_start: BootMs,
    alone_since: Option<BootMs>,
    idle_exit: Millis,
    last_check: Option<BootMs>,
    reset_host: bool,
    watchdog: Option<Watchdog<DeviceFile>>,
    address_remover: AddressRemover,
    timer: OwnedFd,
    signals: ExitSignals,
    hold_pipe: Option<BorrowedFd<'static>>,
}

/// Runs until there is no deadline left to hold.
pub fn run_twin(args: &GuardArgs, signals: ExitSignals) -> anyhow::Result<()> {
    let layout = DataLayout::new(&args.data_dir);
    make_private_folder(&layout.guard_dir())?;
    let _lock = take_lock(&layout, TWIN_LOCK)?;
    let _ = rustix::process::setsid();
    // The twin runs only briefly, but must not be delayed when a deadline is due.
    quorate_host::system::raise_priority();
    let _ = rustix::thread::set_name(c"quorate-twin");
    let _ = fs::write("/proc/self/oom_score_adj", "-900");
    let _ = std::env::set_current_dir("/");
    let hold = args.hold.map(take_hold_pipe).transpose()?;
    let boot = boot_id().context("cannot tell which boot this is")?;
    let cgroups = detect_cgroups(&layout, args.track);
    cgroups.enter_group(OWN_CGROUPS[1]);
    let folder = runs_folder(&layout, &guard_name(layout.root()));
    let Some(runs) = RunStore::open_existing(&folder, &boot) else {
        // The guard that started this twin has already exited.
        cgroups.remove_groups(&OWN_CGROUPS);
        let _ = fs::remove_dir(folder);
        return Ok(());
    };
    let mut twin = Twin {
        args: args.clone(),
        cgroups,
        runs,
        log: GuardLog::open(layout.guard_dir().join("twin.log")),
        socket: args.socket.clone().unwrap_or_else(|| layout.guard_socket()),
        lease: None,
        patience: PatienceTable::default(),
        deadlines: BTreeMap::new(),
        unreadable: BTreeMap::new(),
        guard_connection: None,
        next_connect: BootMs(0),
        next_guard_start: BootMs(0),
        alone_since: None,
        idle_exit: Millis(args.idle_exit),
        last_check: None,
        reset_host: args.reset_host,
        watchdog: args.watchdog.clone().map(|path| Watchdog::new(DeviceFile::new(path))),
        address_remover: AddressRemover::default(),
        timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?,
        signals,
        hold_pipe: hold,
    };
    let result = twin.reload_all().and_then(|()| twin.run());
    // After an orderly exit, another process holds the deadlines or there are none. After an error or a panic, the
    // device has to keep running.
    if let (Ok(()), Some(watchdog)) = (&result, &mut twin.watchdog) {
        watchdog.release();
    }
    // Remove the records of a dead guard. A running guard cleans up after itself.
    if twin.deadlines.is_empty()
        && let Ok(_guard_lock) = take_lock(&layout, GUARD_LOCK)
    {
        twin.runs.remove_all();
    }
    twin.cgroups.remove_groups(&OWN_CGROUPS);
    result
}

impl Twin {
    fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let now = boot_now();
            self.enforce_deadlines(now);
            if self.signals.take_request().is_some() {
                // The twin still stays while it has a guard or a deadline to enforce.
                self.idle_exit = Millis(0);
            }
            self.connect_to_guard(now);
            if self.is_idle_too_long(now) {
                return Ok(());
            }
            self.start_missing_guard(now);
            let watchdog_due = self.set_watchdog(now);
            set_timer(&self.timer, self.next_wakeup(now).into_iter().chain(watchdog_due).min())?;
            if self.wait_for_event()? {
                self.end_everything();
                return Ok(());
            }
            if self.guard_connection.is_some() && !self.read_requests() {
                return Ok(());
            }
        }
    }

    /// Reloads the lease and all run records.
    fn reload_all(&mut self) -> anyhow::Result<()> {
        // If the folder cannot be listed, the current deadlines are kept. So is the deadline of an unreadable record.
        let (records, broken) = self.runs.load_all()?;
        self.lease = self.runs.load_lease();
        self.patience = self.runs.load_patience();
        self.deadlines.retain(|slot, _| broken.contains_key(slot));
        broken.values().for_each(|error| self.log.write_line(error));
        self.unreadable = broken;
        for record in records {
            self.hold_run(record);
        }
        Ok(())
    }

    fn hold_run(&mut self, record: RunRecord) {
        let slot = record.start.id.slot.clone();
        let Some(group) = self.cgroups.locate_group(&slot, record.placement.uses_slice) else { return };
        let main = record.pid.map(|pid| (pid, record.start_time));
        let ending = record.ending.is_some();
        let may_leave_group = record.placement.no_cgroup_reason.is_some();
        let frozen = self.deadlines.get(&slot).is_some_and(|held| held.frozen);
        let mut held = HeldDeadline {
            id: record.start.id.clone(),
            group,
            isolation: record.start.isolation,
            addresses: list_addresses(&record.start),
            main_process: main,
            frozen,
            ending,
            may_leave_group,
            unkillable_reason: None,
        };
        held.recheck_killable();
        self.deadlines.insert(slot, held);
    }

    /// Reads a slot's record again after it changed.
    fn reload_run(&mut self, slot: &SlotId) {
        let known_error = self.unreadable.remove(slot);
        match self.runs.read_run(slot) {
            Ok(Some(record)) => self.hold_run(record),
            Ok(None) => drop(self.deadlines.remove(slot)),
            Err(error) => {
                let error = format!("{error:#}");
                if known_error.as_ref() != Some(&error) {
                    self.log.write_line(&error);
                }
                self.unreadable.insert(slot.clone(), error);
            }
        }
    }

    /// Reloads the stored lease, unless it is an older renewal than the one already held.
    fn reload_lease(&mut self) {
        let stored = self.runs.load_lease();
        let older = |held: HeldLease| stored.is_some_and(|stored| stored.renewal < held.renewal);
        if !self.lease.is_some_and(older) {
            self.lease = stored;
        }
    }

    /// Sets the watchdog to reset the host if neither twin nor guard kills an overdue instance in time. Returns when to
    /// call this again.
    fn set_watchdog(&mut self, now: BootMs) -> Option<BootMs> {
        let lease = self.lease.unwrap_or_default();
        let limits = self.deadlines.values().filter_map(|held| {
            let due = self.kill_deadline(held)?;
            if now < due || !held.is_empty() { lease.host_reset_at(due) } else { None }
        });
        let limit = limits.min();
        // The clock is read again, because killing many instances takes time and a late ping would delay the reset.
        self.watchdog.as_mut()?.hold_limit(limit, boot_now())
    }

    /// Returns when an instance must be killed. An unknown lease counts as expired.
    fn kill_deadline(&self, held: &HeldDeadline) -> Option<BootMs> {
        self.lease.unwrap_or_default().extended_for(&held.id, &self.patience).kill_deadline(held.isolation)
    }

    /// Kills instances that are past their deadline. Each call repeats the kill until no process is left.
    fn enforce_deadlines(&mut self, now: BootMs) {
        if self.deadlines.values().any(|held| self.kill_deadline(held).is_some_and(|due| due <= now)) {
            // The guard may have stored a renewal without notifying the twin yet.
            self.reload_lease();
        }
        let lease = self.lease.unwrap_or_default();
        let mut overdue_addresses = Vec::new();
        for (slot, held) in &mut self.deadlines {
            let due = lease.extended_for(&held.id, &self.patience).kill_deadline(held.isolation);
            let Some(due) = due.filter(|due| *due <= now) else {
                if !held.ending && std::mem::take(&mut held.frozen) {
                    held.group.set_frozen(false);
                }
                continue;
            };
            let first = !std::mem::replace(&mut held.frozen, true);
            let empty = held.is_empty();
            if first && !empty {
                self.log.write_line(&format!("{slot}: its deadline has passed"));
            }
            if first || !empty {
                held.group.kill_and_freeze();
                held.main_outside_group().into_iter().for_each(|main| signal::send(main, libc::SIGKILL));
            }
            if self.reset_host && !empty && lease.host_reset_at(due).is_some_and(|reset_at| now >= reset_at) {
                self.reset_host = false;
                reset::reset_host(&self.log, slot);
            }
            if empty {
                overdue_addresses.extend(&held.addresses);
            }
        }
        self.address_remover.request_removal(overdue_addresses);
    }

    /// When there is something to do next, if no request comes.
    fn next_wakeup(&self, now: BootMs) -> Option<BootMs> {
        let deadlines = self.deadlines.values().filter_map(|held| {
            let due = self.kill_deadline(held)?;
            // Listing a group's processes is costly, and matters only once the deadline has passed.
            let interval = || if held.is_empty() { FROZEN_INTERVAL } else { KILL_INTERVAL };
            Some(if due <= now { now + interval() } else { due })
        });
        let reconnect = self.guard_connection.is_none().then_some(self.next_connect);
        let idle = self.alone_since.map(|since| since + self.idle_exit).filter(|at| now < *at);
        deadlines.chain(reconnect).chain(idle).min()
    }

    /// True if there has been no guard for the idle timeout, and no running instance has a deadline.
    fn is_idle_too_long(&mut self, now: BootMs) -> bool {
        if self.guard_connection.is_some() {
            self.alone_since = None;
            return false;
        }
        let since = *self.alone_since.get_or_insert_with(|| {
            self.next_guard_start = now + GUARD_START_INTERVAL;
            now
        });
        now.duration_since(since) >= self.idle_exit && !self.has_instances_to_end()
    }

    /// True if any running instance must stop when the lease expires.
    fn has_instances_to_end(&self) -> bool {
        let to_end = |held: &HeldDeadline| held.isolation != Isolation::Keep && !held.is_empty();
        self.deadlines.values().any(to_end)
    }

    /// Starts a guard if none is connected. The node normally does this; without a node, the twin would be the only
    /// holder of the deadlines.
    fn start_missing_guard(&mut self, now: BootMs) {
        // Reap any guard that was started here and has exited.
        while let Ok(Some(_)) = rustix::process::wait(rustix::process::WaitOptions::NOHANG) {}
        if self.guard_connection.is_some() || now < self.next_guard_start || !self.has_instances_to_end() {
            return;
        }
        self.next_guard_start = now + GUARD_START_INTERVAL;
        self.log.write_line("no guard is there; one is started");
        if let Err(error) = super::spawn_beside(&self.args, self.hold_pipe, GuardRole::Guard) {
            self.log.write_line(&format!("no guard can be started: {error:#}"));
        }
    }

    /// Connects to a guard, if there is no connection.
    fn connect_to_guard(&mut self, now: BootMs) {
        if self.guard_connection.is_some() || now < self.next_connect {
            return;
        }
        self.next_connect = now + CONNECT_INTERVAL;
        let reached =
            SocketPath::new(&self.socket).ok().and_then(|at| UnixStream::connect(at.as_path()).ok());
        if let Some(stream) = reached
            && let Ok(mut connection) = GuardConnection::with_peer(0, stream, 0, PeerKind::Twin)
            && connection.send_frame(&encode_twin_hello(self.args.protocol)).is_ok()
            // Runs that an earlier guard recorded may have ended meanwhile.
            && self.reload_all().is_ok()
        {
            self.guard_connection = Some(connection);
        }
    }

    /// Waits for the guard, the timer, a signal or the hold pipe. Returns true if the hold pipe has closed.
    fn wait_for_event(&self) -> anyhow::Result<bool> {
        let mut fds = vec![PollFd::from_borrowed_fd(self.timer.as_fd(), PollFlags::IN)];
        fds.extend(self.hold_pipe.iter().map(|hold| PollFd::from_borrowed_fd(*hold, PollFlags::empty())));
        fds.extend(
            self.guard_connection.iter().map(|one| PollFd::from_borrowed_fd(one.fd(), one.poll_flags())),
        );
        fds.push(PollFd::new(&self.signals, PollFlags::IN));
        match poll(&mut fds, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for anything"),
        }
        let gone = PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL;
        Ok(self.hold_pipe.is_some() && fds[1].revents().intersects(gone))
    }

    /// Reads and answers the guard's requests. Returns false if the twin must exit.
    fn read_requests(&mut self) -> bool {
        let Some(connection) = self.guard_connection.as_mut() else { return true };
        let frames = connection.flush().and_then(|()| connection.receive_frames());
        let Ok(frames) = frames else {
            // Keep running, and reconnect to the next guard.
            self.guard_connection = None;
            self.next_connect = BootMs(0);
            return true;
        };
        for frame in frames {
            match decode_body::<TwinRequest>(&frame) {
                Ok(TwinRequest::Reload { number, slots }) => self.reload_and_reply(number, &slots),
                Ok(TwinRequest::ReloadPatience) => self.patience = self.runs.load_patience(),
                // A guard of another release does not use this twin, and starts its own.
                Ok(TwinRequest::End) | Err(_) => return false,
            }
        }
        true
    }

    fn reload_and_reply(&mut self, number: u64, slots: &[SlotId]) {
        self.reload_lease();
        for slot in slots {
            self.reload_run(slot);
        }
        let now = boot_now();
        if self.last_check.is_none_or(|at| now.duration_since(at) >= CHECK_INTERVAL) {
            self.last_check = Some(now);
            self.deadlines.values_mut().for_each(HeldDeadline::recheck_killable);
        }
        // Set the watchdog before replying, because the reply allows instances to start.
        self.set_watchdog(now);
        // A run may look unkillable only because it has just ended and lost its group. Its record is then gone too.
        let doubtful: Vec<SlotId> = self.unkillable_slots().map(|(slot, _)| slot.clone()).collect();
        doubtful.iter().for_each(|slot| self.reload_run(slot));
        let named = self.unkillable_slots().map(|(slot, why)| (slot.clone(), why.to_owned()));
        let watchdog_problem = self.watchdog.as_ref().and_then(Watchdog::problem).map(ToOwned::to_owned);
        let watchdog_delay = self.watchdog.as_ref().map(Watchdog::reset_delay).unwrap_or_default();
        let unkillable = named.take(MOST_NAMED).collect();
        let answer = TwinReply { number, unkillable, watchdog_problem, watchdog_delay };
        let sent = encode_frame(&answer).and_then(|frame| match self.guard_connection.as_mut() {
            Some(guard) => guard.send_frame(&frame),
            None => Ok(()),
        });
        if sent.is_err() {
            self.guard_connection = None;
        }
    }

    /// Instances that could outlive their deadline, and why.
    fn unkillable_slots(&self) -> impl Iterator<Item = (&SlotId, &str)> {
        let held =
            self.deadlines.iter().filter_map(|(slot, held)| Some((slot, held.unkillable_reason.as_deref()?)));
        // The deadline in an unreadable record is unknown. That matters only while the slot has processes: a new guard
        // kills them, and leaves the file where it is.
        let unknown = self.unreadable.iter().filter(|(slot, _)| self.has_processes(slot));
        held.chain(unknown.map(|(slot, error)| (slot, error.as_str())))
    }

    /// True if a process is in the slot's control group, wherever its engine has put that group.
    fn has_processes(&self, slot: &SlotId) -> bool {
        let mut groups =
            [false, true].into_iter().filter_map(|uses_slice| self.cgroups.locate_group(slot, uses_slice));
        groups.any(|group| !group.list_processes().is_empty())
    }

    /// Kills every known instance before the twin exits. Called when the hold pipe closes.
    fn end_everything(&mut self) {
        // The guard may have removed the records already.
        let _ = self.reload_all();
        let until = boot_now() + FINAL_KILL_TIMEOUT;
        while self.deadlines.values().any(|held| !held.group.list_processes().is_empty())
            && boot_now() < until
        {
            self.deadlines.values().for_each(|held| held.group.kill());
            std::thread::sleep(std::time::Duration::from_millis(KILL_INTERVAL.0));
        }
        self.deadlines.retain(|_, held| {
            held.group.remove_folders();
            !held.group.list_processes().is_empty()
        });
    }
}

impl HeldDeadline {
    fn recheck_killable(&mut self) {
        // A check that passes with the main process also passes without it. So only a failure needs the costly look at
        // whether that process is still alive.
        let checked = self.group.check_killable(self.main_process.map(|(pid, _)| pid));
        self.unkillable_reason =
            checked.or_else(|_| self.group.check_killable(self.live_main_process())).err();
    }

    /// Returns the main process's id if it is alive.
    fn live_main_process(&self) -> Option<u32> {
        let main = self.main_process.filter(|(pid, start_time)| is_process_alive(*pid, *start_time));
        main.map(|(pid, _)| pid)
    }

    /// Returns the live main process if it may be outside the group. Killing that one process is then the best the twin
    /// can do.
    fn main_outside_group(&self) -> Option<u32> {
        if self.may_leave_group { self.live_main_process() } else { None }
    }

    fn is_empty(&self) -> bool {
        self.group.list_processes().is_empty() && self.main_outside_group().is_none()
    }
}
