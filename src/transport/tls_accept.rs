//! The server side of a connection that may be encrypted. The first byte shows whether the client speaks TLS, so
//! clients of release 0.1, which has no TLS, can use the same port.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::{Accept, TlsAcceptor};
use tokio_util::either::Either;

use crate::tls::MaybeTlsStream;

/// The first byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// A connection that a client has opened.
pub(super) struct AcceptedStream(Phase);

enum Phase {
    /// No byte has arrived yet, so it is unknown whether the client uses TLS.
    Undecided(TcpStream, Arc<ServerConfig>),
    Handshake(Box<Accept<TcpStream>>),
    Open(MaybeTlsStream),
    Failed,
}

impl AcceptedStream {
    pub(super) fn new(stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> Self {
        Self(match tls {
            Some(config) => Phase::Undecided(stream, config),
            None => Phase::Open(Either::Left(stream)),
        })
    }

    /// True if the client is known not to use TLS.
    pub(super) fn is_plain(&self) -> bool {
        matches!(self.0, Phase::Open(Either::Left(_)))
    }

    /// Returns the stream once the protocol is known and any handshake is complete. Until then, both reads and writes
    /// wait for data from the client.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut MaybeTlsStream>>> {
        loop {
            self.0 = match &mut self.0 {
                Phase::Open(_) => break,
                Phase::Failed => return Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
                Phase::Undecided(stream, _) => {
                    let mut first = [0];
                    let count = ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
                    let Phase::Undecided(stream, config) = std::mem::replace(&mut self.0, Phase::Failed)
                    else {
                        continue;
                    };
                    if count > 0 && first[0] == TLS_HANDSHAKE {
                        Phase::Handshake(Box::new(TlsAcceptor::from(config).accept(stream)))
                    } else {
                        Phase::Open(Either::Left(stream))
                    }
                }
                Phase::Handshake(accept) => match ready!(Pin::new(accept).poll(context)) {
                    Ok(stream) => Phase::Open(Either::Right(Box::new(stream.into()))),
                    Err(error) => {
                        self.0 = Phase::Failed;
                        return Poll::Ready(Err(error));
                    }
                },
            };
        }
        match &mut self.0 {
            Phase::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, into)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Phase::Open(stream) => Pin::new(stream).poll_flush(context),
            // Nothing was written yet.
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Phase::Open(stream) => Pin::new(stream).poll_shutdown(context),
            Phase::Undecided(stream, _) => Pin::new(stream).poll_shutdown(context),
            Phase::Handshake(_) | Phase::Failed => Poll::Ready(Ok(())),
        }
    }
}
