//! Describes each cause of waiting, and what happens next, in sentences for an operator on call.

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::plan_report::{Refusal, WaitCause, Waiting};
use quorate_state::{Act, Advice, advise};

use crate::context::ViewContext;
use crate::model::cluster::{EvidenceView, NextStepView, WaitingView};
use crate::nodes::operations;
use crate::shown_decisions::{ExpectedRestart, find_expected_restart};

/// True if an instance waits for its data, in which case evidence alone does not let it start elsewhere.
pub(crate) fn waits_for_data(waiting: &[Waiting]) -> bool {
    waiting.iter().any(|waiting| matches!(waiting.cause, WaitCause::Data { .. }))
}

/// The condition of a step that needs a lost node.
pub(crate) fn await_return(node: &NodeId, awaits_rejoin: bool, is_in_doubt: bool) -> Advice {
    if is_in_doubt {
        return advise!("you {attest}", attest = Advice::for_cloned_left_behind(node));
    }
    if awaits_rejoin {
        return advise!(
            "you rejoin {node} as `quorate why {node}` describes",
            rejoin = Act::Rejoin(node.clone())
        );
    }
    advise!("{node} comes back", back = Act::BringBack(node.clone()))
}

/// Returns the next steps for a waiting subject. With too few voters, the only step is to regain a quorum.
pub(crate) fn next_steps(ctx: &ViewContext<'_>, waiting: &[Waiting]) -> Vec<NextStepView> {
    match &ctx.quorum_advice {
        // The steps for an instance that waits for its data are added by `data_advice`.
        None if waits_for_data(waiting) => Vec::new(),
        None => waiting.iter().filter_map(|waiting| step_after_wait(ctx, waiting)).collect(),
        Some(way) => vec![NextStepView {
            what: "this node is read-only, and will accept changes again".to_owned(),
            when_ms: None,
            condition: Some(format!("quorum returns: {way}").into()),
        }],
    }
}

/// Like [`next_steps`], but with the restart that a decision foresees for an instance of a lost node.
pub(crate) fn next_slot_steps(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    waiting: &[Waiting],
) -> Vec<NextStepView> {
    match waiting.iter().find_map(|waiting| find_restart_after_wait(ctx, slot, waiting)) {
        Some((lost, restart)) => vec![NextStepView {
            what: format!("it starts on {}", restart.node),
            when_ms: Some(restart.left.0),
            condition: Some(format!("{lost} stays silent").into()),
        }],
        None if ctx.quorum_advice.is_none() && waiting.iter().any(|it| is_own_port_taken(ctx, slot, it)) => {
            vec![NextStepView {
                what: "it starts".to_owned(),
                when_ms: None,
                condition: Some(
                    "you set `port: auto` or add a node; otherwise ask for fewer replicas, because a fixed port \
                     allows one on each node"
                        .into(),
                ),
            }]
        }
        None => next_steps(ctx, waiting),
    }
}

/// True if the service has more replicas than its fixed port allows. While a node is away or cordoned, the remedy is
/// that node's return instead.
fn is_own_port_taken(ctx: &ViewContext<'_>, slot: &SlotId, waiting: &Waiting) -> bool {
    let WaitCause::NoNodeFits { refusals } = &waiting.cause else { return false };
    let refusals = || refusals.iter().map(|(_, refusal)| refusal);
    // A unit of the host is refused in the same way as a port.
    let has_no_unit = ctx.service_of(slot).is_some_and(|service| service.spec.workload.host_unit().is_none());
    has_no_unit
        && refusals().any(|it| matches!(it, Refusal::Taken(_, holder) if holder.service == slot.service))
        && !refusals().any(|it| matches!(it, Refusal::NotAlive(_) | Refusal::Cordoned))
}

/// If this is a wait for evidence that ends by itself, returns the node that it is about and the restart that follows.
pub(crate) fn find_restart_after_wait<'a, 'w>(
    ctx: &ViewContext<'a>,
    slot: &SlotId,
    waiting: &'w Waiting,
) -> Option<(&'w NodeId, ExpectedRestart<'a>)> {
    let WaitCause::Evidence { node, items, .. } = &waiting.cause else { return None };
    if items.iter().any(|item| item.holds) {
        return None;
    }
    Some((node, find_expected_restart(ctx, slot, node)?))
}

/// Returns the step that follows a wait, with its time and condition.
fn step_after_wait(ctx: &ViewContext<'_>, waiting: &Waiting) -> Option<NextStepView> {
    let step = |what: String, condition: Option<&str>| {
        Some(NextStepView {
            what,
            when_ms: waiting.left.map(|left| left.0),
            condition: condition.map(Advice::from),
        })
    };
    match &waiting.cause {
        WaitCause::Evidence { node, then, items, .. } => {
            let what = match then {
                Some(then) => format!("it starts on {then}"),
                None => "it may start elsewhere, as soon as a node fits".to_owned(),
            };
            if items.iter().any(|item| item.holds) {
                step(what, None)
            } else if waiting.left.is_some() {
                step(what, Some(&format!("{node} stays silent")))
            } else {
                step(what, Some(&format!("{node} is fenced or attested dead")))
            }
        }
        WaitCause::NoNodeFits { .. } => step("it starts".to_owned(), Some("a node fits")),
        WaitCause::Suspect { node, .. } => {
            step(format!("{node} will be declared lost"), Some("it stays silent"))
        }
        WaitCause::Stopping { node, .. } => {
            step(format!("it counts as stopped on {node}"), Some("the node confirms the stop"))
        }
        WaitCause::Relation { service, .. } => step(format!("see quorate why {service}"), None),
        WaitCause::Starting { .. } => None,
        WaitCause::Backoff { node, .. } => step(format!("{node} starts it again"), None),
        WaitCause::Ended { .. } => Some(NextStepView {
            what: "it stays ended".to_owned(),
            when_ms: None,
            condition: Some("nobody restarts or deploys it".into()),
        }),
        WaitCause::Operation { operation, .. } => step(operations::describe_progress(ctx, *operation), None),
        WaitCause::Throttled(_) => step("its move begins".to_owned(), Some("another move ends")),
        WaitCause::Health { node, .. } if waiting.left.is_some() => {
            step(format!("{node} will restart it"), Some("it stays unhealthy"))
        }
        WaitCause::Recovery { .. } => step(
            "it starts".to_owned(),
            Some("each of them has rejoined, or is proven dead: quorate attest NODE --dead --reason WHY"),
        ),
        WaitCause::Health { .. }
        | WaitCause::Copying { .. }
        | WaitCause::Data { .. }
        | WaitCause::Other(_) => None,
        WaitCause::Fencing { detail, .. } => step(detail.to_string(), None),
        WaitCause::Operator(reason) => step(reason.to_string(), None),
    }
}

/// The evidence checklist of a cause that waits for evidence.
pub(crate) fn evidence_checklist(waiting: &[Waiting]) -> Vec<EvidenceView> {
    let items = waiting.iter().find_map(|waiting| {
        if let WaitCause::Evidence { items, .. } = &waiting.cause { Some(items) } else { None }
    });
    items
        .into_iter()
        .flatten()
        .map(|item| EvidenceView {
            kind: item.kind.as_str().into(),
            holds: item.holds,
            detail: item.detail.to_string(),
            left_ms: item.left.filter(|_| !item.holds).map(|left| left.0),
        })
        .collect()
}

pub(crate) fn waiting_views(ctx: &ViewContext<'_>, slot: &SlotId, waiting: &[Waiting]) -> Vec<WaitingView> {
    let row = |waiting: &Waiting| WaitingView {
        kind: waiting.cause.kind().to_owned(),
        tag: waiting.cause.tag().map(str::to_owned),
        reason: waiting.cause.to_string(),
        until_ms: waiting.left.map(|left| left.0),
        own_port_taken: is_own_port_taken(ctx, slot, waiting),
    };
    waiting.iter().map(row).collect()
}
