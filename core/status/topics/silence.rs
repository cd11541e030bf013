//! The status lines of a side that has a quorum while other nodes are suspect, lost, cut off or fenced. A fence is advised
//! only if the planner advises it, or, on an older node, if an instance waits for nothing else.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName};
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, DownCause, Question, WriteLoss};
use quorate_view::{
    ClusterKind, ClusterView, DisplacedView, InstanceState, LinkVerdictKind, NodeState, NodeView, Severity,
    ShutdownView,
};

use super::gone_hosts::advise_restore;
use super::missing_data::{word_data_wait, word_other_data};
use crate::aftermath::{Aftermath, ManyDataWaits};
use crate::choice_table::{age_loss, find_lead_outcome, find_worst_loss};
use crate::damage::Damage;
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::outcomes::{find_lead_slot, word_loss, word_outcome};
use crate::phrases::{capitalize, count_noun, format_elapsed, name_some, pick};
use crate::remedy::Remedy;
use crate::setbacks::{Setbacks, find_displaced, join};
use crate::trouble::{Trouble, TroubleCause, list_ailing_instances};

/// Only this many of the services that are down are searched for one that needs an operator.
const MAX_SEARCHED: usize = 512;

/// The nodes that do not answer, and what waits for them.
#[derive(Debug, Clone)]
pub(crate) struct SilentNodes {
    /// Never empty.
    nodes: Vec<NodeId>,
    /// `Lost` if any of them is; otherwise `Suspect`, unless all are fenced.
    state: NodeState,
    is_split: bool,
    since_ms: Option<u64>,
    instances: usize,
    damage: Damage,
    aftermath: Aftermath,
    setbacks: Setbacks,
    many_waits: Option<ManyDataWaits>,
    /// The most urgent instance that waits for its data, and the node that has them.
    missing_data: Option<(String, NodeId)>,
    /// The most urgent instance that only a fence can free, and its node. It is sought only if there are no decisions.
    unproven: Option<(String, NodeId)>,
    /// An instance that has continued without its data on one of the nodes.
    displaced: Option<(String, DisplacedView)>,
    /// A node that is being fenced.
    being_fenced: Option<NodeId>,
    has_advised_choice: bool,
}

impl SilentNodes {
    pub fn find(view: &ClusterView, nodes: &[&NodeView], troubles: &[Trouble]) -> Option<Self> {
        let cuts =
            view.links.verdicts.iter().filter(|verdict| verdict.kind == LinkVerdictKind::CleanPartition);
        let far_sides = cuts.flat_map(|cut| &cut.sides).filter(|side| !side.contains(&view.me));
        let cut_off: BTreeSet<&NodeId> = far_sides.flatten().collect();
        let missed: BTreeSet<&NodeId> = troubles.iter().filter_map(find_silent_cause).collect();
        let is_planned = |node: &NodeView| {
            node.shutdown == Some(ShutdownView::Complete)
                || (node.is_planned_away() && !missed.contains(&node.name))
        };
        let silent: Vec<&NodeView> = nodes
            .iter()
            .copied()
            .filter(|node| {
                (node.state != NodeState::Alive || cut_off.contains(&node.name)) && !is_planned(node)
            })
            .collect();
        if silent.is_empty() {
            return None;
        }
        let names: BTreeSet<&NodeId> = silent.iter().map(|node| &node.name).collect();
        let own_troubles =
            troubles.iter().filter(|it| find_silent_cause(it).is_some_and(|node| names.contains(node)));
        let damage = Damage::of(view, own_troubles);
        // A node that was fenced long ago is not part of the news that another one is lost.
        let unsettled: Vec<&NodeView> =
            silent.iter().copied().filter(|node| node.state != NodeState::Fenced).collect();
        let (shown, state) = match unsettled.iter().map(|node| node.state).max() {
            Some(state) => (&unsettled, state.max(NodeState::Suspect)),
            None => (&silent, NodeState::Fenced),
        };
        let is_split = unsettled.iter().any(|node| cut_off.contains(&node.name));
        Some(Self {
            nodes: shown.iter().map(|node| node.name.clone()).collect(),
            state,
            is_split,
            since_ms: measure_common_silence(view, shown),
            instances: shown.iter().map(|node| node.instances as usize).sum(),
            aftermath: Aftermath::of(view, &damage, silent.len()),
            setbacks: Setbacks::find(view, troubles, &names),
            many_waits: ManyDataWaits::find(view, &damage, &names),
            missing_data: find_missing_data(view, &damage, &names),
            unproven: if view.decisions.is_empty() { find_unproven(view, &damage) } else { None },
            displaced: find_displaced(view, troubles, &names),
            being_fenced: unsettled
                .iter()
                .find(|node| node.fencing.operation.is_some())
                .map(|node| node.name.clone()),
            has_advised_choice: find_advised_decision(view).is_some(),
            damage,
        })
    }

    /// True if the lines have more to say than that some nodes are gone.
    pub fn needs_operator(&self) -> bool {
        self.is_split || self.has_advised_choice || self.missing_data.is_some() || self.unproven.is_some()
    }

    /// True if the elections of these services name every silent node, and nothing else suffers.
    pub fn is_told_by_elections(&self, view: &ClusterView, electing: &[&ServiceName]) -> bool {
        let primaries = electing.iter().filter_map(|name| view.services.get(*name)?.primary.as_ref());
        let named: BTreeSet<&NodeId> = primaries
            .flat_map(|primary| &primary.members)
            .filter_map(|member| member.node.as_ref())
            .collect();
        self.nodes.iter().all(|node| named.contains(node))
            && self.damage.down.iter().chain(&self.damage.degraded).all(|name| electing.contains(&name))
    }

    /// Returns the question on which [`Self::word`] advises.
    pub fn find_question(&self, view: &ClusterView) -> Option<Question> {
        if let Some((_, decision)) = find_advised_decision(view) {
            return Some(decision.question.clone());
        }
        match (&self.many_waits, &self.missing_data) {
            (Some(waits), _) => Some(Question::LostNode { node: waits.nodes.first()?.clone() }),
            (None, Some((slot, node))) => {
                Some(Question::MissingData { slot: slot.clone(), node: node.clone() })
            }
            (None, None) => None,
        }
    }

    pub fn level(&self) -> Severity {
        if self.needs_operator() || !self.damage.down.is_empty() {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    pub fn word(&self, narrator: &Narrator<'_>) -> StatusLines {
        let word = match self.state {
            _ if self.is_split => "SPLIT-BRAIN",
            NodeState::Alive | NodeState::Suspect => "SUSPECT",
            NodeState::Lost => pick(self.nodes.len(), "NODE LOST", "NODES LOST"),
            NodeState::Fenced => pick(self.nodes.len(), "NODE OFF", "NODES OFF"),
        };
        let (cost, advice) = if let Some((node, decision)) = find_advised_decision(narrator.view) {
            self.word_choice(narrator, node, decision)
        } else if let Some(waits) = &self.many_waits {
            let [repair, plain_repair] = narrator.word_return(&waits.nodes, self.is_split);
            let list = narrator.point_to(&Remedy::ShowAlerts, "list the services");
            (waits.word(&self.damage), forms!["{repair}.", "{plain_repair}."].followed_by(&list))
        } else if let Some((slot, node)) = &self.missing_data {
            self.word_missing_data(narrator, slot, node)
        } else if let Some((slot, node)) = &self.unproven {
            self.word_unproven(narrator, slot, node)
        } else {
            (self.word_waiting(narrator), self.advise_waiting(narrator))
        };
        narrator.lines(word, self.word_happened(narrator), cost, advice)
    }

    fn word_happened(&self, narrator: &Narrator<'_>) -> FittedText {
        let count = self.nodes.len();
        let names = name_some(&self.nodes, "and");
        let counted = count_noun(count, "node");
        let has = pick(count, "has", "have");
        let since = narrator.count_up(self.since_ms);
        if self.is_split {
            let is = pick(count, "is", "are");
            let elapsed = self.since_ms.map(|ms| format_elapsed(ms.saturating_add(narrator.age_ms)));
            let elapsed = elapsed.map(|elapsed| format!(" ({elapsed})")).unwrap_or_default();
            let voters = format!(
                "{} of {} voters",
                narrator.view.standing.voters_heard, narrator.view.standing.voters
            );
            return forms![
                "You are on the majority side, which has quorum ({voters}). {names} {has} been cut off{since}.",
                "You are on the majority side. {names} {has} been cut off{since}.",
                "You are on the majority side. {names} {is} cut off{elapsed}.",
                "You are on the majority side. {counted} {is} cut off{elapsed}.",
                "You are on the majority side.",
            ];
        }
        if self.state == NodeState::Fenced {
            let is_attested =
                |name: &NodeId| narrator.find_node(name).is_some_and(|node| node.fencing.attested);
            let how = match &self.nodes[..] {
                [only] if is_attested(only) => "was declared dead by an operator",
                [_] => "was fenced, and is powered off",
                _ => "were fenced or declared dead",
            };
            return forms!["{names} {how}.", "{counted} {how}."];
        }
        let subject = pick(count, "It", "They");
        forms![
            "{names} {has} been silent{since}. {subject} may be down, frozen or cut off.",
            "{names} {has} been silent{since}.",
            "{counted} {has} been silent{since}.",
        ]
    }

    /// Puts the count of a wide outage before the fate of its worst instance.
    fn lead_with_count(&self, fate: FittedText) -> FittedText {
        if self.damage.is_wide() { self.damage.word().followed_by(&fate) } else { fate }
    }

    /// Words a decision in which a fence helps: the cost of waiting, and what the fence changes.
    fn word_choice(
        &self,
        narrator: &Narrator<'_>,
        node: &NodeId,
        decision: &Decision,
    ) -> (FittedText, FittedText) {
        let waiting =
            word_outcome(narrator, decision, &ChoiceAction::Wait).map(|it| format!("If you wait, {it}."));
        let powered_off = decision.find_choice(&ChoiceAction::Wait).and_then(|wait| wait.powered_off_in_ms);
        let power_off =
            powered_off.map(|ms| format!("{node} will be powered off {}.", narrator.count_down(ms.0)));
        let also_missing =
            self.missing_data.as_ref().map(|(slot, node)| word_data_wait(narrator, slot, node));
        let waiting = waiting.followed_by(&also_missing.unwrap_or_default());
        // A host that is only cut off still runs, so its power-off is said even on the narrowest screen.
        let with_power_off = match power_off.as_ref().filter(|_| self.is_split) {
            Some(power_off) => waiting
                .map(|it| format!("{it} {power_off}"))
                .or(word_power_off_and_loss(narrator, node, decision)),
            None => FittedText::default(),
        };
        let cost = with_power_off
            .or(waiting.followed_by(&FittedText::new(power_off)))
            .or(forms!["If you wait, an instance stays down for longer."]);

        let [repair, plain_repair] = narrator.word_return(std::slice::from_ref(node), self.is_split);
        let Some(remedy) = Remedy::of_choice(&decision.advised) else {
            return (self.lead_with_count(cost), forms!["{repair}.", "{plain_repair}."]);
        };
        let (offer, plain_offer) = offer_proof(narrator, node, &remedy);
        let outcome = word_outcome(narrator, decision, &decision.advised);
        let alone = capitalize(&offer);
        let rich = outcome.richest();
        let runbook = find_lead_slot(decision).map(|slot| narrator.quote_runbook(slot)).unwrap_or_default();
        let loses =
            |action: &ChoiceAction| decision.find_choice(action).map(|it| find_worst_loss(it, 0).is_some());
        let saves_writes = self.is_split
            && loses(&decision.advised) == Some(true)
            && loses(&ChoiceAction::BringBack { node: node.clone() }) == Some(false);
        let both = if saves_writes {
            let both = format!("{repair} to lose nothing, or {offer}");
            outcome.map(|outcome| format!("{both}: {outcome}.")).or(forms!["{both} now.", "{both}."])
        } else {
            FittedText::new((!outcome.is_empty()).then(|| format!("{repair}, or {offer}: {rich}.")))
        };
        let advice = both
            .followed_by(&runbook)
            .or(outcome.map(|outcome| format!("{alone}: {outcome}.")))
            .or(forms!["{repair}, or {offer}.", "{alone}."])
            .or(plain_offer);
        (self.lead_with_count(cost), advice)
    }

    fn word_missing_data(
        &self,
        narrator: &Narrator<'_>,
        slot: &str,
        node: &NodeId,
    ) -> (FittedText, FittedText) {
        let name = narrator.name_slot(slot);
        let restarting =
            list_node_decisions(narrator.view).find_map(|(_, it)| word_next_restart(narrator, it));
        let others = match self.damage.down.len() {
            2.. if !self.damage.is_wide() => {
                let count = self.damage.down.len() - 1;
                let down = self.damage.word_down();
                Some(format!(
                    "{} {} {down} too.",
                    count_noun(count, "other service"),
                    pick(count, "is", "are")
                ))
            }
            _ => None,
        };
        let cost = word_data_wait(narrator, slot, node)
            .followed_by(&FittedText::new(restarting.into_iter().chain(others)));

        if let Some(advice) = narrator.view.data.get(slot).and_then(|data| advise_restore(narrator, data)) {
            return (self.lead_with_count(cost), advice);
        }
        let [repair, plain_repair] = narrator.word_return(std::slice::from_ref(node), self.is_split);
        let remedy = Remedy::ChooseData(slot.to_owned());
        let how = word_other_data(narrator, slot, node).unwrap_or("empty");
        let offer = narrator.offer(&remedy, &format!("start {name} {how}"));
        let plain_offer = narrator.offer(&remedy, &format!("start it {how}"));
        let runbook = narrator.quote_runbook(slot);
        let rich = forms!["{repair}, which loses nothing, or {offer}, without its data on {node}."];
        let advice = forms!["{repair}, or {offer}."];
        let with_runbook = |text: &FittedText| runbook.map(|runbook| format!("{} {runbook}", text.richest()));
        let advice = with_runbook(&rich).or(with_runbook(&advice)).or(rich).or(advice).or(forms![
            "{repair}, or {plain_offer}.",
            "{plain_repair}, or {plain_offer}.",
            "{plain_repair}, or start the instance {how}.",
        ]);
        (self.lead_with_count(cost), advice)
    }

    /// Without decisions, neither the time nor the loss of a fence is known.
    fn word_unproven(&self, narrator: &Narrator<'_>, slot: &str, node: &NodeId) -> (FittedText, FittedText) {
        let name = narrator.name_slot(slot);
        let fencing = narrator.find_node(node).map(|node| &node.fencing);
        let power_off = fencing.and_then(|fencing| fencing.expected_ms);
        let power_off =
            power_off.map(|ms| format!("{node} will be powered off {}.", narrator.count_down(ms)));
        let cost = forms![
            "{name} is down until {node} is proven off.",
            "An instance is down until its node is proven off."
        ];
        let cost = self.lead_with_count(cost.followed_by(&FittedText::new(power_off)));
        if self.being_fenced.as_ref() == Some(node) {
            return (cost, advise_during_fence(narrator, node));
        }
        let has_device = fencing.is_some_and(|fencing| !fencing.levels.is_empty());
        let remedy = if has_device { Remedy::Fence(node.clone()) } else { Remedy::Attest(node.clone()) };
        let [repair, _] = narrator.word_return(std::slice::from_ref(node), self.is_split);
        let (offer, plain_offer) = offer_proof(narrator, node, &remedy);
        let has_data = narrator.find_owner(slot).is_some_and(|service| service.spec.state.dir.is_some());
        let risk = if has_data { ", which may lose writes" } else { "" };
        let alone = capitalize(&offer);
        (cost, forms!["{repair}, or {offer}{risk}.", "{alone}{risk}."].or(plain_offer))
    }

    /// The cost while no key helps.
    fn word_waiting(&self, narrator: &Narrator<'_>) -> FittedText {
        let mut outcomes = list_node_decisions(narrator.view)
            .map(|(_, it)| (it, word_outcome(narrator, it, &ChoiceAction::Wait)));
        if let Some((decision, outcome)) = outcomes.find(|(_, outcome)| !outcome.is_empty()) {
            let mut waits =
                list_node_decisions(narrator.view).filter_map(|(_, it)| it.find_choice(&ChoiceAction::Wait));
            let is_lossless = waits.all(|wait| {
                wait.unlisted == 0 && wait.outcomes.iter().all(|it| it.loss == WriteLoss::Nothing)
            });
            // The view forgets a loss that an operator has accepted, so only the future is promised.
            let may_comfort = is_lossless && !self.setbacks.has_left_writes();
            let comfort = FittedText::new(may_comfort.then(|| "Waiting loses no writes.".to_owned()));
            let fate = outcome.map(|outcome| format!("{outcome}.")).followed_by(&comfort);
            let is_grave = self.damage.is_wide()
                || find_lead_slot(decision).is_some_and(|slot| self.setbacks.is_out(slot))
                || decision.find_choice(&ChoiceAction::Wait).and_then(|it| find_worst_loss(it, 0)).is_some();
            if !is_grave {
                return self.setbacks.put_before(narrator, fate).or(self.damage.word());
            }
            let left = self.setbacks.word_left_writes(narrator);
            return join(self.lead_with_count(fate), left).or(self.damage.word());
        }
        if self.state == NodeState::Suspect && self.damage.down.is_empty() && self.instances > 0 {
            let instances = count_noun(self.instances, "instance");
            return forms!["{instances} there may be out of reach."]
                .followed_by(&narrator.describe_spare_voters());
        }
        let loss = self.displaced.as_ref().or(self.setbacks.find_accepted_loss());
        let displaced = loss
            .filter(|_| self.damage.down.is_empty())
            .map(|(slot, left)| self.setbacks.word_continuation(narrator, slot, left));
        let voters = narrator.describe_spare_voters();
        if displaced.is_some() {
            let cost = join(FittedText::new(displaced), self.setbacks.word_outages());
            return cost.or(self.damage.word()).followed_by(&voters);
        }
        let mut health = self.word_sole_degraded(narrator).or(self.damage.word());
        if self.damage.down.is_empty() && !self.damage.degraded.is_empty() {
            health = self.setbacks.put_before(narrator, health);
        }
        if narrator.view.standing.voters_spare == 0 {
            health.followed_by(&voters).followed_by(&self.aftermath.word())
        } else {
            health.followed_by(&self.aftermath.word()).followed_by(&voters)
        }
    }

    /// Says how much of a service runs, if it is the only one that suffers and it still serves.
    fn word_sole_degraded(&self, narrator: &Narrator<'_>) -> FittedText {
        let ([], [name]) = (&self.damage.down[..], &self.damage.degraded[..]) else {
            return FittedText::default();
        };
        let service =
            narrator.find_service(name).filter(|it| (1..it.replicas.wanted).contains(&it.replicas.healthy));
        FittedText::new(service.map(|service| {
            let noun = if service.primary.is_some() { "members" } else { "instances" };
            format!("{name} runs on {} of {} {noun}.", service.replicas.healthy, service.replicas.wanted)
        }))
    }

    /// That is not known before a node is declared lost. While an instance is unconfirmed, only the planner knows it.
    fn needs_no_fence(&self, view: &ClusterView) -> bool {
        let waits = list_node_decisions(view).filter_map(|(_, it)| it.find_choice(&ChoiceAction::Wait));
        let mut outcomes = waits.flat_map(|wait| &wait.outcomes);
        self.state == NodeState::Lost
            && (self.aftermath.is_settled || !view.decisions.is_empty())
            && outcomes.all(|outcome| outcome.comeback != Comeback::Down { until: DownCause::Proof })
    }

    fn advise_waiting(&self, narrator: &Narrator<'_>) -> FittedText {
        if let Some(node) = &self.being_fenced {
            return advise_during_fence(narrator, node);
        }
        let Some(first) = self.nodes.first() else { return FittedText::default() };

        let revive = Remedy::Revive(first.clone());
        let is_demo = narrator.view.cluster.kind == ClusterKind::Demo && self.state != NodeState::Suspect;
        let revival = if is_demo && !narrator.view.awaits_rejoin(first) {
            narrator.point_to(&revive, &format!("bring {first} back"))
        } else {
            FittedText::default()
        };
        let may_be_replaced = !is_demo && !self.is_split && narrator.is_startable(first);
        let advice = match self.state {
            NodeState::Fenced => revival.or(narrator.advise_power_on(&self.nodes)),
            NodeState::Alive | NodeState::Suspect if !self.is_split => {
                forms!["Wait a few seconds: a node that stays silent is declared lost."]
            }
            _ => {
                let mut decisions = list_node_decisions(narrator.view);
                let planned_fence = decisions.find_map(|(node, decision)| {
                    let in_ms = decision.find_choice(&ChoiceAction::Wait)?.powered_off_in_ms?;
                    Some(format!("Otherwise {node} is powered off {}.", narrator.count_down(in_ms.0)))
                });
                let fence = match planned_fence {
                    Some(sentence) => forms!["{sentence}"],
                    None if self.needs_no_fence(narrator.view) => forms!["No service needs a fence."],
                    None => FittedText::default(),
                };
                let [repair, plain_repair] = narrator.word_return(&self.nodes, self.is_split);
                revival.or(forms!["{repair}.", "{plain_repair}."]).followed_by(&fence)
            }
        };
        match self.damage.down.first() {
            Some(service) => advice.followed_by(&narrator.ask_about_service(service)),
            None if may_be_replaced && matches!(self.state, NodeState::Lost | NodeState::Fenced) => {
                let replacement = forms!["To replace the host instead, see `quorate why {first}`."];
                narrator.advise_leaving(&self.nodes).unwrap_or_else(|| advice.followed_by(&replacement))
            }
            None => advice,
        }
    }
}

fn find_silent_cause(trouble: &Trouble) -> Option<&NodeId> {
    match &trouble.cause {
        TroubleCause::SilentNode(node) => Some(node),
        _ => None,
    }
}

fn list_node_decisions(view: &ClusterView) -> impl Iterator<Item = (&NodeId, &Decision)> {
    view.decisions.iter().filter(|decision| !decision.is_inferred).filter_map(|decision| {
        match &decision.question {
            Question::LostNode { node } => Some((node, &**decision)),
            _ => None,
        }
    })
}

fn find_advised_decision(view: &ClusterView) -> Option<(&NodeId, &Decision)> {
    list_node_decisions(view).find(|(_, decision)| decision.advised != ChoiceAction::Wait)
}

/// Says in one short sentence that waiting ends in a power-off and a loss. It is empty if it does not.
fn word_power_off_and_loss(narrator: &Narrator<'_>, node: &NodeId, decision: &Decision) -> FittedText {
    let word = |wait: &Choice| {
        let when = narrator.count_down(wait.powered_off_in_ms?.0);
        let worst = find_worst_loss(wait, find_lead_outcome(decision))?;
        let name = narrator.name_slot(&worst.slot);
        let losses = word_loss(narrator, age_loss(wait, worst, narrator.age_ms))?;
        let then = capitalize(&when);
        let brief = losses.clone().map(|loss| format!("{then}, {node} is powered off and {name} {loss}."));
        let whole =
            losses.map(|loss| format!("If you wait, {node} is powered off {when} and {name} {loss}."));
        Some(FittedText::new(whole.into_iter().chain(brief)))
    };
    decision.find_choice(&ChoiceAction::Wait).and_then(word).unwrap_or_default()
}

fn find_missing_data(
    view: &ClusterView,
    damage: &Damage,
    silent: &BTreeSet<&NodeId>,
) -> Option<(String, NodeId)> {
    let decided = view.decisions.iter().find_map(|decision| match &decision.question {
        Question::MissingData { slot, node } if silent.contains(node) => Some((slot.clone(), node.clone())),
        _ => None,
    });
    // The members of a database wait for their data without harm; its election is a topic of its own.
    let has_no_primary =
        |name: &&ServiceName| view.services.get(*name).is_some_and(|it| it.primary.is_none());
    decided.or_else(|| {
        let services = damage.down.iter().take(MAX_SEARCHED).filter(has_no_primary);
        let mut waiting =
            services.flat_map(|name| view.data_of(name)).filter(|it| it.waits && it.choice.is_none());
        waiting.find_map(|data| {
            Some((data.instance.clone(), data.node.clone().filter(|node| silent.contains(node))?))
        })
    })
}

fn find_unproven(view: &ClusterView, damage: &Damage) -> Option<(String, NodeId)> {
    let instances = damage.down.iter().take(MAX_SEARCHED).flat_map(|name| list_ailing_instances(view, name));
    let mut unproven = instances.filter(|instance| {
        // No proof brings back an instance that is pinned to its node.
        instance.state == InstanceState::RunningUnconfirmed
            && (!instance.outlives_lease || view.data_of(&instance.service).any(|it| it.choice.is_some()))
            && instance.waiting.iter().any(|wait| wait.kind == "evidence" && wait.until_ms.is_none())
    });
    unproven.find_map(|instance| Some((instance.slot.clone(), instance.node.clone()?)))
}

/// Offers a fence or an attestation: as a clause that names the node, and as sentences that do not.
fn offer_proof(narrator: &Narrator<'_>, node: &NodeId, remedy: &Remedy) -> (String, FittedText) {
    if let Remedy::Attest(_) = remedy {
        let attest = narrator.offer(remedy, "attest it");
        let plain = forms!["Power the node off, then {attest}.", "Power the node off, then attest it."];
        (format!("power {node} off, then {attest}"), plain)
    } else {
        let fence = format!("fence {node}");
        (narrator.offer(remedy, &fence), narrator.advise(remedy, &fence, "fence the node"))
    }
}

fn advise_during_fence(narrator: &Narrator<'_>, node: &NodeId) -> FittedText {
    if narrator.find_node(node).is_some_and(|node| node.fencing.waiting.is_some()) {
        let blocked =
            forms!["The fence of {node} has not succeeded yet.", "The fence has not succeeded yet."];
        blocked.followed_by(&narrator.ask_about_node(node))
    } else {
        forms!["Wait: {node} is being powered off.", "Wait: the node is being powered off."]
    }
}

/// Names the first instance that restarts without anybody's help.
fn word_next_restart(narrator: &Narrator<'_>, decision: &Decision) -> Option<String> {
    let wait = decision.find_choice(&ChoiceAction::Wait)?;
    wait.outcomes.iter().find_map(|outcome| {
        let Comeback::Restarts { in_ms, .. } = &outcome.comeback else { return None };
        let name = narrator.name_slot(&outcome.slot);
        let loss = word_loss(narrator, age_loss(wait, outcome, narrator.age_ms))
            .map(|[loss, ..]| format!(" and {loss}"))
            .unwrap_or_default();
        Some(format!("{name} is back {}{loss}.", narrator.count_down(in_ms.0)))
    })
}

/// Returns the time for which all of these nodes have been silent. A cut dates the silence only of the nodes behind it.
pub(super) fn measure_common_silence(view: &ClusterView, nodes: &[&NodeView]) -> Option<u64> {
    let mut dated: BTreeMap<&NodeId, u64> = BTreeMap::new();
    for side in view.links.sides.iter().filter(|side| !side.mine) {
        dated.extend(side.nodes.iter().filter_map(|node| Some((node, side.heard_ms?))));
    }
    for cut in &view.links.verdicts {
        if matches!(cut.kind, LinkVerdictKind::CleanPartition | LinkVerdictKind::SelfIsolated) {
            let far_sides = cut.sides.iter().filter(|side| !side.contains(&view.me));
            dated.extend(far_sides.flatten().map(|node| (node, cut.since_ms)));
        }
    }
    nodes.iter().filter_map(|node| dated.get(&node.name).copied().or(node.heard_ms)).min()
}
