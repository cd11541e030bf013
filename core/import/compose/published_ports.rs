//! The ports that a translated service publishes, for the decisions about the whole project.

use core::net::IpAddr;

use crate::context::SourceKey;
use crate::draft::ServiceDraft;

pub(super) struct PublishedPort {
    /// `None` for all addresses of the host.
    pub address: Option<IpAddr>,
    /// `None` if the cluster chooses it.
    pub host: Option<u16>,
    pub container: u16,
    pub is_tcp: bool,
    /// Its place in the service's list.
    pub index: usize,
    pub origin: SourceKey,
}

/// Reads `[ADDRESS:]HOST:CONTAINER[/PROTOCOL]`. An invalid port is skipped, because the parser of service files refuses it.
pub(super) fn list_published_ports(draft: &ServiceDraft) -> Vec<PublishedPort> {
    let read_port = |(index, (text, origin)): (usize, (String, SourceKey))| {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text.as_str(), "tcp"));
        let mut parts = numbers.rsplitn(3, ':');
        let container = parts.next()?.parse().ok()?;
        let host = parts.next()?.parse().ok();
        let address = parts.next().and_then(|text| text.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        let address = address.filter(|address| !address.is_unspecified());
        Some(PublishedPort { address, host, container, is_tcp: protocol == "tcp", index, origin })
    };
    draft.list_texts("spec.ports").into_iter().enumerate().filter_map(read_port).collect()
}
