//! What a node tells its front: which requests go where.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::config::ClientNetwork;
use crate::ids::ServiceName;
use crate::level::FeatureLevel;
use crate::routes::{Route, is_wildcard};
use crate::units::Millis;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontRoutes {
    pub instance: FrontInstance,
    /// True while the node has no lease or no news. The endpoints are then the last ones that it knew.
    pub is_cut_off: bool,
    pub services: BTreeMap<ServiceName, RoutedService>,
    /// The issuer, while it is healthy. An issuer finds itself here once challenges can reach it.
    pub issuer: Option<FrontIssuer>,
    /// It changes with the cluster's secret. A single front has none.
    pub pair: Option<FrontPair>,
    /// The front believes the header `X-Forwarded-For` of requests from these networks.
    pub trusted_proxies: Vec<ClientNetwork>,
}

impl FrontRoutes {
    /// The names that need a certificate, including those that only redirect.
    pub fn list_names(&self) -> BTreeSet<String> {
        let routes = self.services.values().flat_map(|service| &service.routes);
        let redirects = self.services.values().flat_map(|service| &service.redirects);
        let named = routes.filter(|route| route.has_name()).map(|route| route.host.clone());
        named.chain(redirects.map(|redirect| redirect.from.clone())).collect()
    }

    /// The names for which a certificate can be ordered. An authority would want a DNS record for a wildcard.
    pub fn list_orderable_names(&self) -> BTreeSet<String> {
        self.list_names().into_iter().filter(|name| !is_wildcard(name)).collect()
    }

    /// Takes away what a front process of this level would get wrong, because it ignores the fields that it does not know.
    pub fn limit_to_level(&mut self, level: FeatureLevel) {
        if level >= FeatureLevel::V0_14 {
            return;
        }
        for service in self.services.values_mut() {
            service.routes.retain(|route| !route.is_wildcard());
            if service.is_in_maintenance {
                service.endpoints.clear();
                service.holds = false;
            }
        }
    }
}

/// The instance that gets the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontInstance {
    /// The address of this host on which the other nodes reach it, without brackets.
    pub listen: String,
    /// Its ports by their names, such as [`HTTP_PORT`](super::HTTP_PORT).
    pub ports: BTreeMap<String, u16>,
    /// The time from its stop signal until it is killed.
    pub grace: Millis,
    /// True if the node kept the ports for visitors open while this instance started. They are then not in another program's use.
    pub inherits_ports: bool,
    /// Set once it has been ordered to stop.
    pub stop: Option<FrontStop>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FrontStop {
    /// Another front will take its place on this host.
    IsReplaced,
    Leaves,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutedService {
    /// No two services have the same route.
    pub routes: Vec<Route>,
    pub redirects: Vec<WwwRedirect>,
    /// If set, only these users are admitted. An empty list admits nobody.
    pub basic_auth: Option<Vec<FrontLogin>>,
    /// An admin's directives in the syntax of a Caddyfile, unchecked.
    pub caddy_lines: Option<String>,
    /// The instances that take new requests.
    pub endpoints: Vec<FrontEndpoint>,
    /// True if an instance is expected soon. Unless an endpoint accepts them, requests then wait within the front's bound.
    pub holds: bool,
    /// How long an instance may stay silent, if that is not [`ANSWER_TIMEOUT`](super::ANSWER_TIMEOUT).
    pub timeout: Option<Millis>,
    /// The HTML that visitors get with a 503 of the front.
    pub maintenance_page: Option<String>,
    /// True if every visitor gets that page, although instances may be running.
    pub is_in_maintenance: bool,
}

/// Requests for the name `from` are redirected to the same path on the name `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WwwRedirect {
    pub from: String,
    pub to: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontLogin {
    /// Has only ASCII letters, digits and `. _ - @ +`.
    pub user: String,
    /// A bcrypt hash, such as `$2a$14$...`.
    pub hash: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FrontEndpoint {
    /// An IP address without brackets, or a host name if the node's file gives one.
    pub host: String,
    pub port: u16,
    /// True if the instance runs on the front's own node.
    #[serde(default)]
    pub is_local: bool,
}

impl fmt::Display for FrontEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontIssuer {
    pub http: FrontEndpoint,
    pub copies: FrontEndpoint,
}

/// The certificate for `pair.invalid` and its key, as PEM. Only a front and its issuer have them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontPair {
    pub certificate: String,
    pub key: String,
}
