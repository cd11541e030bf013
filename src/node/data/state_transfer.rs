//! What both ends of a copy between nodes share: the time limits of its stream, the owner of the state, which comes from
//! the service's spec, and the staging folders, which other accounts cannot enter.

use std::collections::BTreeMap;
use std::io::ErrorKind::AlreadyExists;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_host::beneath::OpenFolder;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::instance_folder::InstanceOwner;
use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_host::system::Account;
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::observation::{TransferOutcome, TransferReport};
use quorate_model::spec::Workload;
use quorate_proto::cluster::Packet;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::context::NodeContext;
use crate::data::live_migration;
use crate::peers::client::decode_packet;

/// A stream that is silent for this long has failed.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn next_request<T: DeserializeOwned>(requests: &mut Streaming<Packet>) -> Result<T, Status> {
    let next = timeout(STALL_TIMEOUT, requests.message()).await;
    let packet = next.map_err(|_| Status::deadline_exceeded("the request stalled"))??;
    decode_packet(&packet.ok_or_else(|| Status::invalid_argument("the request names no folder"))?)
}

/// Sends from a blocking thread, which a receiver that reads nothing must not block forever.
pub(super) fn send_in_time<T>(runtime: &Handle, to: &mpsc::Sender<T>, item: T) -> anyhow::Result<()> {
    match runtime.block_on(async { timeout(STALL_TIMEOUT, to.send(item)).await }) {
        Ok(sent) => sent.ok().context("the other node left"),
        Err(_) => bail!("the other node takes in nothing"),
    }
}

/// A large manifest is slow to send on a slow link, so each 4 MiB get one more timeout.
pub(super) fn request_timeout(manifest: &[u8]) -> Duration {
    STALL_TIMEOUT * (1 + (manifest.len() >> 22) as u32)
}

/// Opens the parent folder of all staged copies, and closes it to other accounts. An earlier release may have left it
/// open.
pub(crate) fn open_staging(layout: &DataLayout) -> anyhow::Result<OpenFolder> {
    quorate_host::state_disk::check_state_disk(layout)?;
    let path = layout.staging_root();
    let made = make_folder(&path, OWNER_ONLY).and_then(|()| {
        let folder = OpenFolder::open(&path)?;
        folder.set_mode(OWNER_ONLY)?;
        Ok(folder)
    });
    made.with_context(|| format!("cannot make {}", path.display()))
}

/// Creates an empty staging folder for an operation that transfers something other than a state folder.
pub(crate) fn mark_staged(layout: &DataLayout, operation: OperationId) -> anyhow::Result<()> {
    match open_staging(layout)?.create_folder(operation.to_string(), OWNER_ONLY) {
        Err(error) if error.kind() != AlreadyExists => Err(error).context("cannot note that it comes"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the account that owns a slot's state on this node, and the resulting owner of its folders.
pub(crate) fn state_account(
    context: &NodeContext,
    slot: &SlotId,
) -> anyhow::Result<(Account, InstanceOwner)> {
    let state = context.applied_state();
    let service = state.services.get(&slot.service).with_context(|| format!("{slot} is not known"))?;
    let claims = state.slots.get(slot).into_iter().flat_map(|slot| &slot.claims);
    let claim = claims.into_iter().find(|claim| claim.node == *context.node_id());
    let workload = &claim.map_or(&service.spec, |claim| service.spec_of(claim.version)).workload;
    // The files of a stack belong to the engine of its containers.
    let members = state.list_stack_members(&slot.service);
    let workload = members.first().map_or(workload, |member| &member.spec.workload);
    let name = match workload {
        Workload::Container(_) => live_migration::local_instances(&context.local_work)?
            .run_account(workload.executor_kind())
            .map(|uid| uid.to_string()),
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => {
            workload.host_user().map(str::to_owned)
        }
    };
    let account = match name {
        None => Account::current().context("cannot look up the node's account")?,
        Some(name) => Account::find(&name)
            .with_context(|| format!("spec.user: cannot look up {name:?}"))?
            .with_context(|| {
                format!("spec.user: there is no account {name:?} on {}; make it there", context.node_id())
            })?,
    };
    let runs_as = InstanceOwner::of_workload(workload, &account);
    Ok((account, runs_as))
}

/// Reports as failed the copies that an earlier process of this node made or began. Each is then removed with its
/// operation, or fetched again.
pub(crate) fn leftover_transfers(layout: &DataLayout) -> BTreeMap<OperationId, TransferReport> {
    let names = open_staging(layout).ok().and_then(|all| all.read_names().ok()).unwrap_or_default();
    let names = names.iter().filter_map(|name| name.to_str());
    let operations = names.filter_map(|name| name.strip_suffix(".part").unwrap_or(name).parse().ok());
    let report = |operation| {
        let outcome = Some(TransferOutcome::Failed("this node was started anew since".to_owned()));
        TransferReport { operation, pass: 0, bytes_done: 0, bytes_total: 0, outcome, paused: None }
    };
    operations.map(OperationId).map(|operation| (operation, report(operation))).collect()
}

/// Removes what was received for an operation. If an incoming machine cannot be discarded, the transfer stays in the
/// report, so `reconcile` orders the removal again. A folder that cannot be removed is only logged.
pub(crate) async fn drop_staging(context: &Arc<NodeContext>, operation: OperationId) -> Result<(), String> {
    live_migration::discard_incoming(&context.local_work, &context.replica, operation).await?;
    let layout = context.local_work.layout.clone();
    let removal = tokio::task::spawn_blocking(move || {
        for name in [format!("{operation}.part"), operation.to_string()] {
            let removed = open_staging(&layout).and_then(|all| Ok(all.remove_all(&name)?));
            if let Err(error) = removed {
                tracing::warn!("cannot remove the state copy {name}: {error:#}");
            }
        }
    });
    // A panic in the removal only leaves a folder behind.
    drop(removal.await);
    lock(&context.local_work.staged_manifests).remove(&operation);
    lock(&context.local_work.transfers).remove(&operation);
    Ok(())
}
