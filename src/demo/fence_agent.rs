//! The demo's fence agent: `off` kills a node with its guard and instances, and `status` checks whether any remain.
//!
//! Like a real fence device, it does not check whether the caller may fence; the cluster has decided that already.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::cleanup::{NodeProcessTree, describe_processes};

/// Shorter than the timeout of the fence method in the node's config file.
const KILL_TIMEOUT: Duration = Duration::from_secs(8);

/// Arguments of the demo's fence agent.
#[derive(Debug, Clone, clap::Args)]
pub struct FenceAgentArgs {
    /// The demo's directory
    #[arg(long)]
    dir: PathBuf,
    /// The node to fence
    #[arg(long)]
    node: String,
    /// What to do
    #[arg(value_enum)]
    action: FenceAgentAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FenceAgentAction {
    /// Kill the node's process, guard and instances
    Off,
    /// Report whether any of the node's processes still run
    Status,
}

/// Carries out the action and prints the result. The last line of `status` is `off` when nothing is left.
pub(super) fn run_fence_agent(args: &FenceAgentArgs) -> anyhow::Result<()> {
    let target = NodeProcessTree::new(&args.dir.canonicalize()?, &args.node);
    match args.action {
        FenceAgentAction::Off => {
            let count = target.kill_all(KILL_TIMEOUT).map_err(anyhow::Error::msg)?;
            println!("{}: {count} processes ended", args.node);
        }
        FenceAgentAction::Status => {
            let left = target.live_processes();
            if left.is_empty() {
                println!("off");
            } else {
                println!("{} runs: {}\non", args.node, describe_processes(&left));
            }
        }
    }
    Ok(())
}
