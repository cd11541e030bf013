//! Remembers the last survey of each state folder on this node, and decides when a folder is walked again.
//!
//! A walk of many files is expensive, and every report travels to all nodes with a log. So a folder is walked rarely
//! unless a move depends on the result, and small changes are not reported.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::FoundFolder;
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::lock::lock;
use quorate_model::data::{DataFolder, DataMark};
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::room::DiskAmount;
use quorate_model::survey::FolderSurvey;
use quorate_model::units::WallMs;

use crate::kept_index::KeptIndex;
use crate::steps::LeafKind;
use crate::survey::{Survey, SurveyRules};

/// A folder is walked at most once in this interval, and usually at most 1/`USUAL_SHARE` of the time.
const USUAL_INTERVAL: Duration = Duration::from_secs(2);
const USUAL_SHARE: u32 = 200;
/// The share that may be used to keep the time of the last write true, by which operators choose among copies. Without it,
/// one slow walk on a busy host would leave that time standing for many minutes.
const WRITTEN_SHARE: u32 = 20;
/// The share while an operator is probably waiting for the result.
const PRESSING_SHARE: u32 = 5;
/// While a folder keeps changing, the time of its last write is reported this coarsely.
const WRITTEN_ERROR_MS: u64 = 60_000;
/// A standby copy of a watched tree stands in for a walk this long.
const COPY_SERVES: Duration = Duration::from_secs(150);
/// A copy does not know how many blocks the files take, so it postpones a walk by no more than this.
const LONGEST_POSTPONEMENT: Duration = Duration::from_secs(15 * 60);

/// Why a folder matters now.
#[derive(Debug, Clone, Copy, Default)]
pub struct FolderInterest {
    /// True if it holds the newest data of its slot, which are the only ones that are ever copied.
    pub is_newest: bool,
    /// True if a drain may be waiting for the folder to shrink.
    pub is_drained: bool,
    /// The newest migration that waits for a walk, or whose failure a walk may explain.
    pub migration: Option<OperationId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Extent {
    bytes: u64,
    written_at: WallMs,
    size: DiskAmount,
}

impl Extent {
    fn of(survey: &Survey) -> Self {
        Self { bytes: survey.bytes, written_at: survey.written_at, size: survey.size }
    }

    fn is_far_from(self, reported: Self) -> bool {
        let is_far = |now: u64, reported: u64| now.abs_diff(reported) > reported / 10;
        is_far(self.bytes, reported.bytes)
            || is_far(self.size.bytes, reported.size.bytes)
            || is_far(self.size.inodes, reported.size.inodes)
            || self.written_at.0.abs_diff(reported.written_at.0) > WRITTEN_ERROR_MS
    }
}

#[derive(Clone)]
struct Measurement {
    slot: SlotId,
    /// When a standby copy last found the folder much as the walk did.
    confirmed: Option<Instant>,
    mark: DataMark,
    is_newest: bool,
    checked_for: Option<OperationId>,
    last: Survey,
    /// `None` if the folder could not be opened.
    reported: Option<Extent>,
    ended: Instant,
    took: Duration,
}

/// The measurements of this node's state folders, by path. No lock is held while the disk is read.
#[derive(Default)]
pub struct FolderMeasurements(Mutex<BTreeMap<String, Measurement>>);

impl FolderMeasurements {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Measurement>> {
        lock(&self.0)
    }

    /// Forgets every folder but these.
    pub fn keep_only(&self, folders: &[FoundFolder]) {
        let paths: BTreeSet<&String> = folders.iter().map(|folder| &folder.report.path).collect();
        self.lock().retain(|path, _| paths.contains(path));
    }

    /// The folder's report, with its size and age if they are known.
    pub fn complete_report(&self, folder: &FoundFolder) -> DataFolder {
        let extent = self.lock().get(&folder.report.path).and_then(|known| known.reported);
        let (bytes, written_at) = extent.map(|extent| (extent.bytes, extent.written_at)).unzip();
        DataFolder { bytes, written_at, ..folder.report.clone() }
    }

    /// The space that erasing the folder would free.
    pub fn size_of(&self, folder: &FoundFolder) -> DiskAmount {
        self.lock().get(&folder.report.path).map(|known| known.last.size).unwrap_or_default()
    }

    /// The report of a folder that was walked as the newest of its slot.
    pub fn find_survey(&self, folder: &FoundFolder) -> Option<FolderSurvey> {
        let all = self.lock();
        let known = all.get(&folder.report.path).filter(|known| known.is_newest)?;
        Some(FolderSurvey {
            slot: folder.report.slot.clone(),
            size: known.reported.map(|extent| extent.size).unwrap_or_default(),
            obstacles: known.last.obstacles.clone(),
            checked_for: known.checked_for,
        })
    }

    /// Lets a standby copy of a watched tree stand in for the next walk, unless the size has changed notably.
    pub fn note_copy(&self, slot: &SlotId, kept: &KeptIndex) {
        if kept.watch.is_none() {
            return;
        }
        let mut bytes = 0_u64;
        let mut inodes = kept.index.count_entries() + 1;
        let folders = kept.index.folders.iter().filter_map(|folder| folder.proof);
        let mut modified = folders.map(|stamp| stamp.modified.0).max().unwrap_or(0);
        for leaf in &kept.index.leaves {
            let Some(stamp) = leaf.stamp else { continue };
            let names = leaf.names.len() as u64;
            inodes -= names.saturating_sub(1);
            modified = modified.max(stamp.modified.0);
            if *leaf.kind() == LeafKind::File {
                bytes = bytes.saturating_add(stamp.size.saturating_mul(names));
            }
        }
        let written_at = WallMs(u64::try_from(modified).unwrap_or(0).saturating_mul(1_000));
        let is_near = |now: u64, walked: u64| now.abs_diff(walked) <= walked / 50;
        for known in self.lock().values_mut().filter(|known| known.is_newest && known.slot == *slot) {
            let is_alike = is_near(bytes, known.last.bytes) && is_near(inodes, known.last.size.inodes);
            known.confirmed = (is_alike && known.last.obstacles.listed.is_empty()).then(Instant::now);
            if let Some(reported) = &mut known.reported {
                reported.written_at = reported.written_at.max(written_at);
            }
        }
    }

    /// Walks the folder if that is due. `find_rules` is called only for the newest data, and only when they are opened.
    pub fn refresh(
        &self,
        folder: &FoundFolder,
        interest: FolderInterest,
        find_rules: impl Fn() -> anyhow::Result<(SurveyRules, InstanceOwner)>,
    ) {
        let path = &folder.report.path;
        let is_current =
            |known: &Measurement| known.mark == folder.report.mark && known.is_newest == interest.is_newest;
        let known = self.lock().get(path).cloned().filter(is_current);
        if known.as_ref().is_some_and(|known| !is_due(known, folder, interest, &find_rules)) {
            return;
        }
        let begun = Instant::now();
        let surveyed =
            if interest.is_newest { survey_newest(folder, &find_rules) } else { measure_older(folder) };
        let (last, extent) = match surveyed {
            Ok(survey) => {
                let extent = Extent::of(&survey);
                (survey, Some(extent))
            }
            Err(error) => (Survey::of_unreadable(Path::new(path), &error), None),
        };
        let checked_before = known.as_ref().and_then(|known| known.checked_for);
        let reported = match known {
            Some(known) if interest.migration <= checked_before => {
                extent.map(|now| choose_reported(&known, now))
            }
            Some(_) | None => extent,
        };
        let measurement = Measurement {
            slot: folder.report.slot.clone(),
            confirmed: None,
            mark: folder.report.mark,
            is_newest: interest.is_newest,
            checked_for: checked_before.max(interest.migration),
            last,
            reported,
            ended: Instant::now(),
            took: begun.elapsed(),
        };
        self.lock().insert(path.clone(), measurement);
    }
}

fn is_due(
    known: &Measurement,
    folder: &FoundFolder,
    interest: FolderInterest,
    find_rules: impl Fn() -> anyhow::Result<(SurveyRules, InstanceOwner)>,
) -> bool {
    if interest.migration > known.checked_for {
        return true;
    }
    // Nothing writes to an older folder that was put aside.
    if folder.report.is_aside && !interest.is_newest && known.reported.is_some() {
        return false;
    }
    let age = known.ended.elapsed();
    let is_confirmed = known.confirmed.is_some_and(|at| at.elapsed() < COPY_SERVES);
    if is_confirmed && !interest.is_drained && age < LONGEST_POSTPONEMENT {
        return false;
    }
    if age >= choose_interval(known.took, interest) {
        return true;
    }
    if !interest.is_newest || known.last.obstacles.listed.is_empty() || age < known.took * PRESSING_SHARE {
        return false;
    }
    let is_mended = find_rules()
        .and_then(|(rules, owner)| known.last.is_partly_mended(&open_folder(folder, owner)?, &rules));
    // The next regular walk reports the error, if it lasts.
    is_mended.unwrap_or(false)
}

fn choose_interval(took: Duration, interest: FolderInterest) -> Duration {
    let interval = if interest.is_drained {
        took * PRESSING_SHARE
    } else if interest.is_newest {
        Duration::from_millis(WRITTEN_ERROR_MS).clamp(took * WRITTEN_SHARE, took * USUAL_SHARE)
    } else {
        took * USUAL_SHARE
    };
    interval.max(USUAL_INTERVAL)
}

/// Reports an idle folder exactly, and a folder that is being written to within a tenth of its size.
fn choose_reported(known: &Measurement, now: Extent) -> Extent {
    match known.reported {
        Some(reported) if !now.is_far_from(reported) && now != Extent::of(&known.last) => reported,
        Some(_) | None => now,
    }
}

/// Opens the folder as a copy would, so also behind a link that an administrator has made.
fn open_folder(folder: &FoundFolder, owner: InstanceOwner) -> anyhow::Result<OpenFolder> {
    let holder = InstanceFolder::open_if_exists(&folder.holder, owner)?;
    let root = holder.map(|holder| holder.open_state(&folder.dir)).transpose()?.flatten();
    root.ok_or_else(|| anyhow::anyhow!("it is gone"))
}

fn survey_newest(
    folder: &FoundFolder,
    find_rules: impl Fn() -> anyhow::Result<(SurveyRules, InstanceOwner)>,
) -> anyhow::Result<Survey> {
    let (rules, owner) = find_rules()?;
    Survey::take(&open_folder(folder, owner)?, Some(&rules))
}

/// Fails for a folder behind a link that its service has made. That service may be gone, and with it the account by which
/// the link is judged.
fn measure_older(folder: &FoundFolder) -> anyhow::Result<Survey> {
    Survey::take(&open_folder(folder, InstanceOwner::Node)?, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_data_are_walked_each_minute_unless_that_is_too_expensive() {
        let newest = FolderInterest { is_newest: true, ..FolderInterest::default() };
        let seconds = |took_ms| choose_interval(Duration::from_millis(took_ms), newest).as_secs();
        assert_eq!([1, 100, 2_400, 30_000].map(seconds), [2, 20, 60, 600]);
    }
}
