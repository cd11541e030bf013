//! Starts and stops this host's node through its unit if it has one, and sets that unit up for `quorate init` and
//! `quorate join`. A node that systemd runs is never ended by a signal here, because systemd would start it again.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_cli::GlobalArgs;
use quorate_cli::discovery::{is_default_dir_chosen, sudo_prefix};
use quorate_cli::output_format::print_note;
use quorate_host::bounded_read::read_small_text;
use quorate_host::local_discovery::{NodeLockFile, default_data_dir, is_node_dir};
use quorate_host::system::Account;
use quorate_node::background::{NewNode, config_file, find_running_node, stop_node};
use quorate_node::find_config_path;
use quorate_view::NodeState;
use rustix::process::getuid;

use super::unit_files::{may_start_node, names_config_file};
use super::{
    PROGRAM, SYSTEMD, Step, UNIT, UNIT_DIR, is_of_other_account, is_unit_active, is_unit_installed,
    list_install_steps, list_removal_steps, unit_path, would_replace_program,
};
use crate::commands::rejoin::{check_restart, fetch_member_view, start_at_boot_advice};

/// Where administrators and packages put units.
const UNIT_FOLDERS: [&str; 4] =
    [UNIT_DIR, SYSTEMD, "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];
const START_TIMEOUT: Duration = Duration::from_secs(75);
/// A start can fail once while the earlier process still has the ports.
const MAX_RESTARTS: u32 = 1;
/// How long a node that has just started may take to find its leader and get a lease.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running node, and whether it starts with its host.
pub(crate) struct NodeAtBoot {
    pub node: NodeLockFile,
    pub is_installed: bool,
    /// One line that says so, or says how to achieve it.
    pub advice: String,
}

impl NodeAtBoot {
    /// Describes a node that runs from a file of its operator. No unit is set up for such a node.
    pub(crate) fn of_own_file(node: NodeLockFile, dir: &Path, file: &Path) -> Self {
        if is_started_by_unit(file) {
            return Self::with_unit(node);
        }
        Self {
            node,
            is_installed: false,
            advice: format!("to start it at boot, {}", start_at_boot_advice(dir)),
        }
    }

    fn with_unit(node: NodeLockFile) -> Self {
        if is_unit_installed() != Some(true) {
            let why =
                format!("{UNIT} is disabled; enable it with `{}systemctl enable quorate`", sudo_prefix());
            return Self::without_unit(node, &why);
        }
        Self {
            node,
            is_installed: true,
            advice: format!("it is installed as {UNIT}, and starts with this host"),
        }
    }

    fn without_unit(node: NodeLockFile, why: &str) -> Self {
        Self { node, is_installed: false, advice: format!("it will not start at boot: {why}") }
    }
}

/// Returns the unit's text with its drop-ins, wherever systemd has found it.
fn read_unit() -> Option<String> {
    if !Path::new(SYSTEMD).is_dir() {
        return None;
    }
    let shown = Command::new("systemctl").args(["cat", UNIT]).output().ok()?;
    shown.status.success().then(|| String::from_utf8_lossy(&shown.stdout).into_owned())
}

/// True if the unit starts a node from this configuration file.
pub(crate) fn is_started_by_unit(file: &Path) -> bool {
    read_unit().is_some_and(|unit| names_config_file(&unit, file))
}

/// Finds a unit of any name that may start the node of this file. A second one would compete with it for the directory.
fn find_starting_unit(file: &Path) -> Option<PathBuf> {
    let entries = UNIT_FOLDERS.iter().filter_map(|folder| std::fs::read_dir(folder).ok()).flatten().flatten();
    entries.map(|entry| entry.path()).find(|path| {
        path.extension().is_some_and(|kind| kind == "service")
            && read_small_text(path).is_ok_and(|unit| may_start_node(&unit, file))
    })
}

/// True if this process was not started by [`NewNode::start`], which gives it `stderr.log`. Whatever has started it may
/// start it again.
pub(crate) fn is_supervised(node: &NodeLockFile) -> bool {
    std::fs::read_link(format!("/proc/{}/fd/2", node.pid)).is_ok_and(|target| !target.ends_with("stderr.log"))
}

/// True if this process is a command of the unit, such as `ExecStartPre=`. Stopping the unit would end it.
fn is_command_of_unit() -> bool {
    let is_of_unit = |line: &str| line.trim_end_matches("/.control").rsplit('/').next() == Some(UNIT);
    std::fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| groups.lines().any(is_of_unit))
}

/// True if the unit starts the node of this directory at boot.
pub(crate) fn is_installed(dir: &Path) -> bool {
    find_config_path(dir).is_some_and(|file| is_started_by_unit(&file)) && is_unit_installed() == Some(true)
}

/// True if the node of this directory has the unit, and this account may start and stop it.
pub(crate) fn can_use_unit(dir: &Path) -> bool {
    getuid().is_root() && is_started_by_unit(&config_file(dir)) && !is_command_of_unit()
}

/// Stops the node of this directory. Its instances keep running under the guard.
pub(crate) fn stop_own_node(dir: &Path, pid: u32) -> anyhow::Result<()> {
    stop_unit(dir)?;
    stop_node(dir, pid)
}

fn stop_unit(dir: &Path) -> anyhow::Result<()> {
    if can_use_unit(dir) { Step::Systemctl(&["stop", UNIT]).carry_out() } else { Ok(()) }
}

/// Starts the stopped node of this directory. A node that has yet to create or join a cluster starts in the background
/// even if it has a unit: it needs its token, and the user needs its errors.
pub(crate) fn start_own_node(node: &NewNode, dir: &Path) -> anyhow::Result<NodeLockFile> {
    // The unit may be failing again and again, and would take the directory as soon as its file allows a start.
    stop_unit(dir)?;
    if is_node_dir(dir) && node.token.is_none() && can_use_unit(dir) {
        node.ensure_config_file(dir)?;
        return start_unit(dir);
    }
    node.start(dir)
}

/// Returns how often systemd has restarted the node since the unit was started.
fn count_restarts() -> Option<u32> {
    let shown = Command::new("systemctl").args(["show", "--value", "-p", "NRestarts", UNIT]).output().ok()?;
    String::from_utf8_lossy(&shown.stdout).trim().parse().ok()
}

fn start_unit(dir: &Path) -> anyhow::Result<NodeLockFile> {
    // The unit has no time limit for its start, so systemctl could wait for ever.
    Step::Systemctl(&["start", "--no-block", UNIT]).carry_out()?;
    let deadline = Instant::now() + START_TIMEOUT;
    // The count of an earlier run may not have been reset yet.
    let most_restarts = count_restarts().unwrap_or(0).saturating_add(MAX_RESTARTS);
    loop {
        if is_unit_active()
            && let Ok(Some(node)) = NodeLockFile::read(dir)
            && TcpStream::connect(&node.grpc).is_ok()
        {
            return Ok(node);
        }
        let keeps_failing = count_restarts().is_some_and(|count| count > most_restarts);
        ensure!(
            !keeps_failing && Instant::now() < deadline,
            "{UNIT} does not start the node; see `journalctl -u quorate`"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// True if this is the default data directory in root's own home. Under `sudo -E`, the default is in the home of an
/// account that could then edit what root runs.
fn is_default_dir_of_root(dir: &Path) -> bool {
    dir == default_data_dir()
        && !is_default_dir_chosen()
        && !is_of_other_account(dir)
        && Account::current().is_ok_and(|account| account.uid == 0 && dir.starts_with(account.home))
}

/// Says how the operator has the node started, if there is a sign of that.
fn describe_own_start(dir: &Path, node: &NodeLockFile) -> Option<String> {
    if !is_default_dir_of_root(dir) {
        return None;
    }
    match find_starting_unit(&config_file(dir)) {
        Some(unit) => Some(format!("no unit is installed, because {} starts a node", unit.display())),
        None => is_supervised(node)
            .then(|| "no unit is installed, because another program has started the node".to_owned()),
    }
}

/// Returns why no unit is written for this node, and what to do instead.
fn find_obstacle(dir: &Path, is_wanted: bool) -> Option<String> {
    if !Path::new(SYSTEMD).is_dir() {
        let file = config_file(dir);
        return Some(format!("have this host's init system run `quorate node --config {}`", file.display()));
    }
    // A masked unit is a link.
    if unit_path(UNIT).symlink_metadata().is_ok() || read_unit().is_some() {
        return Some(format!(
            "{UNIT} exists, and does not name this node's file; see `systemctl cat quorate`"
        ));
    }
    if !is_wanted || !is_default_dir_of_root(dir) {
        return Some(start_at_boot_advice(dir));
    }
    would_replace_program().then(|| {
        format!("{PROGRAM} differs from this program; to replace it and install the unit, run this one with `install`")
    })
}

/// Has systemd run the node from now on, where that is possible. An existing unit is used, and never changed.
/// `was_running` says that the node ran before this command, so that others may depend on its vote. Fails only if the
/// node no longer runs.
pub(crate) fn set_up_unit(
    global: &GlobalArgs,
    dir: &Path,
    node: NodeLockFile,
    is_wanted: bool,
    was_running: bool,
) -> anyhow::Result<NodeAtBoot> {
    let has_unit = is_started_by_unit(&config_file(dir));
    if has_unit && (is_unit_active() || !can_use_unit(dir) || is_supervised(&node)) {
        return Ok(NodeAtBoot::with_unit(node));
    }
    if !has_unit && let Some(advice) = describe_own_start(dir, &node) {
        return Ok(NodeAtBoot { node, is_installed: false, advice });
    }
    if !has_unit && let Some(why) = find_obstacle(dir, is_wanted) {
        return Ok(NodeAtBoot::without_unit(node, &why));
    }
    if was_running && let Err(why) = check_restart(global, dir) {
        if has_unit {
            return Ok(NodeAtBoot::with_unit(node));
        }
        let why = format!("installing restarts the node, and {why}; later: {}quorate install", sudo_prefix());
        return Ok(NodeAtBoot::without_unit(node, &why));
    }
    match hand_over(dir, node.pid, has_unit) {
        Ok(node) => Ok(NodeAtBoot::with_unit(node)),
        Err(error) => {
            let node = take_back(dir, has_unit)?;
            // JSON has no room for the reason.
            print_note(&format!("the unit was not set up: {error:#}"));
            let why = format!("to try again and see each step: {}quorate install", sudo_prefix());
            Ok(NodeAtBoot::without_unit(node, &why))
        }
    }
}

fn hand_over(dir: &Path, pid: u32, has_unit: bool) -> anyhow::Result<NodeLockFile> {
    if !has_unit {
        list_install_steps(&config_file(dir))?.iter().try_for_each(Step::carry_out)?;
    }
    stop_node(dir, pid)?;
    start_unit(dir)
}

/// Undoes a failed [`hand_over`] as far as possible, and has the node run in the background again.
fn take_back(dir: &Path, had_unit: bool) -> anyhow::Result<NodeLockFile> {
    let steps = if had_unit { vec![Step::Systemctl(&["stop", UNIT])] } else { list_removal_steps() };
    for step in steps {
        // Some of what these steps undo was never done.
        drop(step.carry_out());
    }
    find_running_node(dir)?.map_or_else(|| NewNode::trial().start(dir), Ok)
}

/// True if the node has a quorum, and its cluster has heard from this process and has given it a lease.
fn is_ready(global: &GlobalArgs, dir: &Path, node: &NodeLockFile) -> bool {
    let Some(view) = fetch_member_view(global, dir) else { return false };
    let Some(own) = view.nodes.values().find(|one| one.name.as_str() == node.node) else { return false };
    view.standing.quorum
        && own.state == NodeState::Alive
        && own.pid == Some(node.pid)
        && own.lease_left_ms > 0
}

/// Waits until the user's next command will work. Running out of time is no error, because the first host that is started
/// after an outage has no quorum until the user has started the next one.
pub(crate) fn await_ready(global: &GlobalArgs, dir: &Path, node: &NodeLockFile) {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !is_ready(global, dir, node) {
        if Instant::now() >= deadline {
            return print_note(&format!(
                "note: {} is running, but is not ready after {} s. Check that most voters are running and can reach {}; \
                 `quorate status` and `quorate doctor` say more",
                node.node,
                READY_TIMEOUT.as_secs(),
                node.bind
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
