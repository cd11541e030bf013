//! Where an HTTPS front has its certificates.

use super::ServiceSpec;
use crate::certificates::PAIR_LABEL;
use crate::ids::ServiceName;

impl ServiceSpec {
    /// For an HTTPS front, the service whose state folder has its certificates: the front itself, or its issuer.
    pub fn find_certificate_keeper(&self) -> Option<ServiceName> {
        self.health.certificate_port.as_ref()?;
        if self.state.dir.is_some() {
            return Some(self.name.clone());
        }
        self.labels.get(PAIR_LABEL)?.parse().ok()
    }
}
