//! Arithmetic on spans of the cluster's time.

use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TimeSpan {
    pub from: WallMs,
    pub until: WallMs,
}

impl TimeSpan {
    pub fn length(self) -> Millis {
        self.until.duration_since(self.from)
    }

    /// True if the spans overlap, or at most `gap` lies between them.
    pub fn is_near(self, other: Self, gap: Millis) -> bool {
        self.from.duration_since(other.until) <= gap && other.from.duration_since(self.until) <= gap
    }

    /// True if the spans do more than touch.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.from < other.until && other.from < self.until
    }

    /// Returns the parts of this span that the others cover. They must be sorted.
    pub(crate) fn list_overlaps(self, others: &[Self]) -> Vec<Self> {
        self.list_gaps(&self.list_gaps(others))
    }

    /// Returns how much of this span the others cover. They must not overlap one another.
    pub(crate) fn measure_cover(self, others: &[Self]) -> Millis {
        let overlap = |other: &Self| self.until.min(other.until).duration_since(self.from.max(other.from)).0;
        Millis(others.iter().map(overlap).sum())
    }

    /// Returns the parts of this span that the others leave open. They must be sorted.
    pub(crate) fn list_gaps(self, others: &[Self]) -> Vec<Self> {
        let mut gaps = Vec::new();
        let mut from = self.from;
        for other in others {
            gaps.push(Self { from, until: other.from.min(self.until) });
            from = from.max(other.until);
        }
        gaps.push(Self { from, until: self.until });
        gaps.retain(|gap| gap.from < gap.until);
        gaps
    }
}

/// Returns the parts of the spans that the others leave open. The others must be sorted.
pub(crate) fn subtract_spans(spans: &[TimeSpan], others: &[TimeSpan]) -> Vec<TimeSpan> {
    spans.iter().flat_map(|span| span.list_gaps(others)).collect()
}

/// Sorts spans, and joins those that overlap.
pub(crate) fn unite_spans(spans: impl Iterator<Item = TimeSpan>) -> Vec<TimeSpan> {
    let mut sorted: Vec<TimeSpan> = spans.collect();
    sorted.sort_unstable();
    let mut united: Vec<TimeSpan> = Vec::new();
    for span in sorted {
        match united.last_mut() {
            Some(last) if span.from <= last.until => last.until = last.until.max(span.until),
            _ => united.push(span),
        }
    }
    united
}
