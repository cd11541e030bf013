//! The secret that every node of a cluster knows. It can be changed while the cluster runs: for a while a node then takes
//! another one as well. All copies of a secret in a process change together. Does not know where it comes from.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use tonic::metadata::{Ascii, MetadataValue};

use super::access_token::CaPin;
use crate::transport::hmac::{SEAL_BYTES, hmac, is_valid_seal, make_seal, sha256};

/// What stands before a secret or a token in its header.
pub(super) const SCHEME: &str = "Bearer ";

/// Why a text cannot be a cluster secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// It is too short.
    #[error("the cluster secret has {0} characters; use at least 16, best a join token's")]
    Short(usize),
    /// It has characters that cannot be sent.
    #[error("the cluster secret has characters that cannot be sent; use printable ASCII without spaces")]
    Characters,
}

/// One secret.
#[derive(Clone)]
pub(super) struct SecretKey {
    header: MetadataValue<Ascii>,
    digest: [u8; 32],
}

impl SecretKey {
    fn new(text: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        if text.len() < 16 {
            return Err(SecretError::Short(text.len()));
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(SecretError::Characters);
        }
        let full = format!("{SCHEME}{text}");
        let mut header: MetadataValue<Ascii> = full.parse().map_err(|_| SecretError::Characters)?;
        header.set_sensitive(true);
        Ok(Self { header, digest: sha256(full.as_bytes()) })
    }

    fn text(&self) -> &str {
        self.header.to_str().ok().and_then(|header| header.strip_prefix(SCHEME)).unwrap_or_default()
    }

    /// A key for this purpose, as good as the secret.
    pub(super) fn derive_key(&self, purpose: &[u8]) -> [u8; 32] {
        hmac(&self.digest[..], purpose)
    }
}

/// The secret that every node of a cluster knows, or a token that a client shows in its place. Never printed.
#[derive(Clone)]
pub struct ClusterSecret(Arc<SharedKeys>);

struct SharedKeys {
    keys: RwLock<Keys>,
    /// Rises with every change.
    version: AtomicU64,
}

#[derive(Clone)]
struct Keys {
    current: Arc<SecretKey>,
    /// Taken as well, while the secret is being changed.
    other: Option<Arc<SecretKey>>,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl ClusterSecret {
    /// Checks a secret, without the white space that a file may have around it.
    pub fn new(text: &str) -> Result<Self, SecretError> {
        let keys = Keys { current: Arc::new(SecretKey::new(text)?), other: None };
        Ok(Self(Arc::new(SharedKeys { keys: RwLock::new(keys), version: AtomicU64::new(0) })))
    }

    fn keys(&self) -> Keys {
        self.0.keys.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Uses `current` from now on, and takes `other` as well.
    pub fn change(&self, current: &str, other: Option<&str>) -> Result<(), SecretError> {
        let other = other.map(SecretKey::new).transpose()?.map(Arc::new);
        let keys = Keys { current: Arc::new(SecretKey::new(current)?), other };
        *self.0.keys.write().unwrap_or_else(PoisonError::into_inner) = keys;
        self.0.version.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Rises whenever the secret is changed.
    pub(super) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// The secret itself, for a node's file and for those who join.
    pub fn text(&self) -> String {
        self.keys().current.text().to_owned()
    }

    /// Keys for this purpose: of the secret in use, and of the one that is taken as well.
    pub fn derive_keys(&self, purpose: &[u8]) -> ([u8; 32], Option<[u8; 32]>) {
        let Keys { current, other } = self.keys();
        (current.derive_key(purpose), other.map(|other| other.derive_key(purpose)))
    }

    /// The secret in use.
    pub(super) fn current(&self) -> Arc<SecretKey> {
        self.keys().current
    }

    /// The one that is taken as well.
    pub(super) fn other(&self) -> Option<Arc<SecretKey>> {
        self.keys().other
    }

    /// What a call carries.
    pub(super) fn header(&self) -> MetadataValue<Ascii> {
        self.keys().current.header.clone()
    }

    /// The CA to trust, where this is no secret but a token.
    pub(super) fn ca_pin(&self) -> Option<CaPin> {
        CaPin::of_token(self.keys().current.text())
    }

    /// What it is, for people.
    pub(super) fn describe(&self) -> &'static str {
        if self.ca_pin().is_some() { "token" } else { "cluster secret" }
    }

    /// The seal of a message that is sent without the secret.
    pub(super) fn seal(&self, message: &[u8]) -> [u8; SEAL_BYTES] {
        make_seal(&self.keys().current.digest, message)
    }

    /// Was this message sealed with the secret?
    pub(super) fn is_sealed(&self, message: &[u8], offered: &[u8]) -> bool {
        let Keys { current, other } = self.keys();
        let fits = |key: &SecretKey| is_valid_seal(&key.digest, message, offered);
        fits(&current) || other.is_some_and(|other| fits(&other))
    }

    /// Compares digests without stopping at the first difference, so that the time it takes tells nothing about the
    /// secret.
    pub(super) fn is_match(&self, offered: &[u8]) -> bool {
        let offered = sha256(offered);
        let fits = |key: &SecretKey| key.digest.iter().zip(offered).fold(0, |all, (a, b)| all | (a ^ b)) == 0;
        let Keys { current, other } = self.keys();
        fits(&current) || other.is_some_and(|other| fits(&other))
    }
}

#[cfg(test)]
mod tests {
    use super::super::SecretInterceptor;
    use super::*;

    #[test]
    fn secrets_that_are_short_or_cannot_be_sent_are_refused() {
        assert_eq!(ClusterSecret::new("short").err(), Some(SecretError::Short(5)));
        assert_eq!(ClusterSecret::new("0123456789 abcdef").err(), Some(SecretError::Characters));
        assert_eq!(ClusterSecret::new("0123456789äbcdef").err(), Some(SecretError::Characters));
    }

    #[test]
    fn a_secret_is_not_printed_and_fits_itself_alone() {
        let secret = ClusterSecret::new("0123456789abcdef").unwrap();
        assert!(!format!("{secret:?} {:?}", SecretInterceptor::new(secret.clone())).contains("0123"));
        assert!(secret.is_match(b"Bearer 0123456789abcdef"));
        for other in [&b"Bearer 0123456789abcdeg"[..], b"0123456789abcdef", b"", b"Bearer 0123456789abcdef "]
        {
            assert!(!secret.is_match(other));
        }
    }

    #[test]
    fn a_change_reaches_every_copy_and_takes_the_other_one_as_long_as_it_is_named() {
        let secret = ClusterSecret::new("the-old-secret-of-all").unwrap();
        let copy = secret.clone();
        let takes = |text: &str| copy.is_match(format!("{SCHEME}{text}").as_bytes());
        let seal = copy.seal(b"message");
        secret.change("the-new-secret-of-all", Some("the-old-secret-of-all")).unwrap();
        assert!(takes("the-old-secret-of-all") && takes("the-new-secret-of-all"));
        assert!(copy.is_sealed(b"message", &seal) && copy.seal(b"message") != seal);
        assert_eq!(copy.text(), "the-new-secret-of-all");
        secret.change("the-new-secret-of-all", None).unwrap();
        assert!(!takes("the-old-secret-of-all") && !copy.is_sealed(b"message", &seal));
    }
}
