//! The four steps that lead a newcomer through a demo: cut off the node of the critical service, watch the failover,
//! bring the node back, and read the incident. The steps follow the cluster's state, so it does not matter how a node is
//! lost.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::Priority;
use quorate_view::{ClusterKind, ClusterView, NodeState};

#[derive(Debug, Default)]
pub(crate) struct DemoTour {
    /// The service that fails over. A demo without a critical service has no tour.
    service: Option<ServiceName>,
    stage: TourStage,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum TourStage {
    /// No view has arrived yet.
    #[default]
    Unstarted,
    BeforeSplit,
    /// This node was lost while it ran the service.
    NodeAway(NodeId),
    NodeBack,
    Finished,
}

impl DemoTour {
    /// Advances the tour by a live view.
    pub fn follow_view(&mut self, view: &ClusterView) {
        // A side without a quorum does not know which nodes are lost.
        if view.cluster.kind != ClusterKind::Demo || !view.standing.quorum {
            return;
        }
        match &self.stage {
            TourStage::Unstarted => {
                let critical = view.services.values().find(|service| service.priority == Priority::Critical);
                self.service = critical.filter(|_| view.nodes.len() > 1).map(|service| service.name.clone());
                self.stage = TourStage::BeforeSplit;
            }
            TourStage::BeforeSplit => {
                let lost =
                    self.find_host(view).filter(|node| node_state(view, node) >= Some(NodeState::Lost));
                if let Some(node) = lost {
                    self.stage = TourStage::NodeAway(node.clone());
                }
            }
            TourStage::NodeAway(node) if node_state(view, node) <= Some(NodeState::Alive) => {
                self.stage = TourStage::NodeBack;
            }
            TourStage::NodeAway(_) | TourStage::NodeBack | TourStage::Finished => {}
        }
    }

    pub fn note_incidents_opened(&mut self) {
        if self.stage == TourStage::NodeBack {
            self.stage = TourStage::Finished;
        }
    }

    /// Returns the node that the service is placed on.
    fn find_host<'a>(&self, view: &'a ClusterView) -> Option<&'a NodeId> {
        view.services.get(self.service.as_ref()?)?.nodes.first()
    }

    /// Returns the node that the first step names, for as long as the tour is at that step.
    pub fn node_to_cut<'a>(&self, view: &'a ClusterView) -> Option<&'a NodeId> {
        self.find_host(view).filter(|_| self.stage == TourStage::BeforeSplit)
    }

    /// Returns what to do next, with `{command}` in place of each key.
    pub fn describe_next(
        &self,
        view: &ClusterView,
        is_recorded: bool,
        shows_incident: bool,
    ) -> Option<String> {
        if is_recorded {
            let keys = "{earlier} and {later} step through time, and {now} returns to the present";
            return (self.stage == TourStage::Finished).then(|| keys.to_owned());
        }
        if shows_incident && self.stage == TourStage::Finished {
            return Some(
                "Done. The incident that you made is listed: {actions} replays it, {back} goes back"
                    .to_owned(),
            );
        }
        if !view.standing.quorum {
            return Some("Press {demo-restart} to bring a node back".to_owned());
        }
        self.describe_step(view).or_else(|| describe_repair(view))
    }

    fn describe_step(&self, view: &ClusterView) -> Option<String> {
        let name = self.service.as_ref()?;
        let service = view.services.get(name)?;
        let host = self.find_host(view);
        let is_calm = view.nodes.values().all(|node| node.state == NodeState::Alive);
        let watch = || format!("2/4 Watch {name} fail over");
        match &self.stage {
            TourStage::BeforeSplit if is_calm => {
                Some(format!("1/4 Press {{demo-cut}} to cut off {}, which runs {name}", host?))
            }
            TourStage::BeforeSplit if node_state(view, host?) > Some(NodeState::Alive) => Some(watch()),
            TourStage::NodeAway(node) if service.replicas.healthy > 0 && host != Some(node) => {
                Some(format!("3/4 Press {{demo-restart}} to bring {node} back"))
            }
            TourStage::NodeAway(_) => Some(watch()),
            TourStage::NodeBack if is_calm => Some("4/4 Press {incidents} to read what happened".to_owned()),
            TourStage::Unstarted | TourStage::BeforeSplit | TourStage::NodeBack | TourStage::Finished => None,
        }
    }
}

/// Returns `None`, which orders before every state, for a node that has left the cluster.
fn node_state(view: &ClusterView, node: &NodeId) -> Option<NodeState> {
    view.nodes.get(node).map(|node| node.state)
}

/// Says how to undo a fault that is no part of the tour.
fn describe_repair(view: &ClusterView) -> Option<String> {
    let lost = view.nodes.values().find(|node| node.state >= NodeState::Lost)?;
    Some(format!("Press {{demo-restart}} to bring {} back", lost.name))
}
