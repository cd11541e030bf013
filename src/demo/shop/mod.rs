//! The project `shop` of the interactive demo. It has visitors, gets a second release and rehearses a third, so that
//! the cockpit has requests and releases to show.

mod rehearsal;
mod routes;
mod second_release;
mod visitors;

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::node_configs::NodePlan;
use crate::readiness::DemoClient;
use crate::relay::{DirectedLink, InjectedFault, LinkFaults};

/// What the shop's tasks know of the demo.
pub(super) struct VisitedCluster {
    pub dir: PathBuf,
    pub nodes: Vec<NodePlan>,
    /// `None` if the nodes connect without the relay.
    pub links: Option<Arc<LinkFaults>>,
}

impl VisitedCluster {
    /// Starts the visitors, and schedules the release of this service file. Dropping the result ends all tasks.
    pub(super) fn start_tasks(self, second_file: String) -> JoinSet<()> {
        let cluster = Arc::new(self);
        let (sender, receiver) = watch::channel(None);
        let mut tasks = JoinSet::new();
        tasks.spawn(routes::follow_catalogue(cluster.clone(), sender));
        tasks.spawn(visitors::send_requests(cluster.clone(), receiver));
        tasks.spawn(rehearsal::rehearse_when_released(cluster.clone()));
        tasks.spawn(second_release::deploy_when_calm(cluster, second_file));
        tasks
    }

    async fn connect(&self, node: &NodePlan) -> anyhow::Result<DemoClient> {
        DemoClient::connect(&self.dir, &node.name, &node.api_address()).await
    }

    fn list_faults(&self) -> Vec<(DirectedLink, InjectedFault)> {
        self.links.as_ref().map(|links| links.active_faults()).unwrap_or_default()
    }
}
