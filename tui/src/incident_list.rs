//! The past incidents that the cockpit has fetched: their rows, and what other screens say of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::units::Millis;
use quorate_paint::format;
use quorate_view::incidents::{IncidentList, IncidentReport};
use quorate_view::table_cells::format_duration;

use crate::app::App;
use crate::commands::UiCommand;
use crate::location::ScreenId;
use crate::morning_text::count_deploys;
use crate::msg::CockpitRequest;
use crate::places::{Place, PlaceRow, PlaceValue};
use crate::rows::TableRow;

/// How often the incidents are fetched for screens that only sum them up.
const SUMMARY_INTERVAL_MS: u64 = 60_000;
const DAY: Millis = Millis(86_400_000);
const DOWNTIME_WIDTH: usize = 20;

/// Names the longest outage, and counts the others. The timeline has them all.
fn summarize_downtime(report: &IncidentReport) -> String {
    let mut outages = report.list_outages();
    let Some(worst) = outages.next() else {
        return if report.unknown.is_empty() { "none" } else { "unknown" }.to_owned();
    };
    let time = format_duration((worst.down_ms + worst.unanswered_ms).0);
    match outages.count() {
        0 => format!("{time} {}", worst.name()),
        others => format!("{time} {} +{others}", worst.name()),
    }
}

impl App {
    pub(crate) fn ask_for_incidents(&mut self) -> Option<CockpitRequest> {
        let is_shown = self.view.is_some()
            && matches!(self.location.screen, ScreenId::Overview | ScreenId::Service(_) | ScreenId::Graphs);
        if !is_shown || self.now_ms < self.queries.incidents_due_ms || self.explain_detached().is_some() {
            return None;
        }
        self.queries.incidents_due_ms = self.now_ms + SUMMARY_INTERVAL_MS;
        Some(CockpitRequest::List(Place::Incidents))
    }

    pub(crate) fn receive_incidents(&mut self, outcome: Result<Arc<IncidentList>, String>) {
        let rows = match &outcome {
            Ok(list) => Ok(list.items.iter().map(|report| self.build_incident_row(report)).collect()),
            Err(why) => Err(why.clone()),
        };
        if !self.frozen {
            self.queries.incidents = outcome.unwrap_or_default();
        }
        self.receive_place(Place::Incidents, rows, false);
    }

    fn build_incident_row(&self, report: &IncidentReport) -> PlaceRow {
        let glyphs = self.theme.glyphs;
        let labels = self.names.labels(glyphs);
        let downtime = labels.fit_prose(&summarize_downtime(report), DOWNTIME_WIDTH);
        let width = usize::from(self.size.0).saturating_sub(36 + DOWNTIME_WIDTH).max(20);
        let loss = if report.lost_writes.is_empty() { "" } else { "data loss: " };
        let cause = labels.fit_prose(&format!("{loss}{}", format::clean(&report.cause)), width);
        PlaceRow::new([
            PlaceValue::Time(report.span.from),
            report.describe_length().into(),
            downtime.into(),
            cause.into(),
        ])
        .keyed_by(4)
        .warn_if(report.ongoing)
    }

    pub(crate) fn selected_incident(&self) -> Option<&IncidentReport> {
        if self.location.screen != ScreenId::Place(Place::Incidents) || self.named_subject.is_some() {
            return None;
        }
        let table = self.focused_table()?;
        let TableRow::Place(selected) = table.current_row()? else { return None };
        let position = table.fetched.iter().flatten().flatten().position(|row| row == selected)?;
        self.queries.incidents.items.get(position)
    }

    /// Words the incidents that ended in the last day for Home, the longest wording first. The status lines have the others.
    pub(crate) fn summarize_last_day(&self) -> Option<Vec<String>> {
        let now = self.view.as_ref().filter(|_| self.is_home() && self.past.is_none())?.at;
        let all = self.queries.incidents.items.iter();
        let recent: Vec<_> =
            all.filter(|report| !report.ongoing && now.duration_since(report.span.until) < DAY).collect();
        if recent.is_empty() {
            return None;
        }
        let mut downtimes: BTreeMap<&ServiceName, u64> = BTreeMap::new();
        for row in recent.iter().flat_map(|report| report.list_outages()) {
            *downtimes.entry(row.service()?).or_default() += (row.down_ms + row.unanswered_ms).0;
        }
        let worst = downtimes.into_iter().max_by_key(|(_, ms)| *ms);
        let outage = worst
            .map(|(name, ms)| format!(", {name} unavailable for {}", format_duration(ms)))
            .unwrap_or_default();
        let loss = if recent.iter().all(|report| report.lost_writes.is_empty()) { "" } else { ", data loss" };
        let start = format!("{}{loss}", format::count_noun(recent.len(), "incident"));
        let key = self.keymap.name_key(UiCommand::Incidents);
        Some(vec![
            format!("{start}{outage} (press {key})"),
            format!("{start}{outage}"),
            format!("{start} (press {key})"),
            start,
        ])
    }

    /// Words the deploys and incidents of the last day for Home, as far as they are known. The longest wording is first.
    pub(crate) fn word_since_yesterday(&self) -> Vec<String> {
        if !self.is_home() || self.past.is_some() {
            return Vec::new();
        }
        let list = &self.queries.incidents;
        let is_quiet = list.recorded_since.is_some() && list.items.iter().all(|report| !report.ongoing);
        let incidents =
            self.summarize_last_day().or_else(|| is_quiet.then(|| vec!["no incident".to_owned()]));
        let parts: Vec<String> = match (count_deploys(&self.outlook.morning), incidents) {
            (Some(deploys), Some(forms)) => forms.iter().map(|form| format!("{deploys}, {form}")).collect(),
            (deploys, forms) => forms.unwrap_or_else(|| Vec::from_iter(deploys)),
        };
        parts.iter().map(|part| format!("Since yesterday: {part}.")).collect()
    }

    pub(crate) fn describe_availability(&self, service: &ServiceName) -> Option<String> {
        let times = self.queries.incidents.availability.get(service).filter(|_| self.past.is_none())?;
        let period = format_duration(times.measure_period().0);
        let mut text = format!("30 days: {} available in {period}", times.describe_share()?);
        for (time, word) in [(times.down_ms, "down"), (times.unknown_ms, "unknown")] {
            if time.0 > 0 {
                text += &format!(", {} {word}", format_duration(time.0));
            }
        }
        Some(text)
    }
}
