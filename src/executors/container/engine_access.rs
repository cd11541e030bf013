//! Finds an engine and its capabilities. Only local sockets are used, because this node's guard could not stop
//! containers that run on another host.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::Docker;
use quorate_host::file_owners::FileOwners;
use quorate_host::ports::{CgroupPlacement, EngineFact};
use quorate_host::system::{Account, process_users};
use quorate_model::observation::Unavailable;
use quorate_model::spec::ContainerEngine;
use serde::Deserialize;

use crate::container::credentials::encode_for_engine;
use crate::container::podman_cgroups::PodmanCgroups;
use crate::container::raw_api;
use crate::container::raw_api::PingReply;

/// How long an engine may take to start its response. Most callers apply a shorter timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Where to look for an engine, and with which credentials it fetches images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineAccess {
    /// The sockets to try, in order.
    pub sockets: Vec<PathBuf>,
    /// The address of a remote engine, if the environment names one.
    pub remote: Option<String>,
    /// Files with registry credentials. The first file with a matching entry is used.
    pub credential_files: Vec<PathBuf>,
}

impl EngineAccess {
    pub fn from_environment(engine: ContainerEngine) -> Self {
        let account = Account::current().ok();
        Self::from_variables(engine, account.as_ref(), |name| {
            std::env::var(name).ok().filter(|value| !value.is_empty())
        })
    }

    /// A system service has no HOME or session variables, although its account may have a home and a runtime directory
    /// with registry logins. Those paths are then derived from `account`.
    fn from_variables(
        engine: ContainerEngine,
        account: Option<&Account>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let home = variable("HOME").or_else(|| Some(account?.home.clone())).map(PathBuf::from);
        let of_home = |path: &str| home.iter().map(|home| home.join(path)).collect::<Vec<_>>();
        let runtime = variable("XDG_RUNTIME_DIR").map(PathBuf::from);
        let (named, known, files) = match engine {
            ContainerEngine::Docker => {
                let folder =
                    variable("DOCKER_CONFIG").map(|folder| PathBuf::from(folder).join("config.json"));
                let files = folder.map_or_else(|| of_home(".docker/config.json"), |file| vec![file]);
                let known = vec![PathBuf::from("/run/docker.sock"), PathBuf::from("/var/run/docker.sock")];
                (variable("DOCKER_HOST"), known, files)
            }
            ContainerEngine::Podman => {
                let mut known = vec![PathBuf::from("/run/podman/podman.sock")];
                known.extend(runtime.iter().map(|folder| folder.join("podman/podman.sock")));
                let mut files: Vec<PathBuf> =
                    variable("REGISTRY_AUTH_FILE").map(PathBuf::from).into_iter().collect();
                files.extend(runtime.iter().map(|folder| folder.join("containers/auth.json")));
                if runtime.is_none()
                    && let Some(account) = account
                {
                    files.push(format!("/run/containers/{}/auth.json", account.uid).into());
                    files.push(format!("/run/user/{}/containers/auth.json", account.uid).into());
                }
                match variable("XDG_CONFIG_HOME").map(PathBuf::from) {
                    Some(folder) => files.push(folder.join("containers/auth.json")),
                    None => files.extend(of_home(".config/containers/auth.json")),
                }
                files.extend(of_home(".docker/config.json"));
                (variable("CONTAINER_HOST"), known, files)
            }
        };
        let local = named.as_deref().and_then(|named| named.strip_prefix("unix://")).map(PathBuf::from);
        Self {
            remote: named.filter(|_| local.is_none()),
            // If a socket is named, use only that one: another engine would not know its containers.
            sockets: local.map_or(known, |named| vec![named]),
            credential_files: files,
        }
    }
}

/// The account that a rootless engine runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EngineAccount {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl EngineAccount {
    /// True if the engine may have started this process. A rootless engine's containers run as its account or as one of
    /// that account's subordinate ids. A process that has exited counts as the engine's.
    pub(super) fn may_own_process(self, pid: u32) -> bool {
        let Some(users) = process_users(pid) else { return true };
        let Ok(Some(account)) = Account::find(&self.uid.to_string()) else { return false };
        let owners = FileOwners::load(&account);
        users.into_iter().all(|user| owners.portable_user(user).is_some())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EnforcedLimits {
    pub(super) cpu: bool,
    pub(super) memory: bool,
    pub(super) pids: bool,
    pub(super) io: bool,
}

#[derive(Debug, Clone)]
pub(super) struct ReachableEngine {
    pub(super) engine: ContainerEngine,
    pub(super) docker: Docker,
    pub(super) socket: PathBuf,
    /// Identifies the engine behind the socket, together with `ping`. A different engine creates a new socket or sends
    /// a different ping reply.
    identity: SocketIdentity,
    ping: PingReply,
    /// True if the engine is rootful and manages control groups through systemd.
    pub(super) uses_slice: bool,
    /// Set for a rootless engine.
    pub(super) rootless: Option<EngineAccount>,
    /// For a rootless Podman on cgroup v2: the control groups that it creates, which this node reads.
    pub(super) podman_cgroups: Option<PodmanCgroups>,
    pub(super) enforced_limits: EnforcedLimits,
    /// True if the engine confines containers with SELinux.
    pub(super) has_selinux: bool,
    /// True if Docker keeps its images in containerd.
    pub(super) has_containerd_store: bool,
    /// The directory where the engine stores the data that containers write.
    pub(super) data_root: PathBuf,
    pub(super) processors: Option<u32>,
}

type SocketIdentity = (u64, u64, i64, i64);

fn read_socket_identity(socket: &Path) -> std::io::Result<SocketIdentity> {
    let found = std::fs::metadata(socket)?;
    Ok((found.dev(), found.ino(), found.ctime(), found.ctime_nsec()))
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct EngineInfo {
    cgroup_driver: String,
    cgroup_version: String,
    security_options: Option<Vec<String>>,
    rootless: bool,
    docker_root_dir: String,
    operating_system: String,
    driver_status: Option<Vec<Vec<String>>>,
    memory_limit: bool,
    pids_limit: bool,
    cpu_cfs_quota: bool,
    #[serde(rename = "NCPU")]
    processors: u32,
}

impl EngineInfo {
    /// A snap has a root file system of its own. It reports that as its system, even if its data were moved.
    fn refuse_snap(&self) -> Result<(), Unavailable> {
        if self.docker_root_dir.starts_with("/var/snap/docker/")
            || self.operating_system.starts_with("Ubuntu Core")
        {
            return Err(Unavailable {
                why: "docker is installed as a snap, which cannot see the folders where Quorate keeps volumes and configurations".to_owned(),
                remedy: "copy what you need out of its volumes, because they are removed with it; then run `snap remove docker` and `apt install docker.io`".to_owned(),
            });
        }
        Ok(())
    }
}

pub(super) fn engine_name(engine: ContainerEngine) -> &'static str {
    match engine {
        ContainerEngine::Docker => "docker",
        ContainerEngine::Podman => "podman",
    }
}

impl ReachableEngine {
    #[cfg(test)]
    pub(super) fn assume_at(socket: &Path) -> Self {
        Self {
            engine: ContainerEngine::Docker,
            docker: Docker::connect_with_host(&format!("unix://{}", socket.display())).unwrap(),
            socket: socket.to_path_buf(),
            identity: (0, 0, 0, 0),
            ping: PingReply { is_podman: false, version: String::new() },
            uses_slice: false,
            rootless: None,
            podman_cgroups: None,
            enforced_limits: EnforcedLimits { cpu: true, memory: true, pids: true, io: true },
            has_selinux: false,
            has_containerd_store: false,
            data_root: PathBuf::new(),
            processors: None,
        }
    }

    /// True if the same engine still responds on the socket. Only pings, because a full info request costs Podman about
    /// a second.
    pub(super) async fn is_unchanged(&self) -> bool {
        read_socket_identity(&self.socket).is_ok_and(|now| now == self.identity)
            && raw_api::ping_engine(&self.socket).await.is_ok_and(|now| now == self.ping)
    }

    pub(super) fn engine_fact(&self) -> EngineFact {
        let mut capabilities = vec!["adopt".to_owned(), "logs".to_owned(), "exec".to_owned()];
        let enforced = self.enforced_limits;
        for (is_enforced, limit) in
            [(enforced.cpu, "cpu"), (enforced.memory, "memory"), (enforced.pids, "pids"), (enforced.io, "io")]
        {
            if is_enforced {
                capabilities.push(format!("limit:{limit}"));
            }
        }
        if self.rootless.is_some() {
            capabilities.push(if enforced.memory { "rootless_limits" } else { "rootless" }.to_owned());
        }
        if self.rootless.is_none() || enforced.memory {
            capabilities.push("pause".to_owned());
        }
        let no_cgroup_reason = self.rootless.map(|owner| {
            let name = engine_name(self.engine);
            format!(
                "rootless {name} runs in control groups of account {}, not in one of the guard",
                owner.uid
            )
        });
        let placement = CgroupPlacement { uses_slice: self.uses_slice, no_cgroup_reason };
        EngineFact { version: self.ping.version.clone(), capabilities, live_migration_host: None, placement }
    }
}

/// Tries each socket in turn, and returns the first engine of this kind that responds.
pub(super) async fn find_engine(
    engine: ContainerEngine,
    access: &EngineAccess,
) -> Result<ReachableEngine, Unavailable> {
    let kind = engine_name(engine);
    if let Some(remote) = &access.remote {
        return Err(Unavailable {
            why: format!(
                "{kind} is on another host ({remote}), where this node's guard cannot end what it runs"
            ),
            remedy: "run the node on the engine's host, or name a unix:// socket".to_owned(),
        });
    }
    let mut seen: Vec<PathBuf> = Vec::new();
    let mut first_error: Option<Unavailable> = None;
    for socket in &access.sockets {
        let Ok(real) = socket.canonicalize() else { continue };
        if seen.contains(&real) {
            continue;
        }
        seen.push(real);
        match connect_engine(engine, socket).await {
            Ok(connected) => return Ok(connected),
            Err(why) => first_error = first_error.or(Some(why)),
        }
    }
    Err(first_error.unwrap_or_else(|| {
        let sockets: Vec<String> = access.sockets.iter().map(|one| one.display().to_string()).collect();
        Unavailable {
            why: format!("there is no {kind} socket at {}", sockets.join(" or ")),
            remedy: match engine {
                ContainerEngine::Docker => "install and start docker on this host".to_owned(),
                ContainerEngine::Podman => {
                    "install podman on this host and start its service: systemctl enable --now podman.socket"
                        .to_owned()
                }
            },
        }
    }))
}

async fn connect_engine(engine: ContainerEngine, socket: &Path) -> Result<ReachableEngine, Unavailable> {
    let kind = engine_name(engine);
    let unusable = |why: String| {
        let denied = why.contains("ermission denied");
        Unavailable {
            why: format!("{kind} does not answer: {why}"),
            remedy: if denied {
                format!("let the node's account use {}, or run the node as root", socket.display())
            } else {
                format!("start {kind} again on this host; its own log says why it does not answer")
            },
        }
    };
    let identity = read_socket_identity(socket).map_err(|error| unusable(error.to_string()))?;
    let ping = raw_api::ping_engine(socket).await.map_err(|why| unusable(why.into_message()))?;
    if ping.is_podman != (engine == ContainerEngine::Podman) {
        let other = if ping.is_podman { "podman" } else { "docker" };
        return Err(Unavailable {
            why: format!("{other} answers at {}, not {kind}", socket.display()),
            remedy: format!("give the service executor: {other}, or start {kind} too"),
        });
    }
    let info: EngineInfo =
        raw_api::get_json(socket, "/info").await.map_err(|why| unusable(why.into_message()))?;
    info.refuse_snap()?;
    // This kind of client puts no version into its requests, so each engine answers in its own newest form.
    let docker = Docker::connect_with_host(&format!("unix://{}", socket.display()))
        .map_err(|error| unusable(error.to_string()))?
        .with_timeout(REQUEST_TIMEOUT)
        .with_request_modifier(encode_for_engine);
    let metadata = std::fs::metadata(socket).map_err(|error| unusable(error.to_string()))?;
    let is_reported =
        info.rootless || info.security_options.iter().flatten().any(|one| one.contains("rootless"));
    let rootless = (is_reported || metadata.uid() != 0)
        .then_some(EngineAccount { uid: metadata.uid(), gid: metadata.gid() });
    let version2 = info.cgroup_version == "2";
    // On cgroup v1, an unprivileged account cannot create control groups, whatever its engine reports.
    let has_cgroups = rootless.is_none() || (version2 && info.cgroup_driver == "systemd");
    let cgroups =
        if ping.is_podman && version2 && has_cgroups { PodmanCgroups::find_for(rootless) } else { None };
    let is_enforced = |controller, is_reported| {
        has_cgroups && cgroups.as_ref().map_or(is_reported, |cgroups| cgroups.has_controller(controller))
    };
    let enforced_limits = EnforcedLimits {
        cpu: is_enforced("cpu", info.cpu_cfs_quota),
        memory: is_enforced("memory", info.memory_limit),
        pids: is_enforced("pids", info.pids_limit),
        io: rootless.is_none(),
    };
    Ok(ReachableEngine {
        engine,
        docker,
        socket: socket.to_path_buf(),
        identity,
        ping,
        uses_slice: info.cgroup_driver == "systemd" && rootless.is_none(),
        rootless,
        podman_cgroups: cgroups.filter(|_| rootless.is_some()),
        enforced_limits,
        has_selinux: info.security_options.iter().flatten().any(|one| one.contains("selinux")),
        has_containerd_store: info
            .driver_status
            .iter()
            .flatten()
            .flatten()
            .any(|one| one.starts_with("io.containerd.snapshotter")),
        data_root: PathBuf::from(info.docker_root_dir),
        processors: Some(info.processors).filter(|count| *count > 0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snap_of_docker_is_refused() {
        let is_refused = |root: &str, system: &str| {
            let info = serde_json::json!({"DockerRootDir": root, "OperatingSystem": system});
            serde_json::from_value::<EngineInfo>(info).unwrap().refuse_snap().is_err()
        };
        assert!(is_refused("/var/snap/docker/common/var-lib-docker", ""));
        assert!(is_refused("/mnt/docker", "Ubuntu Core 22"));
        assert!(!is_refused("/var/lib/docker", "Ubuntu 24.04.1 LTS"));
    }

    #[test]
    fn an_engine_of_another_account_has_no_process_that_is_not_of_that_account() {
        let own = Account::current().unwrap();
        let engine = |uid| EngineAccount { uid, gid: uid };
        assert!(engine(own.uid).may_own_process(std::process::id()));
        assert!(!engine(own.uid + 60_001).may_own_process(std::process::id()));
        assert!(engine(own.uid + 60_001).may_own_process(u32::MAX));
    }

    #[test]
    fn sockets_are_those_of_this_host_alone() {
        let name = "app".to_owned();
        let home = "/home/app".to_owned();
        let account = Account { name, uid: 7, gid: 7, groups: vec![7], home };
        let of = |engine, set: &[(&str, &str)]| {
            let set: Vec<(String, String)> =
                set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            EngineAccess::from_variables(engine, Some(&account), |name| {
                Some(set.iter().find(|(one, _)| one == name)?.1.clone())
            })
        };
        let docker = of(ContainerEngine::Docker, &[("DOCKER_HOST", "unix:///a/b"), ("HOME", "/h")]);
        assert_eq!(docker.sockets[0], Path::new("/a/b"));
        assert_eq!(docker.credential_files, [PathBuf::from("/h/.docker/config.json")]);
        assert_eq!(docker.remote, None);
        let remote = of(ContainerEngine::Docker, &[("DOCKER_HOST", "tcp://far:2375")]);
        assert_eq!(remote.remote.as_deref(), Some("tcp://far:2375"));
        let podman = of(ContainerEngine::Podman, &[("XDG_RUNTIME_DIR", "/run/user/7")]);
        assert_eq!(podman.sockets[1], Path::new("/run/user/7/podman/podman.sock"));
        // As a service of the host's, which has no such variables.
        let files = of(ContainerEngine::Podman, &[]).credential_files;
        let expected = [
            "/run/containers/7/auth.json",
            "/run/user/7/containers/auth.json",
            "/home/app/.config/containers/auth.json",
            "/home/app/.docker/config.json",
        ];
        assert_eq!(files, expected.map(PathBuf::from));
    }
}
