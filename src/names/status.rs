//! Whether names work on this host. The node writes that into its data directory for `doctor`, `init` and `join`.

use std::io;
use std::path::Path;

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_model::names::{AddressRange, RANGE_SETTING};
use quorate_model::observation::Unavailable;
use serde::{Deserialize, Serialize};

const FILE: &str = "names-status.json";
const DO_WITHOUT: &str = "service.names: false in the node's file turns names off there, but leaves private ports to your own firewall";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameTrouble {
    NotRoot,
    NoNftables,
    NoKernelSupport,
    /// The node's address is on loopback, is of IPv6, or is a host name.
    NoIpv4Address,
    Overlap(AddressRange),
    CannotDestroySockets,
    TableRefused(String),
    HostsFileUnwritable(String),
    /// A step has failed that only some hosts need.
    Failed(String),
}

impl NameTrouble {
    /// True if this is a problem of the cluster, whether or not other hosts have names.
    pub fn breaks_names(&self) -> bool {
        matches!(self, Self::Overlap(_) | Self::TableRefused(_) | Self::HostsFileUnwritable(_))
    }

    /// Returns the report of a host that lacks something which names need.
    pub fn explain_lack(&self) -> Option<Unavailable> {
        if !matches!(self, Self::NotRoot | Self::NoNftables | Self::NoKernelSupport | Self::NoIpv4Address) {
            return None;
        }
        let (why, remedy) = self.explain();
        Some(Unavailable { why, remedy })
    }

    /// Returns what is wrong, and the remedy.
    pub fn explain(&self) -> (String, String) {
        let without = |why: &str, remedy: &str| {
            (format!("the names of services do not work, because {why}"), remedy.to_owned())
        };
        match self {
            Self::NotRoot => without("the node may not change the host's network", "run the node as root"),
            Self::NoNftables => without("nft is missing", "install the package nftables"),
            Self::NoKernelSupport => without("the kernel has no nftables", "use a kernel with CONFIG_NF_TABLES"),
            Self::NoIpv4Address => without(
                "the node advertises no IPv4 address that other hosts can reach",
                "move it to a private network or a tunnel that has IPv4: quorate join --interface NAME",
            ),
            Self::Overlap(route) => (
                format!("the addresses of services overlap the host's route to {route}"),
                format!("choose an unused range: quorate settings set {RANGE_SETTING}=RANGE"),
            ),
            Self::CannotDestroySockets => (
                "a client that awaits an answer from a lost instance hangs, because the node cannot close its socket".to_owned(),
                "use a kernel with CONFIG_INET_DIAG_DESTROY, or give clients a timeout".to_owned(),
            ),
            Self::TableRefused(why) => (
                format!("the names of services fail, because their nftables table cannot be loaded: {why}"),
                format!("run `nft delete table ip quorate`, or reboot if the kernel was upgraded; {DO_WITHOUT}"),
            ),
            Self::HostsFileUnwritable(why) => (
                format!("the names of services are out of date, because /etc/hosts cannot be written: {why}"),
                format!("make that file writable; {DO_WITHOUT}"),
            ),
            Self::Failed(why) => (
                format!("the names of services may not work here: {why}"),
                "remove the cause; the node keeps trying".to_owned(),
            ),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameStatus {
    /// The node's process.
    pub pid: u32,
    pub range: Option<AddressRange>,
    pub trouble: Option<NameTrouble>,
}

impl NameStatus {
    /// Returns `None` unless this process of the node looks after the host's names.
    pub fn read(data_dir: &Path, pid: u32) -> Option<Self> {
        let status: Self = serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).ok()?).ok()?;
        (status.pid == pid).then_some(status)
    }

    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        replace_file(&data_dir.join(FILE), &serde_json::to_vec(self)?, Durability::Unsynced)
    }
}
