//! gRPC connections to a cluster's nodes, which send the cluster's secret with every call.

use std::time::Duration;

use anyhow::Context;
use quorate_transport::{SecretInterceptor, connect_client};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

/// A connection that carries the secret.
pub type NodeChannel = InterceptedService<Channel, SecretInterceptor>;

/// Connects to one node. Keep-alive pings detect an unresponsive or frozen node within seconds.
pub async fn connect_node(endpoint: &str, secret: &SecretInterceptor) -> anyhow::Result<NodeChannel> {
    let adjust = |channel: Endpoint| {
        channel
            .connect_timeout(Duration::from_secs(2))
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
    };
    let channel = connect_client(endpoint, secret, adjust).await;
    let channel = channel.with_context(|| format!("cannot reach {endpoint}"))?;
    Ok(InterceptedService::new(channel, secret.clone()))
}

/// Connects for large reads. On a slow link they would delay the pings of the usual connection, and so end it.
pub(super) async fn connect_for_bulk(
    endpoint: &str,
    secret: &SecretInterceptor,
) -> anyhow::Result<NodeChannel> {
    /// Bounds what a node sends in vain to a stream that is dropped.
    const WINDOW_BYTES: u32 = 256 * 1024;
    let adjust = |channel: Endpoint| channel.initial_stream_window_size(WINDOW_BYTES);
    Ok(InterceptedService::new(connect_client(endpoint, secret, adjust).await?, secret.clone()))
}
