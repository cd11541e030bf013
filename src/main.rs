//! The `quorate` binary: a cluster node, the cockpit and the command line.

mod commands;

use std::process::ExitCode;

fn main() -> ExitCode {
    commands::run()
}
