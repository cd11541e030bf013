//! Adds up the downtime of each service, and the time of which nothing is known.

use std::collections::BTreeMap;

use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};

use super::record::TroubleRecord;
use super::report::{AffectedSubject, IncidentReport, ServiceAvailability};
use crate::trouble::spans::{TimeSpan, subtract_spans, unite_spans};

const AVAILABILITY_WINDOW: Millis = Millis(30 * 86_400_000);

pub(super) fn list_first_runs(records: &[TroubleRecord]) -> BTreeMap<&ServiceName, WallMs> {
    let mut first_seen: BTreeMap<&ServiceName, WallMs> = BTreeMap::new();
    for (name, at) in records.iter().flat_map(|record| &record.services) {
        let first = first_seen.entry(name).or_insert(*at);
        *first = (*first).min(*at);
    }
    first_seen
}

/// Returns the totals, and the spans of the downtime. `watched` is when a quorum or the service's visitors saw it.
pub(super) fn measure_availability(
    name: &ServiceName,
    first_seen: WallMs,
    records: &[TroubleRecord],
    reports: &[&IncidentReport],
    watched: &[TimeSpan],
) -> (ServiceAvailability, Vec<TimeSpan>) {
    let until = records.iter().map(|record| record.until).max().unwrap_or_default();
    let window = TimeSpan { from: first_seen.max(until - AVAILABILITY_WINDOW), until };
    let rows: Vec<&AffectedSubject> = reports
        .iter()
        .flat_map(|report| &report.affected)
        .filter(|row| row.service() == Some(name))
        .collect();
    let down = unite_spans(rows.iter().flat_map(|row| row.down.iter().chain(&row.unanswered)).copied());
    let forgotten = records.iter().filter_map(|record| record.visits.forgotten.get(name));
    let forgotten = forgotten.map(|&until| TimeSpan { from: WallMs(0), until });
    let doubtful = unite_spans(rows.iter().flat_map(|row| &row.cut_off).copied().chain(forgotten));
    let seen = subtract_spans(watched, &doubtful);
    let known_ms = window.measure_cover(&unite_spans(seen.iter().chain(&down).copied()));
    let down_ms = window.measure_cover(&down);
    let totals = ServiceAvailability { known_ms, down_ms, unknown_ms: window.length() - known_ms };
    (totals, window.list_overlaps(&down))
}
