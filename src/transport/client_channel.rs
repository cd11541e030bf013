//! Client connections to a node's API.

use anyhow::Context;
use tonic::transport::{Channel, Endpoint};

use crate::secret::SecretInterceptor;
use crate::tls::TlsDialer;

/// Connects to `HOST:PORT`. If the client has a secret or token, it uses TLS, so that the credential is sent only to a
/// node of the same cluster. An `http://` prefix disables TLS.
pub async fn connect_client(
    address: &str,
    secret: &SecretInterceptor,
    adjust: impl FnOnce(Endpoint) -> Endpoint,
) -> anyhow::Result<Channel> {
    let (scheme, host) = address.split_once("://").unwrap_or(("https", address));
    let host = host.trim_end_matches('/');
    let endpoint = Endpoint::from_shared(format!("http://{host}"));
    let endpoint = adjust(endpoint.with_context(|| format!("{address} is no address"))?);
    match secret.cluster_secret() {
        Some(secret) if scheme != "http" => {
            let dialer = TlsDialer::new(secret.clone());
            Ok(endpoint.connect_with_connector(dialer.connector_to(host, host)).await?)
        }
        _ => Ok(endpoint.connect().await?),
    }
}
