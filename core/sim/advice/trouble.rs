//! Checks that advice ends the trouble that it was given for: its purpose is reached, and it is not given any more. It
//! may instead lead to other advice, as when a refusal names a step that has to come first.

use quorate_model::ids::Revision;
use quorate_model::project_database::DatabaseVersion;
use quorate_state::command::{JobAction, Proposal};
use quorate_state::plan_report::Subject;
use quorate_state::{Act, FencePhase, OperationKind, Rejection, Reply, SlotData, State};

use super::reading::{PieceOfAdvice, Reading, read_refusal};
use crate::operator::newest_state;
use crate::world::SimWorld;

/// Longer than any wait that ends by itself in a world without faults.
const PATIENCE_US: u64 = 40_000_000;

pub(super) enum Progress {
    Awaited,
    Ended,
    LedOn,
    Failed(String),
}

#[derive(Clone)]
pub(super) struct FollowedAdvice {
    pub(super) piece: PieceOfAdvice,
    request: Option<usize>,
    pub(super) since_us: u64,
    /// The data that the act is about, as they were before.
    data: Option<AdvisedData>,
}

#[derive(Clone, PartialEq)]
struct AdvisedData {
    record: SlotData,
    is_reverted: bool,
    chosen_database: Option<DatabaseVersion>,
    /// True if a choice of a backup still waits for its node.
    has_open_restore: bool,
}

impl FollowedAdvice {
    pub(super) fn new(piece: PieceOfAdvice, request: Option<usize>, world: &SimWorld) -> Self {
        let data = find_data(&piece.act, world);
        Self { piece, request, since_us: world.ctx.now_us, data }
    }

    pub(super) fn judge(&self, world: &SimWorld, reading: &Reading) -> Progress {
        let act = &self.piece.act;
        let answer = self.request.and_then(|request| world.operator.all_requests()[request].answer.as_ref());
        if self.request.zip(answer).is_some_and(|(request, answer)| !read_refusal(request, answer).is_empty())
        {
            return Progress::LedOn;
        }
        let result = answer.map(|answer| &answer.result);
        // The node's record changed while the operator typed, so the advice is read again.
        if matches!(result, Some(Err(Rejection::Stale { .. }))) {
            return Progress::LedOn;
        }
        // These promise only another attempt, which fails again if the program or the device is broken.
        let is_attempt = matches!(
            act,
            Act::Restart(_)
                | Act::Migrate(..)
                | Act::MigrateService(_)
                | Act::Fence(_)
                | Act::SteerJob(_, JobAction::Run)
        );
        // For other data, the same command is other advice: `--keep` first withdraws a choice, then accepts reverted
        // data, and then clears an alert.
        let is_repeated =
            reading.pieces.iter().any(|piece| piece.act == *act) && find_data(act, world) == self.data;
        let is_overdue = world.ctx.now_us >= self.since_us + PATIENCE_US;
        let is_unanswered = self.request.is_some() && answer.is_none() && !is_overdue;
        // An operator who has ordered a fence sees its attempt through, and does not start the host under it.
        if !is_overdue && reading.state.as_ref().is_some_and(|state| is_fence_under_way(act, state)) {
            return Progress::Awaited;
        }
        let complaint = match &reading.state {
            _ if is_attempt && matches!(result, Some(Ok(reply)) if *reply != Reply::Unchanged) => {
                return Progress::LedOn;
            }
            _ if is_repeated || is_unanswered => "it is still advised",
            None if !reading.pieces.is_empty() => return Progress::LedOn,
            None => "there is no quorum, and no advice",
            Some(state) if !is_purpose_reached(act, state, reading) => "its purpose is not reached",
            Some(state) if self.is_refused_again(world, state) => {
                "the command that got it is refused as before"
            }
            Some(_) => return Progress::Ended,
        };
        if is_overdue {
            return Progress::Failed(format!(
                "{act:?} ({}) was followed with the answer {result:?}, and {complaint}",
                self.piece.source
            ));
        }
        Progress::Awaited
    }

    fn is_refused_again(&self, world: &SimWorld, state: &State) -> bool {
        // A refusal may also advise doing something else instead of the command.
        let is_first_step = matches!(self.piece.act, Act::Unhold(_) | Act::Cancel(_) | Act::Start(_));
        let Some(refused) = self.piece.refused.filter(|_| is_first_step) else { return false };
        let request = &world.operator.all_requests()[refused];
        let again = Proposal { request_id: None, ..request.proposal.clone() };
        let applied = state.clone().apply(Revision(state.revision.0 + 1), &[again]);
        applied.answers.first().map(|answer| &answer.result)
            == request.answer.as_ref().map(|answer| &answer.result)
    }
}

fn is_fence_under_way(act: &Act, state: &State) -> bool {
    let Act::Fence(node) = act else { return false };
    state.operations.values().any(|operation| {
        matches!(&operation.kind, OperationKind::Fence(fence)
            if fence.node == *node && matches!(fence.phase, FencePhase::Requested | FencePhase::Running))
    })
}

fn find_data(act: &Act, world: &SimWorld) -> Option<AdvisedData> {
    let (Act::UseCopy(slot, ..)
    | Act::Restore(slot, _)
    | Act::StartEmpty(slot)
    | Act::KeepData(slot)
    | Act::UseDatabase(slot, _)
    | Act::AcceptSteps(slot)) = act
    else {
        return None;
    };
    let state = newest_state(&world.hosts, &world.ctx)?;
    Some(AdvisedData {
        record: state.data.get(slot)?.clone(),
        is_reverted: state.find_reverted_home(slot).is_some(),
        chosen_database: state.find_wanted_database(slot),
        has_open_restore: state.find_open_restore(slot).is_some(),
    })
}

fn is_purpose_reached(act: &Act, state: &State, reading: &Reading) -> bool {
    match act {
        // A host that has rebooted beside its clone votes again, but stays lost until the operator follows the alert.
        Act::BringBack(node) | Act::Rejoin(node) => {
            let is_attest_advised = reading.pieces.iter().any(|piece| piece.act == Act::Attest(node.clone()));
            state.nodes.get(node).is_none_or(|record| !record.is_lost())
                || (state.second_host(node).is_some() && is_attest_advised)
        }
        // A host that was taken for a clone rejoins at once, and gets new claims.
        Act::Attest(node) => {
            let is_back = state.second_host(node).is_none()
                && state.nodes.get(node).is_some_and(|record| !record.is_lost());
            is_back || state.claims_on_node(node).next().is_none()
        }
        // The start may need more than data, such as a proof. Then `why` has to say so.
        Act::UseCopy(slot, ..) | Act::Restore(slot, _) | Act::StartEmpty(slot) => {
            state.data.get(slot).is_none_or(|data| data.choice.is_none())
                || !state.is_slot_wanted(slot)
                || reading.waiting.contains(&Subject::Slot(slot.clone()))
        }
        _ => true,
    }
}
