//! Nodes that run in the background of this host, without a service manager: writes a node's file where there is none,
//! starts the node, finds it again and stops it.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_core::ids::NodeId;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use crate::file_modes::{PASS_THROUGH, make_folder, open_private};
use crate::host;
use crate::local_discovery::{NodeLockFile, is_node_dir};
use crate::node::read_config;
use crate::node::token_source::VARIABLE;

/// A node's first start takes some flushes of the disk, and joining waits a minute for the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(75);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How a node's file begins that was written here: it may be written anew until its node belongs to a cluster.
const FILE_HEAD: &str = "# Written by `quorate`";
const AGENT_LINES: &str = "split_brain: {role: agent}\n";

/// A node that is to be started, and the file it gets if it has none.
#[derive(Debug, Clone)]
pub struct NewNode {
    /// Its name; without one, it keeps what its file says or gets this host's.
    pub name: Option<NodeId>,
    /// Where it listens, and others reach it.
    pub host: IpAddr,
    /// What it joins with; without it, it begins a cluster.
    pub token: Option<String>,
    /// Does it join without a log?
    pub is_agent: bool,
}

impl NewNode {
    /// A cluster of one, for this host alone.
    pub fn trial() -> Self {
        Self { name: None, host: Ipv4Addr::LOCALHOST.into(), token: None, is_agent: false }
    }

    /// Starts it in the background with its data in `dir`, and waits until it accepts connections.
    pub fn start(&self, dir: &Path) -> anyhow::Result<NodeLockFile> {
        let file = self.ensure_config_file(dir)?;
        let said_in = dir.join("stderr.log");
        let log = open_private(&said_in, OpenOptions::new().write(true).create(true).truncate(true))
            .with_context(|| format!("cannot write {}", said_in.display()))?;
        let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
        command.arg("node").arg("--config").arg(&file);
        // Not on its command line, which every account can read.
        command.envs(self.token.iter().map(|token| (VARIABLE, token)));
        command.stdin(Stdio::null()).stdout(Stdio::from(log.try_clone()?)).stderr(Stdio::from(log));
        #[expect(unsafe_code, reason = "a session of its own is made between fork and exec")]
        // SAFETY: only one call of the system is made there, which needs no lock and no memory.
        unsafe {
            command.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into));
        }
        let mut child = command.spawn().context("cannot start the node")?;
        let deadline = Instant::now() + START_TIMEOUT;
        let mut told = 0;
        loop {
            // What it waits for, as it says it.
            let said = std::fs::read_to_string(&said_in).unwrap_or_default();
            let whole = said.rfind('\n').map_or(0, |end| end + 1);
            if let Some(new) =
                said.get(told..whole).filter(|new| !new.is_empty() && !new.starts_with("error"))
            {
                let _ = write!(std::io::stderr(), "{new}");
                told = whole;
            }
            if let Some(status) = child.try_wait()? {
                let said = std::fs::read_to_string(&said_in).unwrap_or_default();
                bail!("the node ended ({status}): {}", said.get(told..).unwrap_or_default().trim());
            }
            if let Some(note) = find_running_node(dir)?.filter(|note| note.pid == child.id())
                && dir.join("secret").exists()
                && TcpStream::connect(&note.grpc).is_ok()
            {
                return Ok(note);
            }
            if Instant::now() >= deadline {
                bail!("the node does not come up; see {} and quorate.log beside it", said_in.display());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The node's file; written at the first start, the operator's from then on.
    fn ensure_config_file(&self, dir: &Path) -> anyhow::Result<PathBuf> {
        make_folder(dir, PASS_THROUGH).with_context(|| format!("cannot make {}", dir.display()))?;
        let file = config_file(dir);
        let written_here = || std::fs::read_to_string(&file).is_ok_and(|text| text.starts_with(FILE_HEAD));
        if file.exists() && (is_node_dir(dir) || !written_here()) {
            return self.check_role(&file).map(|()| file);
        }
        if file.exists() {
            // Its node has joined nothing yet, or is to join anew. What else was written into it stays.
            let port = read_config(&file)?.bind.port;
            let mut lines = vec![
                ("bind_addr", SocketAddr::new(self.host, port).to_string()),
                ("bootstrap", self.token.is_none().to_string()),
            ];
            lines.extend(self.name.iter().map(|name| ("node_id", name.to_string())));
            change_lines(&file, &lines)?;
            let text = std::fs::read_to_string(&file)?;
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
            SocketAddr::new(self.host, bind),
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

/// The file of a node whose data lie in `dir`, if it was started in the background.
pub fn config_file(dir: &Path) -> PathBuf {
    dir.join("node.yaml")
}

/// Has the node of this file listen on another host address when it starts next.
pub fn change_bind_host(file: &Path, host: IpAddr, port: u16) -> anyhow::Result<()> {
    change_lines(file, &[("bind_addr", SocketAddr::new(host, port).to_string())])
}

/// Gives these keys, each on a line of its own, other values; all else stays as it was written.
fn change_lines(file: &Path, values: &[(&str, String)]) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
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

fn write_config_file(file: &Path, text: &str) -> anyhow::Result<()> {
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
    let found = host::free_ports(3)?;
    found.try_into().map_err(|_| anyhow::anyhow!("three free ports were not found"))
}

/// The host's name, if a node can have it.
pub fn default_node_name() -> anyhow::Result<NodeId> {
    let name = host::name().to_lowercase();
    let short = name.split('.').next().unwrap_or_default();
    [name.as_str(), short, "n1"]
        .into_iter()
        .find_map(|name| name.parse().ok())
        .context("no name for the node")
}

/// The node that runs with this data, if one does: it holds the lock and has written where it listens.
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

/// Asks a node to end and waits until its data is free.
pub fn stop_node(dir: &Path, pid: u32) -> anyhow::Result<()> {
    let Some(note) = find_running_node(dir)? else { return Ok(()) };
    anyhow::ensure!(
        note.pid == pid,
        "the node was restarted meanwhile (pid {}); nothing was stopped",
        note.pid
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
        let text = std::fs::read_to_string(&file).unwrap();
        let config = quorate_core::config::parse(&text).unwrap_or_else(|errors| panic!("{errors}"));
        assert!(config.bootstrap && config.bind.host == "127.0.0.1");
        std::fs::write(&file, "changed").unwrap();
        node.ensure_config_file(dir.path()).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "changed");
    }

    #[test]
    fn a_node_is_opened_by_one_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = NewNode::trial().ensure_config_file(dir.path()).unwrap();
        let before = std::fs::read_to_string(&file).unwrap();
        change_bind_host(&file, "2001:db8::7".parse().unwrap(), 7000).unwrap();
        let after = std::fs::read_to_string(&file).unwrap();
        let changed: Vec<(&str, &str)> =
            before.lines().zip(after.lines()).filter(|(before, after)| before != after).collect();
        assert!(matches!(changed[..], [(_, "bind_addr: [2001:db8::7]:7000")]), "{changed:?}");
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
