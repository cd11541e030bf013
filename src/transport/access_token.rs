//! Access tokens, which callers present instead of the cluster secret. A token contains a pin of the cluster's CA, so
//! its holder needs no other credentials and can verify a node before sending it the token.

use std::sync::Arc;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use quorate_host::host_tls::crypto_provider;
use quorate_model::access::TokenDigest;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::cluster_ca::ClusterCa;
use crate::cluster_secret::ClusterSecret;
use crate::hmac::sha256;

/// The prefix of every token, which distinguishes a token from a cluster secret.
const PREFIX: &str = "qt1.";
const PIN_BYTES: usize = 16;

/// Returns the hash under which State stores a token.
pub fn token_digest(text: &str) -> TokenDigest {
    sha256(text.as_bytes())
}

/// True if `text` is a token rather than a cluster secret.
pub fn is_token(text: &str) -> bool {
    CaPin::of_token(text).is_some()
}

/// Derives the token for a request. A repeated request gets the same token, and deriving it requires the cluster
/// secret.
pub fn derive_token(secret: &ClusterSecret, request: &str) -> anyhow::Result<String> {
    let key = secret.current().derive_key(&[b"quorate token ", request.as_bytes()].concat());
    let pin = CaPin::of_certificate(&ClusterCa::from_secret(secret)?.to_der())?;
    Ok(format!("{PREFIX}{}.{}", BASE64.encode(pin.0), BASE64.encode(&key[..24])))
}

/// A fingerprint that identifies one cluster's CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CaPin([u8; PIN_BYTES]);

impl CaPin {
    /// Returns the CA pin in a token, or `None` if `text` is not a token.
    pub(super) fn of_token(text: &str) -> Option<Self> {
        let (pin, _) = text.strip_prefix(PREFIX)?.split_once('.')?;
        Some(Self(BASE64.decode(pin).ok()?.try_into().ok()?))
    }

    /// Hashes only the public key, because each node signs its own copy of the CA certificate.
    pub(super) fn of_certificate(certificate: &CertificateDer<'_>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        let key = &roots.roots.first().context("a certificate without a key")?.subject_public_key_info;
        let mut pin = [0; PIN_BYTES];
        pin.copy_from_slice(&sha256(key)[..PIN_BYTES]);
        Ok(Self(pin))
    }
}

/// Trusts a node whose certificate was issued by the pinned CA. The node sends the CA certificate in its chain.
#[derive(Debug)]
pub(super) struct PinnedCa {
    pin: CaPin,
    provider: Arc<CryptoProvider>,
}

impl PinnedCa {
    pub(super) fn new(pin: CaPin) -> Self {
        Self { pin, provider: Arc::new(crypto_provider()) }
    }
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned =
            |sent: &&CertificateDer<'_>| CaPin::of_certificate(sent).is_ok_and(|pin| pin == self.pin);
        let ca = intermediates.iter().find(is_pinned);
        let ca = ca.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone()).build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_one_token_and_names_its_clusters_ca() {
        let [secret, other] = ["a-secret-of-some-length", "another-secret-altogether"]
            .map(|text| ClusterSecret::new(text).unwrap());
        let token = derive_token(&secret, "me/1").unwrap();
        assert_eq!(derive_token(&secret, "me/1").unwrap(), token);
        assert_ne!(derive_token(&secret, "me/2").unwrap(), token);
        let pins =
            [&token, &derive_token(&other, "me/1").unwrap()].map(|text| CaPin::of_token(text).unwrap());
        assert_ne!(pins[0], pins[1]);
        for text in ["a-secret-of-some-length", "qt1.", "qt1.a.b", "qt1"] {
            assert_eq!(CaPin::of_token(text), None, "{text}");
        }
        assert!(ClusterSecret::new(&token).is_ok(), "it is shown as a secret is");
    }
}
