//! `quorate demo`: real nodes as real processes on loopback, with services on them. Starts, controls and ends
//! them; however the demo ends, nothing of it is left.
//!
//! ```text
//! demo -- pipe --> nodes -- pipe --> guards -> instances     reaper: ends what is left once the pipe is closed
//!  |                 ^--- relay ---^      the links between the nodes, which can be cut
//!  ^-- control_socket -- demo ctl         fence_agent: each node's fence method
//! ```

mod cleanup;
mod control_actions;
mod control_commands;
mod control_socket;
mod demo_dir;
mod docker_leftovers;
mod end_signal;
mod fence_agent;
mod host_needs;
mod node_configs;
mod node_processes;
mod readiness;
mod reaper;
mod recovery_drill;
mod relay;
mod running_demo;
mod sample_services;
pub mod sample_workload;
mod scenario_status;
mod scenarios;
mod shop;
mod status;
mod taken_ports;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use futures::FutureExt;
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_host::local_discovery::default_demo_dir;
use quorate_host::progress::print_progress;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_tui::CockpitExit;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::scenarios::DemoScenario;
use crate::control_commands::{ControlArgs, ControlCommand};
use crate::end_signal::EndSignal;
use crate::node_configs::DemoFencing;
use crate::running_demo::{DemoOptions, RunningDemo};
use crate::scenario_status::ScenarioReporter;

/// The `fencing.delay` of a demo with a cockpit. Without a delay, an incident would be over before anyone could read it.
const WATCHED_FENCING_DELAY: &str = "20s";

/// Arguments of `quorate demo`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  quorate demo                          start three nodes and open the cockpit
  quorate demo --nodes 4 --headless     for scripts: one line of JSON once everything is healthy
  quorate demo --scenario split-brain   run a failure drill; `--scenario list` shows all drills
  quorate demo ctl cut n2               isolate n2 from the other nodes
  quorate demo ctl heal
  quorate demo ctl kill n2              simulate a crash with kill -9
  quorate demo ctl revive n2            undo whatever was done to n2")]
pub struct DemoArgs {
    #[command(flatten)]
    start: DemoStartArgs,
    #[command(subcommand)]
    then: Option<DemoCommand>,
}

#[derive(Debug, Clone, Args)]
struct DemoStartArgs {
    /// How many nodes [default: 3, or as many as the scenario needs]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// The demo's directory [default: under the account's state folder]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Run without the cockpit: print one line of JSON when everything is healthy, and keep running until stopped
    #[arg(long)]
    headless: bool,
    /// Add varying load, a second service with data, and a job [default unless --headless or --scenario is given]
    #[arg(long)]
    busy: bool,
    /// Start the cluster without the sample services
    #[arg(long)]
    without_services: bool,
    /// Skip the proxy that injects network faults; this is faster, but `demo ctl cut` will not work
    #[arg(long, conflicts_with = "scenario")]
    direct: bool,
    /// How fast failures are detected; `lan` and `fast` need an idle machine
    #[arg(long, default_value = "default", value_parser = ["default", "lan", "fast", "wan"])]
    profile: String,
    /// Run a guided failure drill with timed steps and real faults; `list` shows all scenarios
    #[arg(long, value_name = "NAME|FILE|list")]
    scenario: Option<String>,
}

#[derive(Debug, Subcommand)]
enum DemoCommand {
    /// Kill, freeze or restart nodes of a running demo; cut, delay or heal the links between them
    Ctl(ControlArgs),
    /// Act as the demo's fence device: kill a node with all its instances, or report whether it is off
    #[command(hide = true)]
    FenceAgent(fence_agent::FenceAgentArgs),
    /// Kill the processes that remain after a demo has ended
    #[command(hide = true)]
    Keeper {
        /// The demo's directory
        #[arg(long)]
        dir: PathBuf,
    },
}

/// Runs a demo until it is stopped, or runs a subcommand. `named` is the global data directory, if the command line or
/// the environment sets one.
pub fn run(args: DemoArgs, named: Option<PathBuf>, output: OutputFormat) -> Result<(), ApiError> {
    // Report the whole chain of causes, with the code of the `ApiError` in the chain if there is one.
    let failed = |error: anyhow::Error| {
        let code = error.downcast_ref::<ApiError>().map_or(ErrorCode::Failed, |cause| cause.code);
        ApiError::new(code, format!("{error:#}"), "")
    };
    match args.then {
        None if args.start.scenario.as_deref() == Some("list") => print_scenarios(output),
        None => build_runtime()
            .and_then(|runtime| runtime.block_on(run_demo(args.start, output).boxed_local()))
            .map_err(failed),
        Some(DemoCommand::Ctl(args)) => {
            let dir = args.dir.or(named).unwrap_or_else(default_demo_dir);
            build_runtime()
                .map_err(failed)?
                .block_on(run_control_command(&dir, &args.command, output).boxed_local())
        }
        Some(DemoCommand::FenceAgent(args)) => fence_agent::run_fence_agent(&args).map_err(failed),
        Some(DemoCommand::Keeper { dir }) => reaper::run_reaper(&dir).map_err(failed),
    }
}

fn build_runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

async fn run_control_command(
    dir: &Path,
    command: &ControlCommand,
    output: OutputFormat,
) -> Result<(), ApiError> {
    let reply = control_socket::send_request(&demo_dir::socket_file(dir), command).await?;
    let lines = match (output, reply.status) {
        (OutputFormat::Table, Some(status)) => status.describe_status(),
        (OutputFormat::Table, None) => reply.done,
        (OutputFormat::Json, Some(status)) => vec![serde_json::json!(status).to_string()],
        (OutputFormat::Json, None) => vec![serde_json::json!({ "done": reply.done }).to_string()],
    };
    print(&lines.iter().map(|line| format!("{line}\n")).collect::<String>())
}

fn print_scenarios(output: OutputFormat) -> Result<(), ApiError> {
    let all = DemoScenario::load_built_in().map_err(|error| ApiError::from_error(&error))?;
    match output {
        OutputFormat::Json => {
            let items = all.iter().map(|one| {
                serde_json::json!({ "name": one.name, "about": one.about, "nodes": one.nodes, "steps": one.steps.len() })
            });
            print_json(&serde_json::json!({ "items": items.collect::<Vec<_>>() }))
        }
        OutputFormat::Table => {
            let widest = all.iter().map(|one| one.name.len()).max().unwrap_or_default();
            print(&all.iter().map(|one| format!("{:widest$}  {}\n", one.name, one.about)).collect::<String>())
        }
    }
}

/// Runs a demo from its beginning to its end.
async fn run_demo(args: DemoStartArgs, output: OutputFormat) -> anyhow::Result<()> {
    host_needs::check_host()?;
    let scenario = args.scenario.as_deref().map(DemoScenario::load).transpose()?;
    if !args.headless {
        quorate_cockpit::attach::check_terminal()?;
    }
    let mut end_signal = EndSignal::watch_signals()?;
    let dir = args.dir.clone().unwrap_or_else(default_demo_dir);
    let has_tour = !args.headless && scenario.is_none();
    let options = DemoOptions {
        nodes: args.nodes.or(scenario.as_ref().map(|scenario| scenario.nodes)).unwrap_or(3),
        services: !args.without_services,
        is_busy: args.busy || has_tour,
        has_shop: has_tour && !args.without_services,
        direct: args.direct,
        fencing: match &scenario {
            Some(scenario) => scenario.fencing.clone(),
            None => {
                DemoFencing { auto: None, delay: (!args.headless).then(|| WATCHED_FENCING_DELAY.to_owned()) }
            }
        },
        profile: args.profile.clone(),
    };
    let mut draws = 0;
    loop {
        draws += 1;
        let attempt = async {
            let mut demo = RunningDemo::prepare(&dir, options.clone())?;
            let result = tokio::select! {
                result = start_and_serve(&args, scenario.as_ref(), output, &mut demo) => result,
                () = end_signal.wait_for_any() => Ok(()),
            };
            if !args.headless && !result.as_ref().is_err_and(taken_ports::is_port_taken) {
                let nodes = demo.dir().join("nodes");
                print_progress(&format!("ending the demo; its logs and data stay in {}", nodes.display()));
            }
            let ended = demo.shut_down().await;
            result.and(ended)
        };
        match attempt.await {
            Err(error) if draws < taken_ports::MAX_DRAWS && taken_ports::is_port_taken(&error) => {
                print_progress(
                    "another program took one of the demo's ports; starting again with other ports",
                );
            }
            result => return result,
        }
    }
}

/// Starts everything, then serves control commands. Returns when the cockpit exits; a headless demo serves until it
/// fails or is cancelled.
async fn start_and_serve(
    args: &DemoStartArgs,
    scenario: Option<&DemoScenario>,
    output: OutputFormat,
    demo: &mut RunningDemo,
) -> anyhow::Result<()> {
    if !args.headless {
        print_progress(&format!("starting the nodes in {}", demo.dir().display()));
    }
    let file = demo.start_and_wait().await?;
    let _shop_tasks = demo.start_shop()?;
    if let Some(scenario) = scenario {
        demo.start_scenario(scenario).await?;
    }
    let reporter = ScenarioReporter::new(args.headless, output);
    reporter.report_status(demo, &[]);
    let (sender, mut requests) = mpsc::channel(16);
    control_socket::open_socket(&demo_dir::socket_file(demo.dir()), sender.clone())?;
    let mut cockpit = if args.headless {
        let line = serde_json::to_string(&file)?;
        let mut out = std::io::stdout().lock();
        writeln!(out, "{line}").and_then(|()| out.flush()).context("cannot say that the demo is ready")?;
        AbortOnDropHandle::new(tokio::spawn(std::future::pending()))
    } else {
        let attach = demo.cockpit_attachment(sender, reporter.cockpit_line())?;
        AbortOnDropHandle::new(tokio::spawn(quorate_cockpit::run(attach)))
    };
    let mut last_failed = Vec::new();
    loop {
        let request = tokio::select! {
            request = requests.recv() => Some(request.context("the demo's control socket is closed")?),
            ended = &mut cockpit => return check_cockpit_end(ended?),
            () = wait_until(demo.next_step_time()) => None,
            // The cockpit's line counts down to the next step.
            () = sleep(Duration::from_secs(1)), if !args.headless && demo.next_step_time().is_some() => {
                reporter.report_status(demo, &last_failed);
                continue;
            }
        };
        let done = async {
            match request {
                Some((command, reply_sender)) => {
                    let was_paused = demo.is_paused();
                    // The caller may have disconnected; the command is executed regardless.
                    let _ = reply_sender.send(demo.run_command(&command).await);
                    (demo.is_paused() != was_paused).then(Vec::new)
                }
                None => Some(demo.take_step().await),
            }
        };
        let failed = tokio::select! {
            failed = done => failed,
            ended = &mut cockpit => return check_cockpit_end(ended?),
        };
        if let Some(failed) = failed {
            reporter.report_status(demo, &failed);
            last_failed = failed;
        }
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn check_cockpit_end(ended: anyhow::Result<CockpitExit>) -> anyhow::Result<()> {
    match ended? {
        CockpitExit::Left | CockpitExit::StopNode | CockpitExit::Stopped | CockpitExit::TerminalFailed(_) => {
            Ok(())
        }
        CockpitExit::Panicked(why) => anyhow::bail!("the cockpit crashed: {why}"),
    }
}
