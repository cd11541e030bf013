//! The addresses of all nodes, and the connections to them: one for each traffic class, so that bulk never delays raft.
//! The segments are tried in order, broken ones last; while one hangs, the next is tried beside it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_core::ids::{ClusterId, Endpoint, Segment};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};
use tower::service_fn;

use super::cluster_secret::ClusterSecret;
use super::epoch::LocalEpoch;
use super::secret::SecretInterceptor;
use crate::transport::address_overrides::AddressOverrides;
use crate::transport::peer_stream::PeerStream;
use crate::transport::segment_routing::{CancellableSocket, SegmentRoutes};
use crate::transport::tls::{MaybeTlsStream, TlsDialer};

/// A connection to a peer; calls on it carry the cluster secret.
pub type PeerChannel = InterceptedService<Channel, SecretInterceptor>;

/// What a connection is for. Each has its own, used from one runtime only: a connection's work is
/// done by the runtime that asked for it first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Raft's messages.
    Raft,
    /// Raft's snapshots.
    Snapshot,
    /// Heartbeats and reachability between nodes.
    Heartbeat,
    /// Requests to the leader for callers of one node: on the runtime that serves them.
    LeaderRequests,
    /// State copies, logs, artifacts.
    Bulk,
}

/// How long a segment may hang before the next is tried beside it. Shorter than the time limit of raft's requests: else
/// a dead first segment would never be given up in time.
const NEXT_SEGMENT_DELAY: Duration = Duration::from_millis(25);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection is closed after so many unanswered calls in a row, over twice the allowed silence.
const MAX_UNANSWERED: u32 = 3;

/// The dial table of a node, and its connections. Clones share both.
#[derive(Clone)]
pub struct Dialer(Arc<DialerState>);

pub(super) struct DialerState {
    pub cluster: ClusterId,
    pub me: u64,
    /// A connection that answers no ping for so long is closed.
    pub max_silence: Duration,
    pub local_epoch: LocalEpoch,
    secret: ClusterSecret,
    tls: TlsDialer,
    address_overrides: AddressOverrides,
    endpoints: Mutex<BTreeMap<u64, Arc<[Endpoint]>>>,
    /// Peers that said themselves that they are reached elsewhere than was set: at which addresses that was, and where now.
    moved_peers: Mutex<BTreeMap<u64, [Arc<[Endpoint]>; 2]>>,
    channels: Mutex<BTreeMap<(u64, TrafficClass), PeerChannel>>,
    streams: Mutex<BTreeMap<u64, Arc<PeerStream>>>,
    segment_routes: Mutex<SegmentRoutes>,
    /// Calls in a row that were not answered in time, and since when.
    unanswered_calls: Mutex<BTreeMap<(u64, TrafficClass), (u32, Instant)>>,
}

impl DialerState {
    /// Encrypts a new connection. The other end may fall silent after it was made.
    async fn encrypt(&self, stream: TcpStream, endpoint: &Endpoint) -> io::Result<MaybeTlsStream> {
        let (address, target) = (endpoint.address(), self.address_overrides.dial_endpoint(endpoint));
        let encrypted = self.tls.encrypt(stream, &address, &target);
        match tokio::time::timeout(CONNECT_TIMEOUT, encrypted).await {
            Ok(encrypted) => encrypted,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{endpoint}: no TLS in time"))),
        }
    }
}

impl Dialer {
    /// A table without entries, for node `me` of `cluster`. A connection on which an answer is due and that answers
    /// nothing, not even a ping, for `silence` is closed and made anew, perhaps over another segment. About four of
    /// raft's longest elections, and a second at least, is good.
    pub fn new(cluster: ClusterId, me: u64, secret: ClusterSecret, silence: Duration) -> Self {
        Self::with_overrides(cluster, me, secret, silence, AddressOverrides::default(), LocalEpoch::default())
    }

    /// The same with overrides for some addresses, and with a recovery epoch.
    pub fn with_overrides(
        cluster: ClusterId,
        me: u64,
        secret: ClusterSecret,
        silence: Duration,
        detours: AddressOverrides,
        epochs: LocalEpoch,
    ) -> Self {
        let (table, channels, links) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (roads, strikes) = (Mutex::default(), Mutex::default());
        Self(Arc::new(DialerState {
            cluster,
            me,
            max_silence: silence,
            local_epoch: epochs,
            tls: TlsDialer::new(secret.clone()),
            secret,
            address_overrides: detours,
            endpoints: table,
            moved_peers: Mutex::default(),
            channels,
            streams: links,
            segment_routes: roads,
            unanswered_calls: strikes,
        }))
    }

    /// How it encrypts, for connections of others to the same nodes.
    pub fn tls(&self) -> &TlsDialer {
        &self.0.tls
    }

    pub(super) fn state(&self) -> &DialerState {
        &self.0
    }

    /// Dials `peer` at the addresses that it gives, for as long as no others are set than the outdated ones.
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

    /// The connection to `peer` for a traffic class; made with its first call, and again after it broke. Must be called
    /// on the runtime that uses this class.
    pub fn peer_channel(&self, peer: u64, lane: TrafficClass) -> PeerChannel {
        let mut channels = lock(&self.0.channels);
        let made = channels.entry((peer, lane)).or_insert_with(|| {
            let weak = Arc::downgrade(&self.0);
            let connector = service_fn(move |_: Uri| {
                let inner = weak.upgrade();
                async move {
                    let inner = inner.ok_or(io::ErrorKind::NotConnected)?;
                    let known = lock(&inner.endpoints).get(&peer).cloned().unwrap_or_default();
                    let endpoints = lock(&inner.segment_routes).order_endpoints(peer, Some(lane), &known);
                    let (stream, endpoint) = connect_first(&endpoints, &inner.address_overrides).await?;
                    let stream = inner.encrypt(stream, &endpoint).await?;
                    let end = lock(&inner.segment_routes).register_connection(peer, lane, endpoint.segment);
                    io::Result::Ok(TokioIo::new(CancellableSocket::new(stream, end)))
                }
            });
            let about = TonicEndpoint::from_static("http://peer.invalid")
                .initial_stream_window_size(4 * 1024 * 1024)
                .initial_connection_window_size(8 * 1024 * 1024)
                .http2_keep_alive_interval(self.0.max_silence / 2)
                .keep_alive_timeout(self.0.max_silence / 2);
            let channel = about.connect_with_connector_lazy(connector);
            InterceptedService::new(
                channel,
                SecretInterceptor::new(self.0.secret.clone()).with_epoch(self.0.local_epoch.clone()),
            )
        });
        made.clone()
    }

    /// Closes the connection of a traffic class; the next takes another segment if there is one.
    pub fn reset_connection(&self, peer: u64, lane: TrafficClass) {
        lock(&self.0.segment_routes).mark_doubted(peer, lane);
        lock(&self.0.channels).remove(&(peer, lane));
        lock(&self.0.unanswered_calls).remove(&(peer, lane));
    }

    /// Notes that a call was not answered in time. After several in a row, and not before a new connection had the time
    /// to be made, the connection is closed. If each late answer closed one, none would last where hosts are busy.
    pub(super) fn record_unanswered(&self, peer: u64, lane: TrafficClass) {
        let stuck = {
            let mut strikes = lock(&self.0.unanswered_calls);
            let (count, since) = strikes.entry((peer, lane)).or_insert((0, Instant::now()));
            *count += 1;
            *count >= MAX_UNANSWERED && since.elapsed() >= self.0.max_silence * 2
        };
        if stuck {
            self.reset_connection(peer, lane);
        }
    }

    /// Does the host of `peer` say at each of its addresses that nothing listens there?
    pub async fn is_refusing(&self, peer: u64) -> bool {
        let attempts =
            self.endpoints(peer).into_iter().map(|at| dial_endpoint(at, self.0.address_overrides.clone()));
        let outcomes = tokio::time::timeout(self.0.max_silence, futures::future::join_all(attempts)).await;
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        outcomes.is_ok_and(|all| !all.is_empty() && all.iter().all(|one| one.as_ref().is_err_and(is_refused)))
    }

    /// Notes that a call was answered.
    pub(super) fn record_answered(&self, peer: u64, lane: TrafficClass) {
        lock(&self.0.unanswered_calls).remove(&(peer, lane));
    }

    /// Notes that a segment to a peer does not work any more: it is tried last. If `leave` says that another works,
    /// connections on it are closed at once.
    pub fn mark_broken(&self, peer: u64, segment: &Segment, leave: bool) {
        lock(&self.0.segment_routes).mark_broken(peer, segment, leave);
    }

    /// Notes that a segment to a peer works again; connections that still wait on a broken one are closed.
    pub fn mark_working(&self, peer: u64, segment: &Segment) {
        lock(&self.0.segment_routes).mark_working(peer, segment);
    }

    /// The segment that a traffic class to a peer uses, if it is connected.
    pub fn current_segment(&self, peer: u64, lane: TrafficClass) -> Option<Segment> {
        lock(&self.0.segment_routes).current_segment(peer, lane)
    }

    /// A connection of its own to exactly this address, for probes. Must be called on the runtime that will use it.
    pub fn probe_channel(&self, endpoint: &Endpoint) -> PeerChannel {
        let (endpoint, weak) = (endpoint.clone(), Arc::downgrade(&self.0));
        let connector = service_fn(move |_: Uri| {
            let (endpoint, inner) = (endpoint.clone(), weak.upgrade());
            async move {
                let inner = inner.ok_or(io::ErrorKind::NotConnected)?;
                let (stream, endpoint) = dial_endpoint(endpoint, inner.address_overrides.clone()).await?;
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The first endpoint that answers, those earlier in the list given a head start.
async fn connect_first(
    endpoints: &[Endpoint],
    detours: &AddressOverrides,
) -> io::Result<(TcpStream, Endpoint)> {
    let mut waiting = endpoints.iter().cloned();
    let mut trying: FuturesUnordered<BoxFuture<'static, _>> = FuturesUnordered::new();
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no address is known");
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match waiting.next() {
            Some(endpoint) => trying.push(Box::pin(dial_endpoint(endpoint, detours.clone()))),
            None if trying.is_empty() => return Err(last),
            None => {}
        }
        let until = if waiting.len() == 0 { deadline } else { Instant::now() + NEXT_SEGMENT_DELAY };
        match tokio::time::timeout_at(until.min(deadline), trying.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last = error,
            Ok(None) => {}
            Err(_) if Instant::now() >= deadline => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no address answered"));
            }
            Err(_) => {}
        }
    }
}

async fn dial_endpoint(endpoint: Endpoint, detours: AddressOverrides) -> io::Result<(TcpStream, Endpoint)> {
    let stream = TcpStream::connect(detours.dial_endpoint(&endpoint)).await;
    let stream = stream.map_err(|error| io::Error::new(error.kind(), format!("{endpoint}: {error}")))?;
    Ok((stream, endpoint))
}
