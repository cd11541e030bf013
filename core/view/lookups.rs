//! Looks up what several rows of a view say about a service or a job.

use quorate_model::data::MaxLoss;
use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceSpec;

use crate::model::ClusterView;
use crate::rollouts::VersionView;

impl ClusterView {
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
            .filter(|spec| spec.state.dir.is_some() && spec.own_max_loss().is_none())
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
