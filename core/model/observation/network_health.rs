//! Whether the instances on a host can connect to others. Probes test only the way into a service.

use serde::{Deserialize, Serialize};

use super::Unavailable;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkHealth {
    /// True if the host has the name of at least one service.
    pub has_names: bool,
    /// Set if the host lacks something that names need. That is a problem only if another host has names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_names: Option<Unavailable>,
    /// Set while Docker's containers cannot reach beyond the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broken_egress: Option<Unavailable>,
    /// True during that fault and for a while after it, because a failed start is reported until the next attempt.
    pub excuses_failed_starts: bool,
}
