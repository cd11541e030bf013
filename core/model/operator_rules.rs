//! What a node lets the services of non-admins use, and what a service needs of its host. The rules compare names only.
//! What the names stand for on a host, such as a link in a path, is checked by the node before each start.

use std::collections::BTreeSet;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::spec::{
    ContainerOptions, ExecutorKind, HealthProbe, MachineNetwork, NO_NEW_PRIVILEGES, ServiceSpec, UnitSource,
    UnitWorkload, Workload,
};

/// The `operators:` section of a node's file. Whatever is not listed is refused.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorRules {
    pub executors: BTreeSet<ExecutorKind>,
    /// The accounts, by name or number.
    pub users: BTreeSet<String>,
    /// Absolute host paths, each with everything below it.
    pub paths: BTreeSet<String>,
    /// Volumes of a container engine.
    pub volumes: BTreeSet<String>,
    /// Networks and bridges, besides the default ones.
    pub networks: BTreeSet<String>,
    /// Units that the host already has.
    pub units: BTreeSet<String>,
    pub plugins: BTreeSet<String>,
    /// Capabilities of containers, without the prefix `CAP_`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub capabilities: BTreeSet<String>,
}

/// One thing that a service needs of its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostNeed<'a> {
    Executor(ExecutorKind),
    /// An account of the host.
    User(&'a str),
    /// The group that a container runs with.
    Group(&'a str),
    /// A working directory. The service enters it with its own rights.
    WorkingDir(&'a str),
    /// A path that an engine mounts, with the rights of root.
    Mount(&'a str),
    /// A file of a virtual machine, with its key in the service file. libvirt opens it with the rights of root.
    MachineFile(&'static str, &'a str),
    /// A volume of a container engine.
    Volume(&'a str),
    /// A network or a bridge.
    Network(&'a str),
    /// A unit that the host already has.
    Unit(&'a str),
    Plugin(&'a str),
    /// A capability of a container, after the key that asks for it.
    Capability(&'static str, &'a str),
    /// Something that no rule can allow, with the reason.
    Privilege(&'static str),
}

impl ServiceSpec {
    /// Everything that an instance needs of its host. A job for workers needs nothing, because no node runs it.
    pub fn host_needs(&self) -> Vec<HostNeed<'_>> {
        if self.job.as_ref().is_some_and(|job| job.workers.is_some()) {
            return Vec::new();
        }
        let mut needs = vec![HostNeed::Executor(self.workload.executor_kind())];
        match &self.workload {
            // Its file can choose nothing about its idle process.
            _ if self.stack.is_some() => needs.clear(),
            Workload::Process(_)
            | Workload::Unit(UnitWorkload { source: UnitSource::Transient { .. }, .. }) => {
                let unnamed = HostNeed::Privilege("without spec.user it would run as the node's own account");
                needs.push(self.workload.host_user().map_or(unnamed, HostNeed::User));
                needs.extend(self.working_dir_need());
            }
            Workload::Unit(UnitWorkload { source: UnitSource::Existing(unit), .. }) => {
                needs.push(HostNeed::Unit(unit));
                let has_command =
                    self.health.check.as_ref().is_some_and(|it| matches!(it.probe, HealthProbe::Exec { .. }));
                if has_command && self.required_plugins().next().is_none() {
                    needs.push(HostNeed::Privilege(
                        "health.exec of a host's unit would run as the node's own account",
                    ));
                }
            }
            Workload::Container(container) => {
                // The image decides what a name stands for, and which groups an account without a group gets.
                let is_number = |id: &str| id.parse::<u32>().is_ok();
                match container.user.as_deref().and_then(|user| user.split_once(':')) {
                    Some((user, group)) if is_number(user) && is_number(group) => {
                        needs.extend([HostNeed::User(user), HostNeed::Group(group)]);
                    }
                    _ => needs.push(HostNeed::Privilege(
                        "unless spec.user is UID:GID in numbers, the image decides whether it runs as root",
                    )),
                }
                needs.extend(container.mounts.iter().map(|mount| match mount.source.starts_with('/') {
                    true => HostNeed::Mount(&mount.source),
                    false => HostNeed::Volume(&mount.source),
                }));
                let network = container.network.as_deref().filter(|name| !["bridge", "none"].contains(name));
                needs.extend(network.map(HostNeed::Network));
                needs.extend(self.container_options().host_needs());
            }
            Workload::Machine(machine) => {
                needs.push(HostNeed::MachineFile("spec.vm_image", &machine.image));
                if let Some(boot) = &machine.boot {
                    needs.push(HostNeed::MachineFile("spec.boot.kernel", &boot.kernel));
                    needs.extend(
                        boot.initrd.as_deref().map(|path| HostNeed::MachineFile("spec.boot.initrd", path)),
                    );
                }
                match &machine.network {
                    MachineNetwork::None | MachineNetwork::User => {}
                    MachineNetwork::Network(name) if name == "default" => {}
                    MachineNetwork::Network(name) | MachineNetwork::Bridge(name) => {
                        needs.push(HostNeed::Network(name));
                    }
                }
            }
        }
        if self.front.is_some() {
            needs.push(HostNeed::Privilege(
                "a front gets the requests and the password hashes of all services",
            ));
        }
        if self.route.caddy.is_some() {
            needs.push(HostNeed::Privilege("with route.caddy it could read the keys of the front"));
        }
        if !self.addresses.is_empty() {
            needs.push(HostNeed::Privilege("a floating address could take over the traffic of another host"));
        }
        if self.state.backup.as_ref().is_some_and(|policy| !policy.is_confined()) {
            // Whoever controls a repository, of whatever kind, can have a set-user-id program restored.
            needs.push(HostNeed::Privilege(
                "for state.backup, restic and ssh would run as the node's own account, and restore files of any owner",
            ));
        }
        needs.extend(self.required_plugins().map(|(name, _)| HostNeed::Plugin(name)));
        needs
    }

    /// A relative working directory lies in the instance's copy of its artifact, and so needs nothing of the host.
    fn working_dir_need(&self) -> Option<HostNeed<'_>> {
        let dir = self.workload.working_dir()?;
        let is_in_artifact = self.assets.artifact.is_some() && !dir.starts_with('/') && !leads_upwards(dir);
        (!is_in_artifact).then_some(HostNeed::WorkingDir(dir))
    }
}

impl ContainerOptions {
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
            mount_options,
            host_pids,
            propagation,
            // Volumes and a group's network reach other services, so State's check of a deploy judges them.
            volumes: _,
            volumes_in: _,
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
            no_host_variables: _,
        } = self;
        let privileges = [
            (
                !aliases.is_empty() && !joins_group,
                "by spec.aliases it could answer for any container of that network",
            ),
            (*privileged, "with spec.privileged it would be root on the host"),
            (*host_pids, "with spec.pid it would reach the processes of the host"),
            (!propagation.is_empty(), "spec.propagation would connect its mounts to those of the host"),
            (
                mount_options.values().any(|options| options.selinux.is_some()),
                "spec.mounts would change the SELinux labels of files on the host",
            ),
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

impl OperatorRules {
    /// Explains the first need of this service that the rules do not allow.
    pub fn explain_violation(&self, spec: &ServiceSpec) -> Option<String> {
        spec.host_needs().into_iter().find_map(|need| self.explain_refusal(need))
    }

    /// Adds everything that the other rules allow.
    pub fn widen(&mut self, other: Self) {
        let Self { executors, users, paths, volumes, networks, units, plugins, capabilities } = other;
        self.executors.extend(executors);
        self.users.extend(users);
        self.paths.extend(paths);
        self.volumes.extend(volumes);
        self.networks.extend(networks);
        self.units.extend(units);
        self.plugins.extend(plugins);
        self.capabilities.extend(capabilities);
    }

    fn explain_refusal(&self, need: HostNeed<'_>) -> Option<String> {
        let by_name = |what: &str, name: &str, key: &str, list: &BTreeSet<String>| {
            (!list.contains(name)).then(|| describe_missing(&format!("{what} {name}"), key, list))
        };
        let by_path = |key: &str, path: &str| {
            let is_allowed = self.paths.iter().any(|allowed| is_beneath(path, allowed));
            (!is_allowed).then(|| describe_missing(&format!("{key} {path:?}"), "paths", &self.paths))
        };
        match need {
            HostNeed::Executor(kind) => (!self.executors.contains(&kind))
                .then(|| describe_missing(&format!("the executor {kind}"), "executors", &self.executors)),
            HostNeed::User(name) => by_name("the account", name, "users", &self.users),
            HostNeed::Group(number) => by_name("the group", number, "users", &self.users),
            HostNeed::WorkingDir(path) => by_path("spec.working_dir", path),
            HostNeed::Mount(path) => by_path("the mount", path),
            HostNeed::MachineFile(key, path) => by_path(key, path),
            HostNeed::Volume(name) => by_name("the volume", name, "volumes", &self.volumes),
            HostNeed::Network(name) => by_name("the network", name, "networks", &self.networks),
            HostNeed::Unit(name) => by_name("the unit", name, "units", &self.units),
            HostNeed::Plugin(name) => by_name("the plugin", name, "plugins", &self.plugins),
            HostNeed::Capability(key, name) => {
                by_name(&format!("for {key}, the capability"), name, "capabilities", &self.capabilities)
            }
            HostNeed::Privilege(why) => Some(why.to_owned()),
        }
    }
}

fn describe_missing<T: Display>(what: &str, key: &str, list: &BTreeSet<T>) -> String {
    let allowed: Vec<String> = list.iter().map(ToString::to_string).collect();
    format!("{what} is not allowed by operators.{key}: [{}]", allowed.join(", "))
}

/// True if a part of the path is `..`.
pub(crate) fn leads_upwards(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

/// True if `path` is `folder` or lies below it, judging by their names alone.
fn is_beneath(path: &str, folder: &str) -> bool {
    let is_name = |part: &&str| !part.is_empty() && *part != ".";
    let mut parts = path.split('/').filter(is_name);
    path.starts_with('/')
        && !leads_upwards(path)
        && folder.split('/').filter(is_name).all(|part| parts.next() == Some(part))
}

#[cfg(test)]
mod tests {
    use crate::config;
    use crate::spec::{SpecDefaults, parse_service};

    const NODE: &str = "node_id: n1\noperators: {executors: [process, docker, systemd, libvirt], users: [app, '1000'], \
                        paths: [/srv/apps], volumes: [cache], networks: [shop], units: [nginx.service]}";

    fn judge(lines: &str) -> Option<String> {
        let spec = parse_service(lines, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"));
        config::parse(NODE).unwrap().operators.unwrap().explain_violation(&spec)
    }

    #[test]
    fn a_service_within_the_rules_is_allowed() {
        for lines in [
            "spec: {command: [a], user: app, working_dir: /srv/apps/a}\nhealth: {exec: {command: [b]}}",
            "spec: {command: [a], user: app, working_dir: bin}\nartifact: shop",
            "executor: systemd\nspec: {unit: nginx.service}\nhealth: {tcp: {port: 80}}",
            "executor: docker\nspec: {image: a, user: '1000:1000', mounts: ['/srv/apps:/a', 'cache:/b'], network: shop}",
            "executor: libvirt\nspec: {vm_image: /srv/apps/a.qcow2, vm_memory: 64}",
        ] {
            assert_eq!(judge(&format!("name: web\n{lines}")), None, "{lines}");
        }
        assert_eq!(judge("job: mail\nworkers: mailers\nspec: {command: [send]}"), None);
    }

    #[test]
    fn every_way_to_reach_the_host_needs_its_rule() {
        let container = |more: &str| format!("executor: docker\nspec: {{image: a, {more}}}");
        let machine = |more: &str| format!("executor: libvirt\nspec: {{vm_memory: 64, {more}}}");
        let process = |more: &str| format!("spec: {{command: [a], {more}}}");
        for (lines, words) in [
            (process("port: 80"), "without spec.user"),
            (process("user: app") + "\nstate: {dir: data, backup: /srv/apps}", "state.backup"),
            ("front: {role: single}\nspec: {user: app}".to_owned(), "password hashes"),
            (
                process("user: app, port: auto") + "\nlabels: {host: a.example}\nroute: {caddy: encode gzip}",
                "route.caddy",
            ),
            (process("user: root"), "the account root is not allowed by operators.users: [1000, app]"),
            (process("user: app, working_dir: /srv/apps2"), "operators.paths"),
            (process("user: app, working_dir: /srv/apps/../../etc"), "operators.paths"),
            (process("user: app, working_dir: srv/apps"), "operators.paths"),
            (process("user: app, working_dir: ../..") + "\nartifact: shop", "operators.paths"),
            (process("user: app") + "\nhealth: {exec: {command: ['plugin:probe']}}", "the plugin probe"),
            ("spec: {command: ['plugin:jail'], user: app}".to_owned(), "the plugin jail"),
            ("executor: systemd\nspec: {command: [/bin/a]}".to_owned(), "without spec.user"),
            ("executor: systemd\nspec: {unit: sshd.service}".to_owned(), "the unit sshd.service"),
            (
                "executor: systemd\nspec: {unit: nginx.service}\nhealth: {exec: {command: [a]}}".to_owned(),
                "health.exec",
            ),
            ("executor: podman\nspec: {image: a, user: '1000:1000'}".to_owned(), "the executor podman"),
            (container("pull: never"), "UID:GID"),
            (container("user: 'app:app'"), "UID:GID"),
            (container("user: '1000'"), "UID:GID"),
            (container("user: '1000:0'"), "the group 0"),
            (container("user: '1000:1000', mounts: ['/:/host:ro']"), "the mount \"/\""),
            (container("user: '1000:1000', mounts: ['database:/a']"), "the volume database"),
            (container("user: '1000:1000', network: host"), "the network host"),
            (machine("vm_image: /dev/sda"), "spec.vm_image"),
            (
                machine("vm_image: /srv/apps/a, boot: {kernel: /srv/apps/k, initrd: /etc/shadow}"),
                "spec.boot.initrd",
            ),
            (machine("vm_image: /srv/apps/a, vm_network: 'bridge:br0'"), "the network br0"),
        ] {
            let why = judge(&format!("name: web\n{lines}")).unwrap_or_else(|| panic!("allowed: {lines}"));
            assert!(why.contains(words), "{lines}: {why}");
        }
    }
}
