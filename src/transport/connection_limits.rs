//! Limits the connections to a port, without interpreting their traffic.
//!
//! A connection is unauthenticated until it presents the secret or a token, and has a short time to do so. Only a few
//! unauthenticated connections are allowed, and the oldest is closed to admit a new one, so a flood of them cannot lock
//! out a member. Little is read from them, so a flood cannot exhaust memory either. A connection whose peer stops
//! reading is closed.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tokio_rustls::rustls::ServerConfig;
use tonic::transport::server::Connected;

use crate::allowance::ReadAllowance;
use crate::client_release::ConnectionOrigin;
use crate::plain_callers::PLAIN_CALLERS;
use crate::tls::is_loopback;
use crate::tls_accept::AcceptedStream;

/// How long a connection may stay unauthenticated.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write may stay blocked because the peer does not read.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long, and how much, a peer may keep sending after its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DISCARDED_BYTES: usize = 128 << 20;
/// How long to wait after a failed accept, typically because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// An evicted connection keeps its descriptor until its own task runs. Accepting pauses while more than this many are
/// still open, but no longer than `EVICTION_TIMEOUT` after their eviction, so that stuck tasks cannot block the port.
const MAX_EVICTED: usize = 8;
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub unauthenticated: usize,
    pub authenticated: usize,
}

impl ConnectionLimits {
    /// Derives the limits as a share of this process's file descriptor limit.
    pub fn from_descriptors(descriptors: usize) -> Self {
        Self {
            unauthenticated: (descriptors / 16).clamp(16, 256),
            authenticated: (descriptors / 4).clamp(64, 8_192),
        }
    }
}

/// The authentication state of a connection, attached to each of its requests.
#[derive(Debug, Clone)]
pub struct ConnectionAuth(Arc<ConnectionAuthState>);

#[derive(Debug)]
struct ConnectionAuthState {
    authenticated: AtomicBool,
    /// Wakes the task that reads the connection, which may be waiting for authentication.
    reader_waker: AtomicWaker,
    /// How many of the calls that arrived before authentication have been answered.
    answered_calls: AtomicUsize,
    authenticated_count: Arc<AtomicUsize>,
    max_authenticated: usize,
    /// True if the connection was authenticated by a token, which may expire or be revoked.
    is_closable: AtomicBool,
    is_closed: AtomicBool,
    origin: OnceLock<ConnectionOrigin>,
}

/// A handle to a connection that does not keep the connection alive.
#[derive(Debug, Clone)]
pub struct WeakConnection(Weak<ConnectionAuthState>);

impl WeakConnection {
    /// Closes the connection and all its calls.
    pub fn close(&self) {
        if let Some(connection) = self.0.upgrade() {
            connection.is_closed.store(true, Ordering::Release);
            connection.reader_waker.wake();
        }
    }

    pub fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl ConnectionAuth {
    /// Returns a handle for closing the connection later. Call this before marking the connection as authenticated.
    pub fn make_closable(&self) -> WeakConnection {
        self.0.is_closable.store(true, Ordering::Release);
        WeakConnection(Arc::downgrade(&self.0))
    }

    fn new(count: &Arc<AtomicUsize>, max_authenticated: usize) -> Self {
        Self(Arc::new(ConnectionAuthState {
            authenticated: AtomicBool::new(false),
            reader_waker: AtomicWaker::new(),
            answered_calls: AtomicUsize::new(0),
            authenticated_count: count.clone(),
            max_authenticated,
            is_closable: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            origin: OnceLock::new(),
        }))
    }

    /// Marks the connection as authenticated. Returns false if the limit on authenticated connections has been reached.
    pub fn try_authenticate(&self) -> bool {
        let ConnectionAuthState {
            authenticated,
            reader_waker,
            authenticated_count: count,
            max_authenticated,
            ..
        } = &*self.0;
        if authenticated.swap(true, Ordering::AcqRel) {
            return true;
        }
        let increment = |current: usize| (current < *max_authenticated).then_some(current + 1);
        let admitted = count.try_update(Ordering::AcqRel, Ordering::Acquire, increment).is_ok();
        if !admitted {
            authenticated.store(false, Ordering::Release);
        }
        reader_waker.wake();
        admitted
    }

    /// True if only the last eighth of the authenticated connections is left, which is kept for admins and nodes.
    pub fn is_only_reserve_left(&self) -> bool {
        let max = self.0.max_authenticated;
        self.0.authenticated_count.load(Ordering::Acquire) >= max - max / 8
    }

    /// Starts a call on an unauthenticated connection. The call counts against the read allowance until the returned
    /// value is dropped. Returns `None` if the connection is authenticated.
    pub fn begin_call(&self) -> Option<UnauthenticatedCall> {
        (!self.is_authenticated()).then(|| UnauthenticatedCall(self.clone()))
    }

    /// True if the connection comes from another host without TLS.
    pub fn is_exposed(&self) -> bool {
        self.origin().is_some_and(|origin| origin.is_plain && !is_loopback(origin.host))
    }

    pub(super) fn origin(&self) -> Option<ConnectionOrigin> {
        self.0.origin.get().copied()
    }

    pub fn is_authenticated(&self) -> bool {
        self.0.authenticated.load(Ordering::Acquire)
    }
}

/// A call that arrived before its connection authenticated.
#[derive(Debug)]
pub struct UnauthenticatedCall(ConnectionAuth);

impl Drop for UnauthenticatedCall {
    fn drop(&mut self) {
        let ConnectionAuthState { answered_calls: answered, reader_waker: reader, .. } = &*self.0.0;
        answered.fetch_add(1, Ordering::AcqRel);
        reader.wake();
    }
}

impl Drop for ConnectionAuthState {
    fn drop(&mut self) {
        if *self.authenticated.get_mut() {
            self.authenticated_count.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

/// Accepts the connections of one port, within the limits.
pub struct LimitedListener {
    listener: TcpListener,
    limits: ConnectionLimits,
    authenticated_count: Arc<AtomicUsize>,
    unauthenticated: VecDeque<EvictableConnection>,
    /// The latest evictions: until when to wait for each connection to close, and its `closed` signal.
    evicted: VecDeque<(Instant, oneshot::Receiver<()>)>,
    timeouts: ConnectionTimeouts,
    new_allowance: fn() -> ReadAllowance,
    tls: Option<Arc<ServerConfig>>,
    requires_tls: Arc<AtomicBool>,
}

/// The listener's record of an unauthenticated connection.
struct EvictableConnection {
    auth: Weak<ConnectionAuthState>,
    /// Dropping this tells the connection to close.
    _evict: oneshot::Sender<()>,
    closed: oneshot::Receiver<()>,
}

#[derive(Debug, Clone, Copy)]
struct ConnectionTimeouts {
    auth: Duration,
    write_stall: Duration,
}

impl LimitedListener {
    /// For connections with one request at a time.
    pub fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        let timeouts = ConnectionTimeouts { auth: AUTH_TIMEOUT, write_stall: WRITE_STALL_TIMEOUT };
        let allowance = ReadAllowance::for_one_request;
        Self {
            listener,
            limits,
            authenticated_count: Arc::default(),
            unauthenticated: VecDeque::new(),
            evicted: VecDeque::new(),
            timeouts,
            new_allowance: allowance,
            tls: None,
            requires_tls: Arc::default(),
        }
    }

    /// Accepts TLS clients in addition to plaintext ones.
    #[must_use]
    pub fn accept_tls(self, tls: Arc<ServerConfig>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Rejects plaintext connections from other hosts while `requires_tls` is true.
    #[must_use]
    pub fn require_tls_while(self, requires_tls: Arc<AtomicBool>) -> Self {
        Self { requires_tls, ..self }
    }

    /// Allows concurrent calls on one connection, as in HTTP/2.
    #[must_use]
    pub fn allow_many_calls(self) -> Self {
        Self { new_allowance: ReadAllowance::for_many_calls, ..self }
    }

    pub fn local_addr(&self) -> io::Result<std::net::SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts the next connection, retrying while the process is out of file descriptors. Dropping the future loses no
    /// connection.
    pub async fn accept(&mut self) -> LimitedConnection {
        while self.evicted.len() > MAX_EVICTED {
            let (deadline, closed) = &mut self.evicted[0];
            let _ = timeout_at(*deadline, closed).await;
            self.evicted.pop_front();
        }
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => return self.limit_connection(stream, from.ip()),
                Err(error) => {
                    tracing::debug!(%error, "a connection could not be taken");
                    // A caller that hung up does not affect the next accept, so that error needs no delay.
                    if error.kind() != io::ErrorKind::ConnectionAborted {
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    fn limit_connection(&mut self, stream: TcpStream, from: IpAddr) -> LimitedConnection {
        // Responses are small and latency-sensitive. A broken stream fails on its first read instead.
        let _ = crate::socket_options::prefer_low_latency(&stream);
        let auth = ConnectionAuth::new(&self.authenticated_count, self.limits.authenticated);
        let (evict, evicted) = oneshot::channel();
        let (open, closed) = oneshot::channel();
        self.unauthenticated.retain(|connection| {
            connection.auth.upgrade().is_some_and(|state| !state.authenticated.load(Ordering::Acquire))
        });
        while self.unauthenticated.len() >= self.limits.unauthenticated
            && let Some(oldest) = self.unauthenticated.pop_front()
        {
            self.evicted.push_back((Instant::now() + EVICTION_TIMEOUT, oldest.closed));
            tracing::debug!("a connection without the secret makes room for another");
        }
        self.unauthenticated.push_back(EvictableConnection {
            auth: Arc::downgrade(&auth.0),
            _evict: evict,
            closed,
        });
        let until = Box::pin(sleep(self.timeouts.auth));
        let unauthenticated =
            Some(UnauthenticatedState { until, evicted, _open: open, allowance: (self.new_allowance)() });
        LimitedConnection {
            stream: AcceptedStream::new(stream, self.tls.clone()),
            from,
            requires_tls: self.requires_tls.clone(),
            auth,
            unauthenticated,
            write_stall: None,
            stall_timeout: self.timeouts.write_stall,
        }
    }
}

/// Warns that a host's traffic is unencrypted, unless that host already called without TLS within the last day.
fn warn_of_plain_caller(from: IpAddr) {
    if !is_loopback(from) && PLAIN_CALLERS.note(from) {
        tracing::warn!(
            "{from} calls without TLS: whoever can listen in on the network reads its token or the cluster's \
             secret; use https there, and upgrade programs of release 0.1"
        );
    }
}

struct UnauthenticatedState {
    until: Pin<Box<Sleep>>,
    evicted: oneshot::Receiver<()>,
    /// Dropping this tells the listener that the connection has closed.
    _open: oneshot::Sender<()>,
    allowance: ReadAllowance,
}

pub struct LimitedConnection {
    stream: AcceptedStream,
    from: IpAddr,
    requires_tls: Arc<AtomicBool>,
    auth: ConnectionAuth,
    unauthenticated: Option<UnauthenticatedState>,
    write_stall: Option<Pin<Box<Sleep>>>,
    stall_timeout: Duration,
}

impl Connected for LimitedConnection {
    type ConnectInfo = ConnectionAuth;

    fn connect_info(&self) -> ConnectionAuth {
        self.auth.clone()
    }
}

impl LimitedConnection {
    /// Discards input until the peer closes the connection, for a limited time. Closing with unread input would reset
    /// the connection, and a peer that is still sending would never read why its request was refused.
    pub async fn close_gracefully(mut self) {
        let mut discarded = 0;
        let draining = std::future::poll_fn(|context| -> Poll<io::Result<()>> {
            let mut buffer = [0; 16 << 10];
            while discarded < MAX_DISCARDED_BYTES {
                self.check_may_stay(context)?;
                let mut part = ReadBuf::new(&mut buffer);
                ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
                if part.filled().is_empty() {
                    break;
                }
                discarded += part.filled().len();
            }
            Poll::Ready(Ok(()))
        });
        drop(tokio::time::timeout(CLOSE_TIMEOUT, draining).await);
    }

    /// Returns an error if the connection must be closed. Registers the task to be woken on eviction or timeout.
    fn check_may_stay(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.auth.0.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "its token has ended"));
        }
        if self.stream.is_plain() && !is_loopback(self.from) && self.requires_tls.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "it does not encrypt"));
        }
        let Some(unauthenticated) = &mut self.unauthenticated else { return Ok(()) };
        if self.auth.is_authenticated() {
            self.unauthenticated = None;
            if self.stream.is_plain() {
                warn_of_plain_caller(self.from);
            }
            return Ok(());
        }
        // The sender is also dropped for authenticated connections, but those returned above.
        if unauthenticated.evicted.is_terminated()
            || Pin::new(&mut unauthenticated.evicted).poll(context).is_ready()
        {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "others wait"));
        }
        if unauthenticated.until.as_mut().poll(context).is_ready() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the secret was not shown in time"));
        }
        Ok(())
    }

    /// Passes on the result of a write, or fails if the peer has not read anything for too long.
    fn check_write_stall<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            self.write_stall = None;
            return outcome;
        }
        let stall_timeout = self.stall_timeout;
        let stall = self.write_stall.get_or_insert_with(|| Box::pin(sleep(stall_timeout)));
        ready!(stall.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the other end takes in nothing")))
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.auth.0.is_closable.load(Ordering::Acquire) {
            // Register first, so that a close after the check below wakes the reader.
            self.auth.0.reader_waker.register(context.waker());
        }
        self.check_may_stay(context)?;
        let Self { stream, from, auth, unauthenticated, .. } = &mut *self;
        let Some(UnauthenticatedState { allowance, .. }) = unauthenticated else {
            return Pin::new(stream).poll_read(context, into);
        };
        // A change after this check wakes the reader.
        auth.0.reader_waker.register(context.waker());
        let max_bytes = allowance.readable_bytes(auth.0.answered_calls.load(Ordering::Acquire));
        if max_bytes == 0 {
            if auth.is_authenticated() {
                context.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        let max_bytes = max_bytes.min(into.remaining());
        let mut part = ReadBuf::new(into.initialize_unfilled_to(max_bytes));
        ready!(Pin::new(&mut *stream).poll_read(context, &mut part))?;
        auth.0.origin.get_or_init(|| ConnectionOrigin { host: *from, is_plain: stream.is_plain() });
        allowance.record_read(part.filled());
        let count = part.filled().len();
        into.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_may_stay(context)?;
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_write_stall(context, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_may_stay(context)?;
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.check_write_stall(context, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn guests(strangers: usize, known: usize) -> (LimitedListener, std::net::SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let guests = LimitedListener::new(
            listener,
            ConnectionLimits { unauthenticated: strangers, authenticated: known },
        );
        let address = guests.local_addr().unwrap();
        (guests, address)
    }

    #[tokio::test]
    async fn the_oldest_stranger_makes_room_and_a_member_does_not() {
        let (mut guests, address) = guests(2, 8).await;
        let mut far = Vec::new();
        let mut near = Vec::new();
        for _ in 0..4 {
            far.push(TcpStream::connect(address).await.unwrap());
            near.push(guests.accept().await);
            // The first is a member from the start.
            assert!(near[0].auth.try_authenticate());
        }
        let mut byte = [0];
        let error = near[1].read(&mut byte).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
        for at in [0, 2, 3] {
            far[at].write_all(b"x").await.unwrap();
            assert_eq!(near[at].read(&mut byte).await.unwrap(), 1, "{at}");
        }
    }

    #[tokio::test]
    async fn a_flood_is_accepted_no_faster_than_evicted_connections_close() {
        let (mut listener, address) = guests(2, 8).await;
        let flood: Vec<_> = (0..60).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        let mut tasks = Vec::new();
        for _ in &flood {
            let mut connection = listener.accept().await;
            tasks.push(tokio::spawn(async move { connection.read(&mut [0]).await }));
            let open = tasks.iter().filter(|task| !task.is_finished()).count();
            assert!(open <= 3 * MAX_EVICTED, "{open} connections are open");
        }
    }

    #[tokio::test]
    async fn members_are_counted_and_their_places_are_given_back() {
        let (mut guests, address) = guests(4, 1).await;
        let mut far = Vec::new();
        let mut near = Vec::new();
        for _ in 0..2 {
            far.push(TcpStream::connect(address).await.unwrap());
            near.push(guests.accept().await);
        }
        assert!(near[0].auth.try_authenticate() && near[0].auth.try_authenticate());
        assert!(!near[1].auth.try_authenticate());
        near.remove(0);
        assert!(near[0].auth.try_authenticate());
    }

    #[tokio::test]
    async fn little_is_read_of_a_stranger_and_the_rest_once_it_has_shown_the_secret() {
        const SENT: usize = 200_000;
        let (mut guests, address) = guests(4, 4).await;
        let mut far = TcpStream::connect(address).await.unwrap();
        let mut near = guests.accept().await;
        let sending = tokio::spawn(async move {
            far.write_all(&[7; SENT]).await.unwrap();
            far
        });
        let pass = near.auth.clone();
        let came = Arc::new(AtomicUsize::new(0));
        let count = came.clone();
        let reading = tokio::spawn(async move {
            let mut piece = vec![0; 64 * 1024];
            while count.load(Ordering::SeqCst) < SENT {
                count.fetch_add(near.read(&mut piece).await.unwrap(), Ordering::SeqCst);
            }
        });
        sleep(Duration::from_millis(100)).await;
        let before = came.load(Ordering::SeqCst);
        assert!(0 < before && before < SENT / 4, "{before}");
        assert!(pass.try_authenticate());
        reading.await.unwrap();
        sending.await.unwrap();
    }

    #[tokio::test]
    async fn a_stranger_is_hung_up_on_in_time_and_a_member_that_reads_nothing_too() {
        let (mut guests, address) = guests(4, 4).await;
        let short = Duration::from_millis(100);
        guests.timeouts = ConnectionTimeouts { auth: short, write_stall: short };
        let _far = TcpStream::connect(address).await.unwrap();
        let mut near = guests.accept().await;
        let error = near.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);

        let _far = TcpStream::connect(address).await.unwrap();
        let mut near = guests.accept().await;
        assert!(near.auth.try_authenticate());
        let flood = vec![0; 64 * 1024 * 1024];
        let error = near.write_all(&flood).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
