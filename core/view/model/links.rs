//! Links and partitions as people and scripts see them. Scripts rely on the field names.

use quorate_model::ids::NodeId;
use quorate_model::reach::{LinkFault, LinkVerdictKind};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Who reaches whom.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LinksView {
    /// All segments.
    pub segments: Vec<String>,
    /// All directed pairs, as last reported by the probing node.
    pub rows: Vec<LinkRow>,
    /// The number of links omitted because there are too many to show. Working links are omitted first.
    pub left_out: u64,
    /// The arbiters, as last reported by each node. An arbiter is not a node, but should always answer probes.
    pub arbiters: Vec<ArbiterRow>,
    /// The sides of the partition, the side with a quorum first; a single side if there is no partition.
    pub sides: Vec<SideView>,
    /// The detector's verdicts, most severe first.
    pub verdicts: Vec<LinkVerdictView>,
}

/// One directed pair on one segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkRow {
    /// The probing node.
    pub from: NodeId,
    /// The probed node.
    pub to: NodeId,
    /// The network segment.
    pub segment: String,
    /// True if probes are answered.
    pub ok: bool,
    /// Why the last probe failed: `silent`, `refused`, `no_route`, `denied`.
    pub fault: Option<LinkFault>,
    /// The round-trip time.
    pub rtt_ms: Option<Rtt>,
    /// The percentage of the last hundred probes that were lost.
    pub loss: u8,
    /// The number of consecutive lost probes.
    pub misses: u32,
    /// How long ago a probe was last answered.
    pub last_good_ms: Option<u64>,
    /// How long ago anything arrived from the probed node, if probes are not answered.
    pub heard_ms: Option<u64>,
    /// How long probes have gone unanswered.
    pub down_ms: Option<u64>,
    /// How long ago the link failed or recovered, newest first.
    pub changes_ms: Vec<u64>,
    /// How old this report is.
    pub age_ms: u64,
    /// True if the viewing node probed this link, false if another node reported it.
    pub observed: bool,
}

/// One arbiter as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArbiterRow {
    /// The probing node.
    pub from: NodeId,
    /// Its name.
    pub name: String,
    /// True if the arbiter answers.
    pub ok: bool,
    /// The round-trip time.
    pub rtt_ms: Option<Rtt>,
    /// The percentage of the last hundred probes that were lost.
    pub loss: u8,
    /// How long ago it last answered.
    pub last_good_ms: Option<u64>,
    /// How old this report is.
    pub age_ms: u64,
    /// True if the viewing node probed the arbiter, false if another node reported the result.
    pub observed: bool,
}

/// Nodes that reach one another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SideView {
    /// `A`, `B`, ...
    pub name: String,
    /// The nodes on this side.
    pub nodes: Vec<NodeId>,
    /// The number of voters on this side.
    pub voters: u32,
    /// The number of voters in the cluster.
    pub voters_total: u32,
    /// True if this side has a quorum. For a side that is not the viewer's, it means that the side has enough voters.
    pub quorum: bool,
    /// The leader according to this side's last reports.
    pub leader: Option<NodeId>,
    /// The Raft term according to this side's last reports.
    pub term: Option<u64>,
    /// True if the viewing node is on this side.
    pub mine: bool,
    /// True if the viewing node observes this side, false if the side is inferred.
    pub observed: bool,
    /// How long ago the viewing node last received a report from any node on this side.
    pub heard_ms: Option<u64>,
}

/// A verdict of the detector about the links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkVerdictView {
    pub kind: LinkVerdictKind,
    /// The affected segment, if the verdict is about one segment.
    pub segment: Option<String>,
    /// The nodes on each side.
    pub sides: Vec<Vec<NodeId>>,
    /// The observations that support the verdict.
    pub evidence: Vec<String>,
    /// The nodes whose probes support the verdict.
    pub accusers: Vec<NodeId>,
    /// How long the verdict has held.
    pub since_ms: u64,
}

/// A round-trip time in microseconds. JSON shows it in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "f64")]
pub struct Rtt(pub u32);

impl Serialize for Rtt {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_f64(f64::from(self.0) / 1_000.0)
    }
}

impl<'de> Deserialize<'de> for Rtt {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let ms = f64::deserialize(from)?;
        Ok(Rtt((ms * 1_000.0).round().clamp(0.0, f64::from(u32::MAX)) as u32))
    }
}
