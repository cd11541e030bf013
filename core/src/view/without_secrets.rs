//! The view for those who may look and not know: service files without their secrets.

use std::sync::Arc;

use crate::view::model::{ClusterView, ServiceView};

impl ClusterView {
    /// The same, with what service files may hold of secrets hidden.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let services =
            self.services.iter().map(|(name, service)| (name.clone(), Arc::new(service.without_secrets())));
        Self { services: services.collect(), ..self.clone() }
    }
}

impl ServiceView {
    pub(super) fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        let older = shown.versions.iter_mut().filter_map(|version| version.spec.as_mut());
        for spec in older.chain([&mut shown.spec]) {
            *spec = Arc::new(spec.without_secrets());
        }
        shown
    }
}
