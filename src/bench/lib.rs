//! `quorate bench`: the speed of the key-value store under load, next to a peer in the same run; how long it cannot
//! write when its leader is killed; how much a start takes on top of the engine's own time; and what idle nodes and large
//! clusters take. Machines are noisy, so the rounds of both are interleaved and the ratio is what counts.

mod agents;
mod catalogue;
mod cockpit;
mod cockpit_terminal;
mod cpu_meter;
mod etcd;
mod failover;
mod gossip;
mod history;
mod idle;
mod jobs;
mod load;
mod model_cluster;
mod moves;
mod played_cluster;
mod quorate_cluster;
mod report;
mod scale;
mod start;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand, ValueEnum};
use futures::FutureExt;
use quorate_core::state::limits;
use quorate_core::units::Millis;
use serde::Serialize;

pub use self::agents::BenchCellArgs;
pub use self::catalogue::BenchCatalogueArgs;
pub use self::cockpit::BenchCockpitArgs;
pub use self::gossip::BenchGossipArgs;
pub use self::history::BenchHistoryArgs;
pub use self::jobs::BenchJobsArgs;
use self::load::{KvCall, LoadRound};
pub use self::moves::BenchMoveArgs;
use self::quorate_cluster::{ClusterProgram, QuorateCluster};
use self::report::{BenchTarget, KvReport};
use crate::file_modes::OWNER_ONLY;
use crate::output_format::{OutputFormat, print, print_json, print_progress};

/// Makes a folder for the processes started here. One that exists may belong to another account, which could change it.
fn create_private_folder(folder: &Path) -> anyhow::Result<()> {
    let made = DirBuilder::new().mode(OWNER_ONLY).create(folder);
    made.with_context(|| format!("cannot make {}", folder.display()))
}

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Durable puts and linearizable reads against three nodes on loopback
    Kv(KvArgs),
    /// From the kill of the leader to the next committed write, on three nodes on loopback
    Failover(FailoverArgs),
    /// From the command to a running process: an engine by itself, and a cluster on top of it
    Start(BenchStartArgs),
    /// How long a service with state stands still when it moves, beside rsync's second pass
    Move(BenchMoveArgs),
    /// What the leader's decisions take as a cluster grows, without nodes
    Scale(BenchScaleArgs),
    /// Placement through the log, and the leader's traffic: three real nodes and many played ones
    Cluster(BenchClusterArgs),
    /// Placement, failover and the leader's load: three real voters and many played agents
    Cell(BenchCellArgs),
    /// The processor time of three nodes that have nothing to do
    Idle(IdleArgs),
    /// The cockpit: frames over a large cluster; answers to keys and idle bytes on a terminal
    Cockpit(BenchCockpitArgs),
    /// The recorded history: its cost, its size, and a jump into it
    History(BenchHistoryArgs),
    /// How late the runs of jobs start: under load, and when the leader is killed
    Jobs(BenchJobsArgs),
    /// How long a change of the catalogue takes to reach many watchers
    Catalogue(BenchCatalogueArgs),
    /// How soon all members of gossip know of a crash, a join and an event, and what idle ones take
    Gossip(BenchGossipArgs),
}

/// How large the played cluster is.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench cluster
  quorate bench cluster --instances 500 --time 0s")]
pub struct BenchClusterArgs {
    /// The nodes' timings: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// Played nodes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: u16,
    /// Instances on each of them
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=500))]
    instances: u16,
    /// For how long the leader's traffic is counted; 0s measures placement alone
    #[arg(long, default_value = "10s", value_name = "TIME")]
    time: Millis,
    /// Measure another build of Quorate
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// How to measure idle nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench idle --peer etcd")]
pub struct IdleArgs {
    /// The nodes' timings: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// For how long
    #[arg(long, default_value = "60s", value_name = "TIME")]
    time: Millis,
    #[command(flatten)]
    peer: PeerArgs,
}

/// What is measured in the same run.
#[derive(Debug, Args)]
struct PeerArgs {
    /// Measure this too, in the same run
    #[arg(long, value_enum)]
    peer: Option<BenchPeer>,
    /// Measure another build of Quorate too, in the same run
    #[arg(long, value_name = "FILE", conflicts_with = "peer")]
    peer_program: Option<PathBuf>,
}

enum PeerCluster {
    Etcd(etcd::EtcdCluster),
    Quorate(Box<QuorateCluster>),
}

impl PeerArgs {
    /// The peer, with its name in reports.
    async fn start_cluster(&self, profile: &str) -> anyhow::Result<Option<(&'static str, PeerCluster)>> {
        let (name, program) = match (self.peer, &self.peer_program) {
            (Some(BenchPeer::Etcd), _) => {
                return Ok(Some(("etcd", PeerCluster::Etcd(etcd::EtcdCluster::start().await?))));
            }
            (Some(BenchPeer::Plain), _) => ("plain", ClusterProgram::Plain),
            (None, Some(path)) => ("other", ClusterProgram::Other(path)),
            (None, None) => return Ok(None),
        };
        Ok(Some((name, PeerCluster::Quorate(Box::new(QuorateCluster::start(profile, program).await?)))))
    }
}

/// How large the clusters are.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench scale
  quorate bench scale --nodes 1000 --instances 50 -o json")]
pub struct BenchScaleArgs {
    /// Nodes, one cluster for each number
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000", value_parser = clap::value_parser!(u16).range(2..=2_000))]
    nodes: Vec<u16>,
    /// Instances on each node
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=50))]
    instances: u16,
}

/// How to measure a start.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench start
  quorate bench start --executor docker --image busybox --rounds 50 -o json")]
pub struct BenchStartArgs {
    /// The engine that starts it
    #[arg(long, value_enum, default_value = "process")]
    executor: start::BenchEngine,
    /// For containers: an image that is there and has /bin/sleep; for libvirt: the path of a disk image
    #[arg(long, default_value = "busybox")]
    image: String,
    /// How many starts of each
    #[arg(long, default_value_t = 20)]
    rounds: usize,
}

/// How to measure a failover.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench failover
  quorate bench failover --profile lan --rounds 50 -o json")]
pub struct FailoverArgs {
    /// The nodes' timings: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// How many leaders are killed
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
    /// Concurrent clients, one round for each number
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    clients: Vec<usize>,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// How long each round lasts
    #[arg(long, default_value = "5s", value_name = "TIME")]
    time: Millis,
    /// How many rounds of each; the median is reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// What the clients do
    #[arg(long, value_enum, default_value_t = CallMix::Both)]
    mix: CallMix,
    /// Connections that the clients share, spread over the nodes
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Make one call for each put, instead of many puts over one stream
    #[arg(long)]
    call_by_call: bool,
    /// Have the clients use TLS too, as the nodes do; not those of a peer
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchPeer {
    /// Three nodes of Debian's `etcd-server`
    Etcd,
    /// This program without TLS
    Plain,
}

/// The most clients a round may have: each may take a connection.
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
            let report = scale::measure_scale(&sizes, args.instances.into())?;
            print_report(&report, output, scale::ScaleReport::format_text)
        }
        BenchCommand::Cluster(args) => {
            let (nodes, per_node) = (usize::from(args.nodes), usize::from(args.instances));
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
            let measured = idle::measure_idle(&args.profile, Duration::from_millis(args.time.0), &args.peer);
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
