//! Connections to other nodes for everything but Raft. Members are dialled by Raft id through the dial table. Joins and
//! bulk calls on the API port are dialled by address, the latter over any segment of their node that works.
//! Calls carry the cluster's secret, except on a bare channel.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use quorate_host::lock::lock;
use quorate_proto::cluster::Packet;
use quorate_proto::cluster::bulk_client::BulkClient;
use quorate_proto::cluster::cluster_client::ClusterClient;
use quorate_transport::{
    AddressOverrides, ApiRoute, ClusterSecret, Dialer, PeerChannel, SecretInterceptor, TlsDialer,
    TrafficClass, WrongSecret,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint as Target};

use crate::peers::protocol;
use crate::peers::protocol::MAX_MESSAGE_BYTES;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// A client for small, latency-sensitive calls.
pub(crate) type UrgentCalls = ClusterClient<PeerChannel>;
/// A client for large, slow calls.
pub(crate) type BulkCalls = BulkClient<PeerChannel>;

/// Connections by address.
pub(crate) struct PeerClients {
    secret: ClusterSecret,
    tls: TlsDialer,
    address_overrides: AddressOverrides,
    /// `None` for clients that only dial the addresses they are given, as during a join.
    dialer: Option<Dialer>,
    channels: Mutex<BTreeMap<String, (Option<ApiRoute>, Channel)>>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was never sent, so the other end cannot have acted on it.
    #[error("{address} cannot be reached: {why}")]
    Unreachable { address: String, why: String },
    /// The other end may have acted on the request.
    #[error("{address} did not answer: {why}")]
    Unanswered { address: String, why: String },
    /// The request was refused before it was handled.
    #[error("{address} refused: {why}")]
    Denied { address: String, why: String },
}

impl PeerClients {
    pub(crate) fn new(secret: ClusterSecret, address_overrides: AddressOverrides, tls: TlsDialer) -> Self {
        Self { secret, tls, address_overrides, dialer: None, channels: Mutex::default() }
    }

    pub(crate) fn with_segments_of(self, dialer: &Dialer) -> Self {
        Self { dialer: Some(dialer.clone()), ..self }
    }

    fn find_route(&self, address: &str) -> Option<ApiRoute> {
        self.dialer.as_ref()?.find_api_route(address)
    }

    pub(crate) fn peer_channel(&self, address: &str) -> Result<PeerChannel, CallError> {
        Ok(InterceptedService::new(self.bare_channel(address)?, SecretInterceptor::new(self.secret.clone())))
    }

    /// Returns a channel without the secret, for forwarding calls of other clients. Those must not gain the secret's
    /// rights.
    pub(crate) fn bare_channel(&self, address: &str) -> Result<Channel, CallError> {
        let route = self.find_route(address);
        let mut channels = lock(&self.channels);
        // After a change of the route, a new call must not wait on a connection that may be dead.
        if let Some((_, known)) = channels.get(address).filter(|(made_for, _)| *made_for == route) {
            return Ok(known.clone());
        }
        let channel = self.own_bare_channel(address)?;
        channels.insert(address.to_owned(), (route, channel.clone()));
        Ok(channel)
    }

    /// Like [`Self::own_bare_channel`], with the secret.
    pub(crate) fn own_peer_channel(&self, address: &str) -> Result<PeerChannel, CallError> {
        Ok(InterceptedService::new(
            self.own_bare_channel(address)?,
            SecretInterceptor::new(self.secret.clone()),
        ))
    }

    /// Returns a connection that is not shared, for a stream that may stay unread and would then hold up all others.
    pub(crate) fn own_bare_channel(&self, address: &str) -> Result<Channel, CallError> {
        let wrong = |error: tonic::transport::Error| CallError::Unreachable {
            address: address.to_owned(),
            why: error.to_string(),
        };
        let target = Target::from_shared(format!("http://{address}"))
            .map_err(wrong)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5));
        if let Some((dialer, route)) = self.dialer.as_ref().zip(self.find_route(address)) {
            // Nobody probes the links of agents, so only pings show that an idle connection has lost its segment.
            return Ok(target
                .keep_alive_while_idle(true)
                .connect_with_connector_lazy(dialer.api_connector(route)));
        }
        let dialled = self.address_overrides.dial_address(address);
        Ok(target.connect_with_connector_lazy(self.tls.connector_to(address, dialled)))
    }

    /// Returns a client for urgent calls to the node-to-node port at `address`.
    pub(crate) fn urgent_calls(&self, address: &str) -> Result<UrgentCalls, CallError> {
        Ok(limit_message_size(ClusterClient::new(self.peer_channel(address)?)))
    }

    /// Returns a client for bulk calls to the API port at `address`.
    pub(crate) fn bulk_calls(&self, address: &str) -> Result<BulkCalls, CallError> {
        Ok(BulkClient::new(self.peer_channel(address)?).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }
}

/// Returns a client for urgent calls to a member. Use it only on Raft's runtime.
pub(crate) fn member_calls(dialer: &Dialer, raft_id: u64) -> UrgentCalls {
    limit_message_size(ClusterClient::new(dialer.peer_channel(raft_id, TrafficClass::Heartbeat)))
}

/// Returns a client that forwards this node's requests to the leader. Use it on the runtime that serves those requests.
pub(crate) fn leader_calls(dialer: &Dialer, raft_id: u64) -> UrgentCalls {
    limit_message_size(ClusterClient::new(dialer.peer_channel(raft_id, TrafficClass::LeaderRequests)))
}

fn limit_message_size(client: UrgentCalls) -> UrgentCalls {
    client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES)
}

pub(crate) fn encode_packet<T: Serialize>(message: &T) -> Packet {
    Packet { body: Bytes::from(protocol::encode_message(message)) }
}

pub(crate) fn decode_packet<T: DeserializeOwned>(packet: &Packet) -> Result<T, Status> {
    protocol::decode_message(&packet.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Classifies a failed call by whether the request may have been sent.
pub(crate) fn classify_failure(address: &str, status: &Status) -> CallError {
    if let Some(wrong) = WrongSecret::find(status) {
        return CallError::Denied { address: address.to_owned(), why: wrong.to_string() };
    }
    let address = address.to_owned();
    let why = status.message().to_owned();
    match status.code() {
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied | tonic::Code::Unimplemented => {
            CallError::Denied { address, why }
        }
        // The connection could not be made, so nothing was sent. Any other failure may have come after sending.
        tonic::Code::Unavailable if is_connect_failure(status) => CallError::Unreachable { address, why },
        _ => CallError::Unanswered { address, why },
    }
}

fn is_connect_failure(status: &Status) -> bool {
    use std::io::ErrorKind::{
        AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable, NotFound, TimedOut,
    };
    let Some(io) = find_io_error(status) else { return false };
    // A timeout on an established connection may have come after the request was sent.
    matches!(
        io.kind(),
        ConnectionRefused | HostUnreachable | NetworkUnreachable | AddrNotAvailable | NotFound
    ) || (io.kind() == TimedOut && io.get_ref().is_some())
}

pub(crate) fn find_io_error(status: &Status) -> Option<&std::io::Error> {
    let mut causes = std::iter::successors(std::error::Error::source(status), |&error| error.source());
    causes.find_map(|error| error.downcast_ref())
}
