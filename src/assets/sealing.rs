//! Encrypts secrets. The nonce is derived from the name and text, so storing the same secret again produces the same
//! bytes and is recognised as unchanged.

use anyhow::anyhow;
use quorate_model::ids::AssetName;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

fn derive_bytes(key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.join(&0))
}

fn make_cipher(key: &[u8], name: &AssetName) -> anyhow::Result<LessSafeKey> {
    let key = derive_bytes(key, &[b"key", name.as_str().as_bytes()]);
    UnboundKey::new(&CHACHA20_POLY1305, key.as_ref())
        .map(LessSafeKey::new)
        .map_err(|_| anyhow!("no key for {name}"))
}

/// Encrypts a configuration under a key derived from `key` and its name. Returns the ciphertext, tag and nonce.
pub fn seal_config(key: &[u8], name: &AssetName, text: &[u8]) -> anyhow::Result<Vec<u8>> {
    let derived = derive_bytes(key, &[b"nonce", name.as_str().as_bytes(), text]);
    let nonce = std::array::from_fn(|at| derived.as_ref()[at]);
    let mut sealed = text.to_vec();
    make_cipher(key, name)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
        .map_err(|_| anyhow!("{name} cannot be sealed"))?;
    sealed.extend(nonce);
    Ok(sealed)
}

/// Decrypts the output of [`seal_config`]. Fails if the key or name is wrong, or the data were altered.
pub fn open_config(key: &[u8], name: &AssetName, sealed: &[u8]) -> anyhow::Result<Vec<u8>> {
    let cipher = make_cipher(key, name)?;
    let opened = sealed.split_last_chunk::<NONCE_LEN>().and_then(|(sealed, nonce)| {
        Some(
            cipher
                .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed.to_vec())
                .ok()?
                .to_vec(),
        )
    });
    opened.ok_or_else(|| anyhow!("{name} was not sealed by this key"))
}
