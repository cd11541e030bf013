//! The requests that the fronts have counted for a service, and their sentences.

use std::collections::BTreeMap;

use quorate_model::front::{HostTraffic, RESPONSE_BOUNDS_MS, RequestCounts};
use quorate_model::ids::NodeId;
use quorate_model::units::Millis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::phrases::format_count;

/// The requests for one service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrafficView {
    /// The sum of the hosts' totals. It falls when a host drops out of the view, so take differences for each host.
    pub total: RequestCounts,
    /// The sum over the hosts that are heard.
    pub last_minute: RequestCounts,
    /// The last report of each host at which requests came in.
    pub hosts: BTreeMap<NodeId, HostTraffic>,
}

impl TrafficView {
    pub fn describe_last_minute(&self) -> String {
        format!("In the last minute the front had {}.", describe_counts(&self.last_minute))
    }

    /// Returns the clauses for `why`.
    pub(crate) fn list_reasons(&self) -> [String; 2] {
        [
            format!("in the last minute the front had {}", describe_counts(&self.last_minute)),
            format!("in total the front has had {}", describe_counts(&self.total)),
        ]
    }
}

fn describe_counts(counts: &RequestCounts) -> String {
    if counts.requests == 0 {
        return "no requests".to_owned();
    }
    let mut parts = vec![format_count(counts.requests as usize, "request", "requests")];
    let outcomes = [
        (counts.application_failures, "failed in the application"),
        (counts.front_failures, "got no answer from the application"),
        (counts.abandoned, "ended because the visitor left"),
    ];
    parts.extend(
        outcomes.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")),
    );
    if counts.failures() == 0 && counts.abandoned == 0 {
        parts.push("none failed".to_owned());
    }
    let [.., longest] = RESPONSE_BOUNDS_MS;
    if let Some(bound) = counts.find_percentile(95) {
        parts.push(format!("95% took at most {bound}"));
    } else if counts.count_timed() > 0 {
        parts.push(format!("over 5% took longer than {}", Millis(longest)));
    }
    parts.join("; ")
}
