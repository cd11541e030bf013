//! One running instance: its processes, how it is stopped, and its exit reason. Does not know about tokens or leases.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use quorate_formats::spec::RunDigest;
use quorate_host::ports::{EngineRunEnd, EngineRunExit};
use quorate_host::signal;
use quorate_host::system::{MIN_CPU_INTERVAL, ProcessStat, is_process_alive, process_ids, resident_kib};
use quorate_model::effect::StartInstance;
use quorate_model::ids::InstanceId;
use quorate_model::observation::{ExitKind, ExitReason, InstanceUsage};
use quorate_model::spec::{ExecutorKind, RestartWhen, UnitSource, UnitWorkload, Workload};
use quorate_model::units::{BootMs, CpuMillis, MemoryMib, Millis};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::launch::PreparedLaunch;
use super::records::{RunEnding, RunRecord};
use crate::cpu_counter::CpuCounter;
use crate::instance_cgroup::{InstanceCgroup, UsageReading, cpu_between};
use crate::supervisor::ReplyTo;

/// How long the other processes of a job may run after its main process, so that a `tee` or `logger` can finish.
const JOB_LEFTOVER_TIME: Millis = Millis(2_000);
/// The same for a service, whose restart waits meanwhile.
const SERVICE_LEFTOVER_TIME: Millis = Millis(200);
/// How often all counters of a sleeping run are read. The kernel may reclaim its memory or write its files meanwhile.
const SLEEPING_USAGE_INTERVAL: Millis = Millis(10_000);

/// How a main process ended, as the kernel reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RawExit {
    Code(i32),
    Signal(i32),
    /// The guard was not the parent, so the exit status is unknown.
    Unknown,
}

#[derive(Debug)]
pub enum StartStage {
    /// Waits until the twin has confirmed the deadline too.
    AwaitingTwin {
        /// The number of the request that the twin must confirm; 0 if there is no twin.
        twin_request: u64,
        /// What the start needs; `None` for the later steps of a run with hooks.
        prepared: Option<Box<PreparedLaunch>>,
        reply_to: ReplyTo,
    },
    /// A process is being started, which may hang. From now on, processes may enter the run's group.
    Launching {
        ticket: u64,
        reply_to: ReplyTo,
    },
    /// An engine was asked to start the run, and may hang or die. A process that arrives after the deadline is killed.
    HandedToEngine,
    Started,
}

#[derive(Debug)]
pub struct InstanceRun {
    /// The record as the next guard finds it.
    pub record: RunRecord,
    /// The slot's folder. The run's processes carry this path in their environment, which distinguishes them from an
    /// instance of the same name under another guard on this host.
    pub folder: PathBuf,
    /// The run's control group, if the host has control groups.
    pub group: Option<InstanceCgroup>,
    pub stage: StartStage,
    /// Set once its main process is gone.
    pub exit: Option<RawExit>,
    /// Readable once the main process is gone.
    pub pidfd: Option<OwnedFd>,
    /// True if the main process is this guard's child, so that the kernel reports its exit status.
    pub is_child: bool,
    /// True if the guard has already acted on the expiry of the lease.
    pub lease_end_handled: bool,
    /// True if the main process was still alive when the run was killed.
    pub killed_while_alive: bool,
    /// The start that follows once this run is gone.
    pub next_start: Option<StartInstance>,
    /// Why the current step could not be launched, in a run that still has `after_stop` to run.
    pub launch_error: Option<String>,
    /// The duty of a member of a service with a primary.
    pub member: Option<Box<crate::members::MemberWork>>,
    pub engine_end: Option<EngineRunEnd>,
    /// True if other processes were still running after the main process exited by itself.
    pub went_on: bool,
    /// When the guard first found such processes.
    pub leftovers_since: Option<BootMs>,
    /// When the guard began to wait for the engine's exit report.
    pub awaiting_exit_since: Option<BootMs>,
    /// True once that wait is so long that the run must no longer be reported as running.
    pub is_exit_report_late: bool,
    /// When the guard began to wait for the last output to reach the log.
    pub awaiting_output_since: Option<BootMs>,
    /// True once that wait is so long that the run must no longer be reported as running.
    pub is_output_late: bool,
    /// When the run's floating addresses are announced next.
    pub addresses: crate::addresses::AddressUpkeep,
    /// The last reading. `usage` is computed from this reading and the one before it.
    last_reading: Option<UsageReading>,
    usage: InstanceUsage,
    /// When all counters were last read.
    measured_at: BootMs,
    /// The group's counter of processor time, kept open while the run sleeps.
    cpu_counter: Option<CpuCounter>,
    pub spec_digest: u64,
}

impl InstanceRun {
    /// Creates a run from its record. `own` is true if this guard starts the run, and false if it adopts the run.
    pub fn new(record: RunRecord, folder: PathBuf, group: Option<InstanceCgroup>, own: bool) -> Self {
        let pidfd = record.pid.and_then(open_pidfd);
        let spec_digest = record.start.spec.run_digest();
        let has_engine = record.start.spec.workload.executor_kind() != ExecutorKind::Process;
        Self {
            stage: if has_engine && record.pid.is_none() {
                StartStage::HandedToEngine
            } else {
                StartStage::Started
            },
            is_child: own && !has_engine,
            record,
            folder,
            group,
            exit: None,
            pidfd,
            spec_digest,
            cpu_counter: None,
            lease_end_handled: false,
            killed_while_alive: false,
            went_on: false,
            leftovers_since: None,
            next_start: None,
            launch_error: None,
            member: None,
            engine_end: None,
            awaiting_exit_since: None,
            is_exit_report_late: false,
            awaiting_output_since: None,
            is_output_late: false,
            addresses: Default::default(),
            last_reading: None,
            measured_at: BootMs(0),
            usage: InstanceUsage::default(),
        }
    }

    /// True if an engine starts this run and reports its end.
    pub fn has_engine(&self) -> bool {
        self.record.start.spec.workload.executor_kind() != ExecutorKind::Process
    }

    /// True if this is a container whose exit status decides whether its work is done. Its engine keeps that status
    /// through a pause and a restart, so waiting for it is better than a guess.
    pub fn needs_exit_status(&self) -> bool {
        let spec = &self.record.start.spec;
        matches!(spec.workload, Workload::Container(_))
            && (spec.restart.when != RestartWhen::Always || spec.is_job_attempt())
    }

    pub fn has_started(&self) -> bool {
        matches!(self.stage, StartStage::Started)
    }

    pub fn set_main_process(&mut self, pid: u32) {
        self.stage = StartStage::Started;
        self.record.pid = Some(pid);
        self.record.start_time = ProcessStat::read(pid).map_or(0, |stat| stat.start_time);
        self.pidfd = open_pidfd(pid);
    }

    /// True if the original main process is alive. The start time is compared too, because process ids are reused.
    pub fn is_main_alive(&self) -> bool {
        self.record.pid.is_some_and(|pid| is_process_alive(pid, self.record.start_time))
    }

    /// Lists the run's live processes.
    pub fn list_processes(&self) -> Vec<u32> {
        let mut all = match &self.group {
            Some(group) => group.list_processes(),
            None if self.has_engine() => Vec::new(),
            None => self.find_ungrouped_processes(),
        };
        // An engine may have put the main process in a group of its own.
        if let Some(main) =
            self.record.pid.filter(|main| self.has_engine() && !all.contains(main) && self.is_main_alive())
        {
            all.push(main);
        }
        all
    }

    /// Finds the run's processes without a control group: those in its session or process group, and those that have
    /// its name in their environment.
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

    /// The time after which an ordinary stop kills this run. The end of the lease can still shorten it.
    pub fn choose_grace(&self, asked: Millis) -> Millis {
        /// Ends even the stop of a unit with `TimeoutStopSec=infinity`.
        const MAX_UNIT_STOP: Millis = Millis(86_400_000);
        let spec = &self.record.start.spec;
        if spec.keeps_stop_time_of_unit() && asked == spec.stop.grace { MAX_UNIT_STOP } else { asked }
    }

    /// Begins a graceful stop: sends the signal, and sets the time at which all remaining processes are killed.
    pub fn ask_to_end(&mut self, kind: ExitKind, signal: i32, grace: Millis, now: BootMs) {
        self.record.ending = Some(RunEnding { kind, kill_at: now + grace });
        let main = self.record.pid.filter(|_| grace.0 > 0 && self.is_main_alive());
        match (main, &self.record.start.spec.workload) {
            (None, _) => {}
            (Some(main), Workload::Process(_)) => signal::send_to_group(main, signal),
            // An existing host unit has its own stop procedure, which the engine runs.
            (Some(_), Workload::Unit(UnitWorkload { source: UnitSource::Existing(_), .. })) => {}
            // The main process of a container or unit ends the rest, or the engine does.
            (Some(main), Workload::Container(_) | Workload::Unit(_)) => signal::send(main, signal),
            // A signal would power the virtual machine off. The engine asks the guest to shut down instead.
            (Some(_), Workload::Machine(_)) => {}
        }
    }

    /// True while the processes that outlived the main process may still finish. A stop or the expiry of the lease ends
    /// this wait at once.
    pub fn awaits_leftovers(&mut self, now: BootMs) -> bool {
        let limit =
            if self.record.start.spec.is_job_attempt() { JOB_LEFTOVER_TIME } else { SERVICE_LEFTOVER_TIME };
        !self.has_engine()
            && self.record.ending.is_none()
            && self.hook_step().is_none()
            && matches!(self.exit, Some(RawExit::Code(_)))
            && now.duration_since(*self.leftovers_since.get_or_insert(now)) < limit
    }

    /// Kills all processes of the run. Callers repeat this until none is left.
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

    /// Sets the exit status from the engine's report, the only source for a process that is not the guard's child.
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
        // A stop that arrived after the main process had exited must not make finished work run again.
        let has_ended_by_itself = self.leftovers_since.is_some() || self.is_exit_report_late;
        let kind = match self.record.ending.as_ref().filter(|_| !has_ended_by_itself) {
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

    /// True if the engine reported an OOM kill, or reported SIGKILL after the group had reached its memory limit.
    fn was_out_of_memory(&self) -> bool {
        let hit = || self.group.as_ref().is_some_and(|group| group.memory_hits() > self.record.memory_hits);
        match &self.engine_end {
            Some(EngineRunEnd::Exited(exit)) => exit.oom || (exit.signal == Some(libc::SIGKILL) && hit()),
            Some(EngineRunEnd::NotStarted(_)) | None => false,
        }
    }

    /// Returns the run's resource usage, measured at most twice a second.
    pub fn measure_usage(&mut self, now: BootMs) -> InstanceUsage {
        if self.last_reading.is_some_and(|reading| now.duration_since(reading.at) < MIN_CPU_INTERVAL) {
            return self.usage;
        }
        if now.duration_since(self.measured_at) < SLEEPING_USAGE_INTERVAL && self.is_still_asleep() {
            self.last_reading = self.last_reading.map(|reading| UsageReading { at: now, ..reading });
            return self.usage;
        }
        self.measured_at = now;
        self.cpu_counter = None;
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

    /// True if only a request, the lease or the exit of the guard's own child can change this run.
    pub fn is_uneventful(&self) -> bool {
        self.is_child
            && self.has_started()
            && self.exit.is_none()
            && self.record.ending.is_none()
            && self.member.is_none()
            && self.hook_step().is_none()
    }

    /// True if all rates were zero at the last reading, and no process of the run has used the processor since.
    fn is_still_asleep(&mut self) -> bool {
        let InstanceUsage { memory, tasks, .. } = self.usage;
        let (Some(group), Some(last)) = (&self.group, self.last_reading) else { return false };
        let at_rest = InstanceUsage { memory, tasks, ..InstanceUsage::default() };
        if self.usage != at_rest || last.used_us == 0 {
            return false;
        }
        let counter = self.cpu_counter.take().or_else(|| group.open_cpu_counter());
        let used_us = counter.as_ref().and_then(CpuCounter::read_us);
        self.cpu_counter = counter.filter(CpuCounter::may_stay_open);
        used_us == Some(last.used_us)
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

/// Returns a descriptor that becomes readable when the process exits. It is only polled, so it needs no
/// `PIDFD_NONBLOCK`, which Linux before 5.10 refuses.
pub(super) fn open_pidfd(pid: u32) -> Option<OwnedFd> {
    let pid = Pid::from_raw(i32::try_from(pid).ok()?)?;
    pidfd_open(pid, PidfdFlags::empty()).ok()
}

/// True if the process has an argument with this prefix. Used to identify a process, because process ids are reused.
pub(super) fn has_argument_prefix(pid: u32, prefix: &str) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut parts = arguments.split(|byte| matches!(byte, 0 | b',' | b'='));
    parts.any(|part| part.starts_with(prefix.as_bytes()))
}

/// True if the process has this instance's name and its slot's folder in its environment.
pub(super) fn carries_name(pid: u32, id: &InstanceId, folder: &Path) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let has = |variable: String| environment.split(|byte| *byte == 0).any(|one| one == variable.as_bytes());
    has(format!("QUORATE_INSTANCE={id}")) && has(format!("QUORATE_INSTANCE_DIR={}", folder.display()))
}
