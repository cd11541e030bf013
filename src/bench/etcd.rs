//! Runs three etcd nodes from Debian's package on loopback, with default settings except for their addresses.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_host::free_ports::free_ports;
use quorate_proto::etcd as proto;
use quorate_proto::etcd::kv_client::KvClient;
use tonic::transport::{Channel, Endpoint};

use super::load::{self, KvCall, LoadResult, LoadRound};
use super::private_folder::{TemporaryFolder, create_private_folder};

const NODE_COUNT: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// A running etcd cluster. It is stopped on drop.
pub(super) struct EtcdCluster {
    processes: Vec<Child>,
    endpoints: Vec<String>,
    _dir: TemporaryFolder,
}

impl EtcdCluster {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let dir =
            TemporaryFolder(std::env::temp_dir().join(format!("quorate-bench-etcd-{}", std::process::id())));
        create_private_folder(&dir.0)?;
        let ports = free_ports(NODE_COUNT * 2)?;
        let (client_ports, peer_ports) = ports.split_at(NODE_COUNT);
        let members: Vec<String> =
            peer_ports.iter().enumerate().map(|(n, port)| format!("e{n}=http://127.0.0.1:{port}")).collect();
        let endpoints = client_ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
        let mut cluster = Self { processes: Vec::new(), endpoints, _dir: dir };
        for (n, port) in peer_ports.iter().enumerate() {
            let client = &cluster.endpoints[n];
            let peer = format!("http://127.0.0.1:{port}");
            let process = Command::new("etcd")
                .arg("--name")
                .arg(format!("e{n}"))
                .arg("--data-dir")
                .arg(cluster._dir.0.join(format!("e{n}")))
                .args(["--listen-client-urls", client, "--advertise-client-urls", client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"])
                .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .context("cannot start etcd; install Debian's package etcd-server")?;
            cluster.processes.push(process);
        }
        cluster.wait_for_ready().await?;
        Ok(cluster)
    }

    /// The name and process of each node.
    pub(super) fn list_processes(&self) -> Vec<(String, u32)> {
        self.processes.iter().enumerate().map(|(n, process)| (format!("e{n}"), process.id())).collect()
    }

    async fn wait_for_ready(&self) -> anyhow::Result<()> {
        let until = Instant::now() + READY_TIMEOUT;
        loop {
            if let Ok(channel) = connect(&self.endpoints[0]).await {
                let put = proto::PutRequest { key: b"ready".to_vec().into(), value: "yes".into() };
                if KvClient::new(channel).put(put).await.is_ok() {
                    return Ok(());
                }
            }
            if Instant::now() > until {
                bail!("etcd did not become ready within {} s", READY_TIMEOUT.as_secs());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    pub(super) async fn run_round(&self, round: LoadRound) -> anyhow::Result<LoadResult> {
        let mut connections = Vec::new();
        for n in 0..round.connections {
            connections.push(KvClient::new(connect(&self.endpoints[n % NODE_COUNT]).await?));
        }
        let value = bytes::Bytes::from(vec![b'x'; round.value_bytes]);
        load::run_load(round, connections, move |mut client, number, n| {
            let value = value.clone();
            async move {
                let key = load::client_key(number, n).into();
                match round.call {
                    KvCall::Put => client.put(proto::PutRequest { key, value }).await.is_ok(),
                    KvCall::Get => client.range(proto::RangeRequest { key }).await.is_ok(),
                }
            }
        })
        .await
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

async fn connect(endpoint: &str) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(endpoint.to_owned())?.tcp_nodelay(true).connect().await?)
}
