//! Finds the instances that ran on the nodes that are lost. A view has no row for an instance that is proven stopped, so
//! these are read from the events. That also works for a cockpit that was opened after the loss.

use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::mentions;
use quorate_model::event_kinds::{EventKind, EventSubject};
use quorate_model::ids::{NodeId, Revision, ServiceName};
use quorate_view::{ClusterView, NodeState, NodeView};

/// The events are searched for this many lost nodes at most.
const MAX_SEARCHED_NODES: usize = 16;

#[derive(Debug, Default)]
pub struct Departures {
    lost_nodes: BTreeSet<NodeId>,
    /// The revision of the newest event that was read.
    read_until: Option<Revision>,
    /// True if the events reach back to the loss of every lost node.
    is_complete: bool,
    /// For each service, the slots that have left a lost node, with that node.
    by_service: BTreeMap<ServiceName, Vec<(String, NodeId)>>,
}

impl Departures {
    pub fn follow_view(&mut self, changed_nodes: &[(&NodeId, Option<&NodeView>)], new: &ClusterView) {
        let mut has_changed = false;
        for &(name, node) in changed_nodes {
            // A host that has shut down has handed its work over, which is no loss.
            let is_lost = node.is_some_and(|node| node.state >= NodeState::Lost && node.shutdown.is_none());
            has_changed |=
                if is_lost { self.lost_nodes.insert(name.clone()) } else { self.lost_nodes.remove(name) };
        }
        let newest = new.events.last().map(|event| event.revision);
        if has_changed || newest != self.read_until {
            self.read_until = newest;
            self.read_events(new);
        }
    }

    /// Reads the events backwards, until each lost node was declared lost.
    fn read_events(&mut self, view: &ClusterView) {
        self.by_service.clear();
        let mut searched: Vec<&NodeId> = self.lost_nodes.iter().take(MAX_SEARCHED_NODES).collect();
        for event in view.events.iter().rev() {
            if searched.is_empty() {
                break;
            }
            match (event.kind(), &event.subject) {
                (EventKind::NodeLost, EventSubject::Node(lost)) => searched.retain(|node| *node != lost),
                (EventKind::ClaimEnded, EventSubject::Slot(slot)) => {
                    if let Some(node) = searched.iter().find(|node| mentions(&event.text, node.as_str())) {
                        let departed = self.by_service.entry(slot.service.clone()).or_default();
                        departed.push((slot.to_string(), NodeId::clone(node)));
                    }
                }
                _ => {}
            }
        }
        self.is_complete = searched.is_empty() && self.lost_nodes.len() <= MAX_SEARCHED_NODES;
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn list_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.by_service.keys()
    }

    pub fn is_lost(&self, node: &NodeId) -> bool {
        self.lost_nodes.contains(node)
    }

    /// The slots of a service that have left a lost node, each with that node. The latest comes first.
    pub fn of_service(&self, service: &ServiceName) -> &[(String, NodeId)] {
        self.by_service.get(service).map_or(&[], Vec::as_slice)
    }
}
