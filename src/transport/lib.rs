//! How bytes travel between nodes: the addresses of nodes, the cluster secret on every call, the persistent stream of
//! raft's messages, the server of the node-to-node port, and TLS for all of them. Does not know what the bytes mean.

mod access_token;
mod address_overrides;
mod allowance;
mod client_channel;
mod cluster_secret;
mod connection_limits;
mod datagram;
mod dial;
mod epoch;
mod hmac;
mod peer_service;
mod peer_stream;
mod plain_callers;
mod proto;
mod sealed_secret;
mod secret;
mod segment_routing;
mod serve;
mod tls;
mod tls_accept;
mod token_check;

pub use crate::transport::address_overrides::AddressOverrides;
pub use crate::transport::connection_limits::{
    AUTH_TIMEOUT, ConnectionAuth, ConnectionLimits, LimitedConnection, LimitedListener, WeakConnection,
};
pub use access_token::{derive_token, is_token, token_digest};
pub use client_channel::connect_client;
pub use cluster_secret::{ClusterSecret, SecretError};
pub use datagram::DatagramSocket;
pub use dial::{Dialer, PeerChannel, TrafficClass};
pub use epoch::LocalEpoch;
pub use peer_service::peer_service;
pub use plain_callers::plain_callers;
pub use sealed_secret::{open_secret, seal_secret, secret_digest};
pub use secret::{SecretInterceptor, SecretLayer};
pub use serve::{ServerOptions, bind, serve};
pub use tls::{ClusterCa, MaybeTlsStream, TlsDialer, WrongSecret, make_server_config};
pub use token_check::TokenCheck;
