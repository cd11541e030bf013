//! The node's part in floating addresses: reports the host's networks for placement, and runs the `attach` programs that make
//! a cloud provider route an address to this host. The guard adds the addresses themselves.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::network::{HostInterfaces, has_floating_address, may_add_addresses};
use quorate_host::ports::RunId;
use quorate_host::subprocess::{ProgramCall, run_program};
use quorate_host::ticks::aligned_interval;
use quorate_model::address::{ATTACH_NOTE, FloatingAddress};

use crate::instances::InstancesShared;

const NETWORK_INTERVAL: Duration = Duration::from_secs(1);
/// The networks travel with every heartbeat.
const MAX_NETWORKS: usize = 64;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_OUTPUT_BYTES: usize = 400;

/// The capabilities that describe this host's networks; `None` if the node may not add addresses, or the listing failed.
pub(super) fn describe_networks() -> Option<Vec<String>> {
    let mut networks = may_add_addresses().then(HostInterfaces::read)?.ok()?.networks;
    networks.0.truncate(MAX_NETWORKS);
    Some(networks.to_capabilities())
}

/// Keeps the reported networks current.
pub(super) async fn watch_networks(shared: Arc<InstancesShared>) {
    let mut ticks = aligned_interval(NETWORK_INTERVAL);
    while may_add_addresses() {
        ticks.tick().await;
        let Ok(Some(networks)) = tokio::task::spawn_blocking(describe_networks).await else { continue };
        let previous = std::mem::replace(&mut shared.lock_inventory().networks, networks.clone());
        if previous != networks {
            shared.notify_change();
        }
    }
}

/// Keeps the provider pointing at this host, until the task is dropped with its run. A late call from the previous holder is
/// corrected by the next check.
pub(super) async fn keep_attached(shared: Arc<InstancesShared>, run: RunId, address: FloatingAddress) {
    loop {
        let failure = attach_address(&shared, &run, &address).await.err();
        let note = failure.map(|why| format!("{ATTACH_NOTE}{} to {}: {why}", address.ip, shared.node));
        let previous = shared
            .lock_inventory()
            .runs
            .get_mut(&run)
            .and_then(|it| it.attach_notes.insert(address.ip, note.clone()));
        if previous.flatten() != note {
            shared.notify_change();
        }
        tokio::time::sleep(if note.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL }).await;
    }
}

async fn attach_address(
    shared: &InstancesShared,
    run: &RunId,
    address: &FloatingAddress,
) -> Result<(), String> {
    let Some((program, arguments)) = address.attach.split_first() else { return Ok(()) };
    let build_call = |action: &str| ProgramCall {
        program: program.into(),
        arguments: arguments.iter().cloned().chain([action.to_owned()]).collect(),
        variables: vec![
            ("QUORATE_ADDRESS", address.ip.to_string()),
            ("QUORATE_NODE", shared.node.to_string()),
            ("QUORATE_FENCING_TOKEN", run.instance.token.to_string()),
        ],
        input: String::new(),
        max_output_bytes: MAX_OUTPUT_BYTES,
    };
    if run_program(&build_call("check"), ATTACH_TIMEOUT).await.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    // This process may have been frozen while the address moved to another host.
    if !has_floating_address(address.ip).map_err(|error| error.to_string())? {
        return Err("the host does not have the address at the moment".to_owned());
    }
    let output =
        run_program(&build_call("attach"), ATTACH_TIMEOUT).await.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} failed with {}: {}", output.status, output.describe_output())
        .replace(char::is_control, " "))
}
