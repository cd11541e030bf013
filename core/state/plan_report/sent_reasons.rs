//! How a [`WaitReason`] is sent. Releases before 0.12 send and read only its sentence. No sentence is empty, so an empty
//! one announces that a [`TaggedReason`] follows.

use std::fmt;

use quorate_formats::sentences::read_divergence;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::WaitCause;
use super::reasons::{TaggedReason, WaitReason};

impl WaitCause {
    /// Tells the reasons of the kinds `operator` and `other` apart. A leader before 0.12 sends no tags.
    pub fn tag(&self) -> Option<&str> {
        let (Self::Operator(reason) | Self::Other(reason)) = self else { return None };
        match reason {
            WaitReason::WordedByLeader(_) => None,
            WaitReason::Tagged(TaggedReason::Worded(tag, _)) => {
                Some(tag.as_str()).filter(|tag| !tag.is_empty())
            }
            reason => Some(<&'static str>::from(reason)),
        }
    }

    /// Prepares the cause for a node of level 14 or later.
    pub fn add_tag(&mut self) {
        let tag = self.tag().unwrap_or_default().to_owned();
        let (Self::Operator(reason) | Self::Other(reason)) = self else { return };
        *reason = WaitReason::Tagged(match &*reason {
            WaitReason::Diverged(node, revision) => TaggedReason::Diverged(node.clone(), *revision),
            reason => TaggedReason::Worded(tag, reason.to_string()),
        });
    }

    /// Prepares the cause for an earlier node. A new leader passes on what it was sent, until it has made a plan.
    pub fn remove_tag(&mut self) {
        if let Self::Operator(reason @ WaitReason::Tagged(_)) | Self::Other(reason @ WaitReason::Tagged(_)) =
            self
        {
            *reason = WaitReason::WordedByLeader(reason.to_string());
        }
    }
}

impl Serialize for WaitReason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Tagged(tagged) => ("", tagged).serialize(serializer),
            _ => (self.to_string(),).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for WaitReason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, ReasonVisitor)
    }
}

struct ReasonVisitor;

impl<'de> Visitor<'de> for ReasonVisitor {
    type Value = WaitReason;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a reason to wait")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<WaitReason, A::Error> {
        let sentence: String = parts.next_element()?.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        if !sentence.is_empty() {
            return Ok(match read_divergence(&sentence) {
                Some((node, revision)) => WaitReason::Diverged(node, revision),
                None => WaitReason::WordedByLeader(sentence),
            });
        }
        Ok(match parts.next_element()?.ok_or_else(|| A::Error::invalid_length(1, &self))? {
            TaggedReason::Diverged(node, revision) => WaitReason::Diverged(node, revision),
            worded @ TaggedReason::Worded(..) => WaitReason::Tagged(worded),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_formats::sentences::describe_divergence;
    use quorate_model::ids::{NodeId, Revision};

    use super::*;

    #[test]
    fn an_older_node_gets_a_reason_as_its_sentence_and_a_divergence_is_read_back() {
        let node: NodeId = "n2".parse().unwrap();
        let reason = WaitReason::Rebooted(node.clone());
        let bytes = postcard::to_vec(&WaitCause::Other(reason.clone())).unwrap();
        assert_eq!(bytes, postcard::to_vec(&(14_u8, reason.to_string())).unwrap());
        let arrived: WaitCause = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(arrived, WaitCause::Other(WaitReason::WordedByLeader(reason.to_string())));

        let alarm = WaitCause::Operator(WaitReason::Diverged(node.clone(), Revision(40)));
        let bytes = postcard::to_vec(&alarm).unwrap();
        assert_eq!(bytes, postcard::to_vec(&(13_u8, describe_divergence(&node, Revision(40)))).unwrap());
        assert_eq!(postcard::from_bytes::<WaitCause>(&bytes).unwrap(), alarm);
    }

    #[test]
    fn a_tagged_reason_arrives_with_its_tag_and_its_sentence_is_not_read() {
        let node: NodeId = "n2".parse().unwrap();
        let diverged = WaitReason::Diverged(node.clone(), Revision(40));
        let lookalike = WaitReason::WordedByLeader(diverged.to_string());
        let sent = [WaitReason::Rebooted(node), diverged, lookalike].map(WaitCause::Operator);
        let mut tagged = sent.clone();
        tagged.iter_mut().for_each(WaitCause::add_tag);
        let arrived: [WaitCause; 3] = postcard::from_bytes(&postcard::to_vec(&tagged).unwrap()).unwrap();
        assert_eq!(arrived.each_ref().map(WaitCause::tag), [Some("rebooted"), Some("diverged"), None]);
        assert_eq!(arrived[1], sent[1]);
        assert_eq!(arrived.map(|cause| cause.to_string()), sent.map(|cause| cause.to_string()));
    }
}
