//! Finds rows in the view that is shown, and says how far that view can be trusted.

use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_paint::graph::{LoadGraph, LoadKind};
use quorate_view::{ClusterView, InstanceView, JobView, NodeView, OperationView, ServiceView};

use crate::app::App;
use crate::msg::ClusterConnection;
use crate::rows::CellContext;
use crate::rows::cells::STALE_DATA_MS;
use crate::split::side_has_quorum;

impl App {
    /// Returns the age of the view. A recorded view does not age.
    pub(crate) fn view_age_ms(&self) -> u64 {
        if self.past.is_some() { 0 } else { self.now_ms.saturating_sub(self.received_ms) }
    }

    pub(crate) fn cell_context<'a>(&self, view: &'a ClusterView) -> CellContext<'a> {
        CellContext {
            view,
            age_ms: self.view_age_ms(),
            certain: self.is_certain(view),
            glyphs: self.theme.glyphs,
            clock: self.clock.clone(),
        }
    }

    /// How old the newest report of the leader is.
    pub(crate) fn data_age_ms(&self, view: &ClusterView) -> u64 {
        view.standing.data_age_ms.saturating_add(self.view_age_ms())
    }

    /// True if the view is reliable enough to show anything as healthy: it has a quorum, and its data are fresh.
    pub(crate) fn is_certain(&self, view: &ClusterView) -> bool {
        let is_connected = matches!(
            self.connection,
            ClusterConnection::Attached { .. } | ClusterConnection::Connecting { .. }
        );
        view.standing.quorum
            && (is_connected || self.past.is_some())
            && self.data_age_ms(view) < STALE_DATA_MS
    }

    /// True if the view comes from a side with too few voters for a quorum.
    pub(crate) fn is_in_minority(&self) -> bool {
        self.view.iter().flat_map(|view| &view.links.sides).any(|side| side.mine && !side_has_quorum(side))
    }

    pub(crate) fn find_job(&self, name: &ServiceName) -> Option<&JobView> {
        self.view.as_ref()?.jobs.get(name).map(AsRef::as_ref)
    }

    pub(crate) fn find_node(&self, name: &NodeId) -> Option<&NodeView> {
        self.view.as_ref()?.nodes.get(name).map(|n| &**n)
    }

    pub(crate) fn find_service(&self, name: &ServiceName) -> Option<&ServiceView> {
        self.view.as_ref()?.services.get(name).map(|s| &**s)
    }

    pub(crate) fn graph_load(&self, kind: LoadKind, nodes: &[&NodeView]) -> LoadGraph {
        LoadGraph::of_nodes(self.view.as_deref(), &self.outlook, kind, nodes)
    }

    pub(crate) fn find_instance(&self, key: &str) -> Option<&InstanceView> {
        self.view.as_ref()?.instances.get(key).map(|i| &**i)
    }

    pub(crate) fn find_operation(&self, id: OperationId) -> Option<&OperationView> {
        self.view.as_ref()?.operations.get(&id).map(|o| &**o)
    }
}
