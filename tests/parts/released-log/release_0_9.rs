//! Uses what came with release 0.9: orderly shutdowns, clones of a host, and the restart of one member.

#[path = "release_0_8.rs"]
mod earlier;

use quorate_model::ids::BootId;
use quorate_state::command::{CloneChange, Command, PrimaryChange};
use quorate_state::{CloneSign, SecondHost, ShutdownPhase};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    for name in ["n10", "n11"] {
        writer.accept(Command::AdmitNode(admission(name)));
    }
    write_member_restart(writer);
    write_clones(writer);
    write_shutdown(writer);
}

fn write_member_restart(writer: &mut Writer) {
    let keys =
        "name: stock\nreplicas: 2\nstate: {dir: data, shared: [/mnt/stock]}\nprimary: {hooks: [./hooks]}";
    writer.accept(Command::Deploy { spec: spec(keys) });
    writer.grant("stock/0", "n10");
    let restart = |ordinal| Command::ChangePrimary(parse("stock"), PrimaryChange::RestartMember(ordinal));
    writer.accept(restart(0));
    writer.refuse(restart(1));
}

fn write_clones(writer: &mut Writer) {
    let hear = |boot: &str, sign| {
        let host = SecondHost { boot: BootId(boot.to_owned()), address: Some("10.0.0.99".to_owned()), sign };
        Command::ChangeClones(parse("n10"), CloneChange::Heard(host))
    };
    writer.accept(hear("first clone", CloneSign::OtherHardware));
    writer.accept(Command::ChangeClones(parse("n10"), CloneChange::Gone));
    // This doubt stays open, so that the snapshot holds one.
    writer.accept(hear("second clone", CloneSign::HeardInTurn));
}

fn write_shutdown(writer: &mut Writer) {
    let node = admission("n11");
    for phase in [ShutdownPhase::HandingOver, ShutdownPhase::Stopping] {
        let mut facts = node.facts.clone();
        facts.shutdown = Some((phase, node.boot.clone()));
        writer.accept(Command::UpdateNode(facts));
    }
    let node = node.facts.node;
    let lease_epoch = writer.state.nodes.get(&node).expect("it is a member").lease_epoch;
    writer.accept(Command::MarkLost { node, lease_epoch, because: vec!["it is silent".to_owned()] });
}
