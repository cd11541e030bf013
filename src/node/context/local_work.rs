//! The guard and the executors with which this node carries out effects, and the work that is in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_copies::tracking::WriteTracker;
use quorate_executors::Instances;
use quorate_guard::GuardClient;
use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_host::ports::{ImageStore, MigrationTarget};
use quorate_model::ids::{BootId, NodeId, OperationId, SlotId};
use quorate_model::lease::{LeaseRenewal, LeaseTerms};
use quorate_model::observation::{
    FencingReport, NodeReport, NodeUsage, SlotReport, TransferReport, Unavailable, UnitSurvey,
};
use quorate_model::spec::{ContainerEngine, ExecutorKind};
use quorate_model::units::Millis;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::context::deleted_store::DeletedDataStore;
use crate::context::front_ports::FrontPorts;
use crate::context::standby_work::{StandbySlot, StandbyWork};
use crate::context::supply_board::SupplyBoard;
use crate::context::traffic_board::TrafficBoard;
use crate::context::trend_board::TrendBoard;
use crate::context::trial_board::TrialBoard;

#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardRenewal {
    pub(crate) lease: LeaseRenewal,
    pub(crate) terms: LeaseTerms,
    /// True if instances keep running when the lease expires.
    pub(crate) lifts_deadlines: bool,
}

/// The guard, executors and folders with which this node carries out effects, and the effects in progress.
pub(crate) struct LocalWork {
    pub(crate) layout: DataLayout,
    /// `None` on a witness, which runs no instances.
    pub(crate) instances: Option<Instances>,
    pub(crate) guard: Arc<GuardClient>,
    pub(crate) lease_renewals: watch::Sender<Option<GuardRenewal>>,
    /// True if the guard's deadlines are lifted, or may be: the flag is set before the guard is asked to lift them.
    pub(crate) deadlines_lifted: AtomicBool,
    /// Set once the host is shutting down.
    pub(crate) shutdown_phase: Mutex<Option<quorate_state::ShutdownPhase>>,
    /// The data of deleted services that this node still keeps.
    pub(crate) deleted: DeletedDataStore,
    pub(crate) standbys: StandbyWork,
    pub(crate) tracker: Arc<WriteTracker>,
    pub(crate) supplies: SupplyBoard,
    pub(crate) units: Mutex<Arc<UnitSurvey>>,
    pub(crate) usage: Mutex<NodeUsage>,
    pub(crate) traffic: TrafficBoard,
    pub(crate) front_ports: FrontPorts,
    pub(crate) trends: TrendBoard,
    pub(crate) trials: Mutex<TrialBoard>,
    pub(crate) transfers: Mutex<BTreeMap<OperationId, TransferReport>>,
    pub(crate) staged_manifests: StagedManifests,
    pub(crate) incoming_machines: Mutex<BTreeMap<OperationId, IncomingMachine>>,
    pub(crate) fencing: Mutex<FencingReport>,
    pub(crate) running_effects: Mutex<BTreeSet<String>>,
    /// The runtime for work that may take long.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl LocalWork {
    pub(crate) fn new(
        layout: DataLayout,
        instances: Option<Instances>,
        guard: Arc<GuardClient>,
        runtime: tokio::runtime::Handle,
        keep_deleted: Millis,
        trace_writes: bool,
        leftover_transfers: BTreeMap<OperationId, TransferReport>,
    ) -> Self {
        let deadlines_lifted = AtomicBool::new(guard.subscribe_status().borrow().deadlines_lifted);
        let deleted = DeletedDataStore::new(keep_deleted);
        Self {
            tracker: WriteTracker::new(layout.root(), trace_writes),
            trends: TrendBoard::new(layout.root()),
            layout,
            instances,
            guard,
            lease_renewals: watch::channel(None).0,
            deadlines_lifted,
            shutdown_phase: Mutex::default(),
            deleted,
            standbys: StandbyWork::default(),
            supplies: Default::default(),
            units: Mutex::default(),
            usage: Mutex::default(),
            traffic: TrafficBoard::default(),
            front_ports: FrontPorts::default(),
            trials: Mutex::default(),
            transfers: Mutex::new(leftover_transfers),
            staged_manifests: Mutex::default(),
            incoming_machines: Mutex::default(),
            fencing: Mutex::default(),
            running_effects: Mutex::default(),
            runtime,
        }
    }

    /// `None` on a witness.
    pub(crate) fn image_store(&self, engine: ContainerEngine) -> Option<&dyn ImageStore> {
        Some(self.instances.as_ref()?.find_image_store(engine)?.0)
    }

    pub(crate) fn is_engine_usable(&self, engine: ContainerEngine) -> bool {
        let store = self.instances.as_ref().and_then(|all| all.find_image_store(engine));
        store.is_some_and(|(_, is_usable)| is_usable)
    }

    pub(crate) fn standby_slot(&self, slot: &SlotId) -> Arc<StandbySlot> {
        self.standbys.of_slot(&self.layout, slot)
    }

    pub(crate) fn list_slots(&self) -> BTreeMap<SlotId, SlotReport> {
        self.instances.as_ref().map(Instances::list_slots).unwrap_or_default()
    }

    /// Returns this node's current observations of itself, without what it knows of its lease and of State.
    pub(crate) fn local_report(&self, node: NodeId, boot: BootId) -> NodeReport {
        let mut guard = self.guard.guard_report();
        if self.deadlines_lifted.load(Ordering::SeqCst) {
            guard.armed = false;
            guard.unarmed.get_or_insert_with(|| Unavailable {
                why: "split_brain.autonomous_shutdown was off: what runs here is not stopped yet when the lease ends"
                    .to_owned(),
                remedy: "wait for the next heartbeat".to_owned(),
            });
        }
        let mut executors = self.instances.as_ref().map(Instances::executor_facts).unwrap_or_default();
        // The guard starts native processes, whose executor comes first.
        if let Some((process, shortage)) =
            executors.first_mut().zip(self.guard.subscribe_status().borrow().shortage.clone())
        {
            process.unavailable = Some(shortage);
        }
        let (networks, neighbours) =
            self.instances.as_ref().map(Instances::report_networks).unwrap_or_default();
        NodeReport {
            guard,
            patience: self.guard.held_patience(),
            usage: *lock(&self.usage),
            traffic: lock(&self.traffic.reported).clone(),
            executors,
            networks,
            neighbours,
            slots: self.list_slots().into(),
            transfers: lock(&self.transfers).values().cloned().collect(),
            fencing: lock(&self.fencing).clone(),
            freezes: self.standbys.list_freezes(),
            first_copies: self.standbys.list_first_copies(),
            missed_write: self.tracker.missed_write().map(|missed| missed.place),
            units: self.instances.as_ref().map(|_| lock(&self.units).clone()),
            supplies: self.instances.as_ref().map(|_| self.supplies.list_reports()),
            ..NodeReport::new(node, boot)
        }
    }

    /// Queues a renewal for the guard, which sets its deadlines from this lease and these terms, or lifts them.
    pub(crate) fn renew_lease(&self, lease: LeaseRenewal, terms: LeaseTerms, lifts_deadlines: bool) {
        self.lease_renewals.send_replace(Some(GuardRenewal { lease, terms, lifts_deadlines }));
    }
}

/// For each operation, the manifest of the copy that its first pass staged here; empty if there is none. A pass holds
/// the inner lock while it writes. Manifests are kept in memory only: after a restart of this node, the next pass
/// copies everything.
pub(crate) type StagedManifests = Mutex<BTreeMap<OperationId, Arc<tokio::sync::Mutex<Bytes>>>>;

/// A virtual machine that is migrating to this node. The entry is kept until the migration's staging is dropped.
pub(crate) struct IncomingMachine {
    pub(crate) executor: ExecutorKind,
    /// Where the machine will arrive. `None` while the target is being prepared.
    pub(crate) target: Option<MigrationTarget>,
    pub(crate) called_off: CancellationToken,
    /// When the source began to send the machine.
    pub(crate) sending_since: Option<Instant>,
    pub(crate) paused_since: Option<Instant>,
}
