//! Decides when a front with stale routes refuses connections, which makes a client try the name's next address.
//!
//! A port is refused for all names at once. So a front that misses a service refuses only if another front answers that it
//! serves all, or if it reaches neither a service nor another host. Otherwise a lost quorum would close every host.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use axum::http::{HeaderMap, Request};
use futures::future::join_all;
use quorate_host::http_request::send_http_request;
use quorate_model::front::RoutedService;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::hop::{DIAL_LIMIT, HEALTH_HEADER, HEALTH_PATH};
use crate::shared::{FrontAbility, SharedFront};

const ROUND_PAUSE: Duration = Duration::from_millis(500);
const MAX_ASKED_HOSTS: usize = 8;

/// What another host answers, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OtherFront {
    Silent,
    /// The host answers, if only by refusing the connection.
    Reachable,
    Serving,
}

/// `best_other` is `None` if no other host is known.
fn judge_ability(reached: usize, lost: usize, best_other: Option<OtherFront>) -> FrontAbility {
    match best_other {
        _ if lost == 0 => FrontAbility::Full,
        Some(OtherFront::Serving) => FrontAbility::Refusing,
        Some(OtherFront::Silent) if reached == 0 => FrontAbility::Refusing,
        _ => FrontAbility::Partial,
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
    let checks = join_all(services.iter().map(is_reached));
    // The public name leads to the other fronts also when the private network is cut.
    let name = services.iter().flat_map(|service| &service.routes).find(|route| route.has_name());
    let endpoints = services.iter().flat_map(|service| &service.endpoints);
    let remote =
        endpoints.chain(issuer.as_ref().map(|issuer| &issuer.http)).filter(|endpoint| !endpoint.is_local);
    let nodes = BTreeSet::from_iter(remote.map(|endpoint| (&endpoint.host, true)));
    let hosts = name.map(|route| (&route.host, false)).into_iter().chain(nodes).take(MAX_ASKED_HOSTS);
    let questions = join_all(hosts.map(|(host, is_node)| ask_host(host, http_port, is_node)));
    // Both run at once, because visitors wait for these timeouts.
    let (results, answers) = tokio::join!(checks, questions);
    let reached = results.into_iter().filter(|is_up| *is_up).count();
    judge_ability(reached, services.len() - reached, answers.into_iter().flatten().max())
}

async fn is_reached(service: &RoutedService) -> bool {
    let addresses = service.endpoints.iter().map(|endpoint| (endpoint.host.as_str(), endpoint.port));
    let attempts = join_all(addresses.map(|address| timeout(DIAL_LIMIT, TcpStream::connect(address)))).await;
    attempts.iter().any(|attempt| matches!(attempt, Ok(Ok(_))))
}

/// Behind NAT, this front may be among those asked. It stops saying that it serves all one round before it can refuse.
async fn ask_host(host: &str, port: u16, is_node: bool) -> Option<OtherFront> {
    let Ok(Ok(found)) = timeout(DIAL_LIMIT, lookup_host((host, port))).await else {
        return is_node.then_some(OtherFront::Silent);
    };
    let addresses = Vec::from_iter(found.take(MAX_ASKED_HOSTS));
    // A name with one address may lead to this very host, so it proves nothing about the network.
    let has_other_host = is_node || addresses.iter().filter(|address| address.is_ipv4()).count() > 1;
    let foreign =
        addresses.into_iter().filter(|address| is_node || UdpSocket::bind((address.ip(), 0)).is_err());
    let best = join_all(foreign.map(ask_address)).await.into_iter().max()?;
    (has_other_host || best == OtherFront::Serving).then_some(best)
}

async fn ask_address(address: SocketAddr) -> OtherFront {
    match timeout(DIAL_LIMIT, ask_front(address)).await {
        Ok(Ok(Some(headers))) if headers.contains_key(HEALTH_HEADER) => OtherFront::Serving,
        Ok(Ok(_)) => OtherFront::Reachable,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => OtherFront::Reachable,
        _ => OtherFront::Silent,
    }
}

/// Returns the headers of the answer for the health path, whatever its status. Fails if there is no connection.
pub(crate) async fn ask_front(address: SocketAddr) -> std::io::Result<Option<HeaderMap>> {
    let stream = TcpStream::connect(address).await?;
    let request = Request::get(HEALTH_PATH)
        .header("host", address.to_string())
        .body(String::new())
        .map_err(std::io::Error::other)?;
    let answer = send_http_request(Box::new(stream), request).await.ok();
    Ok(answer.map(|(response, _connection)| response.into_parts().0.headers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_front_refuses_only_if_it_reaches_nothing_or_another_serves_all() {
        assert_eq!(judge_ability(2, 0, Some(OtherFront::Serving)), FrontAbility::Full);
        assert_eq!(judge_ability(0, 0, Some(OtherFront::Silent)), FrontAbility::Full);
        assert_eq!(judge_ability(1, 1, Some(OtherFront::Silent)), FrontAbility::Partial);
        assert_eq!(judge_ability(1, 1, Some(OtherFront::Serving)), FrontAbility::Refusing);
        assert_eq!(judge_ability(0, 2, Some(OtherFront::Silent)), FrontAbility::Refusing);
    }

    #[test]
    fn neither_a_single_host_nor_a_cluster_without_a_quorum_refuses() {
        assert_eq!(judge_ability(0, 1, None), FrontAbility::Partial);
        assert_eq!(judge_ability(0, 1, Some(OtherFront::Reachable)), FrontAbility::Partial);
    }
}
