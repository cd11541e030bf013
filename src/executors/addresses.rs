//! The node's part in floating addresses: reports the host's networks for placement, asks them who answers for each
//! address, and runs the `attach` programs that make
//! a cloud provider route an address to this host. The guard adds the addresses themselves.
//!
//! An `attach` program needs no deadline from the guard. A late call can only send traffic to a host that no longer
//! answers, and the next check corrects that.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_host::network::{
    HostInterfaces, ask_network, has_floating_address, list_own_macs, may_add_addresses,
};
use quorate_host::ports::RunId;
use quorate_host::subprocess::{ProgramCall, run_program};
use quorate_host::ticks::aligned_interval;
use quorate_model::address::{
    AddressSighting, FloatingAddress, HETZNER, HostNetworks, NeighbourReport, ProbeHistory, WatchedAddress,
};
use quorate_model::ids::AssetName;
use quorate_model::observation::InstanceNote;

use crate::instances::{Instances, InstancesShared};

const NETWORK_INTERVAL: Duration = Duration::from_secs(1);
/// The networks travel with every heartbeat.
const MAX_NETWORKS: usize = 64;

/// The answers travel with every heartbeat too.
const MAX_WATCHED_ADDRESSES: usize = 256;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure doubles, because a provider limits the rate of calls.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_OUTPUT_BYTES: usize = 400;
const PROBE_MARK: &[u8] = b"# quorate: probe";
const PROBE_MARK_BYTES: u64 = 4_096;

/// Reads the newest version of a secret.
pub(super) type SecretReader =
    Box<dyn Fn(AssetName) -> BoxFuture<'static, anyhow::Result<Vec<u8>>> + Send + Sync>;

/// This host's networks; `None` if the node may not add addresses, or the listing failed.
pub(super) fn read_networks() -> Option<HostNetworks> {
    let mut networks = may_add_addresses().then(HostInterfaces::read)?.ok()?.networks;
    networks.0.truncate(MAX_NETWORKS);
    Some(networks)
}

/// Keeps the reported networks current.
pub(super) async fn watch_networks(shared: Arc<InstancesShared>) {
    let mut ticks = aligned_interval(NETWORK_INTERVAL);
    while may_add_addresses() {
        ticks.tick().await;
        let Ok(Some(networks)) = tokio::task::spawn_blocking(read_networks).await else { continue };
        let previous = shared.lock_inventory().networks.replace(networks.clone());
        if previous != Some(networks) {
            shared.notify_change();
        }
    }
}

impl Instances {
    pub fn read_secrets_with(&self, reader: SecretReader) {
        let _ = self.shared.secret_reader.set(reader);
    }

    /// Asks the `attach` program whether it could work on this host. Succeeds without a call if it has not offered that.
    pub async fn probe_attach(&self, address: &FloatingAddress) -> Result<(), String> {
        let Some(program) = address.attach.first().cloned() else { return Ok(()) };
        let is_offered = move || program == HETZNER || has_probe_mark(&program);
        if !tokio::task::spawn_blocking(is_offered).await.unwrap_or(false) {
            return Ok(());
        }
        let secret = read_secret(&self.shared, address).await?;
        call_program(&self.shared, address, &secret, "probe", None).await
    }

    /// The host's networks, and who answers on them for the floating addresses.
    pub fn report_networks(&self) -> (Option<HostNetworks>, NeighbourReport) {
        let inventory = self.shared.lock_inventory();
        (inventory.networks.clone(), inventory.neighbours.clone())
    }

    /// Asks the network once who answers for these addresses, and updates this node's report of that.
    pub async fn probe_addresses(&self, mut watched: Vec<WatchedAddress>, history: &mut ProbeHistory) {
        watched.truncate(MAX_WATCHED_ADDRESSES);
        let ips = Vec::from_iter(watched.iter().map(|address| address.ip));
        let ask = move || ask_network(&ips).ok().zip(list_own_macs().ok());
        let found =
            if watched.is_empty() { None } else { tokio::task::spawn_blocking(ask).await.ok().flatten() };
        let (answers, own_macs) = found.unwrap_or_default();
        let sight = |address: WatchedAddress| {
            Some(AddressSighting { answers: answers.get(&address.ip)?.clone(), address })
        };
        let sightings = history.record_round(watched.into_iter().filter_map(sight).collect());
        let report = if own_macs.is_empty() {
            NeighbourReport::default()
        } else {
            NeighbourReport { own_macs, sightings }
        };
        if std::mem::replace(&mut self.shared.lock_inventory().neighbours, report.clone()) != report {
            self.shared.notify_change();
        }
    }
}

/// Explains why one of these addresses cannot be taken, if another machine on this host's networks answers for it.
pub async fn explain_foreign_holder(addresses: &[FloatingAddress]) -> Option<String> {
    let ips = Vec::from_iter(
        addresses.iter().filter(|address| address.attach.is_empty()).map(|address| address.ip),
    );
    if ips.is_empty() || !may_add_addresses() {
        return None;
    }
    let answers = tokio::task::spawn_blocking(move || ask_network(&ips)).await.ok()?.ok()?;
    let (ip, mac) = answers.iter().find_map(|(ip, macs)| Some((ip, macs.first()?)))?;
    Some(format!("{ip} is in use by another machine, with the MAC address {mac}"))
}

/// Keeps the provider pointing at this host, until the task is dropped with its run. A late call from the previous holder is
/// corrected by the next check.
pub(super) async fn keep_attached(shared: Arc<InstancesShared>, run: RunId, address: FloatingAddress) {
    let mut retry_delay = FIRST_RETRY_DELAY;
    loop {
        let failure = attach_address(&shared, &run, &address).await.err();
        let note =
            failure.map(|why| InstanceNote::AttachFailed { ip: address.ip, node: shared.node.clone(), why });
        let previous = shared
            .lock_inventory()
            .runs
            .get_mut(&run)
            .and_then(|it| it.attach_notes.insert(address.ip, note.clone()));
        if previous.flatten() != note {
            shared.notify_change();
        }
        tokio::time::sleep(if note.is_some() { retry_delay } else { CHECK_INTERVAL }).await;
        retry_delay = if note.is_some() { MAX_RETRY_DELAY.min(retry_delay * 2) } else { FIRST_RETRY_DELAY };
    }
}

async fn attach_address(
    shared: &InstancesShared,
    run: &RunId,
    address: &FloatingAddress,
) -> Result<(), String> {
    let secret = read_secret(shared, address).await?;
    if call_program(shared, address, &secret, "check", Some(run)).await.is_ok() {
        return Ok(());
    }
    // This process may have been frozen while the address moved to another host.
    if !has_floating_address(address.ip).map_err(|error| error.to_string())? {
        return Err("the host does not have the address at the moment".to_owned());
    }
    call_program(shared, address, &secret, "attach", Some(run)).await
}

async fn read_secret(shared: &InstancesShared, address: &FloatingAddress) -> Result<Vec<u8>, String> {
    let Some(name) = &address.secret else { return Ok(Vec::new()) };
    let read = shared.secret_reader.wait().await;
    read(name.clone()).await.map_err(|error| format!("{error:#}"))
}

async fn call_program(
    shared: &InstancesShared,
    address: &FloatingAddress,
    secret: &[u8],
    action: &str,
    run: Option<&RunId>,
) -> Result<(), String> {
    let Some((program, arguments)) = address.attach.split_first() else { return Ok(()) };
    let start = match program.as_str() {
        HETZNER => ProgramCall::new("/bin/sh").args(["-c", include_str!("attach-hetzner.sh"), HETZNER]),
        _ => ProgramCall::new(program).args(arguments),
    };
    let call = ProgramCall {
        max_output_bytes: MAX_OUTPUT_BYTES,
        input: String::from_utf8_lossy(secret).into_owned(),
        ..start
            .args([action])
            .env("QUORATE_ADDRESS", address.ip.to_string())
            .env("QUORATE_NODE", shared.node.to_string())
            .env("QUORATE_FENCING_TOKEN", run.map(|run| run.instance.token.to_string()).unwrap_or_default())
    };
    let output = run_program(call, ATTACH_TIMEOUT).await.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} failed with {}: {}", output.status, output.describe_output())
        .replace(char::is_control, " "))
}

/// A program that ignores its last argument would take the address from its holder, even on `check`. The mark is in the
/// file and not in the service, because each host may have another version of the program.
fn has_probe_mark(program: &str) -> bool {
    let mut head = Vec::new();
    let read = File::open(program).and_then(|file| file.take(PROBE_MARK_BYTES).read_to_end(&mut head));
    read.is_ok() && head.split(|byte| *byte == b'\n').any(|line| line == PROBE_MARK)
}
