//! What each checker of views is given: one node's view, and the truth to compare it with.

use quorate_model::ids::NodeId;
use quorate_model::observation::Observed;
use quorate_state::State;
use quorate_view::ClusterView;

use super::recent_past::RecentPast;
use crate::host::SimHost;
use crate::host::context::SimContext;

/// One node's view at one moment, beside the truth.
pub(super) struct Look<'a> {
    pub(super) view: &'a ClusterView,
    /// The viewer's State and reports.
    pub(super) state: &'a State,
    pub(super) observed: &'a Observed,
    pub(super) viewer: &'a SimHost,
    pub(super) hosts: &'a [SimHost],
    pub(super) ctx: &'a SimContext,
    pub(super) past: &'a RecentPast,
    /// See [`super::recent_past`].
    pub(super) horizon_us: u64,
    /// The hosts whose guards cannot be relied on at the moment.
    pub(super) excused: &'a [usize],
}

impl Look<'_> {
    /// The host of a node. `None` for a cell, whose instances run in another world.
    pub(super) fn host_of(&self, node: &NodeId) -> Option<usize> {
        self.ctx.host_by_name(node)
    }

    /// The hosts of the voters that the viewer knows.
    pub(super) fn voter_hosts(&self) -> Vec<Option<usize>> {
        // A voter whose disk was wiped is known by its name only.
        let by_name = |voter| self.host_of(self.state.node_by_raft_id(voter)?.0);
        let voters = self.observed.raft.voters.iter();
        voters.map(|voter| self.ctx.host_by_raft_id(*voter).or_else(|| by_name(*voter))).collect()
    }

    /// True if the view presents its State as current. Without a quorum or during a recovery, it says above all tables
    /// that it does not.
    pub(super) fn is_state_current(&self) -> bool {
        self.view.standing.quorum
            && !self.view.cluster.recovery.as_ref().is_some_and(|recovery| recovery.open)
    }
}
