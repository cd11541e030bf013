//! The container engines for the contract: the machine's Docker, and Podman services that a test starts for itself.
//! Each gets an image built from busybox, so no registry is needed. Everything is removed when the test ends.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use bollard::query_parameters::{RemoveContainerOptions, RemoveImageOptions};
use bollard::{API_DEFAULT_VERSION, Docker};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use quorate_executors::{ContainerExecutor, EngineAccess};
use quorate_host::system::Account;
use quorate_model::spec::ContainerEngine;
use quorate_rig::parts::require;
use quorate_rig::servers::watch_server;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

use crate::rig::{PATIENCE, signal_process};

/// The account that a rootless engine runs as.
const ROOTLESS: &str = "quorate-rootless";

/// The kind of executor under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Process,
    Docker,
    Podman,
    Rootless,
}

impl Kind {
    pub fn engine(self) -> Option<ContainerEngine> {
        match self {
            Kind::Process => None,
            Kind::Docker => Some(ContainerEngine::Docker),
            Kind::Podman | Kind::Rootless => Some(ContainerEngine::Podman),
        }
    }
}

/// A container engine with a test image.
pub struct Engine {
    pub kind: Kind,
    pub socket: PathBuf,
    pub image: String,
    pub docker: Docker,
    service: Option<Service>,
}

/// A daemon that the test started, in its own process group.
pub struct Service {
    child: Child,
    folder: TempDir,
}

impl Service {
    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.child), signal);
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
        self.signal(Signal::TERM);
        let until = Instant::now() + PATIENCE;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < until {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        self.signal(Signal::KILL);
        let _ = self.child.wait();
        // The pause process, which holds a rootless engine's namespaces, is not in the engine's process group.
        if let Ok(pid) = std::fs::read_to_string(self.folder.path().join("tmp/pause.pid"))
            && let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw)
        {
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
        let below = self.folder.path().display().to_string();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let mut mounts: Vec<&str> = mounts.lines().filter_map(|line| line.split(' ').nth(4)).collect();
        mounts.retain(|path| path.starts_with(&below));
        for path in mounts.into_iter().rev() {
            let _ = Command::new("umount").arg("-l").arg(path).status();
        }
    }
}

fn there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).exists())
}

fn busybox() -> bool {
    Path::new("/bin/busybox").exists()
}

fn unique() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Engine {
    /// Connects to or starts an engine of this kind, and imports the test image.
    pub async fn begin(kind: Kind) -> Self {
        let root = rustix::process::getuid().is_root();
        match kind {
            Kind::Process => unreachable!("native processes have no engine"),
            Kind::Docker => {
                let socket = PathBuf::from("/run/docker.sock");
                let answers =
                    busybox() && socket.exists() && ask(&socket, "GET", "/_ping", Vec::new()).await.is_ok();
                require("docker", answers);
                Self::with_image(kind, socket, None).await
            }
            Kind::Podman => {
                require("podman", root && busybox() && there("podman") && there("runc"));
                let service = podman(None);
                let socket = service.folder.path().join("podman.sock");
                Self::with_image(kind, socket, Some(service)).await
            }
            Kind::Rootless => {
                let account = Account::find(ROOTLESS).ok().flatten();
                // Prefer the engine of the account's login session, because only systemd gives the account control
                // groups.
                let session = account.as_ref().map(|one| format!("/run/user/{}/podman/podman.sock", one.uid));
                if let Some(socket) = session.map(PathBuf::from).filter(|socket| socket.exists()) {
                    return Self::with_image(kind, socket, None).await;
                }
                let tools = ["podman", "runc", "slirp4netns", "newuidmap"].into_iter().all(there);
                let ready = root && busybox() && tools && account.is_some();
                require("podman-rootless", ready);
                let service = podman(account.as_ref());
                let socket = service.folder.path().join("podman.sock");
                Self::with_image(kind, socket, Some(service)).await
            }
        }
    }

    /// Starts a private Docker daemon that the test may kill. Fails the test if the host cannot run one.
    pub async fn own_docker() -> Self {
        let root = rustix::process::getuid().is_root();
        require("docker", root && busybox() && there("dockerd") && Path::new("/run/docker.sock").exists());
        Self::begin_docker().await
    }

    /// Starts a private Docker daemon, without checking that the host can run one.
    pub async fn begin_docker() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let service = Service { child: dockerd(folder.path()), folder };
        let socket = service.folder.path().join("docker.sock");
        Self::with_image(Kind::Docker, socket, Some(service)).await
    }

    async fn with_image(kind: Kind, socket: PathBuf, service: Option<Service>) -> Self {
        answers(&socket).await;
        let image = format!("localhost/quorate-test/busybox:{}", unique());
        let docker = Docker::connect_with_unix(socket.to_str().unwrap(), 60, API_DEFAULT_VERSION).unwrap();
        let docker = docker.negotiate_version().await.unwrap();
        let engine = Self { kind, socket, image, docker, service };
        engine.import(&engine.image, &["ENV PATH=/bin"]).await;
        engine
    }

    /// Imports another image. To be removed with the engine's test image, it needs the same name and tag.
    pub async fn import(&self, image: &str, changes: &[&str]) {
        let (name, tag) = image.rsplit_once(':').unwrap();
        let changes: String = changes.iter().map(|change| format!("&changes={}", escaped(change))).collect();
        let path = match self.kind {
            // Podman's Docker-compatible endpoint loses the image's name.
            Kind::Podman | Kind::Rootless => {
                format!("/v4.0.0/libpod/images/import?reference={}{changes}", escaped(image))
            }
            Kind::Docker | Kind::Process => {
                format!("/images/create?fromSrc=-&repo={}&tag={tag}{changes}", escaped(name))
            }
        };
        ask(&self.socket, "POST", &path, root_tar()).await.unwrap();
    }

    /// Imports the test image again, with these Dockerfile instructions applied.
    pub async fn replace_image(&self, changes: &[&str]) {
        self.docker.remove_image(&self.image, None::<RemoveImageOptions>, None).await.unwrap();
        self.import(&self.image, changes).await;
    }

    pub async fn has_network(&self, name: &str) -> bool {
        ask(&self.socket, "GET", "/networks", Vec::new()).await.unwrap().contains(name)
    }

    /// Rebuilds the test image with additional Dockerfile lines.
    pub async fn rebuild(&self, lines: &str) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("Dockerfile"), format!("FROM {}\n{lines}\n", self.image)).unwrap();
        let made = Command::new("tar").arg("-C").arg(folder.path()).args(["-cf", "-", "."]).output().unwrap();
        let path = format!("/build?t={}", escaped(&self.image));
        ask(&self.socket, "POST", &path, made.stdout).await.unwrap();
    }

    pub fn access(&self) -> EngineAccess {
        EngineAccess { sockets: vec![self.socket.clone()], remote: None, credential_files: Vec::new() }
    }

    /// Returns the user ids under which the programs of `write_own_programs` ran, or `None` if there are no such
    /// programs.
    pub fn ran_as(&self) -> Option<Vec<String>> {
        let said = std::fs::read_to_string(self.service.as_ref()?.folder.path().join("ran-as")).ok()?;
        Some(said.lines().map(str::to_owned).collect())
    }

    pub fn executor(&self) -> Arc<ContainerExecutor> {
        Arc::new(ContainerExecutor::new(self.kind.engine().unwrap(), self.access()))
    }

    /// Returns the names of an owner's containers.
    pub async fn names(&self, owner: &str) -> Vec<String> {
        // This uses plain HTTP, because Podman has container states that a Docker client treats as errors.
        let filters = format!("{{\"label\":[\"quorate.owner={owner}\"]}}");
        let path = format!("/containers/json?all=true&filters={}", escaped(&filters));
        let listed = ask(&self.socket, "GET", &path, Vec::new()).await.unwrap();
        let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
        let names = listed.iter().filter_map(|one| one["Names"].as_array()).flatten();
        names.filter_map(|name| name.as_str().map(str::to_owned)).collect()
    }

    /// Sends a signal to the test's private daemon, but not to its children.
    pub fn signal(&self, signal: Signal) {
        signal_process(self.service.as_ref().unwrap().child.id(), signal);
    }

    /// Kills the test's private daemon, and starts it again with the same folders.
    pub async fn restart(&mut self) {
        let service = self.service.as_mut().unwrap();
        let _ = service.child.kill();
        let _ = service.child.wait();
        // Docker's containerd died with it. A new daemon that finds the pid file of either would wait for that process.
        for left in
            ["pid", "exec/containerd/containerd.pid", "exec/containerd/containerd.sock", "podman.sock"]
        {
            let _ = std::fs::remove_file(service.folder.path().join(left));
        }
        service.child = match self.kind {
            Kind::Podman => podman_in(service.folder.path(), None),
            _ => dockerd(service.folder.path()),
        };
        answers(&self.socket).await;
    }

    /// Removes the containers, network and image that a test left behind.
    pub async fn clean(&self, owner: &str) {
        let options = || Some(RemoveContainerOptions { force: true, v: true, link: false });
        for name in self.names(owner).await {
            let _ = self.docker.remove_container(name.trim_start_matches('/'), options()).await;
        }
        let _ = self.docker.remove_network(&format!("quorate-{owner}-shop")).await;
        let options = RemoveImageOptions { force: true, ..RemoveImageOptions::default() };
        let _ = self.docker.remove_image(&self.image, Some(options), None).await;
    }
}

async fn answers(socket: &Path) {
    crate::rig::until(&format!("{} answers", socket.display()), async || {
        ask(socket, "GET", "/_ping", Vec::new()).await.ok()
    })
    .await;
}

/// Starts dockerd with live restore. Without it, a restarted Docker stops the running containers.
fn dockerd(folder: &Path) -> Child {
    let path = |name: &str| folder.join(name).display().to_string();
    let log = std::fs::File::options().create(true).append(true).open(folder.join("dockerd.log")).unwrap();
    // An empty file keeps this daemon from reading the settings of the host's Docker.
    std::fs::write(folder.join("daemon.json"), "{}").unwrap();
    // The daemon gets its own network namespace: with `--bridge none` it deletes the bridge that it finds, which may
    // belong to the host's Docker.
    let mut command = Command::new("unshare");
    command
        .args(["--net", "dockerd"])
        .args(["--data-root", &path("data"), "--exec-root", &path("exec"), "--pidfile", &path("pid")])
        .args(["-H", &format!("unix://{}", path("docker.sock")), "--live-restore"])
        .args(["--config-file", &path("daemon.json")])
        .args(["--bridge", "none", "--iptables=false", "--ip6tables=false", "--ip-forward=false"])
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    watch_server("dockerd", command.spawn().unwrap(), &folder.join("dockerd.log"))
}

/// Starts a Podman service, as this account or as root, with all of its files in a temporary folder.
fn podman(account: Option<&Account>) -> Service {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().canonicalize().unwrap();
    std::fs::set_permissions(&at, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = |name: &str| at.join(name).display().to_string();
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(1 << 20);
    // There is no systemd, so use cgroupfs and log events to a file. The default limit on open files exceeds what some
    // hosts allow.
    let settings = format!(
        "[engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"file\"\nruntime = \"runc\"\nlock_type = \"file\"\ntmp_dir = \"{}\"\n\
         [network]\nnetwork_backend = \"netavark\"\n\
         [containers]\ndefault_ulimits = [\"nofile={files}:{files}\", \"nproc=32768:32768\"]\n",
        path("tmp"),
    );
    std::fs::write(at.join("containers.conf"), settings).unwrap();
    let storage = format!(
        "[storage]\ndriver = \"overlay\"\ngraphroot = \"{}\"\nrunroot = \"{}\"\n",
        path("root"),
        path("runroot"),
    );
    std::fs::write(at.join("storage.conf"), storage).unwrap();
    // A registry on loopback has no certificate, whatever its port.
    let registries = "[[registry]]\nlocation = \"127.0.0.1\"\ninsecure = true\n";
    std::fs::write(at.join("registries.conf"), registries).unwrap();
    for name in ["tmp", "run", "home"] {
        std::fs::create_dir(at.join(name)).unwrap();
    }
    if let Some(account) = account {
        write_own_programs(&at);
        for name in ["", "tmp", "run", "home"] {
            std::os::unix::fs::chown(at.join(name), Some(account.uid), Some(account.gid)).unwrap();
        }
    }
    Service { child: podman_in(&at, account), folder }
}

/// Writes wrappers for `sh` and `nsenter` that record the user id they run as. An account can put such programs on the
/// `PATH` of the processes that monitor its containers.
fn write_own_programs(at: &Path) {
    let folder = at.join("bin");
    let said = at.join("ran-as");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(&said, "").unwrap();
    std::fs::set_permissions(&said, std::fs::Permissions::from_mode(0o666)).unwrap();
    for program in ["sh", "nsenter"] {
        let script = format!(
            "#!/bin/busybox sh\n/bin/busybox id -u >>{}\nexec /usr/bin/{program} \"$@\"\n",
            said.display()
        );
        std::fs::write(folder.join(program), script).unwrap();
        std::fs::set_permissions(folder.join(program), std::fs::Permissions::from_mode(0o755)).unwrap();
    }
}

/// Starts the Podman service in a prepared folder.
fn podman_in(at: &Path, account: Option<&Account>) -> Child {
    let path = |name: &str| at.join(name).display().to_string();
    let log = std::fs::File::options().create(true).append(true).open(at.join("podman.log")).unwrap();
    let mut command = Command::new("setpriv");
    if let Some(account) = account {
        command.args(["--init-groups", "--reuid", &account.name, "--regid", &account.gid.to_string()]);
        command.env("USER", &account.name);
        command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", path("bin")));
    } else {
        command.args(["--pdeathsig", "TERM"]);
    }
    command
        .args(["podman", "--root", &path("root"), "--runroot", &path("runroot")])
        .args(["system", "service", "--time=0", &format!("unix://{}", path("podman.sock"))])
        .env("HOME", path("home"))
        .env("XDG_RUNTIME_DIR", path("run"))
        // To answer `info`, Podman searches dpkg's database for each of its helpers, which takes longer than most tests.
        .env("DPKG_ADMINDIR", path("home"))
        .env("CONTAINERS_CONF", path("containers.conf"))
        .env("CONTAINERS_STORAGE_CONF", path("storage.conf"))
        .env("CONTAINERS_REGISTRIES_CONF", path("registries.conf"))
        .current_dir(path("tmp"))
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    watch_server("Podman", command.spawn().unwrap(), &at.join("podman.log"))
}

/// Returns a tar archive of a small root file system, with busybox linked under the command names that the tests use.
fn root_tar() -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    for name in ["bin", "etc", "tmp", "proc", "sys", "dev", "www", "data"] {
        std::fs::create_dir_all(root.join(name)).unwrap();
    }
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    for name in
        ["sh", "sleep", "head", "tr", "cat", "httpd", "env", "echo", "true", "false", "ls", "id", "usleep"]
    {
        std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).unwrap();
    }
    std::fs::write(root.join("etc/passwd"), "root:x:0:0:root:/:/bin/sh\nweb:x:1000:1000:web:/:/bin/sh\n")
        .unwrap();
    std::fs::write(root.join("etc/group"), "root:x:0:\nweb:x:1000:\n").unwrap();
    std::fs::write(root.join("www/index.html"), "here\n").unwrap();
    std::os::unix::fs::symlink("www", root.join("pages")).unwrap();
    write_data_of_web(&root.join("data"));
    let made = Command::new("tar")
        .args(["--numeric-owner", "-C"])
        .arg(&root)
        .args(["-cf", "-", "."])
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    made.stdout
}

/// Fills a folder that only the image's account `web` may enter, like the data folder of a database image.
fn write_data_of_web(folder: &Path) {
    let seed = folder.join("seed");
    std::fs::write(&seed, "first\n").unwrap();
    std::fs::hard_link(&seed, folder.join("same")).unwrap();
    std::os::unix::fs::symlink("seed", folder.join("link")).unwrap();
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700)).unwrap();
    for path in [folder, &seed] {
        std::os::unix::fs::chown(path, Some(1_000), Some(1_000)).unwrap();
    }
}

/// Sends one HTTP request over a Unix socket. Returns the response body, as an error if the request failed.
async fn ask(socket: &Path, method: &str, path: &str, body: Vec<u8>) -> Result<String, String> {
    let stream = tokio::net::UnixStream::connect(socket).await.map_err(|error| error.to_string())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    let driving = tokio::spawn(connection);
    let request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .header("host", "engine")
        .header("content-type", "application/x-tar")
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    let answer = sender.send_request(request).await.map_err(|error| error.to_string())?;
    let status = answer.status();
    let bytes = answer.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
    driving.abort();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    if status.is_success() && !text.contains("\"errorDetail\"") {
        Ok(text)
    } else {
        Err(format!("{path}: {text}"))
    }
}

fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
