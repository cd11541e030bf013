//! Uses what came with release 0.2: files that are deployed whole, later keys of a service, and purges.

use quorate_state::command::Command;

use crate::writer::{Writer, parse, spec};

pub fn write(writer: &mut Writer) {
    let specs = vec![
        spec("name: db\nstate: {dir: data}\nrunbook: restore the newest dump"),
        spec("name: old\nstate: {dir: data}\nhealth: {tcp: {port: 80}, host: 10.0.0.1, min_uptime: 2s}"),
    ];
    writer.accept(Command::DeployServices { specs });
    writer.grant("db/0", "n1");
    writer.accept(Command::PurgeService { service: parse("old") });
}
