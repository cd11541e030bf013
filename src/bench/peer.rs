//! The system that a benchmark compares Quorate with.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::etcd;
use crate::quorate_cluster::{ClusterProgram, QuorateCluster};

/// The peer system to measure in the same run.
#[derive(Debug, Args)]
pub(super) struct PeerArgs {
    /// Also measure this system, in the same run
    #[arg(long, value_enum)]
    peer: Option<BenchPeer>,
    /// Also measure another build of Quorate, in the same run
    #[arg(long, value_name = "FILE", conflicts_with = "peer")]
    peer_program: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchPeer {
    /// Three nodes of Debian's `etcd-server`
    Etcd,
    /// This program without TLS
    Plain,
}

pub(super) enum PeerCluster {
    Etcd(etcd::EtcdCluster),
    Quorate(Box<QuorateCluster>),
}

impl PeerArgs {
    /// Starts the peer's cluster, if one was requested. Returns it with its name for reports.
    pub(super) async fn start_cluster(
        &self,
        profile: &str,
    ) -> anyhow::Result<Option<(&'static str, PeerCluster)>> {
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
