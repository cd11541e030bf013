//! A certificate and key that only two services get, so that they can trust each other without a stored secret.

use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use crate::cluster_ca::named;
use crate::cluster_secret::ClusterSecret;

const SERVER_NAME: &str = "pair.invalid";
/// What precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const KEY_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Both parts are PEM.
#[derive(PartialEq, Eq)]
pub struct PairIdentity {
    pub certificate: String,
    pub key: String,
}

impl PairIdentity {
    /// Every node derives the same bytes, because Ed25519 signs without randomness. The certificate signs itself, so it
    /// means nothing to those who trust the cluster's CA. The account counts too, or a restricted operator could get the
    /// key by taking the name of a deleted partner.
    pub fn derive(secret: &ClusterSecret, account: &str, mut services: [&str; 2]) -> anyhow::Result<Self> {
        services.sort_unstable();
        let (seed, _) =
            secret.derive_keys(format!("quorate pair {} {account}", services.join(" ")).as_bytes());
        let der = PrivatePkcs8KeyDer::from([&KEY_PREFIX[..], &seed[..]].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)?;
        let mut params = CertificateParams::new([SERVER_NAME.to_owned()])?;
        params.distinguished_name = named(SERVER_NAME);
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_two_services_of_one_cluster_share_a_key() {
        let derive = |secret: &str, account: &str, services: [&str; 2]| {
            PairIdentity::derive(&ClusterSecret::new(secret).unwrap(), account, services).unwrap()
        };
        let shared = derive("the-secret-of-a-cluster", "caddy", ["front", "issuer"]);
        assert!(shared == derive("the-secret-of-a-cluster", "caddy", ["issuer", "front"]));
        assert_ne!(shared.key, derive("the-secret-of-a-cluster", "app", ["front", "issuer"]).key);
        assert_ne!(shared.key, derive("the-secret-of-a-cluster", "caddy", ["other", "issuer"]).key);
        assert_ne!(shared.key, derive("the-secret-of-another", "caddy", ["front", "issuer"]).key);
    }
}
