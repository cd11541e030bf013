//! Compares the time before each release with the time after it.

use quorate_paint::chart::WHOLE_SHARE;
use quorate_paint::theme::TextRole;
use quorate_trends::{ServicePoint, TrendMark};

use crate::graphs::chart_set::{ChartSet, count_traffic, has_failed, share_of};

/// The most points that count on each side of a release.
const COMPARED_POINTS: usize = 12;
/// With fewer requests on a side, a difference may be chance.
const MIN_REQUESTS: u64 = 20;
const MIN_SLOWDOWN_MS: u64 = 20;
const MIN_ERROR_RISE: u64 = WHOLE_SHARE / 200;

#[derive(Debug, Clone, Copy)]
pub(crate) struct PeriodFigures {
    requests: u64,
    /// The median of the points' p95, weighted by their requests. Percentiles cannot be added up.
    pub p95_ms: Option<u64>,
    pub error_share: Option<u64>,
    pub memory_mib: Option<u64>,
}

impl PeriodFigures {
    fn of(points: &[Option<ServicePoint>]) -> PeriodFigures {
        let (requests, errors) = count_traffic(points);
        let mut times: Vec<(u32, u64)> =
            points.iter().flatten().filter_map(|point| Some((point.p95_ms?, point.requests))).collect();
        times.sort_unstable();
        let mut counted = 0_u64;
        let median = times.into_iter().find(|(_, weight)| {
            counted = counted.saturating_add(*weight);
            counted > requests / 2
        });
        PeriodFigures {
            requests,
            p95_ms: median.map(|(ms, _)| u64::from(ms)),
            error_share: (requests > 0).then(|| share_of(errors, requests)),
            memory_mib: points.iter().flatten().filter_map(|point| point.memory.map(u64::from)).max(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ReleaseEffect<'a> {
    pub mark: &'a TrendMark,
    pub before: PeriodFigures,
    pub after: PeriodFigures,
}

/// What changed with a release, the most noteworthy first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EffectVerdict {
    Slower,
    MoreErrors,
    Failed,
    Faster,
    FewerErrors,
    Unremarkable,
}

impl EffectVerdict {
    pub fn describe(self) -> (&'static str, TextRole) {
        match self {
            Self::Slower => ("slower", TextRole::Warning),
            Self::MoreErrors => ("more errors", TextRole::Warning),
            Self::Failed => ("failed", TextRole::Critical),
            Self::Faster => ("faster", TextRole::Ok),
            Self::FewerErrors => ("fewer errors", TextRole::Ok),
            Self::Unremarkable => ("", TextRole::Base),
        }
    }
}

impl ReleaseEffect<'_> {
    pub fn judge(&self) -> EffectVerdict {
        let has_risen = |from: Option<u64>, to: Option<u64>, least: u64| {
            self.before.requests.min(self.after.requests) >= MIN_REQUESTS
                && from.zip(to).is_some_and(|(from, to)| to >= from + least.max(from / 2))
        };
        if has_failed(self.mark) {
            EffectVerdict::Failed
        } else if has_risen(self.before.p95_ms, self.after.p95_ms, MIN_SLOWDOWN_MS) {
            EffectVerdict::Slower
        } else if has_risen(self.before.error_share, self.after.error_share, MIN_ERROR_RISE) {
            EffectVerdict::MoreErrors
        } else if has_risen(self.after.p95_ms, self.before.p95_ms, MIN_SLOWDOWN_MS) {
            EffectVerdict::Faster
        } else if has_risen(self.after.error_share, self.before.error_share, MIN_ERROR_RISE) {
            EffectVerdict::FewerErrors
        } else {
            EffectVerdict::Unremarkable
        }
    }
}

/// Lists the releases on the axis, newest first. A side ends at the neighbouring release, and the point of a release
/// counts for neither side, because it mixes both.
pub(crate) fn list_effects(set: &ChartSet) -> Vec<ReleaseEffect<'_>> {
    if set.window.subject.is_about_hosts() {
        return Vec::new();
    }
    let placed: Vec<(usize, &TrendMark)> =
        set.marks.iter().filter_map(|mark| Some((set.axis.point_at(mark.at)?, mark))).collect();
    let figures = |from: usize, to: usize| PeriodFigures::of(set.points.get(from..to).unwrap_or_default());
    let effects = placed.iter().enumerate().rev().map(|(index, &(point, mark))| {
        let earliest = placed[..index].last().map_or(0, |(previous, _)| previous + 1);
        let latest = placed.get(index + 1).map_or(set.points.len(), |(next, _)| *next);
        ReleaseEffect {
            mark,
            before: figures(earliest.max(point.saturating_sub(COMPARED_POINTS)), point),
            after: figures(point + 1, latest.min(point + 1 + COMPARED_POINTS)),
        }
    });
    effects.collect()
}
