//! Keeps this node's standby copies: fetches them, reports them, and gives them up. [`StandbyRules`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::ensure;
use quorate_backups::BackupNode;
use quorate_copies::progress::CopyProgress;
use quorate_copies::protocol::StandbyAnswer;
use quorate_copies::room::{find_announced_size, is_fault_of_own_disk};
use quorate_copies::standby_store::{StandbyStore, list_stored_slots};
use quorate_copies::standby_update::StandbyUpdate;
use quorate_host::data_folder::list_aside;
use quorate_host::emptied_copy::withdraw_mixed_copies;
use quorate_host::file_owners::FileOwners;
use quorate_host::lent_files::has_lent_files;
use quorate_host::lock::lock;
use quorate_host::slot_folders::put_standby_aside;
use quorate_host::system::{boot_now, wall_now};
use quorate_host::ticks::next_tick;
use quorate_model::ids::{Revision, SlotId};
use quorate_model::observation::TransferOutcome;
use quorate_model::standby::{CopyNumber, StandbyRecord, StandbyReport};
use quorate_model::text::clean_line;
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::{FolderGrowth, StandbyRules, StandbyStep};
use quorate_state::command::DataChange;
use quorate_state::{CopyDoubt, DataHome, OperationKind, State};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use super::copy_bases::{BasePurpose, find_base, release_lender};
use super::copy_checks::IncomingCopies;
use super::deleted_data::look_once;
use super::emptied_data::keep_emptied;
use super::standby_request::StandbyAnswers;
use super::state_transfer::state_account;
use crate::context::NodeContext;
use crate::context::standby_work::CopyAttempts;

/// The time between two looks at the copies, while the node has some and while it has none.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// While State stays the same, the disk is searched for copies to give up only this often.
const SEARCH_INTERVAL: Millis = Millis(10_000);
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
    let shared = context.clone();
    spawn_blocking(move || finish_interrupted_updates(&shared));
    let searched = Arc::new(Mutex::new(None));
    while !*context.wakeups.stopping.borrow() {
        let shared = context.clone();
        let searched = searched.clone();
        let has_copies =
            spawn_blocking(move || start_due_steps(&shared, &mut lock(&searched))).await.unwrap_or_default();
        sleep_until(next_tick(if has_copies { BUSY_INTERVAL } else { IDLE_INTERVAL })).await;
    }
}

/// Applies the journals that an earlier process has left, so that a failover does not have to. Then checks the saved copies
/// of emptied data.
fn finish_interrupted_updates(context: &NodeContext) {
    for slot in list_stored_slots(&context.local_work.layout) {
        let standby = context.local_work.standby_slot(&slot);
        if let Err(error) = standby.store.read_copy().map(drop) {
            tracing::warn!(%slot, "the standby copy cannot be used: {error}");
        }
    }
    let layout = &context.local_work.layout;
    for slot in BTreeSet::from_iter(list_aside(layout).0.into_iter().map(|(_, left)| left.slot)) {
        if let Err(error) = withdraw_mixed_copies(layout, &slot) {
            tracing::warn!(%slot, "cannot check the saved copies of emptied data: {error:#}");
        }
    }
}

/// `searched` says when the disk last had nothing but assigned copies.
fn start_due_steps(context: &Arc<NodeContext>, searched: &mut Option<(Revision, BootMs)>) -> bool {
    let state = context.applied_state();
    let rules = rules_now(context, &state);
    let mut stored = Vec::new();
    if searched.is_none_or(|(revision, at)| revision != state.revision || at + SEARCH_INTERVAL <= rules.now) {
        stored = list_stored_slots(&context.local_work.layout);
        stored.retain(|slot| !state.standby_nodes(slot).contains(context.node_id()));
        *searched = stored.is_empty().then_some((state.revision, rules.now));
    }
    let slots: BTreeSet<&SlotId> = rules.list_assigned().chain(&stored).collect();
    for &slot in &slots {
        let standby = context.local_work.standby_slot(slot);
        let held = standby.store.recall_record();
        if held.as_ref().is_some_and(|held| rules.find_new_loss(slot, held).is_some()) {
            // A failover may be waiting for this report.
            context.local_work.runtime.block_on(look_once(context));
        }
        let growth = *lock(&standby.growth);
        let is_due = standby.store.is_stuck()
            || rules.choose_step(slot, held.as_ref(), growth, context.leases.current().as_ref()).is_some();
        // A move makes the first copy itself, or stages one beside which another may not fit.
        let is_due =
            is_due && (held.is_some() || stored.contains(slot) || !is_moving_here(context, &state, slot));
        let mut attempts = lock(&standby.attempts);
        if is_due && attempts.running_since.is_none() && attempts.retry_at <= rules.now {
            attempts.running_since = Some(rules.now);
            context.local_work.runtime.spawn(run_step(context.clone(), slot.clone()));
        }
    }
    !slots.is_empty()
}

fn is_moving_here(context: &NodeContext, state: &State, slot: &SlotId) -> bool {
    lock(&context.local_work.transfers).values().any(|transfer| {
        let open = state.operations.get(&transfer.operation).filter(|operation| operation.ended.is_none());
        let kind = open.map(|operation| &operation.kind);
        !matches!(transfer.outcome, Some(TransferOutcome::Failed(_)))
            && matches!(kind, Some(OperationKind::Migration(migration)) if migration.slot == *slot)
    })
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
    let held = standby.store.read_record()?;
    let growth = *lock(&standby.growth);
    match rules_now(context, &state).choose_step(
        slot,
        held.as_ref(),
        growth,
        context.leases.current().as_ref(),
    ) {
        // If the source has died, no update comes that would make the copy usable again.
        None if standby.store.is_stuck() => Ok(standby.store.read_copy().map(drop)?),
        None => Ok(()),
        Some(StandbyStep::Refresh(home)) => refresh_copy(context, slot, home, &standby.store).map(drop),
        // The newest data do not continue a copy that an earlier release has refused to replace by them.
        Some(StandbyStep::Erase) if held.is_some() && standby.store.was_refused()? => {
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

/// Brings the copy up to date, and returns how many bytes of files were sent.
pub(super) fn refresh_copy(
    context: &Arc<NodeContext>,
    slot: &SlotId,
    home: &DataHome,
    store: &StandbyStore,
) -> anyhow::Result<u64> {
    fetch_copy(context, slot, home, store).map_err(|error| release_lender(context, slot, error))
}

/// Begins an update with the best folder and manifest to build on.
fn prepare_update<'a>(
    context: &NodeContext,
    slot: &SlotId,
    store: &'a StandbyStore,
    doubt: Option<CopyDoubt>,
) -> anyhow::Result<StandbyUpdate<'a>> {
    let mut update = store.begin_update()?;
    if doubt.is_some_and(|doubt| doubt.is_ahead) {
        update.begin_beside_copy();
    }
    if doubt.is_some_and(|doubt| doubt.is_suspect) {
        update.hash_folder()?;
    } else if let Some(damage) = update.inspect()? {
        tracing::warn!(%slot, "the standby copy is compared with its source in full: {damage:#}");
    }
    if update.is_first_copy()
        && !update.has_base()
        && let Some((holder, name)) = find_base(context, slot, BasePurpose::Standby)?
    {
        update.adopt(&holder, &name)?;
    }
    Ok(update)
}

fn fetch_copy(
    context: &Arc<NodeContext>,
    slot: &SlotId,
    home: &DataHome,
    store: &StandbyStore,
) -> anyhow::Result<u64> {
    let (account, _) = state_account(context, slot)?;
    let owners = FileOwners::load(&account);
    let standby = context.local_work.standby_slot(slot);
    let doubt = context.applied_state().find_copy_doubt(slot, context.node_id());
    let mut update = prepare_update(context, slot, store, doubt)?;
    let earlier_bytes = store.find_copy().map(|copy| copy.record.bytes);
    let has_copy = earlier_bytes.is_some();
    let folder = context.local_work.layout.standby_root();
    // What a base lacks has to fit too. The size of borrowed files does not tell how much that is.
    let base = update.measure_base()?.filter(|_| !has_lent_files(&context.local_work.layout, slot));
    let count = usize::from(base.is_some() || !update.has_base());
    let incoming =
        IncomingCopies::new(context, slot, &home.node, folder, count).building_on(base.unwrap_or_default());
    let mut booking = Some(incoming.make_room(context, None)?);
    let mut missing = Some(incoming);
    let asked = rules_now(context, &context.applied_state()).begin_copy(slot, home.generation, wall_now());
    let check_wanted = || {
        ensure!(
            rules_now(context, &context.applied_state()).may_store(slot, &asked),
            "the copy is no longer wanted"
        );
        Ok(())
    };
    let mut answers = StandbyAnswers::request(context, slot, home, &mut update)?;
    let mut frozen_after = Millis(0);
    let mut number = 0;
    let mut progress = CopyProgress::default();
    let mut percent = 0;
    let bytes = update.receive(&owners, || {
        check_wanted()?;
        let answer = answers.read_answer()?;
        if let StandbyAnswer::Number(counted) = &answer {
            number = *counted;
        }
        if let StandbyAnswer::FrozenAfter(span) = &answer {
            frozen_after = boot_now().duration_since(asked.asked_at).min(*span);
        }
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
    keep_emptied(context, slot, store, &update)?;
    // The copy has every write from before its freeze, so its age counts from there.
    let asked_at = asked.asked_at + frozen_after;
    let taken_at = asked.taken_at + frozen_after;
    update.commit(StandbyRecord { bytes, asked_at, taken_at, number, ..asked.clone() }, check_wanted)?;
    if let Some(doubt) = doubt {
        let renewal = DataChange::RenewCopy { node: context.node_id().clone(), since: doubt.since };
        ensure!(context.record_change(slot, renewal), "the cluster did not record the new copy");
    }
    super::copy_ages::note_time(store, &context.this.boot);
    *lock(&standby.growth) = FolderGrowth::between(earlier_bytes, bytes);
    let copy_ms = boot_now().duration_since(asked.asked_at).0;
    tracing::debug!(%slot, sent_bytes = answers.network_bytes, copy_ms, "standby copy made");
    Ok(progress.sent)
}

/// The numbers of all copies on this node. A recovery may have forgotten that it is their standby.
pub(super) fn list_copy_numbers(context: &NodeContext) -> BTreeMap<SlotId, CopyNumber> {
    let read_number = |slot: SlotId| {
        let record = context.local_work.standby_slot(&slot).store.read_record().ok()??;
        Some((slot, record.copy_number()?))
    };
    list_stored_slots(&context.local_work.layout).into_iter().filter_map(read_number).collect()
}

/// Describes this node's copies for the leader, and stores each loss that has become known.
pub(super) fn report_copies(context: &NodeContext, state: &State) -> Vec<StandbyReport> {
    let report = |slot: &SlotId| {
        let standby = context.local_work.standby_slot(slot);
        let copy = standby.store.find_copy().map(|mut copy| {
            let rules = rules_now(context, state);
            if let Some(loss) = super::copy_ages::find_new_loss(rules, slot, &copy) {
                let _else_the_next_report_measures_a_longer_one = standby.store.save_loss(&copy.record, loss);
                copy.record.loss = Some(loss);
            }
            rules.describe_copy(slot, &copy.record, copy.to_found_folder().report.path)
        });
        let attempts = lock(&standby.attempts);
        let failure = attempts.last_error.clone().filter(|_| attempts.failures >= REPORTED_FAILURES);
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
