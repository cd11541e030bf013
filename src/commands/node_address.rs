//! The address of a node in `quorate init` and `quorate join`: chooses it, explains the choice, and checks that the other
//! nodes reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_cli::output_format::{OutputFormat, print_note};
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::own_address::{interface_address, is_private, list_choices};
use quorate_model::config::Config;
use quorate_node::background::{change_bind_host, config_file};
use quorate_node::read_config;
use quorate_proto::error::ApiError;
use quorate_view::{ClusterView, NodeState};

use super::install::own_unit::stop_own_node;

/// The node has had its time to become ready before this wait begins.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, clap::Args)]
pub(super) struct HostArgs {
    /// The address at which other hosts reach this one [default: on the private network]
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["interface", "advertise"])]
    address: Option<IpAddr>,
    /// Listen on the address of this network interface
    #[arg(long, value_name = "NAME", conflicts_with = "advertise")]
    interface: Option<String>,
}

impl HostArgs {
    pub(super) fn is_given(&self) -> bool {
        self.address.is_some() || self.interface.is_some()
    }

    /// Returns the address to listen on.
    pub(super) fn choose(
        &self,
        advertised: Option<IpAddr>,
        detect: impl FnOnce() -> anyhow::Result<IpAddr>,
    ) -> anyhow::Result<IpAddr> {
        match (self.address, &self.interface, advertised) {
            (Some(address), ..) => check_own_address(address).map(|()| address),
            (_, Some(interface), _) => interface_address(interface),
            // Only a node that listens on all addresses advertises all three of its ports at another one.
            (.., Some(IpAddr::V4(_))) => Ok(Ipv4Addr::UNSPECIFIED.into()),
            (.., Some(IpAddr::V6(_))) => Ok(Ipv6Addr::UNSPECIFIED.into()),
            (None, None, None) => detect(),
        }
    }

    pub(super) fn differs_from(&self, running: &NodeLockFile) -> bool {
        let current = || anyhow::Ok(running.bind.parse::<SocketAddr>()?.ip());
        self.choose(None, current).ok() != current().ok()
    }
}

/// Runs before the node's file is written, which would otherwise keep ports that were chosen for a wrong address.
fn check_own_address(address: IpAddr) -> anyhow::Result<()> {
    TcpListener::bind((address, 0)).map(drop).with_context(|| {
        format!(
            "cannot listen on {address}; --address takes one of the addresses that `ip address` lists here, and \
             --advertise one that a router translates"
        )
    })
}

/// Reads the file of a member that is to listen on `host`.
pub(super) fn read_own_config(dir: &Path, host: IpAddr) -> anyhow::Result<Config> {
    let file = config_file(dir);
    ensure!(
        file.exists(),
        "the node of {} has a file of its own elsewhere; set its bind_addr to {host} there and start it again",
        dir.display()
    );
    read_config(&file)
}

/// Stops a member, and writes its new address into its file. Its instances keep running under its guard.
pub(super) fn change_address(
    dir: &Path,
    config: &Config,
    host: IpAddr,
    running: Option<&NodeLockFile>,
) -> anyhow::Result<()> {
    let file = config_file(dir);
    let follows = |advertised: &String| [&config.bind.host, &host.to_string()].contains(&advertised);
    ensure!(
        host.is_unspecified() || config.addresses.first().is_none_or(|first| follows(&first.host)),
        "the other nodes would still connect to the old address, so nothing was changed; remove `addresses` from {}",
        file.display()
    );
    TcpListener::bind((host, 0)).with_context(|| format!("cannot listen on {host}; nothing was changed"))?;
    running.iter().try_for_each(|node| stop_own_node(dir, node.pid))?;
    change_bind_host(&file, host, config.bind.port)?;
    print_note(
        "note: instances that listen on the node's old address keep it until `quorate restart SERVICE`",
    );
    Ok(())
}

/// Says which network the node uses, and which others the host has.
pub(super) fn explain_address(output: OutputFormat, dir: &Path) {
    let config = read_config(&config_file(dir)).ok().filter(|_| output == OutputFormat::Table);
    let advertised = config.and_then(|config| config.addresses.first()?.host.parse::<IpAddr>().ok());
    let Some(address) = advertised.filter(|address| !address.is_loopback()) else { return };
    let choices = list_choices();
    let own = choices.iter().find(|(_, ip)| *ip == address).map(|(interface, _)| interface);
    let kind = if is_private(address) { "private" } else { "public" };
    let mut note = format!("the cluster uses this host's {kind} address {address}");
    if let Some(own) = own {
        note += &format!(" on {own}");
        let others = choices.iter().filter(|(interface, _)| interface != own);
        let others = Vec::from_iter(others.map(|(interface, ip)| format!("{interface} ({ip})")));
        if !others.is_empty() {
            note += &format!("; --interface chooses another network: {}", others.join(", "));
        }
    }
    print_note(&note);
    if !is_private(address) {
        print_note(
            "`quorate doctor` lists the ports that are open there. Most traffic between services is not encrypted, so \
             connect several hosts by a private network or WireGuard, and name it with --interface",
        );
    }
}

/// The living nodes whose probes have not arrived here. The view of a large cluster leaves out links that work.
fn list_unreaching_nodes(view: &ClusterView) -> Vec<String> {
    let others = view.nodes.values().filter(|node| node.name != view.me && !node.agent);
    let unreaching = others.filter(|node| node.state == NodeState::Alive).filter(|node| {
        let links = || view.links.rows.iter().filter(|link| link.from == node.name && link.to == view.me);
        let is_left_out = view.links.left_out > 0 && links().next().is_none();
        !is_left_out && !links().any(|link| link.ok && link.last_good_ms.is_some())
    });
    unreaching.map(|node| node.name.to_string()).collect()
}

/// Waits until the other nodes have connected to a new one. It has no view until the leader has sent it the log.
pub(super) fn await_reached(
    dir: &Path,
    fetch_view: impl Fn() -> Option<ClusterView>,
) -> Result<(), ApiError> {
    let deadline = Instant::now() + REACH_TIMEOUT;
    let callers = loop {
        let callers = match fetch_view().map(|view| list_unreaching_nodes(&view)) {
            Some(nodes) if nodes.is_empty() => return Ok(()),
            Some(nodes) => nodes.join(" or "),
            None => "the leader".to_owned(),
        };
        if Instant::now() >= deadline {
            break callers;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let Config { node, bind, addresses, grpc_port, http_port, .. } =
        read_config(&config_file(dir)).map_err(|error| ApiError::from_error(&error))?;
    let host = addresses.first().map_or(&bind.host, |first| &first.host);
    Err(ApiError::rejected(
        format!("{node} was admitted, but has not been reached at {host} by {callers}"),
        format!(
            "open the ports {} (TCP and UDP), {grpc_port} and {http_port} to the other hosts, in this host's firewall \
             and the provider's. The node keeps running, and will then finish joining by itself",
            bind.port
        ),
    ))
}
