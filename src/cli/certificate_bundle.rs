//! Checks a certificate and its key before they are stored. A server cannot do that when it starts: by then its
//! predecessor has stopped, and a certificate that has expired since its rollout must not prevent a restart.

use quorate_host::host_tls::crypto_provider;
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error, InconsistentKeys, RootCertStore};

use crate::table::format_time;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BundleFault {
    /// Half a bundle is a fault only for a server that expects both halves in one file.
    Incomplete,
    WrongKey,
    Expired(UnixTime),
    NotYetValid(UnixTime),
}

impl BundleFault {
    pub(super) fn describe(&self) -> String {
        let format_moment = |at: &UnixTime| format_time(at.as_secs().saturating_mul(1_000));
        match self {
            Self::Incomplete => {
                "the front needs the certificate and its key in one file, without a passphrase".to_owned()
            }
            Self::WrongKey => "the key does not belong to the first certificate".to_owned(),
            Self::Expired(at) => format!("the certificate expired at {}", format_moment(at)),
            Self::NotYetValid(at) => format!("the certificate is not valid before {}", format_moment(at)),
        }
    }
}

/// Servers accept more kinds of keys and certificates than this library, so only a proven fault counts.
pub(super) fn find_bundle_fault(content: &[u8]) -> Option<BundleFault> {
    let chain = Vec::from_iter(CertificateDer::pem_slice_iter(content).map_while(Result::ok));
    let keys = Vec::from_iter(PrivateKeyDer::pem_slice_iter(content).map_while(Result::ok));
    let (leaf, key) = match (&chain[..], &keys[..]) {
        ([leaf, ..], [key]) => (leaf, key),
        ([], [_]) | ([_, ..], []) => return Some(BundleFault::Incomplete),
        _ => return None,
    };
    let pair = CertifiedKey::from_der(chain.clone(), key.clone_key(), &crypto_provider());
    if let Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) = pair {
        return Some(BundleFault::WrongKey);
    }
    let parsed = ParsedCertificate::try_from(leaf).ok()?;
    // The dates are checked before the issuer, so this needs no roots.
    let roots = RootCertStore::empty();
    match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), &[]) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(BundleFault::Expired(not_after))
        }
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => {
            Some(BundleFault::NotYetValid(not_before))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_pair(from_year: i32, until_year: i32) -> [String; 2] {
        let mut parameters = rcgen::CertificateParams::new(["shop.example".to_owned()]).unwrap();
        parameters.not_before = rcgen::date_time_ymd(from_year, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(until_year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        [parameters.self_signed(&key).unwrap().pem(), key.serialize_pem()]
    }

    #[test]
    fn a_bundle_needs_a_current_certificate_and_its_key() {
        let [good, key] = make_pair(2020, 2200);
        let [old, old_key] = make_pair(2020, 2021);
        let judge = |text: String| find_bundle_fault(text.as_bytes());
        assert_eq!(judge(format!("{good}{old}{key}")), None);
        assert_eq!(judge(format!("{key}{good}")), None);
        assert_eq!(judge("WORD=hush".to_owned()), None);
        assert_eq!(judge(format!("{good}{old_key}")), Some(BundleFault::WrongKey));
        assert_eq!(judge(good), Some(BundleFault::Incomplete));
        let expired = judge(format!("{old}{old_key}")).unwrap();
        assert_eq!(expired.describe(), "the certificate expired at 2021-01-01T00:00:00Z");
        assert!(matches!(judge(make_pair(2199, 2200).concat()), Some(BundleFault::NotYetValid(_))));
    }
}
