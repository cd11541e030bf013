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
