//! Limits the connections to a port. One that has not shown the secret is unauthenticated: it has a short time to do
//! so, there are few of them, and the oldest is closed for the next, so that no number of them keeps a member out.
//! Little is read of it until then, so that no number of them fills the memory either. A connection that reads nothing
//! is closed. Does not know what is sent on one.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};
use tokio_rustls::rustls::ServerConfig;
use tonic::transport::server::Connected;

use crate::transport::allowance::ReadAllowance;
use crate::transport::plain_callers::PLAIN_CALLERS;
use crate::transport::tls::is_loopback;
use crate::transport::tls_accept::AcceptedStream;

/// How long a connection may stay unauthenticated.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may read nothing of what is written to it.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait when the host has no more descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How many connections may be open at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Connections that have not shown the secret.
    pub unauthenticated: usize,
    /// Connections that have.
    pub authenticated: usize,
}

impl ConnectionLimits {
    /// A fair part of the descriptors that this process may have open.
    pub fn from_descriptors(descriptors: usize) -> Self {
        Self {
            unauthenticated: (descriptors / 16).clamp(16, 256),
            authenticated: (descriptors / 4).clamp(64, 8_192),
        }
    }
}

/// Whether a connection has shown the secret. Goes with each of its requests.
#[derive(Debug, Clone)]
pub struct ConnectionAuth(Arc<ConnectionAuthState>);

#[derive(Debug)]
struct ConnectionAuthState {
    authenticated: AtomicBool,
    /// Wakes the task that reads the connection, which may wait for the secret to be checked.
    reader_waker: AtomicWaker,
    /// Answered calls, of those that came before the secret was shown.
    answered_calls: AtomicUsize,
    authenticated_count: Arc<AtomicUsize>,
    max_authenticated: usize,
    /// It was let in by a token, which may end.
    is_closable: AtomicBool,
    is_closed: AtomicBool,
    is_exposed: AtomicBool,
}

/// A connection that may be gone.
#[derive(Debug, Clone)]
pub struct WeakConnection(Weak<ConnectionAuthState>);

impl WeakConnection {
    /// Closes it, with all its calls.
    pub fn close(&self) {
        if let Some(connection) = self.0.upgrade() {
            connection.is_closed.store(true, Ordering::Release);
            connection.reader_waker.wake();
        }
    }

    /// Is it gone by itself?
    pub fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl ConnectionAuth {
    /// A way to close the connection later. To be asked for before it is noted as authenticated.
    pub fn make_closable(&self) -> WeakConnection {
        self.0.is_closable.store(true, Ordering::Release);
        WeakConnection(Arc::downgrade(&self.0))
    }

    fn new(count: &Arc<AtomicUsize>, most: usize) -> Self {
        Self(Arc::new(ConnectionAuthState {
            authenticated: AtomicBool::new(false),
            reader_waker: AtomicWaker::new(),
            answered_calls: AtomicUsize::new(0),
            authenticated_count: count.clone(),
            max_authenticated: most,
            is_closable: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_exposed: AtomicBool::new(false),
        }))
    }

    /// Notes that the secret was shown. False when so many members are connected that this one has to wait.
    pub fn try_authenticate(&self) -> bool {
        let ConnectionAuthState {
            authenticated: known,
            reader_waker: reader,
            authenticated_count: count,
            max_authenticated: most,
            ..
        } = &*self.0;
        if known.swap(true, Ordering::AcqRel) {
            return true;
        }
        let more = |now: usize| (now < *most).then_some(now + 1);
        let admitted = count.fetch_update(Ordering::AcqRel, Ordering::Acquire, more).is_ok();
        if !admitted {
            known.store(false, Ordering::Release);
        }
        reader.wake();
        admitted
    }

    /// Begins a call of an unauthenticated connection. It is over once this is dropped: only then is another one read.
    /// `None` for a member's.
    pub fn begin_call(&self) -> Option<UnauthenticatedCall> {
        (!self.is_authenticated()).then(|| UnauthenticatedCall(self.clone()))
    }

    /// Does it come from another host, without TLS?
    pub fn is_exposed(&self) -> bool {
        self.0.is_exposed.load(Ordering::Acquire)
    }

    /// Was the connection let in?
    pub fn is_authenticated(&self) -> bool {
        self.0.authenticated.load(Ordering::Acquire)
    }
}

/// A call that came before the secret was shown.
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
    unauthenticated: VecDeque<(Weak<ConnectionAuthState>, oneshot::Sender<()>)>,
    timeouts: ConnectionTimeouts,
    new_allowance: fn() -> ReadAllowance,
    tls: Option<Arc<ServerConfig>>,
    requires_tls: Arc<AtomicBool>,
}

/// The time limits of a connection.
#[derive(Debug, Clone, Copy)]
struct ConnectionTimeouts {
    auth: Duration,
    write_stall: Duration,
}

impl LimitedListener {
    /// For connections with one request at a time.
    pub fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        let patience = ConnectionTimeouts { auth: AUTH_TIMEOUT, write_stall: WRITE_STALL_TIMEOUT };
        let allowance = ReadAllowance::for_one_request;
        Self {
            listener,
            limits,
            authenticated_count: Arc::default(),
            unauthenticated: VecDeque::new(),
            timeouts: patience,
            new_allowance: allowance,
            tls: None,
            requires_tls: Arc::default(),
        }
    }

    /// For clients that encrypt, beside those that do not.
    #[must_use]
    pub fn accept_tls(self, tls: Arc<ServerConfig>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Turns hosts away that do not encrypt, while this is set.
    #[must_use]
    pub fn require_tls_while(self, requires_tls: Arc<AtomicBool>) -> Self {
        Self { requires_tls, ..self }
    }

    /// For connections with many calls at once, as HTTP/2 has them.
    #[must_use]
    pub fn allow_many_calls(self) -> Self {
        Self { new_allowance: ReadAllowance::for_many_calls, ..self }
    }

    /// Where it listens.
    pub fn local_addr(&self) -> io::Result<std::net::SocketAddr> {
        self.listener.local_addr()
    }

    /// The next connection. If the host is short of descriptors, waits for them. Dropping the future loses no
    /// connection.
    pub async fn accept(&mut self) -> LimitedConnection {
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => return self.limit_connection(stream, from.ip()),
                Err(error) => {
                    tracing::debug!(%error, "a connection could not be taken");
                    // A caller that hung up again says nothing of the next one.
                    if error.kind() != io::ErrorKind::ConnectionAborted {
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    fn limit_connection(&mut self, stream: TcpStream, from: IpAddr) -> LimitedConnection {
        // Answers are small and somebody waits for each; a broken stream shows when it is read.
        let _ = stream.set_nodelay(true);
        let pass = ConnectionAuth::new(&self.authenticated_count, self.limits.authenticated);
        let (send_away, sent_away) = oneshot::channel();
        self.unauthenticated
            .retain(|(one, _)| one.upgrade().is_some_and(|one| !one.authenticated.load(Ordering::Acquire)));
        while self.unauthenticated.len() >= self.limits.unauthenticated {
            // The dropped sender closes its stream.
            self.unauthenticated.pop_front();
            tracing::debug!("a connection without the secret makes room for another");
        }
        self.unauthenticated.push_back((Arc::downgrade(&pass.0), send_away));
        let until = Box::pin(sleep(self.timeouts.auth));
        let probation = Some(UnauthenticatedState { until, sent_away, allowance: (self.new_allowance)() });
        LimitedConnection {
            stream: AcceptedStream::new(stream, self.tls.clone()),
            from,
            requires_tls: self.requires_tls.clone(),
            auth: pass,
            unauthenticated: probation,
            write_stall: None,
            stall_timeout: self.timeouts.write_stall,
        }
    }
}

/// Says once a day for each host that its traffic can be read on the way.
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
    sent_away: oneshot::Receiver<()>,
    allowance: ReadAllowance,
}

/// One connection.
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
    /// May the connection stay open? Wakes it when the answer changes.
    fn check_may_stay(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.auth.0.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "its token has ended"));
        }
        if self.stream.is_plain() && !is_loopback(self.from) && self.requires_tls.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "it does not encrypt"));
        }
        let Some(probation) = &mut self.unauthenticated else { return Ok(()) };
        if self.auth.is_authenticated() {
            self.unauthenticated = None;
            if self.stream.is_plain() {
                warn_of_plain_caller(self.from);
            }
            return Ok(());
        }
        // The sender is dropped for members too, but those were handled above.
        if Pin::new(&mut probation.sent_away).poll(context).is_ready() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "others wait"));
        }
        if probation.until.as_mut().poll(context).is_ready() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the secret was not shown in time"));
        }
        Ok(())
    }

    /// Passes on the result of a write, unless nothing was read at the other end for too long.
    fn check_write_stall<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            self.write_stall = None;
            return outcome;
        }
        let patience = self.stall_timeout;
        let stall = self.write_stall.get_or_insert_with(|| Box::pin(sleep(patience)));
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
            // A closing after the check below wakes the reader.
            self.auth.0.reader_waker.register(context.waker());
        }
        self.check_may_stay(context)?;
        let Self { stream, from, auth: pass, unauthenticated: probation, .. } = &mut *self;
        let Some(UnauthenticatedState { allowance, .. }) = probation else {
            return Pin::new(stream).poll_read(context, into);
        };
        // A change after this check wakes the reader.
        pass.0.reader_waker.register(context.waker());
        let most = allowance.readable_bytes(pass.0.answered_calls.load(Ordering::Acquire));
        if most == 0 {
            if pass.is_authenticated() {
                context.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        let most = most.min(into.remaining());
        let mut part = ReadBuf::new(into.initialize_unfilled_to(most));
        ready!(Pin::new(&mut *stream).poll_read(context, &mut part))?;
        pass.0.is_exposed.store(stream.is_plain() && !is_loopback(*from), Ordering::Release);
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
