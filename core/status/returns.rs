//! Words the advice to get silent nodes back. Every topic asks here, because a node that a recovery has left behind
//! must not simply be started: old voters that hear only one another form a second cluster. Other nodes would be
//! started in vain, because the cluster refuses them.

use quorate_model::ids::NodeId;
use quorate_state::Act;
use quorate_view::{NodeState, ProblemKind};

use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;
use crate::phrases::{name_some, pick};

/// Why starting a node would not bring it back.
#[derive(Clone, Copy)]
enum ReturnObstacle {
    /// Two hosts speak as the node, so a new boot is refused until an operator has attested the old one dead.
    SecondHost,
    /// A fence is about to power the host off.
    Fence,
}

impl Narrator<'_> {
    fn find_return_obstacle(&self, node: &NodeId) -> Option<ReturnObstacle> {
        // Neither obstacle can end without a quorum, and the node's vote may be what restores it.
        let row = self.find_node(node).filter(|_| self.view.standing.quorum)?;
        if self.view.awaits_rejoin(node) {
            return self.view.is_rejoin_in_doubt(node).then_some(ReturnObstacle::SecondHost);
        }
        // An attestation does not call off an attempt that has begun.
        if row.fencing.operation.is_some() && (row.state != NodeState::Fenced || row.fencing.attested) {
            return Some(ReturnObstacle::Fence);
        }
        row.problems
            .iter()
            .any(|problem| problem.kind == ProblemKind::ClonedHost)
            .then_some(ReturnObstacle::SecondHost)
    }

    pub fn is_startable(&self, node: &NodeId) -> bool {
        !self.view.awaits_rejoin(node) && self.find_return_obstacle(node).is_none()
    }

    /// What has to happen first, if none of the nodes can simply be started: with a name, and without.
    pub fn word_return_obstacle(&self, nodes: &[NodeId]) -> Option<[String; 2]> {
        if nodes.iter().any(|node| self.is_startable(node)) {
            return None;
        }
        let (node, obstacle) =
            nodes.iter().find_map(|node| Some((node, self.find_return_obstacle(node)?)))?;
        Some(match obstacle {
            ReturnObstacle::Fence => {
                [format!("Wait for the fence of {node}"), "Wait for the fence".to_owned()]
            }
            ReturnObstacle::SecondHost => {
                self.voice.note_act(&Act::Attest(node.clone()));
                [
                    format!("Settle which host is {node} as `quorate why {node}` describes"),
                    "Deal with the clone".to_owned(),
                ]
            }
        })
    }

    /// Returns an act for use in a sentence, and notes that the lines advise it.
    pub fn name_act(&self, act: Act) -> Act {
        self.voice.note_act(&act);
        act
    }

    /// Returns those of the nodes that may be started, and notes that the lines advise this.
    pub fn pick_startable<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>) -> Vec<&'n NodeId> {
        let startable: Vec<&NodeId> = nodes.into_iter().filter(|node| self.is_startable(node)).collect();
        for node in &startable {
            self.voice.note_act(&Act::BringBack((*node).clone()));
        }
        startable
    }

    /// The remedy that loses nothing, as the start of a sentence: with names, and without.
    pub fn word_return(&self, nodes: &[NodeId], is_split: bool) -> [String; 2] {
        if let Some(first) = nodes.first()
            && nodes.iter().all(|node| self.view.awaits_rejoin(node))
        {
            if let Some(first_step) = self.word_return_obstacle(nodes) {
                return first_step;
            }
            self.voice.note_act(&Act::Rejoin(first.clone()));
            return [
                format!("Rejoin {} as `quorate why {first}` describes", name_some(nodes, "and")),
                format!("Rejoin the {}", pick(nodes.len(), "node", "nodes")),
            ];
        }
        if is_split {
            self.voice.note_act(&Act::RepairNetwork);
            return ["Repair the network"; 2].map(str::to_owned);
        }
        if let Some(first_step) = self.word_return_obstacle(nodes) {
            return first_step;
        }
        let nodes = self.pick_startable(nodes);
        [
            format!("Bring {} back", name_some(&nodes, "and")),
            format!("Bring the {} back", pick(nodes.len(), "node", "nodes")),
        ]
    }

    /// The advice for nodes that are proven off.
    pub fn advise_power_on(&self, nodes: &[NodeId]) -> FittedText {
        if let Some([named, plain]) = self.word_return_obstacle(nodes) {
            return forms!["{named}.", "{plain}."];
        }
        let startable = self.pick_startable(nodes);
        if startable.is_empty() {
            return self.advise_keeping_off(nodes);
        }
        let names = name_some(&startable, "and");
        let rejoins = pick(startable.len(), "It rejoins by itself", "They rejoin by themselves");
        let named = forms!["Power {names} on again. {rejoins}."];
        // Without names, the advice would seem to cover the nodes that were left behind.
        if nodes.iter().any(|node| self.view.awaits_rejoin(node)) {
            return named.or(forms!["Keep the hosts off that the recovery left behind."]);
        }
        let noun = pick(nodes.len(), "node", "nodes");
        named.or(forms!["Bring the {noun} back. {rejoins}."])
    }

    /// The advice for a single node that was declared dead and has no vote, as after another host has taken its place.
    pub fn advise_leaving(&self, nodes: &[NodeId]) -> Option<FittedText> {
        let [node] = nodes else { return None };
        let row = self.find_node(node)?;
        if row.state != NodeState::Fenced || !row.fencing.attested || row.voter {
            return None;
        }
        let leave = self.name_act(Act::Leave(node.clone()));
        Some(forms![
            "If {node} is gone for good, run `{leave}`. Otherwise power it on again.",
            "If it is gone for good, run `{leave}`.",
            "Remove the node if it is gone for good, or power it on again.",
        ])
    }

    fn advise_keeping_off(&self, nodes: &[NodeId]) -> FittedText {
        let Some(first) = nodes.first() else { return FittedText::default() };
        let names = name_some(nodes, "and");
        let me = &self.view.me;
        let rejoin = self.name_act(Act::Rejoin(first.clone()));
        let leave = self.name_act(Act::Leave(first.clone()));
        let which = pick(nodes.len(), "the host", "one host at a time");
        forms![
            "Keep {names} off, or services could run twice. Rejoin {which}, once it can reach {me}: run `{rejoin}` there. If {first} is gone for good, run `{leave}`.",
            "Keep {names} off, or services could run twice. To rejoin, see `quorate why {first}`.",
            "Keep {names} off. To rejoin, see `quorate why {first}`.",
            "Keep the hosts off that the recovery left behind.",
        ]
    }
}
