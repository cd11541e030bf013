//! Carries out effects: starts and stops through the executors, state copies and fencings. An effect that is in
//! progress is not started again. Its result shows in this node's next report.

pub(super) mod fencing;
pub(super) mod idle_slots;
pub(super) mod instance_logs;
mod linger;
mod member_hosts;
mod restricted_start;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_formats::spec::RunDigest;
use quorate_host::lock::lock;
use quorate_host::ports::ExecutorError;
use quorate_host::system::wall_now;
use quorate_model::effect::{Effect, StartInstance};
use quorate_model::ids::SlotId;
use quorate_model::units::Millis;
use quorate_state::{FrontHandover, State};
use quorate_view::effect_span;

use crate::context::NodeContext;
use crate::context::local_work::GuardRenewal;
use crate::data::{deleted_data, live_migration, move_target, prepare_data, state_transfer};
use crate::network::{port_closing, private_ports, seal};
use quorate_identity::data_dir;

/// The delay before a failed effect may be tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Forwards lease renewals to the guard; only the latest one counts.
///
/// The lease epoch is saved to disk before the guard gets the lease, and the guard starts nothing without a lease. So
/// after a restart, this node knows the epoch under which its instances were started.
pub(super) async fn forward_renewals(context: Arc<NodeContext>) {
    let mut renewals = context.local_work.lease_renewals.subscribe();
    let mut saved_epoch = None;
    while renewals.changed().await.is_ok() {
        let Some(due) = *renewals.borrow_and_update() else { continue };
        let GuardRenewal { lease: renewal, terms, lifts_deadlines } = due;
        if saved_epoch != Some(renewal.epoch) {
            let root = context.options.data_dir.clone();
            let saved =
                tokio::task::spawn_blocking(move || data_dir::save_lease_epoch(&root, renewal.epoch)).await;
            if let Err(error) = saved.unwrap_or_else(|lost| Err(lost.into())) {
                tracing::error!(%error, "the lease epoch cannot be kept; nothing starts until it can");
                continue;
            }
            saved_epoch = Some(renewal.epoch);
            tracing::info!(epoch = renewal.epoch.0, "lease given");
        }
        let local_work = &context.local_work;
        if lifts_deadlines {
            // Set before the guard lifts its deadlines: from then on this node's silence proves nothing.
            local_work.deadlines_lifted.store(true, Ordering::SeqCst);
        }
        let margin = (!lifts_deadlines).then_some(terms.kill_margin);
        let renewed = local_work.guard.renew_lease(renewal.valid_until, margin).await;
        if renewed.is_ok() && !lifts_deadlines && local_work.deadlines_lifted.swap(false, Ordering::SeqCst) {
            context.wakeups.control.notify_one();
        }
        match renewed {
            Err(error) => tracing::warn!(%error, "the guard did not take the lease"),
            Ok(()) if context.leases.guard_terms.swap(terms.number, Ordering::Relaxed) != terms.number => {
                context.wakeups.control.notify_one();
            }
            Ok(()) => {}
        }
    }
}

/// Starts each effect that is not already in progress.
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
                tracing::warn!(effect = name, %error, "this step has failed, and will be tried again");
                // Without this delay, an effect that fails immediately would be retried in a tight loop.
                tokio::time::sleep(RETRY_DELAY).await;
            }
            lock(&context.local_work.running_effects).remove(&name);
            context.wakeups.control.notify_one();
        });
    }
}

/// Returns a key that identifies an effect while it is in progress.
fn effect_key(effect: &Effect) -> String {
    match effect {
        Effect::Start(start) => format!("start {} {}", start.id, start.restart),
        Effect::Stop(stop) => format!("stop {} {}", stop.slot, stop.token),
        Effect::OrderMember(order) => format!("order {}", order.id),
        // One at a time, so that an older table cannot overtake a newer one.
        Effect::HoldPatience(..) => "hold patience".to_owned(),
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
    let local_work = &context.local_work;
    let instances = || {
        local_work
            .instances
            .as_ref()
            .ok_or_else(|| ExecutorError::Failed("nothing runs on this node".to_owned()))
    };
    match effect {
        Effect::Start(start) => {
            if let Some(failed) = restricted_start::find_refusal(context, &start).await {
                return instances()?.start_instance(failed).await;
            }
            crate::data::copy_count::check_start(context, &start).await?;
            port_closing::close_ports(context).await;
            context.names.await_update().await;
            let sealed = seal::prepare_seal(context, &start.spec).await;
            let state_from = start.state_from;
            let Some((start, _turn)) = super::assets::prepare_start(context, start).await else {
                return Ok(());
            };
            let start = private_ports::bind_private_ports(context, start);
            let start = member_hosts::add_to_start(&context.applied_state(), context.node_id(), start);
            let start = add_release_variables(&context.applied_state(), start);
            let start = seal::add_to_start(context, sealed, start);
            crate::release_trials::watch_data(context, &start).await;
            let started = instances()?.start_instance(start).await;
            if let (Some(operation), Ok(())) = (state_from, &started) {
                live_migration::report_pause(&context.local_work, &context.wakeups, operation);
            }
            started
        }
        Effect::Stop(stop) => {
            let began = tokio::time::Instant::now();
            linger::await_last_requests(context, &stop.slot).await;
            let handover = context.applied_state().find_front_handover(&stop.slot, context.node_id());
            if let Some(handover) = handover {
                tokio::time::sleep_until(began + Duration::from_millis(FrontHandover::NOTICE.0)).await;
                local_work.front_ports.hold(&stop.slot, handover, Duration::from_millis(stop.grace.0)).await;
            }
            instances()?.stop_instance(stop).await
        }
        Effect::OrderMember(order) => {
            let order = member_hosts::add_to_order(&context.applied_state(), context.node_id(), order);
            instances()?.order_member(order).await
        }
        Effect::HoldPatience(version, table) => local_work.guard.hold_patience(version, table).await,
        Effect::RenewLease { valid_until, .. } => {
            let margin = context.applied_state().cluster.settings.terms.kill_margin;
            local_work.guard.renew_lease(valid_until, Some(margin)).await
        }
        Effect::DeleteFolder { slot } => {
            deleted_data::require_disk(&local_work.layout, &slot).await?;
            let _turn = local_work.deleted.folder_turns.read().await;
            super::assets::remove_files(context, &slot).await;
            deleted_data::put_aside(context, instances()?, slot).await
        }
        Effect::Fetch(fetch) => {
            move_target::fetch_state(context, fetch).await;
            Ok(())
        }
        Effect::CancelTransfer { operation } => {
            live_migration::call_off(&context.local_work, operation);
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

/// Comes after the files of variables were read, so that a service's own value wins wherever it is set.
fn add_release_variables(state: &State, start: StartInstance) -> StartInstance {
    let mut variables = state.list_release_variables(&start.id.slot.service, start.version);
    variables
        .retain(|(name, _)| start.spec.workload.environment().is_some_and(|own| !own.contains_key(name)));
    if variables.is_empty() {
        return start;
    }
    StartInstance { spec: Arc::new(start.spec.with_variables(variables)), ..start }
}

/// Returns how long this slot's instance may still get calls from clients that found it in the catalogue.
fn find_linger(context: &NodeContext, slot: &SlotId, callers: quorate_state::Callers) -> Millis {
    let state = context.applied_state();
    let find = || {
        let claim = state
            .slots
            .get(slot)?
            .claims
            .iter()
            .find(|claim| claim.node == *context.node_id() && claim.stop.is_some())?;
        Some(state.find_linger(state.services.get(&slot.service)?, claim.version).choose_time(callers))
    };
    find().unwrap_or_default()
}
