//! Masks the secrets in a view's service files, for users who may view the cluster but not read secrets.

use std::sync::Arc;

use quorate_model::spec::ServiceSpec;

use crate::{ClusterView, JobView, ServiceView, VersionView};

impl ClusterView {
    /// Returns a copy of the view in which the potential secrets of service files are masked.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let services =
            self.services.iter().map(|(name, service)| (name.clone(), Arc::new(service.without_secrets())));
        let jobs = self.jobs.iter().map(|(name, job)| (name.clone(), Arc::new(job.without_secrets())));
        Self { services: services.collect(), jobs: jobs.collect(), ..self.clone() }
    }
}

impl ServiceView {
    pub(crate) fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        hide_secrets(&mut shown.spec, &mut shown.versions);
        shown
    }
}

impl JobView {
    pub(crate) fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        hide_secrets(&mut shown.spec, &mut shown.versions);
        shown
    }
}

fn hide_secrets(newest: &mut Arc<ServiceSpec>, versions: &mut [VersionView]) {
    for spec in versions.iter_mut().filter_map(|version| version.spec.as_mut()).chain([newest]) {
        *spec = Arc::new(spec.without_secrets());
    }
}
