//! Generates the demo's node config files, with free ports and each other's addresses.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context;
use quorate_host::free_ports::free_ports;
use serde::Deserialize;

use crate::relay::{NodeRoutes, Relay, RelayNode};

/// A node as the demo configures it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodePlan {
    pub name: String,
    /// Its zone, so that placement has something to spread over.
    pub zone: char,
    /// The ports: node to node, API, HTTP.
    pub ports: [u16; 3],
    /// The node's published address on each segment; empty if it is reached only at its bind address.
    pub addresses: Vec<(&'static str, SocketAddr)>,
    /// For each published address of another node, the relay address that this node dials instead.
    pub address_overrides: BTreeMap<String, String>,
}

/// The networks that join the nodes of a demo.
pub(super) const SEGMENTS: [&str; 2] = ["a", "b"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Switch {
    On,
    Off,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DemoFencing {
    /// Whether a lost node is fenced automatically.
    #[serde(default)]
    pub auto: Option<Switch>,
    /// The delay before automatic fencing.
    #[serde(default)]
    pub delay: Option<String>,
}

impl NodePlan {
    /// The address that the node listens on for other nodes.
    pub(super) fn bind_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    pub(super) fn relay_node(&self) -> RelayNode {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        RelayNode { name: self.name.clone(), node_address: at(self.ports[0]), api_address: at(self.ports[1]) }
    }

    pub(super) fn api_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[1])
    }

    /// The address of the node's HTTP health endpoint.
    pub(super) fn http_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[2])
    }
}

/// Plans `count` nodes, `n1` onwards, and finds `extra` ports for services.
pub(super) fn plan_nodes(count: u8, extra: usize) -> anyhow::Result<(Vec<NodePlan>, Vec<u16>)> {
    let mut ports = free_ports(usize::from(count) * 3 + extra)?;
    let nodes = (0..count)
        .map(|number| {
            let ports = std::array::from_fn(|_| ports.pop().unwrap_or_default());
            NodePlan {
                name: format!("n{}", number + 1),
                zone: char::from(b'a' + number % 3),
                ports,
                addresses: Vec::new(),
                address_overrides: BTreeMap::new(),
            }
        })
        .collect();
    Ok((nodes, ports))
}

pub(super) fn route_through_relay(nodes: &mut [NodePlan], relay: &Relay) {
    for node in nodes {
        let NodeRoutes { addresses, address_overrides } = relay.node_routes(&node.name);
        node.addresses = SEGMENTS.into_iter().zip(addresses).collect();
        node.address_overrides = address_overrides;
    }
}

/// A node's config file. The first node bootstraps the cluster; the others join with its token.
pub(super) fn node_yaml(
    dir: &Path,
    node: &NodePlan,
    profile: &str,
    join: Option<(&str, &str)>,
    fencing: &DemoFencing,
) -> anyhow::Result<String> {
    let program = std::env::current_exe()?;
    let mut text = format!(
        "# Written by `quorate demo`.\n\
         node_id: {}\nbind_addr: {}\ngrpc_port: {}\nhttp_port: {}\ndata_dir: {}\nlabels: {{zone: {}}}\n\
         timing: {{profile: {profile}}}\nexec: {{allow: admin}}\n",
        node.name,
        node.bind_address(),
        node.ports[1],
        node.ports[2],
        quote_path(&crate::demo_dir::node_dir(dir, &node.name))?,
        node.zone,
    );
    if !node.addresses.is_empty() {
        text.push_str("addresses:\n");
    }
    for (segment, address) in &node.addresses {
        let host = address.ip();
        let port = address.port();
        writeln!(text, "  - {{segment: {segment}, host: {host}, port: {port}}}")?;
    }
    match join {
        // The demo shows what each of the four priorities does on a node that is cut off.
        None => text.push_str("bootstrap: true\nsplit_brain: {autonomous_shutdown: true}\n"),
        Some((address, token)) => {
            writeln!(text, "join: {{addresses: [\"{address}\"], token: {}}}", serde_json::to_string(token)?)?;
        }
    }
    let command =
        [quote_path(&program)?, "demo".into(), "fence-agent".into(), "--dir".into(), quote_path(dir)?];
    writeln!(
        text,
        "fencing:\n  methods: [[{{name: demo, exec: [{}, --node, {}], timeout: 10s, attempts: 2}}]]",
        command.join(", "),
        node.name
    )?;
    if let Some(auto) = fencing.auto {
        writeln!(text, "  auto: {}", if auto == Switch::On { "on" } else { "off" })?;
    }
    if let Some(delay) = &fencing.delay {
        writeln!(text, "  delay: {}", serde_json::to_string(delay)?)?;
    }
    Ok(text)
}

/// Quotes a path as a JSON string, which is valid YAML for any path.
pub(super) fn quote_path(path: &Path) -> anyhow::Result<String> {
    let text =
        path.to_str().with_context(|| format!("{} is not UTF-8; choose another --dir", path.display()))?;
    Ok(serde_json::to_string(text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_nodes_are_good_ones() {
        let (mut nodes, mut extra) = plan_nodes(4, 2 + Relay::port_count(4, SEGMENTS.len())).unwrap();
        let mut ports: Vec<u16> = nodes.iter().flat_map(|node| node.ports).chain(extra.clone()).collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 14 + 4 + 4 * 3 * 3);
        let relay = extra.split_off(2);
        let stops: Vec<RelayNode> = nodes.iter().map(NodePlan::relay_node).collect();
        let relay = Relay::open(&stops, &SEGMENTS, &relay).unwrap();
        route_through_relay(&mut nodes, &relay);
        let dir = Path::new("/tmp/a demo: \"odd\"");
        for (node, join) in nodes.iter().zip([None, Some(("127.0.0.1:1", "q1/c/s/a/00")), None, None]) {
            let fencing = DemoFencing { auto: Some(Switch::Off), delay: Some("20s".to_owned()) };
            let text = node_yaml(dir, node, "lan", join, &fencing).unwrap();
            let config =
                quorate_model::config::parse(&text).unwrap_or_else(|errors| panic!("{errors}\n{text}"));
            assert_eq!(config.node.as_str(), node.name);
            assert_eq!(config.bootstrap, join.is_none());
            assert_eq!(config.min_uptime, quorate_model::config::parse("node_id: n1").unwrap().min_uptime);
            assert_eq!(config.fencing.len(), 1);
            assert_eq!(config.exec_role, Some(quorate_model::access::Role::Admin));
            assert_eq!(config.settings.fencing_delay.0, 20_000);
            assert_eq!(config.addresses.len(), 2);
        }
    }
}
