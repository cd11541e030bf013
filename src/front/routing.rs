//! Decides which service a request belongs to.
//!
//! A reload of Caddy closes idle connections and resets some new ones. So Caddy's configuration lists only the routes that
//! have a path, a password or extra lines. For every other request, Caddy asks with the host name.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::{FrontEndpoint, FrontRoutes};
use quorate_model::ids::ServiceName;
use xxhash_rust::xxh3::xxh3_64;

/// Returns the target for a route in Caddy's configuration. It has a hash, because not every name fits a DNS label.
/// It tells whether the route asks for a password, because a held request outlives the configuration that admitted it.
pub(crate) fn name_target(service: &ServiceName, has_password: bool) -> String {
    let kind = if has_password { "password" } else { "service" };
    format!("s{:x}.{kind}", xxh3_64(service.as_str().as_bytes()))
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrontDestination<'a> {
    Instances {
        endpoints: &'a [FrontEndpoint],
        holds: bool,
    },
    /// To HTTPS on this name.
    Redirect(&'a str),
    /// The request has not passed the service's password or extra lines.
    Closed,
    Unknown,
}

#[derive(Default)]
pub(crate) struct FrontRouting {
    pub(crate) routes: FrontRoutes,
    /// True while the node is cut off or silent.
    pub(crate) is_stale: bool,
    /// The services without a password or extra lines at the last load. They stay open while their first lines are checked or refused.
    pub(crate) unguarded: BTreeSet<ServiceName>,
    /// The services whose present protection Caddy has not loaded.
    pub(crate) closed: BTreeSet<ServiceName>,
    /// The services that ran, or were about to, when the routes were last current.
    pub(crate) expected: BTreeSet<ServiceName>,
    by_host: BTreeMap<String, ServiceName>,
    by_target: BTreeMap<String, ServiceName>,
    redirects: BTreeMap<String, String>,
    names: BTreeSet<String>,
}

impl FrontRouting {
    pub(crate) fn set_routes(&mut self, routes: FrontRoutes) {
        self.by_host.clear();
        self.by_target.clear();
        self.redirects.clear();
        if !routes.is_cut_off {
            self.expected.clear();
        }
        for (name, service) in &routes.services {
            self.by_target.insert(name_target(name, true), name.clone());
            if service.basic_auth.is_none() {
                self.by_target.insert(name_target(name, false), name.clone());
            }
            for route in service.routes.iter().filter(|route| route.path.is_empty()) {
                self.by_host.insert(route.host.clone(), name.clone());
            }
            for redirect in &service.redirects {
                self.redirects.insert(redirect.from.clone(), redirect.to.clone());
            }
            if service.holds || !service.endpoints.is_empty() {
                self.expected.insert(name.clone());
            }
        }
        self.names = routes.list_names();
        self.routes = routes;
    }

    /// `target` is `HOST.http`, `HOST.https`, or a result of [`name_target`]. Caddy adds the last label,
    /// so a visitor cannot choose it.
    pub(crate) fn find_destination(&self, target: &str) -> FrontDestination<'_> {
        let target = target.to_ascii_lowercase();
        let Some((host, scheme @ ("http" | "https"))) = target.rsplit_once('.') else {
            return self.find_instances(self.by_target.get(&target), true);
        };
        if let Some(name) = self.redirects.get(host).or(self.names.get(host).filter(|_| scheme == "http")) {
            return FrontDestination::Redirect(name);
        }
        // Caddy's routes do not match a name with a final dot, so serving it would skip their passwords.
        if let Some(name) = host.strip_suffix('.').and_then(|bare| self.names.get(bare)) {
            return FrontDestination::Redirect(name);
        }
        self.find_instances(self.by_host.get(host).or(self.by_host.get("*")), false)
    }

    fn find_instances(&self, name: Option<&ServiceName>, is_own_route: bool) -> FrontDestination<'_> {
        let Some((name, service)) = name.and_then(|name| self.routes.services.get_key_value(name)) else {
            return FrontDestination::Unknown;
        };
        let is_guarded =
            service.basic_auth.is_some() || (service.caddy_lines.is_some() && !self.unguarded.contains(name));
        if self.closed.contains(name) || (is_guarded && !is_own_route) {
            return FrontDestination::Closed;
        }
        FrontDestination::Instances { endpoints: &service.endpoints, holds: service.holds }
    }
}

/// Builds routes from the names of services and their labels `host`. Each service has one endpoint.
#[cfg(test)]
pub(crate) fn make_routes(labels: &[(&str, &str)]) -> FrontRoutes {
    let mut routes = FrontRoutes::default();
    for (port, (name, label)) in (1..).zip(labels) {
        let service = routes.services.entry(name.parse().unwrap()).or_default();
        service.routes = label.split(' ').filter_map(quorate_model::routes::Route::parse).collect();
        service.endpoints = vec![FrontEndpoint { host: "127.0.0.1".to_owned(), port, is_local: true }];
    }
    routes
}

#[cfg(test)]
mod tests {
    use quorate_model::front::WwwRedirect;

    use super::*;

    fn find_port(routing: &FrontRouting, target: &str) -> Option<u16> {
        match routing.find_destination(target) {
            FrontDestination::Instances { endpoints, .. } => Some(endpoints[0].port),
            _ => None,
        }
    }

    #[test]
    fn names_are_redirected_to_https_and_other_hosts_stay_plain() {
        let mut routes = make_routes(&[("shop", "shop.example 10.0.0.5"), ("wild", "*")]);
        let redirect = WwwRedirect { from: "www.shop.example".to_owned(), to: "shop.example".to_owned() };
        routes.services.values_mut().next().unwrap().redirects.push(redirect);
        let mut routing = FrontRouting::default();
        routing.set_routes(routes);
        for target in ["shop.example.http", "www.shop.example.http", "www.shop.example.https"] {
            assert_eq!(routing.find_destination(target), FrontDestination::Redirect("shop.example"));
        }
        assert_eq!(find_port(&routing, "SHOP.example.https"), Some(1));
        assert_eq!(find_port(&routing, "10.0.0.5.http"), Some(1));
        assert_eq!(find_port(&routing, "other.example.http"), Some(2));
    }

    #[test]
    fn a_service_with_a_password_is_reached_only_by_its_own_route() {
        let shop: ServiceName = "shop".parse().unwrap();
        let mut routes = make_routes(&[("shop", "shop.example")]);
        routes.services.get_mut(&shop).unwrap().basic_auth = Some(Vec::new());
        let mut routing = FrontRouting::default();
        routing.set_routes(routes);
        let own = name_target(&shop, true);
        assert_eq!(find_port(&routing, &name_target(&shop, false)), None);
        assert_eq!(find_port(&routing, "shop.example..https"), None);
        assert_eq!(routing.find_destination("shop.example.https"), FrontDestination::Closed);
        assert_eq!(routing.find_destination(&format!("{own}.https")), FrontDestination::Unknown);
        assert_eq!(find_port(&routing, &own), Some(1));
        routing.closed.insert(shop);
        assert_eq!(routing.find_destination(&own), FrontDestination::Closed);
    }
}
