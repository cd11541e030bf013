//! Finds out what only this node can know about a failover to it: whether it has the networks of the containers and
//! virtual machines, and whether it could attach the addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_host::lock::lock;
use quorate_host::network::may_add_addresses;
use quorate_host::ticks::next_tick;
use quorate_model::address::{FloatingAddress, HETZNER};
use quorate_model::ids::SlotId;
use quorate_model::probes::UnfitStandby;
use quorate_model::spec::{ContainerEngine, MachineNetwork};
use quorate_plan::{list_standby_addresses, list_standby_network_users};
use tokio::time::{sleep_until, timeout};

use crate::context::NodeContext;

const NETWORK_INTERVAL: Duration = Duration::from_secs(5);
const ATTACH_TICK: Duration = Duration::from_secs(2);
/// The pause between two probes grows with the cluster, so that the provider sees the same rate from any number of nodes.
const PAUSE_PER_NODE: Duration = Duration::from_secs(3);
/// Hetzner allows a project 3,600 requests an hour. This spends about 100 of them on an address.
const HETZNER_PAUSE_PER_NODE: Duration = Duration::from_secs(100);

pub(super) async fn keep_networks(context: &NodeContext, findings: &Mutex<Vec<UnfitStandby>>) {
    let Some(instances) = context.local_work.instances.as_ref() else { return };
    let me = context.node_id();
    let mut failed_before: BTreeSet<SlotId> = BTreeSet::new();
    loop {
        sleep_until(next_tick(NETWORK_INTERVAL)).await;
        let state = context.applied_state();
        let mut unfit = Vec::new();
        for engine in [ContainerEngine::Docker, ContainerEngine::Podman] {
            let users = list_standby_network_users(&state, me, engine);
            for (slot, obstacle) in instances.reserve_networks(engine, &users).await {
                if state.standby_nodes(&slot).contains(me) {
                    let remedy = format!("check the address pools of the container engine on {me}");
                    unfit.push(UnfitStandby { slot, node: me.clone(), obstacle, remedy });
                }
            }
        }
        for (slot, network) in state.list_standby_machine_networks(me) {
            let (obstacle, remedy) = match &network {
                MachineNetwork::None | MachineNetwork::User => continue,
                MachineNetwork::Bridge(name) => {
                    (format!("the bridge {name} is missing there"), format!("create that bridge on {me}"))
                }
                MachineNetwork::Network(name) => (
                    format!("libvirt's network {name} is missing or inactive there"),
                    format!("as root on {me}, run virsh net-autostart {name} and virsh net-start {name}"),
                ),
            };
            if timeout(NETWORK_INTERVAL, instances.lacks_machine_network(&network)).await == Ok(true) {
                unfit.push(UnfitStandby { slot, node: me.clone(), obstacle, remedy });
            }
        }
        // An engine that restarts fails once.
        let failed = unfit.iter().map(|found| found.slot.clone()).collect();
        unfit.retain(|found| failed_before.contains(&found.slot));
        failed_before = failed;
        *lock(findings) = unfit;
    }
}

struct AttachProbe {
    address: FloatingAddress,
    due: Instant,
    has_failed: bool,
    /// Set from the second failure in a row, because every API drops a call now and then.
    finding: Option<UnfitStandby>,
}

pub(super) async fn probe_attach_programs(context: &NodeContext, findings: &Mutex<Vec<UnfitStandby>>) {
    let Some(instances) = context.local_work.instances.as_ref().filter(|_| may_add_addresses()) else {
        return;
    };
    let me = context.node_id();
    let mut probes: BTreeMap<IpAddr, AttachProbe> = BTreeMap::new();
    loop {
        sleep_until(next_tick(ATTACH_TICK)).await;
        let state = context.applied_state();
        let now = Instant::now();
        let mut wanted = list_standby_addresses(&state, me);
        probes.retain(|_, probe| wanted.iter().any(|(_, address)| *address == probe.address));
        wanted.retain(|(_, address)| probes.get(&address.ip).is_none_or(|probe| probe.due <= now));
        let calls = Vec::from_iter(wanted.iter().map(|(_, address)| instances.probe_attach(address)));
        let outcomes = join_all(calls).await;
        for ((slot, address), outcome) in wanted.into_iter().zip(outcomes) {
            let ip = address.ip;
            let has_failed = outcome.is_err();
            let had_failed = probes.get(&ip).is_some_and(|probe| probe.has_failed);
            let pause = if address.attach == [HETZNER] { HETZNER_PAUSE_PER_NODE } else { PAUSE_PER_NODE };
            let due = if has_failed && !had_failed { now } else { now + pause * state.nodes.len() as u32 };
            let finding = outcome.err().filter(|_| had_failed).map(|why| UnfitStandby {
                slot,
                node: me.clone(),
                obstacle: format!("{ip} could not be attached there: {why}"),
                remedy: format!("check that {me} can use the provider's API"),
            });
            probes.insert(ip, AttachProbe { address, due, has_failed, finding });
        }
        *lock(findings) = probes.values().filter_map(|probe| probe.finding.clone()).collect();
    }
}
