//! Parses and formats the host ports that a container publishes, and decides whether two of them conflict. This module
//! does not know which ports are in use on which node.

use core::net::IpAddr;
use std::fmt;

use super::named_ports::{AUTO, format_port, parse_host_port};
use super::{PortMapping, Transport};
use crate::document::{Field, quote_shortened};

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

/// Formats the mapping as in a service file.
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

/// Parses a container's ports, and rejects those that conflict with each other.
pub(super) fn parse_ports(field: &Field<'_>) -> Option<Vec<PortMapping>> {
    let items = field.parse_list(MAX_PORTS)?;
    let mut ports: Vec<Option<PortMapping>> = items.iter().map(parse_port).collect();
    for at in 1..items.len() {
        let earlier = ports[..at].iter().flatten();
        if let Some(one) = &ports[at]
            && let Some(other) = earlier.into_iter().find(|other| other.does_overlap(one))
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
    let map = item.parse_fields(&["address", "host", "container", "transport", "name"])?;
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
