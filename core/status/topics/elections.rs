//! The status lines of a service that has no primary.

use quorate_model::ids::NodeId;
use quorate_state::Act;
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, Question};
use quorate_view::{NodeState, ServiceView};

use super::gone_hosts::{word_gone_members, word_unplaced_members};
use crate::choice_table::find_lead_outcome;
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::outcomes::word_choice_loss;
use crate::phrases::{capitalize, name_some, pick};
use crate::remedy::Remedy;

pub(super) fn word_election(narrator: &Narrator<'_>, service: &ServiceView) -> StatusLines {
    let name = &service.name;
    let members = service.primary.iter().flat_map(|primary| &primary.members);
    let is_silent =
        |node: &&NodeId| narrator.find_node(node).is_some_and(|node| node.state != NodeState::Alive);
    let silent: Vec<NodeId> =
        members.filter_map(|member| member.node.as_ref()).filter(is_silent).cloned().collect();
    let names = name_some(&silent, "and");
    let does = pick(silent.len(), "does", "do");
    let is_held = service.relations.hold.is_some();
    let (dead_end, way_out) = word_gone_members(narrator, service)
        .or_else(|| word_unplaced_members(narrator, service).filter(|_| silent.is_empty()))
        .unzip();
    let cause = if is_held && silent.is_empty() {
        forms!["None is elected while it is held."]
    } else if is_held {
        forms!["It is held, and {names} {does} not answer.", "It is held."]
    } else if let Some(cause) = dead_end {
        cause
    } else if silent.is_empty() {
        forms!["Its members are electing one."]
    } else {
        forms!["{names} {does} not answer."]
    };
    let happened = forms!["{name} has no primary.", "A service has no primary."].followed_by(&cause);
    let cost = forms![
        "{name} takes no writes until a member is promoted.",
        "It takes no writes until a member is promoted."
    ];
    // Neither a node's return nor a forced promotion overrides a hold.
    if is_held {
        let unhold = narrator.name_act(Act::Unhold(name.clone()));
        let advice = forms!["Run `{unhold}` to allow an election.", "End the hold to allow an election."];
        return narrator.lines(
            "NO PRIMARY",
            happened,
            cost,
            advice.followed_by(&narrator.quote_runbook(name.as_str())),
        );
    }

    let decision = narrator.find_decision(&Question::Election { service: name.clone() });
    let forced = decision.and_then(|decision| {
        let choice =
            decision.choices.iter().find(|it| matches!(it.action, ChoiceAction::ForcePrimary { .. }))?;
        let is_alone = choice.outcomes.iter().any(|it| matches!(it.comeback, Comeback::Down { .. }));
        Some((word_choice_loss(narrator, choice, find_lead_outcome(decision)), is_alone))
    });
    let sufficient = decision.map(list_sufficient_returns).unwrap_or_default();
    let follows_recovery = silent.iter().any(|node| narrator.view.awaits_rejoin(node));
    let mut nodes = service.primary.iter().flat_map(|it| &it.members).filter_map(|it| it.node.as_ref());
    let has_only_removed = silent.is_empty() && nodes.any(|node| narrator.find_node(node).is_none());
    let [repair, plain_repair] = match silent.len() {
        0 => ["Wait"; 2].map(str::to_owned),
        2.. if sufficient.iter().any(|node| narrator.is_startable(node)) && !follows_recovery => {
            let names = name_some(&narrator.pick_startable(sufficient), "or");
            [format!("Bring {names} back"), "Bring a node back".to_owned()]
        }
        _ => narrator.word_return(&silent, false),
    };
    let advice = match (forced, way_out) {
        (Some(([loss, ..], is_alone)), way_out) => {
            let remedy = Remedy::ForcePrimary(name.clone());
            let offer = narrator.offer(&remedy, "promote a member now");
            let brief_offer = narrator.offer(&remedy, "promote");
            let risk = if loss.is_empty() { "" } else { ", which may lose writes" };
            let outcome = if is_alone {
                format!("{risk}. It takes writes once it has a replica, or you deploy primary.sync: 0")
            } else {
                format!(": {name} then takes writes again{loss}")
            };
            let alone = capitalize(&offer);
            let advice = if has_only_removed {
                forms!["{alone}{outcome}.", "{alone}{risk}.", "Promote a member{risk}."]
            } else {
                forms![
                    "{repair}, or {offer}{outcome}.",
                    "{repair}, or {offer}{risk}.",
                    "{repair}, or {brief_offer}{risk}.",
                    "{plain_repair}, or {brief_offer}{risk}.",
                    "{plain_repair}, or promote{risk}.",
                ]
            };
            advice.followed_by(&way_out.unwrap_or_default())
        }
        (None, Some(way_out)) => {
            let returns = (!silent.is_empty()).then(|| format!("{repair} instead if you can."));
            way_out.followed_by(&FittedText::new(returns)).followed_by(&narrator.ask_about_service(name))
        }
        // The planner lists no decision for an election that ends by itself.
        (None, None) if decision.is_none() && !silent.is_empty() && !follows_recovery => forms![
            "Wait a few seconds. If no member is promoted, bring {names} back.",
            "Wait a few seconds: a member is usually promoted by then.",
        ],
        (None, None) => forms!["{repair}.", "{plain_repair}."].followed_by(&narrator.ask_about_service(name)),
    };
    narrator.lines("NO PRIMARY", happened, cost, advice.followed_by(&narrator.quote_runbook(name.as_str())))
}

/// Lists the nodes of which each would end an election by its return alone.
fn list_sufficient_returns(decision: &Decision) -> Vec<&NodeId> {
    let helps =
        |choice: &&Choice| !choice.outcomes.iter().any(|it| matches!(it.comeback, Comeback::Down { .. }));
    let returns = decision.choices.iter().filter(helps).filter_map(|choice| match &choice.action {
        ChoiceAction::BringBack { node } => Some(node),
        _ => None,
    });
    returns.collect()
}
