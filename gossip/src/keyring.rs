//! Keys, and the ring of those that a member takes. Seals nothing itself.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::error::{GossipError, check_size};
use crate::limits::MAX_KEYS;

/// A secret of 32 bytes. `Debug` shows only its id.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKey(pub(crate) [u8; 32]);

/// Names a key without giving it away: eight hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId([u8; 4]);

impl GossipKey {
    /// The bytes have to be random, or derived from something that is.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// A new key from the operating system's random numbers.
    pub fn generate() -> std::io::Result<Self> {
        crate::config::draw_system_bytes().map(Self)
    }

    /// Its id.
    pub fn id(&self) -> KeyId {
        let hash = digest(&SHA256, &[b"quorate gossip key id", &self.0[..]].concat());
        KeyId(std::array::from_fn(|at| hash.as_ref()[at]))
    }

    /// The secret itself, as `parse` reads it.
    pub fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(self.0)
    }
}

impl FromStr for GossipKey {
    type Err = GossipError;

    fn from_str(text: &str) -> Result<Self, GossipError> {
        let bytes = BASE64_STANDARD.decode(text.trim()).map_err(|_| GossipError::BadKey)?;
        bytes.try_into().map(Self).map_err(|_| GossipError::BadKey)
    }
}

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GossipKey({})", self.id())
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_id = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u32::from_str_radix(text, 16).ok().filter(|_| is_id);
        number.map(|number| Self(number.to_be_bytes())).ok_or("the id of a key has eight hexadecimal digits")
    }
}

/// The key that a member seals with, and the others that it opens packets with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    /// Counts the changes made by gossip. Of two rings the one with more changes holds.
    pub(crate) version: u64,
    pub(crate) primary: GossipKey,
    pub(crate) others: Vec<GossipKey>,
}

impl Keyring {
    /// A ring of one key.
    pub fn new(primary: GossipKey) -> Self {
        Self { version: 0, primary, others: Vec::new() }
    }

    /// Takes this key as well.
    pub fn add_key(&mut self, key: GossipKey) -> Result<(), GossipError> {
        if self.keys().all(|known| *known != key) {
            check_size("the number of keys", self.others.len() + 2, MAX_KEYS)?;
            self.others.push(key);
        }
        Ok(())
    }

    /// All keys, the one that seals first.
    pub fn keys(&self) -> impl Iterator<Item = &GossipKey> {
        std::iter::once(&self.primary).chain(&self.others)
    }

    pub(crate) fn ids(&self) -> Vec<KeyId> {
        self.keys().map(GossipKey::id).collect()
    }

    /// Rings that were never changed by gossip stay as their programs made them.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        self.version > 0 && (self.version, self.ids()) > (other.version, other.ids())
    }

    /// The secrets themselves, a key a line, as `parse` reads them.
    pub fn to_text(&self) -> String {
        let keys: String = self.keys().map(|key| key.to_base64() + "\n").collect();
        format!("{keys}version {}\n", self.version)
    }
}

impl FromStr for Keyring {
    type Err = GossipError;

    /// A key a line, the one that seals first. One key alone is a ring too.
    fn from_str(text: &str) -> Result<Self, GossipError> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut ring = Self::new(lines.next().unwrap_or_default().parse()?);
        for line in lines {
            match line.strip_prefix("version ") {
                Some(version) => ring.version = version.parse().map_err(|_| GossipError::BadKey)?,
                None => ring.add_key(line.parse()?)?,
            }
        }
        Ok(ring)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_is_read_as_it_was_written_and_never_printed() {
        let mut ring = Keyring { version: 3, ..Keyring::new(GossipKey([1; 32])) };
        ring.add_key(GossipKey([2; 32])).unwrap();
        assert_eq!(ring.to_text().parse(), Ok(ring.clone()));
        assert_eq!(ring.primary.id().to_string().parse(), Ok(ring.primary.id()));
        assert!(!format!("{ring:?}").contains("1, 1"));
        for wrong in ["", "c2hvcnQ=", "version 3"] {
            assert_eq!(wrong.parse::<Keyring>(), Err(GossipError::BadKey));
        }
    }
}
