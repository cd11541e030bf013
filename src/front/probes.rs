//! Finds out which instances accept connections. Results are shared, so the probes do not multiply with the requests, and
//! an idle front makes none.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_model::front::{FrontEndpoint, FrontRoutes};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::{Instant, timeout};

/// Long enough to send a lost packet again.
pub(crate) const DIAL_LIMIT: Duration = Duration::from_millis(1_300);
/// While an instance gets requests, it is probed this often.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The host of an instance is watched for this long after the last request.
const WATCH_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendState {
    Open(SocketAddr),
    Refused,
    Unreachable,
}

pub(crate) async fn dial(address: impl ToSocketAddrs) -> BackendState {
    match timeout(DIAL_LIMIT, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream.peer_addr().map_or(BackendState::Refused, BackendState::Open),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => BackendState::Refused,
        _ => BackendState::Unreachable,
    }
}

#[derive(Default)]
struct BackendProbe {
    turn: tokio::sync::Mutex<()>,
    last: Mutex<Option<(Instant, BackendState)>>,
}

impl BackendProbe {
    async fn run(self: Arc<Self>, endpoint: FrontEndpoint, max_age: Duration) -> BackendState {
        let asked = Instant::now();
        let _turn = self.turn.lock().await;
        let last = *lock(&self.last);
        if let Some((_, state)) = last.filter(|(ended, _)| *ended + max_age > asked) {
            return state;
        }
        let state = dial((endpoint.host, endpoint.port)).await;
        *lock(&self.last) = Some((Instant::now(), state));
        state
    }
}

#[derive(Default)]
pub(crate) struct BackendProbes {
    by_endpoint: Mutex<BTreeMap<FrontEndpoint, Arc<BackendProbe>>>,
    /// When Caddy was last sent to each address on another host. Its connections outlive the routes.
    used: Mutex<BTreeMap<SocketAddr, Instant>>,
}

impl BackendProbes {
    pub(crate) fn record_use(&self, endpoint: &FrontEndpoint, address: SocketAddr) {
        if !endpoint.is_local {
            lock(&self.used).insert(address, Instant::now());
        }
    }

    pub(crate) fn list_used(&self) -> Vec<SocketAddr> {
        let mut used = lock(&self.used);
        used.retain(|_, last| last.elapsed() < WATCH_TIME);
        used.keys().copied().collect()
    }

    fn find(&self, endpoint: &FrontEndpoint) -> Arc<BackendProbe> {
        lock(&self.by_endpoint).entry(endpoint.clone()).or_default().clone()
    }

    pub(crate) fn forget_unlisted(&self, routes: &FrontRoutes) {
        let listed = BTreeSet::from_iter(routes.services.values().flat_map(|service| &service.endpoints));
        lock(&self.by_endpoint).retain(|endpoint, _| listed.contains(endpoint));
    }

    pub(crate) async fn check(&self, endpoint: &FrontEndpoint, max_age: Duration) -> BackendState {
        self.find(endpoint).run(endpoint.clone(), max_age).await
    }

    /// Returns the last result at once. If that is old, a new probe starts in the background.
    pub(crate) fn recall(&self, endpoint: &FrontEndpoint) -> Option<BackendState> {
        let probe = self.find(endpoint);
        let last = *lock(&probe.last);
        let is_idle = probe.turn.try_lock().is_ok();
        if is_idle && last.is_none_or(|(ended, _)| ended.elapsed() > PROBE_INTERVAL) {
            tokio::spawn(probe.run(endpoint.clone(), PROBE_INTERVAL));
        }
        last.map(|(_, state)| state)
    }
}
