//! What a node has found out by trying: whether services answer it, what its links do to packets, and whether standbys
//! could take over. Nothing is stopped or restarted for these findings, because the fault may be the
//! prober's.

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, Segment, ServiceName, SlotId, Version};
use crate::units::Millis;

/// A report travels in every heartbeat, so each of its lists has at most this many entries.
pub const MAX_FINDINGS: usize = 16;
/// Keeps a service with many instances from hiding the others.
const MAX_FINDINGS_PER_SERVICE: usize = 4;
/// A service is probed under at most this many pairs of a name and a front.
pub const MAX_ROUTES_PER_SERVICE: usize = 6;
/// Failed probes are reported after this time, in which a proxy can reload, an address can move, and a dead node is noticed.
pub const FAILURE_PATIENCE: Millis = Millis(8_000);
/// A program that leaves a connection in its queue for this long counts as hung.
pub const ACCEPT_PATIENCE: Millis = Millis(10_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeReport {
    /// The most recently changed services that answer this node at all their entrances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub answering: Vec<(ServiceName, Version)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<(Entrance, NoAnswer)>,
    /// The names whose certificate this host does not trust. Those that it has trusted before come first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub untrusted: Vec<UntrustedName>,
    /// The ports of this node's processes that refuse TCP because they are for UDP. A service file does not say that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub udp_ports: Vec<u16>,
    /// This node's instances that have no health check, and no longer accept connections.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hung: Vec<SlotId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<PathTrouble>,
    /// What this host lacks for the processes that have data. Containers have prerequisites instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<(ServiceName, ProcessNeed)>,
    /// True until the node has looked for `lacks` once.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_software_unchecked: bool,
    /// The leader reports what the planner finds, and each node what only it can know of itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfit_standbys: Vec<UnfitStandby>,
}

/// True if a report with these failures could list this one too. Routes have room of their own, because the verdict on
/// a name needs all of them.
pub fn has_room_for(unanswered: &[(Entrance, NoAnswer)], entrance: &Entrance) -> bool {
    let is_route = |entrance: &Entrance| matches!(entrance.kind, EntranceKind::Route { .. });
    let alike = unanswered
        .iter()
        .filter(|(it, _)| it.service == entrance.service && is_route(it) == is_route(entrance));
    let most = if is_route(entrance) { MAX_ROUTES_PER_SERVICE } else { MAX_FINDINGS_PER_SERVICE };
    unanswered.len() < MAX_FINDINGS && alike.count() < most
}

/// One way by which clients reach a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entrance {
    pub service: ServiceName,
    pub version: Version,
    pub kind: EntranceKind,
    /// The node that takes the connection.
    pub node: NodeId,
    pub host: String,
    pub port: u16,
}

/// A failure of an earlier kind explains those of the later ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntranceKind {
    /// The instance's address in the catalogue.
    Port,
    FloatingAddress,
    /// Another address of the host. A firewall may close it on purpose, so it counts only once it has answered.
    OtherAddress,
    /// A request over HTTPS through a front.
    Route {
        front: ServiceName,
        name: String,
        path: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoAnswer {
    Refused,
    NoRoute,
    Timeout,
    /// The connection was accepted, and ended without a response.
    Closed,
    /// An HTTP status that reports a failure of the server.
    Status(u16),
}

/// Whether the certificate that came with an answer leads to an authority that the prober's host trusts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateTrust {
    /// There was no certificate, or its dates or its name are wrong, which the front's own node reports.
    NotJudged,
    Trusted,
    Untrusted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedName {
    pub name: String,
    /// The node of the front that serves the certificate.
    pub node: NodeId,
    /// Visitors may trust a private authority that the hosts do not know, so only a loss of trust is trouble.
    pub was_trusted: bool,
}

/// A link that is up, and yet does not carry everything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathTrouble {
    pub to: NodeId,
    pub segment: Segment,
    pub fault: PathFault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathFault {
    Loss {
        percent: u8,
    },
    /// Packets of full size vanish, and those of this many bytes arrive.
    LargePackets {
        working_mtu: u16,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessNeed {
    Port(u16),
    Program(String),
    Account(String),
}

impl ProcessNeed {
    pub fn describe_lack(&self) -> String {
        match self {
            Self::Port(number) => format!("another program uses port {number}/tcp there"),
            Self::Program(name) => format!("the program {name} is missing there"),
            Self::Account(name) => format!("the account {name} is missing there"),
        }
    }
}

/// A node that would take an instance over, and could not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfitStandby {
    pub slot: SlotId,
    pub node: NodeId,
    /// This and the remedy are only for display.
    pub obstacle: String,
    pub remedy: String,
}
