//! `quorate install`: makes systemd start the node at boot and restart it when it exits. Each step is printed before it
//! runs.

pub(super) mod own_unit;
pub(super) mod uninstall;
mod unit_files;

use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use anyhow::{Context, ensure};
use quorate_cli::GlobalArgs;
use quorate_cli::output_format::{print, print_note};
use quorate_host::local_discovery::is_node_dir;
use quorate_host::system::Account;
use quorate_model::text::clean_line;
use quorate_node::background::{config_file, find_running_node, stop_node};
use quorate_node::{read_config, shell_word};
use quorate_proto::error::ApiError;

use self::unit_files::{DROP_INS, drop_in_texts, find_config_file, unit_text};
use crate::commands::init::node_dir;

const UNIT: &str = "quorate.service";
const UNIT_DIR: &str = "/etc/systemd/system";
/// This folder exists if systemd is the host's init process.
const SYSTEMD: &str = "/run/systemd/system";
/// Where the executable is copied unless it is already in one of `KEPT_FOLDERS`. A home folder, for example, is not a
/// stable location.
const PROGRAM: &str = "/usr/local/bin/quorate";
const KEPT_FOLDERS: [&str; 2] = ["/usr", "/opt"];

/// Arguments of `quorate install`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate install --dry-run
  quorate install
  quorate install --refresh       after an upgrade without the package")]
pub(super) struct InstallArgs {
    /// Only update the drop-ins of an installed unit; the unit keeps your edits, and nothing is restarted
    #[arg(long)]
    refresh: bool,
}

enum Step {
    CopyProgram {
        from: PathBuf,
    },
    /// `name` is a path from the folder of units.
    WriteFile {
        name: &'static str,
        text: String,
    },
    RemoveUnit,
    RemoveNames,
    RemoveDropIn(&'static str),
    /// Stop a node that runs in the background, so that systemd can start it instead.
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
            Self::WriteFile { name, text } => {
                write!(f, "write {UNIT_DIR}/{name}")?;
                text.lines().try_for_each(|line| write!(f, "\n    {line}"))
            }
            Self::RemoveNames => {
                write!(f, "remove the names of services from /etc/hosts, the firewall and the routes")
            }
            Self::RemoveUnit => write!(f, "remove {UNIT_DIR}/{UNIT}"),
            Self::RemoveDropIn(name) => write!(f, "remove {UNIT_DIR}/{name}"),
            Self::StopNode { pid, .. } => {
                write!(f, "stop the node that runs in the background (pid {pid}); its instances keep running")
            }
            Self::Systemctl(arguments) => write!(f, "systemctl {}", arguments.join(" ")),
        }
    }
}

impl Step {
    fn carry_out(&self) -> anyhow::Result<()> {
        match self {
            Self::CopyProgram { from } => {
                // A running executable cannot be overwritten, but it can be replaced by a rename.
                let draft = format!("{PROGRAM}.new");
                fs::copy(from, &draft).with_context(|| format!("cannot write {draft}"))?;
                fs::set_permissions(&draft, fs::Permissions::from_mode(0o755))?;
                fs::rename(&draft, PROGRAM).with_context(|| format!("cannot replace {PROGRAM}"))
            }
            Self::WriteFile { name, text } => {
                let path = unit_path(name);
                let folder = path.parent().unwrap_or(&path);
                let made = fs::DirBuilder::new().recursive(true).mode(0o755).create(folder);
                made.and_then(|()| fs::write(&path, text))
                    .with_context(|| format!("cannot write {}", path.display()))
            }
            Self::RemoveUnit => {
                fs::remove_file(unit_path(UNIT)).with_context(|| format!("cannot remove {UNIT_DIR}/{UNIT}"))
            }
            Self::RemoveDropIn(name) => {
                let path = unit_path(name);
                fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
                // The folder stays if the administrator has drop-ins there.
                let _ = path.parent().map(fs::remove_dir);
                Ok(())
            }
            Self::RemoveNames => {
                tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                    let removed = quorate_names::remove_traces().await;
                    let removed = quorate_names::remove_unused_seals().await.and(removed);
                    quorate_names::remove_private_table().await.and(removed)
                })
            }
            Self::StopNode { dir, pid } => stop_node(dir, *pid),
            Self::Systemctl(arguments) => {
                let output = Command::new("systemctl").args(*arguments).output();
                let output = output.context("cannot run systemctl")?;
                let stderr = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "systemctl {}: {}", arguments.join(" "), stderr.trim());
                Ok(())
            }
        }
    }
}

fn unit_path(name: &str) -> PathBuf {
    Path::new(UNIT_DIR).join(name)
}

/// Returns the steps that bring the drop-ins up to date, for a node with this configuration file.
fn write_drop_ins(file: Option<&Path>) -> Vec<Step> {
    let texts = drop_in_texts(&file.map(list_needed_folders).unwrap_or_default());
    let is_outdated =
        |name: &str, text: &str| !fs::read(unit_path(name)).is_ok_and(|old| old == text.as_bytes());
    let outdated = DROP_INS.into_iter().zip(texts).filter(|(name, text)| is_outdated(name, text));
    outdated.map(|(name, text)| Step::WriteFile { name, text }).collect()
}

/// Returns the folder of a configuration file and its data directory. systemd does not follow links when it looks for
/// a path's mounts, so the target of each is listed too.
fn list_needed_folders(file: &Path) -> Vec<PathBuf> {
    // A file that cannot be read keeps the node from starting, and the node then says why.
    let data_dir = read_config(file).ok().and_then(|config| config.data_dir).map(PathBuf::from);
    let named = file.parent().map(Path::to_owned).into_iter().chain(data_dir);
    let mut folders: Vec<PathBuf> =
        named.flat_map(|folder| [folder.canonicalize().ok(), Some(folder)]).flatten().collect();
    folders.sort();
    folders
}

/// True if a unit can run the executable where it is. However they are escaped, systemd refuses control characters,
/// quotes and backslashes in the path of a program, and it does not turn `$$` back into `$` there.
fn can_stay(executable: &Path) -> bool {
    let is_refused = |c: char| c.is_control() || "\"'\\$".contains(c);
    KEPT_FOLDERS.iter().any(|folder| executable.starts_with(folder))
        && executable.to_str().is_some_and(|path| !path.contains(is_refused))
}

/// True if installing would replace another program, such as another release, in [`PROGRAM`].
fn would_replace_program() -> bool {
    std::env::current_exe().is_ok_and(|own| !can_stay(&own) && has_other_content(Path::new(PROGRAM), &own))
}

fn has_other_content(existing: &Path, own: &Path) -> bool {
    fs::read(existing).is_ok_and(|old| !fs::read(own).is_ok_and(|new| new == old))
}

/// Returns the file, or the folder above it, through which another account than root can replace it.
fn find_foreign_part(file: &Path) -> Option<&Path> {
    let is_foreign = |metadata: fs::Metadata| metadata.uid() != 0 || metadata.mode() & 0o002 != 0;
    file.ancestors().find(|part| fs::metadata(part).is_ok_and(is_foreign))
}

/// Returns the steps that write and enable the unit of the node with this configuration file.
fn list_install_steps(file: &Path) -> anyhow::Result<Vec<Step>> {
    let executable = std::env::current_exe().context("cannot find this program")?;
    let is_installed = can_stay(&executable);
    let program = if is_installed { executable.clone() } else { PROGRAM.into() };
    // A copy belongs to root, whoever owns the file that it replaces.
    let trusted = if is_installed { Some(program.as_path()) } else { program.parent() };
    if let Some(part) = trusted.and_then(find_foreign_part) {
        print_note(&format!(
            "warning: the unit runs {} as root, and another account can replace it; to prevent that: \
             chown root {part} && chmod o-w {part}",
            program.display(),
            part = shell_word(part)
        ));
    }
    // systemd starts the node in another working directory.
    let file = std::path::absolute(file).with_context(|| format!("cannot find {}", file.display()))?;
    let mut steps = Vec::new();
    if !is_installed {
        steps.push(Step::CopyProgram { from: executable });
    }
    steps.push(Step::WriteFile { name: UNIT, text: unit_text(&program, &file) });
    steps.extend(write_drop_ins(Some(&file)));
    steps.push(Step::Systemctl(&["daemon-reload"]));
    steps.push(Step::Systemctl(&["enable", UNIT]));
    Ok(steps)
}

fn list_removal_steps() -> Vec<Step> {
    let mut steps = vec![Step::Systemctl(&["disable", "--now", UNIT]), Step::RemoveUnit];
    steps.extend(DROP_INS.into_iter().filter(|name| unit_path(name).exists()).map(Step::RemoveDropIn));
    steps.push(Step::Systemctl(&["daemon-reload"]));
    steps
}

/// Under sudo, returns the calling account's name and its default data directory, if that account has a node there.
pub(super) fn find_node_of_sudo_user() -> Option<(String, PathBuf)> {
    let account = Account::find(&std::env::var("SUDO_USER").ok()?).ok()??;
    let dir = Path::new(&account.home).join(".local/state/quorate/node");
    (account.uid != 0 && is_node_dir(&dir)).then(|| (clean_line(&account.name), dir))
}

/// True if an account other than root owns this folder, and can therefore change what is in it.
pub(super) fn is_of_other_account(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|metadata| metadata.uid() != 0)
}

fn missing_node_error(dir: &Path, global: &GlobalArgs) -> ApiError {
    if global.data_dir.is_none()
        && let Some((user, own)) = find_node_of_sudo_user()
    {
        let message = format!(
            "root has no node; the node here belongs to {user}, and root must not run a file that {user} can edit"
        );
        let stop = match find_running_node(&own) {
            Ok(Some(node)) => format!("kill {}; ", node.pid),
            Ok(None) | Err(_) => String::new(),
        };
        let remedy = format!(
            "replace it by a node of root. If it has other nodes, let it leave their cluster first; if not, its \
             services have to be deployed again.\n       \
             as {user}: {stop}mv {own} {own}.old\n       \
             then `sudo quorate init` or `sudo quorate join TOKEN`, which also install the unit",
            own = shell_word(&own)
        );
        return ApiError::not_found(message, remedy);
    }
    let remedy = "create a cluster with `sudo quorate init`, or join one with `sudo quorate join TOKEN`";
    ApiError::not_found(format!("there is no node in {}", dir.display()), remedy)
}

/// Installs and starts a systemd unit for this host's node.
pub(super) fn install_unit(args: &InstallArgs, global: &GlobalArgs) -> Result<(), ApiError> {
    check_host(global)?;
    if args.refresh {
        return refresh_drop_ins(global);
    }
    let dir = node_dir(global);
    let file = config_file(&dir);
    if !is_node_dir(&dir) || !file.exists() {
        return Err(missing_node_error(&dir, global));
    }
    if is_of_other_account(&dir) {
        print_note(&format!(
            "warning: the unit runs as root, and the account that owns {} can become root by editing the node's \
             file; set User= with `systemctl edit quorate`, or give the directory to root",
            dir.display()
        ));
    }
    let steps = (|| {
        let mut steps = list_install_steps(&file)?;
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

/// Gives a unit that any release has installed the drop-ins of this one.
fn refresh_drop_ins(global: &GlobalArgs) -> Result<(), ApiError> {
    if !unit_path(UNIT).exists() {
        let message = format!("there is no {UNIT_DIR}/{UNIT}");
        return Err(ApiError::not_found(message, "install it with `quorate install`"));
    }
    let shown = Command::new("systemctl").args(["cat", UNIT]).output().context("cannot run systemctl");
    let shown = shown.map_err(|error| ApiError::from_error(&error))?;
    let file = find_config_file(&String::from_utf8_lossy(&shown.stdout));
    if file.is_none() {
        print_note(&format!(
            "{UNIT} does not name the node's file by `--config PATH`, so its data directory is unknown; \
             add RequiresMountsFor= with `systemctl edit quorate`"
        ));
    }
    let mut steps = write_drop_ins(file.as_deref());
    if steps.is_empty() {
        return print("the unit is up to date\n");
    }
    steps.push(Step::Systemctl(&["daemon-reload"]));
    carry_out(&steps, global)
}

fn check_host(global: &GlobalArgs) -> Result<(), ApiError> {
    if !Path::new(SYSTEMD).is_dir() {
        let remedy = "configure this host's init system to run `quorate node --config FILE` at boot";
        return Err(ApiError::rejected("this host does not run systemd", remedy));
    }
    if !global.dry_run && !rustix::process::getuid().is_root() {
        return Err(ApiError::denied("only root may install a unit", "run the command with sudo"));
    }
    Ok(())
}

/// Returns whether systemd starts the node at boot, or `None` if the host has no systemd.
pub(super) fn is_unit_installed() -> Option<bool> {
    Path::new(SYSTEMD).is_dir().then(|| {
        let result = Command::new("systemctl").args(["is-enabled", "--quiet", UNIT]).output();
        let Ok(ended) = result else { return false };
        // The cockpit runs `doctor` too, and nothing else may write to its terminal.
        String::from_utf8_lossy(&ended.stderr).lines().for_each(print_note);
        ended.status.success()
    })
}

/// True if systemd is currently running this host's node.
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
    fn a_program_that_differs_or_that_others_can_replace_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let [old, own] = ["old", "own"].map(|name| dir.path().join(name));
        fs::write(&own, "new").unwrap();
        assert!(!has_other_content(&old, &own) && !has_other_content(&own, &own));
        fs::write(&old, "old").unwrap();
        assert!(has_other_content(&old, &own));
        fs::set_permissions(&own, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(find_foreign_part(&own), Some(own.as_path()));
    }

    #[test]
    fn a_program_is_copied_if_systemd_would_refuse_its_path() {
        assert!(can_stay(Path::new("/opt/a b%/quorate")));
        for path in ["/home/me/quorate", "/opt/a\nb/quorate", "/opt/it's/quorate", "/opt/$x/quorate"] {
            assert!(!can_stay(Path::new(path)), "{path}");
        }
    }
}
