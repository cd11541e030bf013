//! Selects the decisions that a view shows, and looks up what they foresee if nobody acts. Countdowns and next steps
//! take their times from here, so that they agree with the tables of choices.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::units::Millis;
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, Question};

use crate::context::ViewContext;
use crate::model::cluster::QuorumStatus;

/// When and where an instance of a lost node starts if nobody acts.
pub(super) struct ExpectedRestart<'a> {
    pub(super) node: &'a NodeId,
    pub(super) left: Millis,
    /// True if the lost node is powered off before that.
    pub(super) follows_fence: bool,
}

/// While the leader is in doubt, so are the verdicts that decisions rest on, and no choice could be committed.
pub(super) fn select_decisions<'a>(ctx: &ViewContext<'a>, quorum_status: &QuorumStatus) -> Vec<&'a Decision> {
    if quorum_status.is_electing() || ctx.find_silent_leader().is_some() {
        return Vec::new();
    }
    let is_founded = |decision: &&Decision| match &decision.question {
        Question::LostNode { node } | Question::MissingData { node, .. } => !ctx.is_doubt_second_hand(node),
        _ => true,
    };
    // A decision may have been worked out just before the quorum was lost.
    let is_current = |decision: &&Decision| quorum_status.quorum || decision.is_inferred;
    let all = ctx.input.decisions.iter().filter(|decision| !is_about_clone(ctx, &decision.question));
    all.filter(is_current).filter(is_founded).collect()
}

/// A clone that fails is made anew or deleted, so nobody is asked to decide anything about it.
fn is_about_clone(ctx: &ViewContext<'_>, question: &Question) -> bool {
    let is_of_clone = |service| ctx.state.find_clone_of(service).is_some();
    match question {
        Question::FailedRollout { service } | Question::Election { service } => is_of_clone(service),
        Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } => {
            slot.parse().is_ok_and(|slot: SlotId| ctx.state.find_clone_of(&slot.service).is_some())
        }
        Question::LostNode { .. } | Question::StuckDrain { .. } => false,
    }
}

/// Returns what follows if nothing is done about a lost node.
pub(super) fn find_wait_for_node<'a>(ctx: &ViewContext<'a>, lost: &NodeId) -> Option<&'a Choice> {
    let is_about =
        |decision: &&Decision| matches!(&decision.question, Question::LostNode { node } if node == lost);
    ctx.decisions.iter().copied().find(is_about)?.find_choice(&ChoiceAction::Wait)
}

pub(super) fn find_expected_restart<'a>(
    ctx: &ViewContext<'a>,
    slot: &SlotId,
    lost: &NodeId,
) -> Option<ExpectedRestart<'a>> {
    // For a service with a primary, an outcome describes the role and not the instance.
    if !ctx.can_decide() || ctx.state.primaries.contains_key(&slot.service) {
        return None;
    }
    let wait = find_wait_for_node(ctx, lost)?;
    let name = slot.to_string();
    let outcome = wait.outcomes.iter().find(|outcome| outcome.slot == name)?;
    let Comeback::Restarts { node, in_ms } = &outcome.comeback else { return None };
    let follows_fence = wait.powered_off_in_ms.is_some_and(|off| off <= *in_ms);
    Some(ExpectedRestart { node, left: *in_ms, follows_fence })
}
