//! Looks up what several rows of a view say about a service, a job or a node.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::named::Names;
use quorate_model::spec::ServiceSpec;
use quorate_state::Advice;

use crate::model::cluster::{ClusterView, RecoveryView};
use crate::releases::rollouts::VersionView;
use crate::trouble::problem::ProblemKind;

impl RecoveryView {
    /// The nodes that must not be started before they are rejoined. A node before 0.13 names only the unheard ones.
    pub fn list_awaiting_rejoin(&self) -> &[NodeId] {
        if self.awaiting_rejoin.is_empty() { &self.left_behind } else { &self.awaiting_rejoin }
    }
}

impl Names for ClusterView {
    fn find_deployed(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        self.find_deployments(name).map(|(spec, _)| spec)
    }

    fn list_deployed(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.list_specs()
    }
}

impl ClusterView {
    /// `web/1` for `web/0`, if overlapping rollouts have left the service's only instance there.
    pub fn find_swapped_slot(&self, text: &str) -> Option<String> {
        let slot = text.parse::<SlotId>().ok().filter(|slot| slot.ordinal == 0)?;
        let spec = &self.services.get(&slot.service)?.spec;
        let can_swap = spec.replicas == 1 && spec.state.dir.is_none() && !spec.is_on_every_node();
        // Rows are ordered by their keys, so one of slot 0 would come first.
        let (_, first) = self.instances.range(slot.to_string()..).next()?;
        let other = SlotId { ordinal: 1, ..slot }.to_string();
        (can_swap && first.slot == other).then_some(other)
    }

    /// True if a recovery has left the node behind, so that nothing may advise starting it.
    pub fn awaits_rejoin(&self, node: &NodeId) -> bool {
        self.cluster.recovery.as_ref().is_some_and(|recovery| recovery.list_awaiting_rejoin().contains(node))
    }

    /// True if the node was left behind, and its rejoin could be that of its clone.
    pub fn is_rejoin_in_doubt(&self, node: &NodeId) -> bool {
        let mut problems = self.nodes.get(node).into_iter().flat_map(|row| &row.problems);
        self.awaits_rejoin(node) && problems.any(|problem| problem.kind == ProblemKind::ClonedHost)
    }

    /// What to do about a node that a recovery has left behind.
    pub fn advise_rejoin(&self, node: &NodeId) -> Advice {
        if self.is_rejoin_in_doubt(node) {
            Advice::for_cloned_left_behind(node)
        } else {
            Advice::for_left_behind(node)
        }
    }

    /// The data of the instances of one service or job.
    pub fn data_of<'a>(
        &'a self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &'a super::DataView> + use<'a> {
        let prefix = format!("{service}/");
        let rest = self.data.range(prefix.clone()..);
        rest.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, row)| &**row)
    }

    /// The services and jobs that would start without their data only because the cluster's setting allows it.
    pub fn list_endangered_services(&self) -> Vec<&ServiceName> {
        if self.cluster.max_loss != Some(MaxLoss::All) {
            return Vec::new();
        }
        let specs = self.services.values().map(|it| &it.spec).chain(self.jobs.values().map(|it| &it.spec));
        specs
            .filter(|spec| spec.state.dir.is_some() && spec.own_max_loss().is_none() && !spec.is_of_clone())
            .map(|spec| &spec.name)
            .collect()
    }

    /// Returns the newest spec of a service or job, and its retained deployments.
    pub fn find_deployments(&self, name: &ServiceName) -> Option<(&ServiceSpec, &[VersionView])> {
        let of_service = self.services.get(name).map(|it| (&*it.spec, &it.versions[..]));
        of_service.or_else(|| self.jobs.get(name).map(|it| (&*it.spec, &it.versions[..])))
    }

    /// Returns the specs of all services and jobs.
    pub fn list_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.values().map(|it| &*it.spec).chain(self.jobs.values().map(|it| &*it.spec))
    }
}
