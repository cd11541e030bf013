//! Named ports, and ports written as `auto`. State chooses the numbers of automatic ports; this module only puts them in
//! their places.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::field_values::find_entry;
use super::ports::{AUTO, parse_host_port, read_word};
use super::{
    HealthProbe, PortMapping, ProcessWorkload, ServiceSpec, Transport, UnitSource, UnitWorkload, Workload,
};
use crate::document::{Field, Fields, quote_shortened};

/// The range of automatic ports. It lies below the ports that Linux gives to outgoing connections.
pub const AUTO_PORTS: Range<u16> = 20_000..30_000;
const MAX_NAMED_PORTS: usize = 32;
/// The named port that is the main one, wherever it stands in the file.
const MAIN_NAME: &str = "http";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedPorts {
    /// The named ports of a process or unit, the main one first.
    pub(super) own: Vec<(String, u16)>,
    /// The names of a container's ports, by their position in its list.
    pub(super) published: BTreeMap<usize, String>,
    /// The port that the health check names. A check with neither name nor number uses the main port.
    pub(super) probed: Option<String>,
}

impl HealthProbe {
    fn port_mut(&mut self) -> Option<&mut u16> {
        match self {
            Self::Http { port, .. } | Self::Tcp { port } | Self::Grpc { port, .. } => Some(port),
            Self::Exec { .. } => None,
        }
    }
}

impl ServiceSpec {
    /// The host ports of one instance with their names, the main one first. Automatic ports take the numbers in `drawn`
    /// in order, and are 0 without one.
    pub fn list_host_ports(&self, drawn: &[u16]) -> Vec<(Option<&str>, PortMapping)> {
        let NamedPorts { own, published, .. } = &self.ports;
        let of_workload = self.workload.host_ports().into_iter().enumerate();
        let of_workload = of_workload.map(|(at, port)| (published.get(&at).map(String::as_str), port));
        let named = own.iter().map(|(name, port)| {
            (
                Some(name.as_str()),
                PortMapping { address: None, host: *port, container: *port, transport: Transport::Tcp },
            )
        });
        let mut ports: Vec<_> = of_workload.chain(named).collect();
        for ((_, port), number) in ports.iter_mut().filter(|(_, port)| port.host == AUTO).zip(drawn) {
            port.host = *number;
        }
        ports
    }

    /// The numbers of an instance's named ports on its host.
    pub fn ports_by_name(&self, drawn: &[u16]) -> BTreeMap<String, u16> {
        let ports = self.list_host_ports(drawn).into_iter();
        ports.filter_map(|(name, port)| Some((name?.to_owned(), port.host))).collect()
    }

    pub fn count_auto_ports(&self) -> usize {
        self.list_host_ports(&[]).iter().filter(|(_, port)| port.host == AUTO).count()
    }

    /// Lets State choose all host ports of a container. A health check stays on its port.
    pub(super) fn make_ports_automatic(&mut self) {
        let Workload::Container(container) = &mut self.workload else { return };
        let probed =
            self.health.check.as_mut().and_then(|check| check.probe.port_mut()).filter(|it| **it != AUTO);
        if let Some(port) = probed
            && let Some(at) = container.ports.iter().position(|mapping| mapping.host == *port)
        {
            *port = AUTO;
            self.ports.probed = (at > 0)
                .then(|| self.ports.published.entry(at).or_insert_with(|| "check".to_owned()).clone());
        }
        for port in &mut container.ports {
            (port.host, port.address) = (AUTO, None);
        }
    }

    /// True if the spec has to pass through [`Self::with_ports`] before it can start.
    pub fn has_ports_to_resolve(&self) -> bool {
        use HealthProbe::{Grpc, Http, Tcp};
        let probe = self.health.check.as_ref().map(|check| &check.probe);
        self.ports != NamedPorts::default()
            || self.count_auto_ports() > 0
            || matches!(probe, Some(Http { port: AUTO, .. } | Tcp { port: AUTO } | Grpc { port: AUTO, .. }))
    }

    /// True if an instance needs a fixed port or a unit, which no other instance on its host can share.
    pub fn needs_exclusive_resource(&self) -> bool {
        self.workload.host_unit().is_some()
            || self.list_host_ports(&[]).iter().any(|(_, port)| port.host != AUTO)
    }

    /// Describes a port or unit that a new instance needs, and that an instance of `other` with these automatic ports
    /// occupies.
    pub fn describe_collision(&self, other: &Self, drawn: &[u16]) -> Option<String> {
        let theirs = other.list_host_ports(drawn);
        let mut own = self.list_host_ports(&[]).into_iter().map(|(_, port)| port);
        let port = own.find(|port| theirs.iter().any(|(_, taken)| taken.does_overlap(port)));
        let unit = self.workload.host_unit().filter(|unit| other.workload.host_unit() == Some(unit));
        port.map(|port| format!("port {}", port.describe_host_port()))
            .or_else(|| unit.map(|unit| format!("unit {unit}")))
    }

    /// A copy in which every port is a number, and each named port has its variable.
    #[must_use]
    pub fn resolve_ports(&self, drawn: &[u16]) -> Self {
        let ports = self.list_host_ports(drawn);
        let by_name = self.ports_by_name(drawn);
        let main = ports.first().map(|(_, port)| port.host);
        let is_container = matches!(self.workload, Workload::Container(_));
        let variables = ports.iter().filter_map(|(name, port)| {
            Some((variable_name((*name)?), if is_container { port.container } else { port.host }.to_string()))
        });
        // As with `PORT`, the service's own variables take precedence.
        let mut spec = self.clone();
        if let Some(environment) = spec.workload.environment_mut() {
            for (name, value) in variables {
                environment.entry(name).or_insert(value);
            }
        }
        match &mut spec.workload {
            Workload::Process(ProcessWorkload { port, .. })
            | Workload::Unit(UnitWorkload { source: UnitSource::Transient { port, .. }, .. }) => *port = main,
            Workload::Container(container) => {
                container.ports = ports.into_iter().map(|(_, port)| port).collect();
            }
            Workload::Unit(_) | Workload::Machine(_) => {}
        }
        for (name, port) in &mut spec.ports.own {
            *port = by_name.get(name).copied().unwrap_or(*port);
        }
        let probed = spec.health.check.as_mut().and_then(|check| check.probe.port_mut());
        if let Some(port) = probed.filter(|port| **port == AUTO) {
            let named = self.ports.probed.as_ref().and_then(|name| by_name.get(name));
            *port = named.copied().or(main).unwrap_or(AUTO);
        }
        spec
    }
}

fn variable_name(port: &str) -> String {
    format!("PORT_{}", port.to_ascii_uppercase().replace('-', "_"))
}

/// Parses the names in `spec.ports`, and the one that the health check refers to.
pub(super) fn parse_named_ports(service: &Fields<'_>, workload: &Workload) -> Option<NamedPorts> {
    let mut ports = NamedPorts::default();
    let mut names = Vec::new();
    match (service.get("spec").and_then(|spec| find_entry(&spec, "ports")), workload) {
        (None, _) => {}
        (Some(field), Workload::Container(_)) => {
            for (at, item) in field.parse_list(usize::MAX)?.iter().enumerate() {
                if let Some(name) = find_entry(item, "name") {
                    ports.published.insert(at, add_name(&mut names, &name.parse_text(256)?, &name)?);
                }
            }
        }
        (Some(field), _) if field.is_list() || field.is_scalar() => {
            return field.report_error(
                "the ports of a process have names; only a container publishes a list of ports",
                "write ports: {http: 8080, admin: auto}, or port: 8080",
            );
        }
        (Some(field), _) => {
            for (name, value) in field.parse_pairs(MAX_NAMED_PORTS)? {
                ports.own.push((add_name(&mut names, name, &value)?, parse_host_port(&value)?));
            }
            ports.own.sort_by_key(|(name, _)| name != MAIN_NAME);
        }
    }
    if let Some(field) = service.get("health").and_then(|health| find_entry(&health, "certificate_port")) {
        let name = field.parse_text(256)?;
        if !names.contains(&name) {
            return field.report_error(
                format!("spec.ports has no port named {}", quote_shortened(&name)),
                "name the port under spec, such as ports: {https: 443}, and write certificate_port: https",
            );
        }
    }
    let probed = ["http", "tcp", "grpc"]
        .into_iter()
        .find_map(|kind| find_entry(&find_entry(&service.get("health")?, kind)?, "port"));
    let Some((name, field)) = probed.and_then(|field| Some((read_word(&field)?, field))) else {
        return Some(ports);
    };
    if names.contains(&name) {
        ports.probed = Some(name);
    } else if !name.eq_ignore_ascii_case("auto") {
        let known: String = names.iter().map(|name| format!(" or {name}")).collect();
        return field.report_error(
            format!("spec.ports has no port named {}", quote_shortened(&name)),
            format!("write a number{known}, or remove port to check the main port"),
        );
    }
    Some(ports)
}

fn add_name(names: &mut Vec<String>, name: &str, field: &Field<'_>) -> Option<String> {
    let is_valid = name.len() <= 32
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        && !name.eq_ignore_ascii_case("auto");
    if !is_valid {
        return field.report_error(
            format!("{} cannot be the name of a port", quote_shortened(name)),
            "write up to 32 letters, digits, - and _ that begin with a letter, such as http",
        );
    }
    if names.iter().any(|other| variable_name(other) == variable_name(name)) {
        return field
            .report_error(format!("two ports would set {}", variable_name(name)), "rename one of them");
    }
    names.push(name.to_owned());
    Some(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{error, one};
    use super::*;

    #[test]
    fn automatic_ports_reach_the_variables_and_the_health_check() {
        for (lines, main, probed, variable) in [
            ("spec: {command: [a], port: auto}\nhealth: {tcp: {}}", 21, 21, None),
            ("spec: {command: [a], port: 80}\nhealth: {tcp: {}}", 80, 80, None),
            (
                "spec: {command: [a], ports: {a-b: auto, c: 9, http: auto}}\nhealth: {tcp: {port: a-b}}",
                21,
                22,
                Some("22"),
            ),
            (
                "executor: systemd\nspec: {command: [/a], port: 7, ports: {a_b: auto}}\nhealth: {tcp: {port: 5}}",
                7,
                5,
                Some("21"),
            ),
            (
                "executor: docker\nspec: {image: a, ports: ['auto:80', {name: a-b, host: auto, container: 81}]}\nhealth: {tcp: {port: a-b}}",
                21,
                22,
                Some("81"),
            ),
        ] {
            let spec = one(&format!("name: web\n{lines}"));
            assert_eq!(one(&spec.to_yaml()), spec);
            let started = spec.resolve_ports(&[21, 22]);
            assert_eq!(started.count_auto_ports(), 0);
            assert_eq!(started.find_offered_port(), Some(main), "{lines}");
            assert_eq!(started.workload.environment().unwrap().get("PORT_A_B").map(String::as_str), variable);
            assert_eq!(started.health.check.unwrap().probe, HealthProbe::Tcp { port: probed }, "{lines}");
        }
    }

    #[test]
    fn wrong_names_are_refused() {
        for (ports, words) in [
            ("[80]", "ports: {http: 8080"),
            ("{http: any}", "or auto"),
            ("{'a b': 1}", "cannot be the name"),
            ("{a-b: 1, A_b: 2}", "PORT_A_B"),
            ("{web: auto}", "a number or web"),
        ] {
            let error = error(&format!(
                "name: a\nspec: {{command: [a], ports: {ports}}}\nhealth: {{tcp: {{port: http}}}}"
            ));
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
