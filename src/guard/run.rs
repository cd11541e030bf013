//! One running instance: its processes, how it is ended, what it left behind. Does not know tokens or leases.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use quorate_core::effect::StartInstance;
use quorate_core::ids::InstanceId;
use quorate_core::observation::{ExitKind, ExitReason, InstanceUsage};
use quorate_core::spec::{ExecutorKind, UnitSource, UnitWorkload, Workload};
use quorate_core::units::{BootMs, CpuMillis, MemoryMib, Millis};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::launch::PreparedLaunch;
use super::records::{RunEnding, RunRecord};
use super::signal;
use crate::guard::instance_cgroup::{InstanceCgroup, UsageReading, cpu_between};
use crate::guard::supervisor::ReplyTo;
use crate::host::{MIN_CPU_INTERVAL, ProcessStat, is_process_alive, process_ids, resident_kib};
use crate::ports::{EngineRunEnd, EngineRunExit};

/// How a main process ended, as the kernel reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RawExit {
    Code(i32),
    Signal(i32),
    /// The guard was not its parent, so nobody was told.
    Unknown,
}

/// How far a start has come.
#[derive(Debug)]
pub enum StartStage {
    /// Waits until the twin has confirmed the deadline too.
    AwaitingTwin {
        /// The number of the request that the twin has to answer; 0 if there is no twin to ask.
        twin_request: u64,
        /// What the start needs.
        prepared: Box<PreparedLaunch>,
        /// The request to answer.
        reply_to: ReplyTo,
    },
    /// A process is being started, which may hang. From here on processes may arrive in its group.
    Launching {
        /// The ticket of the launch.
        ticket: u64,
        /// The request to answer.
        reply_to: ReplyTo,
    },
    /// An engine was asked to start it, and may hang or be gone: what arrives too late is killed.
    HandedToEngine,
    /// The run has begun.
    Started,
}

#[derive(Debug)]
pub struct InstanceRun {
    /// The record as the next guard finds it.
    pub record: RunRecord,
    /// The folder of its slot. Its processes carry the path in their environment: another guard of this host may run an
    /// instance of the same name.
    pub folder: PathBuf,
    /// Its control group, where there are any.
    pub group: Option<InstanceCgroup>,
    /// How far its start has come.
    pub stage: StartStage,
    /// Set once its main process is gone.
    pub exit: Option<RawExit>,
    /// Readable once the main process is gone.
    pub pidfd: Option<OwnedFd>,
    /// Is it this guard's child? Then the kernel tells how it ended.
    pub is_child: bool,
    /// Was the end of the lease acted on?
    pub lease_end_handled: bool,
    /// Was the main process alive when all was killed?
    pub killed_while_alive: bool,
    /// The start that follows once this run is gone.
    pub next_start: Option<StartInstance>,
    /// What its engine reported of its end.
    pub engine_end: Option<EngineRunEnd>,
    /// Did something of it go on when its main process ended by itself?
    pub went_on: bool,
    /// Since when its main process is gone without an exit report from its engine.
    pub awaiting_exit_since: Option<BootMs>,
    /// Since when everything of it is gone, with output that has not reached its log.
    pub awaiting_output_since: Option<BootMs>,
    /// The last reading, and use since the one before it.
    last_reading: Option<UsageReading>,
    usage: InstanceUsage,
}

impl InstanceRun {
    /// A run with its record. `own` says that its main process is this guard's child.
    pub fn new(record: RunRecord, folder: PathBuf, group: Option<InstanceCgroup>, own: bool) -> Self {
        let watch = record.pid.and_then(open_pidfd);
        let driven = record.start.spec.workload.executor_kind() != ExecutorKind::Process;
        Self {
            stage: if driven && record.pid.is_none() {
                StartStage::HandedToEngine
            } else {
                StartStage::Started
            },
            is_child: own && !driven,
            record,
            folder,
            group,
            exit: None,
            pidfd: watch,
            lease_end_handled: false,
            killed_while_alive: false,
            went_on: false,
            next_start: None,
            engine_end: None,
            awaiting_exit_since: None,
            awaiting_output_since: None,
            last_reading: None,
            usage: InstanceUsage::default(),
        }
    }

    /// Did an engine start it? Then the engine reports its end.
    pub fn has_engine(&self) -> bool {
        self.record.start.spec.workload.executor_kind() != ExecutorKind::Process
    }

    /// Has its start ended?
    pub fn has_started(&self) -> bool {
        matches!(self.stage, StartStage::Started)
    }

    /// Notes its main process.
    pub fn set_main_process(&mut self, pid: u32) {
        self.stage = StartStage::Started;
        self.record.pid = Some(pid);
        self.record.start_time = ProcessStat::read(pid).map_or(0, |stat| stat.start_time);
        self.pidfd = open_pidfd(pid);
    }

    /// Is its main process the one it was started as? A process id alone may be another's by now.
    pub fn is_main_alive(&self) -> bool {
        self.record.pid.is_some_and(|pid| is_process_alive(pid, self.record.start_time))
    }

    /// Everything of it that still runs.
    pub fn list_processes(&self) -> Vec<u32> {
        let mut all = match &self.group {
            Some(group) => group.list_processes(),
            None if self.has_engine() => Vec::new(),
            None => self.find_ungrouped_processes(),
        };
        // An engine's may be in a group of the engine's own.
        if let Some(main) =
            self.record.pid.filter(|main| self.has_engine() && !all.contains(main) && self.is_main_alive())
        {
            all.push(main);
        }
        all
    }

    /// Without a control group: the processes of its session, and those that still carry its name in their environment.
    fn find_ungrouped_processes(&self) -> Vec<u32> {
        let Some(main) = self.record.pid else { return Vec::new() };
        let belongs = |pid: &u32| {
            let Some(stat) = ProcessStat::read(*pid) else { return false };
            if stat.is_dead() || stat.start_time < self.record.start_time {
                return false;
            }
            stat.session == main
                || stat.group == main
                || carries_name(*pid, &self.record.start.id, &self.folder)
        };
        process_ids().into_iter().filter(belongs).collect()
    }

    /// Asks it to end: sends the signal, and sets the time at which all of it is killed.
    pub fn ask_to_end(&mut self, kind: ExitKind, signal: i32, grace: Millis, now: BootMs) {
        self.record.ending = Some(RunEnding { kind, kill_at: now + grace });
        let main = self.record.pid.filter(|_| grace.0 > 0 && self.is_main_alive());
        match (main, &self.record.start.spec.workload) {
            (None, _) => {}
            (Some(main), Workload::Process(_)) => signal::send_to_group(main, signal),
            // A unit of the host has a way of its own to stop, which its engine takes.
            (Some(_), Workload::Unit(UnitWorkload { source: UnitSource::Existing(_), .. })) => {}
            // The main process of a container or unit ends the rest, or the engine does.
            (Some(main), Workload::Container(_) | Workload::Unit(_)) => signal::send(main, signal),
            // A signal would switch the virtual machine off; its engine asks the guest.
            (Some(_), Workload::Machine(_)) => {}
        }
    }

    /// Kills all of it. Repeated until nothing is left.
    pub fn kill(&mut self) {
        self.killed_while_alive |= self.exit.is_none();
        match &self.group {
            Some(group) if self.has_started() => group.kill(),
            Some(group) => group.kill_and_freeze(),
            None => {}
        }
        if self.group.is_none() || self.has_engine() {
            for pid in self.list_processes() {
                signal::send(pid, libc::SIGKILL);
            }
        }
    }

    /// Its main process is gone; only its engine can say how it ended.
    pub fn set_exit_from_engine(&mut self) {
        self.exit = Some(match &self.engine_end {
            Some(EngineRunEnd::Exited(EngineRunExit { code: _, signal: Some(signal), .. })) => {
                RawExit::Signal(*signal)
            }
            Some(EngineRunEnd::Exited(EngineRunExit { code: Some(code), signal: None, .. })) => {
                RawExit::Code(*code)
            }
            _ => RawExit::Unknown,
        });
    }

    /// The exit as it is reported, once everything is gone.
    pub fn exit_reason(&self) -> ExitReason {
        let (code, signal) = match self.exit.unwrap_or(RawExit::Unknown) {
            RawExit::Code(code) => (Some(code), None),
            RawExit::Signal(signal) => (None, Some(signal)),
            RawExit::Unknown => (None, None),
        };
        let memory_kills = self.group.as_ref().map_or(0, InstanceCgroup::memory_kills);
        let kind = match &self.record.ending {
            Some(ending) if ending.kind == ExitKind::Stopped && self.killed_while_alive => ExitKind::Killed,
            Some(ending) => ending.kind,
            None if matches!(
                self.engine_end,
                Some(EngineRunEnd::Exited(EngineRunExit { moved: true, .. }))
            ) =>
            {
                ExitKind::Moved
            }
            None if (memory_kills > self.record.memory_kills || self.was_out_of_memory())
                && code != Some(0) =>
            {
                ExitKind::OutOfMemory
            }
            None => match (code, signal) {
                (Some(0), _) => ExitKind::Completed,
                (Some(_), _) => ExitKind::Failed,
                (None, Some(_)) => ExitKind::Signaled,
                (None, None) => ExitKind::Lost,
            },
        };
        let went_on = self.went_on && kind == ExitKind::Completed;
        ExitReason { kind, code, signal: if went_on { Some(libc::SIGKILL) } else { signal } }
    }

    /// Did its engine see the kernel kill it over its memory limit, or did its group while nobody here killed it?
    fn was_out_of_memory(&self) -> bool {
        let hit = || self.group.as_ref().is_some_and(|group| group.memory_hits() > self.record.memory_hits);
        match &self.engine_end {
            Some(EngineRunEnd::Exited(exit)) => exit.oom || (exit.signal == Some(libc::SIGKILL) && hit()),
            Some(EngineRunEnd::NotStarted(_)) | None => false,
        }
    }

    /// What it uses; processor time is measured anew at most twice a second.
    pub fn measure_usage(&mut self, now: BootMs) -> InstanceUsage {
        if self.last_reading.is_some_and(|reading| now.duration_since(reading.at) < MIN_CPU_INTERVAL) {
            return self.usage;
        }
        self.usage = match &self.group {
            Some(group) => {
                let reading = group.take_reading(self.record.pid, now);
                let usage = group.usage_between(self.last_reading, reading);
                self.last_reading = reading;
                usage
            }
            None => self.measure_main_usage(now),
        };
        self.usage
    }

    fn measure_main_usage(&mut self, now: BootMs) -> InstanceUsage {
        let Some(stat) = self.record.pid.and_then(ProcessStat::read) else { return InstanceUsage::default() };
        let reading = Some(UsageReading { at: now, used_us: stat.cpu_time_us(), ..UsageReading::default() });
        let cpu: CpuMillis = cpu_between(self.last_reading, reading);
        self.last_reading = reading;
        let memory = MemoryMib(resident_kib(self.record.pid.unwrap_or(0)).unwrap_or(0).div_ceil(1 << 10));
        InstanceUsage { cpu, memory, tasks: stat.threads, ..InstanceUsage::default() }
    }
}

fn open_pidfd(pid: u32) -> Option<OwnedFd> {
    let pid = Pid::from_raw(i32::try_from(pid).ok()?)?;
    pidfd_open(pid, PidfdFlags::NONBLOCK).ok()
}

/// Has a process an argument that begins so? A process id alone may be another's by now.
pub(super) fn has_argument_prefix(pid: u32, beginning: &str) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut parts = arguments.split(|byte| matches!(byte, 0 | b',' | b'='));
    parts.any(|part| part.starts_with(beginning.as_bytes()))
}

/// Does a process have the name of this instance in its environment, and the folder of its slot?
pub(super) fn carries_name(pid: u32, id: &InstanceId, folder: &Path) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let has = |variable: String| environment.split(|byte| *byte == 0).any(|one| one == variable.as_bytes());
    has(format!("QUORATE_INSTANCE={id}")) && has(format!("QUORATE_INSTANCE_DIR={}", folder.display()))
}
