//! TLS for health checks, which either verifies certificates against this host's trust store or accepts any.

use std::io;
use std::sync::Arc;

use quorate_host::host_tls::crypto_provider;
use quorate_host::host_tls::{config_builder, connect_tls, verifying_config};
use quorate_model::probes::CertificateTrust;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Starts a TLS session with the server that has this name or address.
pub(super) async fn open_tls(
    stream: TcpStream,
    name: &str,
    skip_verify: bool,
) -> Result<TlsStream<TcpStream>, String> {
    let config = if skip_verify { trusting_config() } else { verifying_config() };
    let config = config.map_err(|error| format!("TLS is not to be had here: {error}"))?;
    connect_tls(stream, name, config).await.map_err(|error| match find_tls_error(&error) {
        Some(Error::InvalidMessage(_)) => {
            "it answers without TLS: write scheme: http under health.http".to_owned()
        }
        Some(Error::InvalidCertificate(why)) => {
            let why = match why {
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                    "is for another name"
                }
                _ => "is not trusted by this host",
            };
            format!("its certificate {why}; to take any, write tls_skip_verify: true under health.http")
        }
        _ => format!("no TLS connection: {error}"),
    })
}

pub(super) async fn speaks_tls(stream: TcpStream) -> bool {
    let Ok(config) = trusting_config() else { return false };
    match connect_tls(stream, "localhost", config).await {
        Ok(_) => true,
        Err(error) => {
            matches!(find_tls_error(&error), Some(error) if !matches!(error, Error::InvalidMessage(_)))
        }
    }
}

/// Returns the certificate that the server has for this name, whoever signed it, or `None` if it has none. An error
/// means that the connection broke, which says nothing about certificates.
pub(super) async fn fetch_certificate(
    stream: TcpStream,
    name: &str,
) -> io::Result<Option<CertificateDer<'static>>> {
    let Ok(server_name) = ServerName::try_from(name) else { return Ok(None) };
    let Some(session) = open_unless_refused(stream, name).await? else { return Ok(None) };
    let Some([leaf, ..]) = session.get_ref().1.peer_certificates() else { return Ok(None) };
    // Some proxies answer an unknown name with the certificate of another.
    let is_for_name = ParsedCertificate::try_from(leaf)
        .and_then(|parsed| verify_server_name(&parsed, &server_name))
        .is_ok();
    Ok(is_for_name.then(|| leaf.clone().into_owned()))
}

/// Starts a session only with a certificate that this host trusts. The outer error means that the connection broke.
pub(super) async fn open_as_visitor(
    stream: TcpStream,
    name: &str,
) -> io::Result<Result<TlsStream<TcpStream>, CertificateTrust>> {
    use CertificateError as Fault;
    let error = match connect_tls(stream, name, verifying_config().map_err(io::Error::other)?).await {
        Ok(session) => return Ok(Ok(session)),
        Err(error) => error,
    };
    Ok(Err(match find_tls_error(&error) {
        None => return Err(error),
        Some(Error::InvalidCertificate(
            Fault::Expired
            | Fault::ExpiredContext { .. }
            | Fault::NotValidForName
            | Fault::NotValidForNameContext { .. },
        )) => CertificateTrust::NotJudged,
        Some(Error::InvalidCertificate(_)) => CertificateTrust::Untrusted,
        Some(_) => CertificateTrust::NotJudged,
    }))
}

/// Starts a session with any certificate. Returns `None` if the server refuses the name.
pub(super) async fn open_unless_refused(
    stream: TcpStream,
    name: &str,
) -> io::Result<Option<TlsStream<TcpStream>>> {
    match connect_tls(stream, name, trusting_config().map_err(io::Error::other)?).await {
        Ok(session) => Ok(Some(session)),
        Err(error) if find_tls_error(&error).is_some() => Ok(None),
        Err(error) => Err(error),
    }
}

fn find_tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// The configuration that accepts any certificate.
fn trusting_config() -> Result<Arc<ClientConfig>, Error> {
    let any = Arc::new(AnyCertificate);
    Ok(Arc::new(config_builder()?.dangerous().with_custom_certificate_verifier(any).with_no_client_auth()))
}

/// Accepts any certificate. A check that skips verification tests that the instance responds, not its identity.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
