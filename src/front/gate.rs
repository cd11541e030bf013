//! Tells Caddy which instance gets a request, and delays that answer while the request is to be held.
//!
//! Caddy's own retries can repeat a request that the application has received, and lose the body after a failed attempt
//! to connect. So a request waits here, before it is sent anywhere. Only its headers reach the gate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_model::front::FrontEndpoint;
use rand::seq::SliceRandom;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::probes::{BackendState, PROBE_INTERVAL};
use crate::routing::FrontDestination;
use crate::shared::{FrontAbility, SharedFront};

pub(crate) const GATE_SOCKET: &str = "run/gate.sock";
/// The path for load balancers, on every host name and address.
pub(crate) const HEALTH_PATH: &str = "/.well-known/quorate/health";
/// Marks an answer for that path as a front's.
pub(crate) const HEALTH_HEADER: &str = "quorate-front";
pub(crate) const TARGET_HEADER: &str = "quorate-front-target";
pub(crate) const URI_HEADER: &str = "quorate-front-uri";
/// For a request that Caddy can send elsewhere if it fails to connect.
pub(crate) const BUFFERED_PATH: &str = "/buffered";
/// For a request that has only one attempt.
pub(crate) const STREAMED_PATH: &str = "/streamed";
/// For a request whose first attempt has failed.
pub(crate) const AGAIN_PATH: &str = "/again";

const HOLD_LIMIT: Duration = Duration::from_secs(60);
/// An instance can close its port before this host has heard of its restart.
const REFUSED_LIMIT: Duration = Duration::from_secs(2);
/// A host needs some seconds to learn that it is cut off. An error page would keep a browser from trying another host.
const UNREACHABLE_LIMIT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const STREAMED_PROBE_AGE: Duration = Duration::from_millis(50);

static HELD_REQUESTS: Semaphore = Semaphore::const_new(4_096);

pub(crate) fn build_gate(front: Arc<SharedFront>) -> Router {
    Router::new().fallback(answer).with_state(front)
}

async fn answer(State(front): State<Arc<SharedFront>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let max_age = match head.uri.path() {
        BUFFERED_PATH => PROBE_INTERVAL,
        STREAMED_PATH => STREAMED_PROBE_AGE,
        AGAIN_PATH => Duration::ZERO,
        _ => return report_health(&front),
    };
    let [target, uri] = [TARGET_HEADER, URI_HEADER].map(|name| {
        head.headers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .unwrap_or_default()
    });
    direct_request(&front, &target, &uri, max_age).await
}

fn report_health(front: &SharedFront) -> Response {
    if *front.ability.borrow() != FrontAbility::Full {
        return unavailable("This host does not reach all services.");
    }
    ([(HEALTH_HEADER, "serving"), ("cache-control", "no-store")], "ok").into_response()
}

fn unavailable(text: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}

async fn direct_request(front: &SharedFront, target: &str, uri: &str, mut max_age: Duration) -> Response {
    let began = Instant::now();
    let mut changes = front.routing.subscribe();
    let mut place = None;
    let mut limit = Duration::ZERO;
    loop {
        let (endpoints, holds) = match changes.borrow_and_update().find_destination(target) {
            FrontDestination::Instances { endpoints, holds } => (endpoints.to_vec(), holds),
            FrontDestination::Redirect(name) => {
                let path = if uri.starts_with('/') { uri } else { "/" };
                let location = [("location", format!("https://{name}{path}"))];
                return (StatusCode::PERMANENT_REDIRECT, location).into_response();
            }
            FrontDestination::Closed => {
                return unavailable("The settings for this host name are not loaded.");
            }
            FrontDestination::Unknown => return unavailable("No service has this host name."),
        };
        match choose_instance(front, endpoints, max_age).await {
            Ok((endpoint, address)) if is_listed(front, target, &endpoint) => {
                front.probes.record_use(&endpoint, address);
                return [("backend", address.to_string())].into_response();
            }
            Ok(_) => continue,
            Err(patience) => limit = limit.max(patience),
        }
        if holds {
            // The margin also covers an instance that is listed a moment after the hold has ended.
            limit = began.elapsed() + REFUSED_LIMIT;
        }
        place = place.or_else(|| HELD_REQUESTS.try_acquire().ok());
        if place.is_none() || began.elapsed() >= limit.min(HOLD_LIMIT) {
            return unavailable("No instance of this service is healthy.");
        }
        timeout(RETRY_INTERVAL, changes.changed()).await.ok();
        max_age = STREAMED_PROBE_AGE;
    }
}

fn is_listed(front: &SharedFront, target: &str, endpoint: &FrontEndpoint) -> bool {
    let routing = front.routing.borrow();
    matches!(routing.find_destination(target), FrontDestination::Instances { endpoints, .. } if endpoints.contains(endpoint))
}

/// Returns an instance that accepts connections, or how long it is worth waiting for one.
async fn choose_instance(
    front: &SharedFront,
    mut endpoints: Vec<FrontEndpoint>,
    max_age: Duration,
) -> Result<(FrontEndpoint, SocketAddr), Duration> {
    endpoints.shuffle(&mut rand::rng());
    endpoints
        .sort_by_cached_key(|endpoint| !matches!(front.probes.recall(endpoint), Some(BackendState::Open(_))));
    let began = Instant::now();
    let mut patience = Duration::ZERO;
    for endpoint in endpoints {
        // The probes that have run in the background meanwhile count too, so their timeouts do not add up.
        let state = front.probes.check(&endpoint, max_age + began.elapsed()).await;
        match state {
            BackendState::Open(address) => return Ok((endpoint, address)),
            BackendState::Refused => patience = patience.max(REFUSED_LIMIT),
            BackendState::Unreachable => patience = UNREACHABLE_LIMIT,
        }
    }
    Err(patience)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::make_routes;

    fn set_ports(front: &SharedFront, ports: &[u16], holds: bool) {
        let mut routes = make_routes(&[("shop", "shop.example")]);
        let service = routes.services.values_mut().next().unwrap();
        let make_endpoint =
            |&port: &u16| FrontEndpoint { host: "127.0.0.1".to_owned(), port, is_local: true };
        service.endpoints = ports.iter().map(make_endpoint).collect();
        service.holds = holds;
        front.routing.send_modify(|routing| routing.set_routes(routes));
    }

    #[tokio::test]
    async fn a_held_request_goes_to_the_instance_that_accepts_connections() {
        let front = SharedFront::default();
        set_ports(&front, &[], true);
        let mut request = Box::pin(direct_request(&front, "shop.example.https", "/", Duration::ZERO));
        assert!(futures::poll!(&mut request).is_pending());
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        set_ports(&front, &[closed.local_addr().unwrap().port(), open.port()], false);
        assert_eq!(request.await.headers()["backend"], open.to_string());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_only_during_a_hold_and_within_the_limit() {
        for (holds, wait) in [(false, Duration::ZERO), (true, HOLD_LIMIT)] {
            let front = SharedFront::default();
            set_ports(&front, &[], holds);
            let began = Instant::now();
            let response = direct_request(&front, "shop.example.https", "/", Duration::ZERO).await;
            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(began.elapsed().as_secs(), wait.as_secs());
        }
    }
}
