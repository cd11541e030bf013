//! Applies the map of names to this host. The map is also kept on disk, so that a node that restarts without a quorum
//! continues with the back ends that it last knew.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::lock::lock;
use quorate_model::names::NameMap;
use quorate_model::observation::Unavailable;
use quorate_names::{NameInstallation, NameStatus, NameTrouble, remove_traces};
use quorate_reconcile::names::TranslatingHost;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::surveys::{LocalContainers, probe_orphans, watch_containers, watch_egress};
use crate::context::NodeContext;

const MAP_FILE: &str = "names.json";
const FIRST_SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// While nothing changes, the host is not examined more often than this.
const MIN_CHECK_GAP: Duration = Duration::from_millis(500);
/// An update may fail while another program rewrites the firewall or the hosts file. That is no reason for an alert.
const FAULT_DELAY: Duration = Duration::from_secs(2);

pub(super) struct HostKeeper {
    installation: NameInstallation,
    containers: watch::Receiver<LocalContainers>,
    silent: watch::Receiver<BTreeSet<SocketAddrV4>>,
    last_update: Option<(Arc<NameMap>, TranslatingHost, Instant)>,
    saved: Arc<NameMap>,
    status: Option<NameStatus>,
    broken_since: Option<Instant>,
}

/// Removes the names from the host, if it was this node that put them there.
pub(super) async fn give_host_back(data_dir: &Path) {
    let file = data_dir.join(MAP_FILE);
    if std::fs::remove_file(file).is_ok()
        && let Err(error) = remove_traces().await
    {
        tracing::warn!("the names of services were not removed from this host: {error:#}");
    }
}

fn find_own_addresses(context: &NodeContext) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let advertised = &context.this.static_facts.endpoints.first()?.host;
    match quorate_host::own_address::choose_listen_address(advertised, context.local_address) {
        IpAddr::V4(local) if !local.is_loopback() => Some((advertised.parse().ok()?, local)),
        _ => None,
    }
}

fn describe_host(
    context: &NodeContext,
    containers: &LocalContainers,
    silent: BTreeSet<SocketAddrV4>,
) -> TranslatingHost {
    let bridged = containers.iter().filter(|(_, container)| container.bridge.is_some());
    TranslatingHost {
        node: context.node_id().clone(),
        own_addresses: find_own_addresses(context),
        containers: bridged
            .filter_map(|(run, container)| Some((run.instance.clone(), container.network.address?)))
            .collect(),
        silent,
        is_cut_off: context.options.config.agent && !context.is_linked(),
    }
}

fn report_names(context: &NodeContext, has_names: bool, trouble: Option<&NameTrouble>) {
    let mut health = lock(&context.names.health);
    health.has_names = has_names;
    // A node that runs no instances needs no names.
    health.missing_names =
        trouble.filter(|_| context.local_work.instances.is_some()).and_then(NameTrouble::explain_lack);
}

impl HostKeeper {
    pub(super) async fn start(context: &Arc<NodeContext>) -> Self {
        // A power cut may have left the file empty. The node then waits for the cluster.
        let bytes = std::fs::read(context.options.data_dir.join(MAP_FILE)).unwrap_or_default();
        let saved = Arc::new(serde_json::from_slice::<NameMap>(&bytes).unwrap_or_default());
        context.names.map.send_modify(|map| {
            if map.as_of.is_none() {
                *map = saved.clone();
            }
        });
        let (container_sender, mut containers) = watch::channel(BTreeMap::new());
        let (silent_sender, silent) = watch::channel(BTreeSet::new());
        tokio::spawn(watch_containers(context.clone(), container_sender));
        tokio::spawn(probe_orphans(context.clone(), silent_sender));
        tokio::spawn(watch_egress(context.clone()));
        let _ = timeout(FIRST_SURVEY_TIMEOUT, containers.changed()).await;
        let earlier = describe_host(context, &BTreeMap::new(), BTreeSet::new()).translate(&saved);
        Self {
            installation: NameInstallation::new(earlier.open_paths),
            containers,
            silent,
            last_update: None,
            saved,
            status: None,
            broken_since: None,
        }
    }

    pub(super) async fn update_host(&mut self, context: &NodeContext) {
        let map = context.names.map.borrow().clone();
        let containers = self.containers.borrow().clone();
        let host = describe_host(context, &containers, self.silent.borrow().clone());
        let is_current = self.last_update.as_ref().is_some_and(|(last_map, last_host, at)| {
            Arc::ptr_eq(last_map, &map) && *last_host == host && at.elapsed() < MIN_CHECK_GAP
        });
        if is_current || map.as_of.is_none() {
            return;
        }
        let data_dir = &context.options.data_dir;
        let range = map.range.filter(|_| !context.has_left(&context.applied_state()));
        let trouble = if let Some((range, (_, own))) = range.zip(host.own_addresses) {
            let containers = Vec::from_iter(containers.into_values());
            let outcome = self.installation.update(range, own, &host.translate(&map), &containers).await;
            self.save_map(data_dir, &map);
            outcome.err()
        } else {
            give_host_back(data_dir).await;
            self.installation = NameInstallation::default();
            self.saved = Arc::default();
            range.map(|_| NameTrouble::NoIpv4Address)
        };
        if let Some(instances) = &context.local_work.instances {
            instances.set_host_names(self.installation.names());
        }
        let fault = trouble.as_ref().filter(|trouble| trouble.breaks_names() && !map.entries.is_empty());
        self.report_fault(context, fault);
        // A front then goes straight to the instances.
        let lacks_table =
            matches!(fault, Some(NameTrouble::TableRefused(_))) && lock(&context.names.fault).is_some();
        let working = if lacks_table { BTreeMap::new() } else { self.installation.names().clone() };
        report_names(context, !working.is_empty(), trouble.as_ref().filter(|_| !map.entries.is_empty()));
        context.names.working.send_replace(working);
        self.report_status(data_dir, NameStatus { pid: std::process::id(), range, trouble });
        self.last_update = Some((map, host, Instant::now()));
    }

    /// A failed write is tried again by the next update. The node reports a failing disk elsewhere.
    fn save_map(&mut self, data_dir: &Path, map: &Arc<NameMap>) {
        let save = || replace_file(&data_dir.join(MAP_FILE), &serde_json::to_vec(map)?, Durability::Unsynced);
        if !Arc::ptr_eq(&self.saved, map) && tokio::task::block_in_place(save).is_ok() {
            self.saved = map.clone();
        }
    }

    fn report_fault(&mut self, context: &NodeContext, fault: Option<&NameTrouble>) {
        self.broken_since = fault.map(|_| self.broken_since.unwrap_or_else(Instant::now));
        let has_lasted = self.broken_since.is_some_and(|since| since.elapsed() >= FAULT_DELAY);
        let explained = fault.filter(|_| has_lasted).map(NameTrouble::explain);
        *lock(&context.names.fault) = explained.map(|(why, remedy)| Arc::new(Unavailable { why, remedy }));
    }

    fn report_status(&mut self, data_dir: &Path, status: NameStatus) {
        if self.status.as_ref() == Some(&status)
            || tokio::task::block_in_place(|| status.write(data_dir)).is_err()
        {
            return;
        }
        if let Some((text, remedy)) = status.trouble.as_ref().map(NameTrouble::explain) {
            tracing::warn!("{text}; {remedy}");
        }
        self.status = Some(status);
    }
}
