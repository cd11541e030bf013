//! Compares the steps that have run on some data with those of the release that runs, and finds the release that fits.
//!
//! A forecast and `apply` both ask [`DataSteps::replace_history`], so a command says beforehand what `status` will say.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use quorate_formats::spec::RunDigest;
use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{GroupName, ServiceName, SlotId, Version};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::step_histories::{find_mark, find_oldest_mark};
use crate::step_reach::{DataParts, ProjectFile, name_database_part, name_folder_part};
use crate::{
    Act, Advice, CopyDatabase, DataSteps, Release, ReleaseFate, ReleaseTurn, SlotData, SlotRuns, State,
    StepDoubts, StepHistory, StepMark, StepRun, StepSource, slot_range,
};

/// Some data do not have the steps of the release that a project runs. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepMismatch {
    /// Whose data they are, as `SERVICE/ORDINAL`.
    pub instance: String,
    pub project: GroupName,
    /// The name by which a command means the whole project.
    pub name: ServiceName,
    /// The release that runs.
    pub release: u64,
    /// Its steps that have not run on the data, in the order in which they run.
    pub lacking: Vec<ServiceName>,
    /// The steps of which a later version has run on the data.
    pub ahead: Vec<ServiceName>,
    /// The release that last ran those steps on the data; absent if none has.
    pub data_release: Option<u64>,
    /// True if the data may have the lacking steps in whole or in part, because they were copied at about that time.
    pub uncertain: bool,
    /// The release that fits the data, if a rollback to it is possible.
    pub fitting_release: Option<u64>,
}

fn name_steps(steps: &[ServiceName]) -> String {
    let noun = if steps.len() == 1 { "step" } else { "steps" };
    format!("the {noun} {}", Vec::from_iter(steps.iter().map(ServiceName::as_str)).join(", "))
}

impl StepMismatch {
    /// Such as `the data of db`.
    pub fn name_data(&self) -> String {
        let service = self.instance.strip_suffix("/0").unwrap_or(&self.instance);
        format!("the data of {}", ServiceName::find_stack_in(service).unwrap_or(service))
    }

    /// A sentence without its full stop. `data` is its subject, in the plural.
    pub fn describe(&self, data: &str) -> String {
        let Self { project, release, .. } = self;
        if self.lacking.is_empty() {
            let later = self.data_release.map_or("a later release".to_owned(), |it| format!("release {it}"));
            let steps = name_steps(&self.ahead);
            return format!(
                "{data} are newer than release {release} of {project}: {later} has run {steps} on them"
            );
        }
        let lack = if self.uncertain { "may lack all or part of" } else { "lack" };
        let have =
            self.data_release.map(|it| format!(", and have the steps of release {it}")).unwrap_or_default();
        format!("{data} {lack} {} of release {release} of {project}{have}", name_steps(&self.lacking))
    }

    /// The ways to end the mismatch, each as its purpose and its commands.
    pub fn list_ways(&self) -> Vec<(String, Advice)> {
        let join = |acts: Vec<Act>| {
            Advice::new(Vec::from_iter(acts.iter().map(Act::to_string)).join(" --wait && "), acts)
        };
        let mut ways = Vec::new();
        if let Some(number) = self.fitting_release {
            let back = Act::RollBack(self.name.clone(), Some(Version(number)));
            ways.push(("run the release that fits these data".to_owned(), join(vec![back])));
        } else if self.lacking.is_empty() {
            let advice = format!("deploy the file of that release of {}", self.project);
            ways.push(("run the release that fits these data".to_owned(), advice.into()));
        }
        if !self.lacking.is_empty() {
            let purpose =
                if self.lacking.len() == 1 { "run the step on them" } else { "run the steps on them" };
            ways.push((purpose.to_owned(), join(self.lacking.iter().cloned().map(Act::Restart).collect())));
        }
        let accept = self.instance.parse().ok().map(Act::AcceptSteps);
        ways.extend(accept.map(|act| ("leave both as they are".to_owned(), join(vec![act]))));
        ways
    }

    /// One line for each way, such as `to run the step on them: quorate restart shop-migrate`.
    pub fn describe_ways(&self) -> Vec<String> {
        self.list_ways().iter().map(|(purpose, command)| format!("to {purpose}: {command}")).collect()
    }
}

impl State {
    /// The mismatches that the slot would have after a start on these data. `volumes` are the only ones to be restored, as
    /// an operator names them, and are empty for a whole restore. Nothing is returned for a backup that is not listed.
    pub fn forecast_step_mismatches(
        &self,
        slot: &SlotId,
        source: &StepSource,
        volumes: &BTreeSet<String>,
    ) -> Vec<StepMismatch> {
        let steps = self.steps_on(slot);
        let Some(arriving) = steps.find_history(source) else { return Vec::new() };
        let parts = self.list_replaced_parts(slot, source, volumes);
        let (history, doubts) = steps.replace_history(arriving, parts.as_ref(), true);
        steps.list_mismatches_in(&history, &doubts)
    }

    /// The data that an operator has chosen for the slot's next start, or the backup that its first start gets.
    pub fn find_next_source(&self, slot: &SlotId) -> Option<StepSource> {
        let data = self.data.get(slot)?;
        let record = self.name_step_record(slot);
        let restored = data.pending.as_ref().and_then(|it| self.find_restored_backup(&record, it.generation));
        if let Some(backup) = restored {
            return Some(StepSource::Backup(WantedBackup::Id(backup.id)));
        }
        Some(match data.choice.as_ref()?.copy.clone() {
            Some((node, generation)) => StepSource::Copy { node, generation, taken_at: None },
            None => self.find_chosen_backup(slot).map_or(StepSource::Empty, StepSource::Backup),
        })
    }

    /// True if this member of a service with a primary will get the data of the others, whichever it starts on.
    pub fn follows_other_members(&self, slot: &SlotId, source: &StepSource) -> bool {
        let Some(primary) = self.primaries.get(&slot.service) else { return false };
        let has_other_primary = primary.serving().is_some_and(|holder| holder.slot != *slot);
        let mut others = self.data.range(slot_range(&slot.service)).filter(|(other, _)| *other != slot);
        let keeps_data = |data: &SlotData| match &data.choice {
            Some(choice) => choice.copy.is_some(),
            None => data.home.is_some() && data.displaced.last().is_none_or(|left| !left.started_empty),
        };
        match source {
            StepSource::Backup(_) | StepSource::ReadBackup(..) => false,
            StepSource::Copy { .. } => has_other_primary,
            StepSource::Empty => has_other_primary || others.any(|(_, data)| keeps_data(data)),
        }
    }

    /// The only volumes that the slot's next start takes from a backup.
    pub fn list_restored_volumes(&self, slot: &SlotId) -> BTreeSet<String> {
        let pending = self.data.get(slot).and_then(|data| data.pending.as_ref());
        let is_chosen = pending.is_none_or(|pending| matches!(pending.source, DataSource::Backup(_)));
        self.find_swapped_volumes(slot).filter(|_| is_chosen).cloned().unwrap_or_default()
    }

    /// True if a start on these data replaces the project's database too. A failover and an empty start never do.
    pub fn replaces_database(&self, slot: &SlotId, source: &StepSource, volumes: &BTreeSet<String>) -> bool {
        if self.find_stack_database(slot).is_none() {
            return false;
        }
        match source {
            StepSource::Backup(WantedBackup::Id(id)) if self.lacks_database(slot, *id) => false,
            StepSource::Backup(_) | StepSource::ReadBackup(..) => {
                volumes.is_empty() || volumes.contains(&name_database_part())
            }
            StepSource::Copy { node, generation, .. } => {
                let pending = self.data.get(slot).and_then(|data| data.pending.as_ref());
                pending.is_none_or(|it| it.chosen_by.is_some())
                    && matches!(self.find_copy_database(slot, node, *generation), CopyDatabase::Returns(_))
            }
            StepSource::Empty => false,
        }
    }

    /// True if the stack has a database, and this listed backup is from before that.
    pub fn lacks_database(&self, slot: &SlotId, id: BackupId) -> bool {
        let mut listed = self.find_backups(slot).into_iter().flat_map(|record| &record.backups);
        self.find_stack_database(slot).is_some()
            && listed.any(|backup| backup.id == id)
            && self.find_backup_database(slot, id).is_none()
    }

    /// The parts of a stack that a start on these data replaces. `None` if it replaces all.
    pub(crate) fn list_replaced_parts(
        &self,
        slot: &SlotId,
        source: &StepSource,
        volumes: &BTreeSet<String>,
    ) -> Option<DataParts> {
        let named = self.list_named_parts(slot, source, volumes);
        if self.find_stack_database(slot).is_none() || self.replaces_database(slot, source, volumes) {
            return named;
        }
        let mut parts = named.unwrap_or_else(|| {
            let steps = self.steps_on(slot).steps;
            steps.into_values().flat_map(|step| step.parts).collect()
        });
        parts.remove(&name_database_part());
        Some(parts)
    }

    /// The volumes and folders of a stack that a start on these data replaces. `None` if it replaces all.
    fn list_named_parts(
        &self,
        slot: &SlotId,
        source: &StepSource,
        volumes: &BTreeSet<String>,
    ) -> Option<DataParts> {
        let stack = self.find_stack_spec(&slot.service)?;
        let named = match source {
            StepSource::Backup(_) | StepSource::ReadBackup(..) if volumes.is_empty() => return None,
            StepSource::Backup(_) | StepSource::ReadBackup(..) => volumes,
            StepSource::Copy { node, generation, .. } => {
                self.find_remaining_volumes(slot, node, *generation)?
            }
            StepSource::Empty if stack.folders.is_empty() => return None,
            // An empty start leaves the folders of the host as they are.
            StepSource::Empty => {
                return Some(self.stacks.get(&slot.service)?.ledger.volumes.keys().cloned().collect());
            }
        };
        let name_part = |name: &String| {
            stack
                .folders
                .iter()
                .find(|folder| folder.is_called(name))
                .map_or_else(|| name.clone(), name_folder_part)
        };
        Some(named.iter().map(name_part).collect())
    }

    /// The mismatches of all data.
    pub fn list_step_mismatches(&self) -> Vec<StepMismatch> {
        let doubted = self.step_histories.iter().filter(|(_, record)| record.doubts != StepDoubts::default());
        doubted.flat_map(|(slot, _)| self.steps_on(slot).list_mismatches()).collect()
    }

    /// True if this is the deployed version of a step, and some data have come without its run.
    pub(crate) fn is_step_lacking(&self, spec: &ServiceSpec) -> bool {
        let step = &spec.name;
        let mut doubted =
            self.step_histories.iter().filter(|(_, record)| record.doubts.inherited.contains(step));
        self.services.get(step).is_some_and(|service| service.spec.has_same_instance_spec(spec))
            && doubted.any(|(slot, _)| {
                let steps = self.steps_on(slot);
                steps.list_lacking(&steps.current_history()).contains(step)
            })
    }

    /// True if the step is about to run, or a release will get to it.
    fn is_step_due(&self, step: &ServiceName) -> bool {
        self.is_slot_wanted(&step.first_slot())
            || self.find_member_change(step).is_some_and(|(.., change)| change.turn != ReleaseTurn::Through)
    }
}

impl<'a> DataSteps<'a> {
    /// The mismatches of the data that the slot has now.
    pub fn list_mismatches(&self) -> Vec<StepMismatch> {
        self.record
            .map_or_else(Vec::new, |record| self.list_mismatches_in(&self.current_history(), &record.doubts))
    }

    /// The history and the doubts after other data have arrived, for these parts or for all. Unless an operator has asked
    /// for that, a mark that stays the same raises no doubt again.
    pub(crate) fn replace_history(
        &self,
        arriving: StepHistory,
        parts: Option<&DataParts>,
        is_requested: bool,
    ) -> (StepHistory, StepDoubts) {
        let before = self.current_history();
        let is_replaced = |step: &ServiceName| {
            parts
                .is_none_or(|parts| self.steps.get(step).is_some_and(|known| !known.parts.is_disjoint(parts)))
        };
        let history = match parts {
            None => arriving,
            Some(parts) => {
                let mut history = before.clone();
                history.retain(|mark| mark.part.as_ref().is_none_or(|part| !parts.contains(part)));
                for (step, known) in &self.steps {
                    for part in known.parts.intersection(parts) {
                        let mark = find_mark(&arriving, step, Some(part));
                        history
                            .extend(mark.map(|mark| StepMark { part: Some(part.clone()), ..mark.clone() }));
                    }
                }
                history
            }
        };
        let mut doubts = self.record.map(|record| record.doubts.clone()).unwrap_or_default();
        let earlier = self.summarize(&before);
        for mark in self.summarize(&history).into_iter().filter(|mark| is_replaced(&mark.step)) {
            let is_changed = earlier.iter().all(|old| old.step != mark.step || old.run != mark.run);
            if is_changed || is_requested {
                doubts.inherited.insert(mark.step.clone());
            }
            if is_changed && self.is_ahead(mark) {
                doubts.ahead.insert(mark.step.clone(), self.find_digest(&mark.step));
            } else if is_changed {
                doubts.ahead.remove(&mark.step);
            }
        }
        doubts.inherited.retain(|step| self.steps.contains_key(step));
        (history, doubts)
    }

    fn find_digest(&self, step: &ServiceName) -> Option<u64> {
        self.state.services.get(step).map(|service| service.spec.run_digest())
    }

    fn list_deployed_steps(&self, project: &GroupName) -> Vec<(&'a ServiceSpec, DataParts)> {
        ProjectFile::of_deployed(self.state, project).list_steps_on(&self.slot.service)
    }

    /// Whether the run on the data is earlier or later than the one that release `number` has of this step.
    fn compare_run(
        &self,
        mark: Option<&StepMark>,
        (project, number): (&GroupName, u64),
        step: &ServiceSpec,
        completion: Option<&SlotRuns>,
    ) -> Ordering {
        let Some(found) = mark.and_then(|mark| mark.run) else { return Ordering::Less };
        let mut known = self.steps.get(&step.name).into_iter().flat_map(|known| &known.runs).map(|it| it.run);
        let wanted = known.find(|run| completion.is_some_and(|end| end.at == run.ended_at));
        let wanted = wanted.unwrap_or_else(|| self.state.describe_run(project, number, step, WallMs(0)));
        if found.digest == step.run_digest() {
            return Ordering::Equal;
        }
        self.compare_releases(project, found, (wanted.release, wanted.released_at))
            .then_with(|| self.compare_within_release(found, step))
    }

    /// A step that was changed alone has run in two versions under one release. The order of their marks decides.
    fn compare_within_release(&self, found: StepRun, step: &ServiceSpec) -> Ordering {
        let find_first = |digest: u64| {
            let is_wanted = |run: StepRun| (run.release, run.digest) == (found.release, digest);
            self.periods().iter().position(|period| {
                period.history.iter().any(|mark| mark.step == step.name && mark.run.is_some_and(is_wanted))
            })
        };
        find_first(found.digest)
            .zip(find_first(step.run_digest()))
            .map_or(Ordering::Equal, |(a, b)| a.cmp(&b))
    }

    /// Numbers decide among the releases that this cluster remembers, so that a wrong clock does not matter there.
    fn compare_releases(&self, project: &GroupName, run: StepRun, (number, at): (u64, WallMs)) -> Ordering {
        if self.state.find_release(project, run.release).is_some_and(|release| release.at == run.released_at)
        {
            run.release.cmp(&number)
        } else {
            run.released_at.cmp(&at)
        }
    }

    fn compare_deployed(&self, mark: Option<&StepMark>, project: &GroupName, step: &ServiceSpec) -> Ordering {
        let number = self.state.find_running_release(project).unwrap_or_default();
        self.compare_run(mark, (project, number), step, self.state.find_completion(&step.name))
    }

    fn is_ahead(&self, mark: &StepMark) -> bool {
        let project = &mark.project;
        let Some((run, number)) = mark.run.zip(self.state.find_running_release(project)) else {
            return false;
        };
        let order = match self.list_deployed_steps(project).iter().find(|(step, _)| step.name == mark.step) {
            Some((step, _)) => self.compare_deployed(Some(mark), project, step),
            None => self.compare_releases(project, run, self.state.find_original_release(project, number)),
        };
        order == Ordering::Greater
    }

    /// The deployed steps whose run this history lacks, in the order in which they run.
    pub(crate) fn list_lacking(&self, history: &StepHistory) -> Vec<ServiceName> {
        let mut lacking = Vec::new();
        for project in BTreeSet::from_iter(self.steps.values().map(|step| step.project)) {
            for (step, parts) in self.list_deployed_steps(project) {
                let mark = find_oldest_mark(history, &step.name, Some(&parts));
                if step.replicas > 0 && self.compare_deployed(mark, project, step) == Ordering::Less {
                    lacking.push(step.name.clone());
                }
            }
        }
        lacking
    }

    fn list_mismatches_in(&self, history: &StepHistory, doubts: &StepDoubts) -> Vec<StepMismatch> {
        let marks = self.summarize(history);
        let mut lacking = self.list_lacking(history);
        lacking.retain(|step| doubts.inherited.contains(step) && !self.state.is_step_due(step));
        let lacking =
            Vec::from_iter(lacking.iter().filter_map(|step| marks.iter().find(|it| it.step == *step)));
        let ahead = Vec::from_iter(marks.iter().filter(|mark| {
            doubts.ahead.get(&mark.step) == Some(&self.find_digest(&mark.step))
                && self.is_ahead(mark)
                && !self.state.is_step_due(&mark.step)
        }));
        let describe = |project: &GroupName| {
            let [lacking, ahead] = [&lacking, &ahead].map(|marks| {
                Vec::from_iter(marks.iter().map(|mark| **mark).filter(|mark| mark.project == *project))
            });
            let telling = if lacking.is_empty() { &ahead } else { &lacking };
            Some(StepMismatch {
                instance: self.state.name_step_record(self.slot).to_string(),
                project: project.clone(),
                name: self.state.name_project(project)?,
                release: self.state.find_running_release(project)?,
                data_release: telling.iter().filter_map(|mark| mark.run).map(|run| run.release).max(),
                uncertain: lacking.iter().any(|mark| mark.is_uncertain),
                fitting_release: self.find_fitting_release(project, history, !lacking.is_empty()),
                lacking: lacking.iter().map(|mark| mark.step.clone()).collect(),
                ahead: ahead.iter().map(|mark| mark.step.clone()).collect(),
            })
        };
        let projects = BTreeSet::from_iter(lacking.iter().chain(&ahead).map(|mark| &mark.project));
        projects.into_iter().filter_map(describe).collect()
    }

    /// True if these data have exactly the steps of this release, beyond doubt.
    pub fn fits_release(&self, project: &GroupName, number: u64, history: &StepHistory) -> bool {
        let release = self.state.find_release(project, number);
        let orders = release.map(|it| self.compare_with_release(project, number, it, history));
        orders.is_some_and(|orders| orders.iter().all(|order| order.is_eq()))
            && history.iter().all(|mark| mark.project != *project || !mark.is_uncertain)
    }

    pub(crate) fn has_step(&self, name: &ServiceName) -> bool {
        self.steps.contains_key(name)
    }

    /// For each step of the release, and each later one, whether the data are behind or ahead of the release.
    fn compare_with_release(
        &self,
        project: &GroupName,
        number: u64,
        release: &Release,
        history: &StepHistory,
    ) -> Vec<Ordering> {
        let state = self.state;
        let steps = ProjectFile::of_release(state, &release.members).list_steps_on(&self.slot.service);
        let mut orders = Vec::from_iter(steps.iter().map(|(step, parts)| {
            let completion =
                release.members.get(&step.name).and_then(|it| it.completed.values().max_by_key(|end| end.at));
            self.compare_run(
                find_oldest_mark(history, &step.name, Some(parts)),
                (project, number),
                step,
                completion,
            )
        }));
        let others =
            history.iter().filter(|it| it.project == *project && !release.members.contains_key(&it.step));
        let original = state.find_original_release(project, number);
        let later =
            others.filter_map(|mark| mark.run).map(|run| self.compare_releases(project, run, original));
        orders.extend(later.filter(|order| order.is_gt()));
        orders
    }

    /// The newest release whose steps are exactly those of the data. With `may_be_older`, the next best is one that they
    /// lack nothing of, which is how it ran after the release of those steps had failed.
    fn find_fitting_release(
        &self,
        project: &GroupName,
        history: &StepHistory,
        may_be_older: bool,
    ) -> Option<u64> {
        let state = self.state;
        let find_original = |number| state.find_original_release(project, number).0;
        let running = state.find_running_release(project).map(find_original);
        let possible = state.releases_of(project).filter(|(number, release)| {
            release.fate == ReleaseFate::Done
                && Some(find_original(*number)) != running
                // A rollback that changes no service makes no release, so the mismatch would stay.
                && state.plan_project_rollback(project, Some(*number)).is_ok_and(|plan| {
                    !plan.members.is_empty() || !plan.removed.is_empty() || state.candidates.contains_key(project)
                })
        });
        let judged =
            Vec::from_iter(possible.map(|(number, release)| {
                (number, self.compare_with_release(project, number, release, history))
            }));
        let exact = judged.iter().find(|(_, orders)| orders.iter().all(|order| order.is_eq()));
        let older =
            judged.iter().find(|(_, orders)| may_be_older && orders.iter().all(|order| order.is_ge()));
        exact.or(older).map(|(number, _)| *number)
    }
}
