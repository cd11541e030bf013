//! What the binary encodings on disk and between nodes share. They all use postcard.

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;

pub type WriteError = SerializerError<Infallible, Infallible>;
pub type ReadError = DeserializerError<UnexpectedEnd, Infallible>;

/// Returns `bytes` followed by the encoded value. `postcard::to_extend` would copy byte by byte in a build without
/// optimisation.
pub fn append_encoded<T: Serialize + ?Sized>(bytes: Vec<u8>, value: &T) -> Result<Vec<u8>, WriteError> {
    postcard::serialize_with_flavor(value, bytes)
}

/// Says what is wrong with the bytes. postcard's own messages are only names, such as "Pop".
pub fn describe_damage(error: &ReadError) -> &'static str {
    match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => "it ends too early",
        DeserializerError::Decode(DecodeError::BadVarint) => "it has an invalid number",
        DeserializerError::Decode(DecodeError::BadUtf8 | DecodeError::BadChar) => "it has invalid text",
        _ => "it has a value that this release does not know",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_follows_the_bytes_that_are_there() {
        assert_eq!(append_encoded(vec![7], &(300_u32, "db")).unwrap(), [7, 0xac, 0x02, 2, b'd', b'b']);
    }

    #[test]
    fn damage_is_described_in_words() {
        let describe = |bytes| describe_damage(&postcard::from_bytes::<(bool, String)>(bytes).unwrap_err());
        assert_eq!(describe(&[1, 2, b'd']), "it ends too early");
        assert_eq!(describe(&[1, 1, 0xff]), "it has invalid text");
        assert_eq!(describe(&[2, 0]), "it has a value that this release does not know");
    }
}
