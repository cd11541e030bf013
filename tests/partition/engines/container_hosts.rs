//! A cluster in which every host has a container engine of its own. The hosts reach no outside registry.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_rig::wait::await_some;
use tempfile::TempDir;

use crate::partition::rig::Cluster;

/// An engine's script, which ends with its host.
struct EngineProcess {
    child: Child,
    work: TempDir,
}

impl Drop for EngineProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.work.path().join("log")).unwrap_or_default();
            log.lines().filter(|line| !line.contains("level=info")).for_each(|line| eprintln!("{line}"));
        }
    }
}

pub struct ContainerHosts {
    pub cluster: Cluster,
    // This field is last, so that the engines' folders are removed after their hosts have ended.
    _engines: Vec<EngineProcess>,
}

impl ContainerHosts {
    /// Takes one of the kinds of `container-host.sh` for each host. Scripts find the engine's folder in `ENGINE`.
    pub fn form(kinds: &[&str]) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/container-host.sh");
        let mut engines = Vec::new();
        let mut cluster = Cluster::prepared(kinds.len());
        for (at, kind) in kinds.iter().enumerate() {
            let work = tempfile::tempdir().unwrap();
            let mut command = Command::new("unshare");
            command.arg("--mount").arg(&script).arg(work.path()).arg(kind).stdin(Stdio::null());
            let child = cluster.lab.within(at, || command.spawn()).unwrap();
            cluster.edit_file(at, |text| text + "exec: {allow: admin}\n");
            let folder = work.path().to_str().unwrap();
            cluster.set_environment(at, "ENGINE", folder);
            for name in ["DOCKER_HOST", "CONTAINER_HOST"] {
                cluster.set_environment(at, name, &format!("unix://{folder}/socket"));
            }
            engines.push(EngineProcess { child, work });
        }
        for at in 0..kinds.len() {
            await_some("the engine answers", || {
                let answer = cluster.run_script(at, "docker ps -q 2>&1 && echo ready || true");
                if answer.ends_with("ready") { Ok(()) } else { Err(answer) }
            });
        }
        // Of two nodes only one votes, so this does not wait for voters.
        let token = cluster.form_of(&[0]);
        (1..kinds.len()).for_each(|at| cluster.start(at, &["--token", &token]));
        await_executor(&cluster, if kinds[0] == "podman" { "podman" } else { "docker" });
        Self { cluster, _engines: engines }
    }
}

/// Waits until every node can use this executor.
pub fn await_executor(cluster: &Cluster, kind: &str) {
    await_some(&format!("every node has {kind}"), || {
        let nodes = cluster.list(0, "nodes")?;
        let rows = nodes["items"].as_array().into_iter().flatten();
        let executors = rows.filter_map(|node| node["executors"].as_array()).flatten();
        let usable = executors.filter(|it| it["kind"] == kind && it["unavailable"].is_null()).count();
        if usable == cluster.count() { Ok(()) } else { Err(nodes.to_string()) }
    });
}
