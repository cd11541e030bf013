//! Tracks which network segments to each peer are broken, and which segment each connection uses. A connection on a
//! segment that breaks is closed immediately instead of being left to time out.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_model::ids::{Endpoint, Segment};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::dial::TrafficClass;
use crate::tls::MaybeTlsStream;

/// Which segments are broken, and the open connections.
#[derive(Default)]
pub(super) struct SegmentRoutes {
    broken_segments: BTreeSet<(u64, Segment)>,
    connections: BTreeMap<(u64, TrafficClass), RoutedConnection>,
    /// Peers whose connections stayed on a broken segment, because no other segment was known to work when it broke.
    stranded_peers: BTreeSet<u64>,
}

/// The connection of a traffic class.
struct RoutedConnection {
    segment: Segment,
    end: CancellationToken,
    /// True if a call on this connection got no response. The next connection tries other segments first.
    doubted: bool,
}

impl SegmentRoutes {
    /// The addresses of a peer for a traffic class, best first.
    pub fn order_endpoints(
        &self,
        peer: u64,
        class: Option<TrafficClass>,
        endpoints: &[Endpoint],
    ) -> Vec<Endpoint> {
        let connection = class.and_then(|class| self.connections.get(&(peer, class)));
        let mut ordered = endpoints.to_vec();
        ordered.sort_by_key(|endpoint| {
            let broken = self.broken_segments.contains(&(peer, endpoint.segment.clone()));
            let doubted = connection
                .is_some_and(|connection| connection.doubted && connection.segment == endpoint.segment);
            (broken, doubted)
        });
        ordered
    }

    pub fn is_broken(&self, peer: u64, segment: &Segment) -> bool {
        self.broken_segments.contains(&(peer, segment.clone()))
    }

    /// Notes a traffic class's new connection.
    pub fn register_connection(
        &mut self,
        peer: u64,
        class: TrafficClass,
        segment: Segment,
    ) -> CancellationToken {
        let cancellation = CancellationToken::new();
        self.connections
            .insert((peer, class), RoutedConnection { segment, end: cancellation.clone(), doubted: false });
        cancellation
    }

    /// Notes that a connection was closed because no answer came on it.
    pub fn mark_doubted(&mut self, peer: u64, class: TrafficClass) {
        if let Some(connection) = self.connections.get_mut(&(peer, class)) {
            connection.doubted = true;
        }
    }

    /// Marks a segment as broken. The caller sets `leave` if another segment works; the peer's connections on broken
    /// segments are then closed.
    pub fn mark_broken(&mut self, peer: u64, segment: &Segment, leave: bool) {
        self.broken_segments.insert((peer, segment.clone()));
        if leave {
            self.close_broken(peer);
        } else {
            self.stranded_peers.insert(peer);
        }
    }

    /// Notes that a probe was answered over a segment. On a busy host, answers over a good segment can be late at the
    /// moment when another segment breaks. The connections that stayed on the broken one are closed now.
    pub fn mark_answered(&mut self, peer: u64, segment: &Segment) {
        if self.stranded_peers.contains(&peer) && !self.broken_segments.contains(&(peer, segment.clone())) {
            self.close_broken(peer);
        }
    }

    /// Notes that a segment works again: connections that still wait on a broken one are closed.
    pub fn mark_working(&mut self, peer: u64, segment: &Segment) {
        self.broken_segments.remove(&(peer, segment.clone()));
        self.close_broken(peer);
    }

    fn close_broken(&mut self, peer: u64) {
        self.stranded_peers.remove(&peer);
        for ((id, lane), RoutedConnection { segment, end, .. }) in &self.connections {
            if *id == peer && self.broken_segments.contains(&(peer, segment.clone())) && !end.is_cancelled() {
                tracing::info!(peer, %segment, ?lane, "the segment is broken: another is taken");
                end.cancel();
            }
        }
    }

    pub fn current_segment(&self, peer: u64, class: TrafficClass) -> Option<Segment> {
        self.connections.get(&(peer, class)).map(|connection| connection.segment.clone())
    }

    pub fn forget_peer(&mut self, peer: u64) {
        self.broken_segments.retain(|(id, _)| *id != peer);
        self.connections.retain(|(id, _), _| *id != peer);
        self.stranded_peers.remove(&peer);
    }
}

/// A connection that another task can close.
pub(super) struct CancellableSocket {
    stream: MaybeTlsStream,
    cancellation: Pin<Box<WaitForCancellationFutureOwned>>,
    is_cancelled: bool,
}

impl CancellableSocket {
    pub fn new(stream: MaybeTlsStream, cancellation: CancellationToken) -> Self {
        Self { stream, cancellation: Box::pin(cancellation.cancelled_owned()), is_cancelled: false }
    }

    /// Returns an error if the connection was cancelled. Otherwise registers the reader to be woken on cancellation.
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.is_cancelled = self.is_cancelled || self.cancellation.as_mut().poll(context).is_ready();
        if self.is_cancelled {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "its segment is broken"));
        }
        Ok(())
    }
}

impl AsyncRead for CancellableSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for CancellableSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_cancelled {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_cancelled {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;
    use tokio_util::either::Either;

    use super::*;

    fn endpoints() -> Vec<Endpoint> {
        let at = |name: &str| Endpoint { segment: segment(name), host: "h".to_owned(), port: 1 };
        vec![at("a"), at("b"), at("c")]
    }

    fn segment(name: &str) -> Segment {
        Segment::new(name).unwrap()
    }

    fn order(roads: &SegmentRoutes) -> Vec<String> {
        let ordered = roads.order_endpoints(7, Some(TrafficClass::Raft), &endpoints());
        ordered.iter().map(|endpoint| endpoint.segment.to_string()).collect()
    }

    #[test]
    fn broken_segments_come_last_and_those_waited_on_in_vain_after_the_others() {
        let mut roads = SegmentRoutes::default();
        assert_eq!(order(&roads), ["a", "b", "c"]);
        let end = roads.register_connection(7, TrafficClass::Raft, segment("a"));
        roads.mark_doubted(7, TrafficClass::Raft);
        assert_eq!(order(&roads), ["b", "c", "a"]);
        assert!(!end.is_cancelled(), "a doubt ends nothing");
        roads.mark_broken(7, &segment("b"), true);
        assert_eq!(order(&roads), ["c", "a", "b"]);
        roads.register_connection(7, TrafficClass::Raft, segment("c"));
        roads.mark_working(7, &segment("b"));
        assert_eq!(order(&roads), ["a", "b", "c"]);
    }

    #[test]
    fn a_broken_segment_ends_what_travels_on_it_once_another_works() {
        let mut roads = SegmentRoutes::default();
        let a = roads.register_connection(7, TrafficClass::Raft, segment("a"));
        let b = roads.register_connection(7, TrafficClass::Heartbeat, segment("b"));
        let other = roads.register_connection(8, TrafficClass::Raft, segment("a"));
        roads.mark_broken(7, &segment("a"), true);
        assert!(a.is_cancelled() && !b.is_cancelled() && !other.is_cancelled());
        roads.mark_broken(7, &segment("b"), false);
        assert!(!b.is_cancelled(), "there is no other way left");
        roads.mark_working(7, &segment("c"));
        assert!(b.is_cancelled());
    }

    #[test]
    fn a_late_answer_over_a_good_segment_ends_what_stayed_on_the_broken_one() {
        let mut routes = SegmentRoutes::default();
        let stranded = routes.register_connection(7, TrafficClass::Heartbeat, segment("a"));
        routes.mark_broken(7, &segment("a"), false);
        routes.mark_answered(7, &segment("a"));
        routes.mark_answered(8, &segment("b"));
        assert!(!stranded.is_cancelled(), "neither answer shows another way to this peer");
        routes.mark_answered(7, &segment("b"));
        assert!(stranded.is_cancelled());

        // A new connection takes a broken segment only if the others accept none, so it is left alone.
        let last_resort = routes.register_connection(7, TrafficClass::Heartbeat, segment("a"));
        routes.mark_answered(7, &segment("b"));
        assert!(!last_resort.is_cancelled());
    }

    #[tokio::test]
    async fn a_connection_that_is_ended_fails_its_reader_at_once() {
        use tokio::io::AsyncReadExt;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (_far, _) = listener.accept().await.unwrap();
        let end = CancellationToken::new();
        let mut socket = CancellableSocket::new(Either::Left(stream), end.clone());
        let reading = tokio::spawn(async move { socket.read_u8().await });
        tokio::task::yield_now().await;
        end.cancel();
        let error = reading.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
