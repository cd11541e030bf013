//! The stored form of everything in the log, in snapshots and on the wire between nodes: one byte for the format, then
//! the value. Reads every format that a release ever wrote.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Answer, Rejection, State};
use crate::command::Proposal;
use crate::level::FeatureLevel;

/// The format of whatever an older release may have to read. Formats 1 and 2, which knew no move of a machine while it
/// runs, were never released.
const FIRST_FORMAT: u8 = FeatureLevel::FIRST.0;

/// Why stored bytes cannot be read.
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
        /// Its format.
        format: u8,
        /// What the decoder said.
        why: String,
    },
}

/// Any value in its stored form.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_with_format(FIRST_FORMAT, value)
}

fn encode_with_format<T: Serialize>(format: u8, value: &T) -> Vec<u8> {
    // Encoding plain data into memory cannot fail; should it ever, the empty value is refused by every reader.
    postcard::to_extend(value, vec![format]).unwrap_or_default()
}

/// Reads a value from its stored form.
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
        .map_err(|error| CodecError::Damaged { format, why: error.to_string() })?;
    Ok((format, value, left))
}

fn trailing_bytes_error(format: u8, left: &[u8]) -> CodecError {
    CodecError::Damaged { format, why: format!("{} bytes too many", left.len()) }
}

/// A proposal in its stored form: of the level that its command came with, so that an older release knows at once that
/// it is none of its own.
pub fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    encode_with_format(proposal.command.required_level().0, proposal)
}

/// The level of a stored proposal, if it came after the first: older releases cannot read it.
pub fn later_level(proposal: &[u8]) -> Option<FeatureLevel> {
    let level = FeatureLevel(*proposal.first()?);
    (level > FeatureLevel::FIRST && level <= FeatureLevel::NEWEST).then_some(level)
}

/// Reads a proposal; one that cannot be read is refused alike on every node of this release.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, Rejection> {
    decode(bytes).map_err(|error| match error {
        CodecError::Format(format) => Rejection::Unreadable { format: u32::from(format) },
        CodecError::Empty => Rejection::Unreadable { format: 0 },
        CodecError::Damaged { format, .. } => Rejection::Unreadable { format: u32::from(format) },
    })
}

/// An answer in its stored form.
pub fn encode_answer(answer: &Answer) -> Vec<u8> {
    encode(answer)
}

/// Reads an answer.
pub fn decode_answer(bytes: &[u8]) -> Result<Answer, CodecError> {
    decode(bytes)
}

/// What came after release 0.1, by the tag of its section. A tag is never given to anything else.
const LEVEL_SECTION: u32 = 1;
const RUNS_SECTION: u32 = 2;
const PURGES_SECTION: u32 = 3;
const TOKENS_SECTION: u32 = 4;
const SECRET_CHANGE_SECTION: u32 = 5;
const ENCRYPTION_SECTION: u32 = 6;
const ROLLOUTS_SECTION: u32 = 7;
const ON_FAILURE_SECTION: u32 = 8;
const GROUPS_SECTION: u32 = 9;
const BACKUPS_SECTION: u32 = 10;
const INCIDENT_SECTION: u32 = 11;
const SILENCES_SECTION: u32 = 12;
const JOBS_SECTION: u32 = 13;
const OPEN_RUNS_SECTION: u32 = 14;
const PAST_RUNS_SECTION: u32 = 15;
const FOLLOWERS_SECTION: u32 = 16;
const RUN_LIMITS_SECTION: u32 = 17;
const SESSIONS_SECTION: u32 = 18;
const CONFIGS_SECTION: u32 = 19;
const ARTIFACTS_SECTION: u32 = 20;
const DELEGATED_SECTION: u32 = 21;
const DATA_SECTION: u32 = 22;
const MAX_LOSS_SECTION: u32 = 23;

/// The whole of State in its stored form: as release 0.1 wrote it, then, as soon as anything is in use that it did not
/// know, a section for each such thing. Until then the way back to that release is open.
pub fn encode_state(state: &State) -> Vec<u8> {
    if state.level == FeatureLevel::FIRST {
        return encode(state);
    }
    let mut bytes = append_section(encode_with_format(state.level.0, state), LEVEL_SECTION, &state.level);
    if !state.runs.is_empty() {
        bytes = append_section(bytes, RUNS_SECTION, &state.runs);
    }
    if !state.purges.is_empty() {
        bytes = append_section(bytes, PURGES_SECTION, &state.purges);
    }
    if !state.tokens.is_empty() {
        bytes = append_section(bytes, TOKENS_SECTION, &state.tokens);
    }
    if state.secret_change.is_some() {
        bytes = append_section(bytes, SECRET_CHANGE_SECTION, &state.secret_change);
    }
    if state.requires_encryption {
        bytes = append_section(bytes, ENCRYPTION_SECTION, &true);
    }
    if state.level >= FeatureLevel(6) {
        bytes = append_section(bytes, ROLLOUTS_SECTION, &state.rollouts);
        bytes = append_section(bytes, ON_FAILURE_SECTION, &state.on_failure);
        bytes = append_section(bytes, GROUPS_SECTION, &state.groups);
        bytes = append_section(bytes, BACKUPS_SECTION, &state.backups);
        bytes = append_section(bytes, INCIDENT_SECTION, &state.incident);
        bytes = append_section(bytes, SILENCES_SECTION, &state.silences);
    }
    if state.level >= FeatureLevel(7) {
        bytes = append_section(bytes, JOBS_SECTION, &state.jobs);
        bytes = append_section(bytes, OPEN_RUNS_SECTION, &state.open_runs);
        bytes = append_section(bytes, PAST_RUNS_SECTION, &state.past_runs);
        bytes = append_section(bytes, FOLLOWERS_SECTION, &state.followers);
        bytes = append_section(bytes, RUN_LIMITS_SECTION, &state.run_limits);
        bytes = append_section(bytes, SESSIONS_SECTION, &state.sessions);
        bytes = append_section(bytes, CONFIGS_SECTION, &state.configs);
        bytes = append_section(bytes, ARTIFACTS_SECTION, &state.artifacts);
    }
    if !state.delegated.is_empty() {
        bytes = append_section(bytes, DELEGATED_SECTION, &state.delegated);
    }
    if state.records_data() {
        bytes = append_section(bytes, DATA_SECTION, &state.data);
        bytes = append_section(bytes, MAX_LOSS_SECTION, &state.max_loss);
    }
    bytes
}

/// Appends a section: its tag, its length and what it holds, so that each stands on its own.
fn append_section<T: Serialize>(bytes: Vec<u8>, tag: u32, value: &T) -> Vec<u8> {
    // As above: plain data into memory cannot fail, and what is cut off is refused.
    postcard::to_stdvec(value)
        .and_then(|section| postcard::to_extend(&(tag, section), bytes))
        .unwrap_or_default()
}

/// Reads the whole of State.
pub fn decode_state(bytes: &[u8]) -> Result<State, CodecError> {
    let (format, mut state, mut left) = decode_first::<State>(bytes)?;
    if format == FIRST_FORMAT {
        return if left.is_empty() { Ok(state) } else { Err(trailing_bytes_error(format, left)) };
    }
    let damaged = |error: postcard::Error| CodecError::Damaged { format, why: error.to_string() };
    while !left.is_empty() {
        let (tag, section): (u32, Vec<u8>);
        ((tag, section), left) = postcard::take_from_bytes(left).map_err(damaged)?;
        match tag {
            LEVEL_SECTION => state.level = postcard::from_bytes(&section).map_err(damaged)?,
            RUNS_SECTION => state.runs = postcard::from_bytes(&section).map_err(damaged)?,
            PURGES_SECTION => state.purges = postcard::from_bytes(&section).map_err(damaged)?,
            TOKENS_SECTION => state.tokens = postcard::from_bytes(&section).map_err(damaged)?,
            SECRET_CHANGE_SECTION => {
                state.secret_change = postcard::from_bytes(&section).map_err(damaged)?;
            }
            ENCRYPTION_SECTION => {
                state.requires_encryption = postcard::from_bytes(&section).map_err(damaged)?;
            }
            ROLLOUTS_SECTION => state.rollouts = postcard::from_bytes(&section).map_err(damaged)?,
            ON_FAILURE_SECTION => state.on_failure = postcard::from_bytes(&section).map_err(damaged)?,
            GROUPS_SECTION => state.groups = postcard::from_bytes(&section).map_err(damaged)?,
            INCIDENT_SECTION => state.incident = postcard::from_bytes(&section).map_err(damaged)?,
            SILENCES_SECTION => state.silences = postcard::from_bytes(&section).map_err(damaged)?,
            BACKUPS_SECTION => state.backups = postcard::from_bytes(&section).map_err(damaged)?,
            JOBS_SECTION => state.jobs = postcard::from_bytes(&section).map_err(damaged)?,
            OPEN_RUNS_SECTION => state.open_runs = postcard::from_bytes(&section).map_err(damaged)?,
            PAST_RUNS_SECTION => state.past_runs = postcard::from_bytes(&section).map_err(damaged)?,
            FOLLOWERS_SECTION => state.followers = postcard::from_bytes(&section).map_err(damaged)?,
            RUN_LIMITS_SECTION => state.run_limits = postcard::from_bytes(&section).map_err(damaged)?,
            SESSIONS_SECTION => state.sessions = postcard::from_bytes(&section).map_err(damaged)?,
            CONFIGS_SECTION => state.configs = postcard::from_bytes(&section).map_err(damaged)?,
            ARTIFACTS_SECTION => state.artifacts = postcard::from_bytes(&section).map_err(damaged)?,
            DELEGATED_SECTION => state.delegated = postcard::from_bytes(&section).map_err(damaged)?,
            DATA_SECTION => state.data = postcard::from_bytes(&section).map_err(damaged)?,
            MAX_LOSS_SECTION => state.max_loss = postcard::from_bytes(&section).map_err(damaged)?,
            _ => return Err(CodecError::Damaged { format, why: format!("section {tag} is not known") }),
        }
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_uses_nothing_new_is_stored_as_the_first_release_did() {
        let mut state = State::empty();
        assert_eq!(encode_state(&state), encode(&state));
        state.level = FeatureLevel(4);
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
