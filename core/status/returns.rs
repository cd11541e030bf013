//! Words the advice to get silent nodes back. Every topic asks here, because a node that a recovery has left behind
//! must not simply be started: old voters that hear only one another form a second cluster.

use quorate_model::ids::NodeId;
use quorate_state::Act;

use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;
use crate::phrases::{name_some, pick};

impl Narrator<'_> {
    /// Returns an act for use in a sentence, and notes that the lines advise it.
    pub fn name_act(&self, act: Act) -> Act {
        self.voice.note_act(&act);
        act
    }

    /// Returns those of the nodes that may be started, and notes that the lines advise this.
    pub fn pick_startable<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>) -> Vec<&'n NodeId> {
        let startable: Vec<&NodeId> =
            nodes.into_iter().filter(|node| !self.view.awaits_rejoin(node)).collect();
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
        let nodes = self.pick_startable(nodes);
        [
            format!("Bring {} back", name_some(&nodes, "and")),
            format!("Bring the {} back", pick(nodes.len(), "node", "nodes")),
        ]
    }

    /// The advice for nodes that are proven off.
    pub fn advise_power_on(&self, nodes: &[NodeId]) -> FittedText {
        let startable = self.pick_startable(nodes);
        if startable.is_empty() {
            return self.advise_keeping_off(nodes);
        }
        let names = name_some(&startable, "and");
        let rejoins = pick(startable.len(), "It rejoins by itself", "They rejoin by themselves");
        let named = forms!["Power {names} on again. {rejoins}."];
        // Without names, the advice would seem to cover the nodes that were left behind.
        if startable.len() < nodes.len() {
            return named.or(forms!["Keep the hosts off that the recovery left behind."]);
        }
        let noun = pick(nodes.len(), "node", "nodes");
        named.or(forms!["Bring the {noun} back. {rejoins}."])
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
