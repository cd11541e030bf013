//! A transport and a clock on tokio: UDP for datagrams, and on the same port one TCP connection for each large packet.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::driver::{GossipClock, GossipTransport};
use crate::engine::{OutgoingPacket, PacketRoute};
use crate::limits::{MAX_DATAGRAM_BYTES, MAX_STREAM_BYTES};

const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// Anybody can connect, and a packet shows its seal only when it is whole. So this bounds what strangers can take up.
const MAX_INCOMING_STREAMS: usize = 32;
/// Each stream may take one chunk. What is longer draws on chunks that all share.
const CHUNK_BYTES: usize = 128 * 1_024;
const SHARED_CHUNKS: usize = 2 * MAX_STREAM_BYTES / CHUNK_BYTES;
const MAX_OUTGOING_STREAMS: usize = 128;
/// Tries to find a port that is free for both protocols.
const BIND_ATTEMPTS: usize = 16;

/// tokio's clock, counted from when this was made.
#[derive(Debug, Clone, Copy)]
pub struct TokioClock(Instant);

impl Default for TokioClock {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl GossipClock for TokioClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep_until(&self, deadline: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(deadline.saturating_sub(self.now())))
    }
}

/// UDP and TCP on one port. Dropping it closes both.
pub struct SocketTransport {
    datagrams: UdpSocket,
    /// The same socket. tokio's would refuse to send until its reactor has seen it ready.
    sender: std::net::UdpSocket,
    streamed: mpsc::Receiver<Vec<u8>>,
    acceptor: AbortHandle,
    outgoing: JoinSet<()>,
}

impl SocketTransport {
    /// Listens there. Port 0 picks a free one.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let mut attempts_left = if address.port() == 0 { BIND_ATTEMPTS } else { 1 };
        let (listener, sender) = loop {
            let listener = TcpListener::bind(address).await?;
            attempts_left -= 1;
            match std::net::UdpSocket::bind(listener.local_addr()?) {
                Err(_) if attempts_left > 0 => {}
                bound => break (listener, bound?),
            }
        };
        sender.set_nonblocking(true)?;
        let datagrams = UdpSocket::from_std(sender.try_clone()?)?;
        let (packets, streamed) = mpsc::channel(1);
        let acceptor = tokio::spawn(accept_streams(listener, packets)).abort_handle();
        Ok(Self { datagrams, sender, streamed, acceptor, outgoing: JoinSet::new() })
    }

    /// Where it listens.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.datagrams.local_addr()
    }
}

impl Drop for SocketTransport {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

impl GossipTransport for SocketTransport {
    /// A packet that cannot be sent looks like one that got no answer, and the member doubts itself for that.
    fn send_packet(&mut self, packet: OutgoingPacket) {
        if packet.route == PacketRoute::Datagram {
            let _ = self.sender.send_to(&packet.bytes, packet.to);
            return;
        }
        while self.outgoing.try_join_next().is_some() {}
        if self.outgoing.len() < MAX_OUTGOING_STREAMS {
            let write = async move { TcpStream::connect(packet.to).await?.write_all(&packet.bytes).await };
            self.outgoing.spawn(async { drop(timeout(STREAM_TIMEOUT, write).await) });
        }
    }

    fn poll_packet(&mut self, context: &mut Context<'_>) -> Poll<Vec<u8>> {
        if let Poll::Ready(Some(packet)) = self.streamed.poll_recv(context) {
            return Poll::Ready(packet);
        }
        let mut room = [0; MAX_DATAGRAM_BYTES];
        let mut buffer = ReadBuf::new(&mut room);
        match self.datagrams.poll_recv_from(context, &mut buffer) {
            Poll::Ready(Ok(_)) => Poll::Ready(buffer.filled().to_vec()),
            // Such an error is about an earlier datagram of this member's, and is told once.
            Poll::Ready(Err(_)) => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

async fn accept_streams(listener: TcpListener, packets: mpsc::Sender<Vec<u8>>) {
    let mut readers = JoinSet::new();
    let mut by_age = VecDeque::<AbortHandle>::new();
    let chunks = Arc::new(Semaphore::new(SHARED_CHUNKS));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of descriptors: that passes, but not at once.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        // In a burst, those who are quick get to finish before anybody is turned out.
        if readers.len() >= MAX_INCOMING_STREAMS {
            let _ = timeout(Duration::from_millis(100), readers.join_next()).await;
        }
        while readers.try_join_next().is_some() {}
        by_age.retain(|reader| !reader.is_finished());
        // The oldest makes room, so that connections which say nothing keep nobody out.
        if by_age.len() >= MAX_INCOMING_STREAMS {
            by_age.pop_front().iter().for_each(AbortHandle::abort);
        }
        let reader = read_stream(stream, chunks.clone(), packets.clone());
        by_age.push_back(readers.spawn(timeout(STREAM_TIMEOUT, reader)));
    }
}

async fn read_stream(stream: TcpStream, chunks: Arc<Semaphore>, packets: mpsc::Sender<Vec<u8>>) {
    let mut stream = stream.take(MAX_STREAM_BYTES as u64);
    let mut packet = Vec::new();
    let mut taken = Vec::new();
    loop {
        match (&mut stream).take(CHUNK_BYTES as u64).read_to_end(&mut packet).await {
            Ok(CHUNK_BYTES) => match chunks.try_acquire() {
                Ok(chunk) => taken.push(chunk),
                // Readers that waited for one another would all time out.
                Err(_) => return,
            },
            Ok(_) if !packet.is_empty() => return drop(packets.send(packet).await),
            Ok(_) | Err(_) => return,
        }
    }
}
