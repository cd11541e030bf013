//! The processes on a simulated host, how they behave, and what the guard keeps about them.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::effect::Isolation;
use quorate_model::ids::{OperationId, SlotId, Token};
use quorate_model::observation::{ExitKind, ExitReason, InstancePhase};
use quorate_model::patience::{Patience, PatienceTable, PatienceVersion};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_model::units::{BootMs, Millis};

use crate::faults::Sickness;
use crate::host::folders::Writes;

/// The `ready_us` of a process that fails its health check until it ends.
pub(crate) const NEVER_READY: u64 = u64::MAX;
/// The program of a bad version, which exits at once and is never healthy.
const BAD_PROGRAM: &str = "crash";

pub(crate) fn break_version(spec: &mut ServiceSpec) {
    if let Workload::Process(process) = &mut spec.workload {
        process.command = vec![BAD_PROGRAM.to_owned()];
    }
}

pub(crate) fn is_bad_version(spec: &ServiceSpec) -> bool {
    matches!(&spec.workload, Workload::Process(process) if process.command == [BAD_PROGRAM])
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServiceBehaviour {
    /// How long its health check fails after a start.
    pub(crate) ready_ms: u64,
    /// The longest time it takes to stop when asked.
    pub(crate) stop_ms: u64,
    pub(crate) ignores_stop: bool,
    /// The longest time that a start takes.
    pub(crate) start_ms: u64,
    /// Its processes are an engine's children, not the guard's.
    pub(crate) runs_under_engine: bool,
    /// It crashes about this long after each start; 0 for never.
    pub(crate) crash_ms: u64,
    /// If set, the service crashes only on this host.
    pub(crate) crashes_on: Option<usize>,
    /// Its work is done about this long after each start; 0 for never.
    pub(crate) work_ms: u64,
    /// How long it has to run before it counts as healthy.
    pub(crate) min_uptime_ms: u64,
}

/// A process that truly exists on a host, whatever the nodes believe.
#[derive(Debug, Clone)]
pub(crate) struct SimProcess {
    pub(crate) serial: u64,
    pub(crate) slot: SlotId,
    pub(crate) token: Token,
    pub(crate) restart: u32,
    pub(crate) isolation: Isolation,
    pub(crate) spec: Arc<ServiceSpec>,
    /// The true time at which the process started, in microseconds.
    pub(crate) started_us: u64,
    /// The true time from which the process passes its health check.
    pub(crate) ready_us: u64,
    /// True if its check began to fail while it ran.
    pub(crate) has_turned_sick: bool,
    /// The contents of its state folder when the process started.
    pub(crate) found_writes: Writes,
    pub(crate) ignores_stop: bool,
}

/// The parent's slot that a process in the cell runs, and the token of the parent's claim.
pub(crate) fn find_parent_claim(process: &SimProcess) -> Option<(SlotId, Token)> {
    let variables = process.spec.workload.environment()?;
    Some((
        variables.get("QUORATE_PARENT_SLOT")?.parse().ok()?,
        variables.get("QUORATE_PARENT_TOKEN")?.parse().ok()?,
    ))
}

/// What the guard keeps about one slot for this boot.
#[derive(Debug, Clone)]
pub(crate) struct RegisteredRun {
    pub(crate) token: Token,
    pub(crate) restart: u32,
    pub(crate) isolation: Isolation,
    pub(crate) phase: InstancePhase,
    pub(crate) serial: u64,
    /// When the run started or, once it has ended, when it ended.
    pub(crate) phase_since: BootMs,
    pub(crate) ran: Millis,
    pub(crate) spec: Arc<ServiceSpec>,
    /// The digest of its spec, as it is reported.
    pub(crate) spec_digest: u64,
    /// True if the instance has run under this token before.
    pub(crate) has_run: bool,
    /// When to kill the instance, and why.
    pub(crate) kill_at: Option<(BootMs, ExitKind)>,
    /// Why the instance was asked to stop or was killed.
    pub(crate) end_reason: Option<ExitKind>,
    pub(crate) kill_sent: bool,
    /// The live migration that delivered the virtual machine for this run.
    pub(crate) arrived_by: Option<OperationId>,
    pub(crate) last_exit: Option<ExitReason>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct KernelAddresses {
    /// For each address: the slot that it was added for, and when it will really be gone.
    pub(crate) held: BTreeMap<IpAddr, (SlotId, Option<BootMs>)>,
    /// When the guard last read the clock.
    pub(super) last_reading: BootMs,
    /// True if the guard was frozen after that reading. It then continues with the old time.
    pub(super) was_frozen: bool,
}

/// The state that guard and twin share. It is lost on reboot.
#[derive(Debug, Clone, Default)]
pub(crate) struct GuardBootState {
    pub(crate) addresses: KernelAddresses,
    pub(crate) registry: BTreeMap<SlotId, RegisteredRun>,
    pub(crate) valid_until: Option<BootMs>,
    /// The number of the terms under which the lease was issued.
    pub(crate) terms_number: u64,
    /// True if all instances keep running when the lease expires.
    pub(crate) deadlines_lifted: bool,
    pub(crate) patience: PatienceTable,
    /// The node session that sent the table, and its version.
    pub(crate) patience_source: Option<(u64, PatienceVersion)>,
    /// Node session and number of the newest renewal.
    pub(crate) newest_renewal: (u64, u64),
    /// The lease expiry that the story has already reported.
    pub(crate) reported_lease_end: Option<BootMs>,
    /// Machines that arrived from another host and are paused, by their migration.
    pub(crate) arrived_machines: BTreeSet<OperationId>,
    /// The serials of the processes whose stop signal a hung engine has lost.
    pub(crate) lost_stop_signals: BTreeSet<u64>,
}

impl GuardBootState {
    pub(crate) fn patience_of(&self, process: &SimProcess) -> Patience {
        self.patience.patience_of(&process.slot, process.token)
    }

    /// What a node process knows of the table. It knows only the version of one that it has sent itself.
    pub(crate) fn report_patience(&self, session: u64) -> Option<PatienceVersion> {
        let own = self.patience_source.filter(|(sender, _)| *sender == session).map(|(_, version)| version);
        own.or((!self.patience.0.is_empty()).then(PatienceVersion::default))
    }

    /// Marks every running instance as exited for an unknown reason.
    pub(super) fn all_are_gone(&mut self, now: BootMs) {
        self.arrived_machines.clear();
        self.addresses.held.clear();
        for known in self.registry.values_mut().filter(|known| known.phase.may_run()) {
            known.phase =
                InstancePhase::Exited(ExitReason { kind: ExitKind::Lost, code: None, signal: None });
            (known.phase_since, known.kill_at) = (now, None);
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardProcess {
    pub(crate) alive: bool,
    pub(crate) frozen: bool,
}

impl GuardProcess {
    pub(crate) const RUNNING: Self = Self { alive: true, frozen: false };

    pub(crate) fn can_act(self) -> bool {
        self.alive && !self.frozen
    }
}

/// A sickness of a host, with its times in true microseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SickSpell {
    pub(crate) sickness: Sickness,
    pub(crate) since_us: u64,
    pub(crate) until_us: u64,
}

/// The shutdown of a host, while it is in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimShutdown {
    pub(super) off_ms: u64,
    /// When the remaining processes were signalled.
    pub(super) signalled_us: Option<u64>,
}
