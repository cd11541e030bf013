//! Shares the rows of a screen among panes that stand one above the other. The most important panes get theirs first.

/// The rows that a pane requests, with its rule: the minimum that is useful, and the maximum that it can fill.
#[derive(Debug, Clone, Copy)]
pub struct PaneRows {
    pub least: u16,
    pub most: u16,
}

impl PaneRows {
    pub const NONE: PaneRows = PaneRows::exactly(0);

    pub const fn exactly(rows: u16) -> PaneRows {
        PaneRows { least: rows, most: rows }
    }

    /// The request of a table with `count` rows, of which `least` are useful and `most` are wanted. An empty table
    /// requests nothing.
    pub fn for_table(count: u16, least: u16, most: u16) -> PaneRows {
        if count == 0 {
            return PaneRows::NONE;
        }
        PaneRows { least: count.min(least) + 2, most: count.min(most).saturating_add(2) }
    }

    /// Like `for_table`, for a table that has no header in a pane of up to four rows.
    pub fn for_plain_table(count: u16, least: u16, most: u16) -> PaneRows {
        let with_frame = |rows: u16| rows.saturating_add(if rows > 3 { 2 } else { 1 });
        if count == 0 {
            return PaneRows::NONE;
        }
        PaneRows { least: with_frame(count.min(least)), most: with_frame(count.min(most)) }
    }
}

/// Allots each pane its minimum in order, then distributes the remaining rows in the same order.
pub fn share_rows(requests: &[PaneRows], height: u16) -> Vec<u16> {
    let mut left = height;
    let mut allotted: Vec<u16> = requests
        .iter()
        .map(|request| {
            // A pane is useless without room for a rule and one row.
            let take = if left >= request.least.min(2) { request.least.min(left) } else { 0 };
            left -= take;
            take
        })
        .collect();
    for (allotted, request) in allotted.iter_mut().zip(requests) {
        if *allotted > 0 {
            let more = request.most.saturating_sub(*allotted).min(left);
            *allotted += more;
            left -= more;
        }
    }
    allotted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_go_to_the_most_important_first_and_never_beyond_the_screen() {
        let claims = [
            PaneRows { least: 6, most: 12 },
            PaneRows { least: 7, most: 30 },
            PaneRows { least: 4, most: 90 },
        ];
        assert_eq!(share_rows(&claims, 100), [12, 30, 58]);
        assert_eq!(share_rows(&claims, 20), [9, 7, 4]);
        assert_eq!(share_rows(&claims, 7), [7, 0, 0]);
        for height in 0..60 {
            assert!(share_rows(&claims, height).iter().sum::<u16>() <= height);
        }
    }
}
