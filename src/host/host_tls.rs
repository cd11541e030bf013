//! TLS to servers outside of the cluster, with the certificates that this host trusts.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier};

use crate::bounded_read::read_at_most;
use crate::lock::lock;

/// The bundles of distributions have less than 1 MiB.
const MAX_BUNDLE_BYTES: u64 = 16 * 1024 * 1024;
/// The paths of the CA bundle in common distributions.
const ROOT_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// How often the host's CA bundle is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The algorithms of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the other provider needs a large C library"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Performs a TLS handshake on `stream` with the server called `name`.
pub async fn connect_tls(
    stream: TcpStream,
    name: &str,
    config: Arc<ClientConfig>,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// Returns a configuration that trusts the host's CA bundle, which is reloaded periodically.
pub fn verifying_config() -> Result<Arc<ClientConfig>, Error> {
    static LOADED: Mutex<Option<(Instant, Arc<ClientConfig>)>> = Mutex::new(None);
    let mut loaded = lock(&LOADED);
    if let Some((at, config)) = &*loaded
        && at.elapsed() < RELOAD_INTERVAL
    {
        return Ok(config.clone());
    }
    let mut roots = RootCertStore::empty();
    let named = std::env::var("SSL_CERT_FILE").ok();
    let file = named
        .as_deref()
        .into_iter()
        .chain(ROOT_FILES)
        .find_map(|file| read_at_most(File::open(file).ok()?, MAX_BUNDLE_BYTES).ok());
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&file.unwrap_or_default()).flatten());
    let config = Arc::new(config_builder()?.with_root_certificates(roots).with_no_client_auth());
    *loaded = Some((Instant::now(), config.clone()));
    Ok(config)
}

/// Returns a client configuration builder with the `ring` provider. The caller chooses how servers are verified.
pub fn config_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::new(crypto_provider())).with_safe_default_protocol_versions()
}
