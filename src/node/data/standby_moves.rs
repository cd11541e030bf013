//! Moves data to their standby without a second folder: the passes update the standby copy, and the instance takes it.
//!
//! # Safety
//!
//! The source may die at any moment of the move, so the copy has to stay one that a failover can start on. The first
//! pass is therefore an ordinary copy with a freeze. The last one reads a folder that nothing writes to any more, and
//! its record says that it lacks nothing. The copy leaves the store only when the new generation is prepared.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_copies::progress::CopyProgress;
use quorate_copies::protocol::{StandbyAnswer, StatePiece};
use quorate_copies::room::NoRoom;
use quorate_host::file_owners::FileOwners;
use quorate_host::lock::lock;
use quorate_host::system::{boot_now, wall_now};
use quorate_model::effect::FetchState;
use quorate_model::standby::StandbyRecord;
use quorate_model::units::Millis;
use quorate_reconcile::StandbyRules;
use quorate_state::{DataHome, OperationKind, PASS_RUNNING, State};

use super::emptied_data::keep_emptied;
use super::pass_stream::PassStream;
use super::standby_copies::refresh_copy;
use super::state_transfer::state_account;
use crate::context::NodeContext;
use crate::context::standby_work::StandbySlot;

const TURN_INTERVAL: Duration = Duration::from_millis(10);
/// A first copy is silent while it duplicates and hashes its base, but one that hangs must not hold up a move for good.
const LONGEST_SILENCE: Millis = Millis(30 * 60_000);

/// Keeps the regular copies of a slot from starting.
struct MoveTurn<'a>(&'a StandbySlot);

impl<'a> MoveTurn<'a> {
    fn take(standby: &'a StandbySlot, rules: StandbyRules<'_>, held: &StandbyRecord) -> anyhow::Result<Self> {
        let deadline = rules.limit_wait_for_copy(held);
        loop {
            let mut attempts = lock(&standby.attempts);
            if attempts.running_since.is_none() {
                attempts.running_since = Some(boot_now());
                return Ok(Self(standby));
            }
            drop(attempts);
            ensure!(boot_now() < deadline, "an earlier update is still running");
            std::thread::sleep(TURN_INTERVAL);
        }
    }
}

impl Drop for MoveTurn<'_> {
    fn drop(&mut self) {
        lock(&self.0.attempts).running_since = None;
    }
}

fn read_rules<'a>(context: &'a NodeContext, state: &'a State) -> StandbyRules<'a> {
    StandbyRules { state, me: context.node_id(), boot: &context.this.boot, now: boot_now() }
}

/// Waits for this node's first standby copy, or continues it, because the disk may not hold a staged copy beside it.
pub(super) fn finish_first_copy(context: &Arc<NodeContext>, fetch: &FetchState) -> anyhow::Result<()> {
    let slot = &fetch.slot;
    let standby = context.local_work.standby_slot(slot);
    let _turn = loop {
        let state = context.applied_state();
        let is_first_pass = state.operations.get(&fetch.operation).is_some_and(|operation| {
            fetch.pass == PASS_RUNNING
                || matches!(&operation.kind, OperationKind::Migration(migration) if migration.moves_only_data())
        });
        if !is_first_pass
            || !state.moves_into_standby_copy(slot, context.node_id())
            || standby.store.find_copy().is_some()
        {
            return Ok(());
        }
        let is_open = state.operations.get(&fetch.operation).is_some_and(|it| it.ended.is_none());
        ensure!(is_open, "the move has ended");
        let mut attempts = lock(&standby.attempts);
        let Some(since) = attempts.running_since else {
            attempts.running_since = Some(boot_now());
            break MoveTurn(&standby);
        };
        let active_at = attempts.progress.map_or(since, |(_, at)| at);
        drop(attempts);
        ensure!(boot_now() < active_at + LONGEST_SILENCE, "the first standby copy makes no progress");
        std::thread::sleep(10 * TURN_INTERVAL);
    };
    let state = context.applied_state();
    let may_copy = matches!(standby.store.read_record(), Ok(None))
        && !state.may_need_standby_copies(slot)
        && !context.local_work.layout.staging_dir(fetch.operation).exists();
    let Some(home) = state.data_home(slot).filter(|home| may_copy && home.node == fetch.from) else {
        return Ok(());
    };
    let copied = refresh_copy(context, slot, home, &standby.store);
    lock(&standby.attempts).progress = None;
    match copied {
        // A staged copy would not fit either, and its failure would cost the draft.
        Err(error) if error.is::<NoRoom>() && standby.store.has_draft() => return Err(error),
        Err(error) => tracing::warn!(%slot, "the move cannot finish the first standby copy: {error:#}"),
        Ok(_) => {}
    }
    Ok(())
}

/// Makes one pass of a move as an update of this node's standby copy. Returns the digest of the pass, or `None` if
/// there is no copy that the move could use. Blocks until the pass has ended.
pub(super) fn move_into_copy(
    context: &Arc<NodeContext>,
    fetch: &FetchState,
    state_dir: &str,
    progress: impl Fn(u64, u64),
) -> anyhow::Result<Option<String>> {
    let slot = &fetch.slot;
    let is_last = fetch.pass != PASS_RUNNING;
    let state = context.applied_state();
    if !state.moves_into_standby_copy(slot, context.node_id()) {
        return Ok(None);
    }
    let standby = context.local_work.standby_slot(slot);
    let find_held = || standby.store.find_copy().map(|copy| copy.record);
    let Some(held) = find_held() else { return Ok(None) };
    let _turn = MoveTurn::take(&standby, read_rules(context, &state), &held)?;
    // Both may have changed during the wait.
    let state = context.applied_state();
    let Some(held) = find_held() else { return Ok(None) };
    let source = read_rules(context, &state).find_move_source(slot, &held, fetch.pass);
    let Some(home) = source.filter(|home| home.node == fetch.from) else { return Ok(None) };
    // This check walks the whole copy, so it is made while no instance waits for it.
    let kind = state.operations.get(&fetch.operation).map(|operation| &operation.kind);
    if !is_last || matches!(kind, Some(OperationKind::Migration(migration)) if migration.moves_only_data()) {
        let copy = standby.store.read_copy()?.context("the copy is gone")?;
        if let Err(error) = copy.check_unchanged() {
            tracing::warn!(%slot, cause = %error.root_cause(), "the move does not use the standby copy");
            return Ok(None);
        }
    }
    let digest = if is_last {
        receive_last_pass(context, fetch, state_dir, home, progress)?
    } else {
        let sent = refresh_copy(context, slot, home, &standby.store)?;
        progress(sent, sent);
        String::new()
    };
    let held = find_held().context("the copy is gone")?;
    lock(&standby.attempts).retry_at = read_rules(context, &state).schedule_after_pass(slot, &held);
    Ok(Some(digest))
}

fn receive_last_pass(
    context: &NodeContext,
    fetch: &FetchState,
    state_dir: &str,
    home: &DataHome,
    progress: impl Fn(u64, u64),
) -> anyhow::Result<String> {
    let slot = &fetch.slot;
    let runtime = &context.local_work.runtime;
    let standby = context.local_work.standby_slot(slot);
    let owners = FileOwners::load(&state_account(context, slot)?.0);
    let mut update = standby.store.begin_update()?;
    let asked = read_rules(context, &context.applied_state()).begin_copy(slot, home.generation, wall_now());
    let check_wanted = || {
        let state = context.applied_state();
        let is_wanted = read_rules(context, &state).may_store(slot, &asked)
            && state.is_final_copy(slot, context.node_id(), &asked);
        ensure!(is_wanted, "the copy is no longer wanted");
        Ok(())
    };
    let mut stream = runtime.block_on(PassStream::open(context, fetch, state_dir, &update.manifest()))?;
    let mut counted = CopyProgress::default();
    let mut digest = String::new();
    let bytes = update.receive(&owners, || {
        check_wanted()?;
        // The store refuses this answer in the middle of a pass.
        let Some(piece) = runtime.block_on(stream.next_piece())? else { return Ok(StandbyAnswer::Complete) };
        if let StatePiece::End { digest: sent } = &piece {
            digest.clone_from(sent);
        }
        counted.add_piece(&piece);
        progress(counted.sent, counted.most());
        Ok(StandbyAnswer::Piece(piece))
    })?;
    keep_emptied(context, slot, &standby.store, &update)?;
    // This pass is not counted, so the copy keeps the number of the last one that was.
    let earlier = standby.store.read_record()?.filter(|held| held.generation == asked.generation);
    let number = earlier.map_or(0, |held| held.number);
    update.commit(StandbyRecord { bytes, number, ..asked.clone() }, check_wanted)?;
    Ok(digest)
}
