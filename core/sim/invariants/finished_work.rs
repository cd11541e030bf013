//! Checks that work that the cluster has recorded as finished never runs again, unless its service is changed or
//! restarted.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::data::DataSource;
use quorate_model::ids::{Revision, ServiceName, SlotId, Token, Version};
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::event::{Event, EventRecord};

use crate::ground_truth::CheckResult;
use crate::host::process::SimProcess;
use crate::raft_log::SimLogEntry;

#[derive(Clone, Default)]
pub(super) struct FinishedWorkChecker {
    /// The finished slots, each with the spec that ran. The spec matters because the previous version is still started
    /// until a new one is promoted.
    finished: BTreeMap<ServiceName, BTreeMap<SlotId, Arc<ServiceSpec>>>,
    started: BTreeMap<(SlotId, Token), Arc<ServiceSpec>>,
    /// Each service's version, and the revision that deployed it.
    versions: BTreeMap<ServiceName, (Version, Revision)>,
}

impl FinishedWorkChecker {
    pub(super) fn observe_commit(&mut self, entry: &SimLogEntry, events: &[Arc<EventRecord>]) {
        for record in events {
            match &record.event {
                Event::ServiceDeployed { service, version, .. }
                    if self.versions.get(service).is_none_or(|(known, _)| known != version) =>
                {
                    self.versions.insert(service.clone(), (*version, record.revision));
                    self.finished.remove(service);
                }
                Event::ServiceDeleted(service) => {
                    self.versions.remove(service);
                    self.finished.remove(service);
                }
                _ => {}
            }
        }
        for proposal in entry.proposals() {
            self.forget_surplus(&proposal.command);
            let Command::RecordRunEnd { slot, token, verdict: RunVerdict::Finished, .. } = &proposal.command
            else {
                continue;
            };
            // A finished run of an older version says nothing about the new version. After a recovery, the current
            // version may be unknown.
            if self.versions.get(&slot.service).is_none_or(|(_, since)| token.revision < *since) {
                continue;
            }
            // A refused command emits no event and does not count.
            let is_run_end = |record: &Arc<EventRecord>| matches!(&record.event, Event::RunEnded { slot: ended, .. } if ended == slot);
            if events.iter().any(is_run_end)
                && let Some(spec) = self.started.get(&(slot.clone(), *token))
            {
                self.finished.entry(slot.service.clone()).or_default().insert(slot.clone(), spec.clone());
            }
        }
    }

    /// A step runs again if a release tries it after it has failed or its data went back, or if a failover may have lost
    /// its writes. No start on data that an operator chose repeats it.
    pub(super) fn allow_repeated_steps(&mut self, before: &State, after: &State) {
        for (name, slots) in &mut self.finished {
            let Some((project, service)) = after.project_of(name).zip(after.services.get(name)) else {
                continue;
            };
            let newest_in = |state: &State| state.releases_of(project).next().map(|(number, _)| number);
            let has_failed_over = service.spec.stack_owner().is_some_and(|owner| {
                let stack = owner.first_slot();
                let generation_in = |state: &State| state.data_home(&stack).map(|home| home.generation);
                let has_standby =
                    before.standbys.get(&stack).is_some_and(|standbys| standbys.takeover.is_some());
                let pending = before.data.get(&stack).and_then(|data| data.pending.as_ref());
                (has_standby || pending.is_some_and(|it| matches!(it.source, DataSource::Local { .. })))
                    && pending.is_some_and(|pending| pending.chosen_by.is_none())
                    && generation_in(before) != generation_in(after)
            });
            let is_deployed_again = after.find_member_change(name).is_some()
                && before.step_histories.values().any(|record| record.doubts.inherited.contains(name));
            slots.retain(|slot, _| {
                // A step that waits for its turn in the release is tried again only then.
                let is_retried = (newest_in(before) != newest_in(after)
                    || before.find_member_change(name).is_some())
                    && before.finished_run(slot).is_some_and(|run| !run.is_finished_well());
                let may_repeat = is_retried
                    || has_failed_over
                    || is_deployed_again
                    || slot.ordinal >= service.spec.replicas;
                !may_repeat || after.finished_run(slot).is_some()
            });
        }
    }

    /// Forgets the slots that a scale-down removes. Scaling up again is a request to run them again.
    fn forget_surplus(&mut self, command: &Command) {
        let mut keep = |service: &ServiceName, replicas: u32| {
            if let Some(slots) = self.finished.get_mut(service) {
                slots.retain(|slot, _| slot.ordinal < replicas);
            }
        };
        match command {
            Command::Scale { service, replicas } => keep(service, *replicas),
            Command::Deploy { spec } => keep(&spec.name, spec.replicas),
            Command::DeployServices { specs }
            | Command::DeployRelease { specs, .. }
            | Command::DeployClone { specs, .. } => {
                specs.iter().for_each(|spec| keep(&spec.name, spec.replicas));
            }
            _ => {}
        }
    }

    /// Forgets everything, because the recovered cluster cannot know what the lost entries recorded.
    pub(super) fn observe_fork(&mut self) {
        self.finished.clear();
        self.versions.clear();
    }

    pub(super) fn check_start(&mut self, process: &SimProcess) -> CheckResult {
        let slot = &process.slot;
        self.started.insert((slot.clone(), process.token), process.spec.clone());
        let finished = self.finished.get(&slot.service).and_then(|slots| slots.get(slot));
        if finished.is_some_and(|spec| spec.has_same_instance_spec(&process.spec)) {
            return Err(format!("{slot} runs again as {} although its work has ended", process.token));
        }
        Ok(())
    }
}
