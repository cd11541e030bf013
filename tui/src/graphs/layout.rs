//! The columns of a stack of charts. The cursor moves by them, so keys need them as well as drawing.

use crate::graphs::chart_set::GraphSubject;

/// The widths of the parts of a chart, from the left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChartColumns {
    /// 0 where the hosts are compared, because their names are written once for three charts.
    pub label: u16,
    /// The scale with its line.
    pub scale: u16,
    pub bars: u16,
}

impl ChartColumns {
    pub fn of(subject: &GraphSubject, width: u16) -> ChartColumns {
        if *subject == GraphSubject::Hosts {
            let third = (width - measure_host_names(width)) / 3;
            return ChartColumns { label: 0, scale: 6, bars: third.saturating_sub(7) };
        }
        ChartColumns { label: 11, scale: 9, bars: width.saturating_sub(21) }
    }

    /// The whole width, with one empty column at the right.
    pub fn total(self) -> u16 {
        self.label + self.scale + self.bars + 1
    }
}

pub(crate) fn measure_host_names(width: u16) -> u16 {
    (width / 5).min(22)
}
