//! The process of the Caddy that serves visitors.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use axum::body::{Body, to_bytes};
use axum::http::Request;
use quorate_host::http_request::send_http_request;
use quorate_host::subprocess::{ProgramCall, run_program};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::configuration::{ADMIN_SOCKET, configure_process};
use crate::extra_lines::extract_message;

const START_FILE: &str = "run/start.json";
const CALL_LIMIT: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: usize = 1 << 20;

/// The minor version of the installed Caddy 2.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CaddyVersion(pub(crate) u32);

impl CaddyVersion {
    const OLDEST: u32 = 6;

    /// A build that does not tell its version counts as the oldest one.
    pub(crate) async fn ask() -> anyhow::Result<Self> {
        let output = run_program(ProgramCall::new("caddy").args(["version"]), CALL_LIMIT)
            .await
            .context("run on this host: apt install caddy && systemctl disable --now caddy")?;
        let minor =
            output.stdout.split('.').nth(1).and_then(|minor| minor.parse().ok()).unwrap_or(Self::OLDEST);
        ensure!(minor >= Self::OLDEST, "the front needs Caddy 2.6 or later, not {}", output.last_line());
        Ok(Self(minor))
    }

    /// True if WebSockets can stay open through a reload.
    pub(crate) fn keeps_streams(self) -> bool {
        self.0 >= 7
    }

    /// True if a request's body can still be read over HTTP/1.1 once its answer has begun.
    pub(crate) fn has_full_duplex(self) -> bool {
        self.0 >= 8
    }

    /// True if a compressed stream is passed on as it arrives.
    pub(crate) fn flushes_encoders(self) -> bool {
        self.0 >= 9
    }
}

/// Two Caddys of one account would share a port without an error, and each would get half of the requests.
///
/// Inherited ports have visitors waiting, so only a unit that runs already is a reason to refuse them.
pub(crate) async fn check_ports(ports: [u16; 2], are_inherited: bool) -> anyhow::Result<()> {
    if ports.contains(&80) && Path::new("/run/systemd/system").is_dir() {
        let questions: &[&str] = if are_inherited { &["is-active"] } else { &["is-active", "is-enabled"] };
        for question in questions.iter().copied() {
            let call = ProgramCall::new("systemctl").args(["-q", question, "caddy"]);
            if run_program(call, CALL_LIMIT).await.is_ok_and(|output| output.status.success()) {
                bail!(
                    "caddy.service of this host also uses port 80; run there: systemctl disable --now caddy"
                );
            }
        }
    }
    if are_inherited {
        return Ok(());
    }
    for port in ports {
        if TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
            .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        {
            bail!("another program of this host uses port {port}");
        }
    }
    Ok(())
}

pub(crate) struct ServingCaddy(Child);

impl ServingCaddy {
    /// Starts a Caddy that has no open port yet, and waits until it takes a configuration.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        std::fs::remove_file(ADMIN_SOCKET).ok();
        std::fs::write(START_FILE, configure_process().to_string())?;
        let mut command = Command::new("caddy");
        command.args(["run", "--config", START_FILE]).env("XDG_CONFIG_HOME", ".").env("XDG_DATA_HOME", ".");
        // A proxy of the host is not meant for the back ends.
        command.env("NO_PROXY", "*").stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        // Caddy's heap is small, so by default Go collects it very often.
        command.env("GOGC", "300");
        // The guard signals the front's whole group, and Caddy would close its ports at once.
        command.process_group(0);
        end_with_parent(&mut command);
        let mut child = command.spawn().context("cannot start Caddy")?;
        let began = Instant::now();
        while UnixStream::connect(ADMIN_SOCKET).await.is_err() {
            if let Some(status) = child.try_wait()? {
                bail!("Caddy has ended at its start with {status}");
            }
            ensure!(began.elapsed() < CALL_LIMIT, "Caddy did not start in time");
            sleep(Duration::from_millis(20)).await;
        }
        Ok(Self(child))
    }

    pub(crate) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.0.wait().await
    }

    /// Closes the ports and all connections at once.
    pub(crate) async fn kill(mut self) -> std::io::Result<()> {
        self.0.kill().await
    }

    /// Caddy then closes its ports and idle connections, and ends after the last request.
    pub(crate) fn ask_to_stop(&self) -> std::io::Result<()> {
        let pid = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(pid.map_or(Ok(()), |pid| kill_process(pid, Signal::TERM))?)
    }
}

#[expect(unsafe_code, reason = "only the child itself can ask to be killed with its parent")]
fn end_with_parent(command: &mut Command) {
    let set_death_signal = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(set_death_signal) };
}

/// If Caddy refuses the configuration, it keeps its previous one.
pub(crate) async fn load_configuration(configuration: &Value) -> anyhow::Result<()> {
    timeout(CALL_LIMIT, post_configuration(configuration)).await.context("Caddy did not answer in time")?
}

async fn post_configuration(configuration: &Value) -> anyhow::Result<()> {
    let request = Request::post("/load")
        .header("host", "localhost")
        .header("content-type", "application/json")
        .body(configuration.to_string())?;
    let stream = UnixStream::connect(ADMIN_SOCKET).await?;
    let (response, _connection) = send_http_request(Box::new(stream), request).await?;
    if response.status().is_success() {
        return Ok(());
    }
    let answer = to_bytes(Body::new(response.into_body()), MAX_ANSWER_BYTES).await?;
    bail!("{}", extract_message(&String::from_utf8_lossy(&answer)))
}
