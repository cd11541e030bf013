//! Finds the planner's decision that a dialog or a subject is about. A view has only a few decisions, and a view of an
//! older node has none.

use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, DownCause, Question};
use quorate_view::{ClusterView, InstanceView, NodeState, OperationKindView};

fn list_decisions(view: &ClusterView) -> impl Iterator<Item = &Decision> {
    view.decisions.iter().map(AsRef::as_ref)
}

/// Returns the decision that offers this action, or else one about the same node, instance or service.
pub fn find_for_action<'a>(view: &'a ClusterView, action: &ChoiceAction) -> Option<&'a Decision> {
    let offering = list_decisions(view).find(|decision| decision.find_choice(action).is_some());
    offering.or_else(|| match action {
        ChoiceAction::Fence { node } | ChoiceAction::Attest { node } => find_for_lost_node(view, node),
        ChoiceAction::UseCopy { slot, .. }
        | ChoiceAction::RestoreBackup { slot, .. }
        | ChoiceAction::StartEmpty { slot }
        | ChoiceAction::KeepData { slot } => find_for_data(view, slot),
        ChoiceAction::RollBack { service } => {
            find_for_question(view, &Question::FailedRollout { service: service.clone() })
        }
        ChoiceAction::ForcePrimary { slot } => {
            find_for_question(view, &Question::Election { service: service_of(slot)? })
        }
        ChoiceAction::Wait
        | ChoiceAction::BringBack { .. }
        | ChoiceAction::Uncordon { .. }
        | ChoiceAction::StopService { .. } => None,
    })
}

/// Returns the choice that carries out this action, if any decision offers it.
pub fn find_offered<'a>(view: &'a ClusterView, action: &ChoiceAction) -> Option<&'a Choice> {
    list_decisions(view).find_map(|decision| decision.find_choice(action))
}

pub fn find_for_node<'a>(view: &'a ClusterView, name: &NodeId) -> Option<&'a Decision> {
    list_decisions(view).find(|decision| node_of(&decision.question) == Some(name))
}

/// Returns the decision about a service, or else the most urgent one that affects an instance of it.
pub fn find_for_service<'a>(view: &'a ClusterView, name: &ServiceName) -> Option<&'a Decision> {
    find_for_instances(view, name, |slot| service_of(slot).as_ref() == Some(name))
}

/// Returns the decision about an instance, or else the most urgent one that affects it.
pub fn find_for_instance<'a>(view: &'a ClusterView, instance: &InstanceView) -> Option<&'a Decision> {
    find_for_instances(view, &instance.service, |slot| slot == instance.slot)
}

/// Returns the decision about an operation that has not ended.
pub fn find_for_operation(view: &ClusterView, id: OperationId) -> Option<&Decision> {
    let operation = view.operations.get(&id).filter(|operation| operation.result.is_none())?;
    let drain = operation.parent.unwrap_or(id);
    match operation.kind {
        OperationKindView::Drain | OperationKindView::Migration => list_decisions(view).find(
            |decision| matches!(decision.question, Question::StuckDrain { operation, .. } if operation == drain),
        ),
        OperationKindView::Rollout => {
            find_for_question(view, &Question::FailedRollout { service: operation.target.parse().ok()? })
        }
        OperationKindView::Fence => find_for_lost_node(view, &operation.target.parse().ok()?),
        OperationKindView::Other => None,
    }
}

/// Lists the instances that stay down without the data on this node.
pub fn list_data_waits<'a>(view: &'a ClusterView, name: &NodeId) -> Vec<&'a str> {
    let is_about_node = |decision: &&Decision| matches!(&decision.question, Question::LostNode { node } | Question::MissingData { node, .. } if node == name);
    let waits = list_decisions(view)
        .filter(is_about_node)
        .filter_map(|decision| decision.find_choice(&ChoiceAction::Wait));
    let mut instances: Vec<&str> = waits
        .flat_map(|wait| &wait.outcomes)
        .filter(|outcome| outcome.comeback == Comeback::Down { until: DownCause::Data })
        .map(|outcome| outcome.slot.as_str())
        .collect();
    instances.sort_unstable();
    instances.dedup();
    instances
}

fn find_for_instances<'a>(
    view: &'a ClusterView,
    name: &ServiceName,
    is_meant: impl Fn(&str) -> bool,
) -> Option<&'a Decision> {
    let is_asked_about = |decision: &&Decision| match &decision.question {
        Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } => is_meant(slot),
        Question::FailedRollout { service } | Question::Election { service } => service == name,
        Question::LostNode { .. } | Question::StuckDrain { .. } => false,
    };
    let is_affected = |decision: &&Decision| {
        decision
            .choices
            .first()
            .is_some_and(|choice| choice.outcomes.iter().any(|outcome| is_meant(&outcome.slot)))
    };
    list_decisions(view).find(is_asked_about).or_else(|| list_decisions(view).find(is_affected))
}

fn find_for_data<'a>(view: &'a ClusterView, instance: &str) -> Option<&'a Decision> {
    list_decisions(view).find(|decision| {
        matches!(
            &decision.question,
            Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } if slot == instance
        )
    })
}

fn find_for_question<'a>(view: &'a ClusterView, question: &Question) -> Option<&'a Decision> {
    list_decisions(view).find(|decision| decision.question == *question)
}

/// Returns the decision about a lost node, or else about an instance that waits for its data there.
fn find_for_lost_node<'a>(view: &'a ClusterView, name: &NodeId) -> Option<&'a Decision> {
    find_for_question(view, &Question::LostNode { node: name.clone() }).or_else(|| {
        // Data can also be out of reach on a node that is alive. Fencing that node costs more than such a table shows.
        if view.nodes.get(name)?.state < NodeState::Lost {
            return None;
        }
        list_decisions(view)
            .find(|decision| matches!(&decision.question, Question::MissingData { node, .. } if node == name))
    })
}

fn node_of(question: &Question) -> Option<&NodeId> {
    match question {
        Question::LostNode { node }
        | Question::MissingData { node, .. }
        | Question::DisplacedData { node, .. }
        | Question::StuckDrain { node, .. } => Some(node),
        Question::FailedRollout { .. } | Question::Election { .. } => None,
    }
}

fn service_of(slot: &str) -> Option<ServiceName> {
    slot.parse::<SlotId>().ok().map(|slot| slot.service)
}
