//! Measures how long a catalogue change takes to reach many watchers on three nodes, compared with one watcher per
//! node.

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::catalogue_service_client::CatalogueServiceClient;
use quorate_proto::session_service_client::SessionServiceClient;
use quorate_proto::{DeployServiceRequest, Listing, OpenSessionRequest, WatchListingRequest};
use rustix::process::{Pid, Signal, kill_process};
use tonic::Streaming;

use super::jobs::{LatencyReport, LatencyRow};
use super::quorate_cluster::{ClusterProgram, QuorateCluster};

const SERVICE: &str = "{name: watched, replicas: 3, spec: {command: [sleep, '3600']}, restart: {backoff: 300ms..300ms}, health: {min_uptime: 500ms}}";
const WATCHERS_PER_CONNECTION: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `quorate bench catalogue`.
#[derive(Debug, Args)]
pub struct BenchCatalogueArgs {
    /// Timing profile of the nodes: default, lan, fast or wan
    #[arg(long, default_value = "default")]
    profile: String,
    /// Number of watch streams, spread over the nodes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(3..=5_000))]
    watchers: u16,
    /// How many times each measurement is repeated
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    changes: u16,
}

pub(super) async fn measure_catalogue(args: &BenchCatalogueArgs) -> anyhow::Result<LatencyReport> {
    let cluster = QuorateCluster::start(&args.profile, ClusterProgram::This).await?;
    let mut rows = Vec::new();
    let first = &cluster.api_endpoints()[0];
    let mut services = cluster.connect_services(first).await?;
    let mut sessions = SessionServiceClient::new(cluster.connect(first).await?);
    services.deploy_service(DeployServiceRequest { spec: SERVICE.to_owned(), ..Default::default() }).await?;
    for (count, registers, dies) in [
        (3, "a program registers, 3 watch", "an instance dies, 3 watch"),
        (args.watchers.into(), "a program registers, all watch", "an instance dies, all watch"),
    ] {
        let mut watchers = open_watchers(&cluster, "registered", count).await?;
        let mut times = Vec::new();
        for _ in 0..args.changes {
            wait_for_endpoints(&mut watchers, 0).await?;
            let request = OpenSessionRequest {
                group: "registered".to_owned(),
                identifier: "one".to_owned(),
                host: "127.0.0.1".to_owned(),
                ttl_ms: 60_000,
                ..Default::default()
            };
            let (seen, opened) =
                tokio::join!(wait_for_endpoints(&mut watchers, 1), sessions.open_session(request));
            sessions.close_session(opened?.into_inner()).await?;
            times.extend(seen?);
        }
        rows.push(LatencyRow::of_times(registers, times));
        (watchers, times) = (open_watchers(&cluster, "watched", count).await?, Vec::new());
        for change in 0..args.changes {
            wait_for_endpoints(&mut watchers, 3).await?;
            let instances = services
                .list_instances(tonic::Request::new(Default::default()))
                .await?
                .into_inner()
                .instances;
            let victim = instances.iter().find(|it| it.slot == format!("watched/{}", change % 3));
            kill_process(
                victim
                    .and_then(|it| Pid::from_raw(it.pid.try_into().ok()?))
                    .context("the instance has no process")?,
                Signal::KILL,
            )?;
            times.extend(wait_for_endpoints(&mut watchers, 2).await?);
        }
        rows.push(LatencyRow::of_times(dies, times));
    }
    Ok(LatencyReport { rows })
}

async fn open_watchers(
    cluster: &QuorateCluster,
    service: &str,
    count: usize,
) -> anyhow::Result<Vec<Streaming<Listing>>> {
    let mut connections = Vec::new();
    let mut watchers = Vec::new();
    for endpoint in cluster.api_endpoints().iter().cycle().take((count / WATCHERS_PER_CONNECTION).max(3)) {
        connections.push(CatalogueServiceClient::new(cluster.connect(endpoint).await?));
    }
    for mut client in connections.into_iter().cycle().take(count) {
        watchers.push(
            client
                .watch_listing(WatchListingRequest { service: service.to_owned(), tag: String::new() })
                .await?
                .into_inner(),
        );
    }
    Ok(watchers)
}

/// Returns, for each watcher, the milliseconds from now until it receives a listing with `count` endpoints.
async fn wait_for_endpoints(watchers: &mut [Streaming<Listing>], count: usize) -> anyhow::Result<Vec<f64>> {
    let began = Instant::now();
    let waits = watchers.iter_mut().map(async |watcher| {
        while watcher.message().await?.context("a stream has ended")?.endpoints.len() != count {}
        Ok(began.elapsed().as_secs_f64() * 1_000.0)
    });
    tokio::time::timeout(TIMEOUT, try_join_all(waits))
        .await
        .context("a change did not reach every watcher")?
}
