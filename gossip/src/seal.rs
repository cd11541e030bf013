//! Encrypts and authenticates packets with ChaCha20-Poly1305. Each process draws a salt and seals under a subkey of its
//! own, so its nonces can be a counter: random nonces under one shared key would wear it out within days.
//!
//! A packet is `FORMAT`, the salt, the counter, the encrypted message and the tag.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};

use crate::keyring::{KeyId, Keyring};

/// No UTF-8 text begins with this byte.
const FORMAT: u8 = 0xb1;
const HEADER_BYTES: usize = 1 + 8 + 4;
/// What sealing adds to a message.
pub(crate) const SEAL_BYTES: usize = HEADER_BYTES + 16;
/// So many packets of one sender may overtake another before that one counts as repeated.
const REMEMBERED_COUNTERS: usize = 32;
/// Processes whose counters are remembered. The one that has been silent longest is forgotten first.
const REMEMBERED_SENDERS: usize = 8_192;

/// Why a packet was not opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenFailure {
    Unsealed,
    Foreign,
    Repeated,
}

#[derive(Default)]
struct SeenCounters {
    newest: BTreeSet<u32>,
    last_used: u64,
}

pub(crate) struct PacketSealer {
    /// The one that seals first.
    keys: Vec<(KeyId, Prk)>,
    cluster: String,
    salt: [u8; 8],
    counter: u32,
    senders: BTreeMap<[u8; 8], SeenCounters>,
    opened: u64,
}

impl PacketSealer {
    pub(crate) fn new(ring: &Keyring, cluster: &str, random: &mut StdRng) -> Self {
        let cluster = cluster.to_owned();
        let salt = random.random();
        let mut sealer =
            Self { keys: Vec::new(), cluster, salt, counter: 0, senders: BTreeMap::new(), opened: 0 };
        sealer.set_keys(ring);
        sealer
    }

    pub(crate) fn set_keys(&mut self, ring: &Keyring) {
        let cluster = Salt::new(HKDF_SHA256, format!("quorate gossip 1 {}", self.cluster).as_bytes());
        self.keys = ring.keys().map(|key| (key.id(), cluster.extract(&key.0))).collect();
    }

    /// Seals with the first own key that the receiver is known to have, or else with the primary one.
    pub(crate) fn seal(
        &mut self,
        message: &[u8],
        receiver_keys: &[KeyId],
        random: &mut StdRng,
    ) -> Option<Vec<u8>> {
        if self.counter == u32::MAX {
            (self.salt, self.counter) = (random.random(), 0);
        }
        self.counter += 1;
        let (_, key) = self.keys.iter().find(|(id, _)| receiver_keys.contains(id)).or(self.keys.first())?;
        let mut packet = [&[FORMAT], &self.salt[..], &self.counter.to_be_bytes(), message].concat();
        let nonce = make_nonce(self.counter);
        let body = &mut packet[HEADER_BYTES..];
        let tag =
            derive_subkey(key, self.salt)?.seal_in_place_separate_tag(nonce, Aad::empty(), body).ok()?;
        packet.extend_from_slice(tag.as_ref());
        Some(packet)
    }

    /// The message, and the key that it was sealed with.
    pub(crate) fn open(&mut self, packet: &[u8]) -> Result<(Vec<u8>, KeyId), OpenFailure> {
        if packet.len() < SEAL_BYTES || packet[0] != FORMAT {
            return Err(OpenFailure::Unsealed);
        }
        let salt = std::array::from_fn(|at| packet[1 + at]);
        let counter = u32::from_be_bytes(std::array::from_fn(|at| packet[9 + at]));
        let opened = self.keys.iter().find_map(|(id, key)| {
            let mut body = packet[HEADER_BYTES..].to_vec();
            let subkey = derive_subkey(key, salt)?;
            let length = subkey.open_in_place(make_nonce(counter), Aad::empty(), &mut body).ok()?.len();
            body.truncate(length);
            Some((body, *id))
        });
        let opened = opened.ok_or(OpenFailure::Foreign)?;
        if self.record_counter(salt, counter) { Ok(opened) } else { Err(OpenFailure::Repeated) }
    }

    /// Returns whether the counter is new.
    fn record_counter(&mut self, salt: [u8; 8], counter: u32) -> bool {
        self.opened += 1;
        let seen = self.senders.entry(salt).or_default();
        seen.last_used = self.opened;
        let is_new = seen.newest.insert(counter)
            && (seen.newest.len() <= REMEMBERED_COUNTERS || seen.newest.pop_first() != Some(counter));
        if self.senders.len() > REMEMBERED_SENDERS
            && let Some((&oldest, _)) = self.senders.iter().min_by_key(|(_, seen)| seen.last_used)
        {
            self.senders.remove(&oldest);
        }
        is_new
    }
}

fn derive_subkey(key: &Prk, salt: [u8; 8]) -> Option<LessSafeKey> {
    Some(LessSafeKey::new(key.expand(&[&salt], &CHACHA20_POLY1305).ok()?.into()))
}

fn make_nonce(counter: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[8..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::keyring::GossipKey;

    fn make_sealer(random: &mut StdRng) -> PacketSealer {
        PacketSealer::new(&Keyring::new(GossipKey([7; 32])), "shop", random)
    }

    #[test]
    fn a_packet_hides_its_message_and_opens_once_and_only_unchanged() {
        let random = &mut StdRng::seed_from_u64(1);
        let mut sender = make_sealer(random);
        let mut receiver = make_sealer(random);
        let packet = sender.seal(b"a secret", &[], random).unwrap();
        assert!(!packet.windows(6).any(|part| part == b"secret"));
        for at in 0..packet.len() {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert!(receiver.open(&changed).is_err() && receiver.open(&packet[..at]).is_err(), "{at}");
        }
        assert_eq!(receiver.open(&packet).unwrap().0, b"a secret");
        for _ in 0..2 * REMEMBERED_COUNTERS {
            assert_eq!(receiver.open(&packet), Err(OpenFailure::Repeated));
            receiver.open(&sender.seal(b"later", &[], random).unwrap()).unwrap();
        }
    }

    #[test]
    fn a_counter_that_runs_out_goes_on_under_a_new_subkey() {
        let random = &mut StdRng::seed_from_u64(2);
        let mut sender = make_sealer(random);
        let mut receiver = make_sealer(random);
        let first = sender.seal(b"same", &[], random).unwrap();
        sender.counter = u32::MAX;
        let later = sender.seal(b"same", &[], random).unwrap();
        assert_ne!(first[HEADER_BYTES..], later[HEADER_BYTES..]);
        assert!(receiver.open(&first).is_ok() && receiver.open(&later).is_ok());
    }
}
