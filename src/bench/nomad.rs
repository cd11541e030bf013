//! Runs three Nomad agents on loopback, each as a server and a client, with Nomad's default timings.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use http_body_util::BodyExt;
use quorate_host::descendants::{kill_descendants, list_descendants};
use quorate_host::free_ports::free_ports;
use quorate_host::http_request::send_http_request;
use quorate_host::system::{Account, read_text};
use rustix::process::{geteuid, getpid, set_child_subreaper};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::deploys::Orchestrator;
use crate::private_folder::{TemporaryFolder, create_private_folder};

const AGENT_COUNT: usize = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy)]
struct AgentPorts {
    http: u16,
    rpc: u16,
    serf: u16,
}

/// A running Nomad cluster. Dropping it kills all descendants of this process.
pub(super) struct NomadCluster {
    program: PathBuf,
    /// The account that replaces root. Any local user can submit a job to the agents, and as root they would also leave
    /// mounts and control groups on the host.
    account: Option<Account>,
    ports: Vec<AgentPorts>,
    agents: Vec<Child>,
    folder: TemporaryFolder,
}

impl NomadCluster {
    pub(super) fn find_program() -> anyhow::Result<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found =
            std::env::split_paths(&path).map(|folder| folder.join("nomad")).find(|file| file.is_file());
        Ok(found
            .context("there is no program nomad in PATH; install Nomad, or leave out --peer")?
            .canonicalize()?)
    }

    pub(super) async fn start(program: PathBuf) -> anyhow::Result<Self> {
        let account = match geteuid().is_root() {
            true => Some(Account::find("nobody")?.context("there is no account nobody to run Nomad as")?),
            false => None,
        };
        let path = std::env::temp_dir().join(format!("quorate-bench-nomad-{}", std::process::id()));
        create_private_folder(&path)?;
        let folder = TemporaryFolder(path);
        fs::set_permissions(&folder.0, Permissions::from_mode(0o711))?;
        // The tasks of a killed agent then remain descendants of this process.
        set_child_subreaper(Some(getpid()))?;
        let ports = free_ports(AGENT_COUNT * 3)?;
        let ports = ports.chunks(3).map(|it| AgentPorts { http: it[0], rpc: it[1], serf: it[2] }).collect();
        let mut cluster = Self { program, account, ports, agents: Vec::new(), folder };
        cluster.write_file("common.hcl", include_str!("nomad.hcl"))?;
        for at in 0..AGENT_COUNT {
            cluster.configure_agent(at)?;
            let agent = cluster.start_agent(at)?;
            cluster.agents.push(agent);
        }
        let is_ready =
            |node: &Value| node["Status"] == "ready" && node["Drivers"]["raw_exec"]["Healthy"] == true;
        cluster.wait_for_answer("nodes", |nodes| count_items(nodes, is_ready) == AGENT_COUNT).await?;
        Ok(cluster)
    }

    fn give_to_agents(&self, path: &Path) -> std::io::Result<()> {
        chown(path, self.account.as_ref().map(|account| account.uid), None)
    }

    fn write_file(&self, name: &str, text: &str) -> anyhow::Result<PathBuf> {
        let path = self.folder.0.join(name);
        fs::write(&path, text)?;
        self.give_to_agents(&path)?;
        Ok(path)
    }

    fn configure_agent(&self, at: usize) -> anyhow::Result<()> {
        let home = self.folder.0.join(format!("a{at}"));
        create_private_folder(&home)?;
        self.give_to_agents(&home)?;
        let AgentPorts { http, rpc, serf } = self.ports[at];
        let peers: Vec<String> = self.ports.iter().map(|ports| format!("127.0.0.1:{}", ports.serf)).collect();
        let config = json!({
            "name": format!("a{at}"),
            "data_dir": home.join("data"),
            "ports": {"http": http, "rpc": rpc, "serf": serf},
            "server": {"server_join": {"retry_join": peers, "retry_interval": "1s"}},
        });
        self.write_file(&format!("a{at}.json"), &config.to_string()).map(drop)
    }

    /// The environment is cleared, because its variables could name a real Nomad, Consul, Vault or Docker.
    fn build_command(&self, at: usize) -> Command {
        let mut command = Command::new(&self.program);
        command.current_dir(&self.folder.0).stdin(Stdio::null()).env_clear();
        command.envs([
            ("PATH", "/usr/bin:/bin"),
            ("CHECKPOINT_DISABLE", "1"),
            ("DOCKER_HOST", "unix://absent.sock"),
        ]);
        command.env("NOMAD_ADDR", format!("http://127.0.0.1:{}", self.ports[at].http));
        command.env("TMPDIR", self.folder.0.join(format!("a{at}")));
        if let Some(account) = &self.account {
            command.uid(account.uid).gid(account.gid);
        }
        command
    }

    fn start_agent(&self, at: usize) -> anyhow::Result<Child> {
        let log = File::create(self.folder.0.join(format!("a{at}.log")))?;
        let mut command = self.build_command(at);
        command.args(["agent", "-config", &format!("a{at}.json"), "-config", "common.hcl"]);
        let started = command.stdout(log.try_clone()?).stderr(log).spawn();
        let account = if self.account.is_some() { " as the account nobody" } else { "" };
        started.with_context(|| format!("cannot start {}{account}", self.program.display()))
    }

    /// Polls the first agent until its answer meets the condition.
    async fn wait_for_answer(&self, path: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let began = Instant::now();
        while began.elapsed() < WAIT_TIMEOUT {
            match call_agent(self.ports[0].http, "GET", path, "").await {
                Ok(answer) if holds(&answer) => return Ok(answer),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        let log = read_text(self.folder.0.join("a0.log"))?;
        bail!(
            "Nomad's /v1/{path} was not ready in time; its log ends: {}",
            log.lines().next_back().unwrap_or_default()
        )
    }
}

impl Orchestrator for NomadCluster {
    fn create_marker_file(&self, name: &str) -> anyhow::Result<PathBuf> {
        self.write_file(name, "")
    }

    fn prepare_service(&self, name: &str, count: u16, command: &[&str]) -> anyhow::Result<Command> {
        let task = json!({
            "Name": name,
            "Driver": "raw_exec",
            "Config": {"command": command[0], "args": command[1..]},
            "Resources": {"CPU": 10, "MemoryMB": 16},
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        });
        let group = json!({"Name": name, "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]});
        let job = json!({"Job": {"ID": name, "Type": "service", "TaskGroups": [group]}});
        let file = self.write_file(&format!("{name}.json"), &job.to_string())?;
        let mut deploy = self.build_command(0);
        deploy.args(["job", "run", "-detach", "-json"]).arg(file);
        Ok(deploy)
    }

    async fn remove_service(&self, name: &str) -> anyhow::Result<()> {
        call_agent(self.ports[0].http, "DELETE", &format!("job/{name}"), "").await?;
        let is_active = |task: &Value| task["ClientStatus"] == "running" || task["ClientStatus"] == "pending";
        let path = format!("job/{name}/allocations");
        self.wait_for_answer(&path, |all| count_items(all, is_active) == 0).await.map(drop)
    }

    /// Nomad runs an executor and a log monitor for each task.
    fn list_own_processes(&self) -> anyhow::Result<Vec<u32>> {
        let is_nomad =
            |pid: &u32| fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it == self.program);
        let found: Vec<u32> = list_descendants(&[]).into_iter().filter(is_nomad).collect();
        ensure!(
            found.len() >= AGENT_COUNT,
            "cannot read the processes of {} in /proc",
            self.program.display()
        );
        Ok(found)
    }

    async fn replace_leader(&mut self) -> anyhow::Result<Duration> {
        let is_voter = |server: &Value| server["Healthy"] == true && server["Voter"] == true;
        let is_whole = |health: &Value| count_items(&health["Servers"], is_voter) == AGENT_COUNT;
        self.wait_for_answer("operator/autopilot/health", is_whole).await?;
        let address = call_agent(self.ports[0].http, "GET", "status/leader", "").await?;
        let leader = self.ports.iter().position(|ports| address == format!("127.0.0.1:{}", ports.rpc));
        let leader = leader.context("Nomad has no leader")?;
        let others = [1, 2].map(|step| self.ports[(leader + step) % AGENT_COUNT].http);
        let killed = Instant::now();
        self.agents[leader].kill()?;
        wait_for_write(&others).await?;
        let took = killed.elapsed();
        self.agents[leader].wait()?;
        self.agents[leader] = self.start_agent(leader)?;
        wait_for_write(&[self.ports[leader].http]).await?;
        Ok(took)
    }
}

impl Drop for NomadCluster {
    fn drop(&mut self) {
        kill_descendants(&[]);
    }
}

fn count_items(list: &Value, holds: impl Fn(&Value) -> bool) -> usize {
    list.as_array().into_iter().flatten().filter(|item| holds(item)).count()
}

/// Writes a variable through each of these agents, again and again, until one write is acknowledged.
async fn wait_for_write(ports: &[u16]) -> anyhow::Result<()> {
    let writers = ports.iter().map(|&port| {
        Box::pin(async move {
            let variable = json!({"Items": {"value": rand::random::<u64>().to_string()}}).to_string();
            while call_agent(port, "PUT", "var/bench", &variable).await.is_err() {
                sleep(WRITE_INTERVAL).await;
            }
        })
    });
    timeout(WAIT_TIMEOUT, futures::future::select_all(writers))
        .await
        .map(drop)
        .context("Nomad accepts no write")
}

async fn call_agent(port: u16, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
    let request =
        http::Request::builder().method(method).uri(format!("/v1/{path}")).header("host", "127.0.0.1");
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let sent = send_http_request(Box::new(stream), request.body(body.to_owned())?);
    let (response, _connection) = timeout(WAIT_TIMEOUT, sent).await??;
    ensure!(response.status().is_success(), "Nomad answered {method} /v1/{path} with {}", response.status());
    Ok(serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?)
}
