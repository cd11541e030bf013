//! Which steps have run on a slot's data, on each copy of them, and on each backup.
//!
//! That a step is finished is true only of the data that it ran on. So the end of a step marks the data that it may have
//! changed (`step_reach`), and data that take their place bring their own marks. A backup has them in its tags. A copy has
//! those of its generation, up to the moment at which it was taken. Whatever is older than these records is judged by the
//! times of the runs that the releases remember.

use std::collections::BTreeMap;

use quorate_formats::spec::RunDigest;
use quorate_model::data_backup::{DataBackup, WantedBackup};
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId, Token};
use quorate_model::moment::DataMoment;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;

use crate::step_reach::{DataParts, ProjectFile};
use crate::{DatedCopy, SlotRuns, SlotSteps, State, StepHistory, StepMark, StepPeriod, StepRun};

/// Data that a slot could start on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepSource {
    Empty,
    /// A backup that State lists.
    Backup(WantedBackup),
    /// A backup as a node has just read it, with the history in its tags.
    ReadBackup(DataMoment, Option<StepHistory>),
    /// `taken_at` is the moment of a standby copy, as its node reports it. Without it, such a copy may lack every step
    /// that has run in its generation.
    Copy {
        node: NodeId,
        generation: Token,
        taken_at: Option<WallMs>,
    },
}

/// How much of a generation a copy has.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CopyExtent {
    Whole,
    Until(WallMs),
    /// Everything before this time, and perhaps more.
    AtLeast(WallMs),
}

/// A successful run that State remembers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KnownRun {
    token: Token,
    pub(crate) run: StepRun,
    /// False if its release did not say that the step uses these data, so that it left no mark on them.
    is_marked: bool,
}

/// A step that may change the data, in the deployed file of its project or in an earlier one.
pub(crate) struct KnownStep<'a> {
    pub(crate) project: &'a GroupName,
    pub(crate) parts: DataParts,
    /// The oldest comes first.
    pub(crate) runs: Vec<KnownRun>,
}

/// The steps that concern the data of one slot.
pub struct DataSteps<'a> {
    pub(crate) state: &'a State,
    pub(crate) slot: &'a SlotId,
    pub(crate) record: Option<&'a SlotSteps>,
    pub(crate) steps: BTreeMap<&'a ServiceName, KnownStep<'a>>,
}

impl State {
    /// The slot that has the record of these data.
    pub fn name_step_record(&self, slot: &SlotId) -> SlotId {
        let has_primary = self.services.get(&slot.service).is_some_and(|service| service.spec.has_primary());
        if has_primary { slot.service.first_slot() } else { slot.clone() }
    }

    pub fn steps_on<'a>(&'a self, slot: &'a SlotId) -> DataSteps<'a> {
        let mut steps = BTreeMap::new();
        for project in self.list_projects_above(&slot.service) {
            let released =
                self.releases_of(project).map(|(_, it)| ProjectFile::of_release(self, &it.members));
            for file in std::iter::once(ProjectFile::of_deployed(self, project)).chain(released) {
                for (step, parts) in file.list_steps_on(&slot.service) {
                    steps.entry(&step.name).or_insert_with(|| KnownStep {
                        project,
                        parts,
                        runs: self.list_known_runs(project, &step.name, &slot.service),
                    });
                }
            }
        }
        DataSteps { state: self, slot, record: self.step_histories.get(&self.name_step_record(slot)), steps }
    }

    fn list_known_runs(&self, project: &GroupName, step: &ServiceName, data: &ServiceName) -> Vec<KnownRun> {
        let mut runs: Vec<KnownRun> = Vec::new();
        let mut add = |number: u64, spec: &ServiceSpec, end: &SlotRuns| {
            if runs.iter().any(|known| known.token == end.token) {
                return;
            }
            let file =
                self.find_release(project, number).map(|it| ProjectFile::of_release(self, &it.members));
            let is_marked =
                file.is_some_and(|it| it.list_steps_on(data).iter().any(|(it, _)| it.name == *step));
            let run = self.describe_run(project, number, spec, end.at);
            runs.push(KnownRun { token: end.token, run, is_marked });
        };
        for (number, release) in Vec::from_iter(self.releases_of(project)).into_iter().rev() {
            if let Some(member) = release.members.get(step)
                && let Some(end) = member.completed.values().max_by_key(|end| end.at)
            {
                add(number, &member.spec, end);
            }
        }
        if let Some(service) = self.services.get(step)
            && let Some((number, end)) = self.find_running_release(project).zip(self.find_completion(step))
        {
            add(number, &service.spec, end);
        }
        runs.sort_by_key(|known| known.token);
        runs
    }

    /// The run that completed the deployed version of a step, once all its instances have succeeded.
    pub(crate) fn find_completion(&self, step: &ServiceName) -> Option<&SlotRuns> {
        let slots = (0..self.services.get(step)?.spec.replicas)
            .map(|ordinal| SlotId { service: step.clone(), ordinal });
        let ends: Option<Vec<&SlotRuns>> =
            slots.map(|slot| self.finished_run(&slot).filter(|end| end.is_finished_well())).collect();
        ends?.into_iter().max_by_key(|end| end.at)
    }

    /// The release whose specs are deployed.
    pub(crate) fn find_running_release(&self, project: &GroupName) -> Option<u64> {
        let candidate = self.candidates.get(project).map(|candidate| candidate.number);
        candidate.or_else(|| self.current_release(project).map(|(number, _)| number))
    }

    /// The release that this one deploys again, or else this one, and when it began.
    pub(crate) fn find_original_release(&self, project: &GroupName, mut number: u64) -> (u64, WallMs) {
        while let Some(earlier) = self.find_release(project, number).and_then(|release| release.restores)
            && self.find_release(project, earlier).is_some()
            && earlier < number
        {
            number = earlier;
        }
        (number, self.find_release(project, number).map_or(WallMs(0), |release| release.at))
    }

    pub(crate) fn describe_run(
        &self,
        project: &GroupName,
        number: u64,
        spec: &ServiceSpec,
        ended_at: WallMs,
    ) -> StepRun {
        let (release, released_at) = self.find_original_release(project, number);
        StepRun { release, released_at, ended_at, digest: spec.run_digest() }
    }
}

impl DataSteps<'_> {
    /// False if no step concerns these data, and none ever has.
    pub fn is_used(&self) -> bool {
        !self.steps.is_empty() || self.record.is_some()
    }

    pub(crate) fn periods(&self) -> &[StepPeriod] {
        self.record.map_or(&[], |record| &record.periods)
    }

    /// The history of the data that the slot has now.
    pub fn current_history(&self) -> StepHistory {
        let recorded = self.periods().last().map(|period| period.history.clone());
        self.complete_history(recorded.unwrap_or_default(), |_| true)
    }

    /// The history that the data had just before this time.
    pub(crate) fn find_history_before(&self, time: WallMs) -> StepHistory {
        let period = self.periods().iter().take_while(|period| period.since < time).last();
        // The end of a run is dated by its node, whose clock may be behind.
        let next = self.periods().iter().find(|period| period.since >= time);
        let is_granted_before = |token: Token| {
            next.is_none_or(|next| token.revision < next.revision || token.epoch < next.generation.epoch)
        };
        self.read_period(period, |known| {
            known.run.ended_at.max(known.run.released_at) < time && is_granted_before(known.token)
        })
    }

    /// The history for the tags of a backup whose files were read between this State and a later one.
    pub fn describe_backup(&self, later: &State) -> StepHistory {
        let mut history = self.current_history();
        let afterwards = later.steps_on(self.slot).current_history();
        let is_running = |state: &State, step: &ServiceName| {
            state.claims_of(step).any(|(slot, _)| state.finished_run(slot).is_none())
        };
        for mark in &mut history {
            let has_ended = !afterwards.contains(mark);
            mark.is_uncertain |=
                has_ended || is_running(self.state, &mark.step) || is_running(later, &mark.step);
        }
        history
    }

    /// `None` for a backup of which nothing is known yet.
    pub fn find_history(&self, source: &StepSource) -> Option<StepHistory> {
        Some(match source {
            StepSource::Empty => self.complete_history(StepHistory::new(), |_| false),
            StepSource::Backup(wanted) => self.find_backup_history(self.find_backup(*wanted)?),
            StepSource::ReadBackup(moment, tags) => self.read_backup(*moment, tags.as_ref(), true),
            StepSource::Copy { generation, .. } if is_emptied_copy(*generation) => {
                let until = generation.revision;
                let period = self.periods().iter().take_while(|period| period.revision <= until).last();
                self.read_period(period, |known| known.token.revision < until)
            }
            StepSource::Copy { node, generation, taken_at } => {
                let (generation, extent) = self.locate_copy(node, *generation, *taken_at);
                match self.find_unused_restore(generation) {
                    Some(backup) => self.find_backup_history(backup),
                    None => self.find_copy_history(generation, extent),
                }
            }
        })
    }

    /// The backup in the folder of a restore that was withdrawn just before its start. Such a folder has a new generation,
    /// but nothing has run on it.
    fn find_unused_restore(&self, generation: Token) -> Option<&DataBackup> {
        let data = self.state.data.get(self.slot)?;
        let homes = data.home.iter().chain(data.displaced.iter().map(|left| &left.home));
        let mut used = self.periods().iter().map(|it| it.generation).chain(homes.map(|it| it.generation));
        let backup = self.state.find_restored_backup(&self.state.name_step_record(self.slot), generation);
        backup.filter(|_| used.all(|known| known != generation))
    }

    fn find_backup(&self, wanted: WantedBackup) -> Option<&DataBackup> {
        let record = self.state.data_backups.get(&self.state.name_step_record(self.slot))?;
        let WantedBackup::Id(id) = wanted else { return record.backups.first() };
        record.backups.iter().chain(record.restored.iter().map(|(_, backup)| backup)).find(|it| it.id == id)
    }

    fn find_backup_history(&self, backup: &DataBackup) -> StepHistory {
        let moment = self.state.find_backup_moment(&self.state.name_step_record(self.slot), backup);
        let mut tagged = self.record.into_iter().flat_map(|record| &record.backups);
        let tags = tagged.find(|(_, ids)| ids.contains(&backup.id)).map(|(history, _)| history);
        self.read_backup(moment, tags, backup.other_cluster.is_none())
    }

    /// The periods tell only of the backups that this cluster has made.
    fn read_backup(&self, moment: DataMoment, tags: Option<&StepHistory>, is_own: bool) -> StepHistory {
        let DataMoment { from, until } = moment;
        let has_run = |known: &KnownRun| known.run.ended_at < from;
        if let Some(tags) = tags {
            let history = self.complete_history(tags.clone(), |known| !known.is_marked && has_run(known));
            // A database gets its tags before it is read.
            return self.doubt_later_runs(history, |known| (from..=until).contains(&known.run.ended_at));
        }
        let periods = self.periods().iter().filter(|_| is_own);
        let history = self.read_period(periods.take_while(|period| period.since < from).last(), has_run);
        self.doubt_later_runs(history, |known| known.run.released_at <= until && from <= known.run.ended_at)
    }

    /// The generation that a copy is of, and how much of that it has.
    fn locate_copy(&self, node: &NodeId, named: Token, taken_at: Option<WallMs>) -> (Token, CopyExtent) {
        let dated = self.record.and_then(|record| record.dated_copy.as_ref());
        let dated = dated.filter(|it: &&DatedCopy| it.node == *node && it.generation == named);
        if let Some(taken_at) = taken_at.or(dated.map(|it| it.taken_at)) {
            return (named, CopyExtent::Until(taken_at));
        }
        let Some(data) = self.state.data.get(self.slot) else { return (named, CopyExtent::Whole) };
        let mut homes = data.home.iter().chain(data.displaced.iter().map(|left| &left.home));
        let mut known =
            self.periods().iter().map(|it| it.generation).chain(homes.clone().map(|it| it.generation));
        // A standby copy is put aside under the token just below its generation.
        if let Some(generation) = known.find(|it| *it != named && it.preceding() == named) {
            return (generation, CopyExtent::AtLeast(WallMs(0)));
        }
        let is_reverted = self.state.is_left_data_reverted(self.slot, named)
            || self.state.find_reverted_home(self.slot).is_some_and(|home| home.generation == named);
        match homes.find(|home| home.marked_generation() == named) {
            Some(home) if home.node == *node && !is_reverted => (home.generation, CopyExtent::Whole),
            Some(home) => (home.generation, CopyExtent::AtLeast(WallMs(0))),
            None => (named, CopyExtent::Whole),
        }
    }

    pub(crate) fn find_copy_history(&self, generation: Token, extent: CopyExtent) -> StepHistory {
        let data = self.state.data.get(self.slot);
        let newest = self.state.data_home(self.slot).map(|home| home.generation);
        let left =
            data.and_then(|data| data.displaced.iter().find(|left| left.home.generation == generation));
        let until = match extent {
            CopyExtent::Whole if newest == Some(generation) => return self.current_history(),
            CopyExtent::Whole => left.map(|left| left.at),
            CopyExtent::Until(time) | CopyExtent::AtLeast(time) => Some(time),
        };
        let is_before = |time: WallMs| until.is_some_and(|until| time < until);
        let is_inside = |period: &&StepPeriod| {
            let is_early =
                period.begins_generation || matches!(extent, CopyExtent::Whole) || is_before(period.since);
            period.generation < generation || (period.generation == generation && is_early)
        };
        let period = self.periods().iter().take_while(is_inside).last();
        let history =
            self.read_period(period, |known| known.token < generation || is_before(known.run.ended_at));
        let is_of_generation = |known: &KnownRun| {
            known.token > generation
                && newest.is_none_or(|newest| newest == generation || known.token < newest)
        };
        self.doubt_later_runs(history, |known| match extent {
            CopyExtent::Whole => period.is_none() && until.is_none() && is_of_generation(known),
            CopyExtent::Until(time) => is_during(known.run, time),
            CopyExtent::AtLeast(_) => is_of_generation(known),
        })
    }

    /// `has_run` decides for the steps that have left no record of that time.
    fn read_period(&self, period: Option<&StepPeriod>, has_run: impl Fn(&KnownRun) -> bool) -> StepHistory {
        let recorded = period.map(|period| period.history.clone()).unwrap_or_default();
        self.complete_history(recorded, |known| (period.is_none() || !known.is_marked) && has_run(known))
    }

    /// Gives each step that has no mark its latest run that the data have.
    fn complete_history(&self, mut history: StepHistory, has_run: impl Fn(&KnownRun) -> bool) -> StepHistory {
        for (step, known) in &self.steps {
            if history.iter().all(|mark| mark.step != **step || mark.part.is_some()) {
                history.push(StepMark {
                    project: known.project.clone(),
                    step: (*step).clone(),
                    part: None,
                    run: known.runs.iter().rfind(|run| has_run(run)).map(|known| known.run),
                    is_uncertain: false,
                });
            }
        }
        history
    }

    fn doubt_later_runs(
        &self,
        mut history: StepHistory,
        may_have: impl Fn(&KnownRun) -> bool,
    ) -> StepHistory {
        for mark in &mut history {
            let last = mark.run.map(|run| run.ended_at);
            let mut runs = self.steps.get(&mark.step).into_iter().flat_map(|step| &step.runs);
            mark.is_uncertain |= runs.any(|known| Some(known.run.ended_at) > last && may_have(known));
        }
        history
    }

    /// One mark for each step: the oldest among the parts that the step reaches.
    pub fn summarize<'h>(&self, history: &'h StepHistory) -> Vec<&'h StepMark> {
        let whole = history.iter().filter(|mark| mark.part.is_none());
        let find_oldest = |mark: &'h StepMark| {
            let parts = self.steps.get(&mark.step).map(|step| &step.parts);
            find_oldest_mark(history, &mark.step, parts).unwrap_or(mark)
        };
        whole.map(find_oldest).collect()
    }
}

fn is_during(run: StepRun, time: WallMs) -> bool {
    (run.released_at..=run.ended_at).contains(&time)
}

/// The mark of a step on one volume or folder.
pub(crate) fn find_mark<'h>(
    history: &'h StepHistory,
    step: &ServiceName,
    part: Option<&String>,
) -> Option<&'h StepMark> {
    let find = |part: Option<&String>| history.iter().find(|it| it.step == *step && it.part.as_ref() == part);
    find(part).or_else(|| find(None))
}

pub(crate) fn find_oldest_mark<'h>(
    history: &'h StepHistory,
    step: &ServiceName,
    parts: Option<&DataParts>,
) -> Option<&'h StepMark> {
    let marks = parts.into_iter().flatten().filter_map(|part| find_mark(history, step, Some(part)));
    marks.min_by_key(|mark| mark.run.map(|run| run.ended_at)).or_else(|| find_mark(history, step, None))
}
