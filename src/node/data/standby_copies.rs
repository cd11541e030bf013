//! Keeps this node's standby copies: fetches them, reports them, and gives them up. [`StandbyRules`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use quorate_backups::BackupNode;
use quorate_copies::manifest::split_manifest;
use quorate_copies::progress::CopyProgress;
use quorate_copies::protocol::{StandbyAnswer, StandbyRequest};
use quorate_copies::reader::StateReader;
use quorate_copies::room::{find_announced_size, is_fault_of_own_disk};
use quorate_copies::standby_store::{Mismatch, SpareFolder, StandbyStore, list_stored_slots};
use quorate_host::file_owners::FileOwners;
use quorate_host::lock::lock;
use quorate_host::slot_folders::put_standby_aside;
use quorate_host::system::{boot_now, wall_now};
use quorate_host::ticks::next_tick;
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::standby::{StandbyRecord, StandbyReport};
use quorate_model::text::clean_line;
use quorate_model::units::Millis;
use quorate_proto::cluster::Packet;
use quorate_reconcile::{FolderGrowth, StandbyRules, StandbyStep};
use quorate_state::command::DataChange;
use quorate_state::{DataHome, State};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until, timeout};
use tonic::Streaming;

use super::copy_checks::IncomingCopies;
use super::deleted_data::look_once;
use super::state_transfer::{STALL_TIMEOUT, open_staging, request_timeout, state_account};
use crate::context::NodeContext;
use crate::context::standby_work::CopyAttempts;
use crate::peers::client::encode_packet;
use crate::peers::protocol::decode_message;

/// The time between two looks at the copies, while the node has some and while it has none.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure. It doubles with each further one, since each attempt may freeze the instance.
const FIRST_RETRY: Millis = Millis(500);
const LAST_RETRY: Millis = Millis(60_000);
/// An attempt may fail just because the instance is starting, so only so many failures in a row are reported.
const REPORTED_FAILURES: u32 = 3;
const MAX_FAILURE_CHARS: usize = 800;
/// For so long after its own disk has failed a copy, this node is the last choice as that slot's standby.
const UNFIT_FOR: Millis = Millis(10 * 60_000);

/// Limits the copies that this node fetches at once.
static FETCH_PERMITS: Semaphore = Semaphore::const_new(8);

fn rules_now<'a>(context: &'a NodeContext, state: &'a State) -> StandbyRules<'a> {
    StandbyRules { state, me: context.node_id(), boot: &context.this.boot, now: boot_now() }
}

/// Takes the steps that are due, until the node ends.
pub(crate) async fn tend_copies(context: Arc<NodeContext>) {
    while !*context.wakeups.stopping.borrow() {
        let shared = context.clone();
        let has_copies = spawn_blocking(move || start_due_steps(&shared)).await.unwrap_or_default();
        sleep_until(next_tick(if has_copies { BUSY_INTERVAL } else { IDLE_INTERVAL })).await;
    }
}

fn start_due_steps(context: &Arc<NodeContext>) -> bool {
    let state = context.applied_state();
    let rules = rules_now(context, &state);
    let stored = list_stored_slots(&context.local_work.layout);
    let slots: BTreeSet<&SlotId> = rules.list_assigned().chain(&stored).collect();
    for &slot in &slots {
        let standby = context.local_work.standby_slot(slot);
        let held = standby.store.find_copy().map(|copy| copy.record);
        if held.as_ref().is_some_and(|held| rules.find_new_loss(slot, held).is_some()) {
            // A failover may be waiting for this report.
            context.local_work.runtime.block_on(look_once(context));
        }
        let growth = *lock(&standby.growth);
        let is_due =
            rules.choose_step(slot, held.as_ref(), growth, context.leases.current().as_ref()).is_some();
        let mut attempts = lock(&standby.attempts);
        if is_due && attempts.running_since.is_none() && attempts.retry_at <= rules.now {
            attempts.running_since = Some(rules.now);
            context.local_work.runtime.spawn(run_step(context.clone(), slot.clone()));
        }
    }
    !slots.is_empty()
}

async fn run_step(context: Arc<NodeContext>, slot: SlotId) {
    let _permit = FETCH_PERMITS.acquire().await;
    let shared = context.clone();
    let own_slot = slot.clone();
    let outcome = spawn_blocking(move || take_step(&shared, &own_slot)).await;
    record_outcome(&context, &slot, outcome.unwrap_or_else(|panic| Err(panic.into())));
    look_once(&context).await;
}

fn record_outcome(context: &NodeContext, slot: &SlotId, outcome: anyhow::Result<()>) {
    let standby = context.local_work.standby_slot(slot);
    let mut attempts = lock(&standby.attempts);
    let earlier = std::mem::take(&mut *attempts);
    let Err(error) = outcome else {
        // Giving up the copy of a slot that has gone to another standby does not show that this node could store one.
        let is_assigned = context.applied_state().standby_nodes(slot).contains(context.node_id());
        attempts.unfit_until = if is_assigned { None } else { earlier.unfit_until };
        return;
    };
    let why: String = clean_line(&format!("{error:#}")).chars().take(MAX_FAILURE_CHARS).collect();
    if earlier.last_error.as_ref() != Some(&why) {
        tracing::warn!(%slot, "cannot update the standby copy: {why}");
    }
    let every = context.applied_state().standby_policy(slot).map_or(LAST_RETRY, |policy| policy.every);
    let delay = Millis(FIRST_RETRY.0 << earlier.failures.min(16)).min(every.clamp(FIRST_RETRY, LAST_RETRY));
    let failures = earlier.failures.saturating_add(1);
    let is_unfit = failures >= REPORTED_FAILURES && is_fault_of_own_disk(&error);
    let unfit_until = if is_unfit { Some(boot_now() + UNFIT_FOR) } else { earlier.unfit_until };
    *attempts = CopyAttempts {
        running_since: None,
        progress: None,
        failures,
        last_error: Some(why),
        retry_at: boot_now() + delay,
        unfit_until,
    };
}

/// Chooses the step again, because State may have changed while this task waited for its turn.
fn take_step(context: &Arc<NodeContext>, slot: &SlotId) -> anyhow::Result<()> {
    let standby = context.local_work.standby_slot(slot);
    let state = context.applied_state();
    let held = standby.store.read_copy()?.map(|copy| copy.record);
    let growth = *lock(&standby.growth);
    match rules_now(context, &state).choose_step(
        slot,
        held.as_ref(),
        growth,
        context.leases.current().as_ref(),
    ) {
        None => Ok(()),
        Some(StandbyStep::Refresh(home)) => refresh_copy(context, slot, home, &standby.store),
        // The newest data do not continue a copy that this node has refused to replace by them.
        Some(StandbyStep::Erase) if held.is_some() && standby.store.read_refusal()?.is_some() => {
            put_copy_aside(context, &standby.store)
        }
        Some(StandbyStep::Erase) => standby.store.erase(),
        Some(StandbyStep::PutAside) => put_copy_aside(context, &standby.store),
    }
}

fn put_copy_aside(context: &NodeContext, store: &StandbyStore) -> anyhow::Result<()> {
    let _no_scan = lock(&context.local_work.deleted.records);
    let Some(copy) = store.read_copy()? else { return Ok(()) };
    put_standby_aside(&context.local_work.layout, &copy.to_found_folder())
}

fn describe_mismatch(
    state: &State,
    slot: &SlotId,
    spare: &SpareFolder<'_>,
) -> anyhow::Result<Option<String>> {
    if let Some(stack) = state.stacks.get(&slot.service) {
        let emptied = spare.find_emptied_volume(|volume| {
            !stack.ledger.may_start_empty.contains(volume)
                && !state.list_volume_users(&slot.service, volume).is_empty()
        })?;
        if let Some(volume) = emptied {
            return Ok(Some(format!("has no file left in the volume {volume}")));
        }
    }
    Ok(spare.find_mismatch()?.map(|mismatch| match mismatch {
        Mismatch::Emptied => "is empty now".to_owned(),
        Mismatch::Unrelated => "has none of its earlier files".to_owned(),
    }))
}

/// Fails if the spare would replace data by an empty or unrelated folder, unless an operator has accepted that since
/// the first refusal. Even then the old copy is put aside, and not overwritten.
fn check_replacement(
    context: &NodeContext,
    slot: &SlotId,
    home: &DataHome,
    (store, spare): (&StandbyStore, &SpareFolder<'_>),
) -> anyhow::Result<()> {
    let state = context.applied_state();
    let Some(what) = describe_mismatch(&state, slot, spare)? else { return Ok(()) };
    let is_purged = store.read_copy()?.is_some_and(|copy| state.is_purged(slot, copy.record.generation));
    match store.read_refusal()?.filter(|(generation, _)| *generation == home.generation) {
        _ if is_purged => return Ok(()),
        Some((_, since)) if home.since > since => return put_copy_aside(context, store),
        Some(_) => {}
        None => spare.refuse(home.generation, home.since)?,
    }
    bail!(
        "the state folder on {} {what}, so the last copy with the data is kept. To return to that copy: quorate state \
         {slot} --use-copy {}. If the change was intended: {}",
        home.node,
        context.node_id(),
        rules_now(context, &state).describe_acceptance(slot)
    )
}

fn refresh_copy(
    context: &Arc<NodeContext>,
    slot: &SlotId,
    home: &DataHome,
    store: &StandbyStore,
) -> anyhow::Result<()> {
    let runtime = &context.local_work.runtime;
    let (account, _) = state_account(context, slot)?;
    let owners = FileOwners::load(&account);
    let reader = StateReader::for_this_host(&account, &owners);
    let mut spare = store.open_spare()?;
    let standby = context.local_work.standby_slot(slot);
    let doubt = context.applied_state().find_copy_doubt(slot, context.node_id());
    let suspect_since = doubt.filter(|doubt| doubt.is_suspect).map(|doubt| doubt.since);
    if suspect_since.is_some() && *lock(&standby.discarded_for) != suspect_since {
        spare.discard()?;
        *lock(&standby.discarded_for) = suspect_since;
    }
    let folder = &context.local_work.layout.standby_root();
    let earlier_bytes = store.find_copy().map(|copy| copy.record.bytes);
    let has_copy = earlier_bytes.is_some();
    let find_missing = || {
        let count = usize::from(!has_copy) + usize::from(spare.manifest().is_empty());
        IncomingCopies::new(context, slot, &home.node, folder.clone(), count)
    };
    let mut booking = Some(find_missing().make_room(context, None)?);
    if suspect_since.is_none() {
        let _else_everything_is_sent = spare.fill_from_copy(&reader);
    }
    if let Some(damage) = spare.scrub()? {
        tracing::warn!(%slot, "the standby copy is fetched again in full: {damage:#}");
    }
    let mut missing = Some(find_missing());
    let asked = rules_now(context, &context.applied_state()).begin_copy(slot, home.generation, wall_now());
    let check_wanted = || {
        ensure!(
            rules_now(context, &context.applied_state()).may_store(slot, &asked),
            "the copy is no longer wanted"
        );
        Ok(())
    };
    let mut answers = runtime.block_on(request_copy(context, slot, home, &spare.manifest()))?;
    let mut progress = CopyProgress::default();
    let mut percent = 0;
    let bytes = spare.receive(&owners, || {
        check_wanted()?;
        let next = runtime.block_on(async { timeout(STALL_TIMEOUT, answers.message()).await });
        let packet = next.context("the copy stalled")?.map_err(|status| anyhow!("{}", status.message()))?;
        let answer = decode_message(&packet.context("the copy ended early")?.body)?;
        if let StandbyAnswer::Piece(piece) = &answer
            && let Some(announced) = find_announced_size(piece)
            && let Some(missing) = missing.take()
        {
            drop(booking.take());
            booking = Some(missing.make_room(context, Some(announced))?);
        }
        if let StandbyAnswer::Piece(piece) = &answer {
            progress.add_piece(piece);
            // The second pass counts from zero again.
            percent = progress.percent().max(percent);
            lock(&standby.attempts).progress = (!has_copy).then(|| (percent, boot_now()));
        }
        Ok(answer)
    })?;
    let current_doubt = context.applied_state().find_copy_doubt(slot, context.node_id());
    ensure!(current_doubt == doubt, "the copy came into doubt while it was made");
    if doubt.is_some_and(|doubt| doubt.is_ahead) {
        put_copy_aside(context, store)?;
    }
    check_replacement(context, slot, home, (store, &spare))?;
    // From here on, the spare may be the folder of the suspect copy.
    *lock(&standby.discarded_for) = None;
    spare.commit(StandbyRecord { bytes, ..asked.clone() }, check_wanted)?;
    if let Some(doubt) = doubt {
        spare.discard()?;
        let renewal = DataChange::RenewCopy { node: context.node_id().clone(), since: doubt.since };
        ensure!(context.record_change(slot, renewal), "the cluster did not record the new copy");
    }
    *lock(&standby.growth) = FolderGrowth::between(earlier_bytes, bytes);
    let copy_ms = boot_now().duration_since(asked.asked_at).0;
    tracing::debug!(%slot, sent_bytes = progress.sent, copy_ms, "standby copy made");
    // The time that a long first copy took does not count against filling the spare.
    *lock(&standby.attempts) = CopyAttempts { running_since: Some(boot_now()), ..CopyAttempts::default() };
    // After the first copy there is no spare yet, and a move to this node would begin with it.
    let _repeated_before_the_next_copy = spare.fill_from_copy(&reader);
    Ok(())
}

async fn request_copy(
    context: &NodeContext,
    slot: &SlotId,
    home: &DataHome,
    manifest: &Bytes,
) -> anyhow::Result<Streaming<Packet>> {
    let state = context.applied_state();
    let source = state.nodes.get(&home.node).with_context(|| format!("{} is not known", home.node))?;
    let mut client = context.peers.clients.bulk_calls(&source.facts.api_address)?;
    let last = StandbyRequest::Send(slot.clone(), home.generation, true, state.copy_count(slot).last);
    let requests = split_manifest(manifest).map(StandbyRequest::Manifest).chain([last]);
    let packets: Vec<_> = requests.map(|request| encode_packet(&request)).collect();
    let answer =
        timeout(request_timeout(manifest), client.standby_copy(futures::stream::iter(packets))).await;
    let answer = answer.with_context(|| format!("{} does not answer", home.node))?;
    Ok(answer.map_err(|status| anyhow!("{}: {}", home.node, status.message()))?.into_inner())
}

/// Describes this node's copies for the leader, and stores each loss that has become known.
pub(super) fn report_copies(context: &NodeContext, state: &State) -> Vec<StandbyReport> {
    let report = |slot: &SlotId| {
        let standby = context.local_work.standby_slot(slot);
        // An error here also fails the next attempt to copy, which reports it.
        let is_refusing = matches!(standby.store.read_refusal(), Ok(Some(_)));
        let copy = standby.store.find_copy().map(|mut copy| {
            let rules = rules_now(context, state);
            if let Some(loss) = rules.find_new_loss(slot, &copy.record) {
                copy.record.loss = Some(loss);
                let _else_the_next_report_measures_a_longer_one = copy.save_record();
            }
            let mut described = rules.describe_copy(slot, &copy.record, copy.to_found_folder().report.path);
            if is_refusing {
                described.lag = rules.describe_held_lag(described.lag);
            }
            described
        });
        let attempts = lock(&standby.attempts);
        let failure =
            attempts.last_error.clone().filter(|_| is_refusing || attempts.failures >= REPORTED_FAILURES);
        let limit = state.standby_policy(slot).map(|policy| policy.overdue_after());
        // A first copy may take as long as it makes progress.
        let waiting_since = attempts.progress.map(|(_, at)| at).or(attempts.running_since);
        let overrun = limit.filter(|limit| waiting_since.is_some_and(|since| since + *limit < boot_now()));
        let failure =
            failure.or(overrun.map(|limit| format!("the current attempt has taken more than {limit}")));
        StandbyReport { slot: slot.clone(), copy, failure }
    };
    rules_now(context, state).list_assigned().map(report).collect()
}

/// Stages this node's spare folder of the slot as the start of a migration's first pass, and returns its manifest. The
/// complete copy stays, in case the source dies during the move.
pub(super) async fn stage_spare(
    context: Arc<NodeContext>,
    slot: SlotId,
    operation: OperationId,
) -> Option<Bytes> {
    let standby = context.local_work.standby_slot(&slot);
    // A copy that hangs, or a long snapshot, must not hold up a drain.
    let is_busy = || lock(&standby.attempts).running_since.is_some();
    let idle = async {
        while is_busy() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(STALL_TIMEOUT, idle).await.ok()?;
    let stage = move || {
        if context.applied_state().is_copy_suspect(&slot, context.node_id()) {
            return None;
        }
        let held = standby.store.find_copy().map(|copy| copy.record)?;
        let refill_at = rules_now(&context, &context.applied_state()).schedule_refill(&slot, &held);
        lock(&standby.attempts).retry_at = refill_at;
        let staging = open_staging(&context.local_work.layout).ok()?;
        let spare = standby.store.open_spare().ok()?;
        spare.move_to(&staging, &operation.to_string()).ok()
    };
    spawn_blocking(stage).await.ok()?
}
