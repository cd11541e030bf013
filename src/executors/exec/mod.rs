//! Runs an operator's command inside of an instance.
//!
//! The command can write to the instance's data, so it must not outlive the instance. It runs in the instance's control
//! group, where the guard kills it and waits for it like any other process of the run, also while the node is frozen.
//! On a host without control groups, the guard recognizes it by the instance's variables. The node starts the command,
//! so that the guard stays free of streams and terminals.

mod native;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use quorate_host::ports::{ExecCommand, ExecEvent, InstanceExec, RunId, RunningExec};
use quorate_host::signal;
use quorate_host::system::{ProcessStat, process_ids};
use quorate_model::effect::StartInstance;
use quorate_model::ids::InstanceId;
use quorate_model::observation::InstancePhase;
use quorate_model::plugin::plugin_name;
use quorate_model::spec::Workload;

use crate::Instances;
use crate::instances::InstancesShared;

const START_TIMEOUT: Duration = Duration::from_secs(30);

impl Instances {
    /// Returns the interface that runs commands inside of the instances.
    pub fn exec_interface(&self) -> Arc<dyn InstanceExec> {
        self.shared.clone()
    }
}

/// A process, told apart from a later one with the same id by its start time.
#[derive(Clone, Copy)]
pub(crate) struct KnownProcess {
    pid: u32,
    start_time: u64,
}

impl KnownProcess {
    pub(crate) fn find(pid: u32) -> Option<Self> {
        Some(Self { pid, start_time: ProcessStat::read(pid)?.start_time })
    }

    pub(crate) fn is_running(self) -> bool {
        ProcessStat::read(self.pid)
            .is_some_and(|stat| stat.start_time == self.start_time && !stat.is_exiting())
    }
}

/// Kills the session that a command leads, which includes the jobs of a shell.
pub(crate) struct KillSessionOnDrop(pub(crate) Option<KnownProcess>);

impl KillSessionOnDrop {
    /// Leaves running what a command that has ended by itself has put in the background.
    pub(crate) fn release(mut self) {
        self.0 = None;
    }
}

impl Drop for KillSessionOnDrop {
    fn drop(&mut self) {
        let Some(leader) = self.0 else { return };
        if ProcessStat::read(leader.pid).is_some_and(|stat| stat.start_time != leader.start_time) {
            return;
        }
        signal::send_to_group(leader.pid, libc::SIGKILL);
        let members =
            process_ids().into_iter().filter_map(ProcessStat::read).filter(|stat| stat.session == leader.pid);
        members.for_each(|stat| signal::send_to_group(stat.group, libc::SIGKILL));
    }
}

impl InstancesShared {
    /// The instance's current run and its main process.
    fn find_running(&self, id: &InstanceId) -> Result<(RunId, KnownProcess), String> {
        let report = self.lock_inventory().slots.get(&id.slot).and_then(|slot| slot.instance.clone());
        let report = report.filter(|report| report.id == *id && report.phase == InstancePhase::Running);
        let found = report.and_then(|report| {
            Some((RunId { instance: report.id, restart: report.restarts }, KnownProcess::find(report.pid?)?))
        });
        found.ok_or_else(|| format!("{0} is not running; see `quorate why {0}`", id.slot))
    }
}

impl InstanceExec for InstancesShared {
    fn find_exec_target(&self, id: &InstanceId) -> Result<StartInstance, String> {
        self.find_running(id)?;
        let start = self.lock_inventory().starts.get(id).cloned();
        let start = start.ok_or_else(|| format!("{} is still starting up; try again", self.node))?;
        let kind = match &start.spec.workload {
            // The command would run outside of whatever the plugin confines the instance to.
            Workload::Process(process)
                if process.command.first().and_then(|it| plugin_name(it)).is_some() =>
            {
                "started by a plugin"
            }
            Workload::Process(_) | Workload::Container(_) | Workload::Machine(_) => return Ok(start),
            Workload::Unit(_) => "a systemd unit",
        };
        Err(format!("{} is {kind}, and commands run only in plain processes and in containers", id.slot))
    }

    fn start_exec<'a>(
        &'a self,
        id: &'a InstanceId,
        command: ExecCommand,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        self.start_command(id, command, None)
    }

    fn start_guest<'a>(
        &'a self,
        id: &'a InstanceId,
        command: ExecCommand,
        variables: BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        self.start_command(id, command, Some(variables))
    }
}

impl InstancesShared {
    fn start_command<'a>(
        &'a self,
        id: &'a InstanceId,
        command: ExecCommand,
        guest: Option<BTreeMap<String, String>>,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        async move {
            let start = self.find_exec_target(id)?;
            let (run, main) = self.find_running(id)?;
            let kind = start.spec.workload.executor_kind();
            let starting = match self.engines.iter().find(|engine| engine.kind() == kind) {
                Some(_) if guest.is_some() => return Err(format!("{} is no native process", id.slot)),
                Some(engine) => engine.executor.start_exec(&self.owner, &run, command),
                None => native::start_command(self, start, main, command, guest).boxed(),
            };
            let started = tokio::time::timeout(START_TIMEOUT, starting).await;
            let running = started
                .map_err(|_| format!("the command did not start within {} s", START_TIMEOUT.as_secs()))??;
            let slot = id.slot.clone();
            let events = running.events.map(move |event| match event {
                ExecEvent::Ended(end) if end != Ok(0) && !main.is_running() => {
                    ExecEvent::Ended(Err(format!("{slot} has ended, and the command with it")))
                }
                other => other,
            });
            Ok(RunningExec { events: events.boxed(), ..running })
        }
        .boxed()
    }
}
