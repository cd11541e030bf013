//! Nodes that run in the background of this host, without a service manager. Writes a node's config file if there is
//! none, starts the node, finds it again and stops it.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_host::bounded_read::read_small_text;
use quorate_host::closed_folders::make_data_dir;
use quorate_host::file_modes::open_private;
use quorate_host::free_ports::free_ports;
use quorate_host::local_discovery::{NodeLockFile, is_node_dir};
use quorate_host::system;
use quorate_model::ids::NodeId;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use crate::read_config;
use crate::token_source::VARIABLE;

/// A node's first start needs several disk flushes, and joining waits up to a minute for the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(75);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The first line of a config file that was generated here. Such a file may be rewritten until its node has joined a
/// cluster.
const FILE_HEAD: &str = "# Written by `quorate`";
const AGENT_LINES: &str = "split_brain: {role: agent}\n";

/// A node to start, and the settings for its config file if it has none.
#[derive(Debug, Clone)]
pub struct NewNode {
    /// The node's name. If `None`, the name in its config file is kept, or the host name is used.
    pub name: Option<NodeId>,
    /// The address on which the node listens and other nodes reach it.
    pub host: IpAddr,
    /// The join token. Without one, the node creates a new cluster.
    pub token: Option<String>,
    /// True if the node joins as an agent, without a log.
    pub is_agent: bool,
}

impl NewNode {
    /// Returns a node for a single-node cluster that only this host can reach.
    pub fn trial() -> Self {
        Self { name: None, host: Ipv4Addr::LOCALHOST.into(), token: None, is_agent: false }
    }

    /// Starts the node in the background with its data in `dir`, and waits until it accepts connections.
    pub fn start(&self, dir: &Path) -> anyhow::Result<NodeLockFile> {
        let file = self.ensure_config_file(dir)?;
        let stderr_path = dir.join("stderr.log");
        let log = open_private(&stderr_path, OpenOptions::new().write(true).create(true).truncate(true))
            .with_context(|| format!("cannot write {}", stderr_path.display()))?;
        let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
        command.arg("node").arg("--config").arg(&file);
        // Pass the token in the environment, since every account can read a command line.
        command.envs(self.token.iter().map(|token| (VARIABLE, token)));
        command.stdin(Stdio::null()).stdout(Stdio::from(log.try_clone()?)).stderr(Stdio::from(log));
        #[expect(unsafe_code, reason = "a session of its own is made between fork and exec")]
        // SAFETY: the closure makes two system calls, which take no lock and allocate no memory.
        unsafe {
            command.pre_exec(|| {
                rustix::process::setsid()?;
                // If this command is interrupted, a node that has not joined yet ends with it.
                Ok(rustix::process::set_parent_process_death_signal(Some(Signal::USR2))?)
            });
        }
        let mut child = command.spawn().context("cannot start the node")?;
        let deadline = Instant::now() + START_TIMEOUT;
        let mut forwarded = 0;
        loop {
            // Forward the node's progress messages, which say what it is waiting for.
            let stderr_text = std::fs::read_to_string(&stderr_path).unwrap_or_default();
            let complete_lines = stderr_text.rfind('\n').map_or(0, |end| end + 1);
            if let Some(new) = stderr_text
                .get(forwarded..complete_lines)
                .filter(|new| !new.is_empty() && !new.starts_with("error"))
            {
                let _ = write!(std::io::stderr(), "{new}");
                forwarded = complete_lines;
            }
            if let Some(status) = child.try_wait()? {
                let stderr_text = std::fs::read_to_string(&stderr_path).unwrap_or_default();
                bail!(
                    "the node ended ({status}): {}",
                    stderr_text.get(forwarded..).unwrap_or_default().trim()
                );
            }
            if let Some(lock_file) = find_running_node(dir)?.filter(|lock_file| lock_file.pid == child.id())
                && dir.join("secret").exists()
                && TcpStream::connect(&lock_file.grpc).is_ok()
            {
                return Ok(lock_file);
            }
            if Instant::now() >= deadline {
                bail!("the node does not come up; see {} and quorate.log beside it", stderr_path.display());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the node's config file. It is generated at the first start, and belongs to the operator from then on.
    pub fn ensure_config_file(&self, dir: &Path) -> anyhow::Result<PathBuf> {
        make_data_dir(dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let file = config_file(dir);
        let written_here = || read_small_text(&file).is_ok_and(|text| text.starts_with(FILE_HEAD));
        if file.exists() && (is_node_dir(dir) || !written_here()) {
            return self.check_role(&file).map(|()| file);
        }
        if file.exists() {
            // The node has not joined yet, or will join again. Other lines of the file are kept.
            let port = read_config(&file)?.bind.port;
            let mut lines = vec![
                ("bind_addr", format_bind_address(self.host, port)),
                ("bootstrap", self.token.is_none().to_string()),
            ];
            lines.extend(self.name.iter().map(|name| ("node_id", name.to_string())));
            change_lines(&file, &lines)?;
            let text = read_small_text(&file)?;
            if self.is_agent && !text.contains("split_brain:") {
                write_config_file(&file, &(text + AGENT_LINES))?;
            }
            self.check_role(&file)?;
            return Ok(file);
        }
        let name = self.name.clone().map_or_else(default_node_name, Ok)?;
        let [bind, grpc, http] = choose_ports(self.host)?;
        let text = format!(
            "{FILE_HEAD} at this node's first start.\n\
             # Change it as you like; the node reads it when it starts.\n\
             node_id: {}\nbind_addr: {}\ngrpc_port: {grpc}\nhttp_port: {http}\ndata_dir: {}\nbootstrap: {}\n",
            name,
            format_bind_address(self.host, bind),
            serde_json::to_string(dir.to_str().context("the data directory's name is not UTF-8")?)?,
            self.token.is_none(),
        );
        write_config_file(&file, &(text + if self.is_agent { AGENT_LINES } else { "" }))?;
        Ok(file)
    }

    fn check_role(&self, file: &Path) -> anyhow::Result<()> {
        if self.is_agent && !read_config(file)?.agent {
            bail!("{} is not the file of an agent; set split_brain.role: agent there", file.display());
        }
        Ok(())
    }
}

/// Returns the config file of a background node whose data are in `dir`.
pub fn config_file(dir: &Path) -> PathBuf {
    dir.join("node.yaml")
}

/// Changes the address on which the node of this config file will listen at its next start.
pub fn change_bind_host(file: &Path, host: IpAddr, port: u16) -> anyhow::Result<()> {
    change_lines(file, &[("bind_addr", format_bind_address(host, port))])
}

/// Without quotes, YAML would read the brackets of an IPv6 address as a list.
fn format_bind_address(host: IpAddr, port: u16) -> String {
    let address = SocketAddr::new(host, port);
    if host.is_ipv6() { format!("\"{address}\"") } else { address.to_string() }
}

/// Replaces the values of these keys, each of which has its own line. The rest of the file is unchanged.
fn change_lines(file: &Path, values: &[(&str, String)]) -> anyhow::Result<()> {
    let text = read_small_text(file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for (key, value) in values {
        let line = format!("{key}: {value}");
        let mut found =
            lines.iter_mut().filter(|old| old.strip_prefix(key).is_some_and(|rest| rest.starts_with(':')));
        let (Some(old), None) = (found.next(), found.next()) else {
            bail!("{} has no line that begins with {key}; write `{line}` into it", file.display());
        };
        *old = line;
    }
    write_config_file(file, &(lines.join("\n") + "\n"))
}

pub fn write_config_file(file: &Path, text: &str) -> anyhow::Result<()> {
    open_private(file, OpenOptions::new().write(true).create(true).truncate(true))
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// The usual ports, or others if one of them is taken.
fn choose_ports(host: IpAddr) -> anyhow::Result<[u16; 3]> {
    let usual = [7000, 7001, 7002];
    if usual.iter().all(|port| TcpListener::bind((host, *port)).is_ok()) {
        return Ok(usual);
    }
    let found = free_ports(3)?;
    found.try_into().map_err(|_| anyhow::anyhow!("three free ports were not found"))
}

/// Returns the host name, if it is a valid node name. Falls back to the short host name, then to `n1`.
pub fn default_node_name() -> anyhow::Result<NodeId> {
    let name = system::name().to_lowercase();
    let short = name.split('.').next().unwrap_or_default();
    [name.as_str(), short, "n1"]
        .into_iter()
        .find_map(|name| name.parse().ok())
        .context("no name for the node")
}

/// Returns the node that runs on this data directory, if any: it holds the lock and has written its addresses.
pub fn find_running_node(dir: &Path) -> anyhow::Result<Option<NodeLockFile>> {
    let path = dir.join("node.lock");
    let lock = match File::open(&path) {
        Ok(lock) => lock,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot open {}", path.display())),
    };
    if flock(&lock, FlockOperation::NonBlockingLockShared).is_ok() {
        return Ok(None);
    }
    NodeLockFile::read(dir)
}

/// Asks a node to shut down, and waits until its data directory is unlocked.
pub fn stop_node(dir: &Path, pid: u32) -> anyhow::Result<()> {
    let Some(lock_file) = find_running_node(dir)? else { return Ok(()) };
    anyhow::ensure!(
        lock_file.pid == pid,
        "the node was restarted meanwhile (pid {}); nothing was stopped",
        lock_file.pid
    );
    let handle = i32::try_from(pid).ok().and_then(Pid::from_raw).context("the node has no process id")?;
    kill_process(handle, Signal::TERM).with_context(|| format!("cannot stop the node (pid {pid})"))?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while find_running_node(dir)?.is_some() {
        anyhow::ensure!(Instant::now() < deadline, "the node (pid {pid}) does not end; see its node.log");
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_is_a_good_one_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let node = NewNode::trial();
        let file = node.ensure_config_file(dir.path()).unwrap();
        let text = read_small_text(&file).unwrap();
        let config = quorate_model::config::parse(&text).unwrap_or_else(|errors| panic!("{errors}"));
        assert!(config.bootstrap && config.bind.host == "127.0.0.1");
        std::fs::write(&file, "changed").unwrap();
        node.ensure_config_file(dir.path()).unwrap();
        assert_eq!(read_small_text(&file).unwrap(), "changed");
    }

    #[test]
    fn a_node_is_opened_by_one_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = NewNode::trial().ensure_config_file(dir.path()).unwrap();
        let before = read_small_text(&file).unwrap();
        change_bind_host(&file, "2001:db8::7".parse().unwrap(), 7000).unwrap();
        let after = read_small_text(&file).unwrap();
        let changed: Vec<(&str, &str)> =
            before.lines().zip(after.lines()).filter(|(before, after)| before != after).collect();
        assert_eq!(changed.len(), 1, "{changed:?}");
        assert_eq!(read_config(&file).unwrap().bind.host, "2001:db8::7");
        std::fs::write(&file, "node_id: n1\n").unwrap();
        assert!(change_bind_host(&file, Ipv4Addr::LOCALHOST.into(), 7000).is_err());
    }

    #[test]
    fn a_node_runs_only_while_its_lock_is_held() {
        let dir = tempfile::tempdir().unwrap();
        assert!(find_running_node(dir.path()).unwrap().is_none());
        let note = r#"{"pid": 42, "node": "n1", "bind": "", "grpc": "127.0.0.1:7001", "http": ""}"#;
        std::fs::write(dir.path().join("node.lock"), note).unwrap();
        assert!(find_running_node(dir.path()).unwrap().is_none(), "its process is gone");
        let lock = File::open(dir.path().join("node.lock")).unwrap();
        flock(&lock, FlockOperation::LockExclusive).unwrap();
        assert_eq!(find_running_node(dir.path()).unwrap().map(|note| note.pid), Some(42));
    }
}
