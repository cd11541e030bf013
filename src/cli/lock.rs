//! Holds a lock for a script. Unlike a job, its command has no guard: it runs on if this process alone is frozen.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use quorate_core::units::{BootMs, Millis};
use serde_json::json;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::actions::write_call;
use super::client::ApiClient;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::session_service_client::SessionServiceClient;
use crate::api::proto::{KeepSessionRequest, OpenSessionRequest, SessionHandle};
use crate::guard::signal::send_to_group;
use crate::host::{self, boot_now};
use crate::output_format::{OutputFormat, print, print_json, print_progress};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The command is killed so long before the session may end.
const KILL_MARGIN: Millis = Millis(50);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate lock schema -- ./migrate.sh
  quorate lock maintenance               holds it until Ctrl-C

Ends with the command's code. If the lock is lost, the command's process group is killed and the code is 1.")]
pub(super) struct LockArgs {
    /// The lock's name
    name: String,
    /// How long it outlasts a holder that is not heard
    #[arg(long, default_value = "10s")]
    ttl: Millis,
    /// Give up if it is not held after this time
    #[arg(long)]
    timeout: Option<Millis>,
    /// It gets QUORATE_FENCING_TOKEN, and cannot read from the terminal
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// The token, and until when it is good.
type Holding = Option<(String, BootMs)>;

pub(super) async fn hold_lock(
    client: &mut ApiClient,
    output: OutputFormat,
    args: LockArgs,
) -> Result<(), ApiError> {
    let identifier = format!("{}:{}", host::name(), std::process::id());
    let request = OpenSessionRequest {
        group: args.name.clone(),
        identifier,
        ttl_ms: args.ttl.0.max(1),
        campaign: true,
        ..Default::default()
    };
    let SessionHandle { session } = write_call!(client, SessionServiceClient::open_session, request)?;
    let (tell, holding) = watch::channel(None);
    let outcome = tokio::select! {
        error = keep_renewing(client, &session, &args, &tell) => Err(error),
        code = use_lock(output, &args, holding) => code.map_err(|error| ApiError::from_error(&error)),
    };
    // If no node takes this, the session runs out.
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
    tell: &watch::Sender<Holding>,
) -> ApiError {
    let (mut index, mut last_holder) = (String::new(), String::new());
    loop {
        let (valid_until, request) = (
            boot_now() + args.ttl,
            KeepSessionRequest { session: session.to_owned(), index: std::mem::take(&mut index) },
        );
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
                tell.send_replace(status.is_leader.then_some((holder.token, valid_until)));
                (index, last_holder) = (status.index, holder.identifier);
            }
            Ok(Err(error)) if error.code == ErrorCode::NotFound => {
                return ApiError::new(
                    ErrorCode::Failed,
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

/// A process group that is killed with this value, and by its first member if this process dies.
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
    let (mut interrupts, mut ends) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Ctrl-Z would stop this process alone, and leave the command running.
    let _stops = signal(SignalKind::from_raw(libc::SIGTSTP))?;
    let mut next_signal =
        async || tokio::select! { _ = interrupts.recv() => libc::SIGINT, _ = ends.recv() => libc::SIGTERM };
    let is_held =
        |holding: &Holding| holding.as_ref().is_some_and(|(_, until)| boot_now() + KILL_MARGIN < *until);
    let mut answers = holding.clone();
    let give_up = async {
        // Not before the first answer, so that a time of 0 takes a free lock.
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
    let (group, mut child) = (TiedGroup::open()?, None);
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
    // Polled, since timers rest while a host is suspended.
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
