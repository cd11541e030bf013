//! Runs work that may block outside the guard's loop, so that it never delays a deadline. One thread does disk jobs in
//! order, and each launch has its own thread. Reports results and makes no decisions.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use anyhow::Context;
use quorate_host::instance_logs::{LogRetention, rotate_output};
use quorate_host::layout::DataLayout;
use quorate_model::effect::StartInstance;
use quorate_model::ids::{NodeId, OperationId, SlotId, Token};
use quorate_model::observation::ExitReason;
use quorate_model::primary::HookAnswer;
use rustix::event::{EventfdFlags, eventfd};

use crate::guard_log::GuardLog;
use crate::instance_cgroup::InstanceCgroup;
use crate::launch::{PreparedLaunch, launch_process, prepare_launch};
use crate::left_data::{LeftFolder, put_aside, take_up};
use crate::member_call::{CallFailure, HookCall};
use crate::quiet_logs::QuietLogs;
use crate::records::{SlotHistory, SlotStore};
use crate::removal::FolderRemover;

#[derive(Debug)]
pub enum DiskJob {
    /// Write a slot's record.
    Save(SlotId, Box<SlotHistory>),
    /// Do the disk work that must precede a start or stop.
    Prepare(Box<ActionPreparation>),
    /// Delete the record and logs of a slot, and move its data aside under this token.
    Forget(SlotId, Token),
    /// Rotate the logs in these folders if they exceed the size limit.
    Rotate(Vec<PathBuf>, LogRetention),
}

/// The disk work that must finish before a start or stop continues.
#[derive(Debug)]
pub struct ActionPreparation {
    /// Identifies the job in its result.
    pub ticket: u64,
    pub slot: SlotId,
    /// The record to write, if it changed.
    pub record: Option<SlotHistory>,
    /// The start whose folders to create, and the operation whose state copy to move into place.
    pub folders: Option<(StartInstance, Option<OperationId>)>,
}

#[derive(Debug)]
pub enum JobResult {
    /// The record was written and the folders were created.
    Done(Option<PreparedLaunch>),
    /// The record could not be written.
    NotSaved(String),
    /// The record was written, but the folders could not be created.
    NotPrepared(String),
    /// A launch finished, with the id of the main process or the reason for the failure.
    Launched(Result<u32, String>),
    /// A member's hook has ended.
    Called(Result<HookAnswer, CallFailure>),
    /// A member's hook has answered, and goes on.
    Answered(HookAnswer),
}

#[derive(Debug)]
pub struct ProcessLaunch {
    /// Identifies the launch in its result.
    pub ticket: u64,
    /// The node that requested the start.
    pub node: NodeId,
    pub start: StartInstance,
    /// The control group it is started in.
    pub group: Option<InstanceCgroup>,
    /// The account, looked up in advance; `None` for the later steps of a run with hooks.
    pub prepared: Option<Box<PreparedLaunch>>,
    /// How the slot's last run here ended.
    pub previous_exit: Option<ExitReason>,
}

/// The guard loop's handle to the background threads.
pub struct BackgroundIo {
    jobs: Sender<DiskJob>,
    layout: DataLayout,
    log: GuardLog,
    result_sender: Sender<(u64, JobResult)>,
    results: Receiver<(u64, JobResult)>,
    wake_event: OwnedFd,
    /// True while a log rotation is queued or in progress.
    rotating: Arc<AtomicBool>,
}

impl BackgroundIo {
    /// Starts the thread.
    pub fn spawn(slots: SlotStore, layout: DataLayout, log: GuardLog) -> anyhow::Result<Self> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let waker = wake.try_clone()?;
        let (jobs, job_receiver) = channel();
        let (result_sender, results) = channel();
        let own_sender = result_sender.clone();
        let own_layout = layout.clone();
        let own_log = log.clone();
        let rotating = Arc::new(AtomicBool::new(false));
        let rotating_flag = rotating.clone();
        let mut remover = FolderRemover::spawn(log.clone(), layout.slot_parent_dirs())?;
        thread::Builder::new()
            .name("guard-disk".to_owned())
            .stack_size(256 * 1024)
            .spawn(move || {
                let mut quiet_logs = QuietLogs::default();
                for job in job_receiver {
                    let rotates = matches!(job, DiskJob::Rotate(..));
                    let outcome = run_job(&slots, &layout, &log, &mut remover, &mut quiet_logs, job);
                    if rotates {
                        rotating_flag.store(false, Ordering::Relaxed);
                    }
                    if let Some(outcome) = outcome
                        && result_sender.send(outcome).is_ok()
                    {
                        let _ = rustix::io::write(&waker, &1_u64.to_ne_bytes());
                    }
                }
            })
            .context("cannot start the disk thread")?;
        Ok(Self {
            jobs,
            layout: own_layout,
            log: own_log,
            result_sender: own_sender,
            results,
            wake_event: wake,
            rotating,
        })
    }

    /// Starts a process on its own thread, so that a program on a hung disk blocks no other work.
    pub fn start_launch(&self, job: ProcessLaunch) -> anyhow::Result<()> {
        let layout = self.layout.clone();
        let log = self.log.clone();
        let result_sender = self.result_sender.clone();
        let waker = self.wake_event.try_clone()?;
        let work = move || {
            let (launched, pipe) = launch_process(&layout, &log, &job)
                .map_or_else(|error| (Err(format!("{error:#}")), None), |(pid, pipe)| (Ok(pid), pipe));
            let outcome = JobResult::Launched(launched);
            if result_sender.send((job.ticket, outcome)).is_ok() {
                let _ = rustix::io::write(&waker, &1_u64.to_ne_bytes());
            }
            drop((result_sender, job));
            if let Some(pipe) = pipe {
                pipe.keep_until_read(&log);
            }
        };
        let thread = thread::Builder::new().name("guard-start".to_owned()).stack_size(256 * 1024);
        thread.spawn(work).map(drop).context("cannot start a thread")
    }

    /// Calls a member's hook on its own thread. Closing the returned pipe kills the hook.
    pub fn start_hook_call(&self, ticket: u64, call: HookCall) -> anyhow::Result<std::io::PipeWriter> {
        let layout = self.layout.clone();
        let result_sender = self.result_sender.clone();
        let waker = self.wake_event.try_clone()?;
        let (reader, keep_alive) = std::io::pipe()?;
        let work = move || {
            let send = |result: JobResult| {
                if result_sender.send((ticket, result)).is_ok() {
                    let _ = rustix::io::write(&waker, &1_u64.to_ne_bytes());
                }
            };
            send(JobResult::Called(call.run(&layout, &reader, |answer| send(JobResult::Answered(answer)))));
        };
        let thread = thread::Builder::new().name("guard-hook".to_owned()).stack_size(256 * 1024);
        thread.spawn(work).map(|_| keep_alive).context("cannot start a thread")
    }

    pub fn queue_job(&self, job: DiskJob) {
        // The send cannot fail: the thread exits only when this sender is dropped.
        let _ = self.jobs.send(job);
    }

    /// Queues a log rotation unless one is pending. Rotations must not pile up, because starts and stops use the same
    /// thread.
    pub fn rotate_logs(&self, folders: Vec<PathBuf>, policy: LogRetention) {
        if !self.rotating.swap(true, Ordering::Relaxed) {
            self.queue_job(DiskJob::Rotate(folders, policy));
        }
    }

    /// A descriptor that becomes readable when results are available.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        self.wake_event.as_fd()
    }

    /// Returns the tickets and results of finished jobs.
    pub fn take_results(&self) -> Vec<(u64, JobResult)> {
        let mut count = [0_u8; 8];
        let _ = rustix::io::read(&self.wake_event, &mut count);
        self.results.try_iter().collect()
    }
}

fn run_job(
    slots: &SlotStore,
    layout: &DataLayout,
    log: &GuardLog,
    remover: &mut FolderRemover,
    quiet_logs: &mut QuietLogs,
    job: DiskJob,
) -> Option<(u64, JobResult)> {
    match job {
        DiskJob::Save(slot, record) => {
            if let Err(error) = slots.save(&slot, &record) {
                log.write_line(&format!("{slot}: {error:#}"));
            }
        }
        DiskJob::Prepare(preparation) => {
            let ticket = preparation.ticket;
            return Some((ticket, run_preparation(slots, layout, log, *preparation)));
        }
        DiskJob::Forget(slot, token) => {
            slots.remove(&slot);
            remover.remove(&layout.logs_dir(&slot));
            match put_aside(layout, &slot, token) {
                Ok(LeftFolder::Kept) => {
                    log.write_line(&format!("{slot}: its service is deleted, its data are kept"));
                }
                Ok(LeftFolder::Empty(folder)) => remover.remove(&folder),
                // The folder stays in place, where the next start of the slot finds it.
                Err(error) => log.write_line(&format!("{slot}: {error:#}")),
            }
        }
        DiskJob::Rotate(folders, policy) => {
            for folder in quiet_logs.select_due(folders, policy.max_bytes) {
                if let Err(error) = rotate_output(&folder, policy) {
                    log.write_line(&format!("cannot rotate the output in {}: {error:#}", folder.display()));
                }
            }
        }
    }
    None
}

fn run_preparation(
    slots: &SlotStore,
    layout: &DataLayout,
    log: &GuardLog,
    preparation: ActionPreparation,
) -> JobResult {
    if let Some(record) = &preparation.record
        && let Err(error) = slots.save(&preparation.slot, record)
    {
        log.write_line(&format!("{}: {error:#}", preparation.slot));
        return JobResult::NotSaved(format!("{error:#}"));
    }
    let prepare = |(start, copy_operation): (StartInstance, Option<OperationId>)| {
        // State that is being copied to this node is newer than any data that a deleted service left.
        if start.state_from.is_none()
            && let Some(left) = take_up(layout, &start.id.slot)?
        {
            log.write_line(&format!("{}: goes on with the data in {}", start.id, left.display()));
        }
        prepare_launch(layout, &start, copy_operation)
    };
    let prepared = preparation.folders.map(prepare).transpose();
    match prepared {
        Ok(prepared) => JobResult::Done(prepared),
        Err(error) => JobResult::NotPrepared(format!("{error:#}")),
    }
}
