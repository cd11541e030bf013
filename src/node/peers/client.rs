//! Connections to other nodes for everything but Raft: members by their raft id over the dial table, others by address
//! (before a join, and bulk on the API port). The cluster's secret is on every call.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint as Target};

use crate::node::context::lock;
use crate::node::peers::proto::Packet;
use crate::node::peers::proto::bulk_client::BulkClient;
use crate::node::peers::proto::cluster_client::ClusterClient;
use crate::node::peers::protocol;
use crate::node::peers::protocol::MAX_MESSAGE_BYTES;
use crate::transport::{
    AddressOverrides, ClusterSecret, Dialer, PeerChannel, SecretInterceptor, TlsDialer, TrafficClass,
    WrongSecret,
};

/// How long a connection may take to be made.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Small and urgent calls.
pub(in crate::node) type UrgentCalls = ClusterClient<PeerChannel>;
/// Large and patient calls.
pub(in crate::node) type BulkCalls = BulkClient<PeerChannel>;

/// Connections by address.
pub(in crate::node) struct PeerClients {
    secret: ClusterSecret,
    tls: TlsDialer,
    address_overrides: AddressOverrides,
    channels: Mutex<BTreeMap<String, Channel>>,
}

/// Why a call has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(in crate::node) enum CallError {
    /// It never left: the other end cannot have acted on it.
    #[error("{address} cannot be reached: {why}")]
    Unreachable {
        address: String,
        /// What the network said.
        why: String,
    },
    /// It may have been acted on.
    #[error("{address} did not answer: {why}")]
    Unanswered {
        address: String,
        /// What the network said.
        why: String,
    },
    /// It was refused before it was looked at.
    #[error("{address} refused: {why}")]
    Denied {
        address: String,
        /// What the other end said.
        why: String,
    },
}

impl PeerClients {
    /// Connections that carry this secret.
    pub(in crate::node) fn new(secret: ClusterSecret, detours: AddressOverrides, tls: TlsDialer) -> Self {
        Self { secret, tls, address_overrides: detours, channels: Mutex::default() }
    }

    pub(in crate::node) fn peer_channel(&self, address: &str) -> Result<PeerChannel, CallError> {
        Ok(InterceptedService::new(self.bare_channel(address)?, SecretInterceptor::new(self.secret.clone())))
    }

    /// For calls of others, which must not gain the secret on their way.
    pub(in crate::node) fn bare_channel(&self, address: &str) -> Result<Channel, CallError> {
        let mut channels = lock(&self.channels);
        let known = channels.get(address).cloned();
        let channel = match known {
            Some(channel) => channel,
            None => {
                let wrong = |error: tonic::transport::Error| CallError::Unreachable {
                    address: address.to_owned(),
                    why: error.to_string(),
                };
                let target = Target::from_shared(format!("http://{address}"))
                    .map_err(wrong)?
                    .connect_timeout(CONNECT_TIMEOUT)
                    .http2_keep_alive_interval(Duration::from_secs(5))
                    .keep_alive_timeout(Duration::from_secs(5));
                let dialled = self.address_overrides.dial_address(address);
                let channel = target.connect_with_connector_lazy(self.tls.connector_to(address, dialled));
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(channel)
    }

    /// Small and urgent calls to the node at `address`, its node-to-node port.
    pub(in crate::node) fn urgent_calls(&self, address: &str) -> Result<UrgentCalls, CallError> {
        Ok(limit_message_size(ClusterClient::new(self.peer_channel(address)?)))
    }

    /// Large and patient calls to the node at `address`, its API port.
    pub(in crate::node) fn bulk_calls(&self, address: &str) -> Result<BulkCalls, CallError> {
        Ok(BulkClient::new(self.peer_channel(address)?).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }
}

/// Small and urgent calls to a member. To be made on Raft's runtime only.
pub(in crate::node) fn member_calls(dialer: &Dialer, raft_id: u64) -> UrgentCalls {
    limit_message_size(ClusterClient::new(dialer.peer_channel(raft_id, TrafficClass::Heartbeat)))
}

/// Calls to the leader for callers of this node. To be made on the runtime that serves them.
pub(in crate::node) fn leader_calls(dialer: &Dialer, raft_id: u64) -> UrgentCalls {
    limit_message_size(ClusterClient::new(dialer.peer_channel(raft_id, TrafficClass::LeaderRequests)))
}

fn limit_message_size(client: UrgentCalls) -> UrgentCalls {
    client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// A message to send.
pub(in crate::node) fn encode_packet<T: Serialize>(message: &T) -> Packet {
    Packet { body: Bytes::from(protocol::encode_message(message)) }
}

/// A message received.
pub(in crate::node) fn decode_packet<T: DeserializeOwned>(packet: &Packet) -> Result<T, Status> {
    protocol::decode_message(&packet.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// What a failed call means: was it sent at all?
pub(in crate::node) fn classify_failure(address: &str, status: &Status) -> CallError {
    if let Some(wrong) = WrongSecret::find(status) {
        return CallError::Denied { address: address.to_owned(), why: wrong.to_string() };
    }
    let (address, why) = (address.to_owned(), status.message().to_owned());
    match status.code() {
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied | tonic::Code::Unimplemented => {
            CallError::Denied { address, why }
        }
        // The connection could not be made: nothing was sent. Other breaks may have come later.
        tonic::Code::Unavailable if is_connect_failure(status) => CallError::Unreachable { address, why },
        _ => CallError::Unanswered { address, why },
    }
}

fn is_connect_failure(status: &Status) -> bool {
    use std::io::ErrorKind::{
        AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable, NotFound, TimedOut,
    };
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            let before = matches!(
                io.kind(),
                ConnectionRefused | HostUnreachable | NetworkUnreachable | AddrNotAvailable | NotFound
            );
            // A time-out of a connection that stood could have come after the call left.
            return before || (io.kind() == TimedOut && io.get_ref().is_some());
        }
        source = error.source();
    }
    false
}
