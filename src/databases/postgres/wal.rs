//! Positions in the WAL, and the histories of timelines.
//!
//! Each promotion begins a timeline, and Quorate appends a *stamp* to its history file: a comment with the term. Later
//! timelines inherit the stamp, and no restore of a dump can remove it. Its random part tells apart two timelines that got
//! one number on different members. PostgreSQL owns that file, so each member also keeps a copy of its own, which it writes
//! before it confirms anything in that term.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::Context;
use quorate_model::primary::{ReplicationPosition, TERMS_PER_EPOCH};
use serde::{Deserialize, Serialize};

use super::files::{HISTORY, Postgres, REPLAYED};
use crate::marks::Marks;

/// The content of a history file that only keeps PostgreSQL from using its number.
const PLACEHOLDER: &str = "# taken\n";

/// Parses a position such as `1/2A000028`.
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.trim().split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

pub fn format_lsn(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn % (1 << 32))
}

/// One file of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalSegment {
    pub timeline: u32,
    /// The position of its first byte.
    pub start: u64,
}

impl WalSegment {
    pub fn containing(timeline: u32, lsn: u64, size: u64) -> Self {
        Self { timeline, start: lsn - lsn % size }
    }

    pub fn parse(name: &str, size: u64) -> Option<Self> {
        let part =
            |at: usize| u32::from_str_radix(name.get(at..at + 8).filter(|_| name.len() == 24)?, 16).ok();
        let offset = u64::from(part(16)?).checked_mul(size)?;
        Some(Self { timeline: part(0)?, start: (u64::from(part(8)?) << 32).checked_add(offset)? })
    }

    pub fn name(self, size: u64) -> String {
        format!("{:08X}{:08X}{:08X}", self.timeline, self.start >> 32, self.start % (1 << 32) / size)
    }
}

pub fn name_history_file(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub timeline: u32,
    pub text: String,
}

enum HistoryLine {
    /// The timeline with this number was left at this position.
    Fork(u32, u64),
    Term(u64),
}

impl History {
    fn lines(&self) -> impl Iterator<Item = HistoryLine> {
        self.text.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["#", "term", term, ..] => term.parse().ok().map(HistoryLine::Term),
            [timeline, lsn, ..] => Some(HistoryLine::Fork(timeline.parse().ok()?, parse_lsn(lsn)?)),
            _ => None,
        })
    }

    /// The term of the newest completed promotion; 0 if there was none.
    pub fn term(&self) -> u64 {
        self.find_position(self.timeline, 0, false).term
    }

    /// Each earlier timeline, with the position at which this history leaves it.
    pub fn list_forks(&self) -> impl Iterator<Item = (u32, u64)> {
        self.lines().filter_map(|line| match line {
            HistoryLine::Fork(left, at) => Some((left, at)),
            HistoryLine::Term(_) => None,
        })
    }

    /// Where this history leaves an earlier timeline.
    pub fn find_fork(&self, timeline: u32) -> Option<u64> {
        self.list_forks().find(|(left, _)| *left == timeline).map(|(_, at)| at)
    }

    /// The timeline that has the stamp of this term.
    fn find_timeline(&self, term: u64) -> Option<u32> {
        let mut found = None;
        let mut is_stamped = false;
        for line in self.lines() {
            match line {
                HistoryLine::Term(stamped) => is_stamped = stamped == term,
                HistoryLine::Fork(left, _) if is_stamped => (found, is_stamped) = (Some(left), false),
                HistoryLine::Fork(..) => {}
            }
        }
        if is_stamped { Some(self.timeline) } else { found }
    }

    /// True if this history has all that was written up to a position.
    pub fn has_position(&self, position: ReplicationPosition) -> bool {
        let Some(timeline) = self.find_timeline(position.term) else { return false };
        self.find_fork(timeline).is_none_or(|fork| position.offset <= fork)
    }

    /// The lowest timeline that a promotion in this term may take. Every term since the last in this history may have begun a
    /// timeline on another member, so each uses up one number.
    pub fn choose_timeline(&self, term: u64) -> u32 {
        // After a recovery of the cluster, nobody knows how many terms the lost log had.
        const LOST_TERMS: u64 = 32;
        let last = self.term();
        let is_same_epoch = term / TERMS_PER_EPOCH == last / TERMS_PER_EPOCH;
        let steps =
            if is_same_epoch { term.saturating_sub(last) } else { LOST_TERMS + term % TERMS_PER_EPOCH };
        self.find_timeline(last).unwrap_or(1).saturating_add(steps as u32)
    }

    /// The position of a member that has reached `lsn` on a timeline of this history.
    ///
    /// A timeline without a term comes from a promotion that was interrupted, or that somebody made by hand. No replica has
    /// confirmed anything on it, so with synchronous replicas its length must not beat a member that has real commits.
    pub fn find_position(&self, timeline: u32, lsn: u64, is_synchronous: bool) -> ReplicationPosition {
        let mut term = 0;
        let mut end_of_term = None;
        for line in self.lines() {
            match line {
                HistoryLine::Fork(left, _) if left >= timeline => break,
                HistoryLine::Fork(_, at) => end_of_term = end_of_term.or(Some(at)),
                HistoryLine::Term(stamped) => (term, end_of_term) = (stamped, None),
            }
        }
        ReplicationPosition {
            term,
            offset: end_of_term.filter(|_| is_synchronous).map_or(lsn, |end| end.min(lsn)),
        }
    }

    /// True if this history is that of `other`, or continues it.
    pub fn includes(&self, other: &Self) -> bool {
        self.timeline >= other.timeline && self.text.starts_with(&other.text)
    }

    fn has_stamp(&self) -> bool {
        self.text.lines().next_back().is_some_and(|line| line.starts_with('#'))
    }
}

/// The folder `pg_wal` of a data directory.
pub struct WalFolder(Marks);

impl WalFolder {
    pub fn of(data: &Marks) -> Self {
        Self(data.below("pg_wal"))
    }

    pub fn files(&self) -> &Marks {
        &self.0
    }

    /// Fills files that were cut short with zeros. PostgreSQL reads only whole pages, and its receiver does not lengthen a
    /// file beyond what it writes, so a replica would confirm WAL that it cannot replay.
    pub fn pad_short_segments(&self, size: u64) -> anyhow::Result<()> {
        for name in self.0.list()?.iter().filter(|name| WalSegment::parse(name, size).is_some()) {
            let path = self.0.path(name);
            if path.metadata()?.len() < size {
                let file = File::options().write(true).open(path)?;
                file.set_len(size)?;
                file.sync_all()?;
            }
        }
        Ok(())
    }

    pub fn read_history(&self, timeline: u32) -> anyhow::Result<History> {
        Ok(History { timeline, text: self.0.read_text(&name_history_file(timeline))?.unwrap_or_default() })
    }

    fn list_timelines(&self) -> anyhow::Result<Vec<u32>> {
        let parse = |name: &String| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok();
        Ok(self.0.list()?.iter().filter_map(parse).collect())
    }

    /// The history of the newest timeline that this member knows of, though it may not have reached it.
    pub fn read_newest_history(&self) -> anyhow::Result<History> {
        for timeline in self.list_timelines()?.into_iter().rev() {
            let history = self.read_history(timeline)?;
            if history.text != PLACEHOLDER {
                return Ok(history);
            }
        }
        Ok(History { timeline: 1, text: String::new() })
    }

    /// False for a file that is missing, or only waits to be used. The header of each page has the page's position.
    pub fn has_begun(&self, segment: WalSegment, size: u64) -> bool {
        let mut position = [0; 8];
        let read = File::open(self.0.path(&segment.name(size)))
            .and_then(|file| file.read_exact_at(&mut position, 8));
        read.is_ok() && u64::from_ne_bytes(position) == segment.start
    }

    /// Makes the next promotion skip this timeline.
    pub fn skip_timeline(&self, timeline: u32) -> anyhow::Result<()> {
        self.0.write_text(&name_history_file(timeline), PLACEHOLDER).map(drop)
    }

    /// Removes the placeholders that no real timeline has followed. A server would take the last for the one to recover.
    pub fn remove_last_placeholders(&self) -> anyhow::Result<()> {
        let newest = self.read_newest_history()?.timeline;
        let mut later = self.list_timelines()?.into_iter().rev().take_while(|timeline| *timeline > newest);
        later.try_for_each(|timeline| self.0.remove(&name_history_file(timeline)))
    }

    /// Stamps the newest timeline with its term, or with `None` as one whose promotion was never completed. A timeline
    /// that has a stamp keeps it.
    pub fn stamp_timeline(&self, term: Option<u64>) -> anyhow::Result<History> {
        let history = self.read_newest_history()?;
        if history.has_stamp() { Ok(history) } else { self.append_stamp(history, term) }
    }

    /// Gives data from a backup or another cluster the term 0, whatever terms they have had.
    pub fn forget_terms(&self) -> anyhow::Result<()> {
        self.append_stamp(self.read_newest_history()?, Some(0)).map(drop)
    }

    fn append_stamp(&self, mut history: History, term: Option<u64>) -> anyhow::Result<History> {
        if history.timeline > 1 {
            let random = std::fs::read_to_string("/proc/sys/kernel/random/uuid")?;
            let what = term.map_or("unfinished".to_owned(), |term| format!("term {term}"));
            history.text += &format!("# {what} {}\n", random.trim());
            self.0.write_text(&name_history_file(history.timeline), &history.text)?;
        }
        Ok(history)
    }
}

impl Postgres {
    pub fn wal(&self) -> WalFolder {
        WalFolder::of(&self.data)
    }

    /// True if WAL that the server needs for its start is gone, as when somebody has made room on a full disk.
    pub fn lacks_wal(&self) -> anyhow::Result<bool> {
        let control = self.read_control()?;
        let Some((first, last)) = control.find_needed_wal() else { return Ok(false) };
        let size = control.number("Bytes per WAL segment")?;
        let names = self.wal().0.list()?;
        let starts =
            BTreeSet::from_iter(names.iter().filter_map(|name| Some(WalSegment::parse(name, size)?.start)));
        let has_gap = (first / size..=last / size).any(|number| !starts.contains(&(number * size)));
        // A restartpoint may have removed files since the control file was read.
        Ok(has_gap && self.read_control()?.find_needed_wal() == Some((first, last)))
    }

    /// The position of this member, whose server has reached `lsn` on this timeline.
    pub fn find_position(&self, timeline: u32, lsn: u64) -> anyhow::Result<ReplicationPosition> {
        let of_server = self.wal().read_history(timeline)?;
        let own = self
            .member
            .state
            .read::<History>(HISTORY)
            .unwrap_or_default()
            .filter(|own| own.includes(&of_server));
        Ok(own.unwrap_or(of_server).find_position(timeline, lsn, self.member.sync > 0))
    }

    /// Records how far the member has replayed, for [`Self::complete_first_segments`].
    pub fn note_replayed(&self, timeline: u32, lsn: u64, segment_size: u64) -> anyhow::Result<()> {
        let name = WalSegment::containing(timeline, lsn, segment_size).name(segment_size);
        self.member.state.write_text(REPLAYED, &format!("{name} {}\n", lsn % segment_size)).map(drop)
    }

    /// A replica receives the first file of a new timeline from its beginning again. If it stops in the middle of that,
    /// the incomplete file hides commits that it has confirmed. The files of both timelines begin alike, so a copy mends it.
    pub fn complete_first_segments(&self) -> anyhow::Result<()> {
        let mark = self.member.state.read_text(REPLAYED)?.unwrap_or_default();
        let Some((name, bytes)) = mark.trim().split_once(' ') else { return Ok(()) };
        let wal = self.wal().0;
        if !wal.has(name) {
            return Ok(());
        }
        let mut beginning = vec![0; bytes.parse().context("the mark `replayed` is damaged")?];
        let file = File::open(wal.path(name))?;
        // A file that has been cut short mends nothing, and the member's position will show whether it is missed.
        if file.metadata()?.len() < beginning.len() as u64 {
            return Ok(());
        }
        file.read_exact_at(&mut beginning, 0)?;
        for later in
            wal.list()?.iter().filter(|later| later.get(8..) == name.get(8..) && later.as_str() > name)
        {
            let file = File::options().write(true).open(wal.path(later))?;
            file.write_all_at(&beginning, 0)?;
            file.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn history(timeline: u32, text: &str) -> History {
        History { timeline, text: text.to_owned() }
    }

    #[test]
    fn a_member_is_in_a_term_only_once_it_has_reached_that_timeline() {
        let all = history(4, "1\t0/100\tno target\n# term 1 a\n\n2\t0/200\tno target\n# term 7 b\n");
        let terms = [1, 2, 4].map(|timeline| all.find_position(timeline, 0x300, true).term);
        assert_eq!(
            (terms, all.term(), all.find_fork(2), all.find_fork(3)),
            ([0, 1, 7], 7, Some(0x200), None)
        );
    }

    #[test]
    fn each_term_has_a_timeline_of_its_own_and_ends_at_its_fork() {
        let all =
            history(6, "1\t0/100\tx\n# term 1 a\n2\t0/200\tx\n# term 3 b\n4\t0/300\tx\n# unfinished c\n");
        assert_eq!([6, 9, 1_000_001, 1_000_002].map(|term| all.choose_timeline(term)), [7, 10, 37, 38]);
        assert_eq!([1, 3].map(|term| history(1, "").choose_timeline(term)), [2, 4]);
        let has = |(term, offset)| all.has_position(ReplicationPosition { term, offset });
        assert_eq!([(1, 0x200), (1, 0x201), (2, 0x200), (3, 0x300)].map(has), [true, false, false, true]);
    }

    #[test]
    fn what_was_written_after_a_promotion_by_hand_wins_no_election() {
        let forked = history(4, "1\t0/100\tx\n# term 1 a\n2\t0/200\tx\n# unfinished b\n3\t0/400\tx\n");
        assert_eq!(forked.find_position(4, 0x900, true), ReplicationPosition { term: 1, offset: 0x200 });
        assert_eq!(forked.find_position(4, 0x900, false).offset, 0x900);
        assert_eq!(forked.find_position(2, 0x180, true).offset, 0x180);
    }

    #[test]
    fn a_copy_without_the_last_stamp_belongs_to_the_history_and_one_with_another_stamp_does_not() {
        let stamped = history(2, "1\t0/100\tx\n# term 1 a\n");
        assert!(stamped.includes(&history(2, "1\t0/100\tx\n")) && stamped.includes(&history(1, "")));
        assert!(!stamped.includes(&history(2, "1\t0/100\tx\n# unfinished b\n")));
    }

    #[test]
    fn the_names_of_segments_depend_on_their_size() {
        let lsn = parse_lsn("1/2A000028").unwrap();
        for (size, name) in [(16 * MIB, "00000003000000010000002A"), (MIB, "0000000300000001000002A0")] {
            let segment = WalSegment::containing(3, lsn, size);
            assert_eq!((segment.name(size).as_str(), WalSegment::parse(name, size)), (name, Some(segment)));
        }
        assert_eq!(WalSegment::parse("00000003.history", MIB), None);
    }

    #[test]
    fn only_segments_that_were_cut_short_are_padded() {
        let folder = tempfile::tempdir().unwrap();
        let wal = WalFolder::of(&Marks::durable(folder.path().to_owned()));
        wal.0.clear().unwrap();
        let names =
            ["000000030000000000000001", "000000030000000000000001.000000D8.backup", "00000003.history"];
        for name in names {
            wal.0.write_text(name, "x").unwrap();
        }
        wal.pad_short_segments(MIB).unwrap();
        assert_eq!(names.map(|name| wal.0.path(name).metadata().unwrap().len()), [MIB, 1, 1]);
    }

    #[test]
    fn a_stamp_is_written_once_and_placeholders_are_no_timelines() {
        let folder = tempfile::tempdir().unwrap();
        let wal = WalFolder::of(&Marks::durable(folder.path().to_owned()));
        wal.0.clear().unwrap();
        wal.skip_timeline(2).unwrap();
        wal.0.write_text("00000003.history", "1\t0/100\tx\n").unwrap();
        wal.skip_timeline(4).unwrap();
        let stamped = wal.stamp_timeline(Some(5)).unwrap();
        assert_eq!((stamped.timeline, stamped.term()), (3, 5));
        assert_eq!(wal.stamp_timeline(None).unwrap(), stamped);
        wal.remove_last_placeholders().unwrap();
        wal.forget_terms().unwrap();
        assert_eq!(
            (wal.list_timelines().unwrap(), wal.read_newest_history().unwrap().term()),
            (vec![2, 3], 0)
        );
    }
}
