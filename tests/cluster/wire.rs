//! Helpers that send what no well-behaved client sends: connections with no data, too little data or garbage, and calls
//! without a generated client.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::Stream;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// The HTTP/2 connection preface, with an empty SETTINGS frame.
pub const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// A message with one field of bytes, which is how both internal protocols frame their messages.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Packet {
    #[prost(bytes = "bytes", tag = "1")]
    pub body: Bytes,
}

pub fn connect(port: u16) -> TcpStream {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap()
}

/// Returns everything that was received until the peer closed the connection, and fails if that takes longer than
/// `within`. Sends `drip` whenever nothing arrives for a moment.
#[track_caller]
pub fn hung_up(mut stream: TcpStream, what: &str, drip: &[u8], within: Duration) -> Vec<u8> {
    let deadline = Instant::now() + within;
    stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let mut came = Vec::new();
    let mut piece = [0; 4096];
    while Instant::now() < deadline {
        match stream.read(&mut piece) {
            Ok(0) => return came,
            Ok(count) => came.extend_from_slice(&piece[..count]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if stream.write_all(drip).is_err() {
                    return came;
                }
            }
            Err(_) => return came,
        }
    }
    panic!("not hung up on within {within:?}: {what}; {} bytes came", came.len());
}

/// Encodes one HTTP/2 frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags]);
    frame.extend_from_slice(&stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

/// Encodes the headers of a gRPC call.
pub fn header_block(path: &str, secret: Option<&str>) -> Vec<u8> {
    let bearer = secret.map(|secret| format!("Bearer {secret}"));
    let all = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "x"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let mut block = Vec::new();
    for (name, value) in all.into_iter().chain(bearer.as_deref().map(|bearer| ("authorization", bearer))) {
        // In HPACK, 0 begins a literal header with a new name that is not added to the table.
        block.push(0);
        for text in [name, value] {
            assert!(text.len() < 127);
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

/// Returns the preface and the headers of a call whose body is never sent.
pub fn headers(path: &str, secret: &str) -> Vec<u8> {
    // This is a HEADERS frame with END_HEADERS but without END_STREAM, so the stream stays open.
    [HELLO, &frame(1, 4, 1, &header_block(path, Some(secret)))].concat()
}

/// Makes gRPC calls on one connection, with or without a secret.
pub struct Caller {
    grpc: tonic::client::Grpc<Channel>,
    secret: Option<String>,
}

impl Caller {
    pub async fn to(port: u16, secret: Option<&str>) -> Self {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let grpc = tonic::client::Grpc::new(channel.connect().await.unwrap())
            .max_encoding_message_size(usize::MAX)
            .max_decoding_message_size(usize::MAX);
        Self { grpc, secret: secret.map(str::to_owned) }
    }

    /// Makes one call, unary or streaming, and returns its responses.
    pub async fn call<Q, A>(
        &mut self,
        path: &'static str,
        asks: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<tonic::Streaming<A>, Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(asks);
        if let Some(secret) = &self.secret {
            let value: MetadataValue<_> = format!("Bearer {secret}").parse().unwrap();
            request.metadata_mut().insert("authorization", value);
        }
        let codec = tonic_prost::ProstCodec::<Q, A>::default();
        let path = http::uri::PathAndQuery::from_static(path);
        self.grpc.streaming(request, path, codec).await.map(tonic::Response::into_inner)
    }

    /// Sends one request, and returns the first response.
    pub async fn ask<Q, A>(&mut self, path: &'static str, ask: Q) -> Result<A, Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let mut answers = self.call(path, futures::stream::iter([ask])).await?;
        answers.message().await?.ok_or_else(|| Status::not_found("no answer came"))
    }
}
