//! A freeze that was too short for the changed files: what took the time, and when another attempt is worth its cost.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use quorate_host::beneath::show_path;
use quorate_host::watch_limits::WANTED_WATCHES;
use quorate_model::spec::{MAX_BACKUP_PAUSE, MAX_PAUSE};
use quorate_model::units::{BootMs, Millis};

use crate::steps::TreeStep;
use crate::tracking::Untraced;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyPurpose {
    Standby,
    Backup,
}

/// The error of a copy whose changes could not be read within its freeze.
#[derive(Debug, Clone)]
pub struct FreezeOverrun {
    pub(crate) needed: Millis,
    pub(crate) largest: Option<(u64, PathBuf)>,
    /// True if `largest` counts only the changes, because the trace has spared reading the rest.
    pub(crate) is_traced: bool,
    /// Why unchanged entries had to be checked too.
    pub(crate) full_walk: Option<String>,
    /// True if the reason is the host's limit on watches.
    pub(crate) lacks_watches: bool,
    pub(crate) untraced: Option<Untraced>,
}

impl fmt::Display for FreezeOverrun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reading the changed files takes {} ms", self.needed.0)?;
        if let Some((bytes, path)) = &self.largest {
            if self.is_traced {
                write!(f, ", and {} has the most changes, {} KiB", show_path(path), bytes.div_ceil(1 << 10))?;
            } else {
                write!(f, ", and the largest is {} with {} MiB", show_path(path), bytes.div_ceil(1 << 20))?;
            }
        }
        if let Some(why) = &self.untraced {
            write!(f, "; large files are read in full, because {why}")?;
        }
        self.full_walk.iter().try_for_each(|why| write!(f, "; {why}"))
    }
}

impl std::error::Error for FreezeOverrun {}

impl FreezeOverrun {
    /// Adds the remedy. The advised pause leaves room for a busier host.
    pub fn explain(&self, purpose: CopyPurpose, pause: Millis) -> String {
        let (key, limit) = match purpose {
            CopyPurpose::Standby => ("state.pause", MAX_PAUSE),
            CopyPurpose::Backup => ("state.backup.pause", MAX_BACKUP_PAUSE),
        };
        let least = self.needed.max(pause);
        let cause = if self.needed.0 * 2 < pause.0 {
            format!(
                "freezing the instance took most of {pause}, probably because the host or its disk is busy"
            )
        } else if self.needed < pause {
            format!("{self}; freezing the instance took the rest of {pause}")
        } else {
            self.to_string()
        };
        // A longer pause would recur with every copy.
        if self.lacks_watches && self.needed.0 * 2 >= pause.0 {
            return format!(
                "{cause}. On the instance's host, outside any container, raise that limit in /etc/sysctl.d to \
                 {WANTED_WATCHES}, or double it if it is that high already, and run `sysctl --system`"
            );
        }
        if least >= limit {
            return format!("{cause}. {key} can be at most {limit}, so use state.snapshot");
        }
        let advised = Millis((least.0 * 2).next_multiple_of(1_000)).min(limit);
        format!("{cause}. Raise {key} from {pause} to {advised}, or use state.snapshot")
    }
}

/// Finds the file of which a walk reads most.
#[derive(Default)]
pub(crate) struct ReadTally {
    folder: PathBuf,
    current: (u64, PathBuf),
    pub(crate) largest: Option<(u64, PathBuf)>,
}

impl ReadTally {
    pub(crate) fn add_step(&mut self, step: &TreeStep) {
        match step {
            TreeStep::Enter { name, .. } => self.folder.push(OsStr::from_bytes(name)),
            TreeStep::Leave => drop(self.folder.pop()),
            TreeStep::Create(entry) | TreeStep::Change(entry) => {
                self.current = (0, self.folder.join(OsStr::from_bytes(&entry.name)));
            }
            TreeStep::Bytes(bytes) => self.current.0 += bytes.len() as u64,
            TreeStep::Kept(count) => self.current.0 += count,
            _ => {}
        }
        if self.current.0 > self.largest.as_ref().map_or(0, |(bytes, _)| *bytes) {
            self.largest = Some(self.current.clone());
        }
    }
}

/// Overruns in a row under one pause. Each has read the whole folder and frozen the instance for nothing.
#[derive(Default)]
pub struct OverrunSeries {
    last: Option<(Millis, FreezeOverrun)>,
    count: u32,
    retry_at: BootMs,
}

impl OverrunSeries {
    /// The overrun that an attempt would probably repeat. Another pause is tried at once.
    pub fn find_obstacle(&self, pause: Millis, now: BootMs) -> Option<&FreezeOverrun> {
        let (failed_with, overrun) = self.last.as_ref()?;
        (*failed_with == pause && now < self.retry_at).then_some(overrun)
    }

    /// Records an attempt that lasted from `began` until `now`.
    pub fn add(&mut self, overrun: FreezeOverrun, pause: Millis, began: BootMs, now: BootMs) {
        let is_repeated = self.last.replace((pause, overrun)).is_some_and(|(earlier, _)| earlier == pause);
        self.count = if is_repeated { self.count.saturating_add(1) } else { 1 };
        // A burst of writes passes, and copies should resume soon after it. A long freeze has to stay rare.
        let longest = (pause.0 * 100).max(10 * 60_000);
        let delay = now.duration_since(began).0 * ((1 << (self.count - 1).min(20)) - 1);
        self.retry_at = now + Millis(delay.min(longest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overruns_are_repeated_ever_more_rarely_until_the_pause_changes() {
        let overrun = FreezeOverrun {
            needed: Millis(1_200),
            largest: None,
            is_traced: false,
            full_walk: None,
            lacks_watches: false,
            untraced: None,
        };
        let pause = Millis(200);
        assert!(overrun.explain(CopyPurpose::Standby, pause).contains("state.pause from 200ms to 3s"));
        assert!(overrun.explain(CopyPurpose::Standby, Millis(3_000)).starts_with("freezing the instance"));
        let advice =
            FreezeOverrun { lacks_watches: true, ..overrun.clone() }.explain(CopyPurpose::Standby, pause);
        assert!(advice.contains("sysctl") && !advice.contains("state.pause"), "{advice}");
        let mut series = OverrunSeries::default();
        let mut attempts = Vec::new();
        for now in (0..1_500_000).step_by(10_000).map(BootMs) {
            if series.find_obstacle(pause, now).is_none() {
                attempts.push(now.0 / 1_000);
                series.add(overrun.clone(), pause, now, now + Millis(10_000));
            }
        }
        assert_eq!(attempts, [0, 10, 30, 70, 150, 310, 630, 1_240]);
        assert!(series.find_obstacle(Millis(3_000), BootMs(1_500_000)).is_none());
    }
}
