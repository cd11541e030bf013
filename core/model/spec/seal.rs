//! What a service of a clone may be. `apply` stores no spec of a clone that has a gap, whoever has made the spec.
//!
//! # Safety
//!
//! A clone has the data and the passwords of its original. It can neither write to the original nor speak as it, because:
//!
//! - it has no writable path but the volumes of its own stack, and no socket or device of the host;
//! - its containers are on one bridge, from which the node lets no connection out (`src/names/seal`);
//! - it has no floating address, no fixed or public port, and no label that a proxy could route by;
//! - it makes no backups, and no schedule starts anything in it.
//!
//! Its PostgreSQL is a process of the host. The clone's role is no superuser there, and gets no extension that connects.

use super::{Listen, Mount, NO_NEW_PRIVILEGES, Priority, RefusedKey, ServiceSpec, Workload};
use crate::own_folders::{holds_no_data, is_whole_host_folder, lies_in};
use crate::routes::HOST_LABEL;

/// These act only inside the container. The seal is outside its network namespace, so that includes `NET_ADMIN`.
const INNER_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID IPC_LOCK KILL NET_ADMIN NET_BIND_SERVICE \
    NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT SYS_NICE SYS_PTRACE SYS_RESOURCE";
const HARMLESS_FILES: [&str; 3] = ["/etc/localtime", "/etc/machine-id", "/etc/timezone"];
/// They have the sockets and the data of all projects.
const ENGINE_FOLDERS: [&str; 3] = ["/var/lib/containers", "/var/lib/docker", "/var/lib/quorate"];
const CONNECTING_EXTENSIONS: [&str; 8] =
    ["dblink", "http", "pg_net", "pglogical", "plproxy", "aws_s3", "aws_lambda", "wrappers"];

/// True if a container can reach a program of the host through this path, even if it is mounted read-only.
pub(super) fn leads_to_host(source: &str) -> bool {
    source.starts_with('/')
        && !HARMLESS_FILES.contains(&source)
        && (holds_no_data(source)
            || is_whole_host_folder(source)
            || ENGINE_FOLDERS.iter().any(|folder| lies_in(source, folder)))
}

impl ServiceSpec {
    /// True for a service of a project that is a clone.
    pub fn is_of_clone(&self) -> bool {
        self.origin.clone_of.is_some()
    }

    /// The first key by which this service of a clone could reach beyond the clone.
    pub fn find_seal_gap(&self) -> Option<RefusedKey> {
        let (key, what) = self.find_own_gap().or_else(|| self.find_workload_gap())?;
        let remedy = "remove the key, or move the service into a project of its own";
        Some(RefusedKey::new(&self.name, key, format!("a clone cannot be sealed with {what}"), remedy))
    }

    fn find_own_gap(&self) -> Option<(&'static str, String)> {
        let mut extensions = self.project_database.iter().flat_map(|database| &database.extensions);
        if let Some(name) =
            extensions.find(|it| it.ends_with("_fdw") || CONNECTING_EXTENSIONS.contains(&it.as_str()))
        {
            return Some((
                "project_database.extensions",
                format!("the extension {name}, which connects to other servers"),
            ));
        }
        let is_scheduled =
            self.job.as_ref().is_some_and(|job| !job.schedules.is_empty() || job.workers.is_some());
        let makes_backups = self.state.dir.is_some()
            && !self.state.declines_backup
            && self.state.backup.as_ref().is_none_or(|policy| !policy.read_only);
        let gaps = [
            (
                "uses_database",
                "the database of another project",
                self.uses_database.is_some() && self.uses_database != self.group,
            ),
            ("address", "a floating address", !self.addresses.is_empty()),
            ("schedule", "a schedule", is_scheduled),
            ("state.backup", "backups", makes_backups),
            ("state.copies", "standby copies", self.state.standby.is_some()),
            (
                "stack.folders",
                "folders of the host",
                self.stack.as_ref().is_some_and(|it| !it.folders.is_empty()),
            ),
            (
                "route.basic_auth",
                "a host name that has no password",
                self.labels.contains_key(HOST_LABEL) && self.route.basic_auth.is_none(),
            ),
            ("priority", "a priority above low", self.priority != Priority::Low),
            ("resources", "reservations", self.resources != super::Resources::default()),
        ];
        gaps.into_iter().find(|(.., is_open)| *is_open).map(|(key, what, _)| (key, what.to_owned()))
    }

    fn find_workload_gap(&self) -> Option<(&'static str, String)> {
        let Workload::Container(container) = &self.workload else {
            let is_part = self.stack.is_some() || self.database.is_some();
            return (!is_part).then(|| ("executor", "a service that is no container".to_owned()));
        };
        let options = self.container_options();
        let is_open = |mount: &&Mount| !mount.read_only || leads_to_host(&mount.source);
        if let Some(mount) = container.mounts.iter().find(is_open) {
            return Some(("spec.mounts", format!("the mount of {}, which reaches the host", mount.source)));
        }
        let is_inner = |name: &&String| INNER_CAPABILITIES.split_whitespace().any(|known| known == *name);
        if let Some(name) = options.cap_add.iter().find(|name| !is_inner(name)) {
            return Some(("spec.cap_add", format!("the capability {name}")));
        }
        let has_public_port = container.ports.iter().any(|port| port.host != 0 || port.address.is_some())
            || (!container.ports.is_empty() && self.listen != Some(Listen::Private));
        let is_in_own_stack = |owner: &crate::ids::ServiceName| {
            self.group.as_ref().is_some_and(|group| owner.stack_name() == group.as_str())
        };
        let gaps = [
            ("spec.privileged", "a privileged container", options.privileged),
            ("spec.pid", "the processes of the host", options.host_pids),
            ("spec.devices", "devices of the host", !options.devices.is_empty()),
            (
                "spec.security_opt",
                "a weaker confinement",
                options.security_opt.iter().any(|it| !it.starts_with(NO_NEW_PRIVILEGES)),
            ),
            ("spec.propagation", "the propagation of mounts", !options.propagation.is_empty()),
            (
                "spec.network",
                "the network of the host",
                !options.joins_group && container.network.as_deref() != Some("none"),
            ),
            ("spec.ports", "a public port", has_public_port),
            ("spec.labels", "labels that a proxy may read", !container.labels.is_empty()),
            (
                "spec.volumes",
                "the volumes of another service",
                self.borrowed_volumes().any(|(keeper, _)| !is_in_own_stack(keeper)),
            ),
            ("state.dir", "a state folder outside a stack", self.state.dir.is_some()),
        ];
        gaps.into_iter().find(|(.., is_open)| *is_open).map(|(key, what, _)| (key, what.to_owned()))
    }
}
