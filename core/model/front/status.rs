//! What a front tells its node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::counts::FrontCounts;
use crate::ids::ServiceName;
use crate::text::clean_line;

const MAX_TEXT_CHARACTERS: usize = 400;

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
    /// The front has stale routes and misses a service, so it refuses connections.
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
    /// The node cannot read all users of this service's `basic_auth`.
    BadLogins { service: ServiceName, reason: String },
    /// The node has found that the front's process is of another release than its own.
    OtherRelease { release: String },
}

impl FrontProblem {
    /// Makes each text one short line, because it comes from another account.
    #[must_use]
    pub fn with_clean_texts(mut self) -> Self {
        let texts = match &mut self {
            Self::Refusing => Vec::new(),
            Self::OtherRelease { release } => vec![release],
            Self::NotLoaded { reason }
            | Self::CopyFailed { reason }
            | Self::BadLines { reason, .. }
            | Self::BadLogins { reason, .. } => vec![reason],
            Self::OrderFailed { name, reason } | Self::BadCertificate { secret: name, reason } => {
                vec![name, reason]
            }
        };
        for text in texts {
            *text = clean_line(text).chars().take(MAX_TEXT_CHARACTERS).collect();
        }
        self
    }
}

impl fmt::Display for FrontProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refusing => f.write_str("the front cannot reach all services, so it refuses connections to send visitors to another host"),
            Self::NotLoaded { reason } => write!(f, "the front has not loaded its newest routes: {reason}"),
            Self::BadLines { service, reason } => {
                write!(f, "Caddy refuses the extra lines of {service}: {reason}")
            }
            Self::OrderFailed { name, reason } => {
                write!(f, "the order of a certificate for {name} has failed: {reason}")
            }
            Self::CopyFailed { reason } => {
                write!(f, "the certificates cannot be copied from the issuer: {reason}")
            }
            Self::BadCertificate { secret, reason } => {
                write!(f, "the certificate in {secret} cannot be used: {reason}")
            }
            Self::BadLogins { service, reason } => {
                write!(f, "users of {service} cannot log in, because {reason}")
            }
            Self::OtherRelease { release } => {
                write!(f, "the front runs release {release} until it is restarted")
            }
        }
    }
}
