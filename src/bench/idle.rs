//! Measures the CPU usage of three idle, unwatched nodes, optionally alongside a peer system.

use std::time::Duration;

use quorate_host::progress::print_progress;
use serde::Serialize;
use tokio::time::sleep;

use super::cpu_meter::CpuMeter;
use super::failover::wait_for_agreement;
use super::peer::{PeerArgs, PeerCluster};
use super::quorate_cluster::{ClusterProgram, QuorateCluster};

/// After this time, the API calls that set up the cluster no longer make a node count as watched.
const SETTLING_TIME: Duration = Duration::from_secs(12);

#[derive(Debug, Serialize)]
struct IdleRow {
    system: &'static str,
    process: String,
    cpu_percent: f64,
}

/// The measurements.
#[derive(Debug, Serialize)]
pub(super) struct IdleReport {
    rows: Vec<IdleRow>,
}

impl IdleReport {
    pub(super) fn format_text(&self) -> String {
        let rows = self
            .rows
            .iter()
            .map(|row| format!("{:<10}{:<14}{:>12.2}\n", row.system, row.process, row.cpu_percent));
        rows.fold(format!("{:<10}{:<14}{:>12}\n", "", "PROCESS", "% OF A CORE"), |text, row| text + &row)
    }
}

async fn list_processes(cluster: &QuorateCluster) -> anyhow::Result<Vec<(String, u32)>> {
    let leader = wait_for_agreement(cluster).await?;
    let of_nodes = cluster.read_nodes()?.into_iter().flat_map(|node| {
        let role = if node.name == leader { "leader" } else { "follower" };
        [(format!("{} {role}", node.name), node.pid), (format!("{} guard", node.name), node.guard_pid)]
    });
    Ok(of_nodes.collect())
}

pub(super) async fn measure_idle(
    profile: &str,
    time: Duration,
    peer: &PeerArgs,
) -> anyhow::Result<IdleReport> {
    let ours = QuorateCluster::start(profile, ClusterProgram::This).await?;
    let mut systems = vec![("quorate", list_processes(&ours).await?)];
    let peer = peer.start_cluster(profile).await?;
    match &peer {
        Some((name, PeerCluster::Quorate(cluster))) => systems.push((name, list_processes(cluster).await?)),
        Some((name, PeerCluster::Etcd(cluster))) => systems.push((name, cluster.list_processes())),
        None => {}
    }
    print_progress(&format!("doing nothing for {} s", (SETTLING_TIME + time).as_secs()));
    sleep(SETTLING_TIME).await;
    let mut meters = Vec::new();
    for (system, processes) in systems {
        for (process, pid) in processes {
            meters.push((system, process, CpuMeter::start(pid)?));
        }
    }
    sleep(time).await;
    let rows = meters
        .into_iter()
        .map(|(system, process, meter)| Ok(IdleRow { system, process, cpu_percent: meter.read_percent()? }));
    Ok(IdleReport { rows: rows.collect::<anyhow::Result<_>>()? })
}
