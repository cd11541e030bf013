//! The addresses of all nodes and the connections to them. Each traffic class has its own connection, so that bulk
//! transfers never delay Raft. Segments are tried in order, broken ones last. While one attempt hangs, the next segment
//! is tried in parallel.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_host::lock::lock;
use quorate_model::ids::{ClusterId, Endpoint, Segment};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};
use tower::service_fn;

use super::cluster_secret::ClusterSecret;
use super::epoch::LocalEpoch;
use super::secret::SecretInterceptor;
use crate::address_overrides::AddressOverrides;
use crate::peer_stream::PeerStream;
use crate::probe_socket::ProbeSocket;
use crate::segment_routing::{CancellableSocket, SegmentRoutes};
use crate::tls::{MaybeTlsStream, TlsChannelConnector, TlsDialer};

/// A connection to a peer; calls on it carry the cluster secret.
pub type PeerChannel = InterceptedService<Channel, SecretInterceptor>;

/// The purpose of a connection. Each class has its own connection and must be used from only one runtime, because a
/// connection is driven by the runtime that first requested it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Raft's messages.
    Raft,
    Snapshot,
    /// Heartbeats and reachability between nodes.
    Heartbeat,
    /// Requests forwarded to the leader for this node's callers, on the runtime that serves those callers.
    LeaderRequests,
    /// State copies, logs, artifacts.
    Bulk,
}

/// How long an attempt may hang before the next segment is tried in parallel. Must be shorter than the timeout of
/// Raft's requests, or a dead first segment would never be abandoned in time.
const NEXT_SEGMENT_DELAY: Duration = Duration::from_millis(25);
/// The kernel repeats a lost SYN only after one second, and then after two more. An election and the leases would each wait
/// that long after the network has returned.
const REDIAL_DELAY: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection is closed after this many consecutive unanswered calls that span at least twice `max_silence`.
const MAX_UNANSWERED: u32 = 3;

/// The ways to the API port of a node that is on several segments. It changes whenever one of them breaks or recovers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiRoute {
    working: Vec<Endpoint>,
    broken: Vec<Endpoint>,
}

/// By the published address of an API port: its node, and that port on each segment.
type ApiPorts = BTreeMap<String, (u64, Vec<Endpoint>)>;

/// The dial table of a node, and its connections. Clones share both.
#[derive(Clone)]
pub struct Dialer(Arc<DialerState>);

pub(super) struct DialerState {
    pub cluster: ClusterId,
    pub me: u64,
    /// A connection that answers no ping for this long is closed.
    max_silence: Mutex<Duration>,
    pub local_epoch: LocalEpoch,
    secret: ClusterSecret,
    tls: TlsDialer,
    address_overrides: AddressOverrides,
    endpoints: Mutex<BTreeMap<u64, Arc<[Endpoint]>>>,
    api_ports: Mutex<ApiPorts>,
    /// Peers that reported addresses other than those set for them, as `[outdated, current]`.
    moved_peers: Mutex<BTreeMap<u64, [Arc<[Endpoint]>; 2]>>,
    channels: Mutex<BTreeMap<(u64, TrafficClass), PeerChannel>>,
    streams: Mutex<BTreeMap<u64, Arc<PeerStream>>>,
    segment_routes: Mutex<SegmentRoutes>,
    /// The number of consecutive calls that timed out, and when the first of them did.
    unanswered_calls: Mutex<BTreeMap<(u64, TrafficClass), (u32, Instant)>>,
}

impl DialerState {
    /// Encrypts a new connection, with a timeout because the peer may go silent after accepting it.
    async fn encrypt(&self, stream: TcpStream, endpoint: &Endpoint) -> io::Result<MaybeTlsStream> {
        let address = endpoint.address();
        let target = self.address_overrides.dial_endpoint(endpoint);
        let encrypted = self.tls.encrypt(stream, &address, &target);
        match tokio::time::timeout(CONNECT_TIMEOUT, encrypted).await {
            Ok(encrypted) => encrypted,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{endpoint}: no TLS in time"))),
        }
    }
}

impl Dialer {
    /// Creates an empty dial table for node `me` of `cluster`. If a response is due and the connection answers nothing,
    /// not even a ping, for `max_silence`, the connection is closed and reopened, possibly over another segment. A good
    /// value is about four times Raft's maximum election timeout, and at least one second.
    pub fn new(cluster: ClusterId, me: u64, secret: ClusterSecret, max_silence: Duration) -> Self {
        Self::with_overrides(
            cluster,
            me,
            secret,
            max_silence,
            AddressOverrides::default(),
            LocalEpoch::default(),
        )
    }

    /// Like [`Dialer::new`], with address overrides and a recovery epoch.
    pub fn with_overrides(
        cluster: ClusterId,
        me: u64,
        secret: ClusterSecret,
        max_silence: Duration,
        address_overrides: AddressOverrides,
        local_epoch: LocalEpoch,
    ) -> Self {
        let endpoints = Mutex::default();
        let channels = Mutex::default();
        let streams = Mutex::default();
        let segment_routes = Mutex::default();
        let unanswered_calls = Mutex::default();
        Self(Arc::new(DialerState {
            cluster,
            me,
            max_silence: Mutex::new(max_silence),
            local_epoch,
            tls: TlsDialer::new(secret.clone()),
            secret,
            address_overrides,
            endpoints,
            api_ports: Mutex::default(),
            moved_peers: Mutex::default(),
            channels,
            streams,
            segment_routes,
            unanswered_calls,
        }))
    }

    pub(super) fn max_silence(&self) -> Duration {
        *lock(&self.0.max_silence)
    }

    /// Changes `max_silence` for later calls. Streams that are open keep their connection.
    pub fn set_max_silence(&self, max_silence: Duration) {
        let before = std::mem::replace(&mut *lock(&self.0.max_silence), max_silence);
        if before != max_silence {
            lock(&self.0.channels).clear();
        }
    }

    /// The TLS dialer, for other components that connect to the same nodes.
    pub fn tls(&self) -> &TlsDialer {
        &self.0.tls
    }

    pub(super) fn state(&self) -> &DialerState {
        &self.0
    }

    /// Dials `peer` at the `current` addresses that it reported, until addresses other than `outdated` are set.
    pub fn redirect_peer(&self, peer: u64, outdated: &[Endpoint], current: &[Endpoint]) {
        lock(&self.0.moved_peers).insert(peer, [outdated.into(), current.into()]);
        self.set_endpoints(peer, outdated);
    }

    /// Sets the addresses of `peer`, best first.
    pub fn set_endpoints(&self, peer: u64, endpoints: &[Endpoint]) {
        let moved = {
            let mut moved_peers = lock(&self.0.moved_peers);
            if moved_peers.get(&peer).is_some_and(|[outdated, _]| outdated.as_ref() != endpoints) {
                moved_peers.remove(&peer);
            }
            moved_peers.get(&peer).map(|[_, current]| current.clone())
        };
        let endpoints = moved.as_deref().unwrap_or(endpoints);
        let changed = {
            let mut table = lock(&self.0.endpoints);
            let same = table.get(&peer).is_some_and(|known| known.as_ref() == endpoints);
            if !same {
                table.insert(peer, endpoints.into());
            }
            !same
        };
        if changed {
            lock(&self.0.channels).retain(|(id, _), _| *id != peer);
        }
    }

    /// Forgets a peer and its connections.
    pub fn forget_peer(&self, peer: u64) {
        lock(&self.0.endpoints).remove(&peer);
        lock(&self.0.moved_peers).remove(&peer);
        lock(&self.0.channels).retain(|(id, _), _| *id != peer);
        lock(&self.0.streams).remove(&peer);
        lock(&self.0.segment_routes).forget_peer(peer);
        lock(&self.0.unanswered_calls).retain(|(id, _), _| *id != peer);
    }

    /// The addresses of `peer`, as far as known.
    pub fn endpoints(&self, peer: u64) -> Vec<Endpoint> {
        lock(&self.0.endpoints).get(&peer).map(|known| known.to_vec()).unwrap_or_default()
    }

    /// Returns the channel to `peer` for a traffic class. The channel connects on its first call and reconnects after a
    /// failure. Must be called on the runtime that uses this class.
    pub fn peer_channel(&self, peer: u64, class: TrafficClass) -> PeerChannel {
        let mut channels = lock(&self.0.channels);
        let peer_channel = channels.entry((peer, class)).or_insert_with(|| {
            let weak = Arc::downgrade(&self.0);
            let connector = service_fn(move |_: Uri| {
                let inner = weak.upgrade();
                async move {
                    let inner = inner.ok_or(io::ErrorKind::NotConnected)?;
                    let known = lock(&inner.endpoints).get(&peer).cloned().unwrap_or_default();
                    let endpoints = lock(&inner.segment_routes).order_endpoints(peer, Some(class), &known);
                    let (stream, endpoint) = connect_first(&endpoints, &inner.address_overrides).await?;
                    let stream = inner.encrypt(stream, &endpoint).await?;
                    let cancellation =
                        lock(&inner.segment_routes).register_connection(peer, class, endpoint.segment);
                    io::Result::Ok(TokioIo::new(CancellableSocket::new(stream, cancellation)))
                }
            });
            let settings = TonicEndpoint::from_static("http://peer.invalid")
                .initial_stream_window_size(4 * 1024 * 1024)
                .initial_connection_window_size(8 * 1024 * 1024)
                .http2_keep_alive_interval(self.max_silence() / 2)
                .keep_alive_timeout(self.max_silence() / 2);
            let channel = settings.connect_with_connector_lazy(connector);
            InterceptedService::new(
                channel,
                SecretInterceptor::new(self.0.secret.clone()).with_epoch(self.0.local_epoch.clone()),
            )
        });
        peer_channel.clone()
    }

    /// Replaces the known API ports. Each node's published address comes first.
    pub fn set_api_ports(&self, nodes: impl Iterator<Item = (u64, Vec<Endpoint>)>) {
        let with_choice = nodes.filter(|(_, endpoints)| endpoints.len() > 1);
        *lock(&self.0.api_ports) =
            with_choice.map(|(peer, endpoints)| (endpoints[0].address(), (peer, endpoints))).collect();
    }

    /// The address of `peer` that a new connection would try first, for traffic that has no connection.
    pub fn choose_endpoint(&self, peer: u64, endpoints: &[Endpoint]) -> Option<Endpoint> {
        lock(&self.0.segment_routes).order_endpoints(peer, None, endpoints).into_iter().next()
    }

    /// `None` if the published address is the only way there.
    pub fn find_api_route(&self, address: &str) -> Option<ApiRoute> {
        let (peer, endpoints) = lock(&self.0.api_ports).get(address)?.clone();
        let routes = lock(&self.0.segment_routes);
        let (broken, working) =
            endpoints.into_iter().partition(|endpoint| routes.is_broken(peer, &endpoint.segment));
        Some(ApiRoute { working, broken })
    }

    /// Returns a connector that chooses among the segments as those of the traffic classes do. Its connections are not
    /// closed when probes fail, because a large copy may itself be what crowds the probes out.
    pub fn api_connector(&self, route: ApiRoute) -> TlsChannelConnector {
        let inner = self.0.clone();
        let endpoints = [route.working, route.broken].concat();
        service_fn(Box::new(move |_: Uri| {
            let inner = inner.clone();
            let endpoints = endpoints.clone();
            async move {
                let (stream, endpoint) = connect_first(&endpoints, &inner.address_overrides).await?;
                io::Result::Ok(TokioIo::new(inner.encrypt(stream, &endpoint).await?))
            }
            .boxed()
        }))
    }

    /// Closes the connection of a traffic class. The next connection prefers another segment, if there is one.
    pub fn reset_connection(&self, peer: u64, class: TrafficClass) {
        lock(&self.0.segment_routes).mark_doubted(peer, class);
        lock(&self.0.channels).remove(&(peer, class));
        lock(&self.0.unanswered_calls).remove(&(peer, class));
    }

    /// Records that a call timed out. The connection is closed after several consecutive timeouts, but not before a new
    /// connection has had time to be established. If every late response closed the connection, none would last on busy
    /// hosts.
    pub(super) fn record_unanswered(&self, peer: u64, class: TrafficClass) {
        let stuck = {
            let mut unanswered_calls = lock(&self.0.unanswered_calls);
            let (count, since) = unanswered_calls.entry((peer, class)).or_insert((0, Instant::now()));
            *count += 1;
            *count >= MAX_UNANSWERED && since.elapsed() >= self.max_silence() * 2
        };
        if stuck {
            self.reset_connection(peer, class);
        }
    }

    /// True if every address of `peer` refuses connections, which means that nothing listens there.
    pub async fn is_refusing(&self, peer: u64) -> bool {
        let attempts =
            self.endpoints(peer).into_iter().map(|at| dial_endpoint(at, self.0.address_overrides.clone()));
        let outcomes = tokio::time::timeout(self.max_silence(), futures::future::join_all(attempts)).await;
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        outcomes.is_ok_and(|all| !all.is_empty() && all.iter().all(|one| one.as_ref().is_err_and(is_refused)))
    }

    pub(super) fn record_answered(&self, peer: u64, class: TrafficClass) {
        lock(&self.0.unanswered_calls).remove(&(peer, class));
    }

    /// Marks a segment to a peer as broken, so that it is tried last. The caller sets `leave` if another segment works;
    /// connections on broken segments are then closed immediately.
    pub fn mark_broken(&self, peer: u64, segment: &Segment, leave: bool) {
        lock(&self.0.segment_routes).mark_broken(peer, segment, leave);
    }

    /// Notes that a segment to a peer works again; connections that still wait on a broken one are closed.
    pub fn mark_working(&self, peer: u64, segment: &Segment) {
        lock(&self.0.segment_routes).mark_working(peer, segment);
    }

    /// Notes that a probe was answered over a segment; connections that stayed on a broken one are closed.
    pub fn mark_answered(&self, peer: u64, segment: &Segment) {
        lock(&self.0.segment_routes).mark_answered(peer, segment);
    }

    /// The segment that a traffic class to a peer uses, if it is connected.
    pub fn current_segment(&self, peer: u64, class: TrafficClass) -> Option<Segment> {
        lock(&self.0.segment_routes).current_segment(peer, class)
    }

    /// Returns a dedicated channel to exactly this address, for probes. Must be called on the runtime that will use it.
    pub fn probe_channel(&self, endpoint: &Endpoint, socket: ProbeSocket) -> PeerChannel {
        let endpoint = endpoint.clone();
        let weak = Arc::downgrade(&self.0);
        let connector = service_fn(move |_: Uri| {
            let socket = socket.clone();
            let endpoint = endpoint.clone();
            let inner = weak.upgrade();
            async move {
                let inner = inner.ok_or(io::ErrorKind::NotConnected)?;
                let stream = socket.connect(&inner.address_overrides.dial_endpoint(&endpoint)).await?;
                io::Result::Ok(TokioIo::new(inner.encrypt(stream, &endpoint).await?))
            }
        });
        let channel =
            TonicEndpoint::from_static("http://peer.invalid").connect_with_connector_lazy(connector);
        InterceptedService::new(channel, SecretInterceptor::new(self.0.secret.clone()))
    }

    pub(super) fn shared_stream(&self, peer: u64) -> Arc<PeerStream> {
        lock(&self.0.streams).entry(peer).or_insert_with(|| PeerStream::start(self.clone(), peer)).clone()
    }
}

/// Connects to the first endpoint that accepts. Earlier endpoints in the list get a head start.
async fn connect_first(
    endpoints: &[Endpoint],
    address_overrides: &AddressOverrides,
) -> io::Result<(TcpStream, Endpoint)> {
    let mut remaining = endpoints.iter().cloned();
    let mut attempts: FuturesUnordered<BoxFuture<'static, _>> = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "no address is known");
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match remaining.next() {
            Some(endpoint) => attempts.push(Box::pin(dial_endpoint(endpoint, address_overrides.clone()))),
            None if attempts.is_empty() => return Err(last_error),
            None => {}
        }
        let until = if remaining.len() == 0 { deadline } else { Instant::now() + NEXT_SEGMENT_DELAY };
        match tokio::time::timeout_at(until.min(deadline), attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => {}
            Err(_) if Instant::now() >= deadline => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no address answered"));
            }
            Err(_) => {}
        }
    }
}

async fn dial_endpoint(
    endpoint: Endpoint,
    address_overrides: AddressOverrides,
) -> io::Result<(TcpStream, Endpoint)> {
    let stream = keep_dialling(&address_overrides.dial_endpoint(&endpoint)).await;
    let stream = stream.map_err(|error| io::Error::new(error.kind(), format!("{endpoint}: {error}")))?;
    Ok((stream, endpoint))
}

/// Begins further attempts beside those that hang, until one of them gets an answer. The caller sets the time limit.
async fn keep_dialling(address: &str) -> io::Result<TcpStream> {
    let addresses = Vec::from_iter(lookup_host(address).await?);
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(TcpStream::connect(addresses.as_slice()));
        if let Ok(Some(outcome)) = tokio::time::timeout(REDIAL_DELAY, attempts.next()).await {
            return outcome;
        }
    }
}
