//! Tests that a token is issued once, is valid for the lifetime that it was created with, and ends when it is revoked.
//! Also tests the rotation of the secret while it is in use.

use quorate_model::access::{NewToken, Role, TokenPurpose};
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;

use super::testkit::{Cluster, admission, asked, facts};
use crate::command::{Command, Proposal};
use crate::{Reply, SecretPhase, codec};

fn create(name: &str, digest: u8, purpose: TokenPurpose, ends_at: Option<u64>) -> Command {
    let token = NewToken { digest: [digest; 32], purpose, ends_at: ends_at.map(WallMs) };
    Command::CreateToken { name: name.parse().unwrap(), token }
}

fn join(digest: u8, node: &str) -> Command {
    Command::AdmitByToken { digest: [digest; 32], admission: admission(node) }
}

#[test]
fn a_name_stands_for_one_token_until_it_is_revoked() {
    let mut c = Cluster::of(&["n1"]);
    let viewer = TokenPurpose::Calls(Role::Viewer);
    c.ok(create("ci", 1, viewer, None));
    assert_eq!(c.state.level, FeatureLevel::V0_3);
    assert_eq!(c.ok(create("ci", 1, viewer, None)), Reply::Unchanged, "the answer was lost");
    assert!(c.refused(create("ci", 2, viewer, None)).contains("there is a token ci"));
    assert_eq!(codec::decode_state(&codec::encode_state(&c.state)).unwrap(), c.state);
    let (name, token) = c.state.find_token(&[1; 32]).unwrap();
    assert_eq!((name.as_str(), token.created_by.as_str()), ("ci", "alice (cli@n1)"));
    c.ok(Command::RevokeToken { name: "ci".parse().unwrap() });
    assert!(c.state.find_token(&[1; 32]).is_none());
    assert!(c.refused(Command::RevokeToken { name: "ci".parse().unwrap() }).contains("no token"));
}

#[test]
fn a_token_whose_time_is_long_over_is_forgotten_with_the_next() {
    let mut c = Cluster::of(&["n1"]);
    let viewer = TokenPurpose::Calls(Role::Viewer);
    let week = 7 * 24 * 3_600_000;
    c.ok(create("old", 1, viewer, Some(5_000)));
    for (digest, at, is_kept) in [(2, 4_999 + week, true), (3, 5_000 + week, false)] {
        let next = asked(create(&format!("new{digest}"), digest, viewer, None));
        c.propose(Proposal { proposed_at: WallMs(at), ..next }).result.unwrap();
        assert_eq!(c.state.find_token(&[1; 32]).is_some(), is_kept, "at {at}");
    }
}

#[test]
fn a_join_token_serves_as_many_nodes_as_it_was_made_for() {
    let mut c = Cluster::of(&["n1"]);
    c.ok(create("join", 1, TokenPurpose::Joining(Some(1)), None));
    let admitted = c.ok(join(1, "n2"));
    assert_eq!(c.ok(join(1, "n2")), admitted, "the answer was lost");
    assert!(c.refused(join(1, "n3")).contains("has served"));
    assert!(c.refused(join(7, "n3")).contains("was revoked"));
    c.ok(create("ci", 3, TokenPurpose::Calls(Role::Admin), None));
    assert!(c.refused(join(3, "n3")).contains("is for calls"));
    c.ok(create("any", 2, TokenPurpose::Joining(None), None));
    c.ok(join(2, "n3"));
    c.ok(join(2, "n4"));
    assert_eq!(c.state.nodes.len(), 4);
}

#[test]
fn the_secret_changes_step_by_step_and_waits_for_every_node() {
    let mut c = Cluster::of(&["n1", "n2"]);
    let begin = |digest| Command::ChangeSecret { digest: [digest; 32], sealed: vec![1, 2, 3] };
    c.ok(begin(1));
    let begun = c.state.revision;
    assert_eq!(c.ok(begin(1)), Reply::Unchanged);
    assert!(c.refused(begin(2)).contains("is not over"));
    let confirm = |node: &str, phase| Command::ConfirmSecret { node: node.parse().unwrap(), begun, phase };
    let phase = |c: &Cluster| c.state.secret_change.as_ref().map(|change| change.phase);
    c.ok(confirm("n1", SecretPhase::Accepting));
    assert_eq!(phase(&c), Some(SecretPhase::Accepting), "n2 does not take it yet");
    assert!(c.refused(confirm("n2", SecretPhase::Switching)).contains("look again"));
    c.ok(confirm("n2", SecretPhase::Accepting));
    assert_eq!(phase(&c), Some(SecretPhase::Switching));
    assert!(c.refused(Command::EndOldSecret).contains("not every node"));
    c.ok(confirm("n1", SecretPhase::Switching));
    assert_eq!(codec::decode_state(&codec::encode_state(&c.state)).unwrap(), c.state);
    // The rotation does not wait for a node that was removed.
    c.ok(Command::Leave { node: "n2".parse().unwrap() });
    c.ok(Command::RemoveNode { node: "n2".parse().unwrap() });
    assert_eq!(phase(&c), Some(SecretPhase::Switched));
    c.ok(Command::EndOldSecret);
    assert_eq!(phase(&c), None);
}

#[test]
fn callers_without_tls_are_turned_away_only_once_there_are_none() {
    let mut c = Cluster::of(&["n1"]);
    let say = |c: &mut Cluster, callers: &str| {
        let mut facts = facts("n1");
        facts.plain_callers = (!callers.is_empty()).then(|| callers.to_owned());
        c.ok(Command::UpdateNode(facts));
    };
    c.ok(Command::RequireEncryption { on: false });
    say(&mut c, "10.0.0.9");
    let refused = c.refused(Command::RequireEncryption { on: true });
    assert!(refused.contains("10.0.0.9 called n1 without TLS"), "{refused}");
    say(&mut c, "");
    c.ok(Command::RequireEncryption { on: true });
    assert!(codec::decode_state(&codec::encode_state(&c.state)).unwrap().requires_encryption);
    assert_eq!(c.ok(Command::RequireEncryption { on: true }), Reply::Unchanged);
}
