//! Opens the cockpit on this terminal, attached to nodes that are already running.

use std::io::IsTerminal;

use anyhow::bail;
use quorate_proto::error::ApiError;
use quorate_tui::CockpitExit;
use quorate_view::PastView;
use tokio::signal::unix::{SignalKind, signal};

pub use crate::programs::wait_for_interrupt;
use crate::{CockpitOptions, run};

pub fn attach_to_nodes(
    endpoints: Vec<String>,
    secret: String,
    is_read_only: bool,
    past: Option<PastView>,
) -> Result<(), ApiError> {
    let ended = show_cockpit(run(CockpitOptions {
        endpoints,
        secret,
        demo: None,
        status_line: None,
        leaving_ends_all: false,
        is_read_only,
        past,
    }))?;
    if ended == CockpitExit::StopNode {
        println!(
            "left; the node was not stopped, since only a node of this host is stopped from its cockpit"
        );
    }
    Ok(())
}

/// True if the terminal can only print lines.
pub fn is_dumb_terminal() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

/// Fails unless there is a terminal that the cockpit can draw on.
pub fn check_terminal() -> Result<(), ApiError> {
    if quorate_host::standard_streams::has_keyboard()
        && std::io::stdout().is_terminal()
        && !is_dumb_terminal()
    {
        return Ok(());
    }
    Err(ApiError::usage(
        "the cockpit needs a terminal",
        "over SSH, use `ssh -t`; `quorate --plain` prints its screens as lines; for scripts there are `quorate status -o json` and the other commands",
    ))
}

/// Shows the cockpit until the operator leaves, the terminal closes or the process receives a termination signal.
pub fn show_cockpit(
    cockpit: impl Future<Output = anyhow::Result<CockpitExit>>,
) -> Result<CockpitExit, ApiError> {
    check_terminal()?;
    let shown = || -> anyhow::Result<CockpitExit> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ended = runtime.block_on(async {
            tokio::select! {
                ended = cockpit => ended,
                signalled = wait_for_end_signal() => signalled.map(|()| CockpitExit::Stopped),
            }
        })?;
        runtime.shutdown_background();
        match ended {
            CockpitExit::Panicked(why) => bail!("the cockpit crashed: {why}"),
            CockpitExit::Left
            | CockpitExit::StopNode
            | CockpitExit::Stopped
            | CockpitExit::TerminalFailed(_) => Ok(ended),
        }
    };
    shown().map_err(|error| ApiError::from_error(&error))
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
pub async fn wait_for_end_signal() -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        () = wait_for_interrupt(&mut interrupt) => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Ok(())
}
