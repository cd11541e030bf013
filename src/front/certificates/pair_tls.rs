//! Mutual TLS between a front and its issuer. Both show the same certificate, and trust no other.

use std::sync::Arc;

use quorate_host::host_tls::config_builder;
use quorate_host::host_tls::crypto_provider;
use quorate_model::front::FrontPair;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

pub(super) const PAIR_NAME: &str = "pair.invalid";

fn parse_pair(
    pair: &FrontPair,
) -> anyhow::Result<(RootCertStore, CertificateDer<'static>, PrivateKeyDer<'static>)> {
    let certificate = CertificateDer::from_pem_slice(pair.certificate.as_bytes())?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;
    Ok((roots, certificate, PrivateKeyDer::from_pem_slice(pair.key.as_bytes())?))
}

pub(super) fn configure_client(pair: &FrontPair) -> anyhow::Result<Arc<ClientConfig>> {
    let (roots, certificate, key) = parse_pair(pair)?;
    Ok(Arc::new(
        config_builder()?.with_root_certificates(roots).with_client_auth_cert(vec![certificate], key)?,
    ))
}

pub(super) fn configure_server(pair: &FrontPair) -> anyhow::Result<Arc<ServerConfig>> {
    let (roots, certificate, key) = parse_pair(pair)?;
    let provider = Arc::new(crypto_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_client_cert_verifier(verifier).with_single_cert(vec![certificate], key)?))
}
