//! One connection from the hop to an instance. It carries one request at a time, also with HTTP/2, so that each gRPC call
//! is balanced, paced and cancelled like any other request.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_model::front::FrontEndpoint;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::pace::{DIAL_LIMIT, DialMiss};
use super::upload::Upload;
use super::{BUFFER_BYTES, MAX_HEADERS};

/// A connection ends if the instance's host acknowledges nothing for this long. Linux would try for a quarter of an hour.
const DEAD_HOST_MS: u32 = 8_000;
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(4);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_PROBES: u32 = 4;
/// So much of a request fits into any receive buffer.
const SHORT_REQUEST_BYTES: usize = 32 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HopProtocol {
    Http,
    Grpc,
}

enum InstanceSender {
    Http(http1::SendRequest<Upload>),
    Grpc(http2::SendRequest<Upload>),
}

pub(super) struct InstanceConnection {
    sender: InstanceSender,
    sent_bytes: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl InstanceConnection {
    pub(super) async fn open(
        endpoint: &FrontEndpoint,
        protocol: HopProtocol,
        limit: Duration,
    ) -> Result<Self, DialMiss> {
        let lookup = timeout(DIAL_LIMIT, lookup_host((endpoint.host.as_str(), endpoint.port))).await;
        let addresses = Vec::from_iter(lookup.ok().and_then(Result::ok).ok_or(DialMiss::Silent)?);
        let stream = match timeout(limit, TcpStream::connect(addresses.as_slice())).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Err(DialMiss::Refused),
            _ => return Err(DialMiss::Silent),
        };
        let socket = InstanceSocket::new(stream, endpoint.is_local).map_err(|_| DialMiss::Refused)?;
        Self::shake_hands(socket, protocol).await.map_err(|_| DialMiss::Refused)
    }

    async fn shake_hands(socket: InstanceSocket, protocol: HopProtocol) -> hyper::Result<Self> {
        let sent_bytes = socket.sent_bytes.clone();
        let io = TokioIo::new(socket);
        // An error of a connection also reaches its request.
        let (sender, task) = match protocol {
            HopProtocol::Http => {
                let mut builder = http1::Builder::new();
                builder.max_buf_size(BUFFER_BYTES).max_headers(MAX_HEADERS).title_case_headers(true);
                builder
                    .allow_spaces_after_header_name_in_responses(true)
                    .ignore_invalid_headers_in_responses(true);
                builder.allow_obsolete_multiline_headers_in_responses(true);
                let (sender, connection) = builder.handshake(io).await?;
                (InstanceSender::Http(sender), tokio::spawn(async { drop(connection.with_upgrades().await) }))
            }
            HopProtocol::Grpc => {
                let mut builder = http2::Builder::new(TokioExecutor::new());
                builder.max_header_list_size(BUFFER_BYTES as u32);
                let (sender, connection) = builder.handshake(io).await?;
                (InstanceSender::Grpc(sender), tokio::spawn(async { drop(connection.await) }))
            }
        };
        Ok(Self { sender, sent_bytes, _task: AbortOnDropHandle::new(task) })
    }

    /// The error gives the request back if no byte of it was sent.
    #[expect(
        clippy::result_large_err,
        reason = "this passes on the result of hyper, whose answer is large too"
    )]
    pub(super) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        self.sent_bytes.store(0, Ordering::Relaxed);
        match &mut self.sender {
            InstanceSender::Http(sender) => sender.try_send_request(request).await,
            InstanceSender::Grpc(sender) => sender.try_send_request(request).await,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        match &self.sender {
            InstanceSender::Http(sender) => sender.is_ready(),
            InstanceSender::Grpc(sender) => sender.is_ready(),
        }
    }

    /// Returns false if the connection has closed.
    pub(super) async fn await_ready(&mut self) -> bool {
        match &mut self.sender {
            InstanceSender::Http(sender) => sender.ready().await.is_ok(),
            InstanceSender::Grpc(sender) => sender.ready().await.is_ok(),
        }
    }
}

struct InstanceSocket {
    stream: TcpStream,
    is_local: bool,
    /// Of the present request.
    sent_bytes: Arc<AtomicUsize>,
    has_timeout: bool,
}

impl InstanceSocket {
    fn new(stream: TcpStream, is_local: bool) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        if !is_local {
            // A connection that only waits for its answer has to send something to notice a dead host.
            sockopt::set_socket_keepalive(&stream, true)?;
            sockopt::set_tcp_keepidle(&stream, KEEP_ALIVE_IDLE)?;
            sockopt::set_tcp_keepintvl(&stream, KEEP_ALIVE_INTERVAL)?;
            sockopt::set_tcp_keepcnt(&stream, KEEP_ALIVE_PROBES)?;
        }
        Ok(Self { stream, is_local, sent_bytes: Arc::default(), has_timeout: false })
    }

    /// The kernel's timeout also ends a connection whose application merely reads slowly, so only short requests have it.
    fn add_sent(&mut self, bytes: usize) -> io::Result<()> {
        let is_short = self.sent_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= SHORT_REQUEST_BYTES;
        if !self.is_local && is_short != self.has_timeout {
            sockopt::set_tcp_user_timeout(&self.stream, if is_short { DEAD_HOST_MS } else { 0 })?;
            self.has_timeout = is_short;
        }
        Ok(())
    }
}

impl AsyncRead for InstanceSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for InstanceSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match std::task::ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices)) {
            Ok(bytes) => Poll::Ready(self.add_sent(bytes).map(|()| bytes)),
            // An application that refuses an upload answers and closes. The error would hide that answer, so it is left
            // to the reading side, which wakes up with the answer or with the end of the connection.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                Poll::Pending
            }
            Err(error) => Poll::Ready(Err(error)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_short_request_has_the_timeout_for_a_dead_host() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = InstanceSocket::new(stream, false).unwrap();
        for (bytes, expected) in [(SHORT_REQUEST_BYTES, DEAD_HOST_MS), (1, 0)] {
            socket.add_sent(bytes).unwrap();
            assert_eq!(sockopt::tcp_user_timeout(&socket.stream).unwrap(), expected);
        }
    }
}
