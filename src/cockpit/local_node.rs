//! `quorate` by itself: the cockpit over the node of this host, which is started in the background if it does not run,
//! and goes on when the cockpit is closed; and the cockpit over nodes elsewhere.

use std::io::IsTerminal;
use std::path::Path;

use anyhow::bail;
use quorate_core::view::PastView;
use quorate_tui::CockpitExit;
use tokio::signal::unix::{SignalKind, signal};

use crate::api::error::{ApiError, ErrorCode};
use crate::cockpit::{CockpitOptions, run};
use crate::local_discovery::unreadable_dir_error;
use crate::node::background::{NewNode, find_running_node, stop_node};

/// Attaches to nodes that run elsewhere.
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

/// Attaches to the node whose data lies in `dir`, and starts one there if none runs.
pub fn attach_to_local_node(dir: &Path) -> Result<(), ApiError> {
    check_terminal()?;
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let note = match find_running_node(dir).map_err(|error| unreadable_dir_error(&error))? {
        Some(note) => note,
        None => NewNode::trial().start(dir).map_err(failed)?,
    };
    let path = dir.join("secret");
    let secret = std::fs::read_to_string(&path).map_err(|error| {
        ApiError::new(
            ErrorCode::Denied,
            format!("the secret in {} cannot be read: {error}", path.display()),
            "run as the account the node runs as",
        )
    })?;
    let attach = CockpitOptions {
        endpoints: vec![note.grpc.clone()],
        secret,
        demo: None,
        status_line: None,
        leaving_ends_all: false,
        is_read_only: false,
        past: None,
    };
    match show_cockpit(run(attach))? {
        CockpitExit::StopNode => {
            stop_node(dir, note.pid).map_err(failed)?;
            println!(
                "node {} is stopped; what it ran goes on under its guard until the lease ends",
                note.node
            );
        }
        CockpitExit::Left
        | CockpitExit::Stopped
        | CockpitExit::Panicked(_)
        | CockpitExit::TerminalFailed(_) => {
            println!("node {} runs on in the background (pid {})", note.node, note.pid);
            println!("  return to it   quorate");
            println!("  stop it        quorate, then Q; or kill {}", note.pid);
            println!("  let others in  quorate join-token");
        }
    }
    Ok(())
}

/// Can the terminal do no more than print lines?
pub fn is_dumb_terminal() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

/// An error where there is no terminal to draw on.
pub fn check_terminal() -> Result<(), ApiError> {
    if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && !is_dumb_terminal() {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::Usage,
        "the cockpit needs a terminal",
        "`quorate --plain` prints its screens as lines; for scripts there are `quorate status -o json` and the other commands",
    ))
}

/// Shows the cockpit until the operator leaves, the terminal goes away or the process is told to end.
pub(super) fn show_cockpit(
    cockpit: impl Future<Output = anyhow::Result<CockpitExit>>,
) -> Result<CockpitExit, ApiError> {
    check_terminal()?;
    let shown = || -> anyhow::Result<CockpitExit> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ended = runtime.block_on(async {
            tokio::select! {
                ended = cockpit => ended,
                told = wait_for_end_signal() => told.map(|()| CockpitExit::Stopped),
            }
        })?;
        runtime.shutdown_background();
        match ended {
            CockpitExit::Panicked(why) => bail!("the cockpit broke off and gave the terminal back: {why}"),
            CockpitExit::Left
            | CockpitExit::StopNode
            | CockpitExit::Stopped
            | CockpitExit::TerminalFailed(_) => Ok(ended),
        }
    };
    shown().map_err(|error| ApiError::from_error(&error))
}

/// Waits until the process is told to end.
pub(super) async fn wait_for_end_signal() -> anyhow::Result<()> {
    let (mut interrupt, mut terminate, mut hangup) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Ok(())
}
