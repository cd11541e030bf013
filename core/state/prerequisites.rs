//! What a container needs of its host, and Quorate cannot provide. Nodes look for these things before a container comes
//! to them, so that no move stops a container that could not start again.

use core::net::IpAddr;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::{ContainerEngine, MachineNetwork, ServiceRole, ServiceSpec, Transport, Workload};
use quorate_model::units::CpuMillis;
use serde::{Deserialize, Serialize};

use crate::{State, Supply};

/// The networks that every engine has.
const COMMON_NETWORKS: [&str; 4] = ["bridge", "default", "host", "none"];
/// How far a chain of `placement.with` is followed.
pub(crate) const MAX_CARRIERS: usize = 16;

/// Nodes send these to one another, so a new variant comes last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Prerequisite {
    Path(String),
    Device(String),
    /// An external volume of the engine.
    Volume(String),
    Network(String),
    /// An address of the host, on which a port is published.
    Address(IpAddr),
    /// A port that no other program may hold. The planner itself keeps instances from colliding.
    Port {
        address: Option<IpAddr>,
        number: u16,
        transport: Transport,
    },
    /// Docker refuses a `cpu_limit` above the processors of its host.
    Processors(CpuMillis),
}

impl Prerequisite {
    /// Empty if the service is no container.
    pub fn list_for(spec: &ServiceSpec) -> Vec<Self> {
        let Workload::Container(container) = &spec.workload else { return Vec::new() };
        let options = spec.container_options();
        let mut all = Vec::new();
        for mount in &container.mounts {
            if mount.source.starts_with('/') {
                all.push(Self::Path(mount.source.clone()));
            } else if options.options_of(mount).external {
                all.push(Self::Volume(mount.source.clone()));
            }
        }
        // A privileged container gets whatever devices its host has.
        let devices = options.devices.iter().filter(|_| !options.privileged);
        all.extend(devices.filter_map(|text| Some(Self::Device(text.split(':').next()?.to_owned()))));
        let network = container.network.as_deref();
        if let Some(name) = network.filter(|name| !COMMON_NETWORKS.contains(name)) {
            all.push(Self::Network(name.to_owned()));
        }
        for port in container.ports.iter().filter(|_| network != Some("host")) {
            let address: Option<IpAddr> =
                port.address.as_deref().and_then(|text| text.trim_matches(['[', ']']).parse().ok());
            if let Some(own) = address.filter(|ip| !ip.is_unspecified() && !ip.is_loopback()) {
                all.push(Self::Address(own));
            }
            // An automatic port has no number until the instance is granted.
            if port.host != 0 {
                all.push(Self::Port { address, number: port.host, transport: port.transport });
            }
        }
        let is_docker = container.engine == ContainerEngine::Docker;
        all.extend(container.limits.cpu.filter(|cpu| is_docker && cpu.0 > 1_000).map(Self::Processors));
        all
    }

    /// Such as `the path /srv/site`.
    pub fn describe(&self) -> String {
        match self {
            Self::Path(path) => format!("the path {path}"),
            Self::Device(path) => format!("the device {path}"),
            Self::Volume(name) => format!("the volume {name}"),
            Self::Network(name) => format!("the network {name}"),
            Self::Address(ip) => format!("the address {ip}"),
            Self::Port { number, transport, .. } => format!("port {number}/{transport}"),
            Self::Processors(cpu) => format!("{cpu} processors for cpu_limit"),
        }
    }

    /// Says what is wrong with a node that does not meet the prerequisite.
    pub fn describe_lack(&self) -> String {
        match self {
            Self::Port { .. } => format!("another program uses {} there", self.describe()),
            Self::Processors(cpu) => format!("cpu_limit is {cpu}, and there are fewer processors"),
            Self::Path(_) | Self::Device(_) => format!("{} is missing or unreachable there", self.describe()),
            Self::Volume(_) | Self::Network(_) | Self::Address(_) => {
                format!("{} is missing there", self.describe())
            }
        }
    }
}

/// A folder of the host or an external volume that a container is to mount again, on the only node that it can run on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturningMount {
    pub service: ServiceName,
    pub node: NodeId,
    pub engine: ContainerEngine,
    pub source: Prerequisite,
}

impl State {
    /// The mounts that a rollback brings back, and that may have been removed meanwhile. `after` is the State that it leaves.
    pub fn list_returning_mounts(&self, after: &Self) -> Vec<ReturningMount> {
        let mut returning = Vec::new();
        for (name, service) in after.services.iter() {
            let is_changed = self.services.get(name).is_none_or(|old| old.spec != service.spec);
            if !is_changed
                || service.wanted_count() == 0
                || after.project_role_of(service) == ServiceRole::Step
            {
                continue;
            }
            let Some(node) = after.find_only_node(&service.spec) else { continue };
            let present = self.find_last_writing_spec(name).map(Prerequisite::list_for).unwrap_or_default();
            for supply in after.list_prerequisites(&service.spec) {
                if let Supply::Prerequisite(
                    engine,
                    source @ (Prerequisite::Path(_) | Prerequisite::Volume(_)),
                ) = supply
                    && !present.contains(&source)
                {
                    returning.push(ReturningMount {
                        service: name.clone(),
                        node: node.clone(),
                        engine,
                        source,
                    });
                }
            }
        }
        returning
    }

    /// The node to which its data, a pin or the size of the cluster ties this service.
    fn find_only_node(&self, spec: &ServiceSpec) -> Option<&NodeId> {
        let is_pinned_to = |node: &&NodeId| {
            let mut constraints = spec.placement.constraints.iter();
            constraints.any(|it| it.attribute == "node" && it.equal && it.value == node.as_str())
        };
        let with_data = self.find_data_node(&self.find_last_carrier(spec).first_slot());
        with_data.or_else(|| self.nodes.keys().find(|node| self.nodes.len() == 1 || is_pinned_to(node)))
    }

    /// The prerequisites that a node has to meet before the service comes to it. This omits those that may appear only
    /// with the service, such as a path on a disk that its carrier mounts, or a floating address.
    pub fn list_prerequisites(&self, spec: &ServiceSpec) -> Vec<Supply> {
        let Workload::Container(container) = &spec.workload else { return Vec::new() };
        let mut all = Prerequisite::list_for(spec);
        if all.is_empty() {
            return Vec::new();
        }
        for member in self.list_forerunners(spec) {
            if may_prepare_host(member) {
                all.retain(|it| matches!(it, Prerequisite::Port { .. } | Prerequisite::Processors(_)));
            }
            for address in member.held_addresses() {
                all.retain(|it| *it != Prerequisite::Address(address.ip));
            }
        }
        all.into_iter().map(|it| Supply::Prerequisite(container.engine, it)).collect()
    }

    /// The networks of the virtual machines whose standby this node is, unless a hook or another service may bring them.
    pub fn list_standby_machine_networks(&self, node: &NodeId) -> Vec<(SlotId, MachineNetwork)> {
        let copied = self.standbys.iter().filter(|(_, standbys)| standbys.nodes.contains(node));
        let networks = copied.filter_map(|(slot, _)| {
            let spec = &self.services.get(&slot.service).filter(|it| !it.stopped && !it.deleting)?.spec;
            let Workload::Machine(machine) = &spec.workload else { return None };
            let may_appear = self.list_forerunners(spec).into_iter().any(|member| match member.workload {
                Workload::Machine(_) => !member.hooks.before_start.is_empty(),
                _ => may_prepare_host(member),
            });
            (!may_appear).then(|| (slot.clone(), machine.network.clone()))
        });
        networks.collect()
    }

    /// The service itself, and those that move with it and come to the new node first.
    fn list_forerunners<'a>(&'a self, spec: &'a ServiceSpec) -> Vec<&'a ServiceSpec> {
        let root = self.find_last_carrier(spec);
        let mut members = vec![spec];
        let mut open = vec![spec];
        while let Some(member) = open.pop() {
            for other in member.relations().required().filter_map(|name| self.services.get(name)) {
                let other = &*other.spec;
                let is_known = members.iter().any(|known| known.name == other.name);
                if !is_known && self.find_last_carrier(other) == root {
                    members.push(other);
                    open.push(other);
                }
            }
        }
        members
    }

    /// The service at the end of the chain of `placement.with`.
    pub(crate) fn find_last_carrier<'a>(&'a self, spec: &'a ServiceSpec) -> &'a ServiceName {
        let mut member = spec;
        for _ in 0..MAX_CARRIERS {
            match member.relations().with.as_ref().and_then(|name| self.services.get(name)) {
                Some(carrier) => member = &carrier.spec,
                None => break,
            }
        }
        &member.name
    }
}

/// True if the service or its hook runs on the host itself.
fn may_prepare_host(spec: &ServiceSpec) -> bool {
    !spec.hooks.before_start.is_empty()
        || (spec.stack.is_none() && !matches!(spec.workload, Workload::Container(_)))
}
