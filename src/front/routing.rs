//! Decides which service a request belongs to.
//!
//! A reload of Caddy closes idle connections and resets some new ones. So Caddy's configuration lists only the routes that
//! have a path or extra lines, with their passwords. For every other request, Caddy passes the host name on.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_model::front::{FrontLogin, FrontRoutes, RoutedService};
use quorate_model::ids::ServiceName;

/// What Caddy has found out about a request. Caddy writes the kind, so a visitor cannot choose it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestTarget<'a> {
    Health,
    /// None of Caddy's routes has matched.
    Host {
        name: &'a str,
        is_secure: bool,
    },
    /// It tells whether the route has asked for a password, because a held request outlives the configuration that admitted it.
    Service {
        name: &'a str,
        has_password: bool,
    },
    /// The route of a service whose lines Caddy has not loaded.
    Closed {
        name: &'a str,
    },
}

impl<'a> RequestTarget<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(':')? {
            ("health", _) => Some(Self::Health),
            (kind @ ("http" | "https"), name) => Some(Self::Host { name, is_secure: kind == "https" }),
            (kind @ ("service" | "password"), name) => {
                Some(Self::Service { name, has_password: kind == "password" })
            }
            ("closed", name) => Some(Self::Closed { name }),
            _ => None,
        }
    }
}

impl fmt::Display for RequestTarget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Health => f.write_str("health:"),
            Self::Closed { name } => write!(f, "closed:{name}"),
            Self::Host { name, is_secure } => {
                write!(f, "{}:{name}", if is_secure { "https" } else { "http" })
            }
            Self::Service { name, has_password } => {
                write!(f, "{}:{name}", if has_password { "password" } else { "service" })
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrontDestination<'a> {
    Service(&'a RoutedService),
    /// To HTTPS on this name.
    Redirect(String),
    /// The request needs the password of one of these users.
    NeedsPassword(&'a [FrontLogin]),
    /// The request has passed by a password or extra lines that are Caddy's to apply.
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
    /// The same for the services that had only a password. They stay open only as long as they keep one.
    pub(crate) with_only_password: BTreeSet<ServiceName>,
    /// The services whose present protection Caddy has not loaded.
    pub(crate) closed: BTreeSet<ServiceName>,
    /// The services that ran, or were about to, when the routes were last current.
    pub(crate) expected: BTreeSet<ServiceName>,
    /// The services whose lines compress answers, if this Caddy's compressor holds streams back.
    pub(crate) stalling_encoders: BTreeSet<ServiceName>,
    /// True if this Caddy cannot read a request over HTTP/1.1 while it answers.
    pub(crate) is_half_duplex: bool,
    by_host: BTreeMap<String, ServiceName>,
    by_name: BTreeMap<String, ServiceName>,
    redirects: BTreeMap<String, (String, ServiceName)>,
    names: BTreeSet<String>,
}

impl FrontRouting {
    pub(crate) fn set_routes(&mut self, routes: FrontRoutes) {
        self.by_host.clear();
        self.by_name.clear();
        self.redirects.clear();
        if !routes.is_cut_off {
            self.expected.clear();
        }
        for (name, service) in &routes.services {
            self.by_name.insert(name.to_string(), name.clone());
            for route in service.routes.iter().filter(|route| route.path.is_empty()) {
                self.by_host.insert(route.host.clone(), name.clone());
            }
            for redirect in &service.redirects {
                self.redirects.insert(redirect.from.clone(), (redirect.to.clone(), name.clone()));
            }
            if service.holds || !service.endpoints.is_empty() {
                self.expected.insert(name.clone());
            }
        }
        let all = routes.services.values().flat_map(|service| &service.routes);
        self.names = all.filter(|route| route.has_name()).map(|route| route.host.clone()).collect();
        self.names.extend(self.redirects.keys().cloned());
        self.routes = routes;
    }

    /// Also returns the service for which the request is counted. `login` is the one whose password the hop has checked.
    pub(crate) fn find_destination(
        &self,
        target: RequestTarget<'_>,
        login: Option<&FrontLogin>,
    ) -> (Option<&ServiceName>, FrontDestination<'_>) {
        let (host, is_secure) = match target {
            RequestTarget::Host { name, is_secure } => (name.to_ascii_lowercase(), is_secure),
            RequestTarget::Service { name, has_password } => {
                let name = self.by_name.get(name);
                return (name, self.find_routed_service(name, has_password));
            }
            RequestTarget::Closed { name } => return (self.by_name.get(name), FrontDestination::Closed),
            RequestTarget::Health => return (None, FrontDestination::Unknown),
        };
        if let Some((to, name)) = self.redirects.get(&host) {
            return (Some(name), FrontDestination::Redirect(to.clone()));
        }
        let bare = host.strip_suffix('.').unwrap_or(&host);
        let owner = self.by_host.get(bare).or_else(|| self.by_host.get(&find_wildcard(bare)?));
        let name = owner.or_else(|| self.by_host.get("*"));
        // Caddy's routes do not match a name with a final dot, so serving it would skip their passwords.
        if (!is_secure || bare != host)
            && (self.names.contains(bare)
                || find_wildcard(bare).is_some_and(|pattern| self.names.contains(&pattern)))
        {
            return (name, FrontDestination::Redirect(bare.to_owned()));
        }
        (name, self.find_service_of_host(name, login))
    }

    /// For a request that has come through the service's own route in Caddy.
    fn find_routed_service(&self, name: Option<&ServiceName>, has_password: bool) -> FrontDestination<'_> {
        let Some((name, service)) = name.and_then(|name| self.routes.services.get_key_value(name)) else {
            return FrontDestination::Unknown;
        };
        if self.closed.contains(name) || (service.basic_auth.is_some() && !has_password) {
            return FrontDestination::Closed;
        }
        FrontDestination::Service(service)
    }

    fn find_service_of_host(
        &self,
        name: Option<&ServiceName>,
        login: Option<&FrontLogin>,
    ) -> FrontDestination<'_> {
        let Some((name, service)) = name.and_then(|name| self.routes.services.get_key_value(name)) else {
            return FrontDestination::Unknown;
        };
        let stays_open = self.unguarded.contains(name)
            || (self.with_only_password.contains(name) && service.basic_auth.is_some());
        if self.closed.contains(name) || (service.caddy_lines.is_some() && !stays_open) {
            return FrontDestination::Closed;
        }
        match &service.basic_auth {
            // A held request is admitted again, and its password may have been withdrawn meanwhile.
            Some(logins) if login.is_none_or(|login| !logins.contains(login)) => {
                FrontDestination::NeedsPassword(logins)
            }
            _ => FrontDestination::Service(service),
        }
    }
}

/// Returns the wildcard that would cover this name. It stands for one label, as in a certificate.
pub(crate) fn find_wildcard(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    let is_label = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    (!label.is_empty() && label.chars().all(is_label)).then(|| format!("*.{parent}"))
}

/// Builds routes from the names of services and their labels `host`. Each service has one endpoint.
#[cfg(test)]
pub(crate) fn make_routes(labels: &[(&str, &str)]) -> FrontRoutes {
    let mut routes = FrontRoutes::default();
    for (port, (name, label)) in (1..).zip(labels) {
        let service = routes.services.entry(name.parse().unwrap()).or_default();
        let make_route = |word: &str| {
            let (host, path) = word.split_once('/').unwrap_or((word, ""));
            quorate_model::routes::Route { host: host.to_owned(), path: path.to_owned() }
        };
        service.routes = label.split(' ').map(make_route).collect();
        service.endpoints =
            vec![quorate_model::front::FrontEndpoint { host: "127.0.0.1".to_owned(), port, is_local: true }];
    }
    routes
}

#[cfg(test)]
mod tests {
    use quorate_model::front::WwwRedirect;

    use super::*;

    fn find<'a>(routing: &'a FrontRouting, target: &str) -> FrontDestination<'a> {
        let parsed = RequestTarget::parse(target).unwrap();
        assert_eq!(parsed.to_string(), target);
        routing.find_destination(parsed, None).1
    }

    fn find_port(routing: &FrontRouting, target: &str) -> Option<u16> {
        match find(routing, target) {
            FrontDestination::Service(service) => Some(service.endpoints[0].port),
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
        for target in ["http:shop.example", "http:www.shop.example", "https:www.shop.example"] {
            assert_eq!(find(&routing, target), FrontDestination::Redirect("shop.example".to_owned()));
        }
        assert_eq!(find_port(&routing, "https:SHOP.example"), Some(1));
        assert_eq!(find_port(&routing, "http:10.0.0.5"), Some(1));
        assert_eq!(find_port(&routing, "http:other.example"), Some(2));
    }

    #[test]
    fn a_wildcard_stands_for_one_label_and_comes_after_exact_names() {
        let mut routing = FrontRouting::default();
        routing.set_routes(make_routes(&[
            ("api", "api.shop.example"),
            ("any", "*.shop.example"),
            ("rest", "*"),
        ]));
        let hosts = ["api.shop.example", "ann.shop.example", "a.b.shop.example", "shop.example"];
        assert_eq!(hosts.map(|host| find_port(&routing, &format!("https:{host}")).unwrap()), [1, 2, 3, 3]);
        for target in ["http:ann.shop.example", "https:ann.shop.example."] {
            assert_eq!(find(&routing, target), FrontDestination::Redirect("ann.shop.example".to_owned()));
        }
    }

    #[test]
    fn a_service_with_a_password_is_reached_only_after_a_check() {
        let shop: ServiceName = "shop".parse().unwrap();
        let mut routes = make_routes(&[("shop", "shop.example")]);
        routes.services.get_mut(&shop).unwrap().basic_auth = Some(Vec::new());
        let mut routing = FrontRouting::default();
        routing.set_routes(routes);
        assert_eq!(find(&routing, "service:shop"), FrontDestination::Closed);
        assert_eq!(find(&routing, "https:shop.example"), FrontDestination::NeedsPassword(&[]));
        assert_eq!(find_port(&routing, "https:shop.example."), None);
        assert_eq!(find(&routing, "https:password:shop"), FrontDestination::Unknown);
        assert_eq!(find_port(&routing, "password:shop"), Some(1));
        routing.closed.insert(shop);
        assert_eq!(find(&routing, "password:shop"), FrontDestination::Closed);
    }

    #[test]
    fn lines_that_replace_a_password_close_the_service_until_they_are_loaded() {
        let shop: ServiceName = "shop".parse().unwrap();
        let mut routing =
            FrontRouting { with_only_password: [shop.clone()].into(), ..FrontRouting::default() };
        let mut routes = make_routes(&[("shop", "shop.example")]);
        routes.services.get_mut(&shop).unwrap().caddy_lines = Some("forward_auth login:80".to_owned());
        routing.set_routes(routes.clone());
        assert_eq!(find(&routing, "https:shop.example"), FrontDestination::Closed);
        routes.services.get_mut(&shop).unwrap().basic_auth = Some(Vec::new());
        routing.set_routes(routes);
        assert_eq!(find(&routing, "https:shop.example"), FrontDestination::NeedsPassword(&[]));
    }
}
