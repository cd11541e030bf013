//! `cargo bench`: frames, answers to keys and idle bytes of the cockpit, as `quorate bench cockpit` has them.

use clap::Parser;
use quorate::bench::{self, BenchCockpitArgs, BenchCommand};
use quorate::output_format::OutputFormat;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    cockpit: BenchCockpitArgs,
    /// Given by `cargo bench`, and not by `cargo test`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<()> {
    if !std::env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    let mut cockpit = Arguments::parse().cockpit;
    cockpit.program.get_or_insert(env!("CARGO_BIN_EXE_quorate").into());
    bench::run(BenchCommand::Cockpit(cockpit), OutputFormat::Table)
}
