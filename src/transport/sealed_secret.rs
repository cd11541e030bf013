//! Encrypts a new cluster secret so that only holders of the old secret can read it.

use anyhow::anyhow;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::cluster_secret::ClusterSecret;
use crate::hmac::sha256;

/// Returns the hash under which State stores a new secret.
pub fn secret_digest(text: &str) -> [u8; 32] {
    sha256(text.as_bytes())
}

fn sealing_key(old: &ClusterSecret) -> anyhow::Result<LessSafeKey> {
    let key = old.current().derive_key(b"quorate next secret");
    UnboundKey::new(&CHACHA20_POLY1305, &key)
        .map(LessSafeKey::new)
        .map_err(|_| anyhow!("no key to seal with"))
}

/// Encrypts a new secret with a key derived from the current one.
pub fn seal_secret(old: &ClusterSecret, new: &str) -> anyhow::Result<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut sealed = new.as_bytes().to_vec();
    sealing_key(old)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
        .map_err(|_| anyhow!("the new secret cannot be sealed"))?;
    Ok([&nonce[..], &sealed].concat())
}

/// Decrypts the new secret on a node that still uses the old one.
pub fn open_secret(old: &ClusterSecret, sealed: &[u8]) -> anyhow::Result<String> {
    let damaged = || anyhow!("the new secret was not sealed by the one in use here");
    let (nonce, sealed) = sealed.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
    let mut sealed = sealed.to_vec();
    let opened = sealing_key(old)?
        .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed)
        .map_err(|_| damaged())?;
    Ok(String::from_utf8(opened.to_vec())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_knows_the_old_secret_reads_the_new_one() {
        let [old, other] = ["the-old-secret-of-all", "another-secret-altogether"]
            .map(|text| ClusterSecret::new(text).unwrap());
        let sealed = seal_secret(&old, "the-new-secret-of-all").unwrap();
        assert_eq!(open_secret(&old, &sealed).unwrap(), "the-new-secret-of-all");
        assert!(open_secret(&other, &sealed).is_err());
        assert!(open_secret(&old, &sealed[..20]).is_err() && open_secret(&old, &[]).is_err());
    }
}
