//! `quorate install`: has the host's systemd start the node at boot, and again when it ends. Each step is printed before
//! it is done.

use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::api::error::{ApiError, ErrorCode};
use crate::cli::GlobalArgs;
use crate::cli::init::node_dir;
use crate::local_discovery::is_node_dir;
use crate::node::background::{config_file, find_running_node, stop_node};
use crate::output_format::print;

const UNIT: &str = "quorate.service";
const UNIT_DIR: &str = "/etc/systemd/system";
/// There while systemd is the host's first process.
const SYSTEMD: &str = "/run/systemd/system";
/// Where the program is copied to if it lies in nobody's care, such as in a home folder.
const PROGRAM: &str = "/usr/local/bin/quorate";
const KEPT_FOLDERS: [&str; 2] = ["/usr", "/opt"];

/// Arguments of `quorate install` and `quorate uninstall`.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct InstallArgs {}

/// One thing to do.
enum Step {
    CopyProgram {
        from: PathBuf,
    },
    WriteUnit {
        text: String,
    },
    RemoveUnit,
    /// A node that runs in the background makes room.
    StopNode {
        dir: PathBuf,
        pid: u32,
    },
    Systemctl(&'static [&'static str]),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CopyProgram { from } => write!(f, "copy {} to {PROGRAM}", from.display()),
            Self::WriteUnit { text } => {
                write!(f, "write {UNIT_DIR}/{UNIT}")?;
                text.lines().try_for_each(|line| write!(f, "\n    {line}"))
            }
            Self::RemoveUnit => write!(f, "remove {UNIT_DIR}/{UNIT}"),
            Self::StopNode { pid, .. } => {
                write!(f, "stop the node that runs in the background (pid {pid}); what it runs goes on")
            }
            Self::Systemctl(arguments) => write!(f, "systemctl {}", arguments.join(" ")),
        }
    }
}

impl Step {
    fn carry_out(&self) -> anyhow::Result<()> {
        let unit = Path::new(UNIT_DIR).join(UNIT);
        match self {
            Self::CopyProgram { from } => {
                // A program that runs cannot be written to; its place can be taken.
                let draft = format!("{PROGRAM}.new");
                fs::copy(from, &draft).with_context(|| format!("cannot write {draft}"))?;
                fs::set_permissions(&draft, fs::Permissions::from_mode(0o755))?;
                fs::rename(&draft, PROGRAM).with_context(|| format!("cannot replace {PROGRAM}"))
            }
            Self::WriteUnit { text } => {
                fs::write(&unit, text).with_context(|| format!("cannot write {}", unit.display()))
            }
            Self::RemoveUnit => {
                fs::remove_file(&unit).with_context(|| format!("cannot remove {}", unit.display()))
            }
            Self::StopNode { dir, pid } => stop_node(dir, *pid),
            Self::Systemctl(arguments) => {
                let output = Command::new("systemctl").args(*arguments).output();
                let output = output.context("cannot run systemctl")?;
                let said = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "systemctl {}: {}", arguments.join(" "), said.trim());
                Ok(())
            }
        }
    }
}

/// The unit of the node with this file. The node alone is ended with it: its guard keeps what runs for as long as the
/// lease lasts, and the next node adopts that.
fn unit_text(program: &Path, file: &Path) -> String {
    format!(
        "[Unit]
Description=Quorate node
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
ExecStart={} node --config {}
KillMode=process
Delegate=yes
Restart=always
RestartSec=1
TimeoutStartSec=infinity
TasksMax=infinity

[Install]
WantedBy=multi-user.target
",
        quote(program),
        quote(file)
    )
}

/// A path as systemd reads it back, whatever is in it.
fn quote(path: &Path) -> String {
    let text = path.display().to_string();
    let text = text.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    format!("\"{text}\"")
}

/// Has systemd run this host's node from now on.
pub(super) fn install_unit(global: &GlobalArgs) -> Result<(), ApiError> {
    check_host(global)?;
    let dir = node_dir(global);
    let file = config_file(&dir);
    if !is_node_dir(&dir) || !file.exists() {
        let message = format!("there is no node in {}", dir.display());
        let remedy = "first begin a cluster by `quorate init`, or join one by `quorate join TOKEN`";
        return Err(ApiError::new(ErrorCode::NotFound, message, remedy));
    }
    let steps = (|| {
        let here = std::env::current_exe().context("cannot find this program")?;
        let is_kept = KEPT_FOLDERS.iter().any(|folder| here.starts_with(folder));
        let program = if is_kept { here.clone() } else { PROGRAM.into() };
        let mut steps = Vec::new();
        if !is_kept {
            steps.push(Step::CopyProgram { from: here });
        }
        steps.push(Step::WriteUnit { text: unit_text(&program, &file) });
        steps.push(Step::Systemctl(&["daemon-reload"]));
        steps.push(Step::Systemctl(&["enable", UNIT]));
        if let Some(node) = find_running_node(&dir)?
            && !is_unit_active()
        {
            steps.push(Step::StopNode { dir: dir.clone(), pid: node.pid });
        }
        steps.push(Step::Systemctl(&["restart", UNIT]));
        anyhow::Ok(steps)
    })()
    .map_err(|error| ApiError::from_error(&error))?;
    carry_out(&steps, global)?;
    if global.dry_run {
        return Ok(());
    }
    print("\nthe node runs, and starts with this host from now on\n  systemctl status quorate\n")
}

/// Takes the node out of systemd's hands.
pub(super) fn uninstall_unit(global: &GlobalArgs) -> Result<(), ApiError> {
    check_host(global)?;
    if !Path::new(UNIT_DIR).join(UNIT).exists() {
        let message = format!("there is no {UNIT_DIR}/{UNIT}");
        return Err(ApiError::new(ErrorCode::NotFound, message, "nothing is installed"));
    }
    let steps =
        [Step::Systemctl(&["disable", "--now", UNIT]), Step::RemoveUnit, Step::Systemctl(&["daemon-reload"])];
    carry_out(&steps, global)?;
    let dir = node_dir(global);
    print(&format!("\nits services stop when its lease ends; its data stay in {}\n", dir.display()))
}

fn check_host(global: &GlobalArgs) -> Result<(), ApiError> {
    if !Path::new(SYSTEMD).is_dir() {
        let remedy = "have what starts programs here run `quorate node --config FILE` at boot";
        return Err(ApiError::new(ErrorCode::Rejected, "this host does not run systemd", remedy));
    }
    if !global.dry_run && !rustix::process::getuid().is_root() {
        return Err(ApiError::new(ErrorCode::Denied, "only root may install a unit", "run it by sudo"));
    }
    Ok(())
}

/// Does systemd start the node with this host? `None` where there is no systemd.
pub(super) fn is_unit_installed() -> Option<bool> {
    Path::new(SYSTEMD).is_dir().then(|| {
        let asked = Command::new("systemctl").args(["is-enabled", "--quiet", UNIT]).status();
        asked.is_ok_and(|status| status.success())
    })
}

/// Does systemd run the node of this host?
pub(super) fn is_unit_active() -> bool {
    Command::new("systemctl")
        .args(["is-active", "--quiet", UNIT])
        .status()
        .is_ok_and(|status| status.success())
}

fn carry_out(steps: &[Step], global: &GlobalArgs) -> Result<(), ApiError> {
    for step in steps {
        print(&format!("{step}\n"))?;
        if !global.dry_run {
            step.carry_out().map_err(|error| ApiError::from_error(&error))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_one_word_of_the_unit() {
        let text = unit_text(Path::new("/opt/a b/quorate"), Path::new("/data/100%/$x/\"q\".yaml"));
        assert!(
            text.contains(r#"ExecStart="/opt/a b/quorate" node --config "/data/100%%/$$x/\"q\".yaml""#),
            "{text}"
        );
    }
}
