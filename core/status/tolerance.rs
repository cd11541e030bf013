//! Says whether the cluster would survive the loss of any one node. It never says so while a forecast is missing or
//! outdated.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::Millis;
use quorate_view::{ClusterView, DataFate, FailoverTrigger, LostInstance, MemberFate, NodeLoss, Outlook};

use crate::fitted_text::{FittedText, forms};
use crate::phrases::{count_noun, format_span, name_some, service_of};

/// If more nodes than this must not die, one of them serves as an example.
const MAX_EXPLAINED: usize = 3;

/// Returns `None` for a cluster of one node, or if there is no forecast.
pub fn describe_tolerance(outlook: &Outlook, view: &ClusterView) -> Option<FittedText> {
    let all = view.nodes.len();
    if outlook.losses.is_empty() || all <= 1 {
        return None;
    }
    let mut fatal: Vec<&NodeId> = Vec::new();
    let mut unbounded: Option<(&NodeId, &LostInstance)> = None;
    let mut longest: Option<(Millis, &LostInstance)> = None;
    // This runs for each frame. A forecast lists its worst instance first, so the others need not be read.
    for (node, loss) in &outlook.losses {
        let worst = loss.instances.first();
        if is_fatal(loss) {
            fatal.push(node);
        } else if let Some(worst) = worst.filter(|worst| may_lose_writes(worst)) {
            match worst.bounded_loss() {
                None => unbounded = unbounded.or(Some((node, worst))),
                Some(span) if longest.is_none_or(|(known, _)| known < span) => longest = Some((span, worst)),
                Some(_) => {}
            }
        }
    }
    if !fatal.is_empty() {
        return Some(word_fatal_losses(&fatal, outlook));
    }
    if !outlook.outdated_losses.is_empty() {
        let safe = all.saturating_sub(outlook.outdated_losses.len());
        return Some(forms![
            "Checking whether any one node may die: {safe} of {all} are safe so far.",
            "Checking whether any one node may die.",
        ]);
    }
    Some(match (unbounded, longest) {
        (Some((node, instance)), _) => {
            let name = name_owner(instance);
            let what = if instance.data == Some(DataFate::Empty) { "its data" } else { "writes" };
            forms![
                "Any one node may die, but without {node}, {name} could lose {what}.",
                "Any one node may die, but {name} could lose {what}.",
                "Any one node may die, but a service could lose {what}.",
            ]
        }
        (None, Some((span, instance))) if span.0 > 0 => {
            let name = name_owner(instance);
            let span = format_span(span);
            // The forecast assumes that a fence device answers at once, so its figure is no bound.
            let (bound, opening) = if instance.after == FailoverTrigger::Fencing {
                ("about", "About")
            } else {
                ("at most", "At most")
            };
            forms![
                "Any one node may die. {opening} {span} of writes to {name} would be lost.",
                "Any one node may die. {name} would lose {bound} {span} of writes.",
                "Any one node may die. {opening} {span} of writes would be lost.",
                "Any one node may die. Only the newest writes would be lost.",
            ]
        }
        (None, _) => forms!["Any one node may die: its instances would fail over."],
    })
}

/// True if the loss of a node costs the quorum, or leaves an instance down.
pub(crate) fn is_fatal(loss: &NodeLoss) -> bool {
    loss.costs_quorum || loss.instances.first().is_some_and(|worst| !worst.is_replaced())
}

/// The instance's service, or its project if the instance holds the volumes of one.
fn name_owner(instance: &LostInstance) -> &str {
    ServiceName::find_stack_in(&instance.slot).unwrap_or(service_of(&instance.slot))
}

fn may_lose_writes(instance: &LostInstance) -> bool {
    instance.leaves_data || matches!(instance.member, Some(MemberFate::Succeeded { may_lose: true, .. }))
}

/// Says what the loss of each node would cost, or gives one example if that is too long.
fn word_fatal_losses(nodes: &[&NodeId], outlook: &Outlook) -> FittedText {
    let names = name_some(nodes, "or");
    let counted = count_noun(nodes.len(), "node");
    let harm_of = |node: &&NodeId| Some(((*node).clone(), describe_harm(outlook.losses.get(*node)?)));
    let harms: Vec<(NodeId, String)> = nodes.iter().take(MAX_EXPLAINED).filter_map(harm_of).collect();
    let is_complete = harms.len() == nodes.len();
    let explained = match harms.as_slice() {
        [] => FittedText::default(),
        [(_, harm)] => forms!["Do not lose {names}: {harm}."],
        [(_, harm), others @ ..] if is_complete && others.iter().all(|(_, other)| other == harm) => {
            forms!["Do not lose {names}. Without any one of them, {harm}.", "Do not lose {names}: {harm}."]
        }
        [(first, harm), ..] => {
            let each = harms.iter().map(|(node, harm)| format!("Without {node}, {harm}."));
            let each = each.collect::<Vec<_>>().join(" ");
            FittedText::new(is_complete.then(|| format!("Do not lose {names}. {each}")))
                .or(forms!["Do not lose {names}. Without {first}, for example, {harm}."])
        }
    };
    explained.or(forms!["Do not lose {names}.", "{counted} must not die."])
}

fn describe_harm(loss: &NodeLoss) -> String {
    match loss.instances.first().filter(|_| !loss.costs_quorum) {
        None => "the quorum would be lost".to_owned(),
        Some(worst) => {
            let slot = ServiceName::find_stack_in(&worst.slot).unwrap_or(&worst.slot);
            match &worst.to {
                _ if worst.data == Some(DataFate::Waits) && worst.member.is_none() => {
                    format!("{slot} would wait for its data")
                }
                _ if matches!(worst.member, Some(MemberFate::WritesWait | MemberFate::NoPrimary { .. })) => {
                    format!("{} would take no writes", service_of(slot))
                }
                None if worst.member.is_none() => format!("{slot} would fit on no other node"),
                Some(_) if worst.is_untried => format!("{slot} would get an untried version"),
                _ => format!("{slot} would wait for a fence by hand"),
            }
        }
    }
}

/// Warns that the fencing of a node would cost the quorum.
pub fn describe_lost_quorum(node: &str) -> String {
    format!(
        "QUORUM WOULD BE LOST: without {node}, nothing restarts, and most services stop when their leases end."
    )
}
