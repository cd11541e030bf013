//! Accepts Caddy's connections. The hop never closes an idle one, because Caddy would send a request again that met the close.

use std::convert::Infallible;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use super::connection::HopProtocol;
use super::exchange::answer;
use super::upload::{LazyTimer, poll_timer};
use super::{BUFFER_BYTES, MAX_HEADERS};
use crate::shared::SharedFront;

/// How long a visitor may take nothing of an answer.
const DOWNLOAD_SILENCE: Duration = Duration::from_secs(300);
/// An error of `accept` means that there are too few descriptors for now.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Caddy sends all gRPC calls over one connection. Calls that wait must not use up its window, or they would stop the others.
const GRPC_CALL_WINDOW: u32 = 256 * 1024;
const GRPC_CONNECTION_WINDOW: u32 = 1 << 30;
const GRPC_CALLS: u32 = GRPC_CONNECTION_WINDOW / GRPC_CALL_WINDOW;

/// One connection from Caddy.
pub(super) struct CaddyLink {
    pub(super) front: Arc<SharedFront>,
    pub(super) protocol: HopProtocol,
    socket: OwnedFd,
}

impl CaddyLink {
    /// hyper does not notice the end of a connection behind a body that has not been read.
    pub(super) fn has_hung_up(&self) -> bool {
        let mut watched = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        poll(&mut watched, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

/// Never returns.
pub(crate) async fn serve_hop(listener: UnixListener, protocol: HopProtocol, front: &Arc<SharedFront>) {
    loop {
        let accepted = listener.accept().await;
        match accepted.and_then(|(stream, _)| Ok((stream.as_fd().try_clone_to_owned()?, stream))) {
            Ok((socket, stream)) => {
                tokio::spawn(serve_link(
                    Arc::new(CaddyLink { front: front.clone(), protocol, socket }),
                    stream,
                ));
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// An error of the connection concerns only its requests, which Caddy answers itself.
async fn serve_link(link: Arc<CaddyLink>, stream: UnixStream) -> hyper::Result<()> {
    let io = TokioIo::new(CaddySocket { stream, stall: None });
    let protocol = link.protocol;
    let service = service_fn(move |request| answer(link.clone(), request).map(Ok::<_, Infallible>));
    match protocol {
        HopProtocol::Http => {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(BUFFER_BYTES).max_headers(MAX_HEADERS).auto_date_header(false);
            builder.serve_connection(io, service).with_upgrades().await
        }
        HopProtocol::Grpc => {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.max_header_list_size(BUFFER_BYTES as u32).auto_date_header(false);
            builder.max_concurrent_streams(GRPC_CALLS).initial_stream_window_size(GRPC_CALL_WINDOW);
            builder.initial_connection_window_size(GRPC_CONNECTION_WINDOW);
            // These limits would let one visitor who cancels calls end the calls of all others.
            builder.max_pending_accept_reset_streams(usize::MAX).max_local_error_reset_streams(None);
            builder.serve_connection(io, service).await
        }
    }
}

/// Fails a write that makes no progress, so that a visitor who has stopped reading does not occupy the instance for ever.
struct CaddySocket {
    stream: UnixStream,
    stall: LazyTimer,
}

impl AsyncRead for CaddySocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for CaddySocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        if written.is_ready() {
            self.stall = None;
            return written;
        }
        ready!(poll_timer(&mut self.stall, context, DOWNLOAD_SILENCE));
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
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
