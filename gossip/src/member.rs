//! A member as a program sees it, and filters over members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::coordinate::Coordinate;
use crate::error::{GossipError, check_size};
use crate::limits::{MAX_NAME_BYTES, MAX_TAG_BYTES};

/// What a member says of itself.
pub type MemberTags = BTreeMap<String, String>;

/// What one member believes of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStatus {
    /// It answers.
    Alive,
    /// It did not answer somebody, and has not objected yet.
    Suspect,
    /// It did not object in time.
    Failed,
    /// It said goodbye, or somebody did so for it.
    Left,
}

impl MemberStatus {
    /// Does it count as a member: alive or suspect?
    pub fn is_active(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// In small letters.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }
}

/// A member, as another one knows it.
#[derive(Debug, Clone, PartialEq)]
pub struct GossipMember {
    /// Its name.
    pub name: String,
    /// Where it is reached.
    pub address: SocketAddr,
    /// What it says of itself.
    pub tags: MemberTags,
    /// What is believed of it.
    pub status: MemberStatus,
    /// For how long it has had this status.
    pub status_age: Duration,
    /// If it is suspect or has failed: who got no answer from it, the first one first.
    pub accusers: Vec<String>,
    /// Its place in the network, once it has told it.
    pub coordinate: Option<Coordinate>,
}

/// Which members are meant. An empty filter means all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MemberFilter {
    /// Patterns, of which one has to match the name. See [`is_pattern_match`].
    pub names: Vec<String>,
    /// Keys with a pattern each. The member has to have all these tags, and each value has to match.
    pub tags: MemberTags,
}

impl MemberFilter {
    /// Is this member meant?
    pub fn is_match(&self, name: &str, tags: &MemberTags) -> bool {
        let has_tag = |(key, pattern): (&String, &String)| {
            tags.get(key).is_some_and(|value| is_pattern_match(pattern, value))
        };
        (self.names.is_empty() || self.names.iter().any(|pattern| is_pattern_match(pattern, name)))
            && self.tags.iter().all(has_tag)
    }
}

/// Does the whole text match? `*` stands for any characters, and `|` separates alternatives.
pub fn is_pattern_match(pattern: &str, text: &str) -> bool {
    pattern.split('|').any(|alternative| {
        let Some((head, tail)) = alternative.split_once('*') else { return alternative == text };
        let (middle, end) = tail.rsplit_once('*').unwrap_or(("", tail));
        let inner = text.strip_prefix(head).and_then(|rest| rest.strip_suffix(end));
        middle.split('*').fold(inner, |rest, part| Some(rest?.split_once(part)?.1)).is_some()
    })
}

/// Names end up in variables, logs and terminals, so they hold nothing that means something there.
pub(crate) fn check_name(name: &str) -> Result<(), GossipError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_plain) {
        Ok(())
    } else {
        Err(GossipError::BadName(name.chars().take(MAX_NAME_BYTES + 1).collect()))
    }
}

pub(crate) fn check_tags(tags: &MemberTags) -> Result<(), GossipError> {
    for (key, value) in tags {
        check_name(key)?;
        if value.chars().any(char::is_control) {
            return Err(GossipError::BadTag(key.clone()));
        }
    }
    let size = tags.iter().map(|(key, value)| key.len() + value.len() + 2).sum();
    check_size("the bytes of all tags", size, MAX_TAG_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_whole_text() {
        for (pattern, text) in [
            ("web", "web"),
            ("web*", "web-1"),
            ("*", ""),
            ("db|web", "web"),
            ("a*b*c", "a-b-b-c"),
            ("*-1", "x-1"),
        ] {
            assert!(is_pattern_match(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in
            [("web", "web-1"), ("ab*ba", "aba"), ("a*b*c", "a-c"), ("", "x"), ("w.b", "web")]
        {
            assert!(!is_pattern_match(pattern, text), "{pattern} {text}");
        }
    }
}
