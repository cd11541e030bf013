//! Finds this host's containers, whether they can reach out, and the back ends on lost nodes that no longer answer.
//! These may take long, so they have their own tasks and never delay a change of the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_executors::Instances;
use quorate_host::lock::lock;
use quorate_host::network::tcp::knock;
use quorate_host::ports::RunId;
use quorate_host::ticks::next_tick;
use quorate_model::observation::InstancePhase;
use quorate_names::{AttachedContainer, EgressWatch, attach_container};
use quorate_reconcile::names::find_probed_target;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::context::NodeContext;

const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for the kernel to repeat a lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Outlasts a restart of Docker and the usual pause between two attempts to start an instance.
const EXCUSE_SPAN: Duration = Duration::from_secs(120);

pub(super) type LocalContainers = BTreeMap<RunId, AttachedContainer>;

async fn survey_container(instances: &Instances, run: &RunId) -> Option<AttachedContainer> {
    let network = timeout(ENGINE_TIMEOUT, instances.inspect_network(run)).await.ok()??;
    let attached = tokio::task::spawn_blocking(move || attach_container(network)).await.ok()?;
    attached.inspect_err(|error| tracing::debug!(%run, %error, "the container's bridge was not found")).ok()
}

pub(super) async fn watch_containers(context: Arc<NodeContext>, found: watch::Sender<LocalContainers>) {
    let Some(instances) = &context.local_work.instances else { return };
    let mut changes = instances.subscribe_changes();
    loop {
        let known = found.borrow().clone();
        let mut current = LocalContainers::new();
        for report in instances.list_slots().into_values() {
            let Some(instance) = report.instance else { continue };
            let run = RunId { instance: instance.id.clone(), restart: instance.restarts };
            let container = match (&instance.phase, known.get(&run)) {
                (InstancePhase::Exited(_), _) => None,
                (InstancePhase::Running, None) if context.names.is_in_use() => {
                    survey_container(instances, &run).await
                }
                (_, container) => container.cloned(),
            };
            if let Some(container) = container {
                current.insert(run, container);
            }
        }
        let has_changed = current != known;
        found.send_replace(current);
        if has_changed {
            context.names.request_update();
        }
        if matches!(timeout_at(next_tick(SURVEY_INTERVAL), changes.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

async fn keep_if_silent(target: SocketAddrV4) -> Option<SocketAddrV4> {
    let answers = matches!(timeout(PROBE_TIMEOUT, knock(target.into())).await, Ok(Ok(())));
    (!answers).then_some(target)
}

fn list_probed_targets(context: &NodeContext) -> Vec<SocketAddrV4> {
    let map = context.names.map.borrow().clone();
    map.entries.values().flat_map(|entry| &entry.backends).filter_map(find_probed_target).collect()
}

pub(super) async fn probe_orphans(context: Arc<NodeContext>, found: watch::Sender<BTreeSet<SocketAddrV4>>) {
    let mut maps = context.names.map.subscribe();
    loop {
        let probes = Vec::from_iter(list_probed_targets(&context).into_iter().map(keep_if_silent));
        let is_idle = probes.is_empty();
        let silent = BTreeSet::from_iter(join_all(probes).await.into_iter().flatten());
        if found.send_replace(silent.clone()) != silent {
            context.names.request_update();
        }
        sleep(PROBE_INTERVAL).await;
        if is_idle && maps.changed().await.is_err() {
            return;
        }
    }
}

pub(super) async fn watch_egress(context: Arc<NodeContext>) {
    if context.local_work.instances.is_none() {
        return;
    }
    let mut egress = EgressWatch::new(&context.options.data_dir);
    let mut excused_until = Instant::now();
    loop {
        let fault = egress.check().await;
        if fault.is_some() {
            excused_until = Instant::now() + EXCUSE_SPAN;
        }
        {
            let mut health = lock(&context.names.health);
            health.broken_egress = fault;
            health.excuses_failed_starts = egress.suspects_fault() || Instant::now() < excused_until;
        }
        sleep_until(next_tick(SURVEY_INTERVAL)).await;
    }
}
