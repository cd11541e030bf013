//! `quorate bench`: benchmarks of the key-value store, failover, instance starts, idle nodes, large clusters and more.
//!
//! Machines are noisy. Where a benchmark compares Quorate with a peer, both are therefore measured in the same run, and
//! the ratio is the meaningful result.

mod agents;
mod catalogue;
mod cockpit;
mod cockpit_terminal;
mod cpu_meter;
mod deploys;
mod etcd;
mod failover;
mod gossip;
mod history;
mod idle;
mod jobs;
mod lists;
mod load;
mod model_cluster;
mod moves;
mod nomad;
mod peer;
mod played_cluster;
mod private_folder;
mod processes;
mod quorate_cluster;
mod report;
mod scale;
mod small_files;
mod start;
mod trend_week;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand, ValueEnum};
use futures::FutureExt;
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_host::progress::print_progress;
use quorate_model::units::Millis;
use quorate_state::limits;
use serde::Serialize;

pub use self::agents::BenchCellArgs;
pub use self::catalogue::BenchCatalogueArgs;
pub use self::cockpit::BenchCockpitArgs;
pub use self::deploys::BenchDeployArgs;
pub use self::gossip::BenchGossipArgs;
pub use self::history::BenchHistoryArgs;
pub use self::jobs::BenchJobsArgs;
pub use self::lists::BenchListsArgs;
use self::load::{KvCall, LoadRound};
pub use self::moves::BenchMoveArgs;
use self::peer::{PeerArgs, PeerCluster};
use self::quorate_cluster::{ClusterProgram, QuorateCluster};
use self::report::{BenchTarget, KvReport};

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure durable puts and linearizable reads against three nodes on loopback
    Kv(KvArgs),
    /// Measure the time from killing the leader to the next committed write, on three nodes on loopback
    Failover(FailoverArgs),
    /// Measure how long an instance takes to start, both directly on the engine and through a cluster
    Start(BenchStartArgs),
    /// Measure the downtime of a migration, and compare it with an incremental rsync of the same data
    Move(BenchMoveArgs),
    /// Measure the cost of the leader's decisions as a cluster grows, without real nodes
    Scale(BenchScaleArgs),
    /// Measure placement time and the leader's traffic, with three real nodes and many simulated ones
    Cluster(BenchClusterArgs),
    /// Measure placement, failover and the leader's load, with three real voters and many simulated agents
    Cell(BenchCellArgs),
    /// Measure the CPU usage of three idle nodes
    Idle(IdleArgs),
    /// Measure the cockpit's drawing time, its response to keys, and its output while idle
    Cockpit(BenchCockpitArgs),
    /// Measure the recorded history: its cost, its size, and the time to jump to a past view
    History(BenchHistoryArgs),
    /// Measure how late job runs start, under load and when the leader is killed
    Jobs(BenchJobsArgs),
    /// Measure how long a catalogue change takes to reach many watchers
    Catalogue(BenchCatalogueArgs),
    /// Measure how soon gossip members learn of a crash, join or event, and their resource use while idle
    Gossip(BenchGossipArgs),
    /// Measure the time and memory of `nodes`, `why` and a filtered list as the number of services grows
    Lists(BenchListsArgs),
    /// Measure deploys of one and of many instances, memory and failover, optionally beside Nomad
    Deploy(BenchDeployArgs),
}

/// Arguments of `quorate bench cluster`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench cluster
  quorate bench cluster --instances 500 --time 0s")]
pub struct BenchClusterArgs {
    /// Timing profile of the nodes: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// Number of simulated nodes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: u16,
    /// Instances per simulated node
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=500))]
    instances: u16,
    /// How long to count the leader's traffic; 0s measures only placement
    #[arg(long, default_value = "10s", value_name = "TIME")]
    time: Millis,
    /// Measure another build of Quorate
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// How to measure idle nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench idle --peer etcd
  quorate bench idle --instances 100 --peer-program ./older-quorate")]
pub struct IdleArgs {
    /// Number of sleeping instances in each Quorate cluster
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1_000))]
    instances: u16,
    /// Timing profile of the nodes: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// How long to measure
    #[arg(long, default_value = "60s", value_name = "TIME")]
    time: Millis,
    #[command(flatten)]
    peer: PeerArgs,
}

/// How large the clusters are.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench scale
  quorate bench scale --nodes 1000 --instances 50 -o json")]
pub struct BenchScaleArgs {
    /// Cluster sizes in nodes; one cluster is measured for each
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000", value_parser = clap::value_parser!(u16).range(2..=2_000))]
    nodes: Vec<u16>,
    /// Instances on each node
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=50))]
    instances: u16,
    /// Give every tenth service a relation: after, needs, with and apart in turn
    #[arg(long)]
    relations: bool,
}

/// How to measure a start.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench start
  quorate bench start --executor docker --image busybox --rounds 50 -o json")]
pub struct BenchStartArgs {
    /// The engine that starts the instance
    #[arg(long, value_enum, default_value = "process")]
    executor: start::BenchEngine,
    /// For containers: a local image that has /bin/sleep; for libvirt: the path of a disk image
    #[arg(long, default_value = "busybox")]
    image: String,
    /// How many times to start an instance, both directly and through the cluster
    #[arg(long, default_value_t = 20)]
    rounds: usize,
}

/// How to measure a failover.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench failover
  quorate bench failover --profile lan --rounds 50 -o json")]
pub struct FailoverArgs {
    /// Timing profile of the nodes: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// How many times to kill the leader
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Measure another build of Quorate
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// How to measure the key-value store.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench kv
  quorate bench kv --clients 1,64,256 --size 256 --peer etcd -o json")]
pub struct KvArgs {
    /// Numbers of concurrent clients; each number is measured separately
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    clients: Vec<usize>,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// How long each round lasts
    #[arg(long, default_value = "5s", value_name = "TIME")]
    time: Millis,
    /// Number of rounds per load; the median is reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Which calls the clients make
    #[arg(long, value_enum, default_value_t = CallMix::Both)]
    mix: CallMix,
    /// Connections that the clients share, spread over the nodes
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Send each put as a separate request, instead of many puts over one stream
    #[arg(long)]
    call_by_call: bool,
    /// Use TLS for client connections too; does not apply to the system given with --peer
    #[arg(long)]
    tls_clients: bool,
    #[command(flatten)]
    peer: PeerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CallMix {
    /// Puts only
    Put,
    /// Linearizable reads only
    Get,
    /// Rounds of puts, then rounds of reads
    Both,
}

/// The maximum number of clients in a round. Each client may use its own connection.
const MAX_CLIENTS: usize = 4_096;

/// Runs a benchmark and prints the result.
pub fn run(command: BenchCommand, output: OutputFormat) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start the load generator")?;
    match command {
        BenchCommand::Kv(args) => {
            check_kv_args(&args)?;
            let report = runtime.block_on(measure_kv(&args).boxed_local())?;
            print_report(&report, output, KvReport::format_text)
        }
        BenchCommand::Failover(args) => {
            if args.rounds == 0 {
                bail!("--rounds must be at least 1");
            }
            let program = args.program.as_deref().map_or(ClusterProgram::This, ClusterProgram::Other);
            let report = runtime
                .block_on(failover::measure_failover(&args.profile, args.rounds, program).boxed_local())?;
            print_report(&report, output, failover::FailoverReport::format_text)
        }
        BenchCommand::Cockpit(args) => {
            print_report(&cockpit::measure_cockpit(&args)?, output, cockpit::CockpitReport::format_text)
        }
        BenchCommand::Gossip(args) => {
            print_report(&gossip::measure_gossip(&args)?, output, gossip::GossipReport::format_text)
        }
        BenchCommand::History(args) => {
            print_report(&history::measure_history(&args)?, output, history::HistoryReport::format_text)
        }
        BenchCommand::Scale(args) => {
            let sizes: Vec<usize> = args.nodes.iter().map(|&nodes| nodes.into()).collect();
            let report = scale::measure_scale(&sizes, args.instances.into(), args.relations)?;
            print_report(&report, output, scale::ScaleReport::format_text)
        }
        BenchCommand::Cluster(args) => {
            let nodes = usize::from(args.nodes);
            let per_node = usize::from(args.instances);
            if nodes * per_node > limits::SLOTS {
                bail!("a cluster takes up to {} instances; give fewer --nodes or --instances", limits::SLOTS);
            }
            let program = args.program.as_deref().map_or(ClusterProgram::This, ClusterProgram::Other);
            let measured = played_cluster::measure_played(
                &args.profile,
                nodes,
                per_node,
                Duration::from_millis(args.time.0),
                program,
            );
            print_report(
                &runtime.block_on(measured.boxed_local())?,
                output,
                played_cluster::PlayedReport::format_text,
            )
        }
        BenchCommand::Cell(args) => print_report(
            &runtime.block_on(agents::measure_cell(&args).boxed_local())?,
            output,
            agents::CellReport::format_text,
        ),
        BenchCommand::Idle(args) => {
            if args.time < Millis(1_000) {
                bail!("--time must be at least 1s");
            }
            let measured = idle::measure_idle(&args);
            print_report(&runtime.block_on(measured.boxed_local())?, output, idle::IdleReport::format_text)
        }
        BenchCommand::Catalogue(args) => print_report(
            &runtime.block_on(catalogue::measure_catalogue(&args).boxed_local())?,
            output,
            jobs::LatencyReport::format_text,
        ),
        BenchCommand::Jobs(args) => print_report(
            &runtime.block_on(jobs::measure_jobs(&args).boxed_local())?,
            output,
            jobs::LatencyReport::format_text,
        ),
        BenchCommand::Lists(args) => print_report(
            &runtime.block_on(lists::measure_lists(&args).boxed_local())?,
            output,
            lists::ListsReport::format_text,
        ),
        BenchCommand::Deploy(args) => print_report(
            &runtime.block_on(deploys::measure_deploys(&args).boxed_local())?,
            output,
            deploys::DeployReport::format_text,
        ),
        BenchCommand::Move(args @ BenchMoveArgs { small_files: Some(count), .. }) => print_report(
            &runtime.block_on(small_files::measure_small_files(&args, count).boxed_local())?,
            output,
            small_files::SmallFilesReport::format_text,
        ),
        BenchCommand::Move(args) => print_report(
            &runtime.block_on(moves::measure_moves(&args).boxed_local())?,
            output,
            moves::MoveReport::format_text,
        ),
        BenchCommand::Start(args) => {
            if args.rounds == 0 {
                bail!("--rounds must be at least 1");
            }
            let measured = start::measure_start(args.executor, &args.image, args.rounds);
            print_report(&runtime.block_on(measured.boxed_local())?, output, start::StartReport::format_text)
        }
    }
}

fn check_kv_args(args: &KvArgs) -> anyhow::Result<()> {
    if args.connections == 0 {
        bail!("--connections must be at least 1");
    }
    if args.clients.is_empty() || args.clients.iter().any(|&clients| clients == 0 || clients > MAX_CLIENTS) {
        bail!("--clients takes numbers from 1 to {MAX_CLIENTS}");
    }
    if args.rounds == 0 || args.time.0 < 100 {
        bail!("--rounds must be at least 1 and --time at least 100ms");
    }
    Ok(())
}

fn print_report<R: Serialize>(
    report: &R,
    output: OutputFormat,
    text: impl Fn(&R) -> String,
) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => print_json(report)?,
        OutputFormat::Table => print(&text(report))?,
    }
    Ok(())
}

async fn measure_kv(args: &KvArgs) -> anyhow::Result<KvReport> {
    let mut ours = QuorateCluster::start("lan", ClusterProgram::This).await?;
    ours.encrypts_clients = args.tls_clients;
    let peer = args.peer.start_cluster("lan").await?;
    let mut report =
        KvReport::new(args.size, args.connections, args.call_by_call, peer.as_ref().map(|(name, _)| *name));
    let calls: &[KvCall] = match args.mix {
        CallMix::Put => &[KvCall::Put],
        CallMix::Get => &[KvCall::Get],
        CallMix::Both => &[KvCall::Put, KvCall::Get],
    };
    let time = Duration::from_millis(args.time.0);
    for &call in calls {
        for &clients in &args.clients {
            for round in 1..=args.rounds {
                let connections = args.connections.min(clients);
                let round_of = LoadRound { call, clients, connections, value_bytes: args.size, time };
                print_progress(&format!("{call} with {clients} clients, round {round} of {}", args.rounds));
                report.add_result(
                    BenchTarget::Quorate,
                    round_of,
                    ours.run_round(round_of, args.call_by_call).await?,
                );
                let result = match &peer {
                    Some((_, PeerCluster::Etcd(peer))) => peer.run_round(round_of).await?,
                    Some((_, PeerCluster::Quorate(peer))) => {
                        peer.run_round(round_of, args.call_by_call).await?
                    }
                    None => continue,
                };
                report.add_result(BenchTarget::Peer, round_of, result);
            }
        }
    }
    Ok(report)
}
