//! A certificate chain with its key, in one PEM text.

use anyhow::{Context, ensure};
use quorate_host::certificate_validity::read_validity;
use quorate_host::host_tls::crypto_provider;
use quorate_model::certificates::CertificateValidity;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, InconsistentKeys};

pub(super) struct PemBundle {
    pub(super) pem: String,
    pub(super) validity: CertificateValidity,
    leaf: CertificateDer<'static>,
}

impl PemBundle {
    pub(super) fn parse(pem: String) -> anyhow::Result<Self> {
        let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok().context("it has no certificate")?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .ok()
            .context("it has no key, or only one with a passphrase")?;
        let validity = read_validity(&leaf).ok().context("its first certificate is damaged")?;
        // Caddy knows more kinds of keys than this library, so only a proven mismatch counts.
        let paired = CertifiedKey::from_der(vec![leaf.clone()], key, &crypto_provider());
        let is_mismatched = matches!(paired, Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)));
        ensure!(!is_mismatched, "the key does not belong to the first certificate");
        Ok(Self { pem, validity, leaf })
    }

    pub(super) fn covers(&self, name: &str) -> bool {
        let Ok(name) = ServerName::try_from(name) else { return false };
        ParsedCertificate::try_from(&self.leaf).and_then(|leaf| verify_server_name(&leaf, &name)).is_ok()
    }
}
