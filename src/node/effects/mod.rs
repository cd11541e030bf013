//! Carries out effects and keeps their results: starts and stops by the executors, state copies, fencings. An effect
//! that is under way is not begun again; what it did is seen in the inventory.

pub(super) mod deleted_data;
pub(super) mod fencing;
pub(super) mod idle_slots;
pub(super) mod instance_logs;
pub(super) mod live_migration;
pub(super) mod migration_tunnel;
pub(super) mod prepare_data;
mod state_folders;
pub(super) mod state_transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::effect::Effect;
use quorate_core::ids::{OperationId, SlotId};
use quorate_core::lease::{LeaseRenewal, LeaseTerms};
use quorate_core::observation::{
    ExecutorFact, FencingReport, GuardReport, NodeUsage, SlotReport, TransferReport, Unavailable,
};
use quorate_core::units::Millis;
use quorate_core::view::effect_span;
use tokio::sync::watch;

use crate::executors::Instances;
use crate::guard::GuardClient;
use crate::host::wall_now;
use crate::layout::DataLayout;
use crate::node::context::{NodeContext, lock};
use crate::node::identity::data_dir;
use crate::ports::ExecutorError;

/// Between two attempts at an effect that was not done.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// This node's own observations.
pub(super) struct LocalReport {
    pub(super) guard: GuardReport,
    pub(super) usage: NodeUsage,
    pub(super) executors: Vec<ExecutorFact>,
    pub(super) slots: BTreeMap<SlotId, SlotReport>,
    pub(super) transfers: Vec<TransferReport>,
    pub(super) fencing: FencingReport,
}

/// A renewal for the guard.
#[derive(Debug, Clone, Copy)]
struct GuardRenewal {
    lease: LeaseRenewal,
    terms: LeaseTerms,
    /// Does everything run on when the lease ends?
    lifts_deadlines: bool,
}

/// What this node carries out effects with, and those that are under way.
pub(super) struct LocalWork {
    pub(super) layout: DataLayout,
    /// None on a node that runs nothing.
    pub(super) instances: Option<Instances>,
    pub(super) guard: Arc<GuardClient>,
    lease_renewals: watch::Sender<Option<GuardRenewal>>,
    /// Does the guard let everything run on when the lease ends, or was it told so and has not answered yet?
    deadlines_lifted: AtomicBool,
    /// What is kept here of deleted services.
    pub(super) deleted: deleted_data::DeletedDataStore,
    pub(super) usage: Mutex<NodeUsage>,
    pub(super) transfers: Mutex<BTreeMap<OperationId, TransferReport>>,
    pub(super) staged_manifests: state_transfer::StagedManifests,
    pub(super) incoming_machines: Mutex<BTreeMap<OperationId, live_migration::IncomingMachine>>,
    pub(super) fencing: Mutex<FencingReport>,
    running_effects: Mutex<BTreeSet<String>>,
    /// The runtime for work that may take long.
    pub(super) runtime: tokio::runtime::Handle,
}

impl LocalWork {
    pub(super) fn new(
        layout: DataLayout,
        instances: Option<Instances>,
        guard: Arc<GuardClient>,
        runtime: tokio::runtime::Handle,
        keep_deleted: Millis,
    ) -> Self {
        let transfers = Mutex::new(state_transfer::leftover_transfers(&layout));
        let deadlines_lifted = AtomicBool::new(guard.subscribe_status().borrow().deadlines_lifted);
        let deleted = deleted_data::DeletedDataStore::new(&layout, keep_deleted);
        Self {
            layout,
            instances,
            guard,
            lease_renewals: watch::channel(None).0,
            deadlines_lifted,
            deleted,
            usage: Mutex::default(),
            transfers,
            staged_manifests: Mutex::default(),
            incoming_machines: Mutex::default(),
            fencing: Mutex::default(),
            running_effects: Mutex::default(),
            runtime,
        }
    }

    /// This node's own observations as of now.
    pub(super) fn local_report(&self) -> LocalReport {
        let mut guard = self.guard.guard_report();
        if self.deadlines_lifted.load(Ordering::SeqCst) {
            guard.armed = false;
            guard.unarmed.get_or_insert_with(|| Unavailable {
                why: "split_brain.autonomous_shutdown was off: what runs here is not stopped yet when the lease ends"
                    .to_owned(),
                remedy: "wait for the next heartbeat".to_owned(),
            });
        }
        LocalReport {
            guard,
            usage: *lock(&self.usage),
            executors: self.instances.as_ref().map(Instances::executor_facts).unwrap_or_default(),
            slots: self.instances.as_ref().map(Instances::list_slots).unwrap_or_default(),
            transfers: lock(&self.transfers).values().cloned().collect(),
            fencing: lock(&self.fencing).clone(),
        }
    }

    /// Has the guard hold deadlines by this lease, under these terms, or lift them.
    pub(super) fn renew_lease(&self, lease: LeaseRenewal, terms: LeaseTerms, lifts_deadlines: bool) {
        self.lease_renewals.send_replace(Some(GuardRenewal { lease, terms, lifts_deadlines }));
    }
}

/// Passes renewals on to the guard; only the latest counts. The lease epoch is on disk before the guard has the lease,
/// and nothing starts before that.
pub(super) async fn forward_renewals(context: Arc<NodeContext>) {
    let mut renewals = context.local_work.lease_renewals.subscribe();
    let mut stored = None;
    while renewals.changed().await.is_ok() {
        let Some(due) = *renewals.borrow_and_update() else { continue };
        let GuardRenewal { lease: renewal, terms, lifts_deadlines } = due;
        if stored != Some(renewal.epoch) {
            let root = context.options.data_dir.clone();
            let kept =
                tokio::task::spawn_blocking(move || data_dir::save_lease_epoch(&root, renewal.epoch)).await;
            if let Ok(Err(error)) = kept {
                tracing::error!(%error, "the lease epoch cannot be kept; nothing starts until it can");
                continue;
            }
            stored = Some(renewal.epoch);
            tracing::info!(epoch = renewal.epoch.0, "lease given");
        }
        let works = &context.local_work;
        if lifts_deadlines {
            // Before the guard may know: from here on silence proves nothing.
            works.deadlines_lifted.store(true, Ordering::SeqCst);
        }
        let margin = (!lifts_deadlines).then_some(terms.kill_margin);
        let taken = works.guard.renew_lease(renewal.valid_until, margin).await;
        if taken.is_ok() && !lifts_deadlines && works.deadlines_lifted.swap(false, Ordering::SeqCst) {
            context.control_wakeup.notify_one();
        }
        match taken {
            Err(error) => tracing::warn!(%error, "the guard did not take the lease"),
            Ok(()) if context.guard_terms.swap(terms.number, Ordering::Relaxed) != terms.number => {
                context.control_wakeup.notify_one();
            }
            Ok(()) => {}
        }
    }
}

/// Begins what is not under way yet.
pub(super) fn run_effects(context: &Arc<NodeContext>, effects: Vec<Effect>) {
    for effect in effects {
        let name = effect_key(&effect);
        if !lock(&context.local_work.running_effects).insert(name.clone()) {
            continue;
        }
        let context = context.clone();
        let runtime = context.local_work.runtime.clone();
        runtime.spawn(async move {
            let exporter = context.span_exporter.as_ref();
            let span = exporter.and_then(|_| effect_span(&context.applied_state(), &effect, wall_now()));
            let outcome = execute_effect(&context, effect).await;
            if let Some((exporter, span)) = exporter.zip(span) {
                exporter.end_span(span, outcome.as_ref().err().map(ToString::to_string));
            }
            if let Err(error) = outcome {
                tracing::warn!(effect = name, %error, "not done yet");
                // An effect that is refused at once would be asked for again at once.
                tokio::time::sleep(RETRY_DELAY).await;
            }
            lock(&context.local_work.running_effects).remove(&name);
            context.control_wakeup.notify_one();
        });
    }
}

/// Tells two effects apart, for as long as one of them is under way.
fn effect_key(effect: &Effect) -> String {
    match effect {
        Effect::Start(start) => format!("start {} {}", start.id, start.restart),
        Effect::Stop(stop) => format!("stop {} {}", stop.slot, stop.token),
        Effect::RenewLease { number, .. } => format!("renew {number}"),
        Effect::DeleteFolder { slot } => format!("forget {slot}"),
        Effect::Fetch(fetch) => format!("fetch {} {}", fetch.operation, fetch.pass),
        Effect::CancelTransfer { operation } => format!("call off {operation}"),
        Effect::DropStaging { operation } => format!("drop {operation}"),
        Effect::PrepareData(order) => format!("prepare {} {}", order.slot, order.generation),
        Effect::Fence(fence) => format!("fence {} {}", fence.operation, fence.attempt),
    }
}

async fn execute_effect(context: &Arc<NodeContext>, effect: Effect) -> Result<(), ExecutorError> {
    let works = &context.local_work;
    let instances = || {
        works.instances.as_ref().ok_or_else(|| ExecutorError::Failed("nothing runs on this node".to_owned()))
    };
    match effect {
        Effect::Start(start) => {
            let came = start.state_from;
            let Some((start, _turn)) = super::assets::prepare_start(context, start).await else {
                return Ok(());
            };
            let started = instances()?.start_instance(start).await;
            if let (Some(operation), Ok(())) = (came, &started) {
                live_migration::report_pause(context, operation);
            }
            started
        }
        Effect::Stop(stop) => {
            // Nothing relies on a stop before it is reported, and the guard's deadline holds meanwhile.
            let linger = find_linger(context, &stop.slot);
            if linger.0 > 0 {
                tokio::time::sleep(Duration::from_millis(linger.0)).await;
            }
            instances()?.stop_instance(stop).await
        }
        Effect::RenewLease { valid_until, .. } => {
            let margin = context.applied_state().cluster.settings.terms.kill_margin;
            works.guard.renew_lease(valid_until, Some(margin)).await
        }
        Effect::DeleteFolder { slot } => {
            let _turn = works.deleted.folder_turns.read().await;
            super::assets::remove_files(context, &slot).await;
            deleted_data::put_aside(context, instances()?, slot).await
        }
        Effect::Fetch(fetch) => {
            state_transfer::fetch_state(context, fetch).await;
            Ok(())
        }
        Effect::CancelTransfer { operation } => {
            live_migration::call_off(context, operation);
            Ok(())
        }
        Effect::DropStaging { operation } => {
            state_transfer::drop_staging(context, operation).await.map_err(ExecutorError::Failed)
        }
        Effect::PrepareData(order) => prepare_data::prepare_data(context, order).await,
        Effect::Fence(order) => {
            fencing::fence_node(context, order).await;
            Ok(())
        }
    }
}

/// How long the instance of this slot may still get calls from those who found it in the catalogue.
fn find_linger(context: &NodeContext, slot: &SlotId) -> Millis {
    let state = context.applied_state();
    let find = || {
        let claim = state
            .slots
            .get(slot)?
            .claims
            .iter()
            .find(|claim| claim.node == *context.node_id() && claim.stop.is_some())?;
        let linger = Some(state.services.get(&slot.service)?.linger_time(claim.version))
            .filter(|linger| linger.0 > 0)?;
        let instance = context.local_work.instances.as_ref()?.list_slots().remove(slot)?.instance?;
        (instance.id.token == claim.token && instance.is_healthy()).then_some(linger)
    };
    find().unwrap_or_default()
}
