//! What a front tells its node.

use serde::{Deserialize, Serialize};

use super::counts::FrontCounts;
use crate::ids::ServiceName;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontStatus {
    /// The release of the front's process, such as `0.13.0`. The process outlives an upgrade of its node.
    pub release: String,
    pub problems: Vec<FrontProblem>,
    pub counts: FrontCounts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FrontProblem {
    /// The front reaches no service, so it refuses connections.
    Refusing,
    /// Caddy has refused the whole configuration, and keeps its previous one.
    NotLoaded { reason: String },
    /// Caddy has refused the extra lines of this service.
    BadLines { service: ServiceName, reason: String },
    /// The authority has refused a certificate for this name.
    OrderFailed { name: String, reason: String },
    /// The certificates cannot be copied from the issuer.
    CopyFailed { reason: String },
    /// This secret does not hold a usable chain and key.
    BadCertificate { secret: String, reason: String },
}
