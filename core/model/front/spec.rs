//! The key `front`: what a user chooses for an HTTPS front.

use serde::{Deserialize, Serialize};

use crate::config::ClientNetwork;
use crate::ids::AssetName;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FrontRole {
    /// Serves on every node, with copies of an issuer's certificates.
    EveryNode,
    /// Orders the certificates for such a front. Visitors never talk to it.
    Issuer,
    /// Serves on one node, and orders its certificates itself.
    #[default]
    Single,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontSpec {
    pub role: FrontRole,
    /// Where the authority can reach the operator. Like the next two, only the roles that order certificates have it.
    pub email: Option<String>,
    pub acme_ca: Option<String>,
    /// The root certificates of the directory's server, as PEM.
    pub acme_ca_root: Option<String>,
    /// Secrets that each hold a chain and its key. No certificate is ordered for the names that they cover.
    pub certificates: Vec<AssetName>,
    /// The networks of a CDN or a load balancer, whose header `X-Forwarded-For` the front believes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<ClientNetwork>,
}

impl FrontSpec {
    /// The settings that a process reads at its start. The others reach it with the routes, and restart nothing.
    #[must_use]
    pub fn instance_part(&self) -> Self {
        Self { trusted_proxies: Vec::new(), ..self.clone() }
    }

    /// The URL of the ACME directory.
    pub fn directory(&self) -> &str {
        self.acme_ca.as_deref().unwrap_or(LETS_ENCRYPT)
    }
}
