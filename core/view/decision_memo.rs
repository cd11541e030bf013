//! Keeps the planner's decisions from one computation to the next. Working them out takes too long to repeat it for
//! every view, so a view shows those that are still true, with their times brought up to its own moment.

use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::units::{BootMs, Millis};
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, Question, WriteLoss};
use quorate_state::{Operation, OperationKind, State};

/// Reports change without a change of State, so no decision is shown for longer than this.
const MAX_SHOWN_AGE: Millis = Millis(30_000);

/// What a node knows at one moment, reduced to the parts whose change may change its decisions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DecisionSource {
    state_hash: u64,
    /// The nodes that are suspect or lost, sorted by name.
    doubted: Vec<NodeId>,
    /// The nodes on the viewer's side, if there is a partition.
    own_side: Vec<NodeId>,
    leader: Option<NodeId>,
    has_waits: bool,
}

impl DecisionSource {
    /// `has_waits` is true if the leader reports that anything waits.
    pub fn new(state: &State, observed: &Observed, verdicts: &Verdicts, has_waits: bool) -> Self {
        let doubted = verdicts.nodes.iter().filter(|(_, verdict)| **verdict != NodeVerdict::Alive);
        let own_side = verdicts.sides.iter().find(|side| side.mine && verdicts.sides.len() > 1);
        Self {
            state_hash: state.decision_hash(),
            doubted: doubted.map(|(node, _)| node.clone()).collect(),
            own_side: own_side.map(|side| side.nodes.clone()).unwrap_or_default(),
            leader: observed.raft.leader.clone(),
            has_waits,
        }
    }

    fn doubts(&self, node: &NodeId) -> bool {
        self.doubted.binary_search(node).is_ok()
    }
}

/// The decisions of one computation, with what they were computed from.
#[derive(Debug, Default)]
pub struct DecisionMemo {
    source: DecisionSource,
    made_at: BootMs,
    /// `None` if there are no decisions, so that a calm node holds on to no old State.
    state: Option<Arc<State>>,
    decisions: Vec<Decision>,
}

impl DecisionMemo {
    pub fn new(source: DecisionSource, made_at: BootMs, state: Arc<State>, decisions: Vec<Decision>) -> Self {
        Self { source, made_at, state: (!decisions.is_empty()).then_some(state), decisions }
    }

    pub fn is_empty(&self) -> bool {
        self.decisions.is_empty()
    }

    /// True if the decisions should be computed again. Age alone counts only while something is wrong.
    pub fn is_due(&self, source: &DecisionSource, now: BootMs, max_age: Millis) -> bool {
        let is_troubled = !self.decisions.is_empty() || !source.doubted.is_empty() || source.has_waits;
        *source != self.source || (is_troubled && now.duration_since(self.made_at) >= max_age)
    }

    /// True if a view would have to omit a decision, because what it is about has changed.
    pub fn has_outdated(&self, state: &State, source: &DecisionSource) -> bool {
        self.decisions.iter().any(|decision| !self.is_still_true(decision, state, source))
    }

    /// Returns the decisions that are still true, with their times counted from `now`.
    pub fn list_current(&self, state: &State, source: &DecisionSource, now: BootMs) -> Vec<Decision> {
        let age = now.duration_since(self.made_at);
        if age > MAX_SHOWN_AGE {
            return Vec::new();
        }
        let current = self.decisions.iter().filter(|decision| self.is_still_true(decision, state, source));
        current.map(|decision| age_decision(decision, state, age)).collect()
    }

    /// A busy cluster changes all the time, so only the records that the decision names are compared.
    fn is_still_true(&self, decision: &Decision, state: &State, source: &DecisionSource) -> bool {
        if *source == self.source {
            return true;
        }
        let Some(old) = self.state.as_deref() else { return false };
        let is_same_node = |node: &NodeId| {
            source.doubts(node) == self.source.doubts(node) && state.nodes.get(node) == old.nodes.get(node)
        };
        let is_same_service = |name: &ServiceName| {
            state.services.get(name) == old.services.get(name)
                && state.rollouts.get(name) == old.rollouts.get(name)
                && state.primaries.get(name) == old.primaries.get(name)
        };
        let is_same_slot = |name: &str| {
            name.parse::<SlotId>().is_ok_and(|slot| {
                state.slots.get(&slot) == old.slots.get(&slot)
                    && state.data.get(&slot) == old.data.get(&slot)
                    && is_same_service(&slot.service)
            })
        };
        let is_same_subject = match &decision.question {
            Question::LostNode { node } => {
                is_same_node(node) && find_last_fence(state, node) == find_last_fence(old, node)
            }
            Question::MissingData { slot, node } | Question::DisplacedData { slot, node } => {
                is_same_node(node) && is_same_slot(slot)
            }
            Question::StuckDrain { node, operation } => {
                is_same_node(node) && state.operations.get(operation) == old.operations.get(operation)
            }
            Question::FailedRollout { service } | Question::Election { service } => is_same_service(service),
        };
        let mut all_outcomes = decision.choices.iter().flat_map(|choice| &choice.outcomes);
        // Every choice lists the same instances.
        let mut first_outcomes = decision.choices.iter().take(1).flat_map(|choice| &choice.outcomes);
        is_same_subject
            && (&source.own_side, &source.leader) == (&self.source.own_side, &self.source.leader)
            && state.cluster.settings_changed == old.cluster.settings_changed
            && state.max_loss == old.max_loss
            && first_outcomes.all(|outcome| is_same_slot(&outcome.slot))
            && all_outcomes.all(|outcome| match &outcome.comeback {
                Comeback::Stays { node } | Comeback::Restarts { node, .. } => is_same_node(node),
                Comeback::Down { .. } => true,
            })
    }
}

fn find_last_fence<'a>(state: &'a State, node: &NodeId) -> Option<&'a Operation> {
    let mut newest_first = state.operations.values().rev();
    newest_first
        .find(|operation| matches!(&operation.kind, OperationKind::Fence(fence) if fence.node == *node))
}

/// Returns a decision as it is `age` later. Waiting has come closer to its end. Any other choice takes as long as before
/// from the moment at which it is taken, and loses the writes that were made meanwhile too.
fn age_decision(decision: &Decision, state: &State, age: Millis) -> Decision {
    let mut aged = decision.clone();
    let wait = decision.find_choice(&ChoiceAction::Wait);
    let absent_node = match &decision.question {
        Question::LostNode { node } | Question::MissingData { node, .. } => Some(node),
        _ => None,
    };
    for choice in &mut aged.choices {
        if let Some(wait) = wait {
            count_down(choice, wait, age);
        }
        let is_waiting = choice.action == ChoiceAction::Wait;
        for outcome in &mut choice.outcomes {
            // The loss of a wait that ends by itself already includes the writes until that end.
            let has_fixed_end = is_waiting && matches!(outcome.comeback, Comeback::Restarts { .. });
            if let WriteLoss::UpTo { ms } = &mut outcome.loss
                && !has_fixed_end
                && absent_node.is_some_and(|node| may_still_write(state, &outcome.slot, node))
            {
                *ms = *ms + age;
                outcome.expected_loss_ms = outcome.expected_loss_ms.map(|span| span + age);
            }
        }
    }
    aged
}

/// Shortens the times of a choice that was no slower than waiting, so that it does not become slower.
fn count_down(choice: &mut Choice, wait: &Choice, age: Millis) {
    let shorten = |own: &mut Millis, of_wait: Millis| {
        if *own <= of_wait {
            *own = (*own).min(of_wait - age);
        }
    };
    if let (Some(own), Some(of_wait)) = (&mut choice.powered_off_in_ms, wait.powered_off_in_ms) {
        shorten(own, of_wait);
    }
    for (outcome, waited) in choice.outcomes.iter_mut().zip(&wait.outcomes) {
        if let (Comeback::Restarts { in_ms: own, .. }, Comeback::Restarts { in_ms: of_wait, .. }) =
            (&mut outcome.comeback, &waited.comeback)
        {
            shorten(own, *of_wait);
        }
    }
}

fn may_still_write(state: &State, slot: &str, node: &NodeId) -> bool {
    let record = slot.parse::<SlotId>().ok().and_then(|slot| state.slots.get(&slot));
    record.is_some_and(|record| record.claims.iter().any(|claim| claim.node == *node))
}
