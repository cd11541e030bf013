//! Uses what came with release 0.6: the record of where data are, and services that an operator token deployed.

#[path = "release_0_5.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::data::MaxLoss;
use quorate_state::command::{Command, DataChange};

use crate::writer::{Writer, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    writer.accept(Command::SetMaxLoss(MaxLoss::Nothing));
    let mut ledger = spec("name: ledger\nstate: {dir: data, max_loss: 0s}");
    Arc::make_mut(&mut ledger).origin.restricted = true;
    writer.accept(Command::Deploy { spec: ledger });
    writer.grant("ledger/0", "n1");

    let generation = writer.state.current_token();
    let change = |change| Command::ChangeData(parse("ledger/0"), change);
    writer.accept(change(DataChange::Confirm { generation, base: None }));
    writer.refuse(change(DataChange::Confirm { generation, base: None }));
    writer.refuse(change(DataChange::Discover { node: parse("n2"), generation }));
    writer.refuse(change(DataChange::UseCopy { node: parse("n1"), generation }));
    writer.accept(change(DataChange::StartEmpty));
    writer.accept(change(DataChange::KeepCurrent));
    // Displaced data and a choice stay, so that the snapshot holds both.
    writer.accept(change(DataChange::Displace { node: parse("n2"), generation }));
    writer.accept(change(DataChange::UseCopy { node: parse("n2"), generation }));
}
