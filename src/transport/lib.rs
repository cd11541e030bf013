//! Transport between nodes: node addresses, the cluster secret on every call, the persistent stream for Raft messages,
//! the node-to-node server, and TLS for all of these. Payloads are opaque to this crate.

mod access_token;
mod address_overrides;
mod allowance;
mod client_channel;
mod client_release;
mod cluster_ca;
mod cluster_secret;
mod connection_limits;
mod datagram;
mod dial;
mod epoch;
mod hmac;
pub mod http_head;
pub mod join_token;
pub mod message;
mod pair_identity;
mod peer_service;
mod peer_stream;
mod plain_callers;
mod probe_socket;
mod sealed_secret;
mod secret;
mod segment_routing;
mod serve;
mod socket_options;
mod tls;
mod tls_accept;
mod token_check;

pub use access_token::{derive_token, is_token, token_digest};
pub use allowance::MAX_UNAUTHENTICATED_BYTES;
pub use client_channel::connect_client;
pub use cluster_ca::{export_ca_keys, inherit_ca_keys, resume_rotation, update_ca_file};
pub use cluster_secret::{ClusterSecret, SecretError};
pub use datagram::DatagramSocket;
pub use dial::{ApiRoute, Dialer, PeerChannel, TrafficClass};
pub use epoch::LocalEpoch;
pub use pair_identity::PairIdentity;
pub use peer_service::peer_service;
pub use plain_callers::plain_callers;
pub use probe_socket::ProbeSocket;
pub use sealed_secret::{open_secret, seal_secret, secret_digest};
pub use secret::{SecretInterceptor, SecretLayer};
pub use serve::{ServerOptions, bind, serve};
pub use tls::{MaybeTlsStream, TlsDialer, WrongSecret, make_server_config};
pub use token_check::TokenCheck;

pub use crate::address_overrides::AddressOverrides;
pub use crate::connection_limits::{
    AUTH_TIMEOUT, ConnectionAuth, ConnectionLimits, LimitedConnection, LimitedListener, WeakConnection,
};
