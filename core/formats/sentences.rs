//! Sentences that are the only record of a fact, each with its writer beside its reader.
//!
//! They lie in State, in the audit trail or in messages between nodes, where every release writes and reads the same
//! words. So the words never change, and no other module spells them.

use quorate_model::ids::{NodeId, Revision, TokenName, Version};
use quorate_model::level::REJOIN_REMEDY;
use quorate_model::units::Millis;

const REVOCATION: &str = "revoke token ";
const ROLLBACK: &str = " was rolled back: ";
const REQUEST: &str = " asked for it";
const DIVERGED: &str = "DIVERGED STATE: at revision ";
const FENCING_DELAY: &str = " is fenced after fencing.delay ";
const DECLARED_LOST: &str = " was declared lost: ";
const UPTIME_WAIT: &str = "it counts as healthy once it has run for ";
const NAMESAKE: &str = " is alive with another data directory";

/// The words of a sentence without their punctuation. A node or an instance that it names is one of them.
pub fn list_words(sentence: &str) -> impl Iterator<Item = &str> {
    sentence.split(|c: char| c.is_whitespace() || matches!(c, ',' | ':' | ';' | '(' | ')'))
}

/// What a node reports of an instance that lacks only its minimum uptime to be healthy.
pub fn describe_uptime_wait(min_uptime: Millis) -> String {
    format!("{UPTIME_WAIT}{}", min_uptime.format_rounded())
}

pub fn is_uptime_wait(detail: &str) -> bool {
    detail.starts_with(UPTIME_WAIT)
}

/// The audit trail's words for the revocation of a token.
pub fn describe_revocation(name: &TokenName) -> String {
    format!("{REVOCATION}{name}")
}

/// The name of the token, if these words of the audit trail revoke one.
pub fn read_revoked_token(words: &str) -> Option<&str> {
    words.strip_prefix(REVOCATION)
}

pub fn describe_rollback(version: Version, because: &str) -> String {
    format!("version {version}{ROLLBACK}{because}")
}

/// Rewords the sentence of a rollback that has ended without replacing all instances. The result is shown, never stored.
pub fn describe_unfinished_rollback(sentence: &str) -> Option<String> {
    let (version, because) = sentence.split_once(ROLLBACK)?;
    Some(format!("the rollback of {version} did not finish; its reason was: {because}"))
}

/// The reason in the sentence of a rollback.
pub fn read_rollback_reason(sentence: &str) -> Option<&str> {
    sentence.split_once(ROLLBACK).map(|(_, because)| because)
}

/// The reason in the sentence of a rollback, if it was this version that was rolled back.
pub fn read_rollback_reason_of(sentence: &str, version: Version) -> Option<&str> {
    sentence.strip_prefix(describe_rollback(version, "").as_str())
}

/// The reason for a rollback that an operator wanted.
pub fn describe_request(operator: &str) -> String {
    format!("{operator}{REQUEST}")
}

/// True if this reason for a rollback is an operator's request, and not a failure.
pub fn is_request(because: &str) -> bool {
    because.ends_with(REQUEST)
}

/// Says that a lost node is fenced only after a delay.
pub fn describe_fencing_delay(node: &NodeId, delay: Millis) -> String {
    format!("{node}{FENCING_DELAY}{delay}")
}

pub fn describe_declared_loss(node: &NodeId, because: &str) -> String {
    format!("when {node}{DECLARED_LOST}{because}")
}

/// True if this reason in a view tells of the past or the future of a node, and not of its present.
pub fn is_dated_reason(reason: &str) -> bool {
    reason.contains(DECLARED_LOST) || reason.contains(FENCING_DELAY)
}

/// The waiting line for a node whose State differs from that of the others. A waiting line is used because every release
/// forwards those.
pub fn describe_divergence(node: &NodeId, revision: Revision) -> String {
    format!(
        "{DIVERGED}{revision} the State of {node} is not that of the others. What runs there runs on; {REJOIN_REMEDY}"
    )
}

pub fn read_divergence(sentence: &str) -> Option<(NodeId, Revision)> {
    let (revision, rest) = sentence.strip_prefix(DIVERGED)?.split_once(" the State of ")?;
    let (node, _) = rest.split_once(' ')?;
    Some((node.parse().ok()?, Revision(revision.parse().ok()?)))
}

/// Why a node is not admitted while another of its name is alive.
pub fn describe_namesake(node: &NodeId) -> String {
    format!("node {node}{NAMESAKE}")
}

/// True if this refusal says that another node of the same name is alive.
pub fn is_about_namesake(refusal: &str) -> bool {
    refusal.contains(NAMESAKE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_read_back() {
        let words = describe_revocation(&"bob".parse().unwrap());
        assert_eq!(words, "revoke token bob");
        assert_eq!(read_revoked_token(&words), Some("bob"));
        assert_eq!(read_revoked_token("create token bob (join)"), None);
    }

    #[test]
    fn a_rollback_and_its_reason_are_read_back() {
        let request = describe_request("alice");
        assert!(is_request(&request) && !is_request("ended with code 1"));
        let sentence = describe_rollback(Version(2), &request);
        assert_eq!(sentence, "version 2 was rolled back: alice asked for it");
        assert_eq!(read_rollback_reason(&sentence), Some(request.as_str()));
        assert_eq!(read_rollback_reason_of(&sentence, Version(2)), Some(request.as_str()));
        assert_eq!(read_rollback_reason_of(&sentence, Version(3)), None);
    }

    #[test]
    fn the_sentences_about_nodes_are_read_back() {
        let node: NodeId = "n4".parse().unwrap();
        let detail = describe_fencing_delay(&node, Millis(12_000));
        assert_eq!(detail, "n4 is fenced after fencing.delay 12s");
        let loss = describe_declared_loss(&node, "it is silent");
        assert_eq!(loss, "when n4 was declared lost: it is silent");
        assert!(is_dated_reason(&detail) && is_dated_reason(&loss));
        let alarm = describe_divergence(&node, Revision(40));
        assert!(
            alarm.starts_with("DIVERGED STATE: at revision 40 the State of n4 is not that of the others. ")
        );
        assert_eq!(read_divergence(&alarm), Some((node.clone(), Revision(40))));
        let refusal = describe_namesake(&node);
        assert_eq!(refusal, "node n4 is alive with another data directory");
        assert!(is_about_namesake(&refusal));
    }
}
