//! Checks that no instance starts without the newest writes of its slot, unless `state.max_loss` or an operator's entry
//! in the log allowed that.

use quorate_model::data::{DataMark, MaxLoss};

use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::folders::Writes;
use crate::host::process::SimProcess;
use crate::invariants::data_history::DataHistory;

pub(super) fn check_start(
    history: &DataHistory,
    host: usize,
    process: &SimProcess,
    hosts: &[SimHost],
    ctx: &mut SimContext,
) -> CheckResult {
    let SimProcess { slot, token, found_writes, .. } = process;
    let may_lose_all = history.state.as_ref().is_some_and(|it| it.max_loss_of(&slot.service) == MaxLoss::All);
    let Some(history) = history.slots.get(slot).filter(|_| process.spec.state.dir.is_some()) else {
        return Ok(());
    };
    // Whether a start under an older token may happen at all is for the checkers of claims to say.
    let Some(newest) = history.newest.as_ref().filter(|newest| newest.token <= *token) else { return Ok(()) };
    if history.unrecorded.contains(token) {
        return Ok(());
    }
    // Whether an operator has accepted these data is checked in `copy_trust`.
    if ctx.copy_truth.is_reverted(slot, *found_writes) {
        return Ok(());
    }
    if *found_writes == newest.writes {
        ctx.count_event(CoverageEvent::StartsOnNewestData);
        return Ok(());
    }
    // The disk was wiped while the engine was restarting the instance, and nothing ties such a service to its folder.
    let is_wiped_in_place = may_lose_all
        && newest.token == *token
        && hosts[host].disk.folders.in_place.get(slot).is_none_or(|folder| folder.mark == DataMark::NONE)
        && *found_writes == Writes::default();
    if is_wiped_in_place
        || history.losses_allowed.range(..=*token).next_back().is_some_and(|allowed| *allowed > newest.token)
    {
        ctx.count_event(CoverageEvent::LossesAllowed);
        return Ok(());
    }
    Err(format!(
        "{slot}@{token} starts on {} with {found_writes}; {slot}@{} had made {} on {}",
        hosts[host].name, newest.token, newest.writes, hosts[newest.host].name
    ))
}
