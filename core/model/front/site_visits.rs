//! What the visitors of one host name have got from one front. It is the evidence for the verdict on that name, and it
//! travels in each heartbeat, so every list has a limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pages::MAX_PAGE_BYTES;
use crate::text::clean_line;
use crate::units::{Millis, WallMs};

pub const SLICE_LENGTH: Millis = Millis(10_000);
/// Only slices with requests are kept. They cover over two minutes of a busy site, and hours of a quiet one.
pub const MAX_SLICES: usize = 14;
/// Failures that are further apart than this have nothing to do with each other.
pub const LONGEST_FAILURE_GAP: Millis = Millis(2 * 3_600_000);
pub(super) const MAX_FAILING_PAGES: usize = 4;
const MAX_FAILING_CLIENTS: usize = 4;

/// The visits of each host in a service's label `host`.
pub type VisitsByHost = BTreeMap<String, SiteVisits>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SiteVisits {
    /// Oldest first.
    pub slices: Vec<VisitSlice>,
    /// When a visitor last got a good answer.
    pub last_answer: Option<WallMs>,
    /// When a request last failed that no client can have provoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_confirmed: Option<WallMs>,
    /// The pages that have worked before, and fail most.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_pages: Vec<FailingPage>,
}

/// The requests of ten seconds. Errors on pages that have never worked are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VisitSlice {
    /// The start of these seconds.
    pub at: WallMs,
    pub answered: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures: Option<SliceFailures>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SliceFailures {
    pub from: WallMs,
    pub until: WallMs,
    pub count: u64,
    /// How many of them no client can have provoked.
    pub confirmed: u64,
    /// How many of them ended because the visitor gave up.
    pub hung: u64,
    /// The failures of the first few clients, by a short hash of their address. An address that all visitors share is
    /// no client.
    pub clients: Vec<(u16, u64)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailingPage {
    /// Such as `GET /orders/*`.
    pub page: String,
    pub failed: u64,
    /// The last failure.
    pub until: WallMs,
    /// The failures since the page last worked. Those of a single client count once, and so do those between which the
    /// site gave no answer at all.
    pub in_a_row: u64,
    /// The first of those.
    pub broken_since: WallMs,
}

impl SliceFailures {
    pub fn add(&mut self, other: &Self) {
        self.from = self.from.min(other.from);
        self.until = self.until.max(other.until);
        self.count = self.count.saturating_add(other.count);
        self.confirmed = self.confirmed.saturating_add(other.confirmed);
        self.hung = self.hung.saturating_add(other.hung);
        for (client, count) in &other.clients {
            match self.clients.iter_mut().find(|(known, _)| known == client) {
                Some((_, known)) => *known = known.saturating_add(*count),
                None => self.clients.push((*client, *count)),
            }
        }
        self.clients.sort_by_key(|(_, count)| Reverse(*count));
        self.clients.truncate(MAX_FAILING_CLIENTS);
    }
}

impl VisitSlice {
    pub fn count_failed(&self) -> u64 {
        self.failures.as_ref().map_or(0, |failures| failures.count)
    }

    pub fn count_all(&self) -> u64 {
        self.answered.saturating_add(self.count_failed())
    }
}

impl SiteVisits {
    /// Adds requests to the slice of their time.
    pub fn add_slice(&mut self, added: &VisitSlice) {
        let at = WallMs(added.at.0 - added.at.0 % SLICE_LENGTH.0);
        let position = self.slices.partition_point(|slice| slice.at < at);
        if self.slices.get(position).is_none_or(|slice| slice.at != at) {
            self.slices.insert(position, VisitSlice { at, ..VisitSlice::default() });
        }
        let slice = &mut self.slices[position];
        slice.answered = slice.answered.saturating_add(added.answered);
        match (&mut slice.failures, &added.failures) {
            (Some(known), Some(failures)) => known.add(failures),
            (known, failures) => *known = known.take().or_else(|| failures.clone()),
        }
        self.slices.drain(..self.slices.len().saturating_sub(MAX_SLICES));
    }

    /// Adds the visits of another front, or of another process of this one.
    pub fn add_visits(&mut self, other: &Self) {
        other.slices.iter().for_each(|slice| self.add_slice(slice));
        self.last_answer = self.last_answer.max(other.last_answer);
        self.last_confirmed = self.last_confirmed.max(other.last_confirmed);
        for added in &other.failing_pages {
            let Some(known) = self.failing_pages.iter_mut().find(|known| known.page == added.page) else {
                self.failing_pages.push(added.clone());
                continue;
            };
            let (older, newer) = if added.until > known.until {
                (known.clone(), added.clone())
            } else {
                (added.clone(), known.clone())
            };
            // A front that has had no request for the page since, or whose process has ended, still takes it for broken.
            let is_continued = newer.in_a_row > 0 && older.in_a_row > 0 && older.until >= newer.broken_since;
            *known = FailingPage { failed: older.failed.saturating_add(newer.failed), ..newer };
            if is_continued {
                known.in_a_row = known.in_a_row.saturating_add(older.in_a_row);
                known.broken_since = known.broken_since.min(older.broken_since);
            }
        }
    }

    /// Drops what no verdict needs any more. Old answers matter only beside failures.
    pub(super) fn drop_outdated(&mut self, now: WallMs) {
        let last_failure = self.slices.iter().filter_map(|slice| Some(slice.failures.as_ref()?.until)).max();
        let has_failures = last_failure.is_some_and(|at| now.duration_since(at) <= LONGEST_FAILURE_GAP);
        if !has_failures {
            let kept = Millis(SLICE_LENGTH.0 * MAX_SLICES as u64);
            self.slices.retain(|slice| now.duration_since(slice.at) <= kept);
        }
        self.failing_pages.retain(|page| now.duration_since(page.until) <= LONGEST_FAILURE_GAP);
        self.failing_pages.sort_by_key(|page| Reverse(page.until));
        self.failing_pages.truncate(MAX_FAILING_PAGES);
    }

    /// Converts a front's times to the cluster's, and cuts off what no front can have reported. The front runs under
    /// another account.
    pub fn convert_from_front(&mut self, host_now: WallMs, cluster_now: WallMs) {
        let convert = |time: &mut WallMs| *time = convert_time((*time).min(host_now), host_now, cluster_now);
        let bound = |count: &mut u64| *count = (*count).min(u64::from(u32::MAX));
        self.slices.truncate(MAX_SLICES);
        self.failing_pages.truncate(MAX_FAILING_PAGES);
        self.last_answer.iter_mut().chain(&mut self.last_confirmed).for_each(convert);
        for slice in &mut self.slices {
            convert(&mut slice.at);
            bound(&mut slice.answered);
            slice.failures.take_if(|failures| failures.count == 0);
            let Some(failures) = &mut slice.failures else { continue };
            failures.clients.truncate(MAX_FAILING_CLIENTS);
            [&mut failures.from, &mut failures.until].into_iter().for_each(convert);
            [&mut failures.count, &mut failures.confirmed].into_iter().for_each(bound);
        }
        for page in &mut self.failing_pages {
            page.page = clean_line(&page.page).chars().take(MAX_PAGE_BYTES).collect();
            [&mut page.until, &mut page.broken_since].into_iter().for_each(convert);
        }
    }
}

/// Shifts by whole seconds, so that each reading gives the same time.
pub(super) fn convert_time(time: WallMs, host_now: WallMs, cluster_now: WallMs) -> WallMs {
    let offset = Millis((host_now.0.abs_diff(cluster_now.0) + 500) / 1_000 * 1_000);
    if host_now < cluster_now { time + offset } else { time - offset }
}
