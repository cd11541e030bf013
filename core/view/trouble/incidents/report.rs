//! Incidents as people and scripts read them. Scripts rely on the field names.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_state::describe_lost_writes;
use serde::Serialize;

use super::consequences::{LostWrites, RecordedChange};
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::spans::{TimeSpan, subtract_spans, unite_spans};
use crate::wording::phrases::{format_count, join_some};
use crate::wording::table_cells::{format_duration, format_time};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct IncidentList {
    /// Newest first.
    pub items: Vec<IncidentReport>,
    pub availability: BTreeMap<ServiceName, ServiceAvailability>,
    /// The spans that add up to each service's `down_ms`, oldest first. Some are too short to be listed as incidents.
    pub downtime: BTreeMap<ServiceName, Vec<TimeSpan>>,
    pub recorded_since: Option<WallMs>,
    /// The nodes that were asked for their records in vain.
    pub missing_nodes: Vec<NodeId>,
}

/// The problems that share a cause, from the first one's start to the last one's end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IncidentReport {
    pub cause: String,
    pub kind: ProblemKind,
    #[serde(flatten)]
    pub span: TimeSpan,
    pub ongoing: bool,
    /// Services come last, the one with the longest downtime first.
    pub affected: Vec<AffectedSubject>,
    /// When no node with a quorum observed the cluster, and the nodes' records do not say why.
    pub unknown: Vec<TimeSpan>,
    pub lost_writes: Vec<LostWrites>,
    pub changes: Vec<RecordedChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AffectedSubject {
    pub subject: ProblemSubject,
    pub down_ms: Millis,
    pub down: Vec<TimeSpan>,
    /// For how long it ran, but its visitors or the probes got no answer, or its database blocked or refused clients.
    pub unanswered_ms: Millis,
    pub unanswered: Vec<TimeSpan>,
    /// How many requests through the fronts got a status from 500 to 599.
    pub failed_requests: u64,
    /// When it kept running on a node that the cluster could not reach. Whether its clients could is unknown.
    pub cut_off: Vec<TimeSpan>,
    /// When it had any other problem.
    pub degraded: Vec<TimeSpan>,
}

/// Covers the last 30 days, or the life of a younger service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ServiceAvailability {
    /// Includes the downtime.
    pub known_ms: Millis,
    /// Includes the time in which requests failed.
    pub down_ms: Millis,
    pub unknown_ms: Millis,
}

impl IncidentList {
    /// Returns the part of a service's downtime that none of the listed incidents reports.
    pub fn measure_unlisted_downtime(&self, name: &ServiceName) -> Millis {
        let rows =
            self.items.iter().flat_map(|report| &report.affected).filter(|row| row.service() == Some(name));
        let listed = unite_spans(rows.flat_map(|row| row.down.iter().chain(&row.unanswered)).copied());
        let all = self.downtime.get(name).map_or(&[][..], Vec::as_slice);
        Millis(subtract_spans(all, &listed).iter().map(|span| span.length().0).sum())
    }
}

impl ServiceAvailability {
    pub fn measure_period(&self) -> Millis {
        self.known_ms + self.unknown_ms
    }

    /// Words the available share of the period, unless that is empty. It is rounded down, so that no outage reads as 100 %.
    pub fn describe_share(&self) -> Option<String> {
        let share = ((self.known_ms - self.down_ms).0 * 100_000).checked_div(self.measure_period().0)?;
        let bound = if self.unknown_ms.0 > 0 { "at least " } else { "" };
        Some(format!("{bound}{}.{:03} %", share / 1_000, share % 1_000))
    }
}

impl AffectedSubject {
    pub fn service(&self) -> Option<&ServiceName> {
        if let ProblemSubject::Service(name) = &self.subject { Some(name) } else { None }
    }

    pub fn name(&self) -> String {
        match &self.subject {
            ProblemSubject::Cluster => "cluster".to_owned(),
            ProblemSubject::Links => "links".to_owned(),
            ProblemSubject::Node(node) => node.to_string(),
            ProblemSubject::Service(name) | ProblemSubject::Job(name) => name.to_string(),
            ProblemSubject::Instance(slot) => clean_line(slot),
            ProblemSubject::Operation(id) => id.to_string(),
        }
    }

    pub fn describe_state(&self) -> String {
        let describe = |(words, spans): (&str, &Vec<TimeSpan>)| {
            let total: u64 = spans.iter().map(|span| span.length().0).sum();
            (total > 0).then(|| format!("{words} {}", format_duration(total)))
        };
        let absent = if self.service().is_some() { "down" } else { "away" };
        let failing = if self.failed_requests > 0 { "failed requests for" } else { "did not answer for" };
        let states = [(absent, &self.down), (failing, &self.unanswered), ("ran cut off for", &self.cut_off)];
        let parts: Vec<String> = states.into_iter().filter_map(describe).collect();
        let state = if parts.is_empty() { "degraded".to_owned() } else { parts.join(" + ") };
        if self.failed_requests == 0 {
            return state;
        }
        format!("{state} ({} failed)", format_count(self.failed_requests as usize, "request", "requests"))
    }
}

impl LostWrites {
    pub fn describe(&self) -> String {
        if self.started_empty {
            return format!("{} started without its data", self.instance);
        }
        let verb = if self.lost_ms.is_some() { "lost" } else { "may have lost" };
        format!("{} {verb} {}", self.instance, describe_lost_writes(self.lost_ms))
    }
}

impl RecordedChange {
    pub fn describe(&self) -> String {
        self.by.as_ref().map_or_else(|| self.what.clone(), |by| format!("{by}: {}", self.what))
    }
}

impl IncidentReport {
    pub fn describe_length(&self) -> String {
        if self.ongoing { "ongoing".to_owned() } else { format_duration(self.span.length().0) }
    }

    /// Lists the services that were down or did not answer, the longest first.
    pub fn list_outages(&self) -> impl Iterator<Item = &AffectedSubject> {
        let services = self.affected.iter().filter(|row| row.service().is_some());
        services.filter(|row| !row.down.is_empty() || row.unanswered_ms > Millis(0))
    }

    /// Sums up the cost in a line. Lost writes come first, because the line may be cut off.
    pub fn describe_impact(&self) -> String {
        let mut services: Vec<&AffectedSubject> = self.list_outages().collect();
        if services.is_empty() {
            services.extend(self.affected.iter().filter(|row| row.service().is_some()));
        }
        let mut parts = vec![
            join_some(self.lost_writes.iter().map(LostWrites::describe)),
            join_some(services.iter().map(|row| format!("{} {}", row.name(), row.describe_state()))),
        ];
        parts.retain(|part| !part.is_empty());
        if !self.unknown.is_empty() {
            parts.push(format!("{} unknown", format_duration(self.span.measure_cover(&self.unknown).0)));
        }
        if parts.is_empty() { "no downtime seen".to_owned() } else { parts.join("; ") }
    }

    pub fn to_markdown(&self) -> String {
        let mut lines = vec![
            format!("# Incident of {}\n", format_time(self.span.from.0)),
            format!("- Cause: {}", quote_as_code(&self.cause)),
            format!("- Duration: {}", self.describe_length()),
        ];
        if !self.ongoing {
            lines.push(format!("- End: {}", format_time(self.span.until.0)));
        }
        lines.extend(self.unknown.iter().map(|gap| {
            format!(
                "- Unknown: nothing was observed for {} from {}",
                format_duration(gap.length().0),
                format_time(gap.from.0)
            )
        }));
        lines.push("\n## Impact\n".to_owned());
        lines.extend(self.lost_writes.iter().map(|loss| format!("- {}", quote_as_code(&loss.describe()))));
        lines.extend(
            self.affected
                .iter()
                .map(|row| format!("- {}: {}", quote_as_code(&row.name()), row.describe_state())),
        );
        if !self.changes.is_empty() {
            lines.push("\n## Who did what\n".to_owned());
        }
        for change in &self.changes {
            lines.push(format!("- {} {}", format_time(change.at.0), quote_as_code(&change.describe())));
        }
        lines.join("\n") + "\n"
    }
}

/// Only a code span also keeps addresses and mentions from becoming links.
fn quote_as_code(text: &str) -> String {
    let longest_run = text.split(|c: char| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest_run + 1);
    let padding = if longest_run > 0 { " " } else { "" };
    format!("{fence}{padding}{}{padding}{fence}", clean_line(text))
}
