//! Keeps the record by which a release is judged: what served before it, and which new instances may have written data.

use std::collections::BTreeMap;

use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, SlotId, Version};
use quorate_model::level::FeatureLevel;

use super::EntryApplier;
use crate::{ReleaseTrial, SiteBaseline, TrialWriter, WriterStage};

impl EntryApplier<'_> {
    fn change_trial(&mut self, project: &GroupName, change: impl FnOnce(&mut ReleaseTrial)) {
        let mut trial = self.state.release_trials.get(project).cloned().unwrap_or_default();
        change(&mut trial);
        self.state.release_trials.insert(project.clone(), trial);
    }

    /// Comes before a release begins. An unfinished one that it replaces may have stopped the last good version of a site,
    /// so the new release is compared with what that version has served.
    pub(super) fn restart_trial(&mut self, project: &GroupName) {
        let Some(mut trial) = self.state.release_trials.remove(project) else { return };
        let state = &*self.state;
        trial.sites.retain(|name, _| state.find_member_change(name).is_some_and(|(.., it)| it.has_started));
        trial.writers.clear();
        self.state.release_trials.insert(project.clone(), trial);
    }

    pub(super) fn record_baselines(
        &mut self,
        project: &GroupName,
        sites: &BTreeMap<ServiceName, SiteBaseline>,
    ) {
        self.change_trial(project, |trial| trial.sites.extend(sites.clone()));
    }

    pub(super) fn restart_watch(&mut self, name: &ServiceName) {
        let Some(project) = self.state.find_member_change(name).map(|(it, ..)| it.clone()) else { return };
        let at = self.at;
        self.state.release_trials.update(&project, |trial| trial.watched_since = at);
    }

    /// Comes before the service's change is marked as started.
    pub(super) fn note_trial_grant(&mut self, slot: &SlotId, node: &NodeId, version: Version) {
        let name = &slot.service;
        let Some((project, candidate, change)) = self.state.find_member_change(name) else { return };
        let is_newest = self.state.services.get(name).is_some_and(|service| service.version == version);
        if self.state.level < FeatureLevel::V0_14 || candidate.earlier.is_empty() || !is_newest {
            return;
        }
        let is_same =
            |known: &TrialWriter| (&known.instance.slot, &known.node, known.version) == (slot, node, version);
        let project = project.clone();
        if !change.has_started {
            let instance = InstanceId { slot: slot.clone(), token: self.state.current_token() };
            let writer = TrialWriter { instance, node: node.clone(), version, stage: WriterStage::MayWrite };
            self.change_trial(&project, |trial| _ = trial.writers.insert(name.clone(), writer));
        } else if self.state.find_trial_writer(name).is_some_and(|known| !is_same(known)) {
            self.change_trial(&project, |trial| _ = trial.writers.remove(name));
        }
    }

    /// Moves the inspected writers that are at the stage `from` on.
    pub(super) fn advance_writers(&mut self, project: &GroupName, from: WriterStage, to: WriterStage) {
        let inspected = self.state.list_inspected_writers(project).into_iter().filter(|it| it.stage == from);
        for name in Vec::from_iter(inspected.map(|writer| writer.instance.slot.service.clone())) {
            self.change_trial(project, |trial| _ = trial.writers.entry(name).and_modify(|it| it.stage = to));
        }
    }

    /// The new versions of a held release run on, and may write at any time.
    pub(super) fn forget_writers(&mut self, project: &GroupName) {
        self.state.release_trials.update(project, |trial| trial.writers.clear());
    }
}
