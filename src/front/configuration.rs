//! Builds Caddy's configuration. It holds no endpoint, no certificate and no plain name or its password, so that it rarely changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate_model::front::{FrontLogin, FrontRoutes, RoutedService};
use quorate_model::ids::ServiceName;
use quorate_model::routes::Route;
use serde_json::{Value, json};

use crate::caddy::CaddyVersion;
use crate::extra_lines::has_handler;
use crate::hop::{HEALTH_PATH, HopProtocol, MAX_HEADER_BYTES};
use crate::proxying::{CHAIN_VARIABLE, HopProxy};
use crate::routing::RequestTarget;

pub(crate) const ADMIN_SOCKET: &str = "run/admin.sock";

/// How long a visitor may take to send the headers of a request.
const HEADER_TIMEOUT: &str = "30s";
const IDLE_TIMEOUT: &str = "5m";
/// In a longer list of hosts, Caddy 2.6 no longer ignores the case of a request's host.
const MAX_MATCHED_HOSTS: usize = 100;

/// The headers that an application may believe, so no visitor may send them. Many servers read `_` as `-`.
const RESERVED_HEADERS: [&str; 8] = [
    "Forwarded",
    "X-Forwarded*",
    "X_Forwarded*",
    "X-Real-Ip",
    "X_Real_Ip",
    "X-Real_Ip",
    "X_Real-Ip",
    "Quorate-Front*",
];

/// The handler for the extra lines of each service, or `None` if it has none. A service that is missing answers 503,
/// because its lines may be what keeps strangers out.
pub(crate) type ExtraHandlers = BTreeMap<ServiceName, Option<Value>>;

pub(crate) fn is_guarded(service: &RoutedService) -> bool {
    service.basic_auth.is_some() || service.caddy_lines.is_some()
}

/// The configuration without any server.
pub(crate) fn configure_process() -> Value {
    let admin = json!({"listen": format!("unix/{ADMIN_SOCKET}"), "origins": ["localhost"], "config": {"persist": false}});
    // Without the filter, each error would bring its request onto the disk, with the query.
    let encoder =
        json!({"format": "filter", "wrap": {"format": "json"}, "fields": {"request": {"filter": "delete"}}});
    // The proxy would log an error for each visitor who leaves in the middle of an answer.
    let log = json!({"encoder": encoder, "exclude": ["http.handlers.reverse_proxy"]});
    json!({"admin": admin, "logging": {"logs": {"default": log}}})
}

/// What does not change while the front runs.
pub(crate) struct CaddyWiring {
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    pub(crate) challenges: SocketAddr,
    pub(crate) certificate_url: String,
    pub(crate) version: CaddyVersion,
}

impl CaddyWiring {
    pub(crate) fn configure(&self, routes: &FrontRoutes, extras: &ExtraHandlers) -> Value {
        let plain = self.build_server(routes, extras, false);
        let mut secure = self.build_server(routes, extras, true);
        secure["tls_connection_policies"] = json!([{}]);
        let policy = json!({"get_certificate": [{"via": "http", "url": self.certificate_url}]});
        let mut configuration = configure_process();
        configuration["apps"] = json!({
            "http": {"http_port": self.http_port, "https_port": self.https_port, "servers": {"http": plain, "https": secure}},
            "tls": {"automation": {"policies": [policy]}},
        });
        configuration
    }

    fn build_server(&self, routes: &FrontRoutes, extras: &ExtraHandlers, is_secure: bool) -> Value {
        let port = if is_secure { self.https_port } else { self.http_port };
        let mut first = vec![json!({"handler": "headers", "request": {"delete": RESERVED_HEADERS}})];
        if !routes.trusted_proxies.is_empty() {
            first.insert(
                0,
                json!({"handler": "vars", CHAIN_VARIABLE: "{http.request.header.X-Forwarded-For}"}),
            );
        }
        let health = self.describe_proxy(routes, RequestTarget::Health).build_proxy(HopProtocol::Http);
        let mut steps =
            vec![json!({"handle": first}), json!({"match": [{"path": [HEALTH_PATH]}], "handle": [health]})];
        if !is_secure {
            let proxy =
                json!({"handler": "reverse_proxy", "upstreams": [{"dial": self.challenges.to_string()}]});
            steps.push(json!({"match": [{"path": ["/.well-known/acme-challenge/*"]}], "handle": [proxy]}));
        }
        // The hop redirects the plain requests for a name, before anybody is asked for a password.
        for (route, name, service) in
            list_own_routes(routes).into_iter().filter(|(route, ..)| is_secure || !route.has_name())
        {
            // Neither a password nor refused lines may cause a reload. The hop decides whether their service is open.
            if route.path.is_empty() && !matches!(extras.get(name), Some(Some(_))) {
                continue;
            }
            let handlers = self.build_service(routes, name, service, extras);
            steps.push(json!({"match": [match_route(route, routes, is_secure)], "handle": handlers, "terminal": true}));
        }
        let by_host = RequestTarget::Host { name: "{http.request.host}", is_secure };
        steps.extend(self.describe_proxy(routes, by_host).build_routes());
        let mut server = json!({
            "listen": [format!(":{port}")],
            "protocols": ["h1", "h2"],
            "automatic_https": {"disable": true},
            "read_header_timeout": HEADER_TIMEOUT,
            "idle_timeout": IDLE_TIMEOUT,
            "max_header_bytes": MAX_HEADER_BYTES,
            "routes": steps,
        });
        if self.version.has_full_duplex() {
            server["enable_full_duplex"] = json!(true);
        }
        server
    }

    fn describe_proxy<'a>(&self, routes: &FrontRoutes, target: RequestTarget<'a>) -> HopProxy<'a> {
        HopProxy {
            target,
            keeps_streams: self.version.keeps_streams(),
            passes_chain: !routes.trusted_proxies.is_empty(),
            raises_errors: false,
            precedes_proxy: false,
        }
    }

    fn build_service(
        &self,
        routes: &FrontRoutes,
        name: &ServiceName,
        service: &RoutedService,
        extras: &ExtraHandlers,
    ) -> Vec<Value> {
        let mut handlers = Vec::from_iter(service.basic_auth.as_deref().map(require_login));
        let extra = extras.get(name);
        let target = match extra {
            Some(_) => {
                RequestTarget::Service { name: name.as_str(), has_password: service.basic_auth.is_some() }
            }
            None => RequestTarget::Closed { name: name.as_str() },
        };
        let mut proxy = self.describe_proxy(routes, target);
        if let Some(Some(extra)) = extra {
            if has_handler(extra, "encode") {
                handlers.extend(spare_streams());
            }
            // Without a root, `file_server` would publish the working directory, which has the private keys.
            handlers.extend([json!({"handler": "vars", "root": "run/nothing"}), extra.clone()]);
            proxy.raises_errors = !extra["errors"].is_null();
            proxy.precedes_proxy = has_handler(&extra["errors"], "reverse_proxy");
        }
        handlers.push(proxy.build_handler());
        handlers
    }
}

/// The handlers before lines that compress. The compressor would hold back even the headers of an event stream until its
/// first event. The hop marks other streams with the encoding `identity`, which is not meant for visitors.
fn spare_streams() -> [Value; 2] {
    let wants_events = json!({"header": {"Accept": ["*text/event-stream*"]}});
    let refuse_encodings =
        json!({"handler": "headers", "request": {"set": {"Accept-Encoding": ["identity"]}}});
    let is_marked = json!({"headers": {"Content-Encoding": ["identity"]}});
    [
        json!({"handler": "subroute", "routes": [{"match": [wants_events], "handle": [refuse_encodings]}]}),
        json!({"handler": "headers", "response": {"deferred": true, "require": is_marked, "delete": ["Content-Encoding"]}}),
    ]
}

/// Caddy would read braces as a placeholder, and a star as a pattern.
fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-@+/$".contains(letter))
}

/// Only the first label of a name may be a star.
fn is_plain_route(route: &str) -> bool {
    is_plain(route.strip_prefix("*.").unwrap_or(route))
}

/// The routes that Caddy has to match itself: exact names before wildcards, and the longest path first.
fn list_own_routes(routes: &FrontRoutes) -> Vec<(&Route, &ServiceName, &RoutedService)> {
    let mut own = Vec::new();
    for (name, service) in &routes.services {
        for route in
            service.routes.iter().filter(|route| route.host == "*" || is_plain_route(&route.to_string()))
        {
            if is_guarded(service) || !route.path.is_empty() {
                own.push((route, name, service));
            }
        }
    }
    own.sort_by_key(|(route, ..)| {
        (route.host == "*", route.host.starts_with('*'), Reverse(route.path.len()))
    });
    own
}

fn match_route(route: &Route, routes: &FrontRoutes, is_secure: bool) -> Value {
    let Route { host, path } = route;
    let mut matcher = if host == "*" { json!({}) } else { json!({"host": [host]}) };
    if !path.is_empty() {
        matcher["path"] = json!([format!("/{path}"), format!("/{path}/*")]);
    }
    // A star leaves the names alone that have a more exact route.
    if let Some(suffix) = host.strip_prefix('*') {
        let mut taken = BTreeSet::new();
        for service in routes.services.values() {
            let others = service
                .routes
                .iter()
                .filter(|other| other.path.is_empty() || (!is_secure && other.has_name()));
            taken.extend(others.map(|other| &other.host));
            taken.extend(service.redirects.iter().map(|redirect| &redirect.from));
        }
        taken.retain(|other| *other != host && other.ends_with(suffix) && is_plain_route(other));
        let taken = Vec::from_iter(taken);
        matcher["not"] =
            Value::from_iter(taken.chunks(MAX_MATCHED_HOSTS).map(|hosts| json!({"host": hosts})));
    }
    matcher
}

/// Leaves out the logins for which Caddy would refuse the whole configuration. Without any, it admits nobody.
fn require_login(logins: &[FrontLogin]) -> Value {
    let usable = logins
        .iter()
        .filter(|login| is_plain(&login.user) && is_plain(&login.hash) && login.hash.starts_with("$2"));
    let hashes = BTreeMap::from_iter(usable.map(|login| (&login.user, &login.hash)));
    let accounts =
        Vec::from_iter(hashes.iter().map(|(user, hash)| json!({"username": user, "password": hash})));
    let basic = json!({"hash": {"algorithm": "bcrypt"}, "hash_cache": {}, "accounts": accounts});
    json!({"handler": "authentication", "providers": {"http_basic": basic}})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::make_routes;

    fn configure(routes: &FrontRoutes) -> Value {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let wiring = CaddyWiring {
            http_port: 80,
            https_port: 443,
            challenges: address,
            certificate_url: String::new(),
            version: CaddyVersion(6),
        };
        wiring.configure(routes, &routes.services.keys().map(|name| (name.clone(), None)).collect())
    }

    #[test]
    fn neither_a_new_name_nor_a_new_endpoint_changes_the_configuration() {
        let before = configure(&make_routes(&[("api", "shop.example/api")]));
        assert_eq!(
            before,
            configure(&make_routes(&[("blog", "blog.example *"), ("api", "shop.example/api")]))
        );
        assert_ne!(before, configure(&make_routes(&[("api", "shop.example/v2")])));
    }

    #[test]
    fn the_longest_path_comes_first_and_a_star_leaves_other_names_alone() {
        let mut routes = make_routes(&[("all", "*"), ("api", "a.example/x a.example/x/y b.example")]);
        routes.services.values_mut().next().unwrap().basic_auth = Some(Vec::new());
        let own = list_own_routes(&routes);
        let listed = Vec::from_iter(own.iter().map(|(route, ..)| route.to_string()));
        assert_eq!(listed, ["a.example/x/y", "a.example/x", "*"]);
        assert_eq!(match_route(own[2].0, &routes, true), json!({"not": [{"host": ["b.example"]}]}));
    }

    #[test]
    fn a_wildcard_comes_after_exact_names_and_leaves_them_alone() {
        let routes =
            make_routes(&[("any", "*.a.example/x/y"), ("api", "b.a.example/x c.a.example d.example")]);
        let own = list_own_routes(&routes);
        assert_eq!(Vec::from_iter(own.iter().map(|(route, ..)| &route.host)), ["b.a.example", "*.a.example"]);
        assert_eq!(match_route(own[1].0, &routes, true)["not"], json!([{"host": ["c.a.example"]}]));
    }

    #[test]
    fn a_new_name_with_a_password_does_not_change_the_configuration() {
        let mut routes = make_routes(&[("clone", "pr12.shop.example"), ("shop", "shop.example")]);
        routes.services.values_mut().next().unwrap().basic_auth = Some(Vec::new());
        assert_eq!(configure(&make_routes(&[("shop", "shop.example")])), configure(&routes));
    }

    #[test]
    fn refused_lines_do_not_change_the_configuration() {
        let mut routes = make_routes(&[("shop", "shop.example")]);
        let before = configure(&routes);
        routes.services.values_mut().next().unwrap().caddy_lines = Some("encod gzip".to_owned());
        assert_eq!(before, configure(&routes));
    }

    #[test]
    fn a_login_never_becomes_a_placeholder() {
        let login = FrontLogin { user: "{env.USER}".to_owned(), hash: "$2a$04$x".to_owned() };
        assert_eq!(require_login(&[login])["providers"]["http_basic"]["accounts"], json!([]));
    }
}
