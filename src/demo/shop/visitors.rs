//! Sends requests to the shop, and counts them as a front does. The demo needs no Caddy, so it has no real front. It
//! writes a front's status into the data directory of a node instead, where only the node of a demo looks for one.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::system::wall_now;
use quorate_model::front::{FrontCounts, FrontStatus, STATUS_FILE};
use quorate_model::ids::ServiceName;
use quorate_model::units::Millis;
use rand::seq::SliceRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};

use super::VisitedCluster;
use super::routes::VisitorRoutes;
use crate::demo_dir::node_dir;

/// The services that get the requests, in turn.
const VISITED: [&str; 4] = ["web", "web", "web", "db"];
/// The requests per second rise and fall by `RATE_SWING` around this rate.
const MEAN_RATE: f64 = 5.0;
const RATE_SWING: f64 = 3.0;
/// Once the graphs have only one point a minute, a shorter wave would not show.
const WAVE_PERIOD: Duration = Duration::from_secs(180);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ANSWER_BYTES: u64 = 4_096;

/// A request that has ended.
struct ShopVisit {
    service: ServiceName,
    /// `None` if no instance has answered.
    status: Option<u16>,
    time: Duration,
}

pub(super) async fn send_requests(
    cluster: Arc<VisitedCluster>,
    routes: watch::Receiver<Option<VisitorRoutes>>,
) {
    let services: Vec<ServiceName> = VISITED.iter().filter_map(|name| name.parse().ok()).collect();
    let mut turns = services.into_iter().cycle();
    let began = Instant::now();
    let mut next_request = began;
    let mut reports = interval(REPORT_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut open: JoinSet<(String, ShopVisit)> = JoinSet::new();
    let mut by_entrance: BTreeMap<String, FrontStatus> = BTreeMap::new();
    loop {
        tokio::select! {
            () = sleep_until(next_request) => {
                next_request = Instant::now() + choose_pause(began.elapsed());
                let known = routes.borrow();
                if let Some((known, service)) = known.as_ref().zip(turns.next()) {
                    let entrance = known.entrance.clone();
                    let mut addresses = known.list_addresses(&cluster, service.as_str());
                    addresses.shuffle(&mut rand::rng());
                    open.spawn(async move { (entrance, visit_service(service, addresses).await) });
                }
            }
            Some(Ok((entrance, visit))) = open.join_next() => {
                count_visit(&mut by_entrance.entry(entrance).or_default().counts, visit);
            }
            _ = reports.tick() => {
                for (node, status) in &by_entrance {
                    if let Err(error) = write_status(&cluster, node, status) {
                        tracing::debug!(%error, "the counts of the visitors cannot be written");
                    }
                }
            }
        }
    }
}

fn choose_pause(elapsed: Duration) -> Duration {
    let angle = elapsed.div_duration_f64(WAVE_PERIOD) * std::f64::consts::TAU;
    Duration::from_secs_f64(1.0 / (MEAN_RATE + RATE_SWING * angle.sin()))
}

/// Tries the instances in order until one answers.
async fn visit_service(service: ServiceName, addresses: Vec<SocketAddr>) -> ShopVisit {
    let began = Instant::now();
    for address in addresses {
        if let Ok(Some(status)) = timeout(ANSWER_TIMEOUT, request_page(address)).await {
            return ShopVisit { service, status: Some(status), time: began.elapsed() };
        }
    }
    ShopVisit { service, status: None, time: began.elapsed() }
}

/// Returns the HTTP status of the answer.
async fn request_page(address: SocketAddr) -> Option<u16> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n").await.ok()?;
    let mut answer = String::new();
    stream.take(MAX_ANSWER_BYTES).read_to_string(&mut answer).await.ok()?;
    answer.split(' ').nth(1)?.parse().ok()
}

fn count_visit(all: &mut FrontCounts, visit: ShopVisit) {
    let counts = all.services.entry(visit.service.clone()).or_default();
    let streaks = all.streaks.entry(visit.service).or_default();
    counts.requests += 1;
    counts.add_response_time(visit.time.as_micros() as u64);
    match visit.status {
        None => counts.front_failures += 1,
        Some(500..=599) => counts.application_failures += 1,
        Some(_) => {
            streaks.add_answer(wall_now());
            return;
        }
    }
    streaks.add_failure(Millis(visit.time.as_millis() as u64), wall_now());
}

fn write_status(cluster: &VisitedCluster, node: &str, status: &FrontStatus) -> io::Result<()> {
    let path = node_dir(&cluster.dir, node).join(STATUS_FILE);
    replace_file(&path, &serde_json::to_vec(status)?, Durability::Unsynced)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn serve_once(answer: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0_u8; 1_024];
            assert!(stream.read(&mut request).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn a_request_tries_the_next_instance_and_is_counted_once_by_its_outcome() {
        let web: ServiceName = "web".parse().unwrap();
        let silent = serve_once("").await;
        let working = serve_once("HTTP/1.1 200 OK\r\n\r\n").await;
        let failing = serve_once("HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
        let mut all = FrontCounts::default();
        for addresses in [vec![silent, working], vec![failing], Vec::new()] {
            count_visit(&mut all, visit_service(web.clone(), addresses).await);
        }
        let counts = all.services[&web];
        assert_eq!((counts.requests, counts.application_failures, counts.front_failures), (3, 1, 1));
        assert_eq!(Vec::from_iter(all.streaks[&web].0.iter().map(|streak| streak.failed)), [0, 2]);
    }
}
