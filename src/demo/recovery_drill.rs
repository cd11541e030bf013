//! Runs the same commands on the demo's nodes that an operator runs after the loss of a majority.

use anyhow::{Context, ensure};
use tokio::process::Command;

use crate::demo_dir::node_dir;
use crate::readiness::DemoClient;
use crate::running_demo::RunningDemo;

impl RunningDemo {
    pub(super) async fn recover_node(&mut self, node: &str) -> anyhow::Result<String> {
        let other =
            self.processes.list_nodes().into_iter().find(|(plan, pid)| plan.name != node && pid.is_some());
        ensure!(other.is_none(), "other nodes still run; kill them first");
        self.processes.stop_node(node).await?;
        let arguments = [
            "raft",
            "recover",
            "--survivors",
            node,
            "--confirm",
            "demo",
            "--reason",
            "a drill",
            "--data-dir",
        ];
        let ran = Command::new(std::env::current_exe()?)
            .args(arguments)
            .arg(node_dir(self.dir(), node))
            .output()
            .await?;
        self.processes.restart_node(node, &self.reaper_pipe).await?;
        ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr).trim());
        Ok(format!("node {node} continues alone, in a new epoch"))
    }

    pub(super) async fn rejoin_node(&mut self, node: &str) -> anyhow::Result<String> {
        let nodes = self.processes.list_nodes();
        let (own, _) = nodes.iter().find(|(plan, _)| plan.name == node).context("there is no such node")?;
        let (other, _) = nodes
            .iter()
            .find(|(plan, pid)| plan.name != node && pid.is_some())
            .context("no other node runs")?;
        let token = DemoClient::connect(self.dir(), &other.name, &other.api_address())
            .await?
            .create_join_token()
            .await?;
        self.processes.stop_node(node).await?;
        let dir = node_dir(self.dir(), node);
        std::fs::remove_file(dir.join("identity"))
            .and_then(|()| std::fs::remove_dir_all(dir.join("raft")))?;
        self.write_node_files(own, Some((&other.bind_address(), &token)))?;
        self.processes.restart_node(node, &self.reaper_pipe).await?;
        Ok(format!("node {node} has rejoined"))
    }
}
