//! `quorate` without arguments: the cockpit over this host's node. The node is started in the background if it is not
//! running, and it keeps running when the cockpit is closed.

use std::path::Path;

use quorate_cli::discovery::{sudo_prefix, unreadable_dir_error};
use quorate_cockpit::attach::{check_terminal, show_cockpit};
use quorate_cockpit::{CockpitOptions, run};
use quorate_host::bounded_read::read_small_text;
use quorate_node::background::{NewNode, find_running_node};
use quorate_proto::error::ApiError;
use quorate_tui::CockpitExit;

use crate::commands::init::check_no_second_node;
use crate::commands::install::own_unit::{can_use_unit, start_own_node, stop_own_node};

/// Attaches to the node with the data directory `dir`, starting it first if it is not running.
pub fn attach_to_local_node(dir: &Path) -> Result<(), ApiError> {
    check_no_second_node(dir)?;
    check_terminal()?;
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let lock = match find_running_node(dir).map_err(|error| unreadable_dir_error(&error))? {
        Some(lock) => lock,
        None => start_own_node(&NewNode::trial(), dir).map_err(failed)?,
    };
    let path = dir.join("secret");
    let secret = read_small_text(&path).map_err(|error| {
        ApiError::denied(
            format!("the secret in {} cannot be read: {error}", path.display()),
            "run as the account the node runs as",
        )
    })?;
    let options = CockpitOptions {
        endpoints: vec![lock.grpc.clone()],
        secret,
        demo: None,
        status_line: None,
        leaving_ends_all: false,
        is_read_only: false,
        past: None,
    };
    match show_cockpit(run(options))? {
        CockpitExit::StopNode => {
            stop_own_node(dir, lock.pid).map_err(failed)?;
            println!(
                "node {} is stopped; its instances keep running until their deadlines, if they have any",
                lock.node
            );
        }
        CockpitExit::Left
        | CockpitExit::Stopped
        | CockpitExit::Panicked(_)
        | CockpitExit::TerminalFailed(_) => {
            println!("node {} runs on in the background (pid {})", lock.node, lock.pid);
            let sudo = sudo_prefix();
            let stop = if can_use_unit(dir) {
                "systemctl stop quorate".to_owned()
            } else {
                format!("kill {}", lock.pid)
            };
            println!("  return to it   {sudo}quorate");
            println!("  stop it        {sudo}quorate, then Q; or {sudo}{stop}");
            println!("  let others in  {sudo}quorate join-token");
        }
    }
    Ok(())
}
