//! Decides when a front with stale routes refuses connections, which makes a client try the name's next address.
//!
//! A port is refused for all names at once. So a front that still reaches some service refuses only if another front
//! answers that it serves all. Otherwise one failed service in a cluster without a quorum would close every host.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use axum::http::{HeaderMap, Request};
use futures::future::join_all;
use quorate_host::http_request::send_http_request;
use quorate_model::front::RoutedService;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::gate::{HEALTH_HEADER, HEALTH_PATH};
use crate::probes::{BackendState, DIAL_LIMIT};
use crate::shared::{FrontAbility, SharedFront};

const ROUND_PAUSE: Duration = Duration::from_millis(500);
const MAX_ASKED_HOSTS: usize = 8;

fn judge_ability(reached: usize, lost: usize, is_other_serving: bool) -> FrontAbility {
    if lost == 0 {
        FrontAbility::Full
    } else if reached == 0 || is_other_serving {
        FrontAbility::Refusing
    } else {
        FrontAbility::Partial
    }
}

/// Never returns.
pub(crate) async fn watch_ability(front: &SharedFront, http_port: u16) {
    let mut changes = front.routing.subscribe();
    loop {
        changes.wait_for(|routing| routing.is_stale).await.ok();
        tokio::select! {
            _ = changes.wait_for(|routing| !routing.is_stale) => {}
            () = keep_probing(front, http_port) => {}
        }
        front.ability.send_replace(FrontAbility::Full);
    }
}

async fn keep_probing(front: &SharedFront, http_port: u16) {
    loop {
        let found = measure_ability(front, http_port).await;
        front.ability.send_if_modified(|ability| {
            // Refusing ends every connection, so one failed round is not enough.
            let is_first_failure = *ability == FrontAbility::Full && found == FrontAbility::Refusing;
            let next = if is_first_failure { FrontAbility::Partial } else { found };
            std::mem::replace(ability, next) != next
        });
        sleep(ROUND_PAUSE).await;
    }
}

async fn measure_ability(front: &SharedFront, http_port: u16) -> FrontAbility {
    let (services, issuer) = {
        let routing = front.routing.borrow();
        let expected = routing.expected.iter().filter_map(|name| routing.routes.services.get(name));
        (Vec::from_iter(expected.cloned()), routing.routes.issuer.clone())
    };
    let results = join_all(services.iter().map(|service| is_reached(front, service))).await;
    let lost = Vec::from_iter(
        services.iter().zip(results).filter_map(|(service, is_up)| (!is_up).then_some(service)),
    );
    let reached = services.len() - lost.len();
    let mut is_other_serving = false;
    if reached > 0 && !lost.is_empty() {
        // The public name leads to the other fronts also when the private network is cut.
        let name = lost.iter().flat_map(|service| &service.routes).find(|route| route.has_name());
        let endpoints = services.iter().flat_map(|service| &service.endpoints);
        let remote =
            endpoints.chain(issuer.as_ref().map(|issuer| &issuer.http)).filter(|endpoint| !endpoint.is_local);
        let nodes = BTreeSet::from_iter(remote.map(|endpoint| &endpoint.host));
        let hosts = name.map(|route| &route.host).into_iter().chain(nodes).take(MAX_ASKED_HOSTS);
        is_other_serving =
            join_all(hosts.map(|host| has_serving_front(host, http_port))).await.contains(&true);
    }
    judge_ability(reached, lost.len(), is_other_serving)
}

async fn is_reached(front: &SharedFront, service: &RoutedService) -> bool {
    let checks = service.endpoints.iter().map(|endpoint| front.probes.check(endpoint, Duration::ZERO));
    join_all(checks).await.iter().any(|state| matches!(state, BackendState::Open(_)))
}

/// This front may be among those asked. It stops saying that it serves all one round before it can refuse.
async fn has_serving_front(host: &str, port: u16) -> bool {
    let Ok(Ok(addresses)) = timeout(DIAL_LIMIT, lookup_host((host, port))).await else {
        return false;
    };
    let questions = addresses.take(MAX_ASKED_HOSTS).map(|address| timeout(DIAL_LIMIT, ask_front(address)));
    let answers = join_all(questions).await;
    answers.iter().any(|answer| matches!(answer, Ok(Some(headers)) if headers.contains_key(HEALTH_HEADER)))
}

/// Returns the headers of the answer for the health path, whatever its status.
pub(crate) async fn ask_front(address: SocketAddr) -> Option<HeaderMap> {
    let stream = TcpStream::connect(address).await.ok()?;
    let request = Request::get(HEALTH_PATH).header("host", address.to_string()).body(String::new()).ok()?;
    let (response, _connection) = send_http_request(Box::new(stream), request).await.ok()?;
    Some(response.into_parts().0.headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_front_refuses_only_if_it_serves_nothing_or_another_serves_all() {
        assert_eq!(judge_ability(2, 0, true), FrontAbility::Full);
        assert_eq!(judge_ability(0, 0, false), FrontAbility::Full);
        assert_eq!(judge_ability(1, 1, false), FrontAbility::Partial);
        assert_eq!(judge_ability(1, 1, true), FrontAbility::Refusing);
        assert_eq!(judge_ability(0, 2, false), FrontAbility::Refusing);
    }
}
