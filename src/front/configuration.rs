//! Builds Caddy's configuration. It holds no endpoint, no certificate and no plain name, so that it rarely changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate_model::front::{FrontLogin, FrontRoutes, RoutedService};
use quorate_model::ids::ServiceName;
use quorate_model::routes::Route;
use serde_json::{Value, json};

use crate::counting::{configure_logs, mark_answer, mark_request, skip_probes};
use crate::gate::HEALTH_PATH;
use crate::proxying::{ProxyTarget, pass_to_gate};
use crate::routing::name_target;

pub(crate) const ADMIN_SOCKET: &str = "run/admin.sock";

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
    let mut logs = configure_logs();
    // The proxy would log an error for each request that finds no record.
    logs["default"]["exclude"] = json!(["http.log.access", "http.handlers.reverse_proxy"]);
    json!({"admin": admin, "logging": {"logs": logs}})
}

/// What does not change while the front runs.
pub(crate) struct CaddyWiring {
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    pub(crate) records: SocketAddr,
    pub(crate) challenges: SocketAddr,
    pub(crate) certificate_url: String,
    pub(crate) keeps_streams: bool,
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
        let (scheme, port) = if is_secure { ("https", self.https_port) } else { ("http", self.http_port) };
        let mut steps = vec![
            json!({"handle": [{"handler": "headers", "request": {"delete": RESERVED_HEADERS}}]}),
            skip_probes(),
            json!({"match": [{"path": [HEALTH_PATH]}], "handle": [pass_to_gate(HEALTH_PATH)]}),
        ];
        if !is_secure {
            let proxy =
                json!({"handler": "reverse_proxy", "upstreams": [{"dial": self.challenges.to_string()}]});
            steps.push(json!({"match": [{"path": ["/.well-known/acme-challenge/*"]}], "handle": [proxy]}));
        }
        // The gate redirects the plain requests for a name, before anybody is asked for a password.
        for (route, name, service) in
            list_own_routes(routes).into_iter().filter(|(route, ..)| is_secure || !route.has_name())
        {
            // Refused lines must not cause a reload. The gate decides whether their service stays open.
            if route.path.is_empty()
                && service.basic_auth.is_none()
                && !matches!(extras.get(name), Some(Some(_)))
            {
                continue;
            }
            let handlers = self.build_service(name, service, extras);
            steps.push(json!({"match": [match_route(route, routes, is_secure)], "handle": handlers, "terminal": true}));
        }
        steps.push(json!({"handle": [mark_request(None)]}));
        steps.extend(self.build_proxy(format!("{{http.request.host}}.{scheme}"), None));
        json!({
            "listen": [format!(":{port}")],
            "protocols": ["h1", "h2"],
            "automatic_https": {"disable": true},
            "logs": {},
            "routes": steps,
        })
    }

    fn build_proxy(&self, target: String, service: Option<&ServiceName>) -> Vec<Value> {
        let response_headers = mark_answer(service);
        ProxyTarget {
            target,
            records: self.records,
            keeps_streams: self.keeps_streams,
            keeps_real_ip: service.is_some(),
            response_headers,
        }
        .build_routes()
    }

    fn build_service(
        &self,
        name: &ServiceName,
        service: &RoutedService,
        extras: &ExtraHandlers,
    ) -> Vec<Value> {
        let mut handlers = vec![mark_request(Some(name))];
        handlers.extend(service.basic_auth.as_deref().map(require_login));
        if let Some(extra) = extras.get(name) {
            if let Some(extra) = extra {
                // Without a root, `file_server` would publish the working directory, which has the private keys.
                handlers.extend([json!({"handler": "vars", "root": "run/nothing"}), extra.clone()]);
            }
            let target = name_target(name, service.basic_auth.is_some());
            handlers.push(json!({"handler": "subroute", "routes": self.build_proxy(target, Some(name))}));
        } else {
            let body = "The settings for this host name are not loaded.";
            handlers.push(json!({"handler": "static_response", "status_code": 503, "body": body}));
        }
        handlers
    }
}

/// Caddy would read braces as a placeholder, and a star as a pattern.
fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-@+/$".contains(letter))
}

/// The routes that Caddy has to match itself, the longest path first.
fn list_own_routes(routes: &FrontRoutes) -> Vec<(&Route, &ServiceName, &RoutedService)> {
    let mut own = Vec::new();
    for (name, service) in &routes.services {
        for route in service.routes.iter().filter(|route| route.host == "*" || is_plain(&route.to_string())) {
            if is_guarded(service) || !route.path.is_empty() {
                own.push((route, name, service));
            }
        }
    }
    own.sort_by_key(|(route, ..)| Reverse(route.path.len()));
    own
}

fn match_route(route: &Route, routes: &FrontRoutes, is_secure: bool) -> Value {
    let Route { host, path } = route;
    if host == "*" {
        let mut taken = if is_secure { BTreeSet::new() } else { routes.list_names() };
        for service in routes.services.values() {
            let whole = service.routes.iter().filter(|other| other.path.is_empty());
            taken.extend(whole.map(|other| other.host.clone()));
            taken.extend(service.redirects.iter().map(|redirect| redirect.from.clone()));
        }
        taken.retain(|other| is_plain(other));
        json!({"not": [{"host": taken}]})
    } else if path.is_empty() {
        json!({"host": [host]})
    } else {
        json!({"host": [host], "path": [format!("/{path}"), format!("/{path}/*")]})
    }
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
            records: address,
            challenges: address,
            certificate_url: String::new(),
            keeps_streams: false,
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
