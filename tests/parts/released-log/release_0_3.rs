//! Uses what came with release 0.3: tokens, a change of the cluster's secret, and required encryption.

#[path = "release_0_2.rs"]
mod earlier;

use quorate_model::access::{NewToken, Role, SecretPhase, TokenPurpose};
use quorate_model::units::WallMs;
use quorate_state::command::Command;

use crate::writer::{NODES, Writer, admission, parse};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    writer.accept(Command::ChangeSecret { digest: [1; 32], sealed: vec![2; 48] });
    let begun = writer.state.revision;
    for phase in [SecretPhase::Accepting, SecretPhase::Switching] {
        writer.refuse(Command::EndOldSecret);
        for node in NODES {
            writer.accept(Command::ConfirmSecret { node: parse(node), begun, phase });
        }
    }
    writer.accept(Command::EndOldSecret);
    // A second change stays in progress, so that the snapshot holds one.
    writer.accept(Command::ChangeSecret { digest: [3; 32], sealed: vec![4; 48] });
    let begun = writer.state.revision;
    let phase = SecretPhase::Accepting;
    writer.accept(Command::ConfirmSecret { node: parse("n2"), begun, phase });

    let tokens = [
        ("ann", TokenPurpose::Calls(Role::Viewer), None),
        ("bob", TokenPurpose::Calls(Role::Operator), Some(WallMs(86_400_000))),
        ("eve", TokenPurpose::Calls(Role::Admin), None),
        ("gone", TokenPurpose::Joining(None), None),
        ("once", TokenPurpose::Joining(Some(1)), None),
    ];
    for ((name, purpose, ends_at), number) in tokens.into_iter().zip(1..) {
        let token = NewToken { digest: [number; 32], purpose, ends_at };
        writer.accept(Command::CreateToken { name: parse(name), token });
    }
    writer.accept(Command::RevokeToken { name: parse("gone") });
    writer.refuse(Command::AdmitByToken { digest: [4; 32], admission: admission("n4") });
    writer.accept(Command::AdmitByToken { digest: [5; 32], admission: admission("n4") });
    writer.refuse(Command::AdmitByToken { digest: [5; 32], admission: admission("n5") });
    writer.accept(Command::RequireEncryption { on: true });
}
