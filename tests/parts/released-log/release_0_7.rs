//! Uses what came with release 0.7: addresses, relations, automatic ports, holds and rebalancing.

#[path = "release_0_6.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::command::{Command, HoldChange, RebalanceStep};

use crate::writer::{Writer, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    for keys in [
        "name: disk\naddress: 10.0.0.50\nstop: {isolated_grace: 0s}",
        "name: share\nneeds: [disk]\nplacement: {with: disk}",
        "name: collector\nreplicas: every_node",
    ] {
        writer.accept(Command::Deploy { spec: spec(keys) });
    }
    let edge = "{name: edge, replicas: 2, address: 10.0.0.51, spec: {command: [run], ports: {http: auto}}}";
    let edge = parse_service(edge, &SpecDefaults::default()).expect("the file is valid");
    writer.accept(Command::Deploy { spec: Arc::new(edge) });
    writer.refuse(Command::Deploy { spec: spec("name: rival\naddress: 10.0.0.50") });
    writer.refuse(Command::Deploy { spec: spec("name: disk\nafter: [share]") });
    for slot in ["disk/0", "share/0", "edge/0", "edge.address/0"] {
        writer.grant(slot, "n1");
    }
    let hold = HoldChange::Begin { span: Millis(3_600_000), reason: "repair".to_owned() };
    writer.accept(Command::ChangeHold(parse("disk"), hold));
    writer.accept(Command::Rebalance(RebalanceStep::Begin(vec![parse("edge")])));
}
