//! The routes in a service's label `host`: the names, each with an optional path, by which a front finds the service.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub const HOST_LABEL: &str = "host";
/// Names the service or stack from which this service takes its routes over. A copy of the file takes nothing from the
/// new owner, as it would with a mere flag.
pub const TAKEOVER_LABEL: &str = "takes_host_from";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// A name in lower case, an address, or `*` for every request that no other route takes.
    pub host: String,
    /// Without a slash at either end; empty for the whole host.
    pub path: String,
}

impl Route {
    /// `None` if no front can serve this word.
    pub fn parse(word: &str) -> Option<Self> {
        let (host, path) = word.split_once('/').unwrap_or((word, ""));
        let is_part = |part: &str| {
            part.chars().any(|c| c != '.')
                && part.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        };
        let route = Self { host: host.to_ascii_lowercase(), path: path.to_ascii_lowercase() };
        let has_host = if route.has_name() {
            host.starts_with(|c: char| c.is_ascii_alphanumeric()) && host.split('.').all(is_part)
        } else {
            word == "*" || host.parse::<Ipv4Addr>().is_ok()
        };
        (has_host && (host == word || path.split('/').all(is_part))).then_some(route)
    }

    /// True if the host needs a certificate.
    pub fn has_name(&self) -> bool {
        self.host != "*" && !self.host.chars().all(|c| c.is_ascii_digit() || c == '.')
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.host, if self.path.is_empty() { "" } else { "/" }, self.path)
    }
}

pub fn list_host_words(labels: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let words = labels.get(HOST_LABEL).into_iter().flat_map(|label| label.split([',', ' ']));
    words.filter(|word| !word.is_empty())
}

pub fn list_routes(labels: &BTreeMap<String, String>) -> BTreeSet<Route> {
    list_host_words(labels).filter_map(Route::parse).collect()
}

pub fn remove_route(labels: &mut BTreeMap<String, String>, route: &Route) {
    let others = list_host_words(labels).filter(|word| Route::parse(word).as_ref() != Some(route));
    let label = Vec::from_iter(others).join(", ");
    if label.is_empty() {
        labels.remove(HOST_LABEL);
    } else {
        labels.insert(HOST_LABEL.to_owned(), label);
    }
}
