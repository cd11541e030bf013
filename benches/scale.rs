//! `cargo bench`: what plan, apply, reconcile and view take at 100, 300 and 1,000 nodes, as `quorate bench scale` has it.

use clap::Parser;
use quorate::bench::{self, BenchCommand, BenchScaleArgs};
use quorate::output_format::OutputFormat;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    sizes: BenchScaleArgs,
    /// Given by `cargo bench`, and not by `cargo test`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<()> {
    if !std::env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    bench::run(BenchCommand::Scale(Arguments::parse().sizes), OutputFormat::Table)
}
