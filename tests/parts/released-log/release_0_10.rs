//! Uses what came with release 0.10: `restart.move_after`, and a migration that ends because it is no longer needed.

#[path = "release_0_9.rs"]
mod earlier;

use quorate_state::Reply;
use quorate_state::command::{Command, OperationStep};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    for name in ["n12", "n13"] {
        writer.accept(Command::AdmitNode(admission(name)));
    }
    writer.accept(Command::Deploy { spec: spec("name: restless\nrestart: {move_after: 2}") });
    writer.grant("restless/0", "n12");
    let reply = writer.accept(Command::Migrate { slot: parse("restless/0"), to: None, parent: None });
    let Reply::Began(operation) = reply else { panic!("no migration began: {reply:?}") };
    writer.accept(Command::Advance { operation, from_step: 0, step: OperationStep::Finish });
}
