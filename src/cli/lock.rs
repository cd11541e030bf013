//! `quorate lock`: holds a lock while a command runs.
//!
//! The command must stop before the lock can pass to another holder. The lock counts as held for one TTL from the
//! moment the last successful renewal was sent, which is no later than the leader's own count starts. The command's
//! process group is killed shortly before that deadline, or by a watcher in the group if this process dies. Unlike a
//! job, the command has no guard: it keeps running if only this process is frozen.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use quorate_host::progress::print_progress;
use quorate_host::signal::send_to_group;
use quorate_host::system;
use quorate_host::system::boot_now;
use quorate_model::units::{BootMs, Millis};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::session_service_client::SessionServiceClient;
use quorate_proto::{KeepSessionRequest, OpenSessionRequest, SessionHandle};
use serde_json::json;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::client::{ApiClient, write_call};
use crate::output_format::{OutputFormat, print, print_json};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The command is killed this long before the session can expire.
const KILL_MARGIN: Millis = Millis(50);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate lock schema -- ./migrate.sh
  quorate lock maintenance               hold the lock until Ctrl-C

Exits with the command's exit code. If the lock is lost, the command's process group is killed and
the exit code is 1.")]
pub struct LockArgs {
    /// The lock's name
    name: String,
    /// How long the lock stays held after its holder stops responding
    #[arg(long, default_value = "10s")]
    ttl: Millis,
    /// Give up if the lock is not acquired within this time
    #[arg(long)]
    timeout: Option<Millis>,
    /// Command to run; it receives QUORATE_FENCING_TOKEN, and cannot read from the terminal
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// The fencing token and its expiry time, while the lock is held.
type Holding = Option<(String, BootMs)>;

pub(super) async fn hold_lock(client: &mut ApiClient, args: LockArgs) -> Result<(), ApiError> {
    let output = client.output;
    let identifier = format!("{}:{}", system::name(), std::process::id());
    let request = OpenSessionRequest {
        group: args.name.clone(),
        identifier,
        ttl_ms: args.ttl.0.max(1),
        campaign: true,
        ..Default::default()
    };
    let SessionHandle { session } = write_call!(client, SessionServiceClient::open_session, request)?;
    let (holding_sender, holding) = watch::channel(None);
    let outcome = tokio::select! {
        error = keep_renewing(client, &session, &args, &holding_sender) => Err(error),
        code = use_lock(output, &args, holding) => code.map_err(|error| ApiError::from_error(&error)),
    };
    // If no node accepts this call, the session expires by itself.
    drop(
        timeout(Duration::from_secs(2), async {
            write_call!(client, SessionServiceClient::close_session, SessionHandle { session })
        })
        .await,
    );
    std::process::exit(outcome?)
}

async fn keep_renewing(
    client: &mut ApiClient,
    session: &str,
    args: &LockArgs,
    holding_sender: &watch::Sender<Holding>,
) -> ApiError {
    let mut index = String::new();
    let mut last_holder = String::new();
    loop {
        let valid_until = boot_now() + args.ttl;
        let request = KeepSessionRequest { session: session.to_owned(), index: std::mem::take(&mut index) };
        match timeout(Duration::from_millis(args.ttl.0 / 2), async {
            write_call!(client, SessionServiceClient::keep_session, request)
        })
        .await
        {
            Ok(Ok(status)) => {
                let holder = status.leader.unwrap_or_default();
                if !status.is_leader && holder.identifier != last_holder {
                    print_progress(&format!("waiting for {}, which {} holds", args.name, holder.identifier));
                }
                holding_sender.send_replace(status.is_leader.then_some((holder.token, valid_until)));
                (index, last_holder) = (status.index, holder.identifier);
            }
            Ok(Err(error)) if error.code == ErrorCode::NotFound => {
                return ApiError::failed(
                    format!("{} is lost: the session was evicted, or ran out", args.name),
                    "",
                );
            }
            Ok(Err(_)) | Err(_) => {
                client.switch_endpoint();
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// A process group that is killed when this value is dropped. If this process dies, the group's first member sees its
/// input close and kills the group.
struct TiedGroup(tokio::process::Child);

impl TiedGroup {
    fn open() -> std::io::Result<Self> {
        Command::new("/bin/sh")
            .args(["-c", "trap '' INT TERM; read -r _; kill -KILL 0"])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map(Self)
    }

    fn group_id(&self) -> u32 {
        self.0.id().unwrap_or(0)
    }
}

impl Drop for TiedGroup {
    fn drop(&mut self) {
        send_to_group(self.group_id(), libc::SIGKILL);
    }
}

async fn use_lock(
    output: OutputFormat,
    args: &LockArgs,
    mut holding: watch::Receiver<Holding>,
) -> anyhow::Result<i32> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    // Ctrl-Z would stop this process alone, and leave the command running.
    let _stops = signal(SignalKind::from_raw(libc::SIGTSTP))?;
    let mut next_signal = async || {
        tokio::select! {
            _ = interrupts.recv() => libc::SIGINT,
            _ = terminations.recv() => libc::SIGTERM,
        }
    };
    let is_held =
        |holding: &Holding| holding.as_ref().is_some_and(|(_, until)| boot_now() + KILL_MARGIN < *until);
    let mut answers = holding.clone();
    let give_up = async {
        // Wait for the first response too, so that a timeout of 0 still acquires a free lock.
        let _ = tokio::join!(
            sleep(args.timeout.map_or(Duration::MAX, |it| Duration::from_millis(it.0))),
            timeout(Duration::from_secs(2), answers.changed())
        );
    };
    let (token, _) = tokio::select! {
        biased;
        held = holding.wait_for(is_held) => held?.clone().unwrap_or_default(),
        () = give_up => anyhow::bail!("{} was not free in time", args.name),
        number = next_signal() => return Ok(128 + number),
    };
    let group = TiedGroup::open()?;
    let mut child = None;
    match args.command.split_first() {
        Some((program, rest)) => {
            let started = Command::new(program)
                .args(rest)
                .env("QUORATE_FENCING_TOKEN", token)
                .process_group(group.group_id().cast_signed())
                .spawn();
            child = Some(
                started
                    .map_err(|error| anyhow::anyhow!("{} cannot be started: {error}", program.display()))?,
            );
        }
        None if output == OutputFormat::Json => print_json(&json!({"lock": args.name, "token": token}))?,
        None => print(&format!("holding {} with token {token}\n", args.name))?,
    }
    // Poll the deadline, because timers do not advance while the host is suspended.
    while is_held(&holding.borrow()) {
        if let Some(status) = child.as_mut().map(|child| child.try_wait()).transpose()?.flatten() {
            return Ok(status.code().unwrap_or(128 + status.signal().unwrap_or(0)));
        }
        match timeout(POLL_INTERVAL, next_signal()).await {
            Ok(_) if child.is_none() => return Ok(0),
            Ok(number) => {
                [number, libc::SIGCONT]
                    .into_iter()
                    .for_each(|number| send_to_group(group.group_id(), number));
            }
            Err(_) => {}
        }
    }
    anyhow::bail!("{} is lost: no quorum has renewed it for {}", args.name, args.ttl)
}
