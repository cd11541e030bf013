//! `quorate lock`: holds a lock while a command runs.
//!
//! The command must stop before the lock can pass to another holder. The lock counts as held for one TTL from the
//! moment the last successful renewal was sent, which is no later than the leader's own count starts. The command's
//! tether kills everything that the command started shortly before that deadline, or at once if this process dies.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use quorate_host::descendants::{kill_descendants, list_descendants};
use quorate_host::progress::print_progress;
use quorate_host::signal::is_ignored;
use quorate_host::system;
use quorate_host::system::boot_now;
use quorate_host::tether::{Tether, TetherOrder, TetherReport, TetherSettings};
use quorate_model::units::{BootMs, Millis};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::session_service_client::SessionServiceClient;
use quorate_proto::{KeepSessionRequest, OpenSessionRequest, SessionHandle};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::client::{ApiClient, write_call};
use crate::output_format::{OutputFormat, print, print_json};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The command is killed a tenth of the TTL before the session can expire, but no earlier than this.
const MAX_KILL_MARGIN: Millis = Millis(1_000);
/// How long killed processes may take to end before the user is told about them.
const KILL_PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate lock schema -- ./migrate.sh
  quorate lock maintenance               hold the lock until Ctrl-C

Exits with the command's exit code. Every process that the command started is killed when the
command ends or the lock is lost. If the lock is lost, the exit code is 1.")]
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

/// The fencing token and the time at which the command must be killed, while the lock is held.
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
    // If the tether is killed, the command's processes become children of this process. A shell that executed this
    // program may have left it other children.
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    let earlier_children = list_descendants(&[]);
    let mut tether = None;
    let outcome = {
        let mut renewing = std::pin::pin!(keep_renewing(client, &session, &args, &holding_sender).fuse());
        let outcome = tokio::select! {
            error = &mut renewing => Err(error),
            code = use_lock(output, &args, holding, &mut tether) => code.map_err(|error| ApiError::from_error(&error)),
        };
        // Closing the session passes the lock on at once, so it is renewed until every process is gone.
        tokio::select! {
            () = renewing.then(|_| std::future::pending::<()>()) => {}
            () = end_command(tether, earlier_children) => {}
        }
        outcome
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
        let valid_until = boot_now() + (args.ttl - Millis(args.ttl.0 / 10).min(MAX_KILL_MARGIN));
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
                    format!("{} is lost: the session was evicted or has expired", args.name),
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

/// Kills everything that the command started, and waits until it is gone.
async fn end_command(tether: Option<Tether>, spared: Vec<u32>) {
    let Some(mut tether) = tether else { return };
    let mut ending = std::pin::pin!(async {
        if !tether.kill_all().await {
            drop(tokio::task::spawn_blocking(move || kill_descendants(&spared)).await);
        }
    });
    if timeout(KILL_PATIENCE, &mut ending).await.is_err() {
        print_progress(
            "waiting for processes of the command that cannot be killed; they probably run as another account",
        );
        tokio::select! {
            () = ending => {}
            // The session is not closed, so the lock passes on only when it expires.
            Ok(number) = wait_for_interrupt() => std::process::exit(128 + number),
        }
    }
}

async fn wait_for_interrupt() -> std::io::Result<i32> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupts.recv() => Ok(libc::SIGINT),
        _ = terminations.recv() => Ok(libc::SIGTERM),
    }
}

async fn use_lock(
    output: OutputFormat,
    args: &LockArgs,
    mut holding: watch::Receiver<Holding>,
    tether: &mut Option<Tether>,
) -> anyhow::Result<i32> {
    let others = [libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
    let mut signals = stream::SelectAll::new();
    for number in
        others.into_iter().filter(|number| !is_ignored(*number)).chain([libc::SIGINT, libc::SIGTERM])
    {
        let mut arrivals = signal(SignalKind::from_raw(number))?;
        signals.push(stream::poll_fn(move |context| arrivals.poll_recv(context)).map(move |()| number));
    }
    // Ctrl-Z would stop this process alone, and leave the command running.
    let _stops = signal(SignalKind::from_raw(libc::SIGTSTP))?;
    let is_held = |holding: &Holding| holding.as_ref().is_some_and(|(_, until)| boot_now() < *until);
    let mut answers = holding.clone();
    let give_up = async {
        // Wait for the first response too, so that a timeout of 0 still acquires a free lock.
        let _ = tokio::join!(
            sleep(args.timeout.map_or(Duration::MAX, |it| Duration::from_millis(it.0))),
            timeout(Duration::from_secs(2), answers.changed())
        );
    };
    let (token, deadline) = tokio::select! {
        biased;
        held = holding.wait_for(is_held) => held?.clone().unwrap_or_default(),
        () = give_up => anyhow::bail!("{} was not free in time", args.name),
        Some(number) = signals.next() => return Ok(128 + number),
    };
    let lost_error = || anyhow::anyhow!("{} is lost: no quorum has renewed it for {}", args.name, args.ttl);
    let Some((program, arguments)) = args.command.split_first() else {
        match output {
            OutputFormat::Json => print_json(&json!({"lock": args.name, "token": token}))?,
            OutputFormat::Table => print(&format!("holding {} with token {token}\n", args.name))?,
        }
        // Poll the deadline, because timers do not advance while the host is suspended.
        while is_held(&holding.borrow()) {
            if timeout(POLL_INTERVAL, signals.next()).await.is_ok() {
                return Ok(0);
            }
        }
        return Err(lost_error());
    };
    let settings = TetherSettings { account: None, deadline: Some(deadline) };
    let tether = tether.insert(Tether::spawn(program, &settings, |command| {
        command.args(arguments).env("QUORATE_FENCING_TOKEN", token);
    })?);
    loop {
        let order = tokio::select! {
            Ok(()) = holding.changed() => TetherOrder::Extend(holding.borrow().as_ref().ok_or_else(lost_error)?.1),
            Some(number) = signals.next() => match number {
                libc::SIGINT | libc::SIGTERM => TetherOrder::SignalAll(number),
                _ => TetherOrder::SignalCommand(number),
            },
            report = tether.next_report() => match report {
                Some(TetherReport::Exited(status)) => {
                    let status = ExitStatus::from_raw(status);
                    return Ok(status.code().unwrap_or(128 + status.signal().unwrap_or(0)));
                }
                Some(TetherReport::WantsTerminal) => anyhow::bail!(
                    "{} tried to use the terminal, which is not possible under a lock; give it its input from a file or a pipe",
                    program.display()
                ),
                Some(TetherReport::NotStarted(why)) => anyhow::bail!("{} cannot be started: {why}", program.display()),
                Some(TetherReport::Expired) => return Err(lost_error()),
                None => anyhow::bail!("{} was killed, because the process that watched it has died", program.display()),
            },
        };
        tether.send_order(order).await;
    }
}
