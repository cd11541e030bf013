//! The stored form of everything in the log, in snapshots and on the wire between nodes: one byte for the format, then
//! the value. Reads every format that a release ever wrote.

use quorate_model::encoding::{append_encoded, describe_damage};
use quorate_model::level::FeatureLevel;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Answer, Rejection, State};
use crate::command::Proposal;
use crate::sections::{FirstFields, SECTIONS};

/// The format of whatever an older release may have to read. Formats 1 and 2, which knew no move of a machine while it
/// runs, were never released.
const FIRST_FORMAT: u8 = FeatureLevel::FIRST.0;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Not a byte.
    #[error("stored value is empty; the file or message is damaged")]
    Empty,
    /// Written by a newer release.
    #[error(
        "stored value of format {0} is not known to this release, which knows {newest}; use the one that wrote it, or a later one",
        newest = FeatureLevel::NEWEST
    )]
    Format(u8),
    /// Known format, broken contents.
    #[error("stored value of format {format} is damaged: {why}")]
    Damaged {
        format: u8,
        /// What the decoder said.
        why: String,
    },
}

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_with_format(FIRST_FORMAT, value)
}

fn encode_with_format<T: Serialize>(format: u8, value: &T) -> Vec<u8> {
    // Encoding plain data into memory cannot fail; should it ever, the empty value is refused by every reader.
    append_encoded(vec![format], value).unwrap_or_default()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (format, value, left) = decode_first(bytes)?;
    if left.is_empty() { Ok(value) } else { Err(trailing_bytes_error(format, left)) }
}

/// Reads the value that the bytes begin with; gives its format and what follows.
fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(u8, T, &[u8]), CodecError> {
    let (&format, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if !(FIRST_FORMAT..=FeatureLevel::NEWEST.0).contains(&format) {
        return Err(CodecError::Format(format));
    }
    let (value, left) = postcard::take_from_bytes(rest)
        .map_err(|error| CodecError::Damaged { format, why: describe_damage(&error).to_owned() })?;
    Ok((format, value, left))
}

fn trailing_bytes_error(format: u8, left: &[u8]) -> CodecError {
    CodecError::Damaged { format, why: format!("{} bytes too many", left.len()) }
}

/// A proposal in its stored form: of the level that its command requires, so that an older release knows at once that
/// it is none of its own.
pub fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    encode_with_format(proposal.command.required_level().0, proposal)
}

/// Reads a proposal; one that cannot be read is refused alike on every node of this release.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, Rejection> {
    decode(bytes).map_err(|error| match error {
        CodecError::Format(format) => Rejection::Unreadable { format: u32::from(format) },
        CodecError::Empty => Rejection::Unreadable { format: 0 },
        CodecError::Damaged { format, .. } => Rejection::Unreadable { format: u32::from(format) },
    })
}

pub fn encode_answer(answer: &Answer) -> Vec<u8> {
    encode(answer)
}

pub fn decode_answer(bytes: &[u8]) -> Result<Answer, CodecError> {
    decode(bytes)
}

/// Encodes the whole of State: first the fields of release 0.1, then the sections. A State at
/// the first level has no sections, so release 0.1 can still read it.
pub fn encode_state(state: &State) -> Vec<u8> {
    let first_fields = encode_with_format(state.level.0, &FirstFields(state));
    SECTIONS.iter().filter(|section| (section.is_written)(state)).fold(first_fields, |bytes, section| {
        // Each section has its tag and its length, so that it can be read on its own.
        (section.encode)(state)
            .and_then(|body| append_encoded(bytes, &(section.tag, body)))
            .unwrap_or_default()
    })
}

pub fn decode_state(bytes: &[u8]) -> Result<State, CodecError> {
    let (format, FirstFields(mut state), mut left) = decode_first::<FirstFields<State>>(bytes)?;
    if format == FIRST_FORMAT {
        return if left.is_empty() { Ok(state) } else { Err(trailing_bytes_error(format, left)) };
    }
    let damaged = |error| CodecError::Damaged { format, why: describe_damage(&error).to_owned() };
    while !left.is_empty() {
        let ((tag, body), rest): ((u32, Vec<u8>), _) = postcard::take_from_bytes(left).map_err(damaged)?;
        let unknown = || CodecError::Damaged { format, why: format!("section {tag} is not known") };
        let section = SECTIONS.iter().find(|section| section.tag == tag).ok_or_else(unknown)?;
        (section.decode)(&mut state, &body).map_err(damaged)?;
        left = rest;
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_uses_nothing_new_is_stored_as_the_first_release_did() {
        let mut state = State::empty();
        assert_eq!(encode_state(&state), encode(&FirstFields(&state)));
        state.level = FeatureLevel::V0_2;
        let bytes = encode_state(&state);
        assert_eq!(bytes[0], 4);
        assert_eq!(decode_state(&bytes).unwrap(), state);
        assert_ne!(state.hash(), State::empty().hash());
        // Cut off within a section, or of a level to come.
        assert!(decode_state(&bytes[..bytes.len() - 1]).is_err());
        let later = FeatureLevel::NEWEST.0 + 1;
        assert_eq!(decode_state(&[later, 0]), Err(CodecError::Format(later)));
    }
}
