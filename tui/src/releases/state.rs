//! What the screen of releases remembers: the answers, the cursor, the marks and the output of a step.

use std::collections::VecDeque;

use quorate_model::ids::{GroupName, Revision, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::ReleaseFate;

use super::answers::{ListedRelease, ReleaseComparison, ReleaseList};
use crate::log_lines::{LogLine, ShownLine};

pub(crate) const MAX_OUTPUT_LINES: u32 = 500;

#[derive(Debug, Default)]
pub(crate) struct ReleaseBrowser {
    pub project: Option<GroupName>,
    pub list: Option<ReleaseList>,
    /// Why the last request for the list has failed.
    pub error: Option<String>,
    pub awaited_list: Option<u64>,
    /// When the list was last asked for, and the revision of the newest event at that time.
    pub asked: Option<(u64, Revision)>,
    /// `None` keeps the cursor on the newest release, so that a deploy is followed as soon as it begins.
    pub cursor: Option<u64>,
    /// At most two, in the order in which they were marked.
    pub marked: Vec<u64>,
    pub comparison: Option<AskedComparison>,
    pub output: Option<ReleaseOutput>,
}

#[derive(Debug)]
pub(crate) struct AskedComparison {
    pub pair: (u64, u64),
    pub request: u64,
    pub asked_ms: u64,
    pub answer: Option<Result<ReleaseComparison, String>>,
}

/// What one service has written during a release.
#[derive(Debug)]
pub(crate) struct ReleaseOutput {
    pub stream: u64,
    pub number: u64,
    pub service: ServiceName,
    pub since: WallMs,
    /// When the release was taken back. The earlier version then writes to the same log.
    pub until: Option<WallMs>,
    pub lines: VecDeque<ShownLine>,
    pub end_reason: Option<String>,
}

impl ReleaseOutput {
    pub fn append_lines(&mut self, lines: Vec<LogLine>, ended: Option<String>) {
        let times = self.since..=self.until.unwrap_or(WallMs(u64::MAX));
        let own = lines.into_iter().filter(|line| line.at.is_none_or(|at| times.contains(&at)));
        self.lines.extend(own.map(ShownLine::new));
        let excess = self.lines.len().saturating_sub(MAX_OUTPUT_LINES as usize);
        self.lines.drain(..excess);
        self.end_reason = ended;
    }
}

impl ReleaseBrowser {
    pub fn items(&self) -> &[ListedRelease] {
        self.list.as_ref().map(|list| list.items.as_slice()).unwrap_or_default()
    }

    pub fn cursor_row(&self) -> usize {
        self.items().iter().position(|release| Some(release.number) == self.cursor).unwrap_or(0)
    }

    pub fn selected(&self) -> Option<&ListedRelease> {
        self.items().get(self.cursor_row())
    }

    pub fn select_row(&mut self, row: usize) {
        let row = row.min(self.items().len().saturating_sub(1));
        self.cursor = self.items().get(row).filter(|_| row > 0).map(|release| release.number);
    }

    pub fn move_cursor(&mut self, by: isize) {
        self.select_row(self.cursor_row().saturating_add_signed(by));
    }

    /// A third mark replaces the first.
    pub fn toggle_mark(&mut self) {
        let Some(number) = self.selected().map(|release| release.number) else { return };
        if self.marked.contains(&number) {
            self.marked.retain(|marked| *marked != number);
        } else {
            self.marked = self.marked.last().copied().into_iter().chain([number]).collect();
        }
    }

    /// Returns the two marked releases, or the marked and the selected one; the earlier comes first.
    pub fn marked_pair(&self) -> Option<(u64, u64)> {
        let one = *self.marked.first()?;
        let other = *self.marked.get(1).unwrap_or(&self.selected()?.number);
        (one != other).then_some((one.min(other), one.max(other)))
    }

    pub fn compared_pair(&self) -> Option<(u64, u64)> {
        let number = self.selected()?.number;
        self.marked_pair().or_else(|| Some((self.list.as_ref()?.find_before(number)?, number)))
    }

    pub fn shown_comparison(&self) -> Option<&Result<ReleaseComparison, String>> {
        self.comparison.as_ref().filter(|asked| Some(asked.pair) == self.compared_pair())?.answer.as_ref()
    }

    pub fn shown_output(&self) -> Option<&ReleaseOutput> {
        let number = self.selected()?.number;
        self.output.as_ref().filter(|output| output.number == number && self.marked_pair().is_none())
    }

    pub fn reads_stream(&self, stream: u64) -> bool {
        self.output.as_ref().is_some_and(|output| output.stream == stream)
    }

    pub fn receive_lines(&mut self, lines: Vec<LogLine>, ended: Option<String>) {
        if let Some(output) = &mut self.output {
            output.append_lines(lines, ended);
        }
    }

    /// Returns the release to which a rollback from the cursor leads, or why there is none. On the release that is
    /// deployed, that is the one before it.
    pub fn find_way_back(&self) -> Result<u64, String> {
        let (list, release) = self.list.as_ref().zip(self.selected()).ok_or("no release is listed")?;
        let number = release.number;
        if release.is_unfinished() || (list.current == Some(number) && list.find_unfinished().is_none()) {
            if release.restores.is_some() && !release.is_unfinished() {
                return Err(format!("release {number} is a rollback; select the release to go back to"));
            }
            return list.find_before(number).ok_or_else(|| "there is no earlier release".to_owned());
        }
        match release.fate {
            Some(ReleaseFate::Done) => Ok(number),
            _ => Err(format!("release {number} was never complete; select one that was done")),
        }
    }
}
