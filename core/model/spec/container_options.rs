//! The keys of a container that were added after release 0.1, and what they need of the host.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use super::health_check::is_default;
use crate::ids::{GroupName, ServiceName};
use crate::operator_rules::HostNeed;

/// The value of `spec.network` that stands for the network of the service's group.
pub(super) const GROUP_NETWORK: &str = "group";
/// The security option that keeps set-user-id programs from gaining rights.
pub const NO_NEW_PRIVILEGES: &str = "no-new-privileges";

/// A part of [`super::SpecExtras`], and stored by the same rules. Texts have the form that engines take.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ContainerOptions {
    /// True if the container joins the network of its group.
    #[serde(skip_serializing_if = "is_default")]
    pub joins_group: bool,
    /// Further names of the container on its network.
    #[serde(skip_serializing_if = "is_default")]
    pub aliases: Vec<String>,
    /// The parts of a state folder that the container mounts or keeps.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Vec<Volume>,
    /// Added capabilities, without the prefix `CAP_`.
    #[serde(skip_serializing_if = "is_default")]
    pub cap_add: Vec<String>,
    /// Dropped capabilities, without the prefix `CAP_`.
    #[serde(skip_serializing_if = "is_default")]
    pub cap_drop: Vec<String>,
    /// The soft and the hard value of each limit; -1 is unlimited.
    #[serde(skip_serializing_if = "is_default")]
    pub ulimits: BTreeMap<String, (i64, i64)>,
    /// File systems in memory, as `PATH[:OPTIONS]`.
    #[serde(skip_serializing_if = "is_default")]
    pub tmpfs: Vec<String>,
    /// Entries for `/etc/hosts`, as `NAME:ADDRESS`.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_hosts: Vec<String>,
    /// True if the engine's init is the first process.
    #[serde(skip_serializing_if = "is_default")]
    pub init: bool,
    /// True if the root file system is read-only.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// The container's own host name.
    #[serde(skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// The size of `/dev/shm` in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub shm_size: Option<u64>,
    /// Kernel parameters of the container's namespaces.
    #[serde(skip_serializing_if = "is_default")]
    pub sysctls: BTreeMap<String, String>,
    /// The addresses of name servers.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Vec<String>,
    /// Devices of the host, as `HOST:INSIDE:RIGHTS`.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<String>,
    /// Supplementary groups.
    #[serde(skip_serializing_if = "is_default")]
    pub group_add: Vec<String>,
    /// Security options, as `KEY=VALUE` or [`NO_NEW_PRIVILEGES`].
    #[serde(skip_serializing_if = "is_default")]
    pub security_opt: Vec<String>,
    /// True if the container has all capabilities and all devices of the host.
    #[serde(skip_serializing_if = "is_default")]
    pub privileged: bool,
    /// True if each `VOLUME` of the image becomes a volume, unless something else is mounted there.
    #[serde(skip_serializing_if = "is_default")]
    pub keep_image_volumes: bool,
    /// True if the image's `HEALTHCHECK` is turned off.
    #[serde(skip_serializing_if = "is_default")]
    pub no_healthcheck: bool,
}

impl ContainerOptions {
    /// What these keys need of the host.
    pub(crate) fn host_needs(&self) -> Vec<HostNeed<'_>> {
        // Without `..`, so that a new key does not compile until it is considered here.
        let Self {
            aliases,
            joins_group,
            cap_add,
            ulimits,
            sysctls,
            devices,
            group_add,
            security_opt,
            privileged,
            // Volumes and a group's network reach other services, so State's check of a deploy judges them.
            volumes: _,
            cap_drop: _,
            tmpfs: _,
            extra_hosts: _,
            init: _,
            read_only: _,
            hostname: _,
            shm_size: _,
            dns: _,
            keep_image_volumes: _,
            no_healthcheck: _,
        } = self;
        let privileges = [
            (
                !aliases.is_empty() && !joins_group,
                "by spec.aliases it could answer for any container of that network",
            ),
            (*privileged, "with spec.privileged it would be root on the host"),
            (!devices.is_empty(), "spec.devices would give it devices of the host"),
            (
                security_opt.iter().any(|it| it != NO_NEW_PRIVILEGES),
                "spec.security_opt would change its confinement",
            ),
            (
                group_add.iter().any(|it| it.parse::<u32>().is_err()),
                "the image decides what a name in spec.group_add stands for",
            ),
        ];
        let asked = privileges.into_iter().filter(|(is_asked, _)| *is_asked);
        let mut needs: Vec<_> = asked.map(|(_, why)| HostNeed::Privilege(why)).collect();
        needs.extend(group_add.iter().map(|group| HostNeed::Group(group)));
        needs.extend(cap_add.iter().map(|name| HostNeed::Capability("spec.cap_add", name)));
        let of_limits = ulimits.keys().filter_map(|name| find_equivalent_capability(name));
        needs.extend(of_limits.map(|name| HostNeed::Capability("spec.ulimits", name)));
        let of_parameters =
            sysctls.keys().map(|name| if name.starts_with("net.") { "NET_ADMIN" } else { "SYS_RESOURCE" });
        needs.extend(of_parameters.map(|name| HostNeed::Capability("spec.sysctls", name)));
        needs
    }
}

/// Raising some limits grants what a capability would, such as real-time scheduling ahead of the guard.
fn find_equivalent_capability(limit: &str) -> Option<&'static str> {
    match limit {
        "memlock" => Some("IPC_LOCK"),
        "nice" | "rtprio" => Some("SYS_NICE"),
        "msgqueue" | "sigpending" => Some("SYS_RESOURCE"),
        _ => None,
    }
}

/// A folder directly in a state folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Volume {
    /// The name of the folder.
    pub name: String,
    /// The path inside the container; `None` if the service only keeps the volume for others.
    #[serde(skip_serializing_if = "is_default")]
    pub target: Option<String>,
    /// True if the mount is read-only.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// The keeper: the service whose state folder holds the volume, if that is another one.
    #[serde(skip_serializing_if = "is_default")]
    pub from: Option<ServiceName>,
    /// True if an empty volume is not filled from the image.
    #[serde(skip_serializing_if = "is_default")]
    pub no_copy: bool,
}

impl ServiceSpec {
    /// The later keys of a container. They are empty for every other workload.
    pub fn container_options(&self) -> &ContainerOptions {
        static NONE: LazyLock<ContainerOptions> = LazyLock::new(ContainerOptions::default);
        self.extras.container.as_deref().unwrap_or(&NONE)
    }

    /// The group whose network the containers join.
    pub fn network_group(&self) -> Option<&GroupName> {
        self.extras.group.as_ref().filter(|_| self.container_options().joins_group)
    }
}
