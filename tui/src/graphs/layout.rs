//! The columns of a stack of charts. The cursor moves by them, so keys need them as well as drawing.

use crate::graphs::chart_set::GraphSubject;

/// The widths of the parts of a chart, from the left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChartColumns {
    /// 0 where the hosts are compared, because their names are written once for three charts.
    pub label: u16,
    /// The newest value, or that at the cursor.
    pub figure: u16,
    pub bars: u16,
    /// The scale with its line. Where the hosts are compared, it is in their heading.
    pub scale: u16,
}

impl ChartColumns {
    pub fn of(subject: &GraphSubject, width: u16) -> ChartColumns {
        if *subject == GraphSubject::Hosts {
            let third = (width - measure_host_names(width)) / 3;
            return ChartColumns { label: 0, figure: 6, bars: third.saturating_sub(8), scale: 1 };
        }
        ChartColumns { label: 11, figure: 9, bars: width.saturating_sub(29), scale: 8 }
    }

    /// The whole width, with one empty column at the right.
    pub fn total(self) -> u16 {
        self.label + self.figure + self.bars + self.scale + 1
    }
}

pub(crate) fn measure_host_names(width: u16) -> u16 {
    (width / 6).min(22)
}
