//! The routes in a service's label `host`: the names, each with an optional path, by which a front finds the service.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub const HOST_LABEL: &str = "host";
/// Names the service or stack from which this service takes its routes over. A copy of the file takes nothing from the
/// new owner, as it would with a mere flag.
pub const TAKEOVER_LABEL: &str = "takes_host_from";
const WILDCARD_PREFIX: &str = "*.";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// A name in lower case, a wildcard such as `*.shop.example`, an address, or `*` for every request that no other route takes.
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
        let is_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.split('.').all(is_part)
        };
        let has_host = if let Some(domain) = host.strip_prefix(WILDCARD_PREFIX) {
            // No client accepts a certificate for all names of a top-level domain.
            is_name(domain) && domain.contains('.') && !is_numeric(domain)
        } else if route.has_name() {
            is_name(host)
        } else {
            word == "*" || host.parse::<Ipv4Addr>().is_ok()
        };
        (has_host && (host == word || path.split('/').all(is_part))).then_some(route)
    }

    /// True if the host needs a certificate.
    pub fn has_name(&self) -> bool {
        self.host != "*" && !is_numeric(&self.host)
    }

    /// The address of the route's home page.
    pub fn root_path(&self) -> String {
        if self.path.is_empty() { "/".to_owned() } else { format!("/{}/", self.path) }
    }

    pub fn is_wildcard(&self) -> bool {
        is_wildcard(&self.host)
    }

    /// True if this route's wildcard matches the name of the other. It stands for exactly one label.
    pub fn covers(&self, other: &Self) -> bool {
        let domain = other.host.split_once('.').map(|(_, domain)| domain);
        self.is_wildcard() && !other.is_wildcard() && self.host.strip_prefix(WILDCARD_PREFIX) == domain
    }
}

fn is_numeric(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_digit() || c == '.')
}

pub fn is_wildcard(host: &str) -> bool {
    host.starts_with(WILDCARD_PREFIX)
}

/// The name by which a node asks for this host. For a wildcard, it is a name that only the wildcard should match.
pub fn choose_sample_name(host: &str) -> String {
    host.strip_prefix(WILDCARD_PREFIX)
        .map_or_else(|| host.to_owned(), |domain| format!("quorate-probe.{domain}"))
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

pub fn list_wildcards(labels: &BTreeMap<String, String>) -> BTreeSet<String> {
    let words = list_host_words(labels).filter(|word| is_wildcard(word));
    words.filter_map(Route::parse).map(|route| route.host).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_the_first_label_and_stands_for_exactly_one() {
        let wildcard = Route::parse("*.Shop.example/API").unwrap();
        assert_eq!((wildcard.host.as_str(), wildcard.path.as_str()), ("*.shop.example", "api"));
        for word in
            ["*.", "*.example", "*.*.a.example", "a.*.example", "*a.b.example", "*.0.0.1", "*.a.example."]
        {
            assert_eq!(Route::parse(word), None, "{word}");
        }
        let covers = |name: &str| wildcard.covers(&Route::parse(name).unwrap());
        assert!(covers("a.shop.example") && covers(&choose_sample_name(&wildcard.host)));
        assert!(!["shop.example", "a.b.shop.example", "*.shop.example", "*", "a"].into_iter().any(covers));
    }
}
