//! Parses and formats the host ports that a container publishes, and decides whether two of them conflict. This module
//! does not know which ports are in use on which node.

use core::net::IpAddr;
use std::fmt;

use super::workload::{ALL_BUT_LIBVIRT, CONTAINER};
use super::{PortMapping, Transport};
use crate::document::{
    Field, KeyDoc, YamlMapBuilder, YamlValue, key, quote_shortened, yaml_text, yaml_unquoted,
};

/// In a spec, stands for a port whose number is known only when an instance is placed.
pub(super) const AUTO: u16 = 0;
/// The maximum number of ports per container.
const MAX_PORTS: usize = 256;
const REMEDY: &str = "write [ADDRESS:]HOST:CONTAINER[/tcp or /udp], such as 8080:80, 127.0.0.1:8080:80 or \
                      \"[::1]:53:53/udp\", or {host: 8080, container: 80}";
const TRANSPORT_NAMES: [(&str, Transport); 2] = [("tcp", Transport::Tcp), ("udp", Transport::Udp)];

impl PortMapping {
    /// True if both cannot be published on one host: port and transport are equal, and either the addresses are equal
    /// or one mapping uses all addresses.
    pub fn does_overlap(&self, other: &Self) -> bool {
        self.host == other.host
            && self.host != AUTO
            && self.transport == other.transport
            && (self.specific_address() == other.specific_address()
                || self.specific_address().is_none()
                || other.specific_address().is_none())
    }

    /// True if one names an IPv4 address and the other an IPv6 address, as `0.0.0.0:80` beside `[::]:80` does. One
    /// container may publish both. Between services they still conflict, since a process on `::` may take both families.
    fn has_other_family(&self, other: &Self) -> bool {
        let addresses = self.address.as_ref().zip(other.address.as_ref());
        addresses.is_some_and(|(own, theirs)| own.contains(':') != theirs.contains(':'))
    }

    /// The address that the port is published on; `None` if it uses all addresses.
    fn specific_address(&self) -> Option<&str> {
        self.address.as_deref().filter(|address| !matches!(*address, "0.0.0.0" | "::"))
    }

    /// The host side of the mapping, for display: `8080/tcp`, or `127.0.0.1:8080/tcp`.
    pub fn describe_host_port(&self) -> String {
        format!("{}{}/{}", self.address_prefix(), self.host, self.transport)
    }

    /// The address, formatted to precede a port.
    fn address_prefix(&self) -> String {
        match &self.address {
            None => String::new(),
            Some(address) if address.contains(':') => format!("[{address}]:"),
            Some(address) => format!("{address}:"),
        }
    }
}

impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!(
            "{}{}:{}/{}",
            self.address_prefix(),
            format_port(self.host),
            self.container,
            self.transport
        ))
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("spec.ports", "list, or mapping of names", "none", "ports: [\"8080:80\"]", "Ports that a container publishes, each as [ADDRESS:]HOST:CONTAINER[/tcp or /udp] or as a mapping. A process names its ports, as in {http: auto, admin: 9000}, and receives them in PORT_HTTP and PORT_ADMIN").only(ALL_BUT_LIBVIRT).rank(10),
    key("spec.ports.name", "name", "none", "name: http", "Name of the port in the catalogue and in health checks").only(CONTAINER).rank_last(),
    key("spec.ports.address", "address", "all", "address: 127.0.0.1", "Host address on which the port is published").only(CONTAINER),
    key("spec.ports.host", "1 to 65,535, or auto", "required", "host: 8080", "Port on the host").only(CONTAINER),
    key("spec.ports.container", "1 to 65,535", "required", "container: 80", "Port inside the container").only(CONTAINER),
    key("spec.ports.transport", "tcp or udp", "tcp", "transport: udp", "Protocol of the port").only(CONTAINER),
];

/// Parses a container's ports, and rejects those that conflict with each other.
pub(super) fn parse_ports(field: &Field<'_>) -> Option<Vec<PortMapping>> {
    let items = field.parse_list(MAX_PORTS)?;
    let mut ports: Vec<Option<PortMapping>> = items.iter().map(parse_port).collect();
    for at in 1..items.len() {
        let earlier = ports[..at].iter().flatten();
        if let Some(one) = &ports[at]
            && let Some(other) =
                earlier.into_iter().find(|other| other.does_overlap(one) && !other.has_other_family(one))
        {
            let message = format!("{one} takes the same port of the host as {other}");
            ports[at] =
                items[at].report_error(message, "publish it at another port or address, or remove one");
        }
    }
    ports.into_iter().collect()
}

fn parse_port(item: &Field<'_>) -> Option<PortMapping> {
    if item.is_scalar() {
        return item.parse_with(128, REMEDY, parse_port_text);
    }
    let map = item.parse_section()?;
    let number = |key: &str, remedy: &str| match map.get(key) {
        Some(field) if key == "host" => parse_host_port(&field),
        Some(field) => field.parse_whole(1..=65_535),
        None => map.report_missing(key, remedy),
    };
    let host = number("host", "write host: 8080, the port of the host");
    let container = number("container", "write container: 80, the port inside");
    let remedy =
        "write an address of the host, such as 127.0.0.1 or \"::1\", or remove the key for all of them";
    let address =
        map.get("address").map_or(Some(None), |field| field.parse_with(64, remedy, parse_address).map(Some));
    let transport =
        map.get("transport").map_or(Some(Transport::default()), |field| field.parse_choice(&TRANSPORT_NAMES));
    Some(PortMapping { address: address?, host: host?, container: container?, transport: transport? })
}

fn parse_port_text(text: &str) -> Result<PortMapping, String> {
    let invalid = |why: &str| format!("{} is not a port: {why}", quote_shortened(text));
    let (rest, transport) = match text.rsplit_once('/') {
        None => (text, Transport::default()),
        Some((rest, name)) => {
            let known = TRANSPORT_NAMES.iter().find(|(word, _)| *word == name);
            (rest, known.ok_or_else(|| invalid("after / stands tcp or udp"))?.1)
        }
    };
    let (at, numbers) = match rest.strip_prefix('[') {
        Some(rest) => {
            let closed =
                rest.split_once("]:").ok_or_else(|| invalid("the bracket is not closed before a port"))?;
            (Some(closed.0), closed.1)
        }
        None => match rest.rmatch_indices(':').nth(1) {
            Some((colon, _)) => (Some(&rest[..colon]), &rest[colon + 1..]),
            None => (None, rest),
        },
    };
    if !rest.starts_with('[') && at.is_some_and(|at| at.contains(':')) {
        return Err(invalid("an IPv6 address stands in brackets"));
    }
    let (host, container) =
        numbers.split_once(':').ok_or_else(|| invalid("it names one port where two belong"))?;
    let number = |text: &str| {
        let digits = text.bytes().all(|b| b.is_ascii_digit());
        let port = text.parse::<u16>().ok().filter(|port| digits && *port > 0);
        port.ok_or_else(|| invalid(&format!("{} is no number from 1 to 65535", quote_shortened(text))))
    };
    let host = if host.eq_ignore_ascii_case("auto") { AUTO } else { number(host)? };
    let container = number(container)?;
    Ok(PortMapping { address: at.map(parse_address).transpose()?, host, container, transport })
}

/// Parses an address into its canonical form, so that equal addresses compare equal as text.
fn parse_address(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().to_string()),
        Err(_) => Err(format!("{} is not an address", quote_shortened(text))),
    }
}

/// Formats a host port as in a service file.
fn format_port(port: u16) -> String {
    if port == AUTO { "auto".to_owned() } else { port.to_string() }
}

/// Returns the value if it is a word and not a number.
pub(super) fn read_word(field: &Field<'_>) -> Option<String> {
    field.is_scalar().then(|| field.parse_text(256))?.filter(|text| text.starts_with(char::is_alphabetic))
}

/// Parses a number or `auto`.
pub(super) fn parse_host_port(field: &Field<'_>) -> Option<u16> {
    match read_word(field) {
        Some(word) if word.eq_ignore_ascii_case("auto") => Some(AUTO),
        Some(word) => field.report_error(
            format!("{} is not a port", quote_shortened(&word)),
            "write a whole number from 1 to 65535, or auto for a free port",
        ),
        None => field.parse_whole(1..=65_535),
    }
}

pub(super) fn port_yaml(port: u16) -> YamlValue {
    yaml_unquoted(format_port(port))
}

pub(super) fn mapping_yaml(port: &PortMapping, name: Option<&String>) -> YamlValue {
    let Some(name) = name else { return yaml_text(port) };
    let mut out = YamlMapBuilder::default();
    out.insert("name", yaml_text(name));
    out.insert_if_some("address", port.address.as_ref().map(yaml_text));
    out.insert("host", port_yaml(port.host));
    out.insert("container", yaml_unquoted(port.container));
    out.insert("transport", yaml_text(port.transport));
    out.into_value()
}
