//! The workload of a service: the `spec` section of its file, for each kind of executor. This module does not know how
//! the engines run it.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Resources;
use crate::units::{CpuMillis, MemoryMib};

// The executors that support a key under `spec`.
pub(super) const PROCESS: &[&str] = &["process"];
pub(super) const CONTAINER: &[&str] = &["docker", "podman"];
pub(super) const SYSTEMD: &[&str] = &["systemd"];
pub(super) const LIBVIRT: &[&str] = &["libvirt"];
pub(super) const PROGRAMS: &[&str] = &["process", "systemd"];
pub(super) const ALL_BUT_LIBVIRT: &[&str] = &["process", "docker", "podman", "systemd"];

/// What runs, by executor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Workload {
    Process(ProcessWorkload),
    Container(ContainerWorkload),
    /// A unit of the host's service manager.
    Unit(UnitWorkload),
    Machine(MachineWorkload),
}

/// The kind of executor, as named in a service file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExecutorKind {
    /// Native processes under the guard.
    Process,
    /// Containers of a Docker engine.
    Docker,
    /// Containers of Podman.
    Podman,
    /// Units of systemd.
    Systemd,
    /// Virtual machines of libvirt.
    Libvirt,
}

impl ExecutorKind {
    /// Every kind, in display order.
    pub const ALL: [ExecutorKind; 5] = [
        ExecutorKind::Process,
        ExecutorKind::Docker,
        ExecutorKind::Podman,
        ExecutorKind::Systemd,
        ExecutorKind::Libvirt,
    ];

    /// The name used in service files.
    pub fn name(self) -> &'static str {
        match self {
            ExecutorKind::Process => "process",
            ExecutorKind::Docker => "docker",
            ExecutorKind::Podman => "podman",
            ExecutorKind::Systemd => "systemd",
            ExecutorKind::Libvirt => "libvirt",
        }
    }

    /// True if the executor can run a program inside an instance, and send the instance a signal.
    pub fn can_run_programs(self) -> bool {
        match self {
            ExecutorKind::Process | ExecutorKind::Docker | ExecutorKind::Podman | ExecutorKind::Systemd => {
                true
            }
            ExecutorKind::Libvirt => false,
        }
    }
}

impl fmt::Display for ExecutorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ResourceLimits {
    pub cpu: Option<CpuMillis>,
    /// Memory, including swap. The kernel kills an instance that exceeds it.
    pub memory: Option<MemoryMib>,
    /// The memory above which the kernel reclaims and throttles, but does not kill.
    pub memory_high: Option<MemoryMib>,
    /// The number of processes and threads.
    pub pids: Option<u32>,
    /// Bytes read from disks, per second.
    pub io_read: Option<u64>,
    /// Bytes written to disks, per second.
    pub io_write: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessWorkload {
    /// Program and arguments; never empty, never through a shell.
    pub command: Vec<String>,
    /// Added to the few variables that Quorate sets.
    pub environment: BTreeMap<String, String>,
    /// Where it runs; the instance's own folder by default.
    pub working_dir: Option<String>,
    /// The account it runs as; the node's own by default.
    pub user: Option<String>,
    /// The port that the process listens on.
    pub port: Option<u16>,
    pub limits: ResourceLimits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ContainerEngine {
    Docker,
    /// Podman, through its Docker-compatible API.
    Podman,
}

impl ContainerEngine {
    pub fn executor_kind(self) -> ExecutorKind {
        match self {
            Self::Docker => ExecutorKind::Docker,
            Self::Podman => ExecutorKind::Podman,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum PullPolicy {
    /// Only if the engine does not have the image.
    #[default]
    Missing,
    /// Before every start.
    Always,
    /// Never. If the image is missing, the start fails.
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Transport {
    #[default]
    Tcp,
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Transport::Tcp => "tcp",
            Transport::Udp => "udp",
        })
    }
}

/// A port of a container, published on its host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortMapping {
    /// The host address to publish on; `None` for all addresses.
    pub address: Option<String>,
    pub host: u16,
    pub container: u16,
    pub transport: Transport,
}

/// A host path or engine volume that is mounted inside a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// An absolute path of the host, or the name of a volume.
    pub source: String,
    /// An absolute path inside the container.
    pub target: String,
    pub read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerWorkload {
    pub engine: ContainerEngine,
    /// The image, by name and tag or digest.
    pub image: String,
    pub pull: PullPolicy,
    /// Overrides the image's command, unless empty.
    pub command: Vec<String>,
    /// Overrides the image's entry point, unless empty.
    pub entrypoint: Vec<String>,
    /// Added to the variables that the image and Quorate set.
    pub environment: BTreeMap<String, String>,
    /// The working directory inside the container; the image's by default.
    pub working_dir: Option<String>,
    /// The user inside the container; the image's by default.
    pub user: Option<String>,
    /// Ports published on the host.
    pub ports: Vec<PortMapping>,
    pub mounts: Vec<Mount>,
    /// The engine network to attach to; `None` for the engine's default.
    pub network: Option<String>,
    /// Labels for the engine.
    pub labels: BTreeMap<String, String>,
    pub limits: ResourceLimits,
}

/// A unit of the host's service manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitWorkload {
    pub source: UnitSource,
    /// The resource limits. Empty for an existing unit, which keeps its own.
    pub limits: ResourceLimits,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitSource {
    /// Created for each run, and removed with it.
    Transient {
        /// Program and arguments; the program by its full path.
        command: Vec<String>,
        /// Added to the few variables that Quorate sets.
        environment: BTreeMap<String, String>,
        /// Where it runs; the instance's own folder by default.
        working_dir: Option<String>,
        /// The account it runs as; root by default.
        user: Option<String>,
        /// The port that the program listens on.
        port: Option<u16>,
    },
    /// The name of a unit that already exists on the host.
    Existing(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineWorkload {
    /// The absolute host path of the disk image. It is never written.
    pub image: String,
    pub memory: MemoryMib,
    pub cpus: u32,
    pub network: MachineNetwork,
    pub graphics: MachineGraphics,
    /// A kernel to start directly, with its initial file system and arguments.
    pub boot: Option<MachineBoot>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineNetwork {
    None,
    /// To a network that libvirt has.
    Network(String),
    Bridge(String),
    /// Through the emulator's user-mode NAT.
    User,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineGraphics {
    /// Not at all: a serial console only.
    None,
    /// By VNC on loopback, at a free port.
    Vnc,
    /// By SPICE on loopback, at a free port.
    Spice,
}

/// A kernel that is started without a boot loader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineBoot {
    /// The kernel, by an absolute path of the host.
    pub kernel: String,
    /// The initial file system, by an absolute path of the host.
    pub initrd: Option<String>,
    /// The kernel command line.
    pub arguments: String,
}

impl Workload {
    pub fn executor_kind(&self) -> ExecutorKind {
        match self {
            Workload::Process(_) => ExecutorKind::Process,
            Workload::Container(one) => one.engine.executor_kind(),
            Workload::Unit(_) => ExecutorKind::Systemd,
            Workload::Machine(_) => ExecutorKind::Libvirt,
        }
    }

    /// The resource limits of one instance. A virtual machine's size is not a limit, because the emulator needs more
    /// than its guest.
    pub fn limits(&self) -> ResourceLimits {
        match self {
            Workload::Process(one) => one.limits,
            Workload::Container(one) => one.limits,
            Workload::Unit(one) => one.limits,
            Workload::Machine(_) => ResourceLimits::default(),
        }
    }

    /// The resources that one instance reserves if the service file does not specify them.
    pub fn default_resources(&self) -> Resources {
        match self {
            Workload::Machine(one) => {
                Resources { cpu: CpuMillis(one.cpus.saturating_mul(1_000)), memory: one.memory }
            }
            other => {
                let limits = other.limits();
                Resources { cpu: limits.cpu.unwrap_or_default(), memory: limits.memory.unwrap_or_default() }
            }
        }
    }

    /// The environment variables; `None` if this kind of workload takes none.
    pub fn environment(&self) -> Option<&BTreeMap<String, String>> {
        match self {
            Workload::Process(one) => Some(&one.environment),
            Workload::Container(one) => Some(&one.environment),
            Workload::Unit(UnitWorkload { source: UnitSource::Transient { environment, .. }, .. }) => {
                Some(environment)
            }
            Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }

    pub fn environment_mut(&mut self) -> Option<&mut BTreeMap<String, String>> {
        match self {
            Workload::Process(ProcessWorkload { environment, .. })
            | Workload::Container(ContainerWorkload { environment, .. })
            | Workload::Unit(UnitWorkload { source: UnitSource::Transient { environment, .. }, .. }) => {
                Some(environment)
            }
            Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }

    /// The host account that the workload runs as, if the service file names one.
    pub fn host_user(&self) -> Option<&str> {
        match self {
            Workload::Process(one) => one.user.as_deref(),
            Workload::Unit(UnitWorkload { source: UnitSource::Transient { user, .. }, .. }) => {
                user.as_deref()
            }
            Workload::Container(_) | Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }

    /// The working directory on the host, if the service file names one.
    pub fn working_dir(&self) -> Option<&str> {
        match self {
            Workload::Process(one) => one.working_dir.as_deref(),
            Workload::Unit(UnitWorkload { source: UnitSource::Transient { working_dir, .. }, .. }) => {
                working_dir.as_deref()
            }
            Workload::Container(_) | Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }

    /// The host ports that one instance occupies.
    pub fn host_ports(&self) -> Vec<PortMapping> {
        if let Workload::Container(one) = self {
            return one.ports.clone();
        }
        let own =
            |port| PortMapping { address: None, host: port, container: port, transport: Transport::Tcp };
        self.listen_port().map(own).into_iter().collect()
    }

    /// The port that the workload is expected to listen on.
    pub fn listen_port(&self) -> Option<u16> {
        match self {
            Workload::Process(one) => one.port,
            Workload::Container(one) => one.ports.first().map(|port| port.container),
            Workload::Unit(UnitWorkload { source: UnitSource::Transient { port, .. }, .. }) => *port,
            Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }

    /// The existing systemd unit that the workload runs. Only one instance per host can use it.
    pub fn host_unit(&self) -> Option<&str> {
        match self {
            Workload::Unit(UnitWorkload { source: UnitSource::Existing(name), .. }) => Some(name),
            Workload::Unit(_) | Workload::Process(_) | Workload::Container(_) | Workload::Machine(_) => None,
        }
    }

    /// A required value that the workload lacks, with the remedy. A workload that was parsed from a file never lacks
    /// one.
    pub fn missing_requirement(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Workload::Process(one) if one.command.is_empty() => {
                Some(("no command", "name a program in spec.command"))
            }
            Workload::Container(one) if one.image.is_empty() => Some(("no image", "name one in spec.image")),
            Workload::Unit(UnitWorkload { source: UnitSource::Existing(name), .. }) if name.is_empty() => {
                Some(("no unit", "name a service of the hosts in spec.unit"))
            }
            Workload::Unit(UnitWorkload { source: UnitSource::Transient { command, .. }, .. })
                if !command.first().is_some_and(|program| program.starts_with('/')) =>
            {
                Some(("no command with a full path", "name a program by its full path in spec.command"))
            }
            Workload::Machine(one) if !one.image.starts_with('/') => {
                Some(("no image with a full path", "name one in spec.vm_image"))
            }
            Workload::Machine(one) if one.memory == MemoryMib(0) || one.cpus == 0 => {
                Some(("no memory or no processor", "give it some by spec.vm_memory and spec.vm_cpus"))
            }
            Workload::Process(_) | Workload::Container(_) | Workload::Unit(_) | Workload::Machine(_) => None,
        }
    }
}
