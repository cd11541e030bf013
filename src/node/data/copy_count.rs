//! Counts the standby copies that are read from this node, and notices data that went back to before one of them.
//! `core/state/copy_trust.rs` has the argument.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_backups::BackupNode;
use quorate_copies::protocol::StatePiece;
use quorate_host::copy_number::{read_copy_number, write_copy_number};
use quorate_host::data_folder::{FoundFolder, inspect};
use quorate_host::lock::lock;
use quorate_host::ports::ExecutorError;
use quorate_host::ticks::next_tick;
use quorate_model::effect::StartInstance;
use quorate_model::ids::{InstanceId, ServiceName, SlotId};
use quorate_model::standby::CopyNumber;
use quorate_state::State;
use quorate_state::command::DataChange;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::context::NodeContext;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// A hash of what a copy holds, from its index or the manifest of its last pass. `None` if there was neither.
#[derive(Default)]
pub(super) struct CopyFingerprint(pub(super) Option<u64>);

impl CopyFingerprint {
    pub(super) fn add_piece(&mut self, piece: &StatePiece) {
        if let StatePiece::Manifest(part) = piece {
            self.0 = Some(xxh3_64_with_seed(part, self.0.unwrap_or_default()));
        } else if matches!(piece, StatePiece::Total { .. }) {
            self.0 = None;
        }
    }
}

/// The slot's newest data, if they are in place here. Data that are missing have checks of their own.
fn find_home_folder(context: &NodeContext, state: &State, slot: &SlotId) -> Option<FoundFolder> {
    let home = state.data_home(slot).filter(|home| home.node == *context.node_id())?;
    let dir = state.services.get(&slot.service)?.spec.state.dir.as_deref();
    let folder = inspect(&context.local_work.layout.instance_dir(slot), slot, None, dir)?;
    folder.report.mark.holds(home.marked_generation()).then_some(folder)
}

fn read_number(context: &NodeContext, state: &State, slot: &SlotId) -> anyhow::Result<Option<u64>> {
    let count = state.copy_count(slot);
    let Some(home) = state.data_home(slot).filter(|_| count.last > 0 || count.expected > 0) else {
        return Ok(None);
    };
    let Some(folder) = find_home_folder(context, state, slot) else { return Ok(None) };
    read_copy_number(&folder, home.generation).context("cannot read the number of the last standby copy")
}

/// True if the slot's data on this node are from before a standby copy, whether or not the cluster knows that yet.
pub(super) fn is_reverted(context: &NodeContext, state: &State, slot: &SlotId) -> anyhow::Result<bool> {
    let count = state.copy_count(slot);
    Ok(count.is_reverted || read_number(context, state, slot)?.is_some_and(|found| found < count.expected))
}

pub(super) fn check_not_reverted(context: &NodeContext, state: &State, slot: &SlotId) -> anyhow::Result<()> {
    ensure!(
        !is_reverted(context, state, slot)?,
        "the data of {slot} went back to an earlier state; see quorate state {slot}"
    );
    Ok(())
}

/// A restart in place prepares no folder, and neither does a container that uses the volumes of another service.
pub(crate) async fn check_start(
    context: &Arc<NodeContext>,
    start: &StartInstance,
) -> Result<(), ExecutorError> {
    let state = context.applied_state();
    let keepers = start.spec.borrowed_volumes().map(|(keeper, _)| keeper).chain(start.spec.stack_owner());
    let mut slots: Vec<SlotId> = keepers.map(ServiceName::first_slot).collect();
    slots.extend(start.spec.state.dir.as_ref().map(|_| start.id.slot.clone()));
    slots.retain(|slot| state.copy_count(slot).expected > 0);
    if slots.is_empty() {
        return Ok(());
    }
    let context = context.clone();
    let check = move || slots.iter().try_for_each(|slot| check_not_reverted(&context, &state, slot));
    let checked = spawn_blocking(check).await.unwrap_or_else(|panic| Err(panic.into()));
    checked.map_err(|error| ExecutorError::Failed(format!("{error:#}")))
}

/// Comes after a copy was read, and before it is called complete. `known` is the count in the standby's State. Returns
/// the number of the copy, or that of the last counted one if this one cannot or need not be counted.
pub(super) fn count_copy(
    context: &NodeContext,
    id: &InstanceId,
    known: u64,
    fingerprint: &CopyFingerprint,
) -> anyhow::Result<u64> {
    let slot = &id.slot;
    let standby = context.local_work.standby_slot(slot);
    let mut counted = lock(&standby.counted);
    let state = context.applied_state();
    let count = state.copy_count(slot);
    check_not_reverted(context, &state, slot)?;
    let is_up_to_date = count.last >= known || read_number(context, &state, slot)? >= Some(known);
    ensure!(is_up_to_date, "this node has yet to catch up with the cluster");
    // A node that cannot write its log may keep its instances, and would never see the entry.
    if context.check_raft_runs().is_err() {
        return Ok(count.expected);
    }
    // A folder that nothing writes to costs no log entries.
    let is_repeated = fingerprint.0.is_some_and(|hash| *counted == Some((id.token, count.expected, hash)));
    if is_repeated || !state.counts_copies() {
        return Ok(count.expected);
    }
    let Some(folder) = find_home_folder(context, &state, slot) else { return Ok(count.expected) };
    let found = read_copy_number(&folder, id.token)?.unwrap_or(count.expected);
    ensure!(found >= count.expected, "the data went back during the copy");
    // After a reboot, State may be as old as a reverted disk. A number that was written now would then hide the revert.
    let has_caught_up = counted.is_some() || BackupNode::is_current(context, &state);
    let number = state.number_next_copy(slot, found).filter(|_| has_caught_up);
    let number = number.context("this node has yet to catch up with the cluster")?;
    // The data on a disk that is full or has become read-only need their copy most.
    if let Err(error) = write_copy_number(&folder, id.token, number) {
        tracing::warn!(%slot, %error, "cannot count the standby copy");
        return Ok(count.expected);
    }
    let change = DataChange::CountCopy { generation: id.token, found, number };
    ensure!(context.record_change(slot, change), "the cluster did not record the copy");
    *counted = fingerprint.0.map(|hash| (id.token, number, hash));
    Ok(number)
}

/// Tells the cluster of data that went back, and of their return, until the node ends. Their instance may be running.
pub(crate) async fn watch_for_reverts(context: Arc<NodeContext>) {
    while !BackupNode::is_stopping(&*context) {
        sleep_until(next_tick(LOOK_INTERVAL)).await;
        let state = context.applied_state();
        let has_counts =
            state.copy_trust.keys().any(|slot| state.find_data_node(slot) == Some(context.node_id()))
                || list_left_slots(&context, &state).next().is_some();
        if has_counts && BackupNode::is_current(&*context, &state) {
            let context = context.clone();
            let _repeated_at_the_next_look = spawn_blocking(move || report_numbers(&context, &state)).await;
        }
    }
}

/// The slots whose copies were counted, and that have left data behind on this node.
fn list_left_slots<'a>(context: &'a NodeContext, state: &'a State) -> impl Iterator<Item = &'a SlotId> {
    state.copy_histories.keys().filter(move |slot| {
        let mut displaced = state.data.get(*slot).into_iter().flat_map(|data| &data.displaced);
        displaced.any(|left| left.home.node == *context.node_id())
    })
}

fn report_numbers(context: &NodeContext, state: &State) {
    for slot in list_left_slots(context, state) {
        let Some(folder) = inspect(&context.local_work.layout.instance_dir(slot), slot, None, None) else {
            continue;
        };
        let generation = folder.report.mark.generation;
        if let Ok(Some(number)) = read_copy_number(&folder, generation)
            && let Some(change) =
                state.judge_left_number(slot, context.node_id(), CopyNumber { generation, number })
        {
            context.record_change(slot, change);
        }
    }
    for slot in state.copy_trust.keys() {
        // A number that cannot be read fails the next start or copy, which reports the error.
        if let Ok(Some(found)) = read_number(context, state, slot)
            && let Some(change) = state.judge_copy_number(slot, found)
        {
            context.record_change(slot, change);
        }
    }
}
