//! TLS to servers outside of the cluster, with the certificates that this host trusts.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier};

/// Where the distributions keep what they trust.
const ROOT_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// How soon a certificate that was added to the host is known here.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

pub async fn connect_tls(
    stream: TcpStream,
    name: &str,
    config: Arc<ClientConfig>,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// The configuration that trusts what the host trusts, read again from time to time.
pub fn verifying_config() -> Result<Arc<ClientConfig>, Error> {
    static LOADED: Mutex<Option<(Instant, Arc<ClientConfig>)>> = Mutex::new(None);
    let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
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
        .find_map(|file| CertificateDer::pem_file_iter(file).ok());
    roots.add_parsable_certificates(file.into_iter().flatten().flatten());
    let config = Arc::new(config_builder()?.with_root_certificates(roots).with_no_client_auth());
    *loaded = Some((Instant::now(), config.clone()));
    Ok(config)
}

pub fn config_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
}
