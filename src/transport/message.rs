//! The encoding of messages between nodes: one version byte, then postcard. A message of an unknown version or form is
//! an error, never a panic.

use quorate_model::encoding::{append_encoded, describe_damage};
use serde::Serialize;
use serde::de::DeserializeOwned;

const PROTOCOL_VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Another release wrote it.
    #[error("message of version {0} is not known to this release; upgrade this node")]
    UnknownVersion(u8),
    /// It is empty, cut off or damaged.
    #[error("message cannot be read: {0}")]
    Damaged(String),
}

pub fn encode_message<T: Serialize>(message: &T) -> Vec<u8> {
    // Plain data into memory: postcard cannot fail on it. An empty message would be refused as damaged.
    append_encoded(vec![PROTOCOL_VERSION], message).unwrap_or_default()
}

pub fn decode_message<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        None => Err(DecodeError::Damaged("it is empty".to_owned())),
        Some((&PROTOCOL_VERSION, body)) => postcard::from_bytes(body)
            .map_err(|error| DecodeError::Damaged(describe_damage(&error).to_owned())),
        Some((&version, _)) => Err(DecodeError::UnknownVersion(version)),
    }
}
