//! The query of a graph, and its answer.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::marks::TrendMark;

/// The step of a record that is only minutes old, and so has too few whole minutes for a graph.
pub const DETAIL_STEP: Millis = Millis(5_000);
/// A query for an hour gets that step only if it allows this many points.
pub const DETAIL_POINTS: u32 = 720;

/// The length of a graph's axis of time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrendSpan {
    Hour,
    #[default]
    Day,
    Week,
}

impl TrendSpan {
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    pub const fn length(self) -> Millis {
        match self {
            Self::Hour => Millis(3_600_000),
            Self::Day => Millis(86_400_000),
            Self::Week => Millis(604_800_000),
        }
    }

    /// The usual time between two points. Blocks store their sums in these steps.
    pub const fn step(self) -> Millis {
        match self {
            Self::Hour => Millis(60_000),
            Self::Day => Millis(300_000),
            Self::Week => Millis(1_800_000),
        }
    }

    pub const fn label(self) -> &'static str {
        match self {
            Self::Hour => "1 h",
            Self::Day => "24 h",
            Self::Week => "7 d",
        }
    }
}

/// The sum of some services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrendSubject {
    /// The key of the sum in the answer.
    pub name: String,
    pub services: Vec<ServiceName>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrendQuery {
    pub span: TrendSpan,
    /// The end of the span. The default is now.
    pub until: Option<WallMs>,
    /// The most points of a series; the step is widened to fit. 0 keeps the span's own step.
    pub points: u32,
    pub subjects: Vec<TrendSubject>,
    pub nodes: Vec<NodeId>,
}

/// Series of equal length. A point is missing where nothing was recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Trends {
    /// The start of the first point, which is a multiple of the step.
    pub from: WallMs,
    pub step_ms: u64,
    pub subjects: BTreeMap<String, Vec<Option<ServicePoint>>>,
    pub nodes: BTreeMap<NodeId, Vec<Option<HostPoint>>>,
    /// The deploys of the query's services, or all deploys if the query names nodes. Oldest first.
    #[serde(deserialize_with = "crate::marks::read_known_marks")]
    pub marks: Vec<TrendMark>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServicePoint {
    /// The recorded time in this point. Divide by it to get rates.
    pub seconds: u32,
    pub requests: u64,
    /// The requests that were answered with a status from 500 to 599.
    pub errors: u64,
    /// The 95th percentile of the response time, interpolated in a histogram.
    pub p95_ms: Option<u32>,
    /// The mean use of processors, in thousandths of a core. It is missing if no node has measured an instance.
    pub cpu: Option<u32>,
    /// In MiB: the peak on one host, or the highest mean of all hosts together if that is more. It is missing with `cpu`.
    pub memory: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostPoint {
    /// The mean use of all processors.
    pub cpu_percent: u8,
    /// The peak use of memory.
    pub memory_percent: u8,
    /// The peak use of the fullest file system that the node watches.
    pub disk_used_mib: u64,
    pub disk_size_mib: u64,
}
