//! One run of the Caddy that orders certificates. It has no server: this process answers the challenges that it stores.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_model::front::FrontSpec;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep_until};

use super::protocol::OrderLog;
use super::storage::CaddyStorage;

const CONFIG_FILE: &str = "orders.json";
const ROOT_FILE: &str = "orders-root.pem";

pub(super) struct OrderRound {
    caddy: Child,
    output: Lines<BufReader<ChildStderr>>,
    last_line: String,
    /// Caddy insists on a port for the challenges, and is content if somebody else listens there.
    challenge_port: TcpListener,
    pub(super) log: OrderLog,
}

impl OrderRound {
    pub(super) async fn start(
        folder: &Path,
        spec: &FrontSpec,
        storage: &CaddyStorage,
        names: &[String],
    ) -> anyhow::Result<Self> {
        storage.remove_leftovers(names).context("cannot prepare the folder of the certificates")?;
        let challenge_port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let config = build_config(spec, storage, names, challenge_port.local_addr()?.port()).to_string();
        let root = spec.acme_ca_root.as_ref().map(|pem| (ROOT_FILE, pem));
        for (file, text) in root.into_iter().chain([(CONFIG_FILE, &config)]) {
            replace_file(&folder.join(file), text.as_bytes(), Durability::Unsynced)
                .with_context(|| format!("cannot write {file}"))?;
        }
        let mut command = Command::new("caddy");
        command.args(["run", "--config", CONFIG_FILE]).current_dir(folder);
        command.envs([("XDG_CONFIG_HOME", "."), ("XDG_DATA_HOME", ".")]);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        #[expect(unsafe_code, reason = "the setting is made between fork and exec")]
        // SAFETY: the closure makes one system call, which takes no lock and allocates no memory.
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?));
        }
        let mut caddy = command.spawn().context("cannot start caddy")?;
        let output = BufReader::new(caddy.stderr.take().context("Caddy has no output")?).lines();
        Ok(Self { caddy, output, last_line: String::new(), challenge_port, log: OrderLog::default() })
    }

    /// Reads Caddy's log for this long, and fails if Caddy ends.
    pub(super) async fn follow(&mut self, time: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        loop {
            let line = tokio::select! {
                line = self.output.next_line() => line?,
                Ok(_closed_at_once) = self.challenge_port.accept() => continue,
                () = sleep_until(deadline) => return Ok(()),
            };
            let Some(line) = line else { bail!("Caddy has ended: {}", self.last_line) };
            self.log.read_line(&line);
            self.last_line = line;
        }
    }

    pub(super) async fn end(mut self) {
        let _has_ended_already = self.caddy.kill().await;
    }
}

fn build_config(spec: &FrontSpec, storage: &CaddyStorage, names: &[String], port: u16) -> Value {
    let roots = Vec::from_iter(spec.acme_ca_root.is_some().then_some(ROOT_FILE));
    let issuer = json!({
        "module": "acme",
        "ca": spec.directory(),
        "email": spec.email,
        "trusted_roots_pem_files": roots,
        "challenges": {"bind_host": "127.0.0.1", "http": {"alternate_port": port}, "tls-alpn": {"disabled": true}},
    });
    json!({
        "admin": {"disabled": true, "config": {"persist": false}},
        "logging": {"logs": {"default": {"level": "ERROR", "encoder": {"format": "json"}}}},
        "storage": {"module": "file_system", "root": storage.root.to_string_lossy()},
        "apps": {"tls": {
            "certificates": {"automate": names},
            "automation": {"policies": [{"subjects": names, "issuers": [issuer]}]},
        }},
    })
}
